//! Ends a verified restore, and reports whether clients can reach its pods.
//!
//! The Verify Job connects to each member directly, but a Service sends requests only to ready pods.
//! A failing probe causes no rollback, because the data is correct.

use super::{Machine, waiting};
use crate::resources::{Condition, RestorePhase};
use crate::restore::target::Target;
use kube::ResourceExt;

/// Time for the probes to pass after their initial delay, in seconds.
const READY_WAIT_S: i64 = 60;

impl Machine<'_> {
    /// Enters `Done` when all pods are ready, or have had the time for it.
    pub(super) fn finish(&mut self, target: &Target) {
        let is_ready = |name: &str| {
            self.observed.pods.iter().any(|pod| pod.name_any() == name && waiting::is_ready(pod))
        };
        let pods = target.members.iter().map(|member| &*member.pod);
        let unready: Vec<_> = pods.filter(|name| !is_ready(name)).collect();
        let (count, names) = (target.members.len(), unready.join(", "));
        if !unready.is_empty() && self.may_become_ready() {
            self.status.message =
                format!("The data is verified. Waiting for the pods to become ready: {names}.");
            return;
        }
        let pods = if count == 1 { "pod is" } else { "pods are" };
        let readiness = format!("{} of {count} {pods} ready", count - unready.len());
        let problem = unready.first().map(|pod| {
            format!(
                ", but {readiness}, and Services send no requests to the others ({names}). Check \
                 the probe with `kubectl -n {} describe pod {pod}`. If the probe logs in to etcd, \
                 it needs a password that is valid in the restored data",
                self.restore.target_namespace()
            )
        });
        let (status, reason) =
            if unready.is_empty() { ("True", "AllReady") } else { ("False", "NotReady") };
        self.status.conditions.push(Condition {
            type_: "PodsReady".to_owned(),
            status: status.to_owned(),
            reason: reason.to_owned(),
            message: format!("{readiness}."),
            last_transition_time: self.observed.now,
            observed_generation: self.status.observed_generation,
        });
        let revision = self.status.plan.as_ref().map_or(0, |plan| plan.revision);
        let (set, old) = (self.set_name(), self.old_data(target));
        let message = format!(
            "Restored {set} from revision {revision}{}. Each member's old data, if it had any, is \
             in {old}. Delete it when it is no longer needed.",
            problem.unwrap_or_default()
        );
        self.enter(RestorePhase::Done, message);
    }

    /// Whether the probes may still pass. This wait ends before the phase's deadline, which would
    /// roll the restore back.
    fn may_become_ready(&self) -> bool {
        let pods = self.observed.stateful_set.iter().flat_map(|set| &set.spec.template.spec);
        let probes = (pods.flat_map(|pod| &pod.containers))
            .flat_map(|container| container.readiness_probe.iter().chain(&container.startup_probe));
        let delay = probes.filter_map(|probe| probe.initial_delay_seconds).max().unwrap_or(0);
        let wait = (i64::from(delay) + READY_WAIT_S).min(self.timeout().unwrap_or_default());
        let ended = self.observed.jobs.iter().filter_map(|job| job.busy_until);
        let since = ended.chain(self.status.phase_time).max();
        since.is_some_and(|since| self.observed.now.as_second() < since.as_second() + wait)
    }
}
