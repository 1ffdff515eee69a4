//! Chooses the next repair step for a cluster. Pure.
//!
//! Invariants: a member is never replaced automatically if its data is intact, or if it is only
//! unreachable from this host. Only one member is replaced at a time. After a loss of quorum, any
//! step that could lose data needs an administrator.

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
    /// The etcd process is not running, and its data is intact.
    Crashed {
        /// Number of failed restarts if the member is on this host. `None` if it is on another
        /// host.
        here: Option<u32>,
    },
    /// The member's data is missing or corrupt.
    DataLost,
    /// The member has a CORRUPT alarm: its data differs from the other members'.
    Corrupt,
    /// The member is listed, but has never started.
    NeverStarted,
}

/// The condition of the newest backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BackupState {
    /// The backup is verified and recent.
    #[default]
    Verified,
    /// The backup is out of date.
    Stale,
    /// The backup has not been verified.
    Unverified,
    /// No backup exists.
    Missing,
}

/// The inputs of a repair decision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RepairInputs {
    /// All members in the member list.
    pub members: Vec<MemberFacts>,
    /// Whether an administrator has paused repairs.
    pub is_paused: bool,
    /// Whether a replacement or restore is in progress on any host.
    pub is_busy: bool,
    /// Whether the members run different etcd versions.
    pub is_upgrading: bool,
    /// Whether the hosts' clocks differ by more than the limit.
    pub has_clock_skew: bool,
    /// Whether the leader is changing frequently.
    pub has_unstable_leader: bool,
    /// Whether a replacement failed recently.
    pub replacement_failed: bool,
    /// The condition of the newest backup.
    pub backup: BackupState,
}

/// Limits on automatic repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RepairPolicy {
    /// Whether members may be restarted and replaced without confirmation.
    pub is_automatic: bool,
    /// Number of consecutive checks that must find a fault before it counts.
    pub failure_threshold: u32,
    /// Maximum number of automatic restarts of a member that keeps crashing.
    pub restarts_max: u32,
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

/// Chooses the next repair step that `policy` allows for `inputs`.
#[must_use]
pub fn decide(inputs: &RepairInputs, policy: RepairPolicy) -> RepairDecision {
    let RepairInputs { members, .. } = inputs;
    let is_healthy =
        |member: &MemberFacts| matches!(member.state, MemberState::Serving | MemberState::Slow);
    let voters = members.iter().filter(|member| member.is_voter);
    let (alive, all) = (voters.clone().filter(|member| is_healthy(member)).count(), voters.count());
    if all == 0 {
        return RepairDecision::Wait("the member list is unavailable");
    }
    if members.iter().all(|member| is_healthy(member) && member.is_voter) {
        return RepairDecision::NoAction;
    }
    let believed = |member: &&MemberFacts| {
        !is_healthy(member) && member.consecutive_checks >= policy.failure_threshold
    };
    let believed: Vec<_> = members.iter().filter(believed).collect();
    let learns = members.iter().any(|member| !member.is_voter && is_healthy(member));
    if believed.is_empty() && !(learns && alive == all) {
        return RepairDecision::Wait(
            "the problem has not yet been seen in enough consecutive checks",
        );
    }
    let case = RepairPlanner { inputs, policy, failed: believed };
    match alive > all / 2 {
        true => case.degraded(),
        false => case.without_quorum(alive, all),
    }
}

struct RepairPlanner<'a> {
    inputs: &'a RepairInputs,
    policy: RepairPolicy,
    /// Members that have been unhealthy for enough consecutive checks.
    failed: Vec<&'a MemberFacts>,
}

