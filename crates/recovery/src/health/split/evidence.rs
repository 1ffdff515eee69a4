//! The answers that no single cluster can give. Pure.
//!
//! Two rules find them. Each must hold in every round, because a member can restart between two
//! answers:
//!
//! - A counter never decreases. Counters that merely differ prove nothing.
//! - A fact can change, but cannot keep one value at one endpoint and another value at the other.

use rekindle_client::{MemberInfo, Status};
use std::collections::BTreeSet;

/// What one endpoint answered in one round. All parts come from the same member.
#[derive(Clone, Debug, Default)]
pub(super) struct Answer {
    /// A status that was read before any endpoint was asked for the other parts.
    pub before: Status,
    pub after: Status,
    /// Whether a linearizable read preceded `after` and `members`, so that they do not lag.
    pub is_current: bool,
    pub members: Option<Vec<MemberInfo>>,
    /// When the member's process started, as it prints that time.
    pub started: Option<String>,
    /// The HashKV at the revision of `after`, and its compact revision.
    pub hash: Option<(u32, i64)>,
}

/// The answers of one endpoint, one for each round.
#[derive(Clone, Debug)]
pub(super) struct Series {
    pub endpoint: String,
    pub answers: Vec<Answer>,
}

/// Proof that the endpoints belong to several clusters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Split {
    /// One endpoint of each cluster. There are at least two.
    pub sides: Vec<Side>,
    /// The contradiction between the first two sides, as a clause.
    pub evidence: String,
}

/// One of the clusters of a [`Split`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Side {
    pub endpoint: String,
    /// The name of the member at the endpoint. Empty if it is unknown.
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    /// `None` if the cluster tells it only after a login.
    pub revision: Option<i64>,
    /// Whether the cluster has only this member.
    pub is_alone: bool,
    /// The name of each member that is known to run, and the URLs that lead to its host.
    pub running: Vec<(String, Vec<String>)>,
}

impl Split {
    /// Whether each side is a cluster of one, so that no side is more likely to be the original.
    pub(crate) fn has_only_lone_members(&self) -> bool {
        self.sides.iter().all(|side| side.is_alone)
    }

    /// Whether the member of another side has the name of `side`'s member.
    pub(crate) fn shares_name(&self, side: &Side) -> bool {
        self.sides.iter().filter(|other| other.name == side.name).count() > 1
    }

    /// Finds endpoints of which each contradicts all the others.
    pub(super) fn find<'a>(all: impl Iterator<Item = &'a Series> + Clone) -> Option<Self> {
        let mut pairs = all.clone().flat_map(|one| all.clone().map(move |other| Pair(one, other)));
        let (evidence, mut sides) =
            pairs.find_map(|pair| Some((pair.contradiction()?, vec![pair.0, pair.1])))?;
        for series in all.clone() {
            if sides.iter().all(|side| Pair(side, series).contradiction().is_some()) {
                sides.push(series);
            }
        }
        Some(Self { sides: sides.into_iter().filter_map(Series::side).collect(), evidence })
    }
}

impl Answer {
    fn listed(&self, id: u64) -> Option<&MemberInfo> {
        self.members.as_ref()?.iter().find(|member| member.id == id)
    }

    /// A member as it has published itself. `None` before its first start.
    fn published(&self, id: u64) -> Option<&MemberInfo> {
        self.listed(id).filter(|member| !member.client_urls.is_empty())
    }
}

impl Series {
    fn side(&self) -> Option<Side> {
        let answer = self.answers.last()?;
        let own = answer.listed(answer.after.header.member_id);
        let name = own.map(|member| member.name.clone()).unwrap_or_default();
        Some(Side {
            endpoint: self.endpoint.clone(),
            running: vec![(name.clone(), vec![self.endpoint.clone()])],
            name,
            peer_urls: own.map(|member| member.peer_urls.clone()).unwrap_or_default(),
            client_urls: own.map(|member| member.client_urls.clone()).unwrap_or_default(),
            revision: Some(answer.after.header.revision),
            is_alone: answer.members.as_ref().is_some_and(|members| members.len() == 1),
        })
    }

