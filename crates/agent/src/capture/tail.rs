//! The last revisions that are known, by which a cluster is recognised.

use rekindle_archive::{Change, Witness};
use rekindle_etcd::{RaftTerm, RecordKey, Revision};
use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hasher};

/// The last revision that is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tail {
    /// The first revision of the journal whose last this is.
    first: Revision,
    revision: Revision,
    witness: Witness,
    /// Whether each of its changes was a delete, and the value of its record.
    records: Vec<(bool, Vec<u8>)>,
    /// A member has said that all was said, and not this; or has said something else.
    is_denied: bool,
}

/// So many revisions are said again when a watch begins anew. Of a cluster that was restored and has come further since then, the
/// last one alone says little: whoever holds a lock puts and deletes the same key again and again.
pub(super) const RECENT: usize = 500;
/// Or as many as have so many bytes: no put is answered while etcd reads them.
const RECENT_BYTES: usize = 8 << 20;

/// What is known of the last revisions, one after the other.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recent {
    /// Each with a digest of its records, and their bytes.
    known: VecDeque<(Revision, (u64, usize))>,
    bytes: usize,
}

impl Recent {
    /// Adds the next revision: whether each of its changes was a delete, and the value of its record.
    pub fn add<'a>(&mut self, revision: Revision, records: impl Iterator<Item = (bool, &'a [u8])>) {
        self.push((revision, mark(records)));
    }

    /// The oldest ones go as long as it is full without them.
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

    /// As many are known as are ever said again.
    pub(super) fn is_full(&self) -> bool {
        self.known.len() >= RECENT || self.bytes >= RECENT_BYTES
    }

    /// These, behind what came before them.
    pub(super) fn behind(self, mut before: Self) -> Self {
        self.known.into_iter().for_each(|next| before.push(next));
        before
    }

    /// The first one.
    pub(super) fn first(&self) -> Option<Revision> {
        self.known.front().map(|(revision, _)| *revision)
    }

    /// Whether a revision is known, and as something else. Of the first, deletes may be missing by now.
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

/// What the first revision of a watch is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Match {
    /// The one that is known, as it is known.
    Same,
    /// What comes behind it; it had only deletes, and may be gone.
    Gone,
    /// One before it.
    Before,
    /// None that goes on from it.
    Other,
}

impl Tail {
    /// Of a journal: its first and its last revision, and that one's records, and who told of it.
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

    /// The first and the last revision of the journal.
    pub(super) fn journal(&self) -> (Revision, Revision) {
        (self.first, self.revision)
    }

    /// That revision.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// A member says that all was said up to a revision, and has not said this. Of one that lags that means nothing, and old
    /// versions of etcd answer before they have said anything: once more it is true. Whether it was said before.
    pub(super) fn deny(&mut self) -> bool {
        std::mem::replace(&mut self.is_denied, true)
    }

    pub(super) fn is_denied(&self) -> bool {
        self.is_denied
    }

    /// A member has said it as it is known.
    pub(super) fn confirm(&mut self) {
        self.is_denied = false;
    }

    /// Older versions of etcd remove a delete at the very revision of a compaction.
    pub(super) fn may_be_gone(&self) -> bool {
        self.records.iter().all(|(is_delete, _)| *is_delete)
    }

    /// Whoever watches now is of another cluster, or of one that went back.
    pub(super) fn contradicts(&self, witness: Witness) -> bool {
        let known = self.witness.term != RaftTerm::default();
        witness.cluster != self.witness.cluster || (known && witness.term < self.witness.term)
    }

    /// Compares the first revision that comes, of which deletes may be missing.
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
            // What is passed over may be missing only where it is a delete.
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

    /// Somebody holds a lock in both histories, and takes and gives it back at the same revisions.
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

    /// Each new watch had etcd read 500 values again, of a megabyte each.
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
