//! Decides which clusters a restore has replaced for good, so that their backups may age out.
//!
//! Retention by hour, day, week and month counts only periods that have a backup. That protects a
//! cluster whose backups have stopped, but it would keep those of a replaced cluster for ever.

use crate::format::TimelineId;
use crate::format::header::Moment;
use rekindle_etcd::ClusterId;
use std::collections::{BTreeMap, BTreeSet};

/// The time in milliseconds for which a successor may still be running after its last backup. Two
/// days allow a nightly backup to fail once.
const MAY_RUN_AFTER_BACKUP_MS: i64 = 2 * 24 * 3_600_000;

/// A history that provably started with a restore of another cluster's data, after that cluster was
/// last seen.
#[derive(Clone, Debug)]
pub(crate) struct Successor {
    /// The cluster whose data was restored.
    pub original: ClusterId,
    /// The cluster ID that the restore created.
    pub cluster: ClusterId,
    /// The newest timeline, which identifies the history.
    pub history: TimelineId,
    /// The time of the base backup that proves the restore.
    pub first_seen: Moment,
    /// The last time at which the history was backed up. Not in the future.
    pub last_seen: Moment,
    /// Whether its newest base backup has keys.
    pub has_keys: bool,
    /// The names of the two base backups that prove the restore, one of each cluster.
    pub evidence: [String; 2],
}

/// What the successors of a cluster mean for the retention of its backups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Succession {
    /// If the cluster is replaced, the time from which its periods are counted: the last backup of a
    /// successor. Like any other cluster's, its backups stop ageing when backups stop.
    pub counted_from: Option<Moment>,
    /// The base backups without which a later prune could not recognise the successors.
    pub evidence: BTreeSet<String>,
}

/// The succession of each cluster that has a successor. `window` is the point-in-time recovery
/// window in milliseconds.
pub(crate) fn successions(all: &[Successor], window: i64) -> BTreeMap<ClusterId, Succession> {
    let succession = |original| {
        let descendants = descendants(all, original);
        let with_keys = || descendants.iter().filter(|successor| successor.has_keys);
        let is_replaced =
            with_keys().any(|successor| time_alone(successor, &descendants) >= window);
        let last_seen = with_keys().map(|successor| successor.last_seen).max();
        let evidence = descendants.iter().flat_map(|successor| successor.evidence.clone());
        Succession { counted_from: last_seen.filter(|_| is_replaced), evidence: evidence.collect() }
    };
    all.iter().map(|successor| (successor.original, succession(successor.original))).collect()
}

/// The successors of `original`, their successors, and so on.
fn descendants(all: &[Successor], original: ClusterId) -> Vec<&Successor> {
    let (mut found, mut seen, mut pending) = (Vec::new(), BTreeSet::new(), vec![original]);
    while let Some(cluster) = pending.pop() {
        if seen.insert(cluster) {
            let successors = all.iter().filter(|successor| successor.original == cluster);
            pending.extend(successors.clone().map(|successor| successor.cluster));
            found.extend(successors);
        }
    }
    found
}

/// The time in milliseconds for which a successor has run while none of `others` did. Of two
/// restores that run side by side, either may be only a copy. Negative if it never ran alone.
fn time_alone(successor: &Successor, others: &[&Successor]) -> i64 {
    let rivals = others.iter().filter(|other| {
        other.history != successor.history
            && other.first_seen <= successor.last_seen
            && successor.first_seen <= other.last_seen
    });
    let ends = rivals.map(|rival| rival.last_seen.0.saturating_add(MAY_RUN_AFTER_BACKUP_MS));
    successor.last_seen.0.saturating_sub(ends.fold(successor.first_seen.0, i64::max))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 24 * 3_600_000;

    /// A restore of `original` as `cluster`, backed up from one day to another.
    fn restored(original: u8, cluster: u8, first: i64, last: i64) -> Successor {
        Successor {
            original: ClusterId(original.into()),
            cluster: ClusterId(cluster.into()),
            history: TimelineId([cluster; 16]),
            first_seen: Moment(first * DAY),
            last_seen: Moment(last * DAY),
            has_keys: true,
            evidence: [format!("last of {original}"), format!("first of {cluster}")],
        }
    }

    #[test]
    fn only_a_successor_that_ran_alone_for_the_window_replaces_a_cluster() {
        let empty = Successor { has_keys: false, ..restored(1, 2, 0, 30) };
        for (case, all, want) in [
            ("too short", vec![restored(1, 2, 0, 6)], None),
            ("a full window", vec![restored(1, 2, 0, 7)], Some(7)),
            ("empty", vec![empty], None),
            ("two short restores", vec![restored(1, 2, 0, 5), restored(2, 3, 6, 12)], None),
            ("a short, then a long one", vec![restored(1, 2, 0, 1), restored(2, 3, 2, 9)], Some(9)),
            ("a long, then a short one", vec![restored(1, 2, 0, 7), restored(2, 3, 8, 9)], Some(9)),
            (
                "reached twice",
                vec![restored(1, 2, 0, 1), restored(1, 3, 2, 9), restored(2, 3, 2, 9)],
                Some(9),
            ),
            ("side by side", vec![restored(1, 2, 0, 30), restored(1, 3, 1, 29)], None),
            ("the other just stopped", vec![restored(1, 2, 0, 30), restored(1, 3, 1, 22)], None),
            (
                "the other is long gone",
                vec![restored(1, 2, 0, 30), restored(1, 3, 1, 21)],
                Some(30),
            ),
            ("another cluster's", vec![restored(1, 2, 0, 1), restored(8, 9, 0, 30)], None),
        ] {
            let got = successions(&all, 7 * DAY)[&ClusterId(1)].counted_from;
            assert_eq!(got, want.map(|day| Moment(day * DAY)), "{case}");
        }
    }
}
