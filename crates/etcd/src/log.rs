//! A summary of a member's raft log, built from the records of its WAL.

use crate::crc::Crc32c;
use crate::ids::{RaftIndex, RaftTerm};
use crate::raft::{ConfChange, ConfState, Entry, EntryKind, HardState, Metadata, SnapshotMark};
use crate::wal::Record;
use std::collections::{BTreeMap, VecDeque};

/// The state of a stopped member's raft log, up to the last readable WAL record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogState {
    /// The member and the cluster that the log belongs to.
    pub metadata: Option<Metadata>,
    /// The most recently saved term, vote and commit index.
    pub hard_state: HardState,
    /// Term and index of the last entry.
    pub last_entry: Option<(RaftTerm, RaftIndex)>,
    /// Index of the first entry that has not been purged.
    pub first_entry: Option<RaftIndex>,
    /// Whether any entry writes a key through the v2 API.
    pub has_v2_writes: bool,
    marks: Vec<SnapshotMark>,
    /// The newest membership changes, at most [`CHANGES_MAX`].
    changes: VecDeque<(RaftIndex, Option<ConfChange>)>,
    /// The newest empty entries, at most [`CHANGES_MAX`]. A leader starts its term with one.
    empty: VecDeque<(RaftIndex, ())>,
    fingerprints: BTreeMap<RaftIndex, (RaftTerm, u32)>,
}

/// Limit of the tracked membership changes and empty entries. No cluster has this many members.
const CHANGES_MAX: usize = 1024;
/// Sampling interval for entry fingerprints. The first and the last this many entries all keep
/// their fingerprint. Between them, only the multiples of this interval do, and the first entry of
/// each term, because two histories that share a beginning differ from there on.
const FINGERPRINT_INTERVAL: u64 = 64;

impl LogState {
    /// Adds the next WAL record.
    pub fn add(&mut self, record: &Record<'_>) {
        match record {
            Record::Metadata(metadata) => self.metadata = Some(*metadata),
            // An entry replaces all earlier entries from its index on.
            Record::Entry(entry) => {
                self.last_entry = Some((entry.term, entry.index));
                self.first_entry.get_or_insert(entry.index);
                self.fingerprint(entry);
                self.has_v2_writes |=
                    entry.kind == EntryKind::Normal && crate::v2::is_key_write(entry.data);
                let changes = matches!(entry.kind, EntryKind::ConfChange | EntryKind::ConfChangeV2);
                // etcd never proposes the newer form, so that one is only counted.
                let is_readable = entry.kind == EntryKind::ConfChange;
                let read = || is_readable.then(|| ConfChange::parse(entry.data)).flatten();
                record_entry(&mut self.changes, entry.index, changes.then(read));
                let is_empty = !changes && entry.data.is_empty();
                record_entry(&mut self.empty, entry.index, is_empty.then_some(()));
            }
            Record::HardState(state) => self.hard_state = *state,
            Record::Snapshot(mark) => self.marks.push(mark.clone()),
        }
    }

    /// Records the fingerprint of an entry. A client request contains an ID that differs between
    /// histories. Membership changes and empty entries have no such ID, and get no fingerprint.
    fn fingerprint(&mut self, entry: &Entry<'_>) {
        while self.fingerprints.last_key_value().is_some_and(|(last, _)| *last >= entry.index) {
            self.fingerprints.pop_last();
        }
        let is_kept =
            |index: u64| index < FINGERPRINT_INTERVAL || index.is_multiple_of(FINGERPRINT_INTERVAL);
        let left = RaftIndex(entry.index.0.saturating_sub(FINGERPRINT_INTERVAL));
        let mut terms = self.fingerprints.range(..=left).rev().map(|(_, (term, _))| term);
        if !is_kept(left.0) && terms.next() == terms.next() {
            self.fingerprints.remove(&left);
        }
        if entry.kind == EntryKind::Normal && !entry.data.is_empty() {
            let mut fingerprint = Crc32c::new();
            fingerprint.update(&entry.term.0.to_le_bytes());
            fingerprint.update(entry.data);
            self.fingerprints.insert(entry.index, (entry.term, fingerprint.value()));
        }
    }

    /// The sampled fingerprints of committed entries. Members with the same history have the same
    /// fingerprint at every index that both have.
    pub fn fingerprints(&self) -> impl Iterator<Item = (RaftIndex, u32)> {
        let commit = self.hard_state.commit;
        self.fingerprints.range(..=commit).map(|(index, (_, fingerprint))| (*index, *fingerprint))
    }

