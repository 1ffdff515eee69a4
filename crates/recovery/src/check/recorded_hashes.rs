//! Shows the latest member hashes that an archive has recorded, without querying the members.

use super::CheckReport;
use crate::health::{Finding, FindingKind, ObservedCluster, inconsistency_remedy};
use rekindle_archive::format::TimelineId;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Archive, Identity};
use rekindle_etcd::Revision;
use rekindle_ops::access::archive::read_configured;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::time::{format_time, now};
use rekindle_os::text::escape_controls;
use rekindle_protocol::health;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Number of most recent member hashes to read.
const WITNESSES_READ_MAX: usize = 50;

/// The latest recorded HashKV of one member.
struct RecordedHash {
    revision: Revision,
    at: Moment,
    /// The timeline, revision and compact revision. Only hashes of one scope are comparable.
    scope: (TimelineId, Revision, Option<Revision>),
    /// `None` if the hash cannot be decrypted.
    hash: Option<u32>,
    /// Whether all hashes of this revision match. `None` if no other member reported one, or if the
    /// hashes cannot be decrypted.
    is_equal: Option<bool>,
}

/// The latest recorded hash of each member, by ID.
pub(super) struct RecordedHashes(BTreeMap<u64, RecordedHash>);

impl RecordedHashes {
    /// Reads the hashes of `cluster` from the first configured archive. Its predecessor may have had
    /// the same member IDs.
    pub(super) fn read(context: &Context, cluster: Option<u64>) -> Result<Self, Failure> {
        let archive = context.cluster().and_then(|cluster| cluster.archives.first());
        let archive = archive.ok_or_else(|| {
            Failure::usage("--show-recorded-hashes requires a configured archive")
                .remedy("add --config FILE with a configuration that lists the cluster's archives")
        })?;
        Ok(Self(latest_hashes(&open_unlocked(archive)?, cluster)?))
    }

    /// Reports two present members whose latest hashes are comparable and differ.
    pub(super) fn mismatch(&self, observed: &ObservedCluster) -> Option<Finding> {
        let mut first = BTreeMap::new();
        observed.members.iter().find_map(|member| {
            let RecordedHash { scope, hash, revision, .. } = self.0.get(&member.id?)?;
            let (other, other_hash) = *first.entry(scope).or_insert((member, (*hash)?));
            (*hash != Some(other_hash)).then(|| {
                let message = format!(
                    "HashKV mismatch: members {} and {} reported different hashes for revision \
                     {revision}",
                    other.label(),
                    member.label()
                );
                Finding::new(FindingKind::WitnessesDiffer, message, inconsistency_remedy())
            })
        })
    }

    /// Adds each member's hash to the report.
    pub(super) fn add_to(&self, report: &mut CheckReport, observed: &ObservedCluster) {
        for (member, json) in observed.members.iter().zip(&mut report.json.members) {
            let hash = member.id.and_then(|id| self.0.get(&id));
            json.witness = Some(hash.map(RecordedHash::json));
            let text =
                hash.map_or("no HashKV is recorded for this member".to_owned(), RecordedHash::text);
            report.text += &format!("{}: {text}\n", escape_controls(&member.label()));
        }
    }
}

/// Opens the archive, and unlocks it with the configured private keys if possible.
fn open_unlocked(archive: &rekindle_config::Archive) -> Result<Archive, Failure> {
    let opened = read_configured(archive)?;
    let read =
        |path: &PathBuf| Identity::parse_file(&rekindle_os::fs::read_small_text(path).ok()?).ok();
    let identities: Vec<_> = archive.identities.iter().filter_map(read).flatten().collect();
    let unlocked = (!identities.is_empty())
        .then(|| opened.clone().with_identities(&identities).ok())
        .flatten();
    Ok(unlocked.unwrap_or(opened))
}

fn latest_hashes(
    archive: &Archive,
    cluster: Option<u64>,
) -> Result<BTreeMap<u64, RecordedHash>, Failure> {
    let mut witnesses = archive.witnesses()?;
    witnesses.retain(|entry| cluster.is_none_or(|id| id == entry.facts.cluster.0));
    witnesses.sort_by_key(|entry| entry.facts.state_at);
    let older = witnesses.len().saturating_sub(WITNESSES_READ_MAX);
    let newest = witnesses.split_off(older);
    let mut hashes: BTreeMap<_, Vec<Option<u32>>> = BTreeMap::new();
    let read = |entry| archive.read_witness(entry).ok().map(|witness| witness.hash);
    let newest: Vec<_> = newest.iter().map(|entry| (&entry.facts, read(entry))).collect();
    for &(facts, hash) in &newest {
        hashes.entry((facts.timeline, facts.last, facts.compact)).or_default().push(hash);
    }
    let mut latest = BTreeMap::new();
    for (facts, hash) in newest {
        let scope = (facts.timeline, facts.last, facts.compact);
        let all = &hashes[&scope];
        let is_known = all.len() > 1 && all.iter().all(Option::is_some);
        let is_equal = is_known.then(|| all.iter().all(|hash| *hash == all[0]));
        let last = RecordedHash { revision: facts.last, at: facts.state_at, scope, hash, is_equal };
        latest.insert(facts.member.0, last);
    }
    Ok(latest)
}

impl RecordedHash {
    fn json(&self) -> health::RecordedHash {
        health::RecordedHash {
            revision: self.revision.get(),
            time: format_time(self.at),
            equal: self.is_equal,
        }
    }

    fn text(&self) -> String {
        let comparison = match self.is_equal {
            Some(true) => " (matches the other members)",
            Some(false) => " (differs from another member)",
            None => "",
        };
        let minutes = now().0.saturating_sub(self.at.0) / 60_000;
        format!("HashKV of revision {}{comparison} was recorded {minutes} min ago", self.revision)
    }
}
