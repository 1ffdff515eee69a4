//! Decides which cluster ID is captured, and at which endpoints. This module does no I/O.
//!
//! A restore gives the cluster a new ID at the same endpoints, and capture must switch to it. But
//! an endpoint can also belong to another cluster by mistake, and a member with an emptied disk can
//! form its own cluster next to the others.
//!
//! Invariants: capture never leaves a healthy cluster for one with fewer members, and never
//! switches to another cluster only because the right one is down.

use crate::known_clusters::KnownClusters;
use rekindle_client::Endpoint;
use rekindle_etcd::{ClusterId, MemberId};
use std::collections::{BTreeSet, HashSet};

/// Number of polls, about ten seconds apart, that is longer than any leader election.
const ELECTION_POLLS: u32 = 6;

/// The identity and leader status that an endpoint reported.
#[derive(Clone, Debug)]
pub(super) struct EndpointIdentity {
    pub endpoint: Endpoint,
    pub cluster: ClusterId,
    pub member: MemberId,
    pub has_leader: bool,
}

/// The ID of the captured cluster, and the endpoints that belong to it.
#[derive(Debug)]
pub(super) struct ClusterSelector {
    captured: ClusterId,
    configured: Vec<Endpoint>,
    /// Endpoints at which the captured cluster has responded, or that it has listed.
    own: HashSet<Endpoint>,
    /// Endpoints whose last response came from another cluster.
    foreign: HashSet<Endpoint>,
    /// Number of consecutive polls in which the captured cluster had no leader.
    leaderless_polls: u32,
}

impl ClusterSelector {
    pub(super) fn new(captured: ClusterId, configured: Vec<Endpoint>) -> Self {
        Self {
            captured,
            configured,
            own: HashSet::new(),
            foreign: HashSet::new(),
            leaderless_polls: 0,
        }
    }

    /// Adds the configured endpoints at which an earlier backup has found the captured cluster.
    pub(super) fn with_known(mut self, known: &KnownClusters) -> Self {
        let own = self.configured.iter().filter(|it| known.at(it) == Some(self.captured));
        self.own.extend(own.cloned());
        self
    }

    /// The configured endpoints, and those of them that are known to belong to the captured cluster.
    pub(super) fn configured_and_own(&self) -> (Vec<Endpoint>, Vec<Endpoint>) {
        let own = self.configured.iter().filter(|it| self.own.contains(it));
        (self.configured.clone(), own.cloned().collect())
    }

    pub(super) fn captured(&self) -> ClusterId {
        self.captured
    }

    /// Whether requests may be sent to `endpoint`.
    pub(super) fn admits(&self, endpoint: &Endpoint) -> bool {
        self.may_be_own(endpoint) && !self.foreign.contains(endpoint)
    }

    /// Adds discovered endpoints that have just answered as members of the captured cluster.
    pub(super) fn add_discovered(&mut self, endpoints: impl IntoIterator<Item = Endpoint>) {
        if !self.own.is_empty() {
            self.own.extend(endpoints);
        }
    }

    /// Processes the responses of one poll, and returns the newly excluded endpoints.
    pub(super) fn apply_poll(&mut self, answers: &[EndpointIdentity]) -> Vec<Endpoint> {
        self.captured = self.select_cluster(answers);
        let serves = answers.iter().any(|it| it.cluster == self.captured && it.has_leader);
        self.leaderless_polls = if serves { 0 } else { self.leaderless_polls.saturating_add(1) };
        let mut left_out = Vec::new();
        for EndpointIdentity { endpoint, cluster, .. } in answers {
            if *cluster == self.captured {
                self.foreign.remove(endpoint);
                self.own.insert(endpoint.clone());
                continue;
            }
            if serves {
                // A cluster that runs next to the healthy captured cluster has not replaced it.
                self.own.remove(endpoint);
            }
            if self.foreign.insert(endpoint.clone()) {
                left_out.push(endpoint.clone());
            }
        }
        left_out
    }

    /// Whether `endpoint` may belong to the captured cluster. Every endpoint qualifies until the
    /// first one has responded.
    fn may_be_own(&self, endpoint: &Endpoint) -> bool {
        self.own.is_empty() || self.own.contains(endpoint)
    }

    /// Selects the largest cluster that responds at the captured cluster's endpoints, or at a
    /// majority of the configured endpoints.
    fn select_cluster(&self, answers: &[EndpointIdentity]) -> ClusterId {
        let of = |cluster: ClusterId| answers.iter().filter(move |it| it.cluster == cluster);
        let may_be_meant = |cluster: &ClusterId| {
            let configured =
                of(*cluster).filter(|it| self.configured.contains(&it.endpoint)).count();
            *cluster == self.captured
                || configured * 2 > self.configured.len()
                || of(*cluster).any(|it| self.may_be_own(&it.endpoint))
        };
        let rank = |cluster: &ClusterId| {
            let members: BTreeSet<_> = of(*cluster).map(|it| it.member).collect();
            let serves = of(*cluster).any(|it| it.has_leader);
            (
                serves && self.leaderless_polls >= ELECTION_POLLS,
                members.len(),
                serves,
                *cluster == self.captured,
            )
        };
        answers
            .iter()
            .map(|it| it.cluster)
            .filter(may_be_meant)
            .max_by_key(rank)
            .unwrap_or(self.captured)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts with cluster `a` at three endpoints. In each round, a letter is the cluster that
    /// responds at an endpoint (upper case if it has a leader), and `-` is no response. `want` is
    /// the captured cluster at each admitted endpoint.
    #[track_caller]
    fn check(rounds: &[&str], want: &str) {
        let endpoints = ["one", "two", "three"].map(|host| Endpoint::parse(host, false).unwrap());
        let mut roster = ClusterSelector::new(ClusterId(b'a'.into()), endpoints.to_vec());
        for round in rounds {
            let answer = |((letter, endpoint), member): ((u8, Endpoint), u64)| {
                let (cluster, member) =
                    (ClusterId(letter.to_ascii_lowercase().into()), MemberId(member));
                let has_leader = letter.is_ascii_uppercase();
                (letter != b'-').then_some(EndpointIdentity {
                    endpoint,
                    cluster,
                    member,
                    has_leader,
                })
            };
            let answers = round.bytes().zip(endpoints.clone()).zip(0..).filter_map(answer);
            roster.apply_poll(&answers.collect::<Vec<_>>());
        }
        let captured = char::from(u8::try_from(roster.captured().0).unwrap());
        let admitted = endpoints.iter().map(|it| if roster.admits(it) { captured } else { '-' });
        assert_eq!(admitted.collect::<String>(), want);
    }

    #[test]
    fn does_not_switch_cluster_during_outage() {
        check(&["AA-", "--B"], "aa-");
        check(&["AAB", "--B"], "aa-");
        check(&["AAA", "BAA", "B--"], "-aa");
        check(&["AAA", "Baa"], "-aa");
        check(&["AAA", "BA-"], "-aa");
        check(&["AA-", "--A"], "aaa");
    }

    #[test]
    fn switches_to_restored_cluster() {
        check(&["AAA", "---", "BBB"], "bbb");
        check(&["AAA", "B--"], "bbb");
        check(&["AAA", "B-a"], "bb-");
        check(&["AAA", "bAA", "BBa", "BBB"], "bbb");
        check(&[&["AAA"][..], &["Baa"; 7]].concat(), "b--");
        check(&["---", "B--"], "b--");
    }

    #[test]
    fn switches_from_lone_member_to_majority() {
        check(&["--A", "b-A", "BBA"], "bb-");
        check(&["AAA", "B--", "Ba-", "BAA"], "-aa");
    }
}
