//! The health check needs several rounds to confirm a failure, and its effects can fire sooner or
//! end later. Chat messages wait for it, so that one failure is reported once and by its name.

use crate::state::alert::{Alarm, AlertName};
use crate::state::cause::{Component, finding_rank};
use crate::state::health::TrackedProblem;
use crate::state::{AgentState, ClusterState};
use jiff::{SignedDuration, Timestamp};

/// Time after the start of a problem at which its message no longer waits.
const WAIT_MAX: SignedDuration = SignedDuration::from_mins(3);

/// Whether the next health checks may still show what is behind `alarm`, which leads its group.
pub(super) fn is_pending(alarm: &Alarm, agent: &AgentState, now: Timestamp) -> bool {
    let Some((cause, state)) = alarm.cause.as_ref().zip(agent.clusters.get(&alarm.cluster)) else {
        return false;
    };
    // An automatic recovery could be over before the next check.
    if !is_recent(alarm.since, now) || alarm.name == AlertName::BroughtBack {
        return false;
    }
    let health = &state.health;
    let is_checking = state.cluster.as_ref().is_some_and(|cluster| cluster.check.enabled)
        && health.failure.is_none();
    let may_need_etcd = matches!(cause.component, Component::Etcd | Component::Job);
    let is_unchecked = may_need_etcd
        && (health.is_ahead_of_alerts || health.checked_at.is_none_or(|at| at < alarm.since));
    let own_rank = alarm.finding().and_then(finding_rank).unwrap_or(usize::MAX);
    let explains = |problem: &TrackedProblem| finding_rank(&problem.finding.name) < Some(own_rank);
    is_checking && (is_unchecked || unconfirmed(alarm, state, now).any(explains))
}

/// Whether the cause of `alarm`, whose alerts have all ended, is about to raise another one.
pub(super) fn may_continue(alarm: &Alarm, agent: &AgentState, now: Timestamp) -> bool {
    let state = agent.clusters.get(&alarm.cluster);
    state.is_some_and(|state| unconfirmed(alarm, state, now).next().is_some())
}

/// The recent problems with the cause of `alarm` that have not reached the failure threshold.
fn unconfirmed<'a>(
    alarm: &Alarm,
    state: &'a ClusterState,
    now: Timestamp,
) -> impl Iterator<Item = &'a TrackedProblem> + use<'a> {
    let problems = alarm.cause.as_ref().map(|cause| state.health.problems_of(cause));
    let problems = problems.unwrap_or_default().into_iter();
    problems.filter(move |problem| !problem.is_confirmed && is_recent(problem.since, now))
}

fn is_recent(since: Timestamp, now: Timestamp) -> bool {
    now.duration_since(since).abs() < WAIT_MAX
}
