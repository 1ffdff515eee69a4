//! Starts the Jobs of a phase, records their outcomes in the status, and repeats them if allowed.

use super::{Action, Activity, JobOrder, Machine, ObservedJob, restore_id, waiting};
use crate::resources::{RestoreJob, RestorePhase, RestorePlan, RestoreTask};
use crate::restore::target::Target;
use rekindle_protocol::restore_job::{Outcome, Task};

/// Maximum number of attempts for a rollback Job, or for a Job that was interrupted by pods.
pub(super) const ATTEMPTS_MAX: i32 = 4;
/// Deadline of a Job that reads a backup or waits for a learner, in seconds.
const READ_DEADLINE_S: i64 = 2 * 3600;
/// Deadline of any other Job, in seconds. A Verify Job gets its timeout in addition.
const DEADLINE_S: i64 = 600;

/// The combined state of a phase's Jobs.
pub(super) enum Progress {
    /// The status message has the reason.
    Waiting,
    Succeeded,
    Failed(String),
}

impl<'a> Machine<'a> {
    /// Runs one Job for each task. No Job starts while there is a `blocker`, a reason to wait.
    pub(super) fn run(
        &mut self,
        kind: RestoreTask,
        tasks: &[Task],
        target: &Target,
        blocker: Option<String>,
    ) -> Progress {
        let is_interrupted = blocker.is_some();
        let blocker = self.cancel_other_jobs(kind).or(blocker);
        let (mut waits, mut failures, mut orders) = (Vec::new(), Vec::new(), Vec::new());
        for task in tasks {
            let pod = pod_of(task, target);
            self.record_outcome(kind, pod, is_interrupted);
            let record = self.record(kind, pod).cloned();
            match &record {
                Some(job) if job.succeeded == Some(true) => continue,
                Some(job) if job.succeeded == Some(false) && !may_repeat(job) => {
                    let error = job.error.as_deref().unwrap_or_default();
                    let member = pod.map(|pod| format!(" for pod {pod}")).unwrap_or_default();
                    failures.push(format!("the {kind:?} Job{member} failed: {error}"));
                    continue;
                }
                _ => {}
            }
            let running = record.filter(|job| job.succeeded.is_none());
            if let Some(job) = running.as_ref().and_then(|job| self.job(&job.name)) {
                waits.push(waiting::describe_job(job));
            } else {
                orders.push((task, running.map(|job| job.name)));
            }
        }
        let is_pending = !waits.is_empty() || !orders.is_empty();
        // A rollback does as much as it can before it gives up.
        let continues = is_pending && is_rollback(kind);
        if !failures.is_empty() && !continues {
            return Progress::Failed(failures.swap_remove(0));
        }
        if !is_pending {
            return Progress::Succeeded;
        }
        if let Some(reason) = blocker {
            self.status.message = reason;
            return Progress::Waiting;
        }
        for (task, name) in orders {
            let name = name.unwrap_or_else(|| self.new_attempt(kind, task, target));
            waits.push(format!("Job {name} is being created"));
            self.create_job(name, task, target);
        }
        let mut records = self.status.jobs.iter();
        let note = if records.any(|job| job.task == kind && job.attempt > 1) {
            if is_rollback(kind) {
                " A Job is repeated because it failed."
            } else {
                " A Job is repeated because it failed while something else started or stopped pods."
            }
        } else {
            ""
        };
        self.status.message = format!("Waiting for the {kind:?} Jobs: {}.{note}", waits.join("; "));
        Progress::Waiting
    }

    /// Whether the status records a success for each task.
    pub(super) fn have_succeeded(
        &self,
        kind: RestoreTask,
        tasks: &[Task],
        target: &Target,
    ) -> bool {
        let mut records = tasks.iter().map(|task| self.record(kind, pod_of(task, target)));
        records.all(|record| record.is_some_and(|job| job.succeeded == Some(true)))
    }

    pub(super) fn record(&self, kind: RestoreTask, pod: Option<&str>) -> Option<&RestoreJob> {
        self.status.jobs.iter().find(|job| job.task == kind && job.pod.as_deref() == pod)
    }

