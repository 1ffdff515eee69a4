//! Orders base backups from oldest to newest.
//!
//! Clocks are unreliable: a backup from a clock that was years ahead would stay the newest for
//! years. Within a timeline, the raft term and index therefore decide. Clocks decide only between
//! timelines, and for etcd 3.4, whose snapshots have no term and whose index is reset by a restore.

use super::entry::BaseEntry;
use rekindle_etcd::RaftTerm;
use std::cmp::Reverse;
use std::collections::BTreeMap;

impl BaseEntry {
    /// A sort key that orders the base backups of one timeline, newest last. Among versions of the
    /// same backup, the one with the most erased records sorts last, because the erasure was
    /// intended and also applies to the log.
    pub fn sort_key(&self) -> impl Ord + use<> {
        let facts = &self.header.facts;
        // Of two duplicates, the one that prune keeps sorts last.
        let left = Reverse((facts.records, facts.logical_bytes, facts.id.0));
        let by_clock = (facts.term == RaftTerm::default()).then_some(facts.state_at);
        (facts.term, by_clock, facts.index, facts.state_at, facts.has_erased, left)
    }
}

/// Sorts base backups by time, oldest first. A backup's time is capped at the time of any backup
/// that follows it in raft order.
pub(crate) fn sort(bases: &mut Vec<BaseEntry>) {
    bases.sort_by_cached_key(BaseEntry::sort_key);
    let (mut dated, mut after) = (Vec::new(), BTreeMap::new());
    while let Some(base) = bases.pop() {
        let facts = &base.header.facts;
        let at = after.entry(facts.timeline).or_insert(facts.state_at);
        *at = facts.state_at.min(*at);
        dated.push((*at, base));
    }
    // Keep the raft order for equal times.
    dated.reverse();
    dated.sort_by_key(|(at, _)| *at);
    bases.extend(dated.into_iter().map(|(_, base)| base));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::header::Moment;
    use crate::format::header::tests::sample_facts;
    use crate::format::{DIGEST_LEN, Generation, Header, ObjectKind, TimelineId};
    use rekindle_etcd::RaftIndex;

    /// Asserts the sorted order of base backups, each given as timeline, raft index and time.
    #[track_caller]
    fn check(bases: &[(u8, u64, i64)], want: &[&str]) {
        check_with_term(RaftTerm(4), bases, want);
    }

    #[track_caller]
    fn check_with_term(term: RaftTerm, bases: &[(u8, u64, i64)], want: &[&str]) {
        let entry = |(timeline, index, state): &(u8, u64, i64)| {
            let mut facts = sample_facts(ObjectKind::Base);
            (facts.timeline, facts.term) = (TimelineId([*timeline; 16]), term);
            (facts.index, facts.state_at) = (RaftIndex(*index), Moment(*state));
            let (generation, body_digest) = (Generation::default(), [0; DIGEST_LEN]);
            let header = Header { facts, flags: 0, generation, body_bytes: 1, body_digest };
            BaseEntry { name: format!("{timeline}:{index}"), bytes: 1, header }
        };
        let mut bases: Vec<_> = bases.iter().map(entry).collect();
        sort(&mut bases);
        let names: Vec<_> = bases.iter().map(|base| &*base.name).collect();
        assert_eq!(names, want);
    }

    #[test]
    fn raft_order_overrides_slow_clock() {
        check(&[(1, 5, 100), (1, 7, 90), (1, 9, 130)], &["1:5", "1:7", "1:9"]);
    }

    #[test]
    fn raft_order_overrides_future_timestamp() {
        check(&[(1, 5, 100), (1, 7, 9999), (1, 9, 130)], &["1:5", "1:7", "1:9"]);
        // That backup is also older than the backups of a later timeline.
        let restored = [(1, 7, 9999), (1, 9, 130), (2, 3, 140), (2, 4, 150)];
        check(&restored, &["1:7", "1:9", "2:3", "2:4"]);
    }

    /// Base backups taken after a restore must not count as older than the backup that was
    /// restored. Otherwise prune would delete them.
    #[test]
    fn bases_of_a_restored_etcd_3_4_stay_the_newest() {
        let restored = [(1, 900, 100), (1, 5, 200), (1, 7, 300)];
        check_with_term(RaftTerm::default(), &restored, &["1:900", "1:5", "1:7"]);
    }
}
