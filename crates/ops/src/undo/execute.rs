//! Compares the deleted keys with the running cluster, writes them, and checks that they stay.

use super::UndoOptions;
use super::report::{Outcome, Report};
use super::search::Found;
use crate::browse::halt::{Halt, ignore_early_stop};
use crate::browse::live::LiveCluster;
use crate::context::Context;
use crate::error::Failure;
use crate::put_back::write::{KeyWrite, write_keys};
use rekindle_browse::undo::{
    ClusterState, KeyState, UndoAction, UndoSkip, UndoStep, is_container, plan_undo,
};
use rekindle_browse::{Entry, KeyFilter};
use rekindle_k8s::{Decoder, is_routine};
use std::time::Duration;

/// Time in which Kubernetes deletes a restored object again, if it does.
const SETTLE_TIME: Duration = Duration::from_secs(10);
/// A sweep has ended if it deletes nothing for this long. It starts 5 s after the deletion.
const SWEEP_PAUSE: Duration = Duration::from_secs(6);
/// Maximum number of pauses to wait for a sweep, and of attempts to write what it deletes.
const ROUNDS_MAX: usize = 5;
/// Number of objects between two checks of whether a resource has been sampled enough.
const SAMPLE_SIZE: usize = 100;

pub(super) struct Undo<'a> {
    pub context: &'a Context,
    pub options: &'a UndoOptions,
    pub live: &'a LiveCluster,
    /// A decoder with all known encryption keys.
    pub decoder: &'a Decoder,
    /// A decoder with the keys that the API server has now.
    pub present: Decoder,
    pub found: &'a Found,
}

impl<'a> Undo<'a> {
    fn read(
        &self,
        keys: &KeyFilter,
        mut visit: impl FnMut(KeyState) -> Result<(), Halt>,
    ) -> Result<(), Failure> {
        ignore_early_stop(self.live.for_each(keys, &mut |_, kv| {
            visit(KeyState::new(self.decoder, kv.key, Entry::new(kv, true)))
        }))
    }

    /// The UID of `kube-system` identifies a Kubernetes cluster, also after a restore.
    pub(super) fn ensure_same_cluster(&self) -> Result<(), Failure> {
        let key = format!("{}/namespaces/kube-system", self.decoder.prefix());
        let uid = |state: &KeyState| state.facts.as_ref()?.uid.clone();
        let archived = self.found.containers.iter().find(|state| *state.key == *key.as_bytes());
        let Some(archived) = archived.and_then(uid) else { return Ok(()) };
        let mut live = None;
        self.read(&KeyFilter::single(key.as_bytes()), |state| {
            live = uid(&state);
            Ok(())
        })?;
        if live == Some(archived) {
            return Ok(());
        }
        let message = format!(
            "{} does not belong to the Kubernetes cluster of this archive: the namespace \
             kube-system is missing or has another UID",
            self.live.endpoint()
        );
        Err(Failure::refused(message).remedy(
            "check --endpoints and the archive. To copy objects into another cluster, use \
             `rekindle put-back`",
        ))
    }

    /// Plans against the cluster's current state.
    pub(super) fn plan(&self) -> Result<Vec<UndoStep<'a>>, Failure> {
        self.live.refresh();
        let deleted = &self.found.keys;
        let mut cluster = ClusterState::new(self.present.clone(), self.found.resources());
        self.read(&KeyFilter::Keys(cluster.keys_to_read(deleted)), |state| {
            cluster.add(state);
            Ok(())
        })?;
        for (prefix, needs_all) in cluster.prefixes_to_sample(deleted) {
            let mut count = 0;
            self.read(&KeyFilter::prefix(&prefix), |state| {
                cluster.sample(&state);
                count += 1;
                let is_enough =
                    !needs_all && count % SAMPLE_SIZE == 1 && cluster.has_formats(deleted, &prefix);
                if is_enough { Err(Halt::Stopped) } else { Ok(()) }
            })?;
        }
        Ok(plan_undo(deleted, &cluster, self.options.include_terminating))
    }

    fn write<'s>(
        &self,
        steps: impl Iterator<Item = &'s UndoStep<'s>>,
        report: &mut Report<'_>,
    ) -> Result<(), Failure> {
        let write = |step: &UndoStep<'s>| {
            Some(KeyWrite { state: step.state, mod_revision: step.expected_revision()? })
        };
        let writes: Vec<_> = steps.filter_map(write).collect();
        write_keys(self.live, &writes, |index, is_written| {
            let outcome = if is_written { Outcome::Restored } else { Outcome::Conflict };
            report.record(&writes[index].state.key, outcome);
        })
    }

    /// Executes the plan. If Kubernetes is still deleting, what it deletes meanwhile is written too.
    pub(super) fn execute(
        &self,
        mut steps: Vec<UndoStep<'a>>,
        report: &mut Report<'_>,
    ) -> Result<(), Failure> {
        let calls = self.context.calls()?;
        let is_revival = |step: &&UndoStep<'_>| matches!(step.action, UndoAction::Revive(_));
        let is_under_way = steps.iter().any(|step| is_revival(&step));
        let stops_sweep = |step: &&UndoStep<'_>| {
            is_revival(step) && step.state.name.as_ref().is_some_and(is_container)
        };
        if steps.iter().any(|step| stops_sweep(&step)) {
            let is_urgent =
                |step: &&UndoStep<'_>| stops_sweep(step) || step.state.is_created_with_namespace();
            self.write(steps.iter().filter(is_urgent), report)?;
            self.context.info("waiting until Kubernetes stops deleting");
            for _ in 0..ROUNDS_MAX {
                calls.sleep(SWEEP_PAUSE)?;
                let earlier = std::mem::replace(&mut steps, self.plan()?);
                if count_writes(&earlier) == count_writes(&steps) {
                    break;
                }
            }
        }
        for _ in 0..if is_under_way { ROUNDS_MAX } else { 1 } {
            self.write(steps.iter(), report)?;
            if steps.iter().any(|step| step.state.name.is_some()) {
                let seconds = SETTLE_TIME.as_secs();
                self.context.info(format!(
                    "waiting {seconds} s to see whether Kubernetes keeps the objects"
                ));
                calls.sleep(SETTLE_TIME)?;
            }
            steps = self.plan()?;
            if !steps.iter().any(is_missing) {
                break;
            }
        }
        for step in &steps {
            report.record_final_state(step, is_missing(step));
        }
        Ok(())
    }
}

fn count_writes(steps: &[UndoStep<'_>]) -> (usize, usize) {
    let created = steps.iter().filter(|step| step.action == UndoAction::Create).count();
    (created, steps.iter().filter_map(UndoStep::expected_revision).count())
}

/// Whether a key is absent or terminating. Controllers may delete objects of routine kinds at any time.
fn is_missing(step: &UndoStep<'_>) -> bool {
    let may_vanish = step.state.name.as_ref().is_some_and(|name| {
        is_routine(name) && !["persistentvolumes", "replicasets"].contains(&name.resource.as_str())
    });
    let is_gone = matches!(step.action, UndoAction::Skip(UndoSkip::Terminating));
    !may_vanish && (is_gone || step.expected_revision().is_some())
}
