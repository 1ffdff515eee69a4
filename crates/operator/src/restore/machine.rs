//! The state machine of an `EtcdRestore`. It does no I/O and reads no clock.
//!
//! The executor reads an [`Observed`] from the API server (not from a cache) and calls [`next`]. It
//! replaces the status, with the `resourceVersion` as a precondition, and only then runs the actions
//! in order. It calls [`next`] again at once if the status changed, and otherwise after a short time.
//!
//! Invariants:
//! - The status is the only memory and every action is idempotent, so the operator may be killed
//!   anywhere.
//! - Old and new data never run together: no member is activated until all are fenced and no pod
//!   exists, and none is reinstated until all are fenced again and no pod exists.
//! - No rollback Job starts while a Job of an earlier phase runs.
//! - The replacement of one member never scales the StatefulSet, and touches no other pod.
//! - A confirmation starts at most one attempt, and every wait has a deadline.

mod completion;
mod deadline;
mod jobs;
mod one_member;
mod planning;
mod pods;
mod rollback;
#[cfg(test)]
mod simulation;
mod waiting;

use super::refusal::Refusal;
use super::target::Target;
use crate::resources::{EtcdRestore, RestorePhase, RestoreStatus, RestoreTask, RestoredData};
use jobs::Progress;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use rekindle_protocol::restore_job::{Backup, Outcome, Task};
use sha2::{Digest, Sha256};

/// The finalizer that keeps an `EtcdRestore` until it is rolled back and its Jobs are deleted.
pub const FINALIZER: &str = "rekindle.dev/restore";

/// The state of the Kubernetes cluster that concerns one restore.
#[derive(Clone, Debug)]
pub struct Observed {
    /// The current time.
    pub now: Timestamp,
    /// The time since which this operator has been able to work on the restore.
    pub watched_since: Timestamp,
    /// The reason why an action of the previous step failed, or why a Job's pod does not start.
    pub obstacle: Option<String>,
    /// The reason why the API server would reject a Job, its pod or the scaling. Ignored after the
    /// first change.
    pub rejection: Option<String>,
    /// The reason and the remedy, if the operator has no rights in the StatefulSet's namespace. The
    /// objects in that namespace are then left empty.
    pub forbidden: Option<String>,
    /// The StatefulSet, or `None` if it does not exist.
    pub stateful_set: Option<StatefulSet>,
    /// What the pod template resolves to now, or the refusal. Ignored after the first change.
    pub target: Result<Target, Refusal>,
    /// A text without secrets that changes when the configuration's spec or one of its Secrets
    /// changes, or the reason why they cannot be used. Ignored after the first change.
    pub source: Result<String, String>,
    /// The pods of the StatefulSet, including those that are terminating.
    pub pods: Vec<Pod>,
    /// The claims in the StatefulSet's namespace. Those of other workloads are ignored.
    pub claims: Vec<PersistentVolumeClaim>,
    /// The Jobs of this restore, including those that are being deleted.
    pub jobs: Vec<ObservedJob>,
    /// Whether this restore's temporary Secret exists.
    pub has_secret: bool,
    /// The other restores. The list may include this one.
    pub other_restores: Vec<EtcdRestore>,
}

/// A Job of the restore.
#[derive(Clone, Debug)]
pub struct ObservedJob {
    /// The name from [`JobOrder::name`].
    pub name: String,
    /// `None` as long as a pod of the Job runs or may still start. A Job that ended without an
    /// outcome, for example at its deadline, has [`Outcome::Failed`].
    pub outcome: Option<Outcome>,
    /// The pods of the Job.
    pub pods: Vec<Pod>,
    /// Whether the Job may have changed anything.
    pub activity: Activity,
    /// The Job's own deadline while its pod runs, and afterwards the time at which that pod ended.
    pub busy_until: Option<Timestamp>,
}

