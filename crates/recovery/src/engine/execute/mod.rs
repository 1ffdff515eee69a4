//! Executes an approved plan. This is the only code that changes a host or the membership.
//!
//! The executor decides nothing. Before a destructive step it surveys again, asks the planner again, and
//! stops unless the approved plan covers what the planner then says.

mod accept;
mod copies;
mod exits;
mod history;
mod kubernetes;
mod members;
mod rebuild;
mod restore;

pub(super) use rebuild::rebuild;

use super::goal::{Goal, Intent, Statement};
use super::plan::{Description, Expected, Kind, Objection, Outcome, Plan, Reason, Source, Step};
use super::survey::Survey;
use super::world::{HostChange, Note, OnInterrupt, World, all_or_first_failure, for_each};
use super::{Backup, RecoveryReport, decide};
use crate::etcd_calls::MemberView;
use crate::member::copies::Origin;
use crate::member::data_dir::DataDirState;
use crate::member::{HostStep, StagedSummary, StateAfterUndo};
use crate::remedy::{Action, Host, Remedy};
use parking_lot::Mutex;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_os::text::escape_controls_in_lines;
use rekindle_protocol::exit::Code;
use std::collections::BTreeSet;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// An older survey is taken again before the first step.
const SURVEY_LIFETIME: Duration = Duration::from_secs(5);

/// The permission to change a host or the membership.
#[derive(Debug)]
pub(crate) struct Permit(());

/// How far a run has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    /// There is nothing to resume or roll back.
    Unchanged,
    /// Hosts may have restored data next to the data that is in use.
    Prepared,
    /// Hosts may be fenced. All of them still have only their old data.
    Fenced,
    /// Restored data may be in place, so clients may have written to it.
    Activated,
}

/// One run of a recovery, on the coordinating host.
struct Executor<'a> {
    world: &'a dyn World,
    ui: &'a Context,
    goal: Goal,
    survey: Survey,
    phase: Phase,
    /// The last step that this run completed on all hosts, or started on one.
    last_step: Option<String>,
    /// The file from which the hosts' data is built, if that is not the plan's source itself.
    transfer: Option<Backup>,
    /// The source that this run has begun to stage.
    origin: Option<Origin>,
    staged: Option<StagedSummary>,
    /// What the staged data was built for, if that was done before the fence.
    prepared: Option<restore::Prepared>,
    /// The IDs of the members that were removed with their data.
    discarded: Vec<u64>,
    /// The names of the members on whose hosts the kubelet was restarted.
    restarted_kubelets: Vec<String>,
    /// The names of the members that had data when this run began. `None` if an earlier run has moved it.
    had_data: Option<Vec<String>>,
    /// When this run last started etcd on any host. Earlier exits may have other causes.
    started_at: Duration,
    /// The first reason of the planner's last refusal.
    refused_for: Option<Reason>,
    /// Whether this run has told a host to give up its restored data.
    has_released: bool,
    /// The indexes of the hosts that did not answer their last step.
    unreachable: Mutex<BTreeSet<usize>>,
    /// The first part of the requested state that was not observed, although etcd needs no further step.
    shortfall: Option<Failure>,
}

pub(super) fn run(
    world: &dyn World,
    ui: &Context,
    mut goal: Goal,
    survey: Survey,
) -> Result<RecoveryReport, Failure> {
    let has_begun = survey.reports().any(|report| report.was_running.is_some());
    goal.was_serving = (has_begun && goal.was_serving)
        || (!survey.is_activated() && survey.served_revision().is_some());
    let with_data = survey.reports().filter(|it| it.contents != Some(DataDirState::Empty));
    let had_data = (!has_begun).then(|| with_data.map(|it| it.name.clone()).collect());
    let (last_step, transfer, staged, prepared, discarded) = Default::default();
    let mut executor = Executor {
        world,
        ui,
        goal,
        survey,
        phase: Phase::Unchanged,
        last_step,
        transfer,
        staged,
        prepared,
        discarded,
        restarted_kubelets: Vec::new(),
        had_data,
        started_at: world.elapsed(),
        refused_for: None,
        origin: None,
        has_released: false,
        unreachable: Mutex::default(),
        shortfall: None,
    };
    let result = executor.run().map_err(|failure| executor.with_way_out(failure));
    executor.discard_released_copies();
    result.map(|report| RecoveryReport { shortfall: executor.shortfall, ..report })
}