impl RepairPlanner<'_> {
    /// Decides for a cluster that still has a quorum.
    fn degraded(&self) -> RepairDecision {
        let RepairInputs { is_paused: paused, is_busy: busy, is_upgrading: upgrading, .. } =
            *self.inputs;
        if paused {
            return RepairDecision::Wait("automatic repair is paused");
        }
        if busy {
            return RepairDecision::Wait("another member is already being replaced");
        }
        if upgrading {
            return RepairDecision::Wait("an etcd upgrade is in progress");
        }
        if let Some(decision) = self.restart() {
            return decision;
        }
        if let Some(decision) = self.learner() {
            return decision;
        }
        if let Some(member) = self.longest_failing(|state| state == MemberState::NeverStarted) {
            let why = "the member was added but has never started";
            return RepairDecision::NeedsApproval(why, RepairStep::Remove(member.name.clone()));
        }
        let worst = [MemberState::DataLost, MemberState::Corrupt, MemberState::Unresponsive];
        let worst = worst.into_iter().find_map(|state| self.longest_failing(|it| it == state));
        let Some(member) = worst else {
            return match self.longest_failing(|state| state == MemberState::UnreachableFromHere) {
                Some(_) => RepairDecision::Wait("the member is unreachable only from this host"),
                None => self.crashed_elsewhere(),
            };
        };
        self.replace(member)
    }

    fn replace(&self, member: &MemberFacts) -> RepairDecision {
        let RepairInputs {
            has_clock_skew: clocks_differ,
            has_unstable_leader: elections,
            replacement_failed,
            ..
        } = *self.inputs;
        if member.state == MemberState::Corrupt {
            let why = "the member's data differs from the data of the other members, and may be the \
                 only complete copy";
            return RepairDecision::NeedsApproval(why, RepairStep::Compare(member.name.clone()));
        }
        let step = RepairStep::Replace(member.name.clone());
        if elections {
            return RepairDecision::Wait("the leader is changing frequently");
        }
        if replacement_failed {
            return RepairDecision::NeedsApproval("the last member replacement failed", step);
        }
        if clocks_differ {
            return RepairDecision::NeedsApproval("the hosts' clocks differ", step);
        }
        if member.state == MemberState::Unresponsive {
            // A member that hangs, or whose host is unreachable, may return with all its data.
            return RepairDecision::NeedsApproval(
                "the member does not respond, but its data may be intact",
                step,
            );
        }
        self.automatic_if_allowed(step)
    }

    /// Decides for a member on this host that crashed with intact data.
    fn restart(&self) -> Option<RepairDecision> {
        let here = |member: &&MemberFacts| match member.state {
            MemberState::Crashed { here: Some(times) } => Some(times),
            _ => None,
        };
        let (member, times) = self.failed.iter().find_map(|it| Some((it, here(it)?)))?;
        let step = RepairStep::Restart(member.name.clone());
        Some(match times < self.policy.restarts_max {
            true => self.automatic_if_allowed(step),
            false => RepairDecision::NeedsApproval(
                "the member keeps crashing although its data is intact",
                step,
            ),
        })
    }

    fn crashed_elsewhere(&self) -> RepairDecision {
        let crashed =
            self.longest_failing(|state| matches!(state, MemberState::Crashed { here: None }));
        match crashed {
            Some(_) => {
                RepairDecision::Wait("the crashed member must be restarted from its own host")
            }
            None => RepairDecision::Wait("no automatic repair is available for this problem"),
        }
    }

    /// Decides for a learner, such as one left by an interrupted replacement.
    fn learner(&self) -> Option<RepairDecision> {
        let learner = self.inputs.members.iter().find(|member| !member.is_voter)?;
        let is_healthy = matches!(learner.state, MemberState::Serving | MemberState::Slow);
        let name = learner.name.clone();
        Some(match (is_healthy, learner.consecutive_checks >= self.policy.failure_threshold) {
            (true, _) => self.automatic_if_allowed(RepairStep::FinishReplacement(name)),
            (false, true) => RepairDecision::NeedsApproval(
                "a learner has failed to start",
                RepairStep::Remove(name),
            ),
            (false, false) => RepairDecision::Wait("a learner is still starting"),
        })
    }

    /// Decides for a cluster without a quorum. Only steps that keep all data are automatic.
    fn without_quorum(&self, alive: usize, all: usize) -> RepairDecision {
        let RepairInputs { is_busy: busy, backup, .. } = *self.inputs;
        if busy {
            return RepairDecision::Wait("a cluster recovery is already in progress");
        }
        if let Some(decision @ RepairDecision::Execute(_)) = self.restart() {
            return decision;
        }
        let voters = || self.inputs.members.iter().filter(|member| member.is_voter);
        let may_come = |member: &&MemberFacts| {
            matches!(member.state, MemberState::Crashed { .. } | MemberState::UnreachableFromHere)
                || (member.state == MemberState::Unresponsive
                    && member.consecutive_checks < self.policy.failure_threshold)
        };
        let unseen =
            voters().filter(|member| member.state == MemberState::UnreachableFromHere).count();
        if alive + unseen > all / 2 {
            return RepairDecision::Wait(
                "this host is cut off from the other members, which have a quorum",
            );
        }
        if alive + voters().filter(may_come).count() > all / 2 {
            let crashed = voters().find(|it| matches!(it.state, MemberState::Crashed { .. }));
            return match crashed {
                Some(member) => {
                    let why =
                        "the quorum is lost, but restarting the crashed members will restore it";
                    RepairDecision::NeedsApproval(why, RepairStep::Restart(member.name.clone()))
                }
                None => RepairDecision::Wait(
                    "the problem has not yet been seen in enough consecutive checks",
                ),
            };
        }
        let why = match backup {
            BackupState::Verified => "the quorum is lost",
            BackupState::Stale => "the quorum is lost, and the newest backup is out of date",
            BackupState::Unverified => {
                "the quorum is lost, and the newest backup has not been verified"
            }
            BackupState::Missing => {
                "the quorum is lost and no backup exists, so only the members' own data is left"
            }
        };
        RepairDecision::NeedsApproval(why, RepairStep::Recover)
    }

    /// The voter that has been in a matching faulty state for the most checks.
    fn longest_failing(&self, is_match: impl Fn(MemberState) -> bool) -> Option<&MemberFacts> {
        let mut found =
            self.failed.iter().filter(|member| member.is_voter && is_match(member.state));
        let first = found.next()?;
        Some(found.fold(first, |longest, it| {
            if it.consecutive_checks > longest.consecutive_checks { it } else { longest }
        }))
    }

    fn automatic_if_allowed(&self, step: RepairStep) -> RepairDecision {
        match (self.inputs.is_paused, self.policy.is_automatic) {
            (false, true) => RepairDecision::Execute(step),
            (true, _) => RepairDecision::NeedsApproval("automatic repair is paused", step),
            (false, false) => RepairDecision::NeedsApproval("automatic repair is disabled", step),
        }
    }
}

#[cfg(test)]
mod tests;
