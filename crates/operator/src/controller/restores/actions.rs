//! Runs the actions of the state machine. Each one can be repeated.
//!
//! The temporary Secret has a fixed name, so restores in one namespace take turns: it is written or
//! deleted only while no unfinished Job of another restore mounts it.

#[cfg(test)]
mod tests;

use super::observe::Observation;
use super::{Executor, Memory, has_code};
use crate::resources::EtcdRestore;
use crate::restore::jobs::{self, JobContext};
use crate::restore::machine::{Action, FINALIZER, JobOrder, Observed};
use crate::restore::members;
use crate::restore::source::Source;
use crate::settings::RESTORE_SECRET;
use crate::typed::from_json;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Secret, ServiceAccount};
use kube::ResourceExt;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use rekindle_agent::log::Level;
use rekindle_protocol::restore_job::{SourceUse, Task};
use serde_json::json;
use std::time::Duration;

/// Time limit for writing the temporary Secret for a Job that can run without it.
const OPTIONAL_SECRET_TIMEOUT: Duration = Duration::from_secs(5);

impl Executor {
    /// Runs one action, or returns the reason why it failed.
    pub(super) async fn execute(
        &self,
        action: &Action,
        restore: &EtcdRestore,
        seen: &Observation,
        source: &Result<Source, String>,
        memory: &mut Memory,
    ) -> Result<(), String> {
        let set = seen.observed.stateful_set.as_ref();
        let name = &restore.spec.stateful_set.name;
        let (what, result) = match action {
            Action::AddFinalizer | Action::RemoveFinalizer => {
                let changed = self.set_finalizer(restore, *action == Action::AddFinalizer).await;
                // The actions that follow rely on the finalizer, so even a conflict stops them.
                return changed.map_err(|error| {
                    let reason = self.explain(&error, &self.settings.namespace);
                    format!("cannot change the finalizer: {reason}")
                });
            }
            Action::Scale(replicas) => {
                let scaled =
                    self.scale(restore, &seen.observed, *replicas, &PatchParams::default()).await;
                (format!("scale StatefulSet {name}"), scaled)
            }
            Action::CreatePod(pod) => {
                let manifest = set.and_then(|set| members::pod(set, pod));
                let manifest =
                    manifest.ok_or_else(|| format!("StatefulSet {name} has no revision yet"))?;
                let created =
                    self.api::<Pod>(restore).create(&PostParams::default(), &manifest).await;
                (format!("create pod {pod}"), ignore(409, created))
            }
            Action::DeletePod(pod) => {
                let deleted = self.api::<Pod>(restore).delete(pod, &DeleteParams::default()).await;
                (format!("delete pod {pod}"), ignore(404, deleted))
            }
            Action::CreateClaim { template, claim } => {
                let manifest = set.and_then(|set| members::claim(set, template, claim));
                let manifest = manifest.ok_or_else(|| {
                    format!("volumeClaimTemplate {template} not found in StatefulSet {name}")
                })?;
                let api = self.api::<PersistentVolumeClaim>(restore);
                let created = api.create(&PostParams::default(), &manifest).await;
                (format!("create PersistentVolumeClaim {claim}"), ignore(409, created))
            }
            Action::CreateJob(order) => {
                let source =
                    self.provide_source(&order.task, restore, seen, source, memory).await?;
                let created = async {
                    let job = self.job_manifest(restore, &seen.observed, order, source).await?;
                    self.api::<Job>(restore).create(&PostParams::default(), &job).await
                };
                (format!("create Job {}", order.name), ignore(409, created.await))
            }
            Action::DeleteJob(job) => {
                let deleted =
                    self.api::<Job>(restore).delete(job, &DeleteParams::foreground()).await;
                (format!("delete Job {job}"), ignore(404, deleted))
            }
            Action::DeleteSecret => {
                let api = self.api::<Secret>(restore);
                let deleted = match seen.secret_holder {
                    Some(_) => Ok(()),
                    None => ignore(404, api.delete(RESTORE_SECRET, &DeleteParams::default()).await),
                };
                memory.is_secret_deleted = deleted.is_ok();
                (format!("delete Secret {RESTORE_SECRET}"), deleted)
            }
        };
        let namespace = restore.target_namespace();
        result.map_err(|error| format!("cannot {what}: {}", self.explain(&error, namespace)))
    }

