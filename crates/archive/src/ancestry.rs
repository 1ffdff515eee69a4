//! Evidence of where a cluster came from, for restores that left no history record. A restore leaves
//! no mark in the database, so the evidence is in the base backups of the new cluster.

use crate::catalog::Archive;
use crate::error::Error;
use crate::plan::entry::BaseEntry;
use crate::read::{BaseRecords, from_records_error, read_base};
use rekindle_bolt::ReadAt;
use rekindle_etcd::{Backend, KeyValue, RaftTerm, RecordKey, Records, Revision};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Raft entries that a cluster needs at least to start: one adds a member, and one publishes its
/// client URLs.
const MIN_MEMBER_ENTRIES: u64 = 2;
/// An upper bound of those entries, which saves reading the member list in most cases.
const MAX_MEMBER_ENTRIES: u64 = 32;
/// Number of a base backup's oldest records that are compared with those of another.
const COMPARED_RECORDS: usize = 64;

/// Digests of the oldest key versions of a keyspace, by revision. They tell a history from one that
/// an empty start has begun with the same IDs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordSample(BTreeMap<i64, u32>);

impl RecordSample {
    /// Samples a database, as far as it can be read.
    pub fn of_database<S: ReadAt>(backend: &Backend<S>) -> Self {
        let mut sample = Self::default();
        // `None` ends the scan when the sample is complete.
        let _: Result<(), Option<rekindle_etcd::Error>> =
            backend.for_each_record(&[], |key, kv| {
                sample.add(key, &kv);
                if sample.is_complete() { Err(None) } else { Ok(()) }
            });
        sample
    }

    /// Samples the records of a restore point, as far as they can be read.
    pub fn of_records(mut records: BaseRecords) -> Self {
        let mut sample = Self::default();
        while !sample.is_complete()
            && let Ok(Some(pair)) = records.next_record()
        {
            if let (Ok(key), Ok(kv)) = (RecordKey::parse(pair.key), KeyValue::parse(pair.value)) {
                sample.add(key, &kv);
            }
        }
        sample
    }

