//! The last known revisions, which are used to recognise the timeline when a watch restarts.

use rekindle_archive::{Change, Witness};
use rekindle_etcd::{RaftTerm, RecordKey, Revision};
use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hasher};

/// The last known revision and its changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tail {
    /// First revision of the journal run that ends with this revision.
    first: Revision,
    revision: Revision,
    witness: Witness,
    /// For each change, whether it is a delete, and its encoded record.
    records: Vec<(bool, Vec<u8>)>,
    /// Whether a member has already skipped this revision or delivered different changes for it.
    is_denied: bool,
}

/// Maximum number of revisions that a new watch replays. The last revision alone is weak evidence
/// for a restored cluster that has advanced since, because a lock holder puts and deletes the same
/// key repeatedly.
pub(super) const RECENT: usize = 500;
/// Byte limit for the replayed revisions, because etcd blocks writes while it reads them.
const RECENT_BYTES: usize = 8 << 20;

/// Digests of the last consecutive revisions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recent {
    /// Each revision with the digest and the total bytes of its records.
    known: VecDeque<(Revision, (u64, usize))>,
    bytes: usize,
}

impl Recent {
    /// Adds the next revision. Each item of `records` is a delete flag and an encoded record.
    pub fn add<'a>(&mut self, revision: Revision, records: impl Iterator<Item = (bool, &'a [u8])>) {
        self.push((revision, mark(records)));
    }

    /// Appends a revision, and drops the oldest ones that exceed the limits.
    fn push(&mut self, next @ (_, (_, bytes)): (Revision, (u64, usize))) {
        self.known.push_back(next);
        self.bytes += bytes;
        while let Some(&(_, (_, oldest))) = self.known.front()
            && (self.known.len() > RECENT || self.bytes - oldest >= RECENT_BYTES)
        {
            self.known.pop_front();
            self.bytes -= oldest;
        }
    }

    /// Whether the revision or byte limit for a replay has been reached.
    pub(super) fn is_full(&self) -> bool {
        self.known.len() >= RECENT || self.bytes >= RECENT_BYTES
    }

    /// Appends these revisions to the earlier ones in `before`.
    pub(super) fn behind(self, mut before: Self) -> Self {
        self.known.into_iter().for_each(|next| before.push(next));
        before
    }

    /// Returns the oldest known revision.
    pub(super) fn first(&self) -> Option<Revision> {
        self.known.front().map(|(revision, _)| *revision)
    }

    /// Whether `changes` differ from the record of `revision`. The oldest revision is not compared,
    /// because compaction may have removed its deletes.
    pub(super) fn contradicts(&self, revision: Revision, changes: &[Change<'_>]) -> bool {
        let at = self.known.binary_search_by_key(&revision, |(known, _)| *known);
        let known = at.ok().filter(|at| *at > 0).and_then(|at| self.known.get(at));
        let values: Vec<_> = changes.iter().map(|it| (it.is_delete, it.value())).collect();
        let records = values.iter().map(|(is_delete, value)| (*is_delete, value.as_slice()));
        known.is_some_and(|(_, known)| *known != mark(records))
    }
}

fn mark<'a>(records: impl Iterator<Item = (bool, &'a [u8])>) -> (u64, usize) {
    let (mut hasher, mut bytes) = (DefaultHasher::new(), 0);
    for (is_delete, value) in records {
        hasher.write_u8(is_delete.into());
        hasher.write_usize(value.len());
        hasher.write(value);
        bytes += value.len();
    }
    (hasher.finish(), bytes)
}

/// Result of comparing a new watch's first revision with the tail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Match {
    /// The revision is the tail, with the same changes.
    Same,
    /// The revision follows the tail, which had only deletes and may have been compacted.
    Gone,
    /// The revision precedes the tail.
    Before,
    /// The revision does not continue the tail.
    Other,
}

impl Tail {
    /// Creates a tail from a journal's first and last revision, the member that delivered the last
    /// revision, and its records.
    #[must_use]
    pub fn new(
        (first, revision): (Revision, Revision),
        witness: Witness,
        records: Vec<(RecordKey, Vec<u8>)>,
    ) -> Self {
        let records = records.into_iter().map(|(key, value)| (key.tombstone, value)).collect();
        Self { first, revision, witness, records, is_denied: false }
    }

