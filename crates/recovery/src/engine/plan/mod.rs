//! Decides what a recovery does. Pure.
//!
//! Each goal has a draft: [`source`], [`membership`], [`resume`] or [`rollback`]. The same [`rules`]
//! check every draft, and only a draft that passes all of them becomes a [`Plan`].

mod api_servers;
mod choice;
mod description;
mod discard;
mod incompatible;
mod json;
mod loss;
mod membership;
mod outcome;
mod reason;
mod rebuilt;
mod refusal;
mod resume;
mod rollback;
mod rules;
mod salvage;
mod source;
#[cfg(test)]
pub(super) mod tests;
mod text;
mod wal;

use super::backup::Backup;
use super::goal::{Goal, Intent};
use super::survey::{Answer, Question, Service, Survey};
use crate::member::StateAfterUndo;
use crate::plan::members::share_url;
use crate::plan::recover::Voter;
pub(super) use api_servers::ApiServers;
pub(super) use description::{Claim, Description};
pub use json::{Outcome, PlanReport};
pub(super) use loss::Loss;
pub(super) use outcome::{Expected, Match};
pub(super) use reason::Reason;
pub(super) use refusal::{Objection, Refusal, still_down};
use rekindle_ops::runtime::error::Failure;
use rekindle_protocol::exit::Code;
#[cfg(test)]
pub(crate) use rules::{DISABLED_RULE, rule_names};
use std::ops::Deref;
pub(super) use text::member_source_label;
pub(super) use wal::UnappliedWal;

/// A draft that has passed all rules. Only this module can construct one.
#[derive(Clone, Debug)]
pub(crate) struct Plan(Draft);

/// What a recovery would do, and what must be true afterwards.
#[derive(Clone, Debug)]
pub(crate) struct Draft {
    pub kind: Kind,
    pub steps: Vec<Step>,
    pub expected: Expected,
    /// The comparison of each copy that the cluster does not continue.
    pub losses: Vec<Loss>,
}

/// The way in which a plan reaches its goal.
#[derive(Clone, Debug)]
pub(crate) enum Kind {
    /// The first of two plans. It stops etcd, because a member's data is final only then.
    Inspect,
    /// Starts a quorum with its own data.
    Start,
    /// Restores every member.
    Restore(Source),
    /// Finishes a restore whose data is in place on some host.
    Resume,
    /// Completes the membership of an available cluster.
    Repair,
    /// Replaces this host's member.
    Replace,
    Rollback,
    /// Starts this host's member with the data that a replacement has moved aside.
    RollbackReplace,
}

/// The data that all members are restored from.
#[derive(Clone, Debug)]
pub(crate) enum Source {
    /// That of the host at this index.
    Host(usize),
    Backup(Box<Backup>),
}

/// One step of a plan. A `usize` is the index of a host in the survey.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Step {
    /// Restores the source on all hosts, next to the data that is in use.
    Prepare,
    /// Stops etcd on all hosts, and moves its data aside.
    Fence,
    /// Restores the source on all hosts, next to the fence, unless the prepared data is still right.
    Stage,
    /// Moves the restored data into place, and starts etcd.
    Activate(Vec<usize>),
    /// Moves the old data back, and leaves each host's etcd in a state.
    Release(Vec<(usize, StateAfterUndo)>),
    /// Starts the components that were stopped together with etcd.
    StartClients(Vec<usize>),
    /// Restarts the kubelets that run on these hosts. The user must restart Kubernetes's other clients.
    RestartKubelets(Vec<usize>),

    /// Starts a member with its data unless it runs, and waits until it is available or exits.
    Start(usize),
    /// Tells the cluster the member's new address.
    UpdatePeerUrls(usize),
    Remove(Voter),
    /// Makes a learner a voter when it has caught up.
    Promote(Voter),
    /// Runs the following steps through `replace` on a host.
    Replace(usize),

    /// Stops this host's etcd, and moves its data aside.
    SetAside,
    /// Adds this host as a learner.
    AddLearner,
    /// Starts this host's etcd as the learner with this ID. Without `has_data`, it starts empty.
    Join {
        id: u64,
        has_data: bool,
    },
    /// Starts this host's etcd as the member with this ID, with the data that was moved aside.
    PutBack(u64),
}

/// Why the planner has no plan.
#[derive(Debug)]
pub(crate) enum NoPlan {
    /// The survey lacks this fact.
    Ask(Question),
    Refused(Box<Refusal>),
}

/// Why a draft or a rule does not continue.
#[derive(Debug)]
enum Stop {
    Ask(Question),
    Object(Box<Objection>),
}

/// The planner's inputs.
#[derive(Clone, Copy)]
struct Planner<'a> {
    survey: &'a Survey,
    goal: &'a Goal,
}

