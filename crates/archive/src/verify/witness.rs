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
use rekindle_etcd::{Backend, HashRequest, Revision, TombstonesAtCompaction};
use std::collections::BTreeMap;

/// Checks each restore point against the newest member hashes that it can reproduce, and to which no
/// other point is closer. All members' hashes at that revision are compared.
pub(super) fn compare(
    archive: &Archive,
    verdict: &mut Verdict,
    progress: VerifyProgress<'_>,
) -> Result<(), Error> {
    let mut witnesses = archive.witnesses()?;
    let points = verdict.points.iter().filter(|point| point.level.is_some());
    let good: Vec<_> = points.map(|point| point.entry.clone()).collect();
    witnesses.retain(|it| good.iter().any(|base| base.header.facts.timeline == it.facts.timeline));
    let mut bases: Vec<_> = good.iter().map(|entry| Candidate { entry, last: None }).collect();
    let mut assigned: BTreeMap<usize, Vec<&WitnessEntry>> = BTreeMap::new();
    for entry in &witnesses {
        match closest_base(archive, &mut bases, &entry.facts)? {
            Some(index) => assigned.entry(index).or_default().push(entry),
            None => verdict.incomparable_witnesses += 1,
        }
    }
    for (index, base) in good.iter().enumerate() {
        let entries = assigned.remove(&index).unwrap_or_default();
        let newest = entries.last().map(|entry| entry.facts.last);
        // Compute the archive's hash once for all members that hashed the same state.
        let mut known = BTreeMap::new();
        for entry in entries.into_iter().filter(|entry| Some(entry.facts.last) == newest) {
            match check(archive, base, entry, (&mut known, progress))? {
                WitnessOutcome::Agrees => {
                    verdict.matching_witnesses += 1;
                    verdict.newest_witness = verdict.newest_witness.max(entry.facts.last);
                }
                WitnessOutcome::Unknown => verdict.incomparable_witnesses += 1,
                WitnessOutcome::Contradicts { recorded: reported, got } => {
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

/// A base backup with which member hashes may be compared.
struct Candidate<'a> {
    entry: &'a BaseEntry,
    /// The last revision that is restorable from the base backup, once it has been looked up.
    last: Option<Revision>,
}

impl Candidate<'_> {
    fn reaches(&mut self, archive: &Archive, revision: Revision) -> Result<bool, Error> {
        let own = self.entry.header.facts.last;
        if revision > own && self.last.is_none() {
            self.last = Some(match archive.log_after(self.entry) {
                Ok(log) => log.last(),
                Err(error) => object_state(Err(error)).map(|_| own)?,
            });
        }
        Ok(revision <= self.last.unwrap_or(own))
    }
}

/// The index of the base backup that best reproduces a member hash: the newest one whose change log
/// reaches the hashed revision, or else the oldest later one that still has that revision's history.
fn closest_base(
    archive: &Archive,
    bases: &mut [Candidate<'_>],
    witness: &ObjectFacts,
) -> Result<Option<usize>, Error> {
    let has_history = |own: &ObjectFacts| {
        own.timeline == witness.timeline && own.compact <= witness.compact && !own.has_erased
    };
    let mut usable: Vec<_> = bases
        .iter_mut()
        .enumerate()
        .filter(|(_, it)| has_history(&it.entry.header.facts))
        .collect();
    usable.sort_by_key(|(_, base)| base.entry.header.facts.last);
    // An older base backup reaches no further than the newest one before the revision.
    let before = usable.partition_point(|(_, base)| base.entry.header.facts.last <= witness.last);
    for (index, base) in usable.into_iter().skip(before.saturating_sub(1)) {
        if base.reaches(archive, witness.last)? {
            return Ok(Some(index));
        }
    }
    Ok(None)
}

/// Caches the archive's HashKV at one revision, by compact revision and tombstone rule. `None` if
/// the archive lacks that state.
type HashCache = BTreeMap<(Option<Revision>, TombstonesAtCompaction), Option<u32>>;

fn contradiction(entry: &WitnessEntry, recorded: u32, got: u32) -> Finding {
    let (member, revision) = (entry.facts.member, entry.facts.last);
    let reason = format!(
        "HashKV mismatch: member {member} reported {recorded} at revision {revision}, but the \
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
        recorded: u32,
        got: u32,
    },
}

fn check(
    archive: &Archive,
    base: &BaseEntry,
    entry: &WitnessEntry,
    (known, progress): (&mut HashCache, VerifyProgress<'_>),
) -> Result<WitnessOutcome, Error> {
    let facts = &entry.facts;
    let reported = match witness::read(archive, entry) {
        Ok(reported) => reported.hash,
        Err(error) => return object_state(Err(error)).map(|_| WitnessOutcome::Unknown),
    };
    let mut first = None;
    for &rule in TombstonesAtCompaction::possible(&facts.etcd_version) {
        let got = match known.get(&(facts.compact, rule)) {
            Some(known) => *known,
            None => {
                let got = hash_at(archive, base, facts, (rule, progress));
                let got = got.or_else(|error| object_state(Err(error)).map(|_| None))?;
                known.insert((facts.compact, rule), got);
                got
            }
        };
        match got {
            Some(got) if got == reported => return Ok(WitnessOutcome::Agrees),
            Some(got) => first = first.or(Some(got)),
            None => break,
        }
    }
    let contradicts = |got| WitnessOutcome::Contradicts { recorded: reported, got };
    Ok(first.map_or(WitnessOutcome::Unknown, contradicts))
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
