//! Decides which members to defragment, and whether it is safe. A member serves no requests during
//! defragmentation.
//!
//! Invariant: at most one member is unavailable at a time, and defragmentation starts only while
//! all members are healthy.

use rekindle_capture::snapshot::Candidate;
use rekindle_client::Status;
use rekindle_etcd::Version;

/// Maximum number of raft entries by which a healthy member may lag.
const RAFT_LAG_MAX: u64 = 5000;
/// etcd versions in which a crash during defragmentation can make the member inconsistent
/// (etcd#14733).
const CRASH_UNSAFE_VERSIONS: std::ops::Range<Version> =
    Version::new(3, 5, 0)..Version::new(3, 5, 6);
/// The etcd alarm that defragmentation helps to clear, and that therefore does not block it.
const NOSPACE_ALARM: &str = "NOSPACE";

/// Thresholds for defragmenting a member. Both must be reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DefragmentThresholds {
    /// Minimum free space in the database file, in bytes.
    pub bytes: u64,
    /// Minimum free space, as a percentage of the database file.
    pub percent: u64,
}

/// The members to defragment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DefragmentPlan {
    /// Indexes into the member list, in execution order. The leader is last.
    pub order: Vec<usize>,
}

/// Returns the unused bytes in the member's database file.
fn unused_bytes(status: &Status) -> u64 {
    status.db_size.saturating_sub(status.db_size_in_use)
}

/// Plans the defragmentation. `members` must list every member of the cluster.
///
/// # Errors
/// Returns the reason if defragmentation is unsafe now.
pub(super) fn plan(
    members: &[Candidate],
    thresholds: DefragmentThresholds,
) -> Result<DefragmentPlan, String> {
    let statuses = ensure_healthy(members)?;
    let exceeds_thresholds = |status: &Status| {
        let free = unused_bytes(status);
        free >= thresholds.bytes
            && u128::from(free) * 100 >= u128::from(status.db_size) * u128::from(thresholds.percent)
    };
    let is_leader = |status: &Status| status.leader == status.header.member_id;
    let selected = statuses.iter().enumerate().filter(|(_, status)| exceeds_thresholds(status));
    let mut order: Vec<_> = selected.map(|(number, _)| number).collect();
    if let Some(status) = order.iter().filter_map(|number| statuses.get(*number)).find(|status| {
        Version::parse(&status.version)
            .is_some_and(|version| CRASH_UNSAFE_VERSIONS.contains(&version))
    }) {
        return Err(format!(
            "etcd {} can crash during defragmentation and become inconsistent with the other \
             members (etcd#14733): upgrade to 3.5.6 or later first",
            status.version
        ));
    }
    order.sort_by_key(|number| statuses.get(*number).is_some_and(|status| is_leader(status)));
    Ok(DefragmentPlan { order })
}

/// Checks that all members respond, agree on the leader, are up to date, are voters and report no
/// error other than NOSPACE.
///
/// # Errors
/// Describes the first condition that does not hold.
pub(super) fn ensure_healthy(members: &[Candidate]) -> Result<Vec<&Status>, String> {
    let mut statuses = Vec::new();
    for (number, member) in members.iter().enumerate() {
        match &member.status {
            Ok(status) => statuses.push(status),
            Err(reason) => return Err(format!("member {} is unreachable: {reason}", number + 1)),
        }
    }
    let newest = statuses.iter().map(|status| status.raft_index).max().unwrap_or_default();
    let leader = statuses.first().map(|status| status.leader);
    for status in &statuses {
        let id = status.header.member_id;
        if status.leader == 0 || Some(status.leader) != leader {
            return Err(format!(
                "member {id:x} has no leader, or disagrees with the other members about the leader"
            ));
        }
        if newest.saturating_sub(status.raft_applied_index) > RAFT_LAG_MAX {
            return Err(format!("member {id:x} lags behind the other members"));
        }
        if let Some(error) = status.errors.iter().find(|it| !it.contains(NOSPACE_ALARM)) {
            return Err(format!("member {id:x} reports an error: {error}"));
        }
        if status.is_learner {
            return Err(format!("member {id:x} is a learner and has not been promoted yet"));
        }
    }
    Ok(statuses)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_client::Header;

    const MIB: u64 = 1 << 20;

    fn member(id: u64, size: u64, in_use: u64) -> Candidate {
        let header = Header { member_id: id, ..Header::default() };
        let status = Status {
            header,
            version: "3.6.16".to_owned(),
            db_size: size * MIB,
            db_size_in_use: in_use * MIB,
            leader: 1,
            raft_index: 10_000,
            raft_applied_index: 10_000,
            ..Status::default()
        };
        Candidate { status: Ok(status) }
    }

    #[track_caller]
    fn check(change: impl FnOnce(&mut Vec<Candidate>), want: Result<&[usize], &str>) {
        let mut members = vec![member(1, 400, 100), member(2, 400, 300), member(3, 400, 100)];
        change(&mut members);
        let plan = plan(&members, DefragmentThresholds { bytes: 100 * MIB, percent: 45 });
        match (plan, want) {
            (Ok(plan), Ok(want)) => assert_eq!(plan.order, want),
            (Err(why), Err(want)) => assert!(why.contains(want), "{why}"),
            (plan, want) => panic!("{plan:?} instead of {want:?}"),
        }
    }

    fn change(number: usize, change: fn(&mut Status)) -> impl FnOnce(&mut Vec<Candidate>) {
        move |members| change(members[number].status.as_mut().unwrap())
    }

    #[test]
    fn plans_members_over_threshold_with_leader_last() {
        check(|_| (), Ok(&[2, 0]));
        // Enough bytes but too low a percentage, then the reverse.
        check(change(0, |it| it.db_size_in_use = 300 * MIB), Ok(&[2]));
        check(change(0, |it| (it.db_size, it.db_size_in_use) = (90 * MIB, 0)), Ok(&[2]));
        check(|members| *members = vec![member(1, 400, 390)], Ok(&[]));
        check(change(2, |it| it.errors = vec!["alarm:NOSPACE".to_owned()]), Ok(&[2, 0]));
    }

    #[test]
    fn refuses_unhealthy_cluster() {
        check(|members| members[1].status = Err("refused".to_owned()), Err("is unreachable"));
        check(change(1, |it| it.leader = 0), Err("has no leader, or disagrees"));
        check(change(1, |it| it.leader = 2), Err("has no leader, or disagrees"));
        check(change(1, |it| it.raft_applied_index = 4999), Err("behind"));
        check(change(1, |it| it.is_learner = true), Err("learner"));
        check(change(1, |it| it.errors = vec!["alarm:CORRUPT".to_owned()]), Err("CORRUPT"));
        check(change(2, |it| it.version = "3.5.5".to_owned()), Err("etcd#14733"));
        // The version of a member that is not defragmented does not matter.
        check(change(1, |it| it.version = "3.5.5".to_owned()), Ok(&[2, 0]));
    }
}