/// Plans the way from `survey` to `goal`. A refusal lists every statement that is missing.
pub(crate) fn plan(survey: &Survey, goal: &Goal) -> Result<Plan, NoPlan> {
    // The command in a refusal must concern the same hosts.
    let are_found = goal.all_members() && goal.options.hosts.targets.is_empty();
    let named = (are_found && survey.has_unlisted_host()).then(|| survey.with_present_hosts(goal));
    let goal = named.as_ref().unwrap_or(goal);
    let mut shown = None;
    let mut objection = match (Planner { survey, goal }).decide(&mut shown) {
        Ok(draft) => return Ok(Plan(draft)),
        Err(Stop::Ask(question)) => return Err(NoPlan::Ask(question)),
        Err(Stop::Object(objection)) => *objection,
    };
    let (mut stated, mut objections) = (goal.clone(), Vec::new());
    loop {
        Planner { survey, goal: &stated }
            .withdraw_exclusion(&mut objection)
            .map_err(NoPlan::Ask)?;
        stated = objection.statement.iter().fold(stated, |goal, it| goal.stating(it));
        let next = objection
            .statement
            .is_some()
            .then(|| Planner { survey, goal: &stated }.decide(&mut None));
        objections.push(objection);
        let is_new = |next: &Objection| objections.iter().all(|it| it.statement != next.statement);
        match next {
            Some(Err(Stop::Object(next))) if next.statement.is_some() && is_new(&next) => {
                objection = *next;
            }
            // The command that finishes an interrupted recovery must be complete.
            Some(Err(Stop::Ask(question)))
                if goal.options.interrupted.id.is_some() && !question.reads_source() =>
            {
                return Err(NoPlan::Ask(question));
            }
            _ => break,
        }
    }
    let draft = shown.map(|draft| Planner { survey, goal }.text(&draft));
    Err(NoPlan::Refused(Box::new(Refusal { objections, stated, draft })))
}

impl<'a> Planner<'a> {
    /// `shown` gets the draft that a refusal is about, if the user should see it.
    fn decide(self, shown: &mut Option<Draft>) -> Result<Draft, Stop> {
        self.ensure_no_rebuild_waits()?;
        if matches!(self.goal.intent, Intent::Recover | Intent::Rollback) {
            let may_repair = self.goal.intent == Intent::Recover && !self.survey.is_activated();
            self.ensure_compatible(|host| !(may_repair && self.is_healthy(host)))?;
        }
        let needs_consent = !self.goal.options.allow_healthy_cluster
            && matches!(self.goal.intent, Intent::Recover | Intent::Rollback)
            && (self.goal.intent == Intent::Rollback) == self.survey.is_activated();
        if needs_consent && matches!(self.survey.service(self.goal), Ok(Service::Unknown(_))) {
            self.ask(Question::Service)?;
        }
        if self.goal.intent == Intent::Recover && !self.survey.is_activated() {
            self.ensure_one_history()?;
        }
        let mut draft = match self.goal.intent {
            Intent::Recover if self.survey.is_activated() => self.resume()?,
            Intent::Recover => match self.repair_if_serving()? {
                Some(repair) => repair,
                None => {
                    self.ensure_compatible(|_| true)?;
                    // What holds for every source is checked before any etcd is stopped.
                    let inspection = self.inspection();
                    rules::check(self, &inspection)?;
                    if self.must_stop_to_inspect()? {
                        return Ok(inspection);
                    }
                    self.start_or_restore()?
                }
            },
            Intent::Repair => self.repair()?,
            Intent::Rollback => self.rollback()?,
            Intent::Abandon => self.abandon(),
            Intent::Replace => self.replace()?,
            Intent::RollbackReplace => self.rollback_replace()?,
        };
        draft.losses = self.losses(&draft)?;
        if !matches!(draft.kind, Kind::Replace | Kind::RollbackReplace) {
            *shown = Some(draft.clone());
        }
        rules::check(self, &draft)?;
        Ok(draft)
    }

    /// The answer to a question, or the failure to get it.
    fn answer(&self, question: Question) -> Result<Result<&'a Answer, &'a Failure>, Stop> {
        self.survey.answer(&question).map(Result::as_ref).ok_or(Stop::Ask(question))
    }

    /// The answer to a question. A failure to get it, or a host's refusal, is an objection.
    fn ask(&self, question: Question) -> Result<&'a Answer, Stop> {
        let forces = |at: &usize| self.survey.hosts[*at].forces_new_cluster.is_some();
        let reason = match &question {
            Question::Settings { hosts, .. } if hosts.iter().any(forces) => {
                Reason::ForcesNewCluster
            }
            _ => Reason::PassedOn,
        };
        self.answer(question)?.map_err(|failure| {
            let reason = if failure.code == Code::Refused { reason } else { Reason::PassedOn };
            Objection::new(reason, failure.clone()).into()
        })
    }

    fn is_true(&self, question: Question) -> Result<bool, Stop> {
        Ok(matches!(self.ask(question)?, Answer::Flag(true)))
    }
}

impl Deref for Plan {
    type Target = Draft;

    fn deref(&self) -> &Draft {
        &self.0
    }
}