    pub(super) fn of(revision: Revision, witness: Witness, changes: &[Change<'_>]) -> Self {
        let records = changes.iter().map(|change| (change.is_delete, change.value())).collect();
        Self { first: revision, revision, witness, records, is_denied: false }
    }

    pub(super) fn records(&self) -> impl Iterator<Item = (bool, &[u8])> {
        self.records.iter().map(|(is_delete, value)| (*is_delete, value.as_slice()))
    }

    /// Returns the first and last revision of the journal.
    pub(super) fn journal(&self) -> (Revision, Revision) {
        (self.first, self.revision)
    }

    /// Returns the last known revision.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Records that a member failed to replay this revision, and returns whether that has happened
    /// before. Only a second failure counts, because a member may lag, and old etcd versions report
    /// progress before replaying.
    pub(super) fn deny(&mut self) -> bool {
        std::mem::replace(&mut self.is_denied, true)
    }

    pub(super) fn is_denied(&self) -> bool {
        self.is_denied
    }

    /// Records that a member replayed this revision correctly.
    pub(super) fn confirm(&mut self) {
        self.is_denied = false;
    }

    /// Whether compaction may have removed the whole revision. Older etcd versions remove deletes
    /// at the compact revision itself.
    pub(super) fn may_be_gone(&self) -> bool {
        self.records.iter().all(|(is_delete, _)| *is_delete)
    }

    /// Whether `witness` belongs to another cluster, or to one whose raft term went backwards.
    pub(super) fn contradicts(&self, witness: Witness) -> bool {
        let known = self.witness.term != RaftTerm::default();
        witness.cluster != self.witness.cluster || (known && witness.term < self.witness.term)
    }

    /// Compares a watch's first revision with the tail, allowing for deletes that compaction
    /// removed.
    pub(super) fn matches(&self, revision: Revision, changes: &[Change<'_>]) -> Match {
        if revision < self.revision {
            return Match::Before;
        }
        let mut known = self.records.iter();
        let came = match revision == self.revision {
            true => changes,
            false => &[],
        };
        for change in came {
            let it = (change.is_delete, change.value());
            let is_it = |record: &&(bool, Vec<u8>)| **record == it;
            // Only deletes may be missing.
            let passed = known.clone().take_while(|record| !is_it(record));
            if passed.clone().any(|(is_delete, _)| !is_delete) {
                return Match::Other;
            }
            let passed = passed.count();
            if known.nth(passed).is_none() {
                return Match::Other;
            }
        }
        let rest_may_be_gone = known.all(|(is_delete, _)| *is_delete);
        match rest_may_be_gone {
            true if revision == self.revision => Match::Same,
            true if self.revision.later(1) == Some(revision) => Match::Gone,
            _ => Match::Other,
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
        let witness = Witness::default();
        let tail = Tail::of(revision(7), witness, &[put(b"a"), delete(b"b"), put(b"c")]);
        let check = |at, changes: &[Change<'_>]| tail.matches(revision(at), changes);
        assert_eq!(check(7, &[put(b"a"), delete(b"b"), put(b"c")]), Match::Same);
        assert_eq!(check(7, &[put(b"a"), put(b"c")]), Match::Same, "a delete may be gone");
        assert_eq!(check(7, &[put(b"a"), delete(b"b")]), Match::Other);
        assert_eq!(check(7, &[put(b"a"), delete(b"c"), put(b"c")]), Match::Other);
        assert_eq!(check(7, &[put(b"c"), put(b"a")]), Match::Other);
        assert_eq!(check(7, &[put(b"a"), delete(b"b"), put(b"c"), put(b"d")]), Match::Other);
        assert_eq!(check(7, &[put(b"c")]), Match::Other, "what was put is not gone");
        assert_eq!(check(6, &[put(b"a")]), Match::Before);
        assert_eq!(check(8, &[put(b"a")]), Match::Other, "it should have come first");
        let deletes = Tail::of(revision(7), witness, &[delete(b"b")]);
        assert_eq!(deletes.matches(revision(8), &[put(b"a")]), Match::Gone);
        assert_eq!(deletes.matches(revision(9), &[put(b"a")]), Match::Other);
    }

    /// A client holds a lock in both timelines, and acquires and releases it at the same revisions.
    #[test]
    fn what_came_before_the_last_revision_tells_histories_apart() {
        let (lock, other): ([&[u8]; 3], [&[u8]; 3]) =
            ([b"a", b"b", b"lock"], [b"a", b"c", b"lock"]);
        let mut recent = Recent::default();
        for (number, key) in (5..).zip(lock) {
            let value = put(key).value();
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
    fn fewer_revisions_are_said_again_where_they_are_large() {
        for (bytes, first) in [(10, 101), (1 << 20, 593), (9 << 20, 600)] {
            let mut recent = Recent::default();
            (1..=600).for_each(|number| recent.push((revision(number), (0, bytes))));
            assert_eq!((recent.first(), recent.is_full()), (Some(revision(first)), true));
        }
    }

    #[test]
    fn a_cluster_that_went_back_is_another() {
        let witness = |cluster, term| Witness {
            cluster: ClusterId(cluster),
            member: MemberId(1),
            term: RaftTerm(term),
        };
        let tail = Tail::of(revision(7), witness(1, 5), &[]);
        assert!(!tail.contradicts(witness(1, 5)));
        assert!(!tail.contradicts(witness(1, 6)));
        assert!(tail.contradicts(witness(1, 4)));
        assert!(tail.contradicts(witness(2, 5)));
    }
}