/// How far the pods of a Job have come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    /// No container has started, and none is about to.
    Idle,
    /// A container may start at any moment.
    Starting,
    /// A container has started.
    Started,
}

/// A Job to create.
#[derive(Clone, Debug, PartialEq)]
pub struct JobOrder {
    /// The name, which is unique for the restore, the task, the member and the attempt.
    pub name: String,
    /// The task.
    pub task: Task,
    /// The members and directories. After the first change, this is the frozen target.
    pub target: Target,
    /// The resolved restore point, or `None` if this Job resolves it.
    pub backup: Option<Backup>,
    /// The node on which the Job must run.
    pub node: Option<String>,
    /// The Job's `activeDeadlineSeconds`.
    pub deadline_seconds: i64,
}

/// An idempotent change. All objects but the `EtcdRestore` are in the StatefulSet's namespace.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Adds [`FINALIZER`] to the restore.
    AddFinalizer,
    /// Removes [`FINALIZER`] from the restore.
    RemoveFinalizer,
    /// Sets the replica count of the observed StatefulSet.
    Scale(i32),
    /// Creates the named pod of the StatefulSet, unless it exists.
    CreatePod(String),
    /// Deletes the named pod of the StatefulSet, with its usual grace period.
    DeletePod(String),
    /// Creates a claim, unless it exists.
    CreateClaim {
        /// The name of the StatefulSet's volume claim template.
        template: String,
        /// The name of the claim.
        claim: String,
    },
    /// Creates the temporary Secret if the task uses it, and then the Job, unless they exist.
    CreateJob(Box<JobOrder>),
    /// Deletes the named Job in the foreground, so that it is observed until its pods are gone.
    DeleteJob(String),
    /// Deletes the temporary Secret.
    DeleteSecret,
}

/// The result of [`next`].
#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    /// The whole new status, which must be stored before any action runs.
    pub status: RestoreStatus,
    /// The actions, in order.
    pub actions: Vec<Action>,
}

/// Returns the ID that names a restore's Jobs, fences and old data directories.
pub fn restore_id(restore: &EtcdRestore) -> String {
    short_hash(restore.metadata.uid.as_deref().unwrap_or_default())
}

fn short_hash(text: &str) -> String {
    Sha256::digest(text).iter().take(6).map(|byte| format!("{byte:02x}")).collect()
}

/// Computes the next status of a restore, and the actions that follow from it.
pub fn next(restore: &EtcdRestore, observed: &Observed) -> Step {
    let status = restore.status.clone().unwrap_or_default();
    let mut machine = Machine { restore, observed, status, actions: Vec::new() };
    machine.status.observed_generation = restore.metadata.generation;
    machine.advance();
    machine.report_progress();
    Step { status: machine.status, actions: machine.actions }
}

/// One call of [`next`]. It changes the phase at most once, and leaves the new phase's work to the
/// following call.
struct Machine<'a> {
    restore: &'a EtcdRestore,
    observed: &'a Observed,
    status: RestoreStatus,
    actions: Vec<Action>,
}

