//! Chooses the member to take a snapshot from, based on member status. Does no I/O.

use rekindle_client::Status;
use std::collections::BTreeSet;

/// An endpoint that could supply the snapshot.
#[derive(Debug)]
pub struct Candidate {
    /// The member's status, or the reason why it is unavailable.
    pub status: Result<Status, String>,
}

/// The result of [`choose`]. Numbers are indexes into the candidates.
#[derive(Debug, PartialEq, Eq)]
pub enum MemberChoice {
    /// The candidates to try, in order.
    Eligible(Vec<usize>),
    /// Every eligible member is below the minimum revision, but may catch up.
    Lagging {
        /// The candidate with the highest revision.
        nearest: usize,
        /// The highest revision of any eligible candidate.
        revision: i64,
    },
    /// No member is eligible.
    NoneEligible,
}

/// An etcd alarm that a member reports, about itself or another member.
#[derive(Debug, PartialEq, Eq)]
struct MemberAlarm<'a> {
    member: u64,
    alarm: &'a str,
}

impl<'a> MemberAlarm<'a> {
    /// Parses an alarm in etcd's `Maintenance.Status`: `memberID:9 alarm:NOSPACE `. Go's protobuf
    /// library adds extra spaces at random.
    fn parse(complaint: &'a str) -> Option<Self> {
        let words = complaint.split([':', ' ', '\u{a0}']).filter(|word| !word.is_empty());
        match words.collect::<Vec<_>>()[..] {
            ["memberID", member, "alarm", alarm] => {
                Some(Self { member: member.parse().ok()?, alarm })
            }
            _ => None,
        }
    }
}

/// All errors and alarms that the candidates report, as messages without duplicates.
pub fn status_errors(candidates: &[Candidate]) -> BTreeSet<String> {
    let words = |complaint: &str| match MemberAlarm::parse(complaint) {
        Some(MemberAlarm { member, alarm }) => {
            format!("member {member:x} has an active {alarm} alarm")
        }
        None => format!("an etcd member reports the error \"{complaint}\""),
    };
    raw_status_errors(candidates).map(words).collect()
}

fn raw_status_errors(candidates: &[Candidate]) -> impl Iterator<Item = &str> {
    let answers = candidates.iter().filter_map(|candidate| candidate.status.as_ref().ok());
    answers.flat_map(|status| &status.errors).map(String::as_str)
}

