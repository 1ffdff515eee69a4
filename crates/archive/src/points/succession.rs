//! Decides which of two clusters was given up in favour of the other. Pure.
//!
//! The hosts' records come first, because the agents of a cluster that was given up can still write
//! to the archive. Then the last history marker about both clusters decides.

use crate::catalog::history_record::{HistoryEvent, HistoryRecord};
use rekindle_etcd::ClusterId;

/// What the hosts of one cluster show about its place among other clusters.
#[derive(Clone, Debug, Default)]
pub struct ClusterEvidence {
    /// The cluster ID.
    pub id: u64,
    /// The clusters that a recovery on its hosts has replaced with it.
    pub replaced: Vec<u64>,
    /// Whether a recovery has left its hosts out.
    pub is_left_out: bool,
    /// Whether it is empty, or a member that has started empty and alone.
    pub is_accident: bool,
    /// If it was restored from a backup, the clusters that still list a member of it, and of which
    /// it lists none.
    pub restored_out_of: Vec<u64>,
}

impl ClusterEvidence {
    /// A cluster of which only the ID is known.
    pub fn of_id(id: u64) -> Self {
        Self { id, ..Self::default() }
    }

    fn has_replaced(&self, other: &Self) -> bool {
        !self.is_left_out && self.replaced.contains(&other.id)
    }
}

/// The evidence that a cluster was given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Succession<'a> {
    /// A recovery has recorded it on the hosts.
    OnHosts,
    /// This history marker has decided it.
    Marker(&'a HistoryRecord),
    /// Its successor was restored by hand, without the other members.
    ByHand,
}

impl HistoryRecord {
    /// Whether this record gives up a history of `cluster`.
    pub fn gives_up_cluster(&self, cluster: ClusterId) -> bool {
        self.given_up.iter().any(|entry| entry.cluster == cluster)
    }
}

/// Why `stale` counts as given up in favour of `newer`, if it does. `markers` are oldest first.
pub fn succession<'a>(
    stale: &ClusterEvidence,
    newer: &ClusterEvidence,
    markers: &'a [HistoryRecord],
) -> Option<Succession<'a>> {
    if stale.id == newer.id {
        return None;
    }
    if stale.is_left_out && !newer.is_left_out {
        return (!newer.is_accident).then_some(Succession::OnHosts);
    }
    match (newer.has_replaced(stale), stale.has_replaced(newer)) {
        (true, false) => return Some(Succession::OnHosts),
        (false, true) => return None,
        _ => {}
    }
    // A rollback names the cluster that it gives up, and not the one that continues.
    let prefers = |marker: &HistoryRecord, kept: &ClusterEvidence, other: &ClusterEvidence| {
        marker.gives_up_cluster(ClusterId(other.id))
            && (marker.cluster.0 == kept.id || marker.event == HistoryEvent::Rollback)
    };
    match markers.iter().rfind(|it| prefers(it, newer, stale) || prefers(it, stale, newer)) {
        Some(last) => prefers(last, newer, stale).then_some(Succession::Marker(last)),
        None => newer.restored_out_of.contains(&stale.id).then_some(Succession::ByHand),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::history_record::GivenUp;
    use crate::format::header::Moment;

    fn marker(event: HistoryEvent, cluster: u64, given_up: u64) -> HistoryRecord {
        let entry = GivenUp {
            cluster: ClusterId(given_up),
            timeline: None,
            term: 0,
            last_seen: Moment(0),
            is_discarded: false,
        };
        HistoryRecord {
            event,
            cluster: ClusterId(cluster),
            time: Moment(0),
            operation: String::new(),
            continues_from: None,
            first_timeline: None,
            given_up: vec![entry],
        }
    }

    /// The ID of the cluster that was given up. It is never both.
    fn given_up(pair: [&ClusterEvidence; 2], markers: &[HistoryRecord]) -> Option<u64> {
        let [one, other] = pair;
        let found = [(one, other), (other, one)]
            .map(|(stale, newer)| succession(stale, newer, markers).map(|_| stale.id));
        assert!(found.contains(&None));
        found.into_iter().flatten().next()
    }

    #[test]
    fn the_hosts_overrule_the_markers_and_those_a_restore_by_hand() {
        let [one, two] = [1, 2].map(ClusterEvidence::of_id);
        let markers = [marker(HistoryEvent::Restore, 2, 1), marker(HistoryEvent::Rollback, 2, 2)];
        assert_eq!(given_up([&one, &two], &[]), None);
        assert_eq!(given_up([&one, &two], &markers[..1]), Some(1));
        assert_eq!(given_up([&one, &two], &markers), Some(2));

        let by_hand = ClusterEvidence { restored_out_of: vec![1], ..two.clone() };
        assert_eq!(given_up([&one, &by_hand], &[]), Some(1));
        assert_eq!(given_up([&one, &by_hand], &markers), Some(2));

        let recovered = ClusterEvidence { replaced: vec![1], ..two.clone() };
        assert_eq!(given_up([&one, &recovered], &markers), Some(1));
        let left_out = ClusterEvidence { is_left_out: true, ..recovered };
        assert_eq!(given_up([&one, &left_out], &[]), Some(2));
        assert_eq!(given_up([&ClusterEvidence { is_accident: true, ..one }, &left_out], &[]), None);
    }
}
