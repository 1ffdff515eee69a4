//! The last known revisions, which are used to recognise the timeline when a watch restarts.

use super::change::change_of;
use super::events::WatchStart;
use rekindle_archive::{Change, SourceMember};
use rekindle_client::Event as WatchEvent;
use rekindle_etcd::{RaftTerm, RecordKey, Revision};
use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hasher};

/// The evidence that a watch continues the revisions received before it.
#[derive(Debug, Default)]
pub(super) struct Continuity {
    /// The last known revision, at which the next watch starts.
    pub tail: Option<Tail>,
    /// Digests of the last revisions, which the next watch replays.
    pub recent: RecentDigests,
    /// Whether the watch must still confirm that it continues from `tail`.
    pub is_verifying: bool,
    /// First revision of the current gapless run of received revisions.
    pub run_start: Option<Revision>,
    /// First and last revision of the journal at startup. Cleared once the watch is no longer known
    /// to continue the journal.
    pub initial_journal: Option<(Revision, Revision)>,
}

impl Continuity {
    /// Creates the state that resumes from `tail`, the journal's last revision.
    pub(super) fn new(tail: Option<Tail>) -> Self {
        Self { initial_journal: tail.as_ref().map(Tail::journal_range), tail, ..Self::default() }
    }

    /// Returns the last known revision.
    pub(super) fn last_revision(&self) -> Option<Revision> {
        self.tail.as_ref().map(Tail::revision)
    }

    /// Returns the revision before the current gapless run of received revisions.
    pub(super) fn before_run(&self) -> Option<Revision> {
        self.run_start.and_then(|run| Revision::new(run.get() - 1))
    }

    /// Returns the start of the next watch, which replays the known revisions.
    pub(super) fn watch_start(&self) -> WatchStart {
        match self.last_revision() {
            Some(last) => WatchStart::Revision(self.recent.first().unwrap_or(last)),
            None => WatchStart::Newest,
        }
    }

    /// Makes `revision` the last known revision.
    pub(super) fn advance(
        &mut self,
        revision: Revision,
        witness: SourceMember,
        changes: &[Change<'_>],
    ) {
        let tail = Tail::from_changes(revision, witness, changes);
        self.recent.add(revision, tail.records());
        self.tail = Some(tail);
    }

    /// Compares a replayed revision with the changes recorded for it, while a new watch is being
    /// checked.
    pub(super) fn compare_replayed(
        &mut self,
        changes: &[WatchEvent],
        revision: Revision,
    ) -> TailMatch {
        let Some(tail) = self.tail.as_mut().filter(|_| self.is_verifying) else {
            return TailMatch::Same;
        };
        let records: Vec<_> = changes.iter().filter_map(change_of).collect();
        if self.recent.contradicts(revision, &records) {
            return TailMatch::Mismatch;
        }
        let found = tail.compare(revision, &records);
        if found == TailMatch::Same {
            tail.confirm();
        }
        self.is_verifying = matches!(found, TailMatch::Before | TailMatch::Mismatch);
        found
    }

    /// Limits the next replay to the last known revision, which may still exist after the earlier
    /// ones were compacted. Returns `false` if the last known revision has been tried already.
    pub(super) fn fall_back_to_tail(&mut self) -> bool {
        let last = self.last_revision();
        let can_retry = self.recent.first().or(last) < last
            && !self.tail.as_ref().is_some_and(Tail::has_mismatch);
        if can_retry {
            self.recent = RecentDigests::default();
        }
        can_retry
    }

    /// Discards the known revisions, so that the next watch starts at the cluster's newest.
    pub(super) fn discard_tail(&mut self) {
        (self.tail, self.recent, self.is_verifying) = (None, RecentDigests::default(), false);
    }
}

/// The last known revision and its changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tail {
    /// First revision of the journal's gapless range that ends with the last known revision.
    first: Revision,
    revision: Revision,
    witness: SourceMember,
    /// For each change, whether it is a delete, and its encoded record.
    records: Vec<(bool, Vec<u8>)>,
    /// Whether a member has already skipped the last known revision or delivered different changes
    /// for it.
    has_mismatch: bool,
}

/// Maximum number of revisions that a new watch replays. The last revision alone is weak evidence
/// for a restored cluster that has advanced since, because a lock holder puts and deletes the same
/// key repeatedly.
pub(crate) const REPLAY_REVISIONS_MAX: usize = 500;
/// Byte limit for the replayed revisions, because etcd blocks writes while it reads them.
const REPLAY_BYTES_MAX: usize = 8 << 20;

/// Digests of the last consecutive revisions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RecentDigests {
    /// Each revision with the digest and the total bytes of its records.
    digests: VecDeque<(Revision, (u64, usize))>,
    bytes: usize,
}

impl RecentDigests {
    /// Adds the next revision. Each item of `records` is a delete flag and an encoded record.
    pub(crate) fn add<'a>(
        &mut self,
        revision: Revision,
        records: impl Iterator<Item = (bool, &'a [u8])>,
    ) {
        self.push((revision, digest_records(records)));
    }