    /// The value of a fact, if it is known and the same in every round.
    fn constant<T: PartialEq>(&self, fact: impl Fn(&Answer) -> Option<T>) -> Option<T> {
        let first = fact(self.answers.first()?)?;
        self.answers.iter().all(|answer| fact(answer).as_ref() == Some(&first)).then_some(first)
    }
}

#[derive(Clone, Copy)]
struct Pair<'a>(&'a Series, &'a Series);

impl Pair<'_> {
    fn contradiction(self) -> Option<String> {
        let [one, other] = [self.0.answers.first()?, self.1.answers.first()?];
        let [one, other] = [one.after.header, other.after.header];
        if self.0.endpoint == self.1.endpoint {
            return None;
        }
        if one.member_id == other.member_id {
            return self.about_cluster().or_else(|| self.about_one_member(one.member_id));
        }
        // Another cluster ID is a finding of its own. A member that is not current may only lag.
        let is_current = self.0.answers.iter().chain(&self.1.answers).all(|it| it.is_current);
        (one.cluster_id == other.cluster_id && is_current).then(|| self.about_cluster())?
    }

    /// Compares what all members of a cluster share. Members of one raft log can still have different
    /// data or outdated roles, so those are not compared.
    fn about_cluster(self) -> Option<String> {
        let listed = self.0.answers.first()?.members.iter().flatten();
        let published = listed.map(|member| member.id).find_map(|id| {
            let name = |answer: &Answer| Some(answer.published(id)?.name.clone());
            let urls = |answer: &Answer| Some(joined(&answer.published(id)?.client_urls));
            self.differs(&format!("the name of member {id:x}"), name)
                .or_else(|| self.differs(&format!("the client URL of member {id:x}"), urls))
        });
        let leader = |answer: &Answer| {
            let leader = answer.after.leader;
            (leader != 0).then(|| format!("{leader:x}"))
        };
        published
            .or_else(|| self.differs("the leader", leader))
            .or_else(|| self.decreases("raft term", |status| status.raft_term))
            .or_else(|| self.decreases("raft index", |status| status.raft_index))
    }

    /// Compares two endpoints of one member, which must lead to one process.
    fn about_one_member(self, id: u64) -> Option<String> {
        let cluster = |answer: &Answer| Some(format!("{:x}", answer.after.header.cluster_id));
        let data = |answer: &Answer| Some((answer.after.header.revision, answer.hash?));
        let has_other_data = || {
            let ((revision, one), (same, other)) = (self.0.constant(data)?, self.1.constant(data)?);
            let what = format!("member {id:x} has different data at revision {revision}");
            (revision == same && one != other).then(|| self.at_both(&what))
        };
        let has_other_process = || {
            let started = |series: &Series| series.constant(|answer| answer.started.clone());
            let what = format!("different processes answer as member {id:x}");
            (started(self.0)? != started(self.1)?).then(|| self.at_both(&what))
        };
        self.differs(&format!("the cluster ID of member {id:x}"), cluster)
            .or_else(|| self.decreases("revision", |status| status.header.revision))
            .or_else(has_other_data)
            .or_else(has_other_process)
    }

    fn at_both(self, what: &str) -> String {
        format!("{what} at {} and {}", self.0.endpoint, self.1.endpoint)
    }

    fn differs(self, subject: &str, fact: impl Fn(&Answer) -> Option<String>) -> Option<String> {
        let (one, other) = (self.0.constant(&fact)?, self.1.constant(&fact)?);
        let (here, there) = (&self.0.endpoint, &self.1.endpoint);
        (one != other).then(|| format!("{subject} is {one} at {here}, but {other} at {there}"))
    }

    fn decreases<T>(self, subject: &str, counter: impl Fn(&Status) -> T) -> Option<String>
    where
        T: PartialOrd + std::fmt::Display,
    {
        [(self.0, self.1), (self.1, self.0)].into_iter().find_map(|(ahead, behind)| {
            let rounds = ahead.answers.iter().zip(&behind.answers);
            let mut values =
                rounds.map(|(one, other)| (counter(&one.before), counter(&other.after)));
            let (earlier, later) = values.clone().next_back()?;
            values.all(|(earlier, later)| later < earlier).then(|| {
                format!(
                    "the {subject} was {earlier} at {}, and afterwards only {later} at {}",
                    ahead.endpoint, behind.endpoint
                )
            })
        })
    }
}