    pub(super) fn job(&self, name: &str) -> Option<&'a ObservedJob> {
        self.observed.jobs.iter().find(|job| job.name == name)
    }

    /// Replaces the task's record with one for the next attempt, and returns the Job's name.
    pub(super) fn new_attempt(
        &mut self,
        kind: RestoreTask,
        task: &Task,
        target: &Target,
    ) -> String {
        let pod = pod_of(task, target);
        let attempt = self.record(kind, pod).map_or(1, |job| job.attempt.saturating_add(1));
        let member = member_of(task).map(|index| format!("-{index}")).unwrap_or_default();
        let id = restore_id(self.restore);
        let name = format!("rekindle-restore-{id}-{kind:?}{member}-{attempt}").to_lowercase();
        self.status.jobs.retain(|job| job.task != kind || job.pod.as_deref() != pod);
        self.status.jobs.push(RestoreJob {
            name: name.clone(),
            task: kind,
            pod: pod.map(str::to_owned),
            attempt,
            succeeded: None,
            interrupted: false,
            never_started: attempt == 1,
            error: None,
            restored: None,
        });
        name
    }

    pub(super) fn create_job(&mut self, name: String, task: &Task, target: &Target) {
        let deadline_seconds = match task {
            Task::Plan | Task::Stage(_) => READ_DEADLINE_S,
            Task::Replace { dry_run: false, timeout_s, .. } => {
                READ_DEADLINE_S.saturating_add_unsigned(*timeout_s)
            }
            Task::Verify { .. } => {
                DEADLINE_S.saturating_add(self.restore.spec.start_timeout_seconds)
            }
            _ => DEADLINE_S,
        };
        // The phase must give up first. A pod that its Job deletes counts as one that may have run.
        let deadline_seconds = deadline_seconds.saturating_add(self.timeout().unwrap_or_default());
        let backup = self.status.plan.as_ref().map(RestorePlan::backup);
        let node = self.node_of_replaced(target);
        let (task, target) = (task.clone(), target.clone());
        let order = JobOrder { name, task, target, backup, node, deadline_seconds };
        self.actions.push(Action::CreateJob(Box::new(order)));
    }

    /// Records which Jobs may have changed something. During a rollback, a container that is about
    /// to start counts, because it could run and end between two observations.
    pub(super) fn record_starts(&mut self) {
        let is_rolling_back = self.status.phase == RestorePhase::RollingBack;
        for record in &mut self.status.jobs {
            let job = self.observed.jobs.iter().find(|job| job.name == record.name);
            record.never_started &= job.is_none_or(|job| match job.activity {
                Activity::Idle => true,
                Activity::Starting => !is_rolling_back,
                Activity::Started => false,
            });
        }
    }

    /// Copies the outcome of the task's Job into its record, if the Job has just finished.
    pub(super) fn record_outcome(
        &mut self,
        kind: RestoreTask,
        pod: Option<&str>,
        interrupted: bool,
    ) {
        let whole_restore = self.whole_restore_advice();
        let mut records = self.status.jobs.iter_mut().filter(|job| job.succeeded.is_none());
        let Some(record) = records.find(|job| job.task == kind && job.pod.as_deref() == pod) else {
            return;
        };
        let Some(job) = self.observed.jobs.iter().find(|job| job.name == record.name) else {
            return;
        };
        record.interrupted |= interrupted;
        let Some(outcome) = &job.outcome else { return };
        match (kind, outcome) {
            (_, Outcome::Failed { message }) => record.error = Some(message.clone()),
            (_, Outcome::NoQuorum { message }) => {
                record.error = Some(format!("{message}. {whole_restore}"));
            }
            (RestoreTask::Plan | RestoreTask::Check, Outcome::ReplacementPlanned { .. }) => {}
            (RestoreTask::Stage, Outcome::Staged(data)) => record.restored = Some((*data).into()),
            (RestoreTask::Plan | RestoreTask::Check, Outcome::Planned { .. }) => {}
            (RestoreTask::Activate | RestoreTask::Verify, Outcome::Done) => {}
            (RestoreTask::Deactivate | RestoreTask::Reinstate, Outcome::Done) => {}
            _ => record.error = Some("the Job reported the outcome of another task".to_owned()),
        }
        record.succeeded = Some(record.error.is_none());
    }

    /// Deletes unfinished Jobs of other tasks. Returns the reason to wait, if there are any.
    pub(super) fn cancel_other_jobs(&mut self, kind: RestoreTask) -> Option<String> {
        let mut others = Vec::new();
        for job in self.observed.jobs.iter().filter(|job| job.outcome.is_none()) {
            if !self.status.jobs.iter().any(|own| own.task == kind && own.name == job.name) {
                self.actions.push(Action::DeleteJob(job.name.clone()));
                others.push(waiting::describe_job(job));
            }
        }
        (!others.is_empty())
            .then(|| format!("Waiting for earlier Jobs to stop: {}.", others.join("; ")))
    }
}

fn is_rollback(kind: RestoreTask) -> bool {
    matches!(kind, RestoreTask::Deactivate | RestoreTask::Reinstate)
}

fn may_repeat(job: &RestoreJob) -> bool {
    job.attempt < ATTEMPTS_MAX && (job.interrupted || is_rollback(job.task))
}

/// Returns the index of the member whose volumes the task changes.
pub(super) fn member_of(task: &Task) -> Option<usize> {
    match *task {
        Task::Stage(index)
        | Task::Activate(index)
        | Task::Deactivate(index)
        | Task::Reinstate(index) => Some(index),
        Task::Replace { member, dry_run, .. } => (!dry_run).then_some(member),
        Task::Plan | Task::Verify { .. } => None,
    }
}

fn pod_of<'t>(task: &Task, target: &'t Target) -> Option<&'t str> {
    Some(&target.members.get(member_of(task)?)?.pod)
}
