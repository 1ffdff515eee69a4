//! Chooses the next repair step for a cluster. Pure.
//!
//! Invariants: a member is never replaced automatically if its data is intact, or if it is only
//! unreachable from this host. Only one member is replaced at a time. After a loss of quorum, any
//! step that could lose data needs an administrator.

use std::fmt;

/// The facts about a member that the decision needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member's name or label.
    pub name: String,
    /// Whether the member is a voter, and not a learner.
    pub votes: bool,
    /// The member's observed state.
    pub state: State,
    /// Number of consecutive checks that found this state.
    pub times: u32,
}

/// The observed state of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The member serves linearizable reads.
    Serves,
    /// The member serves linearizable reads, but slowly.
    Slow,
    /// The member does not respond, for an unknown reason.
    Silent,
    /// The member is unreachable from this host, but may be reachable from others.
    Unseen,
    /// The etcd process is not running, and its data is intact.
    Crashed {
        /// Number of failed restarts if the member is on this host. `None` if it is on another
        /// host.
        here: Option<u32>,
    },
    /// The member's data is missing or corrupt.
    Lost,
    /// The member has a CORRUPT alarm: its data differs from the other members'.
    Corrupt,
    /// The member is listed, but has never started.
    NeverStarted,
}

/// The condition of the newest backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Backup {
    /// The backup is verified and recent.
    #[default]
    Good,
    /// The backup is out of date.
    Stale,
    /// The backup has not been verified.
    Unproven,
    /// No backup exists.
    Missing,
}

/// The inputs of a repair decision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Situation {
    /// All members in the member list.
    pub members: Vec<Member>,
    /// Whether an administrator has paused repairs.
    pub paused: bool,
    /// Whether a replacement or restore is in progress on any host.
    pub busy: bool,
    /// Whether the members run different etcd versions.
    pub upgrading: bool,
    /// Whether the hosts' clocks differ by more than the limit.
    pub clocks_differ: bool,
    /// Whether the leader is changing frequently.
    pub elections: bool,
    /// Whether a replacement failed recently.
    pub replacement_failed: bool,
    /// The condition of the newest backup.
    pub backup: Backup,
}

/// Limits on automatic repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Whether members may be restarted and replaced without confirmation.
    pub automatic: bool,
    /// Number of consecutive checks that must find a fault before it counts.
    pub times: u32,
    /// Maximum number of automatic restarts of a member that keeps crashing.
    pub restarts_max: u32,
}

/// The result of a repair decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The cluster is healthy.
    Nothing,
    /// No action yet, for the given reason.
    Wait(&'static str),
    /// Execute the step automatically.
    Do(Step),
    /// The step needs an administrator's approval, for the given reason.
    Ask(&'static str, Step),
}

/// A repair step. The string is the member's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Restart the member with its existing data.
    Restart(String),
    /// Remove the member and add a new one in its place.
    Replace(String),
    /// Finish an interrupted replacement by promoting its learner.
    Finish(String),
    /// Remove the member from the cluster.
    Remove(String),
    /// Compare an inconsistent member's data with the archive, to find out which side is correct.
    Compare(String),
    /// Recover the whole cluster.
    Recover,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Restart(name) => write!(f, "restart {name}"),
            Self::Replace(name) => write!(f, "replace {name}"),
            Self::Finish(name) => write!(f, "finish {name}"),
            Self::Remove(name) => write!(f, "remove {name}"),
            Self::Compare(name) => write!(f, "compare {name}"),
            Self::Recover => f.write_str("recover"),
        }
    }
}

/// Chooses the next repair step that `policy` allows in `situation`.
#[must_use]
pub fn decide(situation: &Situation, policy: Policy) -> Decision {
    let Situation { members, .. } = situation;
    let is_well = |member: &Member| matches!(member.state, State::Serves | State::Slow);
    let voters = members.iter().filter(|member| member.votes);
    let (alive, all) = (voters.clone().filter(|member| is_well(member)).count(), voters.count());
    if all == 0 {
        return Decision::Wait("the member list is unavailable");
    }
    if members.iter().all(|member| is_well(member) && member.votes) {
        return Decision::Nothing;
    }
    let believed = |member: &&Member| !is_well(member) && member.times >= policy.times;
    let believed: Vec<_> = members.iter().filter(believed).collect();
    let learns = members.iter().any(|member| !member.votes && is_well(member));
    if believed.is_empty() && !(learns && alive == all) {
        return Decision::Wait("the problem has not yet been seen in enough consecutive checks");
    }
    let case = Case { situation, policy, believed };
    match alive > all / 2 {
        true => case.degraded(),
        false => case.without_quorum(alive, all),
    }
}

struct Case<'a> {
    situation: &'a Situation,
    policy: Policy,
    /// Members that have been unhealthy for enough consecutive checks.
    believed: Vec<&'a Member>,
}

