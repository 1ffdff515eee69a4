//! Limits how long a phase waits, and reports what it is waiting for.

use super::Machine;
use crate::resources::{Condition, RestorePhase, RestoreTask};
use k8s_openapi::jiff::{SignedDuration, Timestamp};

/// Minimum time for a Job to start, in seconds.
const JOB_START_MIN_S: i64 = 30;
/// Kubernetes' default of `terminationGracePeriodSeconds`.
const GRACE_PERIOD_S: i64 = 30;

impl Machine<'_> {
    /// The time for which the current phase waits without progress, in seconds.
    pub(super) fn timeout(&self) -> Option<i64> {
        use RestorePhase::{
            Activating, Checking, Planning, RollingBack, Staging, Starting, Stopping, Verifying,
        };
        let timeout = self.restore.spec.start_timeout_seconds;
        let pod = self.observed.stateful_set.as_ref().and_then(|it| it.spec.template.spec.as_ref());
        let grace = pod.and_then(|pod| pod.termination_grace_period_seconds);
        match self.status.phase {
            _ if self.observed.forbidden.is_some() => None,
            Starting => Some(timeout),
            Planning | Checking | Verifying => Some(timeout.max(JOB_START_MIN_S)),
            Stopping | Staging | Activating | RollingBack => {
                Some(timeout.max(JOB_START_MIN_S).saturating_add(grace.unwrap_or(GRACE_PERIOD_S)))
            }
            _ => None,
        }
    }

    /// The timeout counts from the last progress. A running Job has its own deadline, and the time
    /// in which no operator ran does not count.
    fn deadline(&self) -> Option<Timestamp> {
        let jobs = self.observed.jobs.iter().filter_map(|job| job.busy_until);
        let since = jobs.chain(self.status.phase_time).fold(self.observed.watched_since, Ord::max);
        let deadline = since.checked_add(SignedDuration::from_secs(self.timeout()?)).ok()?;
        Timestamp::from_second(deadline.as_second()).ok()
    }

    pub(super) fn is_late(&self) -> bool {
        self.deadline().is_some_and(|deadline| self.observed.now > deadline)
    }

    pub(super) fn timeout_reason(&self) -> String {
        let (phase, seconds) = (self.status.phase, self.timeout().unwrap_or_default());
        let waiting = self.status.message.trim_end_matches('.');
        let obstacle =
            self.observed.obstacle.as_ref().map(|it| format!(". {it}")).unwrap_or_default();
        format!("the phase {phase:?} made no progress for {seconds} seconds. {waiting}{obstacle}")
    }

    /// Ends a phase that is late. A rollback handles its own deadline.
    pub(super) fn enforce_deadline(&mut self) {
        if !self.is_late() || self.status.phase == RestorePhase::RollingBack {
            return;
        }
        let reason = self.timeout_reason();
        if self.status.phase.is_changing() && self.restore.spec.member.is_some() {
            self.fail_member(&reason);
        } else if self.status.phase.is_changing() {
            self.abort(reason);
        } else {
            self.actions.clear();
            self.refuse(format!("{reason}. Remove the cause, and create a new EtcdRestore").into());
        }
    }

    /// Sets the deadline and the condition in the status.
    pub(super) fn report_progress(&mut self) {
        let phase = self.status.phase;
        let has_pods = !self.observed.pods.is_empty();
        let verification = self.record(RestoreTask::Verify, None);
        let is_verified = verification.is_some_and(|job| job.succeeded == Some(true));
        let (status, reason) = match phase {
            _ if phase.is_final() || phase == RestorePhase::Refused => {
                ("False", format!("{phase:?}"))
            }
            RestorePhase::AwaitingConfirmation => ("False", "WaitingForConfirmation".to_owned()),
            _ if self.observed.forbidden.is_some() => ("False", "WaitingForRights".to_owned()),
            RestorePhase::Starting => ("True", "WaitingForPodsToStart".to_owned()),
            RestorePhase::Verifying if is_verified => ("True", "WaitingForReadyPods".to_owned()),
            _ if phase == RestorePhase::Stopping || (self.status.stopped && has_pods) => {
                ("True", "WaitingForPodsToStop".to_owned())
            }
            _ => ("True", "WaitingForJobs".to_owned()),
        };
        let before = self.status.conditions.first().filter(|before| before.status == status);
        let progressing = Condition {
            type_: "Progressing".to_owned(),
            status: status.to_owned(),
            reason,
            message: self.status.message.clone(),
            last_transition_time: before.map_or(self.observed.now, |it| it.last_transition_time),
            observed_generation: self.status.observed_generation,
        };
        self.status.conditions.retain(|other| other.type_ != progressing.type_);
        self.status.conditions.insert(0, progressing);
        self.status.deadline = self.deadline();
    }
}
