//! The outcome that a plan expects, and its comparison with a survey.

use crate::engine::survey::Survey;
use crate::etcd_calls::MemberState;
use crate::member::{Availability, Rejection};
use crate::plan::recover::Voter;

/// What must be true when a plan has been executed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Expected {
    /// The ID of the available cluster. That of a new cluster is known once its data is in place.
    pub cluster: Option<u64>,
    /// The indexes of the hosts whose members are available in it.
    pub serving: Vec<usize>,
    /// Whether all of them vote.
    pub are_voters: bool,
    /// The other voters that it still lists.
    pub listed: Vec<Voter>,
    /// The revision that it has at least, or 0 if no cluster need serve.
    pub revision: i64,
    /// The ID of a cluster that is no longer available.
    pub gone: Option<u64>,
    /// Whether clients may have seen restored data, whose revision the cluster has not reached.
    pub has_clients_ahead: bool,
}

/// The result of comparing a survey with an expected outcome.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Match {
    Yes,
    /// The survey has too little from etcd, for this reason, but the hosts' reports fit.
    ByReports(String),
    No(String),
}

impl Expected {
    /// Only the quorum of the expected cluster.
    pub(crate) fn quorum(&self) -> Self {
        Self { cluster: self.cluster, revision: 1, ..Self::default() }
    }

    /// Compares the outcome with `survey`. The hosts' reports count only if they `are_fresh`.
    pub(crate) fn compare(&self, survey: &Survey, are_fresh: bool) -> Match {
        let cluster = &survey.cluster;
        let problem = cluster.problem.clone().unwrap_or_default();
        if let Some(gone) = self.gone.filter(|gone| cluster.id == Some(*gone) && cluster.is_serving)
        {
            return Match::No(format!("the restored cluster {gone:x} is still serving requests"));
        }
        if self.revision == 0 {
            return Match::Yes;
        }
        let is_confirmed = |at: &usize| are_fresh && survey.hosts[*at].is_running;
        // If the expected cluster rejects this client, only a member that was left out may have answered.
        let is_stale = are_fresh
            && self.cluster.is_some_and(|it| Some(it) != cluster.id)
            && !cluster.has_quorum();
        let Some(id) = cluster.id.filter(|_| !is_stale) else {
            let sees_it = |it: &Option<_>| match it {
                Some(Availability::Serves(now)) => *now >= self.revision,
                Some(Availability::Rejected(why)) => *why == Rejection::NeedsPassword,
                Some(Availability::Silent) | None => false,
            };
            let serves =
                cluster.is_serving || survey.reports().any(|host| sees_it(&host.availability));
            let fits = are_fresh && serves && self.serving.iter().all(is_confirmed);
            return if fits { Match::ByReports(problem) } else { Match::No(problem) };
        };
        if let Some(expected) = self.cluster.filter(|expected| *expected != id) {
            return Match::No(format!(
                "the endpoints belong to cluster {id:x} instead of the expected cluster {expected:x}"
            ));
        }
        if !cluster.has_quorum() {
            return Match::No(problem);
        }
        if let Some(voter) =
            self.listed.iter().find(|it| cluster.member_at(&it.peer_urls).is_none())
        {
            return Match::No(format!("the cluster no longer lists member {}", voter.label()));
        }
        for at in &self.serving {
            let name = &survey.hosts[*at].name;
            match survey.member_of(*at) {
                None => return Match::No(format!("the cluster does not list member {name}")),
                Some(member) if self.are_voters && !member.is_voter => {
                    return Match::No(format!("member {name} is still a learner"));
                }
                Some(member) if member.state == MemberState::Unchecked && !is_confirmed(at) => {
                    return Match::No(format!("member {name} cannot be checked from this host"));
                }
                Some(member) if !member.is_available() => {
                    return Match::No(format!("member {name} is not available: {problem}"));
                }
                Some(_) => {}
            }
        }
        match cluster.revision.filter(|revision| *revision < self.revision) {
            Some(revision) => Match::No(format!(
                "the cluster has revision {revision}, but at least {} was expected",
                self.revision
            )),
            None => Match::Yes,
        }
    }
}