/// Chooses the members whose revision is at least `floor`: followers first, then the leader,
/// otherwise in the given order. Members without a leader come last, because they may have missed
/// changes to users and roles, which create no revision. Members for which any candidate reports a
/// CORRUPT alarm are excluded. Learners are chosen only if no voter remains.
pub fn choose(candidates: &[Candidate], floor: i64) -> MemberChoice {
    let is_corrupt = |member: u64| {
        let corrupt = MemberAlarm { member, alarm: "CORRUPT" };
        raw_status_errors(candidates).filter_map(MemberAlarm::parse).any(|raised| raised == corrupt)
    };
    let able = candidates.iter().enumerate().filter_map(|(index, candidate)| {
        let status = candidate.status.as_ref().ok()?;
        let id = status.header.member_id;
        (!is_corrupt(id)).then_some((index, status))
    });
    let (learners, voters): (Vec<_>, Vec<_>) = able.partition(|(_, status)| status.is_learner);
    let able = if voters.is_empty() { learners } else { voters };
    let mut ready: Vec<_> =
        able.iter().filter(|(_, status)| status.header.revision >= floor).collect();
    ready.sort_by_key(|(_, status)| (status.leader == 0, status.leader == status.header.member_id));
    if !ready.is_empty() {
        return MemberChoice::Eligible(ready.into_iter().map(|(index, _)| *index).collect());
    }
    match able.iter().max_by_key(|(_, status)| status.header.revision) {
        Some((nearest, status)) => {
            MemberChoice::Lagging { nearest: *nearest, revision: status.header.revision }
        }
        None => MemberChoice::NoneEligible,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_client::Header;

    const LEADER: u64 = 1;

    fn member(id: u64, revision: i64) -> Candidate {
        Candidate { status: Ok(status(id, revision)) }
    }

    fn status(id: u64, revision: i64) -> Status {
        Status {
            header: Header { cluster_id: 9, member_id: id, revision, raft_term: 2 },
            version: "3.6.16".to_owned(),
            storage_version: String::new(),
            db_size: 0,
            db_size_in_use: 0,
            db_size_quota: 0,
            leader: LEADER,
            raft_index: 0,
            raft_term: 2,
            raft_applied_index: 0,
            is_learner: false,
            errors: Vec::new(),
            downgrade: None,
        }
    }

    fn down() -> Candidate {
        Candidate { status: Err("refused".to_owned()) }
    }

    #[test]
    fn followers_go_before_the_leader() {
        let candidates = [member(1, 10), member(2, 10), member(3, 11)];
        assert_eq!(choose(&candidates, 10), MemberChoice::Eligible(vec![1, 2, 0]));
        assert_eq!(choose(&[member(1, 10)], 10), MemberChoice::Eligible(vec![0]));
    }

    /// A member without a leader may have outdated users even if it has every revision.
    #[test]
    fn leaderless_member_comes_last() {
        let alone = Candidate { status: Ok(Status { leader: 0, ..status(2, 10) }) };
        assert_eq!(choose(&[alone, member(1, 10)], 10), MemberChoice::Eligible(vec![1, 0]));
    }

    #[test]
    fn skips_lagging_and_down_members() {
        let candidates = [down(), member(2, 9), member(1, 10)];
        assert_eq!(choose(&candidates, 10), MemberChoice::Eligible(vec![2]));
        assert_eq!(choose(&candidates, 11), MemberChoice::Lagging { nearest: 2, revision: 10 });
        assert_eq!(choose(&[down(), down()], 0), MemberChoice::NoneEligible);
        assert_eq!(choose(&[], 0), MemberChoice::NoneEligible);
    }

    #[test]
    fn learner_is_chosen_only_without_a_voter() {
        let learner = || Candidate { status: Ok(Status { is_learner: true, ..status(2, 10) }) };
        assert_eq!(choose(&[learner(), member(1, 10)], 10), MemberChoice::Eligible(vec![1]));
        assert_eq!(choose(&[learner(), down()], 0), MemberChoice::Eligible(vec![0]));
    }

    #[test]
    fn corrupt_members_are_never_chosen() {
        let corrupt = "memberID:3 alarm:CORRUPT ";
        let full = "memberID:4 alarm:NOSPACE ";
        let aware = Candidate {
            status: Ok(Status { errors: vec![corrupt.into(), full.into()], ..status(4, 10) }),
        };
        let candidates = [down(), member(3, 10), aware];
        assert_eq!(choose(&candidates, 10), MemberChoice::Eligible(vec![2]));
        let errors = vec![corrupt.to_owned()];
        let itself = Candidate { status: Ok(Status { errors, ..status(3, 10) }) };
        assert_eq!(choose(&[down(), itself], 10), MemberChoice::NoneEligible);
    }

    #[test]
    fn parses_etcd_alarm_strings() {
        let alarm = |member, alarm| Some(MemberAlarm { member, alarm });
        for (text, want) in [
            (
                "memberID:10276657743932975437 alarm:NOSPACE ",
                alarm(10276657743932975437, "NOSPACE"),
            ),
            ("memberID:9  alarm:CORRUPT", alarm(9, "CORRUPT")),
            ("memberID: 9 alarm: CORRUPT", alarm(9, "CORRUPT")),
            ("etcdserver: no leader", None),
            ("memberID:x alarm:CORRUPT", None),
            ("", None),
        ] {
            assert_eq!(MemberAlarm::parse(text), want, "{text}");
        }
        let errors =
            vec!["etcdserver: no leader".to_owned(), "memberID:255 alarm:NOSPACE ".to_owned()];
        let candidate =
            || Candidate { status: Ok(Status { errors: errors.clone(), ..status(1, 1) }) };
        let told: Vec<_> = status_errors(&[candidate(), down(), candidate()]).into_iter().collect();
        let want = [
            "an etcd member reports the error \"etcdserver: no leader\"",
            "member ff has an active NOSPACE alarm",
        ];
        assert_eq!(told, want);
    }
}
