//! The members of a cluster, as they are now: some are replaced while it is followed.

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

/// The endpoints that were given, and the members that the cluster lists beside them.
pub(super) struct Members {
    known: Mutex<Known>,
    /// Members that most others contradict: nothing is taken of them.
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
    /// Of those that the roster admits.
    admitted: Arc<Client>,
}

impl Known {
    /// Which member answered last is remembered as long as they are the same.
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

/// Members whose snapshots contradict what the archives have of a cluster that was followed all the time: a disk or a member
/// may have changed what it should have kept. What the next snapshot says, too, is believed; it comes from another member,
/// if there is one.
#[derive(Debug, Default)]
pub(super) struct Doubts {
    members: BTreeSet<MemberId>,
    /// The snapshot that was the first to contradict, by when it came.
    first: Option<Moment>,
}

impl Doubts {
    /// Whether a snapshot of that time is believed, whatever it contradicts.
    pub(super) fn believe(&self, snapshot: Moment) -> bool {
        self.first.is_some_and(|first| first != snapshot)
    }

    /// A snapshot has contradicted an archive, and was not believed.
    pub(super) fn contradicted(&mut self, member: MemberId, snapshot: Moment) {
        self.first.get_or_insert(snapshot);
        self.members.insert(member);
    }

    /// A base was made of a member's snapshot.
    pub(super) fn made(&mut self, member: MemberId, contradicts: bool) {
        self.first = None;
        self.members.retain(|it| !contradicts && *it != member);
    }

    /// Others are asked for a snapshot before this one.
    pub(super) fn is_last(&self, member: MemberId) -> bool {
        self.members.contains(&member)
    }
}

impl Members {
    /// Only those that were given, for now.
    pub(super) fn of(cluster: ClusterId, given: Arc<Client>, reports: Reports) -> Self {
        let roster = Roster::new(cluster, given.given().map(|it| it.endpoint().clone()).collect());
        let (all, unverified) = (Arc::clone(&given), HashSet::new());
        let known = Mutex::new(Known { roster, all, unverified, admitted: given });
        Self { known, suspects: Mutex::default(), doubts: Mutex::default(), reports }
    }

    /// A client of all but those of other clusters.
    pub(super) fn client(&self) -> Arc<Client> {
        Arc::clone(&self.known().admitted)
    }

    /// Whether an answer is of the cluster that is followed: an endpoint may have changed since it was looked last.
    pub(super) fn is_own(&self, answer: Header) -> bool {
        self.known().roster.followed() == ClusterId(answer.cluster_id)
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Who was suspect stays so until a majority agrees with it.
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

    /// Looks which they are. Where that cannot be known, it stays as it was.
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

    /// Asks every endpoint which cluster it is of.
    pub(super) async fn call_roll(&self) {
        let all = Arc::clone(&self.known().all);
        self.hear(&all, &ask_all(&all).await);
    }

    /// Takes in what the endpoints of a client have said of themselves.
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

    /// A single changed byte on one member's disk once became the newest state of the archive.
    #[test]
    fn a_contradiction_is_believed_once_another_snapshot_has_it_too() {
        let (bad, good) = (MemberId(1), MemberId(2));
        let mut doubts = Doubts::default();
        assert!(!doubts.believe(Moment(1)));
        doubts.contradicted(bad, Moment(1));
        // Of the same snapshot another archive says nothing new.
        assert!(!doubts.believe(Moment(1)) && doubts.believe(Moment(2)));
        assert!(doubts.is_last(bad) && !doubts.is_last(good));
        doubts.made(good, false);
        assert!(!doubts.believe(Moment(3)) && doubts.is_last(bad));
        // Where the archive is wrong, every member contradicts it.
        doubts.contradicted(good, Moment(3));
        assert!(doubts.believe(Moment(4)));
        doubts.made(bad, true);
        assert!(!doubts.is_last(bad) && !doubts.is_last(good));
    }
}