    /// Adds a revision's first record, unless it is a deletion, a revision bump or an erasure.
    fn add(&mut self, key: RecordKey, kv: &KeyValue<'_>) {
        if key.sub == 0 && !key.tombstone && !kv.key.is_empty() {
            let digest = blake3::Hasher::new().update(kv.key).update(kv.value).finalize();
            let start = digest.as_bytes().first_chunk().copied().unwrap_or_default();
            self.0.insert(key.revision.get(), u32::from_le_bytes(start));
        }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.0.len() >= COMPARED_RECORDS
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the revisions that both samples have are equal. `None` if they share none.
    pub fn agrees_with(&self, other: &Self) -> Option<bool> {
        let shared =
            self.0.iter().filter_map(|(revision, own)| Some(own == other.0.get(revision)?));
        shared.reduce(|all, is_equal| all && is_equal)
    }
}

/// Whether a cluster has more revisions than its raft log can have created, which proves a restore.
/// An entry creates at most one revision. A restore keeps the revisions, but starts a new log.
///
/// `member_entries` is the number of members plus the number of those that have client URLs. The
/// first leader's empty entry makes up for revision 1, which no entry creates.
pub fn has_restored_revisions(revision: i64, raft_index: u64, member_entries: u64) -> bool {
    let is_known = revision > Revision::FIRST.get() && raft_index > 0;
    is_known && raft_index < revision.unsigned_abs().saturating_add(member_entries)
}

/// Whether a base backup proves that its cluster was restored.
pub(crate) fn shows_restore(archive: &Archive, base: &BaseEntry) -> bool {
    let facts = &base.header.facts;
    let proves = |entries| has_restored_revisions(facts.last.get(), facts.index.0, entries);
    // etcd 3.4, whose database has no term, may add a member without saving the index.
    let is_index_exact = facts.term != RaftTerm::default();
    proves(MIN_MEMBER_ENTRIES)
        || is_index_exact
            && proves(MAX_MEMBER_ENTRIES)
            && member_entries(archive, base).is_some_and(proves)
}

fn member_entries(archive: &Archive, base: &BaseEntry) -> Option<u64> {
    let frame = read_base(archive, base).ok()?.frame;
    let members = Backend::open(&frame).ok()?.facts().ok()?.members;
    let started = members.iter().filter(|member| !member.client_urls.is_empty()).count();
    Some(members.len().saturating_add(started) as u64)
}

/// The peer URLs of the members in a base backup. `None` if it cannot be read or records none.
pub fn peer_urls(archive: &Archive, base: &BaseEntry) -> Option<Vec<String>> {
    let frame = read_base(archive, base).ok()?.frame;
    let members = Backend::open(&frame).ok()?.facts().ok()?.members;
    let urls: Vec<_> = members.into_iter().flat_map(|member| member.peer_urls).collect();
    (!urls.is_empty()).then_some(urls)
}

/// Whether the records prove that the cluster of `later` does not descend from that of `earlier`.
/// False if either cannot be read, or if compaction has removed the evidence.
pub(crate) fn is_unrelated(archive: &Archive, later: &BaseEntry, earlier: &BaseEntry) -> bool {
    let facts = &later.header.facts;
    let inherited = last_inherited(later);
    let Ok(own) = oldest_records(archive, later, |_| true) else { return false };
    let starts_at_creation = facts.compact.is_none()
        && own.keys().next().is_some_and(|key| Some(key.revision) == Revision::FIRST.later(1));
    let other = oldest_records(archive, earlier, |_| true).unwrap_or_default();
    let first_shared = own.iter().find_map(|(key, value)| Some((key, value, other.get(key)?)));
    first_shared.is_some_and(|(key, own, other)| {
        own != other && (starts_at_creation || key.revision.get() <= inherited)
    })
}

/// Whether the records prove that the cluster of `later` descends from that of `earlier`: both have
/// some of the revisions that `later` has inherited, and none of those differs. False if either is
/// corrupt, or if compaction has removed the evidence.
///
/// # Errors
/// Fails if the storage backend does, or if there is no private key.
pub(crate) fn descends_from(
    archive: &Archive,
    later: &BaseEntry,
    earlier: &BaseEntry,
) -> Result<bool, Error> {
    let compare = || {
        let inherited = last_inherited(later).min(earlier.header.facts.last.get());
        let mut own = oldest_records(archive, later, |_| true)?;
        own.retain(|key, _| key.revision.get() <= inherited);
        let Some(first) = own.keys().next() else { return Ok(false) };
        let other = oldest_records(archive, earlier, |key| key >= first)?;
        let mut shared =
            own.iter().filter_map(|(key, own)| Some(own == other.get(key)?)).peekable();
        Ok(shared.peek().is_some() && shared.all(|is_same| is_same))
    };
    compare()
        .or_else(|error: Error| if error.is_corrupt_or_missing() { Ok(false) } else { Err(error) })
}

/// A revision up to which the cluster's own raft log cannot have created any.
fn last_inherited(base: &BaseEntry) -> i64 {
    let facts = &base.header.facts;
    facts.last.get().saturating_sub_unsigned(facts.index.0.saturating_sub(MIN_MEMBER_ENTRIES))
}

/// The oldest wanted records of a base backup, without the empty ones of a revision bump or an
/// erasure.
fn oldest_records(
    archive: &Archive,
    entry: &BaseEntry,
    is_wanted: impl Fn(&RecordKey) -> bool,
) -> Result<BTreeMap<RecordKey, Vec<u8>>, Error> {
    let mut records = BaseRecords::new(archive, entry, &read_base(archive, entry)?)?;
    let mut oldest = BTreeMap::new();
    while oldest.len() < COMPARED_RECORDS
        && let Some(pair) = records.next_record().map_err(from_records_error)?
    {
        let key = RecordKey::parse(pair.key).ok().filter(&is_wanted);
        if let Some(key) = key.filter(|_| !pair.value.is_empty()) {
            oldest.insert(key, pair.value.to_vec());
        }
    }
    Ok(oldest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_restore_gives_more_revisions_than_raft_entries() {
        for (case, revision, index, member_entries, want) in [
            ("started empty", 1, 4, 2, false),
            ("empty etcd 3.4, index not saved", 1, 0, 2, false),
            ("100 puts, no entry for the cluster version", 101, 103, 2, false),
            ("100 puts to three members", 101, 108, 6, false),
            ("restored at revision 4", 4, 3, 2, true),
            ("three members restored at revision 4, then 10 puts", 14, 18, 6, true),
            ("bumped", 1_000_000_042, 900_000, 2, true),
            ("unknown index", 50, 0, 2, false),
        ] {
            assert_eq!(has_restored_revisions(revision, index, member_entries), want, "{case}");
        }
    }
}
