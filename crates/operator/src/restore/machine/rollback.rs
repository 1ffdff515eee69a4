//! Undoes a restore that has begun to change the StatefulSet.

use super::jobs::Progress;
use super::{Action, Machine};
use crate::resources::{RestorePhase, RestoreTask};
use crate::restore::target::Target;
use rekindle_protocol::restore_job::Task;

impl Machine<'_> {
    /// Begins the rollback.
    pub(super) fn abort(&mut self, reason: String) {
        self.actions.clear();
        self.enter(RestorePhase::RollingBack, format!("Rolling back: {reason}"));
        self.status.failure = Some(reason);
    }

    pub(super) fn roll_back(&mut self, target: &Target) {
        let failure = self.status.failure.clone().unwrap_or_default();
        let steps = [
            (RestoreTask::Deactivate, RestoreTask::Activate, Task::Deactivate as fn(usize) -> Task),
            (RestoreTask::Reinstate, RestoreTask::Stage, Task::Reinstate),
        ];
        for (kind, undone, task) in steps {
            // A member has nothing to undo if no such Job has started, or if its volume is gone.
            let members = target.members.iter().enumerate().filter(|(_, member)| {
                self.record(undone, Some(&member.pod)).is_some_and(|job| !job.never_started)
                    && member.volumes.iter().all(|volume| self.has_claim(&volume.claim))
            });
            let tasks: Vec<_> = members.map(|(index, _)| task(index)).collect();
            if self.have_succeeded(kind, &tasks, target) {
                continue;
            }
            let stopping = self.stop();
            let reason = match self.run(kind, &tasks, target, stopping) {
                Progress::Failed(reason) => reason,
                _ if self.is_late() => self.timeout_reason(),
                _ => return,
            };
            self.actions.clear();
            // Once no restored data is active, the members that have their old data can run.
            if kind == RestoreTask::Deactivate || self.restart(target) {
                let reason = format!(
                    "the rollback failed: {reason}. The rollback was started because: {failure}"
                );
                self.fail(&reason, Some(target));
            }
            return;
        }
        // A Job that has not started yet must never start.
        if let Some(reason) = self.cancel_other_jobs(RestoreTask::Reinstate)
            && !self.is_late()
        {
            self.status.message = reason;
        } else if self.restart(target) {
            let message = format!("Rolled back to the old data and replica count: {failure}");
            self.enter(RestorePhase::RolledBack, message);
        }
    }

    /// Returns to the original replica count. Returns whether that is done.
    fn restart(&mut self, target: &Target) -> bool {
        let original = self.status.original_replicas.unwrap_or_default();
        self.status.stopped = false;
        self.status.message = format!("Scaling {} back to {original}.", self.set_name());
        if self.replicas() != original {
            self.actions.push(Action::Scale(original));
            return false;
        }
        !self.create_blocked_pods(target) || self.is_late()
    }

    /// Ends a restore that can be neither finished nor rolled back.
    pub(super) fn fail(&mut self, reason: &str, target: Option<&Target>) {
        let mut jobs = self.status.jobs.iter();
        let is_staged = jobs.any(|job| job.task == RestoreTask::Stage && !job.never_started);
        let advice = match target {
            _ if !is_staged => "No data was changed.".to_owned(),
            None => {
                "Members may be fenced (blocked from starting). No old data was deleted.".to_owned()
            }
            Some(target) => format!(
                "Members may be fenced (blocked from starting). No old data was deleted. \
                 Scale the StatefulSet to 0. On every volume, find the old data in {old}. \
                 Rename it to its name without the .fenced-ID suffix. If that name exists, move the \
                 existing file or directory away first. Then scale up, or create a new \
                 EtcdRestore.",
                old = self.old_data(target),
            ),
        };
        let hint = if self.has_original_set() { self.finalizer_hint() } else { String::new() };
        self.enter(RestorePhase::Failed, format!("Restore failed: {reason}. {advice}{hint}"));
        self.status.failure = Some(reason.to_owned());
    }
}