    /// Appends a revision, and drops the oldest ones that exceed the limits.
    fn push(&mut self, next @ (_, (_, bytes)): (Revision, (u64, usize))) {
        self.digests.push_back(next);
        self.bytes += bytes;
        while let Some(&(_, (_, oldest))) = self.digests.front()
            && (self.digests.len() > REPLAY_REVISIONS_MAX
                || self.bytes - oldest >= REPLAY_BYTES_MAX)
        {
            self.digests.pop_front();
            self.bytes -= oldest;
        }
    }

    /// Whether the revision or byte limit for a replay has been reached.
    pub(crate) fn is_full(&self) -> bool {
        self.digests.len() >= REPLAY_REVISIONS_MAX || self.bytes >= REPLAY_BYTES_MAX
    }

    /// Appends these revisions to the earlier ones in `before`.
    pub(crate) fn appended_to(self, mut before: Self) -> Self {
        self.digests.into_iter().for_each(|next| before.push(next));
        before
    }

    /// Returns the oldest known revision.
    pub(super) fn first(&self) -> Option<Revision> {
        self.digests.front().map(|(revision, _)| *revision)
    }

    /// Whether `changes` differ from the recorded digest of `revision`. The oldest revision is not
    /// compared, because compaction may have removed its deletes.
    pub(super) fn contradicts(&self, revision: Revision, changes: &[Change<'_>]) -> bool {
        let at = self.digests.binary_search_by_key(&revision, |(known, _)| *known);
        let known = at.ok().filter(|at| *at > 0).and_then(|at| self.digests.get(at));
        let values: Vec<_> = changes.iter().map(|it| (it.is_delete, it.encode_value())).collect();
        let records = values.iter().map(|(is_delete, value)| (*is_delete, value.as_slice()));
        known.is_some_and(|(_, known)| *known != digest_records(records))
    }
}

fn digest_records<'a>(records: impl Iterator<Item = (bool, &'a [u8])>) -> (u64, usize) {
    let (mut hasher, mut bytes) = (DefaultHasher::new(), 0);
    for (is_delete, value) in records {
        hasher.write_u8(is_delete.into());
        hasher.write_usize(value.len());
        hasher.write(value);
        bytes += value.len();
    }
    (hasher.finish(), bytes)
}

/// Result of comparing a new watch's first revision with the last known revision (the tail).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TailMatch {
    /// The revision is the last known one, with the same changes.
    Same,
    /// The revision follows the last known one, which had only deletes and may have been compacted.
    Compacted,
    /// The revision precedes the last known one.
    Before,
    /// The revision does not continue from the last known one.
    Mismatch,
}

impl Tail {
    /// Creates the state of the last known revision from a journal's first and last revision, the
    /// member that delivered the last revision, and its records.
    pub fn new(
        (first, revision): (Revision, Revision),
        witness: SourceMember,
        records: Vec<(RecordKey, Vec<u8>)>,
    ) -> Self {
        let records = records.into_iter().map(|(key, value)| (key.tombstone, value)).collect();
        Self { first, revision, witness, records, has_mismatch: false }
    }

