//! Writes the objects of a plan through the Kubernetes API.

use super::api::{KubeClient, WriteOutcome};
use super::format_object_key;
use super::report::{Outcome, Report};
use crate::runtime::error::Failure;
use crate::runtime::text::count;
use rekindle_browse::{ObjectAction, ObjectRestore, ObjectStep, managers_patch};
use rekindle_k8s::{Object, ObjectKey};
use rekindle_protocol::exit::Code;
use std::collections::BTreeMap;

/// Maximum number of times that an object is read again, because another client wrote other fields.
const REREADS_MAX: usize = 5;

/// State of a plan's execution.
pub(super) struct PlanExecutor<'a> {
    api: KubeClient,
    request: ObjectRestore<'a>,
    current: BTreeMap<ObjectKey, Object>,
    written: usize,
    /// The objects that were not written, each with the reason.
    skipped: Vec<String>,
}

impl<'a> PlanExecutor<'a> {
    pub(super) fn new(
        api: KubeClient,
        request: ObjectRestore<'a>,
        current: BTreeMap<ObjectKey, Object>,
    ) -> Self {
        Self { api, request, current, written: 0, skipped: Vec::new() }
    }

    pub(super) fn execute(
        mut self,
        report: &mut Report<'_>,
        steps: &[ObjectStep],
        todo: usize,
    ) -> Result<(), Failure> {
        let todo = count(todo, "object");
        for (index, step) in steps.iter().enumerate() {
            let written = self.write(step).map_err(|failure| {
                let progress_note = format!(
                    "restored {} of {todo}; run the command again to restore the rest",
                    self.written
                );
                match failure.code {
                    Code::Interrupted => {
                        Failure::new(Code::Interrupted, format!("interrupted: {progress_note}"))
                    }
                    _ => failure.append(&progress_note),
                }
            })?;
            let name = format_object_key(&step.key);
            match written {
                None => {}
                Some(WriteOutcome::Done(object)) => {
                    report.record(index, Outcome::Restored);
                    self.written += 1;
                    self.current.insert(step.key.clone(), object);
                }
                Some(WriteOutcome::Conflict) => {
                    report.record(index, Outcome::Conflict);
                    self.skipped.push(format!(
                        "{name}: modified in the cluster after the plan was created"
                    ));
                }
                Some(WriteOutcome::Rejected(message)) => {
                    report.record(index, Outcome::Rejected);
                    self.skipped.push(format!("{name}: {message}"));
                }
            }
        }
        report.context.info(format!("restored {} of {todo}", self.written));
        if self.skipped.is_empty() {
            return Ok(());
        }
        let what = format!("these objects were not restored:\n  {}", self.skipped.join("\n  "));
        let has = |outcome, is_immutable| {
            report
                .items
                .iter()
                .any(|it| it.outcome == Some(outcome) && it.is_immutable == is_immutable)
        };
        let remedy = if has(Outcome::Rejected, true) {
            "no update can change an immutable field. The plan above shows whether and how to replace each such object"
        } else if has(Outcome::Rejected, false) {
            "remove the cause that the API server names, and then run the command again"
        } else {
            "run the command again to create a new plan for the remaining objects"
        };
        Err(Failure::new(Code::Failed, what).remedy(remedy))
    }

    fn write(&self, step: &ObjectStep) -> Result<Option<WriteOutcome>, Failure> {
        let (key, version) = (&step.key, &step.object.api_version);
        let uid =
            |(key, object): (&ObjectKey, &Object)| Some((key.clone(), object.uid()?.to_owned()));
        let uids = self.current.iter().filter_map(uid).collect();
        let live = self.current.get(key);
        let written = match (&step.action, live) {
            (ObjectAction::Create, _) => {
                self.api.create(key, version, &self.request.with_owner_uids(step, &uids))?
            }
            (ObjectAction::Update(_), Some(live)) => {
                let mut written =
                    self.api.patch(key, version, &self.request.patch(step, live, &uids))?;
                // Controllers write the status all the time. The plan holds if the same fields change.
                for _ in 0..REREADS_MAX {
                    if step.conflicts.is_none() || !matches!(written, WriteOutcome::Conflict) {
                        break;
                    }
                    let Some(live) = self.api.get(key, version)? else { break };
                    let again = self.request.revert_step(key, Some(&live));
                    let Some(again) = again.filter(|again| again.action == step.action) else {
                        break;
                    };
                    written =
                        self.api.patch(key, version, &self.request.patch(&again, &live, &uids))?;
                }
                written
            }
            (ObjectAction::RestoreManagers, Some(live)) => WriteOutcome::Done(live.clone()),
            _ => return Ok(None),
        };
        // The write made Rekindle the manager of every field, which would cause conflicts in
        // `kubectl apply`.
        let managers = match &written {
            WriteOutcome::Done(object) => managers_patch(step, object),
            _ => None,
        };
        let Some(managers) = managers else { return Ok(Some(written)) };
        match self.api.patch(key, version, &managers)? {
            // A controller modified the object first, but the object is restored.
            WriteOutcome::Conflict => Ok(Some(written)),
            finished => Ok(Some(finished)),
        }
    }
}