impl Machine<'_> {
    fn advance(&mut self) {
        let phase = self.status.phase;
        if phase.is_final() || (self.is_deleted() && !phase.is_changing()) {
            return self.release();
        }
        if !self.has_finalizer() && !self.is_deleted() {
            return self.actions.push(Action::AddFinalizer);
        }
        self.record_starts();
        if phase.is_changing() {
            self.change();
        } else {
            self.prepare();
        }
        self.enforce_deadline();
    }

    /// Advances a restore that has begun to change the StatefulSet.
    fn change(&mut self) {
        if let Some(reason) = &self.observed.forbidden {
            let hint = self.finalizer_hint();
            self.status.message = format!("The restore cannot continue: {reason}{hint}");
            return;
        }
        if self.restore.spec.member.is_some() {
            return self.replace_member();
        }
        let frozen = self.status.target.clone().map(serde_json::from_value::<Target>);
        let Some(Ok(target)) = frozen else {
            return self.fail("status.target is missing or invalid", None);
        };
        if !self.has_original_set() {
            let reason = format!("{} was deleted or replaced during the restore", self.set_name());
            return self.fail(&reason, Some(&target));
        }
        match self.status.phase {
            RestorePhase::RollingBack => self.roll_back(&target),
            _ if self.is_deleted() => self.abort("the EtcdRestore was deleted".to_owned()),
            RestorePhase::Stopping => match self.stop() {
                Some(reason) => self.status.message = reason,
                None => self.enter(RestorePhase::Staging, "Restoring the backup on each member."),
            },
            RestorePhase::Staging => self.stage(&target),
            RestorePhase::Activating => self.activate(&target),
            RestorePhase::Starting => self.start(&target),
            _ => self.verify(&target),
        }
    }

    fn stage(&mut self, target: &Target) {
        let (stopping, claims) = (self.stop(), self.create_claims(target));
        let tasks: Vec<_> = (0..target.members.len()).map(Task::Stage).collect();
        match self.run(RestoreTask::Stage, &tasks, target, stopping.or(claims)) {
            Progress::Waiting => {}
            Progress::Failed(reason) => self.abort(reason),
            Progress::Succeeded => self.compare_staged(),
        }
    }

    fn compare_staged(&mut self) {
        let staged = || self.status.jobs.iter().filter(|job| job.task == RestoreTask::Stage);
        let first = staged().next().and_then(|job| job.restored.clone());
        if first.is_some() && staged().all(|job| job.restored == first) {
            self.status.restored = first;
            self.enter(RestorePhase::Activating, "Activating the restored data on each member.");
        } else {
            let reason = "the restored data differs between members: see status.jobs";
            self.abort(reason.to_owned());
        }
    }

    fn activate(&mut self, target: &Target) {
        let stopping = self.stop();
        let tasks: Vec<_> = (0..target.members.len()).map(Task::Activate).collect();
        match self.run(RestoreTask::Activate, &tasks, target, stopping) {
            Progress::Waiting => {}
            Progress::Failed(reason) => self.abort(reason),
            Progress::Succeeded => {
                // Pods that have already started may stay, because only new data is left to run.
                self.actions.clear();
                self.status.stopped = false;
                self.enter(RestorePhase::Starting, "Starting the restored members.");
            }
        }
    }

    fn start(&mut self, target: &Target) {
        match self.start_pods(target) {
            None => self.enter(RestorePhase::Verifying, "Verifying the restored members."),
            Some(reason) => self.status.message = reason,
        }
    }

    fn verify(&mut self, target: &Target) {
        let Some(expected) = self.status.restored.as_ref().and_then(RestoredData::parse) else {
            return self.abort("status.restored is missing or invalid".to_owned());
        };
        let timeout_s = self.restore.spec.start_timeout_seconds.unsigned_abs();
        let starting = self.start_pods(target);
        let task = Task::Verify { expected, timeout_s };
        match self.run(RestoreTask::Verify, &[task], target, starting.clone()) {
            Progress::Waiting => {
                let is_idle = self.observed.jobs.iter().all(|job| job.outcome.is_some());
                if let Some(reason) = starting.filter(|_| is_idle) {
                    self.enter(RestorePhase::Starting, reason);
                }
            }
            Progress::Failed(reason) => {
                let pods = self.observed.pods.iter().filter_map(waiting::obstacle);
                self.abort(std::iter::once(reason).chain(pods).collect::<Vec<_>>().join("; "));
            }
            Progress::Succeeded => self.finish(target),
        }
    }

    /// Deletes what a finished or deleted restore has left, and then removes the finalizer.
    fn release(&mut self) {
        self.clean_up();
        // A deletion that could not roll back keeps the resource, so that its message is seen.
        let is_held = self.status.phase == RestorePhase::Failed
            && self.restore.spec.member.is_none()
            && self.has_original_set()
            && (self.restore.metadata.deletion_timestamp.as_ref())
                .is_some_and(|deleted| self.status.completion_time >= Some(deleted.0));
        let is_clean = self.actions.is_empty() && self.observed.jobs.is_empty();
        if !self.actions.is_empty() && !self.status.phase.is_final() {
            self.status.message = "Deleting the Jobs and the temporary Secret.".to_owned();
        } else if is_clean && self.has_finalizer() && !is_held {
            self.actions.push(Action::RemoveFinalizer);
        }
    }

    fn clean_up(&mut self) {
        // The logs of a Job that made the restore fail stay until the restore is deleted.
        let keeps_failed = !self.is_deleted()
            && matches!(self.status.phase, RestorePhase::RolledBack | RestorePhase::Failed);
        let jobs = (self.observed.jobs.iter())
            .filter(|job| !(keeps_failed && matches!(job.outcome, Some(Outcome::Failed { .. }))));
        self.actions.extend(jobs.map(|job| Action::DeleteJob(job.name.clone())));
        self.actions.extend(self.observed.has_secret.then_some(Action::DeleteSecret));
    }

    fn enter(&mut self, phase: RestorePhase, message: impl Into<String>) {
        if self.status.phase != phase || self.status.phase_time.is_none() {
            self.status.phase_time = Some(self.observed.now);
        }
        self.status.phase = phase;
        self.status.message = message.into();
        self.status.refusal_kind = None;
        self.status.completion_time = phase.is_final().then_some(self.observed.now);
    }

    fn is_deleted(&self) -> bool {
        self.restore.metadata.deletion_timestamp.is_some()
    }

    fn has_finalizer(&self) -> bool {
        self.restore.finalizers().iter().any(|name| name == FINALIZER)
    }

    fn has_claim(&self, name: &str) -> bool {
        let mut claims = self.observed.claims.iter();
        claims.any(|claim| claim.name_any() == name && claim.metadata.deletion_timestamp.is_none())
    }

    /// Whether the StatefulSet is still the one that the restore began to change.
    fn has_original_set(&self) -> bool {
        self.observed.stateful_set.as_ref().is_some_and(|set| {
            set.metadata.uid == self.status.stateful_set_uid
                && set.metadata.deletion_timestamp.is_none()
        })
    }

    fn replicas(&self) -> i32 {
        let set = self.observed.stateful_set.as_ref();
        set.and_then(|set| set.spec.replicas).unwrap_or(1)
    }

    fn set_name(&self) -> String {
        let name = &self.restore.spec.stateful_set.name;
        format!("StatefulSet {}/{name}", self.restore.target_namespace())
    }

    /// Returns where a member's old directories are kept.
    fn old_data(&self, target: &Target) -> String {
        let (dir, id) = (&target.data_dir, restore_id(self.restore));
        let wal = target.wal_dir.as_ref().map(|wal| format!(" (old WAL: next to or inside {wal})"));
        // Only `member` is renamed if the data directory is a mount point or holds other files.
        format!("{dir}.fenced-{id} or {dir}/member.fenced-{id}{}", wal.unwrap_or_default())
    }

    /// Returns a command that applies a JSON merge patch to this restore.
    fn patch_command(&self, patch: &str) -> String {
        let (namespace, name) = (self.restore.namespace(), self.restore.name_any());
        let namespace = namespace.unwrap_or_default();
        format!("kubectl -n {namespace} patch etcdrestore {name} --type merge -p '{patch}'")
    }

    /// Returns a sentence on how to end a deletion that cannot roll back, or nothing.
    fn finalizer_hint(&self) -> String {
        if !self.is_deleted() {
            return String::new();
        }
        let command = self.patch_command(r#"{"metadata":{"finalizers":null}}"#);
        format!(" To delete this EtcdRestore without a rollback, run: {command}")
    }
}
