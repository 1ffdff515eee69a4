//! Tracks the cluster's current members, which can be replaced during a capture.

use super::roster::{Answer, Roster};
use super::witness::Judgement;
use super::{Report, Reports, Told};
use crate::snapshot::{Candidate, ask_all};
use rekindle_archive::format::header::Moment;
use rekindle_client::{Client, Endpoint, Header};
use rekindle_etcd::{ClusterId, MemberId};
use std::collections::{BTreeSet, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Timeout for a discovered endpoint to prove its identity. One that is slower is tried again with the next listing.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The configured endpoints, and the other members that the cluster lists.
pub(super) struct Members {
    known: Mutex<Known>,
    /// Members whose HashKV differs from the majority. No data is taken from them.
    suspects: Mutex<BTreeSet<MemberId>>,
    doubts: Mutex<Doubts>,
    reports: Reports,
}

struct Known {
    roster: Roster,
    /// The given endpoints, and the discovered ones that have proved their identity.
    all: Arc<Client>,
    /// Discovered endpoints that did not answer as the expected member at the last roll call.
    unverified: HashSet<Endpoint>,
    /// Client for the endpoints that the roster admits.
    admitted: Arc<Client>,
}

impl Known {
    /// Rebuilds the client only if the admitted endpoints have changed, so that it remembers which
    /// member responded last.
    fn admit(&mut self) {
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
pub(super) struct Doubts {
    members: BTreeSet<MemberId>,
    /// Time of the first conflicting snapshot, which identifies it.
    first: Option<Moment>,
}

impl Doubts {
    /// Whether a conflict in this snapshot is accepted, because an earlier snapshot also
    /// conflicted.
    pub(super) fn believe(&self, snapshot: Moment) -> bool {
        self.first.is_some_and(|first| first != snapshot)
    }

    /// Records that a member's snapshot conflicted with an archive and was rejected.
    pub(super) fn contradicted(&mut self, member: MemberId, snapshot: Moment) {
        self.first.get_or_insert(snapshot);
        self.members.insert(member);
    }

    /// Records that a base backup was written from a member's snapshot.
    pub(super) fn made(&mut self, member: MemberId, contradicts: bool) {
        self.first = None;
        self.members.retain(|it| !contradicts && *it != member);
    }

    /// Whether `member` should be tried last for a snapshot.
    pub(super) fn is_last(&self, member: MemberId) -> bool {
        self.members.contains(&member)
    }
}

impl Members {
    /// Starts with only the configured endpoints.
    pub(super) fn of(cluster: ClusterId, given: Arc<Client>, reports: Reports) -> Self {
        let roster = Roster::new(cluster, given.given().map(|it| it.endpoint().clone()).collect());
        let (all, unverified) = (Arc::clone(&given), HashSet::new());
        let known = Mutex::new(Known { roster, all, unverified, admitted: given });
        Self { known, suspects: Mutex::default(), doubts: Mutex::default(), reports }
    }

    /// Returns a client for all endpoints except those of other clusters.
    pub(super) fn client(&self) -> Arc<Client> {
        Arc::clone(&self.known().admitted)
    }

    /// Whether a response comes from the captured cluster. An endpoint may have changed clusters
    /// since the last check.
    pub(super) fn is_own(&self, answer: Header) -> bool {
        self.known().roster.followed() == ClusterId(answer.cluster_id)
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Updates the suspect members. A member stays suspect until a majority agrees with it.
    pub(super) fn judge(&self, judgement: &Judgement) {
        let mut suspects = self.suspects.lock().unwrap_or_else(PoisonError::into_inner);
        suspects.retain(|member| !judgement.cleared.contains(member));
        suspects.extend(&judgement.suspects);
    }

    pub(super) fn is_suspect(&self, member: MemberId) -> bool {
        self.suspects.lock().unwrap_or_else(PoisonError::into_inner).contains(&member)
    }

    pub(super) fn doubts(&self) -> MutexGuard<'_, Doubts> {
        self.doubts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Refreshes the member list. On failure, the previous list is kept.
    pub(super) async fn list(&self) {
        let listed = self.client().member_list().await;
        let Some(listed) = listed.ok().filter(|listed| self.is_own(listed.header)) else { return };
        let all = Arc::clone(&self.known().all);
        let now = all.discover(&listed, DISCOVERY_TIMEOUT).await;
        let mut known = self.known();
        let discovered = now.members().iter().filter(|member| member.expected().is_some());
        known.roster.listed(discovered.map(|member| member.endpoint().clone()));
        let is_news = endpoints(&now) != endpoints(&known.all);
        known.all = Arc::new(now);
        known.unverified.clear();
        known.admit();
        if is_news {
            self.tell(Told::Members { endpoints: endpoints(&known.admitted) });
        }
    }

    /// Queries every endpoint for its cluster ID.
    pub(super) async fn call_roll(&self) {
        let all = Arc::clone(&self.known().all);
        self.hear(&all, &ask_all(&all).await);
    }

    /// Updates the roster from the endpoints' status responses.
    pub(super) fn hear(&self, asked: &Client, answers: &[Candidate]) {
        let failed = asked.members().iter().zip(answers).filter(|(_, it)| it.status.is_err());
        let unverified = failed.filter(|(member, _)| member.expected().is_some());
        let unverified = unverified.map(|(member, _)| member.endpoint().clone()).collect();
        let answers = endpoints(asked).into_iter().zip(answers);
        let answers = answers.filter_map(|(endpoint, candidate)| {
            let status = candidate.status.as_ref().ok()?;
            let (cluster, member) =
                (ClusterId(status.header.cluster_id), MemberId(status.header.member_id));
            Some(Answer { endpoint, cluster, member, has_leader: status.leader != 0 })
        });
        let mut known = self.known();
        known.unverified = unverified;
        let endpoints = known.roster.hear(&answers.collect::<Vec<_>>());
        known.admit();
        if !endpoints.is_empty() {
            self.tell(Told::Strangers { endpoints });
        }
    }

    fn tell(&self, told: Told) {
        let _ = self.reports.send(Report::Told(told));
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
    fn a_contradiction_is_believed_once_another_snapshot_has_it_too() {
        let (bad, good) = (MemberId(1), MemberId(2));
        let mut doubts = Doubts::default();
        assert!(!doubts.believe(Moment(1)));
        doubts.contradicted(bad, Moment(1));
        // A second archive's conflict with the same snapshot is not a confirmation.
        assert!(!doubts.believe(Moment(1)) && doubts.believe(Moment(2)));
        assert!(doubts.is_last(bad) && !doubts.is_last(good));
        doubts.made(good, false);
        assert!(!doubts.believe(Moment(3)) && doubts.is_last(bad));
        // If the archive is wrong, every member conflicts with it.
        doubts.contradicted(good, Moment(3));
        assert!(doubts.believe(Moment(4)));
        doubts.made(bad, true);
        assert!(!doubts.is_last(bad) && !doubts.is_last(good));
    }
}
