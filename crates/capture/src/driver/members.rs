//! Tracks the cluster's current members, which can be replaced during a capture.

use super::cluster_choice::{ClusterSelector, EndpointIdentity};
use super::shared::{ReportSender, WorkerReport};
use super::witness::HashVerdict;
use crate::known_clusters::KnownClusters;
use crate::snapshot::{Candidate, query_statuses};
use crate::status::CaptureEvent;
use parking_lot::{Mutex, MutexGuard};
use rekindle_archive::format::header::Moment;
use rekindle_client::{Client, Endpoint, Header};
use rekindle_etcd::{ClusterId, MemberId};
use std::collections::{BTreeSet, HashSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for a discovered endpoint to prove its identity. One that is slower is tried again with the next listing.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The configured endpoints, and the other members that the cluster lists.
pub(super) struct MemberTracker {
    discovered: Mutex<KnownEndpoints>,
    /// Members whose HashKV differs from the majority. No data is taken from them.
    suspects: Mutex<BTreeSet<MemberId>>,
    conflicts: Mutex<SnapshotConflicts>,
    /// The directory in which the cluster's endpoints are remembered.
    spool: PathBuf,
    reports: ReportSender,
}

struct KnownEndpoints {
    roster: ClusterSelector,
    /// The given endpoints, and the discovered ones that have proved their identity.
    all: Arc<Client>,
    /// Discovered endpoints that did not answer as the expected member in the last status poll.
    unverified: HashSet<Endpoint>,
    /// Client for the endpoints that [`ClusterSelector`] admits.
    admitted: Arc<Client>,
}

impl KnownEndpoints {
    /// Rebuilds the client only if the admitted endpoints have changed, so that it remembers which
    /// member responded last.
    fn update_admitted(&mut self) {
        let admits = |it: &Endpoint| self.roster.admits(it) && !self.unverified.contains(it);
        let members = |client: &Client| -> Vec<_> {
            client.members().iter().map(|it| (it.endpoint().clone(), it.expected())).collect()
        };
        if let Ok(now) = self.all.only(admits)
            && members(&now) != members(&self.admitted)
        {
            self.admitted = Arc::new(now);
        }
    }
}

/// Members whose snapshots conflict with the archives although the watch was uninterrupted, which
/// suggests corruption on the member. A conflict is accepted once the next snapshot confirms it.
/// That snapshot comes from another member if possible.
#[derive(Debug, Default)]
pub(super) struct SnapshotConflicts {
    members: BTreeSet<MemberId>,
    /// Time of the first conflicting snapshot. The time identifies the snapshot.
    first: Option<Moment>,
}

impl SnapshotConflicts {
    /// Whether a conflict in this snapshot is accepted, because an earlier snapshot also
    /// conflicted.
    pub(super) fn is_confirmed(&self, snapshot: Moment) -> bool {
        self.first.is_some_and(|first| first != snapshot)
    }

    /// Records that a member's snapshot conflicted with an archive and was rejected.
    pub(super) fn record_conflict(&mut self, member: MemberId, snapshot: Moment) {
        self.first.get_or_insert(snapshot);
        self.members.insert(member);
    }

    /// Records that a base backup was written from a member's snapshot.
    pub(super) fn record_base(&mut self, member: MemberId, contradicts: bool) {
        self.first = None;
        self.members.retain(|it| !contradicts && *it != member);
    }

    /// Whether `member` should be tried last for a snapshot.
    pub(super) fn should_try_last(&self, member: MemberId) -> bool {
        self.members.contains(&member)
    }
}

impl MemberTracker {
    /// Starts with only the configured endpoints.
    pub(super) fn new(
        cluster: ClusterId,
        given: Arc<Client>,
        spool: PathBuf,
        reports: ReportSender,
    ) -> Self {
        let roster =
            ClusterSelector::new(cluster, given.given().map(|it| it.endpoint().clone()).collect())
                .with_known(&KnownClusters::read(&spool));
        let (all, unverified) = (Arc::clone(&given), HashSet::new());
        let known = Mutex::new(KnownEndpoints { roster, all, unverified, admitted: given });
        Self {
            discovered: known,
            suspects: Mutex::default(),
            conflicts: Mutex::default(),
            spool,
            reports,
        }
    }

    /// Returns a client for all endpoints except those of other clusters.
    pub(super) fn client(&self) -> Arc<Client> {
        Arc::clone(&self.discovered().admitted)
    }

    /// Whether a response comes from the captured cluster. An endpoint may have changed clusters
    /// since the last check.
    pub(super) fn is_captured_cluster(&self, answer: Header) -> bool {
        self.discovered().roster.captured() == ClusterId(answer.cluster_id)
    }

    fn discovered(&self) -> MutexGuard<'_, KnownEndpoints> {
        self.discovered.lock()
    }

    /// Updates the suspect members. A member stays suspect until a majority agrees with it.
    pub(super) fn update_suspects(&self, judgement: &HashVerdict) {
        let mut suspects = self.suspects.lock();
        suspects.retain(|member| !judgement.cleared.contains(member));
        suspects.extend(&judgement.suspects);
    }

    pub(super) fn is_suspect(&self, member: MemberId) -> bool {
        self.suspects.lock().contains(&member)
    }

    pub(super) fn conflicts(&self) -> MutexGuard<'_, SnapshotConflicts> {
        self.conflicts.lock()
    }

    /// Refreshes the member list. On failure, the previous list is kept. Returns a description of
    /// what a base backup records about the members. Its first line is the cluster ID.
    pub(super) async fn refresh(&self) -> Option<String> {
        let listed = self.client().member_list().await;
        let listed = listed.ok().filter(|listed| self.is_captured_cluster(listed.header))?;
        let all = Arc::clone(&self.discovered().all);
        let now = all.discover(&listed, DISCOVERY_TIMEOUT).await;
        let mut known = self.discovered();
        let discovered = now.members().iter().filter(|member| member.expected().is_some());
        known.roster.add_discovered(discovered.map(|member| member.endpoint().clone()));
        let is_news = endpoints(&now) != endpoints(&known.all);
        known.all = Arc::new(now);
        known.unverified.clear();
        known.update_admitted();
        if is_news {
            self.emit(CaptureEvent::MembersChanged { endpoints: endpoints(&known.admitted) });
        }
        let lines = listed.members.iter().map(|member| {
            format!(
                "{:x} {} {:?} {}\n",
                member.id,
                member.name,
                member.role,
                member.peer_urls.join(",")
            )
        });
        let lines: String = lines.collect::<BTreeSet<_>>().into_iter().collect();
        Some(format!("{:x}\n{lines}", listed.header.cluster_id))
    }

    /// Queries every endpoint for its cluster ID. Returns the cluster's version, which is the lowest
    /// minor version of its members.
    pub(super) async fn poll_cluster_ids(&self) -> Option<String> {
        let all = Arc::clone(&self.discovered().all);
        let answers = query_statuses(&all).await;
        self.apply_statuses(&all, &answers);
        let statuses = answers.iter().filter_map(|answer| answer.status.as_ref().ok());
        let own = statuses.filter(|status| self.is_captured_cluster(status.header));
        own.map(|status| Vec::from_iter(status.version.split('.').take(2)).join(".")).min()
    }

    /// Updates the known endpoints and the captured cluster from the endpoints' status responses.
    pub(super) fn apply_statuses(&self, asked: &Client, answers: &[Candidate]) {
        let failed = asked.members().iter().zip(answers).filter(|(_, it)| it.status.is_err());
        let unverified = failed.filter(|(member, _)| member.expected().is_some());
        let unverified = unverified.map(|(member, _)| member.endpoint().clone()).collect();
        let answers = endpoints(asked).into_iter().zip(answers);
        let answers = answers.filter_map(|(endpoint, candidate)| {
            let status = candidate.status.as_ref().ok()?;
            let (cluster, member) =
                (ClusterId(status.header.cluster_id), MemberId(status.header.member_id));
            Some(EndpointIdentity { endpoint, cluster, member, has_leader: status.leader != 0 })
        });
        let mut known = self.discovered();
        known.unverified = unverified;
        let before = (known.roster.captured(), known.roster.configured_and_own());
        let endpoints = known.roster.apply_poll(&answers.collect::<Vec<_>>());
        known.update_admitted();
        let after = (known.roster.captured(), known.roster.configured_and_own());
        drop(known);
        if after != before {
            let (cluster, (configured, own)) = after;
            KnownClusters::record(&self.spool, cluster, &configured, |it| own.contains(it));
        }
        if !endpoints.is_empty() {
            self.emit(CaptureEvent::ForeignEndpoints { endpoints });
        }
    }

    fn emit(&self, event: CaptureEvent) {
        let _ = self.reports.send(WorkerReport::Emit(event));
    }
}

fn endpoints(client: &Client) -> Vec<Endpoint> {
    client.members().iter().map(|member| member.endpoint().clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A corrupt byte on one member's disk must not become the archive's newest state.
    #[test]
    fn conflict_is_accepted_after_second_snapshot() {
        let (bad, good) = (MemberId(1), MemberId(2));
        let mut conflicts = SnapshotConflicts::default();
        assert!(!conflicts.is_confirmed(Moment(1)));
        conflicts.record_conflict(bad, Moment(1));
        // A second archive's conflict with the same snapshot is not a confirmation.
        assert!(!conflicts.is_confirmed(Moment(1)) && conflicts.is_confirmed(Moment(2)));
        assert!(conflicts.should_try_last(bad) && !conflicts.should_try_last(good));
        conflicts.record_base(good, false);
        assert!(!conflicts.is_confirmed(Moment(3)) && conflicts.should_try_last(bad));
        // If the archive is wrong, every member conflicts with it.
        conflicts.record_conflict(good, Moment(3));
        assert!(conflicts.is_confirmed(Moment(4)));
        conflicts.record_base(bad, true);
        assert!(!conflicts.should_try_last(bad) && !conflicts.should_try_last(good));
    }
}
