//! Compares an archive with the hashes that members reported. At the same revision and compact
//! revision, the archived data must have the same HashKV.

use super::proof::{ProgressRecords, from_hash_error};
use super::{VerifyProgress, object_state};
use crate::catalog::Archive;
use crate::catalog::witness::{self, WitnessEntry};
use crate::error::Error;
use crate::format::ObjectFacts;
use crate::plan::entry::BaseEntry;
use crate::plan::verdict::{Finding, FindingKind, Verdict, VerificationLevel};
use crate::read::{BaseRecords, read_base};
use rekindle_etcd::{Backend, HashRequest, Revision, TombstonesAtCompaction, Version};
use std::collections::BTreeMap;

/// Checks each restore point against its newest member hashes before the next restore point. All
/// members' hashes at that revision are compared.
pub(super) fn compare(
    archive: &Archive,
    verdict: &mut Verdict,
    progress: VerifyProgress<'_>,
) -> Result<(), Error> {
    let witnesses = archive.witnesses()?;
    let points = verdict.points.iter().filter(|point| point.level.is_some());
    let good: Vec<_> = points.map(|point| point.entry.clone()).collect();
    for base in &good {
        let facts = &base.header.facts;
        let next = good.iter().map(|other| &other.header.facts);
        let next = next.filter(|it| it.timeline == facts.timeline && it.last > facts.last);
        let next = next.map(|it| it.last).min();
        let is_after = |entry: &&WitnessEntry| {
            let it = &entry.facts;
            it.timeline == facts.timeline
                && it.last >= facts.last
                && next.is_none_or(|next| it.last < next)
        };
        let after: Vec<_> = witnesses.iter().filter(is_after).collect();
        let newest = after.last().map(|entry| entry.facts.last);
        // Compute the archive's hash once for all members that hashed the same state.
        let mut known = BTreeMap::new();
        for entry in after.into_iter().filter(|entry| Some(entry.facts.last) == newest) {
            match check(archive, base, entry, (&mut known, progress))? {
                WitnessOutcome::Agrees => verdict.matching_witnesses += 1,
                WitnessOutcome::Unknown => {}
                WitnessOutcome::Contradicts { said: reported, got } => {
                    verdict.findings.push(contradiction(entry, reported, got));
                    verdict.contradicted.insert(base.name.clone());
                    let point = verdict.points.iter_mut().find(|point| point.entry == *base);
                    point.into_iter().for_each(|point| point.level = Some(VerificationLevel::Read));
                }
            }
        }
    }
    verdict.sort();
    Ok(())
}

/// Caches the archive's HashKV at one revision, by compact revision and tombstone rule. `None` if
/// the archive lacks that state.
type HashCache = BTreeMap<(Option<Revision>, bool), Option<u32>>;

fn contradiction(entry: &WitnessEntry, said: u32, got: u32) -> Finding {
    let (member, revision) = (entry.facts.member, entry.facts.last);
    let reason = format!(
        "HashKV mismatch: member {member} reported {said} at revision {revision}, but the \
         archived data has hash {got}"
    );
    Finding {
        kind: FindingKind::HashMismatch,
        object: entry.name.clone(),
        reason,
        revisions: Some((revision, revision)),
        affected_bases: Vec::new(),
        is_gap: false,
    }
}

enum WitnessOutcome {
    Agrees,
    /// No comparison is possible: in the archive, the hashed state is missing, further compacted or
    /// erased. Also used if the member hash is unreadable, which is reported separately.
    Unknown,
    Contradicts {
        said: u32,
        got: u32,
    },
}

fn check(
    archive: &Archive,
    base: &BaseEntry,
    entry: &WitnessEntry,
    (known, progress): (&mut HashCache, VerifyProgress<'_>),
) -> Result<WitnessOutcome, Error> {
    let (facts, own) = (&entry.facts, &base.header.facts);
    if facts.compact < own.compact || own.has_erased {
        return Ok(WitnessOutcome::Unknown);
    }
    let reported = match witness::read(archive, entry) {
        Ok(reported) => reported.hash,
        Err(error) => return object_state(Err(error)).map(|_| WitnessOutcome::Unknown),
    };
    let rule = Version::parse(&facts.etcd_version)
        .map_or_else(Default::default, TombstonesAtCompaction::of);
    let which = (facts.compact, rule == TombstonesAtCompaction::Skipped);
    let got = match known.get(&which) {
        Some(known) => *known,
        None => {
            let got = hash_at(archive, base, facts, (rule, progress));
            let got = got.or_else(|error| object_state(Err(error)).map(|_| None))?;
            known.insert(which, got);
            got
        }
    };
    Ok(match got {
        Some(got) if got == reported => WitnessOutcome::Agrees,
        Some(got) => WitnessOutcome::Contradicts { said: reported, got },
        None => WitnessOutcome::Unknown,
    })
}

/// The archive's HashKV at the revision of a member hash. `None` if the log does not reach that
/// revision or has erased records.
fn hash_at(
    archive: &Archive,
    entry: &BaseEntry,
    witness: &ObjectFacts,
    (tombstones, progress): (TombstonesAtCompaction, VerifyProgress<'_>),
) -> Result<Option<u32>, Error> {
    let (base, to) = (read_base(archive, entry)?, witness.last);
    let (base, tail) = match to > entry.header.facts.last {
        false => (base, None),
        true => match archive.log_after(entry)?.plan_restore(base, to) {
            Err(Error::LogMissing { .. }) => return Ok(None),
            Ok((_, tail)) if tail.has_erased => return Ok(None),
            found => found.map(|(base, tail)| (base, Some(tail)))?,
        },
    };
    let records = BaseRecords::with_tail(archive, entry, &base, tail.as_ref())?;
    let backend = Backend::open(base.frame.as_slice())?;
    let (revision, compact_revision) = (Some(to), witness.compact);
    let request = HashRequest { revision, compact_revision, tombstones };
    let mut counted = ProgressRecords { records, progress };
    Ok(Some(backend.hash_kv_of(&mut counted, &request).map_err(from_hash_error)?.hash))
}
