//! Chooses the next repair step for a cluster. Pure.
//!
//! Invariants: a member is never replaced automatically if its data is intact, or if it is only
//! unreachable from this host. Only one member is replaced at a time. After a loss of quorum, any
//! step that could lose data needs an administrator.
//!
//! The decision is a recommendation. The agent's `Repairer` decides whether to execute it: it
//! applies a pause, the restart limit and the delay after a failure, and coordinates replacements
//! with the other agents.

use super::members::quorum;
use std::cmp::Reverse;
use std::fmt;

/// The facts about a member that the repair decision needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberFacts {
    /// The member's name or label.
    pub name: String,
    /// Whether the member is a voter, and not a learner.
    pub is_voter: bool,
    /// The member's observed state.
    pub state: MemberState,
    /// Number of consecutive checks that found this state.
    pub consecutive_checks: u32,
}

/// The observed state of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberState {
    /// The member serves linearizable reads.
    Serving,
    /// The member serves linearizable reads, but slowly.
    Slow,
    /// The member does not respond, for an unknown reason.
    Unresponsive,
    /// The member is unreachable from this host, but may be reachable from others.
    UnreachableFromHere,
    /// The member is on this host, its etcd process is not running, and its data is intact.
    Crashed,
    /// The member's data is missing or corrupt.
    DataLost,
    /// The member has a CORRUPT alarm: its data differs from the other members'.
    Corrupt,
    /// The member is listed, but has never started.
    NeverStarted,
}

/// The inputs of a repair decision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RepairInputs {
    /// All members in the member list.
    pub members: Vec<MemberFacts>,
    /// Whether the members run different etcd versions.
    pub is_upgrading: bool,
    /// Whether the hosts' clocks differ by more than the limit.
    pub has_clock_skew: bool,
    /// Whether the leader is changing frequently.
    pub has_unstable_leader: bool,
}

/// The result of a repair decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RepairDecision {
    /// The cluster is healthy.
    NoAction,
    /// No action yet, for the given reason.
    Wait(&'static str),
    /// Execute the step automatically.
    Execute(RepairStep),
    /// The step needs an administrator's approval, for the given reason.
    NeedsApproval(&'static str, RepairStep),
}

/// A repair step. The string is the member's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RepairStep {
    /// Restart the member with its existing data.
    Restart(String),
    /// Remove the member and add a new one in its place.
    Replace(String),
    /// Finish an interrupted replacement by promoting its learner.
    FinishReplacement(String),
    /// Remove the member from the cluster.
    Remove(String),
    /// Compare an inconsistent member's data with the archive, to find out which side is correct.
    Compare(String),
    /// Recover the whole cluster.
    Recover,
}

impl fmt::Display for RepairStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Restart(name) => write!(f, "restart {name}"),
            Self::Replace(name) => write!(f, "replace {name}"),
            Self::FinishReplacement(name) => write!(f, "finish {name}"),
            Self::Remove(name) => write!(f, "remove {name}"),
            Self::Compare(name) => write!(f, "compare {name}"),
            Self::Recover => f.write_str("recover"),
        }
    }
}

impl MemberFacts {
    fn is_healthy(&self) -> bool {
        matches!(self.state, MemberState::Serving | MemberState::Slow)
    }
}

const UNCONFIRMED: &str = "the problem has not yet been seen in enough consecutive checks";

/// Chooses the next repair step. A fault counts after `failure_threshold` consecutive checks.
pub fn decide(inputs: &RepairInputs, failure_threshold: u32) -> RepairDecision {
    let members = &inputs.members;
    let voters = members.iter().filter(|member| member.is_voter).count();
    let healthy = members.iter().filter(|member| member.is_voter && member.is_healthy()).count();
    if voters == 0 {
        return RepairDecision::Wait("the member list is unavailable");
    }
    if healthy == members.len() {
        return RepairDecision::NoAction;
    }
    let failed: Vec<_> = members
        .iter()
        .filter(|member| !member.is_healthy() && member.consecutive_checks >= failure_threshold)
        .collect();
    let has_healthy_learner = members.iter().any(|member| !member.is_voter && member.is_healthy());
    if failed.is_empty() && !(has_healthy_learner && healthy == voters) {
        return RepairDecision::Wait(UNCONFIRMED);
    }
    let planner = RepairPlanner { inputs, failure_threshold, failed };
    let quorum = quorum(voters);
    if healthy >= quorum { planner.degraded() } else { planner.without_quorum(quorum - healthy) }
}

