//! Asks the API server, with dry runs, whether it would admit what a restore creates.

use super::{Executor, lacks_rights};
use crate::resources::{EtcdRestore, RestorePhase};
use crate::restore::machine::{JobOrder, Observed, restore_id};
use crate::restore::source::Source;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{PatchParams, PostParams};
use rekindle_protocol::restore_job::Task;

/// One task for each kind of pod. The other Jobs differ only in their request and their claim.
const TASKS: [Task; 3] = [Task::Plan, Task::Stage(0), Task::Deactivate(0)];

impl Executor {
    /// Returns the reason why a Job, its pod or the scaling would be rejected. It asks before and
    /// after each Plan and Check Job, and while that may be the reason for a refusal.
    pub(super) async fn rejection(
        &self,
        restore: &EtcdRestore,
        observed: &Observed,
        source: &Result<Source, String>,
    ) -> Result<Option<String>, kube::Error> {
        let status = restore.status.clone().unwrap_or_default();
        let is_due = match status.phase {
            RestorePhase::Planning | RestorePhase::Checking => !observed.jobs.iter().any(|job| {
                job.outcome.is_none() && status.jobs.iter().any(|own| own.name == job.name)
            }),
            RestorePhase::Refused => status.inputs_hash.is_none(),
            _ => false,
        };
        let is_deleted = restore.metadata.deletion_timestamp.is_some();
        let (true, Ok(target), Ok(source)) = (is_due && !is_deleted, &observed.target, source)
        else {
            return Ok(None);
        };
        let dry_run = PostParams { dry_run: true, ..PostParams::default() };
        let create = async |task: Task| {
            let name = format!("rekindle-restore-{}-dry-run", restore_id(restore));
            let order = JobOrder {
                name,
                task,
                target: target.clone(),
                backup: None,
                node: None,
                deadline_seconds: 1,
            };
            let job = self.job_manifest(restore, observed, &order, Some(source)).await?;
            let job = self.api::<Job>(restore).create(&dry_run, &job).await?;
            let template = job.spec.unwrap_or_default().template;
            let mut metadata = template.metadata.unwrap_or_default();
            metadata.name = Some(order.name);
            let pod = Pod { metadata, spec: template.spec, status: None };
            self.api::<Pod>(restore).create(&dry_run, &pod).await.map(drop)
        };
        let replace =
            |member| Task::Replace { member, dry_run: true, accepts_loss: false, timeout_s: 1 };
        for task in target.replaced.map_or(TASKS.to_vec(), |member| vec![replace(member)]) {
            let remedy = "Create what is missing, or change the configuration's spec.podTemplate. To run as another user, create a new EtcdRestore with spec.overrides.user";
            if let Some(reason) = self.reason(restore, create(task).await, remedy)? {
                return Ok(Some(format!("a Job of the restore would be rejected: {reason}")));
            }
        }
        if target.replaced.is_some() {
            return Ok(None);
        }
        let scaled = self.scale(restore, observed, 0, &PatchParams::default().dry_run()).await;
        let reason = self.reason(restore, scaled, "Let the operator scale the StatefulSet")?;
        Ok(reason.map(|reason| format!("stopping etcd would be rejected: {reason}")))
    }

    /// Describes a rejection. A failure that may pass is an error, so that the step is repeated.
    fn reason(
        &self,
        restore: &EtcdRestore,
        result: Result<(), kube::Error>,
        remedy: &str,
    ) -> Result<Option<String>, kube::Error> {
        match result {
            Ok(()) => Ok(None),
            Err(error) if lacks_rights(&error) => {
                Ok(Some(self.explain(&error, restore.target_namespace())))
            }
            // An admission webhook that is down causes 500, and would also reject the real request.
            Err(kube::Error::Api(answer)) if matches!(answer.code, 400 | 403 | 422 | 500) => {
                let words: Vec<_> = answer.message.split_whitespace().collect();
                Ok(Some(format!("{}. {remedy}", words.join(" ").trim_end_matches('.'))))
            }
            Err(error) => Err(error),
        }
    }
}