    async fn set_finalizer(&self, restore: &EtcdRestore, is_set: bool) -> Result<(), kube::Error> {
        let others = restore.finalizers().iter().map(String::as_str).filter(|it| *it != FINALIZER);
        let finalizers: Vec<_> = others.chain(is_set.then_some(FINALIZER)).collect();
        let version = restore.resource_version();
        let patch = json!({"metadata": {"resourceVersion": version, "finalizers": finalizers}});
        let (api, name) = (self.restores(), restore.name_any());
        api.patch(&name, &PatchParams::default(), &Patch::Merge(patch)).await.map(drop)
    }

    /// Writes the temporary Secret if the task uses it, and returns the source for its Job. Only a
    /// task that requires the source waits for it.
    async fn provide_source<'s>(
        &self,
        task: &Task,
        restore: &EtcdRestore,
        seen: &Observation,
        source: &'s Result<Source, String>,
        memory: &mut Memory,
    ) -> Result<Option<&'s Source>, String> {
        let provided = async {
            let source = source.as_ref().map_err(Clone::clone)?;
            self.write_secret(restore, seen, source, memory).await.map(|()| Some(source))
        };
        match task.source_use() {
            SourceUse::Required => provided.await,
            SourceUse::Unused => Ok(None),
            SourceUse::Optional => {
                let provided = tokio::time::timeout(OPTIONAL_SECRET_TIMEOUT, provided).await;
                let timed_out = |_| Err("the API server did not respond in time".to_owned());
                provided.unwrap_or_else(timed_out).or_else(|reason| {
                    let name = restore.name_any();
                    let text = format!(
                        "EtcdRestore {name} runs the task {task:?} without access to the backups: \
                         {reason}"
                    );
                    self.log_line(Level::Warning, text);
                    Ok(None)
                })
            }
        }
    }

    async fn write_secret(
        &self,
        restore: &EtcdRestore,
        seen: &Observation,
        source: &Source,
        memory: &mut Memory,
    ) -> Result<(), String> {
        if let Some(job) = &seen.secret_holder {
            return Err(format!("waiting for Job {job} of another restore in this namespace"));
        }
        memory.is_secret_deleted = false;
        let (api, secret) = (self.api::<Secret>(restore), jobs::secret(restore, source));
        let written = match api.create(&PostParams::default(), &secret).await {
            Err(error) if has_code(&error, 409) => {
                api.replace(RESTORE_SECRET, &PostParams::default(), &secret).await
            }
            created => created,
        };
        written.map(drop).map_err(|error| {
            let reason = self.explain(&error, restore.target_namespace());
            format!("cannot write Secret {RESTORE_SECRET}: {reason}")
        })
    }

    pub(super) async fn scale(
        &self,
        restore: &EtcdRestore,
        observed: &Observed,
        replicas: i32,
        params: &PatchParams,
    ) -> Result<(), kube::Error> {
        // The UID keeps a StatefulSet that replaced the observed one from being scaled.
        let uid = observed.stateful_set.as_ref().and_then(ResourceExt::uid);
        let patch = Patch::Merge(json!({"metadata": {"uid": uid}, "spec": {"replicas": replicas}}));
        let name = &restore.spec.stateful_set.name;
        self.api::<StatefulSet>(restore).patch_scale(name, params, &patch).await.map(drop)
    }

    pub(super) async fn job_manifest(
        &self,
        restore: &EtcdRestore,
        observed: &Observed,
        order: &JobOrder,
        source: Option<&Source>,
    ) -> Result<Job, kube::Error> {
        let account = order.target.pod_template.service_account_name.as_deref();
        let accounts = self.api::<ServiceAccount>(restore);
        let account = accounts.get_opt(account.unwrap_or("default")).await?;
        let context = JobContext {
            restore,
            stateful_set: observed.stateful_set.as_ref(),
            pods: &observed.pods,
            image: &self.settings.image,
            pull_secrets: &account.and_then(|it| it.image_pull_secrets).unwrap_or_default(),
        };
        from_json(&jobs::job(&context, order, source)).map_err(kube::Error::SerdeError)
    }
}

/// Treats the HTTP status `code` as success.
fn ignore<T>(code: u16, result: Result<T, kube::Error>) -> Result<(), kube::Error> {
    match result {
        Err(error) if !has_code(&error, code) => Err(error),
        _ => Ok(()),
    }
}