impl Plan {
    /// The plan for people.
    pub(crate) fn text(&self, survey: &Survey, goal: &Goal) -> Description {
        Planner { survey, goal }.text(self)
    }

    /// The plan for programs.
    pub(crate) fn report(&self, survey: &Survey, goal: &Goal) -> PlanReport {
        Planner { survey, goal }.report(self)
    }

    /// A step as a phrase, such as "remove member m1 from the cluster".
    pub(crate) fn describe(step: &Step, survey: &Survey, goal: &Goal) -> String {
        Planner { survey, goal }.describe(step)
    }

    /// The WAL entries that the source's database lacks.
    pub(crate) fn unapplied_wal(&self, survey: &Survey, goal: &Goal) -> Option<UnappliedWal> {
        Planner { survey, goal }.unapplied_wal(self.source()?)
    }

    /// The `--initial-cluster` with which this host's member joins.
    pub(crate) fn join_settings(survey: &Survey, goal: &Goal) -> String {
        Planner { survey, goal }.join_settings(0)
    }

    /// Whether the approval of this plan covers `step`, which a later survey calls for. A member that
    /// is started may be replaced if etcd exits.
    pub(crate) fn covers(&self, step: &Step, survey: &Survey) -> bool {
        let Some(discarded) = step.discards(survey) else { return true };
        let is_it = |at: &usize| match step {
            Step::Remove(member) => survey.hosts[*at].has(member),
            _ => share_url(&survey.hosts[*at].peer_urls, discarded),
        };
        self.steps.iter().any(|approved| match approved {
            Step::Start(at) | Step::Replace(at) => is_it(at),
            Step::Join { has_data: true, .. } => is_it(&0),
            Step::Release(hosts) => hosts.iter().any(|(at, _)| is_it(at)),
            Step::Activate(hosts) => hosts.iter().any(is_it),
            other => other.discards(survey).is_some_and(|urls| share_url(urls, discarded)),
        })
    }

    /// Whether `other` takes the same steps with the same data.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        let name = |plan: &Self| match plan.source() {
            Some(Source::Host(at)) => Some(at.to_string()),
            Some(Source::Backup(backup)) => Some(backup.name.to_string()),
            None => None,
        };
        // Data that is prepared has taken the room that its preparation required.
        let is_later = |step: &&Step| **step != Step::Prepare;
        self.steps.iter().filter(is_later).eq(other.steps.iter().filter(is_later))
            && name(self) == name(other)
    }
}

impl Source {
    fn backup(&self) -> Option<&Backup> {
        match self {
            Self::Backup(backup) => Some(backup),
            Self::Host(_) => None,
        }
    }

    /// See [`Backup::missing_key`].
    fn missing_key(&self) -> Option<&str> {
        self.backup()?.missing_key.as_deref()
    }
}

impl Draft {
    fn new(kind: Kind, steps: Vec<Step>, expected: Expected) -> Self {
        Self { kind, steps, expected, losses: Vec::new() }
    }

    pub(crate) fn source(&self) -> Option<&Source> {
        match &self.kind {
            Kind::Restore(source) => Some(source),
            _ => None,
        }
    }

    /// The hosts that this draft leaves in `state`, with their own data.
    fn released(&self, state: StateAfterUndo) -> Vec<usize> {
        let Some(Step::Release(hosts)) = self.steps.first() else { return Vec::new() };
        hosts.iter().filter(|(_, then)| *then == state).map(|(at, _)| *at).collect()
    }

    /// The hosts whose members this draft replaces.
    pub(crate) fn replaced(&self) -> Vec<usize> {
        let host = |step: &Step| match step {
            Step::Replace(at) => Some(*at),
            Step::SetAside | Step::AddLearner | Step::Join { has_data: false, .. } => Some(0),
            _ => None,
        };
        let mut hosts: Vec<_> = self.steps.iter().filter_map(host).collect();
        hosts.dedup();
        hosts
    }
}

impl Step {
    /// Whether the step concerns one member of an available cluster. The next such step is planned
    /// from a new survey.
    pub(crate) fn is_for_one_member(&self) -> bool {
        !matches!(
            self,
            Self::Prepare
                | Self::Fence
                | Self::Stage
                | Self::Activate(_)
                | Self::Release(_)
                | Self::StartClients(_)
                | Self::RestartKubelets(_)
                | Self::PutBack(_)
        )
    }

    /// The peer URLs of the member that this step removes, or whose data it sets aside.
    fn discards<'a>(&'a self, survey: &'a Survey) -> Option<&'a [String]> {
        match self {
            Self::Remove(member) => Some(&member.peer_urls),
            Self::Replace(at) => Some(&survey.hosts[*at].peer_urls),
            Self::SetAside => Some(&survey.hosts[0].peer_urls),
            _ => None,
        }
    }
}

impl From<Objection> for Stop {
    fn from(objection: Objection) -> Self {
        Self::Object(Box::new(objection))
    }
}
