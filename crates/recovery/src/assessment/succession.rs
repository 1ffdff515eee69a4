//! Reports a running cluster whose place another has taken. Pure.

use super::answering::Answering;
use crate::health::{Finding, FindingKind};
use crate::remedy::{Action, Host};
use rekindle_archive::points::{self, ClusterEvidence};
use rekindle_archive::{HistoryEvent, HistoryRecord};
use rekindle_ops::runtime::time::format_time;

/// A cluster that runs beside the one that was meant to replace it.
#[derive(Debug)]
pub(super) struct Succession<'a> {
    pub newer: &'a Answering,
    pub stale: &'a Answering,
    /// The decision that gave up the stale cluster. A restore with etcdutl leaves none.
    marker: Option<&'a HistoryRecord>,
    /// The last revision that both clusters certainly share.
    shared: Option<i64>,
}

impl<'a> Succession<'a> {
    /// Finds a succession among `clusters`. One with a marker comes first.
    pub(super) fn find(clusters: &'a [Answering], markers: &'a [HistoryRecord]) -> Option<Self> {
        let pairs = clusters.iter().flat_map(|one| clusters.iter().map(move |other| (one, other)));
        let found = pairs.filter_map(|(newer, stale)| {
            let has_left = newer.shows_restore()
                && stale.lists_member_of(newer)
                && !newer.lists_member_of(stale);
            let evidence = ClusterEvidence {
                restored_out_of: Vec::from_iter(has_left.then(|| stale.id())),
                ..ClusterEvidence::of_id(newer.id())
            };
            let marker = match points::succession(
                &ClusterEvidence::of_id(stale.id()),
                &evidence,
                markers,
            )? {
                points::Succession::Marker(marker) => Some(marker),
                points::Succession::OnHosts | points::Succession::ByHand => None,
            };
            let shared = marker.and_then(|_| last_shared(markers, stale.id()));
            Some(Self { newer, stale, marker, shared })
        });
        found.min_by_key(|it| it.marker.is_none())
    }

    /// The finding. Its commands take the newer cluster for the first side of the split.
    pub(super) fn finding(&self) -> Finding {
        let (newer, stale) = (self.newer.label(), self.stale.label());
        let cause = match self.marker {
            Some(HistoryRecord { event, operation, time, .. }) => format!(
                "the data of {stale} is stale, because {} gave up that cluster at {}. The present \
                 cluster runs on {newer}",
                match event {
                    HistoryEvent::Rollback => format!("the rollback of {operation}"),
                    HistoryEvent::Start => "an administrator".to_owned(),
                    _ => format!("the recovery {operation}"),
                },
                format_time(*time)
            ),
            None => format!(
                "{newer} was restored from a backup, but the cluster from before that restore \
                 still runs on {stale}"
            ),
        };
        let message = format!(
            "the cluster is split: {cause}. Keeping {newer} loses {}. Keeping {stale} loses {}",
            self.own_writes(self.stale),
            self.own_writes(self.newer)
        );
        let join = |other: &str, action: Action, side| {
            let text = format!("stop etcd on {other}, and run this on each such host in turn: ");
            remedy![&*text, action.on(Host::OfSide(side))]
        };
        let join_newer = join(&stale, Action::JoinNewer, 1);
        // Without a quorum, it may still have accepted writes earlier.
        if !self.has_own_writes(self.stale).unwrap_or(self.stale.may_serve()) {
            return Finding::new(FindingKind::Split, message, join_newer);
        }
        // A restore of all members needs the hosts that are down.
        let keep_newer =
            if self.stale.may_serve() { remedy!["run ", Action::KeepNewer] } else { join_newer };
        let keep_stale = match self.marker {
            // Only a recovery takes back the earlier decision in the archive.
            Some(_) => remedy!["run ", Action::KeepOlder],
            None => join(&newer, Action::JoinOlder, 0),
        };
        let remedy = remedy![
            "stop the clients, because each cluster keeps its own writes. Then:\n  1. Save each \
             cluster with ",
            Action::SaveSplit,
            "\n  2. Compare the snapshots with ",
            Action::DiffSplit,
            &*format!("\n  3. Choose one:\n     - To keep the data of {newer}, "),
            keep_newer,
            &*format!("\n     - To keep the data of {stale}, "),
            keep_stale
        ];
        Finding::new(FindingKind::Split, message, remedy)
    }

    /// `None` if that is unknown.
    fn has_own_writes(&self, cluster: &Answering) -> Option<bool> {
        let revision = cluster.status.as_ref().map(|status| status.header.revision);
        revision.zip(self.shared).map(|(revision, shared)| revision > shared)
    }

    /// The writes that only `cluster` has.
    fn own_writes(&self, cluster: &Answering) -> String {
        if self.has_own_writes(cluster) == Some(false) {
            return "no writes".to_owned();
        }
        let label = cluster.label();
        let after = self.shared.map(|revision| format!("after revision {revision}"));
        let until =
            cluster.status.as_ref().map(|it| format!("up to revision {}", it.header.revision));
        match after.into_iter().chain(until).collect::<Vec<_>>().join(", ") {
            range if range.is_empty() => format!("any writes that exist only on {label}"),
            range => format!("the writes that exist only on {label} ({range})"),
        }
    }
}

/// The lowest revision from which a recovery has continued since `stale` was given up.
fn last_shared(markers: &[HistoryRecord], stale: u64) -> Option<i64> {
    let gives_up =
        |marker: &HistoryRecord| marker.gives_up_cluster(rekindle_etcd::ClusterId(stale));
    let since = markers.get(markers.iter().position(gives_up)?..)?;
    let (first, source) = (since.first()?, since.first()?.continues_from?);
    let mut entries = first.given_up.iter().filter(|entry| entry.cluster.0 == stale);
    let is_source = entries.any(|entry| entry.timeline == Some(source.timeline));
    let are_restores = since.iter().all(|marker| marker.event == HistoryEvent::Restore);
    let revisions = since.iter().map(|marker| Some(marker.continues_from?.revision.get()));
    revisions.min().flatten().filter(|_| is_source && are_restores)
}