    pub(super) fn from_changes(
        revision: Revision,
        witness: SourceMember,
        changes: &[Change<'_>],
    ) -> Self {
        let records =
            changes.iter().map(|change| (change.is_delete, change.encode_value())).collect();
        Self { first: revision, revision, witness, records, has_mismatch: false }
    }

    pub(super) fn records(&self) -> impl Iterator<Item = (bool, &[u8])> {
        self.records.iter().map(|(is_delete, value)| (*is_delete, value.as_slice()))
    }

    /// Returns the first and last revision of the journal.
    pub(super) fn journal_range(&self) -> (Revision, Revision) {
        (self.first, self.revision)
    }

    /// Returns the last known revision.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Records that a member failed to replay this revision, and returns whether that has happened
    /// before. Only a second failure counts, because a member may lag, and old etcd versions report
    /// progress before replaying.
    pub(super) fn record_mismatch(&mut self) -> bool {
        std::mem::replace(&mut self.has_mismatch, true)
    }

    pub(super) fn has_mismatch(&self) -> bool {
        self.has_mismatch
    }

    /// Records that a member replayed this revision correctly.
    pub(super) fn confirm(&mut self) {
        self.has_mismatch = false;
    }

    /// Whether compaction may have removed the whole revision. Older etcd versions remove deletes
    /// at the compact revision itself.
    pub(super) fn may_be_compacted(&self) -> bool {
        self.records.iter().all(|(is_delete, _)| *is_delete)
    }

    /// Whether the member that serves the watch, `witness`, belongs to another cluster than the
    /// last known revision, or to one whose raft term went backwards.
    pub(super) fn contradicts(&self, witness: SourceMember) -> bool {
        let known = self.witness.term != RaftTerm::default();
        witness.cluster != self.witness.cluster || (known && witness.term < self.witness.term)
    }

    /// Compares a watch's first revision with the last known revision, allowing for deletes that
    /// compaction removed.
    pub(super) fn compare(&self, revision: Revision, changes: &[Change<'_>]) -> TailMatch {
        if revision < self.revision {
            return TailMatch::Before;
        }
        let mut known = self.records.iter();
        let came = match revision == self.revision {
            true => changes,
            false => &[],
        };
        for change in came {
            let it = (change.is_delete, change.encode_value());
            let is_it = |record: &&(bool, Vec<u8>)| **record == it;
            // Only deletes may be missing.
            let passed = known.clone().take_while(|record| !is_it(record));
            if passed.clone().any(|(is_delete, _)| !is_delete) {
                return TailMatch::Mismatch;
            }
            let passed = passed.count();
            if known.nth(passed).is_none() {
                return TailMatch::Mismatch;
            }
        }
        let rest_may_be_gone = known.all(|(is_delete, _)| *is_delete);
        match rest_may_be_gone {
            true if revision == self.revision => TailMatch::Same,
            true if self.revision.later(1) == Some(revision) => TailMatch::Compacted,
            _ => TailMatch::Mismatch,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_etcd::{ClusterId, KeyValue, MemberId};

    fn revision(number: i64) -> Revision {
        Revision::new(number).unwrap()
    }

    fn put(key: &[u8]) -> Change<'_> {
        Change { kv: KeyValue { key, version: 1, ..KeyValue::default() }, is_delete: false }
    }

    fn delete(key: &[u8]) -> Change<'_> {
        Change { is_delete: true, ..put(key) }
    }

    #[test]
    fn the_last_revision_is_recognised() {
        let witness = SourceMember::default();
        let tail = Tail::from_changes(revision(7), witness, &[put(b"a"), delete(b"b"), put(b"c")]);
        let check = |at, changes: &[Change<'_>]| tail.compare(revision(at), changes);
        assert_eq!(check(7, &[put(b"a"), delete(b"b"), put(b"c")]), TailMatch::Same);
        assert_eq!(check(7, &[put(b"a"), put(b"c")]), TailMatch::Same, "a delete may be gone");
        assert_eq!(check(7, &[put(b"a"), delete(b"b")]), TailMatch::Mismatch);
        assert_eq!(check(7, &[put(b"a"), delete(b"c"), put(b"c")]), TailMatch::Mismatch);
        assert_eq!(check(7, &[put(b"c"), put(b"a")]), TailMatch::Mismatch);
        assert_eq!(check(7, &[put(b"a"), delete(b"b"), put(b"c"), put(b"d")]), TailMatch::Mismatch);
        assert_eq!(check(7, &[put(b"c")]), TailMatch::Mismatch, "what was put is not gone");
        assert_eq!(check(6, &[put(b"a")]), TailMatch::Before);
        assert_eq!(check(8, &[put(b"a")]), TailMatch::Mismatch, "it should have come first");
        let deletes = Tail::from_changes(revision(7), witness, &[delete(b"b")]);
        assert_eq!(deletes.compare(revision(8), &[put(b"a")]), TailMatch::Compacted);
        assert_eq!(deletes.compare(revision(9), &[put(b"a")]), TailMatch::Mismatch);
    }

    /// A client holds a lock in both timelines, and acquires and releases it at the same revisions.
    #[test]
    fn earlier_revisions_distinguish_timelines() {
        let (lock, other): ([&[u8]; 3], [&[u8]; 3]) =
            ([b"a", b"b", b"lock"], [b"a", b"c", b"lock"]);
        let mut recent = RecentDigests::default();
        for (number, key) in (5..).zip(lock) {
            let value = put(key).encode_value();
            recent.add(revision(number), [(false, value.as_slice())].into_iter());
        }
        let check = |keys: [&[u8]; 3]| {
            let all = (5..).zip(keys);
            all.map(|(number, key)| recent.contradicts(revision(number), &[put(key)]))
                .collect::<Vec<_>>()
        };
        assert_eq!(check(lock), [false; 3]);
        assert_eq!(check(other), [false, true, false]);
        assert!(!recent.contradicts(revision(5), &[]), "a delete may be gone");
        assert!(!recent.contradicts(revision(8), &[put(b"new")]));
    }

    /// A new watch must not make etcd read 500 values of a megabyte each.
    #[test]
    fn replay_is_limited_by_bytes() {
        for (bytes, first) in [(10, 101), (1 << 20, 593), (9 << 20, 600)] {
            let mut recent = RecentDigests::default();
            (1..=600).for_each(|number| recent.push((revision(number), (0, bytes))));
            assert_eq!((recent.first(), recent.is_full()), (Some(revision(first)), true));
        }
    }

    #[test]
    fn rolled_back_cluster_contradicts_tail() {
        let witness = |cluster, term| SourceMember {
            cluster: ClusterId(cluster),
            member: MemberId(1),
            term: RaftTerm(term),
        };
        let tail = Tail::from_changes(revision(7), witness(1, 5), &[]);
        assert!(!tail.contradicts(witness(1, 5)));
        assert!(!tail.contradicts(witness(1, 6)));
        assert!(tail.contradicts(witness(1, 4)));
        assert!(tail.contradicts(witness(2, 5)));
    }
}