    /// The newest snapshot at or below the commit index. A snapshot above it was never completed
    /// (etcd `wal.go`, ValidSnapshotEntries).
    pub fn snapshot(&self) -> Option<&SnapshotMark> {
        let commit = self.hard_state.commit;
        let valid = self.marks.iter().filter(|mark| mark.index <= commit);
        valid.max_by_key(|mark| mark.index)
    }

    /// Whether the log began with a restore, so that the data is older than its first entry. Only a
    /// restore makes a snapshot before the first election.
    pub fn is_restored(&self) -> bool {
        self.marks.iter().any(|mark| mark.index.0 > 0 && mark.term.0 <= 1)
    }

    /// The raft configuration that etcd would start from, and its index. `None` if the WAL does not record one, as in 3.4.
    pub(crate) fn base_configuration(&self) -> Option<(RaftIndex, ConfState)> {
        match self.snapshot().filter(|mark| mark.index.0 > 0) {
            Some(mark) => Some((mark.index, mark.conf_state.clone()?)),
            None => (self.first_entry?.0 == 1).then(Default::default),
        }
    }

    /// The membership changes after `index`, committed or not; `None` for one that cannot be read.
    pub(crate) fn conf_changes(
        &self,
        index: RaftIndex,
    ) -> impl Iterator<Item = (RaftIndex, Option<&ConfChange>)> {
        let later = self.changes.iter().filter(move |(at, _)| *at > index);
        later.map(|(at, change)| (*at, change.as_ref()))
    }

    /// Number of non-empty entries after `index`, which a database at that index lacks.
    ///
    /// Uncommitted entries count too: the last acknowledged writes can be in a member's WAL before
    /// the member has saved that they are committed.
    pub fn beyond(&self, index: RaftIndex) -> u64 {
        let snapshot = self.snapshot().map_or(RaftIndex(0), |mark| mark.index);
        let last = self.last_entry.map_or(snapshot, |(_, last)| last.max(snapshot));
        let empty = self.empty.iter().filter(|(empty, ())| *empty > index).count() as u64;
        last.0.saturating_sub(index.0).saturating_sub(empty)
    }
}

