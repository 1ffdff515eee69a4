//! Which cluster is followed, and at which endpoints. Pure.
//!
//! A restore gives a cluster another id at the endpoints that it had, and capture has to go with it. But an endpoint may also be of
//! another cluster by mistake, and a member whose disk was emptied may begin one of its own beside the others.
//!
//! What may never happen here: a cluster that serves left for one of fewer members; one followed only because the right one is down.

use rekindle_client::Endpoint;
use rekindle_etcd::{ClusterId, MemberId};
use std::collections::{BTreeSet, HashSet};

/// No election lasts so many rolls, which are some ten seconds apart.
const ELECTION: u32 = 6;

/// What an endpoint says of itself.
#[derive(Clone, Debug)]
pub(super) struct Answer {
    pub endpoint: Endpoint,
    pub cluster: ClusterId,
    pub member: MemberId,
    pub has_leader: bool,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Roster {
    followed: ClusterId,
    given: Vec<Endpoint>,
    /// Those at which it has answered, or that it has listed.
    own: HashSet<Endpoint>,
    /// Those whose last answer was of another cluster.
    strangers: HashSet<Endpoint>,
    /// For so many rolls it has had no leader.
    leaderless: u32,
}

impl Roster {
    pub(super) fn new(followed: ClusterId, given: Vec<Endpoint>) -> Self {
        Self { followed, given, own: HashSet::new(), strangers: HashSet::new(), leaderless: 0 }
    }

    pub(super) fn followed(&self) -> ClusterId {
        self.followed
    }

    /// Whether the cluster is asked for anything there.
    pub(super) fn admits(&self, endpoint: &Endpoint) -> bool {
        self.may_be_own(endpoint) && !self.strangers.contains(endpoint)
    }

    /// Adds discovered endpoints that have just answered as members of the followed cluster.
    pub(super) fn listed(&mut self, endpoints: impl IntoIterator<Item = Endpoint>) {
        if !self.own.is_empty() {
            self.own.extend(endpoints);
        }
    }

    /// Takes in the answers of all that gave one; those that are left out from now on.
    pub(super) fn hear(&mut self, answers: &[Answer]) -> Vec<Endpoint> {
        self.followed = self.meant(answers);
        let serves = answers.iter().any(|it| it.cluster == self.followed && it.has_leader);
        self.leaderless = if serves { 0 } else { self.leaderless.saturating_add(1) };
        let mut left_out = Vec::new();
        for Answer { endpoint, cluster, .. } in answers {
            if *cluster == self.followed {
                self.strangers.remove(endpoint);
                self.own.insert(endpoint.clone());
                continue;
            }
            if serves {
                // What runs beside a cluster has not taken its place.
                self.own.remove(endpoint);
            }
            if self.strangers.insert(endpoint.clone()) {
                left_out.push(endpoint.clone());
            }
        }
        left_out
    }

    /// Until any has answered, one is as good as another.
    fn may_be_own(&self, endpoint: &Endpoint) -> bool {
        self.own.is_empty() || self.own.contains(endpoint)
    }

    /// The largest of the clusters that answer where the followed one was, or at most of the endpoints that were given.
    fn meant(&self, answers: &[Answer]) -> ClusterId {
        let of = |cluster: ClusterId| answers.iter().filter(move |it| it.cluster == cluster);
        let may_be_meant = |cluster: &ClusterId| {
            let given = of(*cluster).filter(|it| self.given.contains(&it.endpoint)).count();
            *cluster == self.followed
                || given * 2 > self.given.len()
                || of(*cluster).any(|it| self.may_be_own(&it.endpoint))
        };
        let rank = |cluster: &ClusterId| {
            let members: BTreeSet<_> = of(*cluster).map(|it| it.member).collect();
            let serves = of(*cluster).any(|it| it.has_leader);
            (
                serves && self.leaderless >= ELECTION,
                members.len(),
                serves,
                *cluster == self.followed,
            )
        };
        answers
            .iter()
            .map(|it| it.cluster)
            .filter(may_be_meant)
            .max_by_key(rank)
            .unwrap_or(self.followed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Cluster `a` is followed at three endpoints. Each round has what answers at each: a cluster, in capitals where it has a
    /// leader, or `-`. Wanted: which is followed at the end, and where.
    #[track_caller]
    fn check(rounds: &[&str], want: &str) {
        let endpoints = ["one", "two", "three"].map(|host| Endpoint::parse(host, false).unwrap());
        let mut roster = Roster::new(ClusterId(b'a'.into()), endpoints.to_vec());
        for round in rounds {
            let answer = |((letter, endpoint), member): ((u8, Endpoint), u64)| {
                let (cluster, member) =
                    (ClusterId(letter.to_ascii_lowercase().into()), MemberId(member));
                let has_leader = letter.is_ascii_uppercase();
                (letter != b'-').then_some(Answer { endpoint, cluster, member, has_leader })
            };
            let answers = round.bytes().zip(endpoints.clone()).zip(0..).filter_map(answer);
            roster.hear(&answers.collect::<Vec<_>>());
        }
        let followed = char::from(u8::try_from(roster.followed().0).unwrap());
        let admitted = endpoints.iter().map(|it| if roster.admits(it) { followed } else { '-' });
        assert_eq!(admitted.collect::<String>(), want);
    }

    #[test]
    fn another_cluster_does_not_take_the_place_of_one_that_is_down() {
        check(&["AA-", "--B"], "aa-");
        check(&["AAB", "--B"], "aa-");
        check(&["AAA", "BAA", "B--"], "-aa");
        check(&["AAA", "Baa"], "-aa");
        check(&["AAA", "BA-"], "-aa");
        check(&["AA-", "--A"], "aaa");
    }

    #[test]
    fn a_restored_cluster_is_followed() {
        check(&["AAA", "---", "BBB"], "bbb");
        check(&["AAA", "B--"], "bbb");
        check(&["AAA", "B-a"], "bb-");
        check(&["AAA", "bAA", "BBa", "BBB"], "bbb");
        check(&[&["AAA"][..], &["Baa"; 7]].concat(), "b--");
        check(&["---", "B--"], "b--");
    }

    #[test]
    fn who_was_alone_at_first_gives_way_to_most() {
        check(&["--A", "b-A", "BBA"], "bb-");
        check(&["AAA", "B--", "Ba-", "BAA"], "-aa");
    }
}