impl Case<'_> {
    /// Decides for a cluster that still has a quorum.
    fn degraded(&self) -> Decision {
        let Situation { paused, busy, upgrading, .. } = *self.situation;
        if paused {
            return Decision::Wait("automatic repair is paused");
        }
        if busy {
            return Decision::Wait("another member is already being replaced");
        }
        if upgrading {
            return Decision::Wait("an etcd upgrade is in progress");
        }
        if let Some(decision) = self.restart() {
            return decision;
        }
        if let Some(decision) = self.learner() {
            return decision;
        }
        if let Some(member) = self.first(|state| state == State::NeverStarted) {
            let why = "the member was added but has never started";
            return Decision::Ask(why, Step::Remove(member.name.clone()));
        }
        let worst = [State::Lost, State::Corrupt, State::Silent];
        let worst = worst.into_iter().find_map(|state| self.first(|it| it == state));
        let Some(member) = worst else {
            return match self.first(|state| state == State::Unseen) {
                Some(_) => Decision::Wait("the member is unreachable only from this host"),
                None => self.crashed_elsewhere(),
            };
        };
        self.replace(member)
    }

    fn replace(&self, member: &Member) -> Decision {
        let Situation { clocks_differ, elections, replacement_failed, .. } = *self.situation;
        if member.state == State::Corrupt {
            let why = "the member's data differs from the data of the other members, and may be the \
                 only complete copy";
            return Decision::Ask(why, Step::Compare(member.name.clone()));
        }
        let step = Step::Replace(member.name.clone());
        if elections {
            return Decision::Wait("the leader is changing frequently");
        }
        if replacement_failed {
            return Decision::Ask("the last member replacement failed", step);
        }
        if clocks_differ {
            return Decision::Ask("the hosts' clocks differ", step);
        }
        if member.state == State::Silent {
            // A member that hangs, or whose host is unreachable, may return with all its data.
            return Decision::Ask("the member does not respond, but its data may be intact", step);
        }
        self.unasked(step)
    }

    /// Decides for a member on this host that crashed with intact data.
    fn restart(&self) -> Option<Decision> {
        let here = |member: &&Member| match member.state {
            State::Crashed { here: Some(times) } => Some(times),
            _ => None,
        };
        let (member, times) = self.believed.iter().find_map(|it| Some((it, here(it)?)))?;
        let step = Step::Restart(member.name.clone());
        Some(match times < self.policy.restarts_max {
            true => self.unasked(step),
            false => Decision::Ask("the member keeps crashing although its data is intact", step),
        })
    }

    fn crashed_elsewhere(&self) -> Decision {
        let crashed = self.first(|state| matches!(state, State::Crashed { here: None }));
        match crashed {
            Some(_) => Decision::Wait("the crashed member must be restarted from its own host"),
            None => Decision::Wait("no automatic repair is available for this problem"),
        }
    }

    /// Decides for a learner, such as one left by an interrupted replacement.
    fn learner(&self) -> Option<Decision> {
        let learner = self.situation.members.iter().find(|member| !member.votes)?;
        let is_well = matches!(learner.state, State::Serves | State::Slow);
        let name = learner.name.clone();
        Some(match (is_well, learner.times >= self.policy.times) {
            (true, _) => self.unasked(Step::Finish(name)),
            (false, true) => Decision::Ask("a learner has failed to start", Step::Remove(name)),
            (false, false) => Decision::Wait("a learner is still starting"),
        })
    }

    /// Decides for a cluster without a quorum. Only steps that keep all data are automatic.
    fn without_quorum(&self, alive: usize, all: usize) -> Decision {
        let Situation { busy, backup, .. } = *self.situation;
        if busy {
            return Decision::Wait("a cluster recovery is already in progress");
        }
        if let Some(decision @ Decision::Do(_)) = self.restart() {
            return decision;
        }
        let voters = || self.situation.members.iter().filter(|member| member.votes);
        let may_come = |member: &&Member| {
            matches!(member.state, State::Crashed { .. } | State::Unseen)
                || (member.state == State::Silent && member.times < self.policy.times)
        };
        let unseen = voters().filter(|member| member.state == State::Unseen).count();
        if alive + unseen > all / 2 {
            return Decision::Wait(
                "this host is cut off from the other members, which have a quorum",
            );
        }
        if alive + voters().filter(may_come).count() > all / 2 {
            let crashed = voters().find(|it| matches!(it.state, State::Crashed { .. }));
            return match crashed {
                Some(member) => {
                    let why =
                        "the quorum is lost, but restarting the crashed members will restore it";
                    Decision::Ask(why, Step::Restart(member.name.clone()))
                }
                None => {
                    Decision::Wait("the problem has not yet been seen in enough consecutive checks")
                }
            };
        }
        let why = match backup {
            Backup::Good => "the quorum is lost",
            Backup::Stale => "the quorum is lost, and the newest backup is out of date",
            Backup::Unproven => "the quorum is lost, and the newest backup has not been verified",
            Backup::Missing => {
                "the quorum is lost and no backup exists, so only the members' own data is left"
            }
        };
        Decision::Ask(why, Step::Recover)
    }

    /// The voter that has been in a matching faulty state for the most checks.
    fn first(&self, is_it: impl Fn(State) -> bool) -> Option<&Member> {
        let mut found = self.believed.iter().filter(|member| member.votes && is_it(member.state));
        let first = found.next()?;
        Some(found.fold(first, |longest, it| if it.times > longest.times { it } else { longest }))
    }

    fn unasked(&self, step: Step) -> Decision {
        match (self.situation.paused, self.policy.automatic) {
            (false, true) => Decision::Do(step),
            (true, _) => Decision::Ask("automatic repair is paused", step),
            (false, false) => Decision::Ask("automatic repair is disabled", step),
        }
    }
}

#[cfg(test)]
mod tests;