fn joined(urls: &[String]) -> String {
    Vec::from_iter(urls.iter().map(String::as_str).collect::<BTreeSet<_>>()).join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_client::{Header, Role};

    type Change = fn(&mut Answer);

    /// Three rounds of answers from member `id` of an idle cluster of two.
    fn series(endpoint: &str, id: u64) -> Series {
        let header = Header { cluster_id: 7, member_id: id, revision: 9, raft_term: 2 };
        let status =
            Status { header, leader: 1, raft_term: 2, raft_index: 20, ..Status::default() };
        let member = |id| MemberInfo {
            id,
            name: format!("m{id}"),
            peer_urls: vec![format!("p{id}")],
            client_urls: vec![format!("c{id}")],
            role: Role::Voter,
        };
        let answer = Answer {
            before: status.clone(),
            after: status,
            is_current: true,
            members: Some(vec![member(1), member(2)]),
            started: Some("1".to_owned()),
            hash: Some((5, 3)),
        };
        Series { endpoint: endpoint.to_owned(), answers: vec![answer; 3] }
    }

    fn first(answer: &mut Answer) -> &mut MemberInfo {
        &mut answer.members.as_mut().unwrap()[0]
    }

    /// Whether member 1 and an endpoint of member `id` are split, if its first `rounds` are changed.
    fn is_split(id: u64, rounds: usize, change: impl Fn(&mut Answer)) -> bool {
        let mut other = series("b", id);
        other.answers.iter_mut().take(rounds).for_each(change);
        Split::find([series("a", 1), other].iter()).is_some()
    }

    const OF_THE_CLUSTER: [Change; 5] = [
        |it| first(it).name = "other".to_owned(),
        |it| first(it).client_urls = vec!["other".to_owned()],
        |it| it.after.leader = 2,
        |it| it.after.raft_term = 1,
        |it| it.after.raft_index = 19,
    ];
    const OF_ONE_MEMBER: [Change; 4] = [
        |it| it.after.header.cluster_id = 8,
        |it| it.after.header.revision = 8,
        |it| it.hash = Some((6, 3)),
        |it| it.started = Some("2".to_owned()),
    ];

    #[test]
    fn a_contradiction_must_hold_in_every_round() {
        for change in OF_THE_CLUSTER.into_iter().chain(OF_ONE_MEMBER) {
            assert!(is_split(1, 3, change) && !is_split(1, 2, change));
        }
    }

    #[test]
    fn other_members_may_lag_or_have_other_data() {
        for change in OF_THE_CLUSTER {
            assert!(is_split(2, 3, change));
            assert!(!is_split(2, 3, |answer| {
                change(answer);
                answer.is_current = false;
            }));
        }
        assert!(!OF_ONE_MEMBER.into_iter().any(|change| is_split(2, 3, change)));
        assert!(!is_split(2, 3, |answer| first(answer).role = Role::Learner));
    }

    #[test]
    fn later_answers_may_be_ahead() {
        assert!(!is_split(1, 3, |answer| {
            (answer.after.header.revision, answer.after.raft_index) = (10, 21);
            answer.hash = Some((6, 3));
        }));
    }

    #[test]
    fn each_cluster_is_one_side() {
        let all = [("a", "x"), ("b", "x"), ("c", "y"), ("d", "z")].map(|(endpoint, name)| {
            let mut series = series(endpoint, 1);
            series.answers.iter_mut().for_each(|answer| first(answer).name = name.to_owned());
            series
        });
        let split = Split::find(all.iter()).unwrap();
        assert_eq!(Vec::from_iter(split.sides.iter().map(|side| &*side.endpoint)), ["a", "c", "d"]);
        assert_eq!(split.evidence, "the name of member 1 is x at a, but y at c");
    }
}