/// Records `value` for the entry at `index`, which replaces all entries from that index on.
fn record_entry<T>(recorded: &mut VecDeque<(RaftIndex, T)>, index: RaftIndex, value: Option<T>) {
    while recorded.pop_back_if(|(recorded, _)| *recorded >= index).is_some() {}
    if let Some(value) = value {
        recorded.push_back((index, value));
        if recorded.len() > CHANGES_MAX {
            recorded.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(entries: &[(u64, u64)], commit: u64, marks: &[u64]) -> LogState {
        let mut state = LogState::default();
        for (term, index) in entries {
            let (term, index) = (RaftTerm(*term), RaftIndex(*index));
            let kind = EntryKind::Normal;
            state.add(&Record::Entry(Entry { kind, term, index, data: b"a" }));
        }
        for index in marks {
            let mark = SnapshotMark { index: RaftIndex(*index), ..SnapshotMark::empty() };
            state.add(&Record::Snapshot(mark));
        }
        let commit = RaftIndex(commit);
        state.add(&Record::HardState(HardState { commit, ..HardState::default() }));
        state
    }

    #[test]
    fn entries_that_the_database_lacks() {
        let beyond = |state: LogState, index| state.beyond(RaftIndex(index));
        assert_eq!(beyond(state(&[(1, 1), (1, 2), (1, 3)], 3, &[]), 1), 2);
        // Entries after the last written index were replaced, and do not count despite the commit
        // index.
        assert_eq!(beyond(state(&[(1, 1), (1, 5), (2, 3)], 5, &[]), 1), 2);
        // All entries are covered by a snapshot and purged.
        assert_eq!(beyond(state(&[], 7, &[7]), 7), 0);
        assert_eq!(beyond(state(&[], 7, &[7]), 5), 2);
        assert_eq!(beyond(LogState::default(), 5), 0);
    }

    #[test]
    fn a_snapshot_ahead_of_the_commit_does_not_count() {
        let state = state(&[(1, 1)], 5, &[0, 4, 9]);
        assert_eq!(state.snapshot().map(|mark| mark.index), Some(RaftIndex(4)));
    }

    /// Reading takes linear time. If each record scanned all earlier snapshots, a segment full of
    /// 16-byte snapshot records would take hours.
    #[test]
    fn a_log_of_snapshots_alone_is_read_in_one_pass() {
        let indexes: Vec<u64> = (0..1_000_000).collect();
        let state = state(&[], 700_000, &indexes);
        assert_eq!(state.snapshot().map(|mark| mark.index), Some(RaftIndex(700_000)));
    }

    #[test]
    fn overwritten_membership_changes_are_not_counted() {
        let mut state = LogState::default();
        let mut add = |kind, index| {
            let (term, index) = (RaftTerm(1), RaftIndex(index));
            state.add(&Record::Entry(Entry { kind, term, index, data: &[] }));
            [0, 2].map(|index| state.conf_changes(RaftIndex(index)).count())
        };
        assert_eq!(add(EntryKind::ConfChange, 1), [1, 0]);
        assert_eq!(add(EntryKind::ConfChangeV2, 2), [2, 0]);
        assert_eq!(add(EntryKind::Normal, 3), [2, 0]);
        assert_eq!(add(EntryKind::ConfChange, 4), [3, 1]);
        // A new leader overwrites the entries from index 2 on.
        assert_eq!(add(EntryKind::Normal, 2), [1, 0]);
    }

    /// An acknowledged write can be in a member's WAL before the commit index that covers it.
    #[test]
    fn uncommitted_entries_count_as_unapplied() {
        let log = log_of(1..=9, 7, b"a");
        let beyond = |log: &LogState, index| log.beyond(RaftIndex(index));
        assert_eq!(beyond(&log, 7), 2);
        assert_eq!([beyond(&log, 9), beyond(&log, 12), beyond(&LogState::default(), 3)], [0; 3]);
        // The empty entry that a new leader appends is not a client write.
        assert_eq!(beyond(&log_of(1..=9, 9, b""), 5), 0);
        let mut led = log_of(1..=9, 9, b"a");
        let (kind, term) = (EntryKind::Normal, RaftTerm(3));
        led.add(&Record::Entry(Entry { kind, term, index: RaftIndex(10), data: b"" }));
        assert_eq!(beyond(&led, 8), 1);
    }

    fn log_of(entries: std::ops::RangeInclusive<u64>, commit: u64, data: &[u8]) -> LogState {
        let mut state = LogState::default();
        for index in entries {
            let (kind, term, index) = (EntryKind::Normal, RaftTerm(2), RaftIndex(index));
            state.add(&Record::Entry(Entry { kind, term, index, data }));
        }
        let commit = RaftIndex(commit);
        state.add(&Record::HardState(HardState { commit, ..HardState::default() }));
        state
    }

    /// A quorum of disks was set back to index 80, and one member had committed up to index 112.
    #[test]
    fn logs_that_fork_between_two_samples_differ() {
        let mut quorum = log_of(1..=80, 500, b"a");
        for index in 81..=500 {
            let (kind, term, index) = (EntryKind::Normal, RaftTerm(3), RaftIndex(index));
            quorum.add(&Record::Entry(Entry { kind, term, index, data: b"b" }));
        }
        let quorum: BTreeMap<_, _> = quorum.fingerprints().collect();
        let differs = |(index, own)| quorum.get(&index).is_some_and(|other| *other != own);
        assert!(log_of(1..=112, 112, b"a").fingerprints().any(differs));
        assert!(!log_of(1..=80, 80, b"a").fingerprints().any(differs));
    }

    #[test]
    fn overlapping_logs_share_a_sampled_fingerprint() {
        let fingerprints = |state: &LogState| state.fingerprints().collect::<BTreeMap<_, _>>();
        let long = fingerprints(&log_of(1..=100_000, 100_000, b"a"));
        assert!(long.len() < 1700, "{}", long.len());
        for lag in [10, 63, 64, 500, 5000, 99_990] {
            let short = fingerprints(&log_of(1..=100_000 - lag, 100_000, b"a"));
            let shared =
                short.iter().filter(|(index, fingerprint)| long.get(index) == Some(fingerprint));
            assert!(shared.count() > 0, "{lag}");
        }
        let other = fingerprints(&log_of(1..=9, 9, b"b"));
        assert!(other.iter().all(|(index, fingerprint)| long[index] != *fingerprint));
        // An uncommitted entry may still be replaced, so its fingerprint is not returned.
        assert_eq!(fingerprints(&log_of(1..=9, 5, b"a")).len(), 5);
        assert_eq!(fingerprints(&log_of(1..=9, 9, b"")).len(), 0);
        let mut rewritten = log_of(1..=9, 9, b"a");
        let (kind, term, index) = (EntryKind::Normal, RaftTerm(3), RaftIndex(4));
        rewritten.add(&Record::Entry(Entry { kind, term, index, data: b"a" }));
        let rewritten = fingerprints(&rewritten);
        assert_eq!(rewritten.len(), 4);
        assert_ne!(rewritten[&RaftIndex(4)], long[&RaftIndex(4)]);
    }
}