impl Executor<'_> {
    fn run(&mut self) -> Result<RecoveryReport, Failure> {
        let plan = self.approved_plan().map_err(|failure| self.restart_inspected(failure))?;
        let is_reversible = matches!(plan.kind, Kind::Restore(_) | Kind::Resume | Kind::Rollback);
        let mut report = RecoveryReport {
            id: is_reversible.then(|| self.goal.id.clone()),
            dry_run: self.goal.options.dry_run,
            plan: Some(plan.report(&self.survey, &self.goal)),
            outcome: None,
            shortfall: None,
        };
        if !report.dry_run {
            report.outcome = Some(self.execute(&plan).map_err(|failure| {
                match plan.kind {
                    Kind::Rollback => (self.restart_advice(&plan).iter())
                        .fold(failure, |failure, advice| failure.append(advice))
                        .with_progress("the rollback has not finished. Fix the error, then run the same command again"),
                    Kind::Replace => failure,
                    _ => Failure { unchanged: false, ..failure },
                }
            })?);
            if self.world.is_interrupted() {
                self.print(&self.late_interrupt_text(&plan))?;
            }
        }
        Ok(report)
    }

    fn late_interrupt_text(&self, plan: &Plan) -> String {
        let text = "The interrupt came too late to stop safely, so the command ran to the end.";
        if !matches!(plan.kind, Kind::Restore(_) | Kind::Resume) {
            return format!("{text}\n");
        }
        let mut goal =
            self.rollback_goal(Intent::Rollback).stating(&Statement::AllowHealthyCluster);
        goal.options.interrupted.id = Some(goal.id.clone());
        let rollback = goal.same_command().purpose(Action::RecoverRollback.purpose());
        format!("{}\n", advice!(text, " To return to the old data, run ", rollback))
    }

    /// Shows the plan, and asks for confirmation. If it has two parts, the first is executed.
    fn approved_plan(&mut self) -> Result<Plan, Failure> {
        let mut plan = self.plan(&self.goal.clone(), true)?;
        if let Kind::Inspect = plan.kind {
            let running: Vec<_> =
                self.survey.reports().filter(|it| it.is_running).map(|it| &*it.name).collect();
            self.confirm(&format!(
                "etcd is running on {}. It will be stopped so that its data can be inspected.",
                running.join(", ")
            ))?;
            self.ensure_still_valid(&plan)?;
            self.note_begun(None);
            self.fence()?;
            self.survey.refresh(self.world, &self.goal)?;
            plan = self.plan(&self.goal.clone(), true)?;
        }
        self.show(&plan.text(&self.survey, &self.goal))?;
        if self.goal.options.dry_run {
            return Ok(plan);
        }
        self.confirm(match plan.kind {
            Kind::Inspect => {
                return Err(Failure::new(
                    Code::Failed,
                    "etcd is running again, although it was stopped",
                ));
            }
            Kind::Start | Kind::Restore(_) => "The cluster will be recovered as shown above.",
            Kind::Resume => "The recovery will be resumed.",
            Kind::Repair => "The members will be recovered as shown above.",
            Kind::Replace if !plan.steps.iter().any(Step::is_for_one_member) => return Ok(plan),
            Kind::Replace => "The member will be replaced.",
            Kind::Rollback => "The recovery will be rolled back as shown above.",
            Kind::RollbackReplace => "The replacement will be rolled back.",
        })?;
        if let Kind::Restore(source) = &plan.kind {
            // A corrupt object in the archive costs no downtime.
            self.read_archive(source)?;
        }
        self.ensure_still_valid(&plan)?;
        Ok(plan)
    }

    /// Plans from the present survey. With `shows_draft`, a refusal follows the draft that it is about.
    fn plan(&mut self, goal: &Goal, shows_draft: bool) -> Result<Plan, Failure> {
        decide(self.world, self.ui, &mut self.survey, goal)?.or_else(|refusal| {
            refusal.draft.iter().filter(|_| shows_draft).try_for_each(|draft| self.show(draft))?;
            self.world.on_objections(&refusal.objections);
            self.refused_for = refusal.objections.first().map(|objection| objection.reason);
            Err(refusal.into_failure(|remedy| self.advise(remedy)))
        })
    }

    /// Refuses if the user confirmed late, and the plan has changed since.
    fn ensure_still_valid(&mut self, approved: &Plan) -> Result<(), Failure> {
        if self.world.elapsed().saturating_sub(self.survey.observed_at) < SURVEY_LIFETIME {
            return Ok(());
        }
        self.check_again(approved)
    }

    /// Surveys and plans again, and refuses unless the result is the approved plan.
    fn check_again(&mut self, approved: &Plan) -> Result<(), Failure> {
        self.survey.refresh(self.world, &self.goal)?;
        if self.phase < Phase::Fenced && self.survey.cluster.is_serving {
            // A member may have joined.
            self.survey.first_cluster = self.survey.cluster.clone();
        }
        let plan = self.plan(&self.goal.clone(), false)?;
        if approved.is_same(&plan) { Ok(()) } else { Err(state_changed("the plan")) }
    }

    fn execute(&mut self, plan: &Plan) -> Result<Outcome, Failure> {
        let began = self.world.elapsed();
        let mut expected = plan.expected.clone();
        let before = self.survey.clone();
        match &plan.kind {
            Kind::Restore(Source::Backup(backup))
                if !backup.is_salvaged && backup.kept.is_none() =>
            {
                self.note_begun(Some(backup));
            }
            Kind::Restore(_) => self.note_begun(None),
            Kind::Resume if self.goal.is_recalled => self.note_begun(None),
            _ => {}
        }
        let mut unverified = Vec::new();
        // A replacement starts the clients last. A quorum does not wait for its other members.
        let (first, last): (Vec<_>, Vec<_>) = plan.steps.iter().partition(|step| {
            !step.is_for_one_member()
                && !matches!((step, &plan.kind), (Step::StartClients(_), Kind::Replace))
        });
        for step in first {
            let done = self.run_step(plan, step, &mut expected, &mut unverified);
            done.map_err(|failure| match (step, &plan.kind) {
                _ if self.goal.is_rebuild => failure,
                (_, Kind::Restore(_))
                    if failure.code != Code::BadData || self.phase < Phase::Activated =>
                {
                    self.roll_back(failure)
                }
                _ => failure,
            })?;
        }
        self.record_history(plan, &before, &expected);
        if let Kind::Resume = plan.kind {
            // The member list in a stopped member's database may have been outdated.
            expected.serving = (0..self.survey.hosts.len())
                .filter(|at| expected.serving.contains(at) || self.survey.member_of(*at).is_some())
                .collect();
        }
        let completes = match plan.kind {
            Kind::Start => self.goal.all_members(),
            Kind::Resume | Kind::Repair | Kind::Replace => true,
            _ => false,
        };
        if completes
            && (self.survey.cluster.id.is_some() || last.iter().any(|it| it.is_for_one_member()))
        {
            self.complete_membership(plan, &expected)?;
        }
        for step in last.into_iter().filter(|step| !step.is_for_one_member()) {
            self.run_step(plan, step, &mut expected, &mut unverified)?;
        }
        self.accept(plan, &expected, began, unverified)
    }

    /// Runs a step that concerns the whole cluster, or that is the only one for its member.
    fn run_step(
        &mut self,
        plan: &Plan,
        step: &Step,
        expected: &mut Expected,
        unverified: &mut Vec<String>,
    ) -> Result<(), Failure> {
        if matches!(step, Step::Activate(_) | Step::Release(_)) {
            self.started_at = self.world.elapsed();
        }
        match step {
            Step::Prepare => self.prepare(plan),
            Step::Fence if self.phase == Phase::Fenced => Ok(()),
            Step::Fence => self.fence(),
            Step::Stage => self.stage(plan),
            Step::Activate(hosts) => self.activate(hosts, expected),
            Step::Release(hosts) => self.release(hosts),
            Step::StartClients(hosts) => {
                match plan.kind {
                    Kind::Restore(_) => {
                        self.wait_for(expected)?;
                        *unverified = self.verify_hashes()?;
                    }
                    Kind::Start if !self.goal.all_members() => _ = self.wait_for(expected)?,
                    Kind::Start | Kind::Resume => _ = self.wait_for(&expected.quorum())?,
                    _ => {}
                }
                self.run_on(hosts, None, |_| HostStep::Finish { id: self.goal.id.clone() })?;
                self.phase = Phase::Unchanged;
                Ok(())
            }
            Step::RestartKubelets(hosts) => {
                self.restart_kubelets(hosts);
                Ok(())
            }
            one_member => self.run_member_step(one_member),
        }
    }

    fn fence(&mut self) -> Result<(), Failure> {
        const DONE: &str = "stopped etcd, and blocked it from starting until its data is ready";
        self.world.on_interrupt(OnInterrupt::RollBack);
        let is_chosen = self.survey.is_backup_chosen(&self.goal);
        let backup = self.survey.backup().filter(|backup| is_chosen && backup.kept.is_none());
        let chosen = backup.map(|backup| backup.name.to_string());
        let (point, participants) =
            (backup.and_then(Backup::exact_point), self.survey.initial_cluster());
        let step = |at| HostStep::Fence {
            id: self.goal.id.clone(),
            chosen: chosen.clone(),
            point: point.clone(),
            participants: Some(participants.clone()),
            prepared: self.prepared.is_some(),
            serving: !self.survey.cluster.is_split
                && self.survey.member_of(at).is_some_and(MemberView::is_serving),
        };
        let steps: Vec<_> = (0..self.survey.hosts.len()).map(step).collect();
        let mut replies = Vec::new();
        for hosts in self.leader_last(self.survey.select(|_| true), |at| *at) {
            self.world.pause(Duration::ZERO)?;
            self.phase = Phase::Fenced;
            replies.extend(self.run_on(&hosts, Some(DONE), |at| steps[at].clone())?);
        }
        self.last_step =
            Some(format!("last step that all hosts completed before the error: {DONE}"));
        self.prepared.iter_mut().try_for_each(|prepared| prepared.add_stopped(&replies))
    }

    /// Splits items into those of the other hosts, and that of the leader's. A leader that stops together with
    /// its followers waits 7 s for one of them to take over.
    fn leader_last<T>(&self, items: Vec<T>, host: impl Fn(&T) -> usize) -> [Vec<T>; 2] {
        let follows = |item: &T| self.survey.member_of(host(item)).is_none_or(|it| !it.is_leader);
        let (followers, leader) = items.into_iter().partition(follows);
        [followers, leader]
    }

    fn release(&mut self, hosts: &[(usize, StateAfterUndo)]) -> Result<(), Failure> {
        // Stopping halfway would leave members or their clients down.
        self.world.on_interrupt(OnInterrupt::Finish);
        self.has_released = true;
        let release = |(at, then): &(usize, StateAfterUndo)| {
            let host = &self.survey.hosts[*at].host;
            let step = HostStep::Undo { id: self.goal.id.clone(), then: *then };
            self.change_host(*at, HostChange::Step(step))?;
            let done = match then {
                // The start is asynchronous, and may still fail.
                StateAfterUndo::Started => "starting etcd",
                StateAfterUndo::Stopped => "stopped",
                StateAfterUndo::AsBefore => "rolled back",
            };
            self.ui.info(format!("{}: {done}", host.name()));
            Ok(())
        };
        let groups = if self.survey.is_activated() {
            self.leader_last(hosts.to_vec(), |(at, _)| *at)
        } else {
            [hosts.to_vec(), Vec::new()]
        };
        let released = groups.map(|hosts| for_each(self.world, &hosts, release));
        all_or_first_failure(self.ui, released.into_iter().flatten())?;
        for (at, then) in hosts {
            let host = &mut self.survey.hosts[*at];
            host.report.was_running = None;
            host.was_started = *then == StateAfterUndo::Stopped;
        }
        Ok(())
    }

    /// Changes the host at index `at`, and notes whether it has answered.
    fn change_host(&self, at: usize, change: HostChange) -> Result<Vec<u8>, Failure> {
        let reply = self.world.change_host(&Permit(()), &self.survey.hosts[at].host, change);
        if reply.as_ref().is_err_and(|failure| failure.kind == FailureKind::HostUnreachable) {
            self.unreachable.lock().insert(at);
        } else {
            self.unreachable.lock().remove(&at);
        }
        reply
    }

    /// Runs a step on these hosts at the same time, and prints `done` for each that succeeds. Waits for
    /// all, then returns the first failure.
    fn run_on(
        &self,
        hosts: &[usize],
        done: Option<&str>,
        step: impl Fn(usize) -> HostStep + Sync,
    ) -> Result<Vec<Vec<u8>>, Failure> {
        let replies = for_each(self.world, hosts, |at| {
            let host = &self.survey.hosts[*at].host;
            let reply = self.change_host(*at, HostChange::Step(step(*at)))?;
            done.inspect(|done| self.ui.info(format!("{}: {done}", host.name())));
            Ok(reply)
        });
        all_or_first_failure(self.ui, replies)
    }

    /// Restarts the members that were stopped for a plan that is not executed.
    fn restart_inspected(&mut self, failure: Failure) -> Failure {
        if self.phase == Phase::Unchanged {
            return failure;
        }
        match self.return_to_previous(Intent::Abandon) {
            Ok(()) => failure
                .with_progress("the members that were stopped for inspection are running again"),
            Err(undo) => failure.with_progress(&format!(
                "restarting the members that were stopped for inspection failed: {}",
                undo.message
            )),
        }
    }

    /// Rolls back after `failure`, if the planner finds that this loses nothing.
    fn roll_back(&mut self, failure: Failure) -> Failure {
        if self.phase == Phase::Prepared {
            return self.discard_prepared(failure);
        }
        let mut intent = Intent::Abandon;
        if self.phase == Phase::Activated {
            intent = Intent::Rollback;
            let goal = self.rollback_goal(intent);
            if let Err(refusal) =
                self.survey.refresh(self.world, &goal).and_then(|()| self.plan(&goal, false))
            {
                let why = refusal.message.lines().next().unwrap_or_default();
                return failure.append(&format!("The recovery was not rolled back. Reason: {why}"));
            }
        }
        self.ui.info(&failure.message);
        self.ui.info("rolling back all hosts");
        let outcome = match self.return_to_previous(intent) {
            Ok(()) => "all hosts were rolled back".to_owned(),
            Err(down) if self.phase == Phase::Unchanged => {
                format!("all hosts were rolled back: {}", down.message)
            }
            Err(undo) => {
                format!("the rollback also failed, and is unfinished\n{}", undo.message)
            }
        };
        failure.with_progress(&outcome)
    }

    /// The user agreed to give up the old cluster's writes, but not yet those of the restored one.
    fn rollback_goal(&self, intent: Intent) -> Goal {
        let mut goal = self.goal.with_intent(intent);
        (goal.options.allow_healthy_cluster, goal.options.data.accept_loss) = (false, false);
        goal
    }

    fn return_to_previous(&mut self, intent: Intent) -> Result<(), Failure> {
        let plan = self.plan(&self.rollback_goal(intent), false)?;
        let before = self.survey.clone();
        let released = plan.steps.iter().try_for_each(|step| {
            self.run_step(&plan, step, &mut plan.expected.clone(), &mut Vec::new())
        });
        self.restart_advice(&plan).inspect(|advice| self.ui.warn(advice));
        released?;
        self.phase = Phase::Unchanged;
        self.record_history(&plan, &before, &plan.expected);
        self.wait_for_previous(&plan.expected).map(drop)
    }

    /// Adds to a failure how far the run has come, and how to resume it or roll it back.
    fn with_way_out(&self, failure: Failure) -> Failure {
        if self.goal.is_rebuild {
            return failure;
        }
        let last_step = self.last_step.as_deref();
        if let (Intent::Replace, Code::Interrupted, Some(step)) =
            (self.goal.intent, failure.code, last_step)
        {
            let remedy = remedy![
                "run ",
                Action::Replace,
                " to resume. While the cluster still lists the old member, add --rollback to restart it \
                 with its old data",
                Action::ReplaceRollback.described(Host::Here)
            ];
            return failure.with_progress(step).remedy(self.advise(&remedy));
        }
        if self.phase == Phase::Unchanged {
            return self.with_rollback(failure);
        }
        let id = &self.goal.id;
        let done = last_step.map(|done| format!("{done}\n")).unwrap_or_default();
        let command =
            if self.goal.is_recalled { "`rekindle recover` with" } else { "the same command with" };
        let remedy =
            failure.remedy.clone().unwrap_or_else(|| "resume the recovery, or roll it back".into());
        failure.remedy(remedy.describing(self.goal.resume_or_rollback(id))).with_progress(&format!(
            "{done}To continue, run {command} `--resume {id}`.\nTo roll back, use `--resume {id} --rollback`."
        ))
    }

    /// Adds the rollback to the refusal of a resume, because its hosts stay fenced.
    fn with_rollback(&self, failure: Failure) -> Failure {
        let remedy = failure.remedy.clone().unwrap_or_default();
        let is_fenced = self.goal.intent == Intent::Recover
            && self.survey.holds_any_host()
            && !self.survey.is_activated();
        // The remedy for a different source names the flag, but has no command.
        let offers_rollback = self.refused_for == Some(Reason::DifferentSource)
            || remedy
                .suggestions()
                .flat_map(|it| &it.argv)
                .any(|argument| argument.text() == "--rollback");
        if failure.code != Code::Refused || !is_fenced || offers_rollback {
            return failure;
        }
        let [_, rollback] = self.goal.resume_or_rollback(&self.goal.id);
        failure.remedy(advice!(remedy, ". To roll the recovery back, run ", rollback))
    }

    /// Stores the goal, so that the ID alone resumes it. `chosen` is the backup that will be restored.
    fn note_begun(&mut self, chosen: Option<&Backup>) {
        let mut goal = self.survey.with_present_hosts(&self.goal);
        if let Some(backup) = chosen {
            backup.pin(&mut goal.options);
            goal.options.interrupted.source_label = Some(backup.name.clone());
        }
        self.goal.is_recalled = self.world.note(Note::Begun(&goal));
    }

    fn advise(&self, remedy: &Remedy) -> Advice {
        self.world.advise(remedy, &self.survey.cluster)
    }

    fn confirm(&self, question: &str) -> Result<(), Failure> {
        if self.goal.options.yes { Ok(()) } else { self.ui.confirm(question) }
    }

    /// The failure for an objection to a result.
    fn object(&self, objection: Objection) -> Failure {
        self.world.on_objections(std::slice::from_ref(&objection));
        objection.failure
    }

    fn show(&self, description: &Description) -> Result<(), Failure> {
        self.world.on_claims(description.claims());
        self.print(description.text())
    }

    fn print(&self, text: &str) -> Result<(), Failure> {
        if self.goal.is_rebuild {
            return Ok(());
        }
        if !self.goal.prints_report {
            return self.ui.print(text);
        }
        self.ui.show(&escape_controls_in_lines(text));
        Ok(())
    }
}

/// The refusal to continue, because `what` is no longer what the user approved.
fn state_changed(what: &str) -> Failure {
    Failure::refused(format!(
        "the cluster has changed since the plan was shown, and {what} is no longer valid"
    ))
    .remedy("run the command again, and read the new plan")
}