struct RepairPlanner<'a> {
    inputs: &'a RepairInputs,
    failure_threshold: u32,
    /// Members that have been unhealthy for enough consecutive checks.
    failed: Vec<&'a MemberFacts>,
}

impl RepairPlanner<'_> {
    /// Decides for a cluster that still has a quorum.
    fn degraded(&self) -> RepairDecision {
        if self.inputs.is_upgrading {
            return RepairDecision::Wait("an etcd upgrade is in progress");
        }
        if let Some(decision) = self.restart().or_else(|| self.learner()) {
            return decision;
        }
        if let Some(member) = self.longest_failing(MemberState::NeverStarted) {
            let why = "the member was added but has never started";
            return RepairDecision::NeedsApproval(why, RepairStep::Remove(member.name.clone()));
        }
        let worst_first = [MemberState::DataLost, MemberState::Corrupt, MemberState::Unresponsive];
        if let Some(member) = worst_first.into_iter().find_map(|state| self.longest_failing(state))
        {
            return self.replace(member);
        }
        if self.longest_failing(MemberState::UnreachableFromHere).is_some() {
            return RepairDecision::Wait("the member is unreachable only from this host");
        }
        RepairDecision::Wait("no automatic repair is available for this problem")
    }

    fn replace(&self, member: &MemberFacts) -> RepairDecision {
        if member.state == MemberState::Corrupt {
            let why = "the member's data differs from the data of the other members, and may be the \
                 only complete copy";
            return RepairDecision::NeedsApproval(why, RepairStep::Compare(member.name.clone()));
        }
        let step = RepairStep::Replace(member.name.clone());
        if self.inputs.has_unstable_leader {
            return RepairDecision::Wait("the leader is changing frequently");
        }
        if self.inputs.has_clock_skew {
            return RepairDecision::NeedsApproval("the hosts' clocks differ", step);
        }
        if member.state == MemberState::Unresponsive {
            // A member that hangs, or whose host is unreachable, may return with all its data.
            let why = "the member does not respond, but its data may be intact";
            return RepairDecision::NeedsApproval(why, step);
        }
        RepairDecision::Execute(step)
    }

    /// Decides for a member on this host that crashed with intact data.
    fn restart(&self) -> Option<RepairDecision> {
        let member = self.failed.iter().find(|member| member.state == MemberState::Crashed)?;
        Some(RepairDecision::Execute(RepairStep::Restart(member.name.clone())))
    }

    /// Decides for a learner, such as one left by an interrupted replacement.
    fn learner(&self) -> Option<RepairDecision> {
        let learner = self.inputs.members.iter().find(|member| !member.is_voter)?;
        let name = learner.name.clone();
        Some(if learner.is_healthy() {
            RepairDecision::Execute(RepairStep::FinishReplacement(name))
        } else if learner.consecutive_checks >= self.failure_threshold {
            RepairDecision::NeedsApproval("a learner has failed to start", RepairStep::Remove(name))
        } else {
            RepairDecision::Wait("a learner is still starting")
        })
    }

    /// Decides for a cluster that is `missing` healthy voters short of a quorum. Only steps that
    /// keep all data are automatic.
    fn without_quorum(&self, missing: usize) -> RepairDecision {
        if let Some(decision) = self.restart() {
            return decision;
        }
        let voters = || self.inputs.members.iter().filter(|member| member.is_voter);
        let unreachable =
            voters().filter(|member| member.state == MemberState::UnreachableFromHere).count();
        if unreachable >= missing {
            return RepairDecision::Wait(
                "this host is cut off from the other members, which have a quorum",
            );
        }
        let may_return = |member: &&MemberFacts| {
            matches!(member.state, MemberState::Crashed | MemberState::Unresponsive)
                && member.consecutive_checks < self.failure_threshold
        };
        if unreachable + voters().filter(may_return).count() >= missing {
            return RepairDecision::Wait(UNCONFIRMED);
        }
        RepairDecision::NeedsApproval("the quorum is lost", RepairStep::Recover)
    }

    /// The voter that has been in the faulty `state` for the most checks. The first one wins a tie.
    fn longest_failing(&self, state: MemberState) -> Option<&MemberFacts> {
        let failed = self.failed.iter().copied();
        let found = failed.filter(|member| member.is_voter && member.state == state);
        found.min_by_key(|member| Reverse(member.consecutive_checks))
    }
}

#[cfg(test)]
mod tests;
