//! Executes the steps of each `EtcdRestore`, as [`machine::next`] decides them.
//!
//! This loop is independent of the reconciliation of backups, which therefore continues if the
//! `EtcdRestore` CRD or the rights for it are missing.

mod actions;
mod admission;
mod observe;

use super::cache::WatchCache;
use super::events::Recorder;
use crate::resources::{EtcdRestore, NamedSecret, RestorePhase, RestoreStatus};
use crate::restore::machine::{self, Step};
use crate::restore::source::{self, Source};
use crate::restore_message::RestoreMessage;
use crate::settings::{Settings, Volume};
use crate::workloads::MANAGER;
use futures_util::StreamExt;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::jiff::Timestamp;
use kube::api::{ListParams, PostParams};
use kube::runtime::WatchStreamExt;
use kube::runtime::events::{Event, EventType};
use kube::runtime::watcher::{self, watcher};
use kube::{Api, Client, Resource, ResourceExt};
use rekindle_agent::log::{Level, Log, LogLine};
use serde_json::json;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// Polling interval while a restore is active.
const ACTIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Polling interval while a restore waits for the user. StatefulSets and rights are not watched.
const WAITING_INTERVAL: Duration = Duration::from_secs(5);
/// Polling interval without any unfinished restore, which covers missed events.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// Minimum delay between two passes.
const PASS_DELAY: Duration = Duration::from_millis(100);
/// Time limit of one step, so that a request that hangs does not stop all restores.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// Executes restores forever.
pub(super) async fn run(client: Client, settings: Settings, watched: Arc<WatchCache>, log: Log) {
    let recorder = Recorder::new(client.clone(), MANAGER.into());
    let executor = Executor { client, settings, watched, recorder, log };
    let changed = Notify::new();
    let watch = async {
        let mut events =
            pin!(watcher(executor.restores(), watcher::Config::default()).default_backoff());
        while let Some(event) = events.next().await {
            // A pass reports errors, because its list fails in the same way.
            if event.is_ok() {
                changed.notify_one();
            }
        }
    };
    let execute = async {
        let (mut memories, mut is_failing) = (BTreeMap::new(), false);
        loop {
            let passed = executor.pass(&mut memories).await;
            if let (Err(error), false) = (&passed, is_failing) {
                let text = format!(
                    "cannot list EtcdRestore resources, will retry; backups are not affected: {}",
                    executor.explain(error, &executor.settings.namespace)
                );
                executor.log_line(Level::Warning, text);
            }
            is_failing = passed.is_err();
            for memory in memories.values_mut().filter(|_| is_failing) {
                memory.watched_since = None;
            }
            let retry = if memories.is_empty() { IDLE_INTERVAL } else { WAITING_INTERVAL };
            let _ = tokio::time::timeout(passed.unwrap_or(retry), changed.notified()).await;
            tokio::time::sleep(PASS_DELAY).await;
        }
    };
    tokio::join!(watch, execute);
}

/// What the executor remembers about one restore. Losing it only causes repeated requests.
#[derive(Default)]
struct Memory {
    /// Whether the temporary Secret is known to hold nothing of this restore. The operator may not
    /// read Secrets in other namespaces.
    is_secret_deleted: bool,
    /// The reason why an action of the last step failed.
    obstacle: Option<String>,
    /// The time since which every step could read the restore's objects.
    watched_since: Option<Timestamp>,
    /// The last error that was logged.
    logged: Option<String>,
    /// The resource version at which a finished restore had nothing left to do.
    settled_version: Option<String>,
}

struct Executor {
    client: Client,
    settings: Settings,
    watched: Arc<WatchCache>,
    recorder: Recorder,
    log: Log,
}

impl Executor {
    /// Runs one step of each restore, and returns the time until the next pass. `memories` is
    /// indexed by UID.
    async fn pass(&self, memories: &mut BTreeMap<String, Memory>) -> Result<Duration, kube::Error> {
        let mut restores = self.restores().list(&ListParams::default()).await?.items;
        memories.retain(|uid, _| restores.iter().any(|it| it.metadata.uid.as_ref() == Some(uid)));
        let mut wait = IDLE_INTERVAL;
        for index in 0..restores.len() {
            let mut restore = restores[index].clone();
            let memory = memories.entry(restore.uid().unwrap_or_default()).or_default();
            if memory.settled_version == restore.metadata.resource_version {
                continue;
            }
            let step = self.step(&mut restore, &restores, memory);
            let (is_stored, error) = match tokio::time::timeout(STEP_TIMEOUT, step).await {
                Ok(Ok(())) => (true, memory.obstacle.clone()),
                // The restore was changed or deleted in the meantime.
                Ok(Err(error)) if has_code(&error, 409) || has_code(&error, 404) => (false, None),
                Ok(Err(error)) => (false, Some(self.explain(&error, &self.settings.namespace))),
                Err(_) => (false, Some("the API server did not respond in time".to_owned())),
            };
            if let Some(error) = error.as_ref().filter(|_| error != memory.logged) {
                let text =
                    format!("EtcdRestore {} is blocked, will retry: {error}", restore.name_any());
                self.log_line(Level::Warning, text);
            }
            if !is_stored && error.is_some() {
                memory.watched_since = None;
            }
            memory.logged = error;
            wait = wait.min(poll_interval(&restore));
            // The status may have been stored without a response. Restores of one StatefulSet
            // exclude each other by their status, so the next one must see it.
            match is_stored {
                true => restores[index] = restore,
                false => {
                    let listed = self.restores().list(&ListParams::default()).await?.items;
                    if let Some(found) = listed.into_iter().find(|it| it.uid() == restore.uid()) {
                        restores[index] = found;
                    }
                }
            }
        }
        Ok(wait)
    }

    /// Observes, stores the next status in the API server and in `restore`, and runs the actions.
    async fn step(
        &self,
        restore: &mut EtcdRestore,
        restores: &[EtcdRestore],
        memory: &mut Memory,
    ) -> Result<(), kube::Error> {
        let before = restore.status.clone();
        if let Some(status) = &mut restore.status {
            status.message = RestoreMessage::parse(&status.message).state.to_owned();
        }
        let source = self.source(restore).await;
        let mut seen = self.observe(restore, restores, &source).await?;
        seen.observed.rejection = self.rejection(restore, &seen.observed, &source).await?;
        let observed = &mut seen.observed;
        let is_allowed = observed.forbidden.is_none();
        // Waiting for the Job of another restore does not count, because that Job has a deadline.
        let is_queued = seen.secret_holder.is_some() && memory.obstacle.is_some();
        observed.watched_since =
            memory.watched_since.filter(|_| !is_queued).unwrap_or(observed.now);
        memory.watched_since = is_allowed.then_some(observed.watched_since);
        observed.obstacle = memory.obstacle.clone().or(seen.obstacle.clone());
        observed.has_secret = !memory.is_secret_deleted && is_allowed;
        let Step { mut status, actions } = machine::next(restore, observed);
        let is_same_phase = before.as_ref().is_some_and(|before| before.phase == status.phase);
        let obstacle = memory.obstacle.as_ref().filter(|_| !actions.is_empty() && is_same_phase);
        if let Some(obstacle) = obstacle.or(seen.obstacle.as_ref()) {
            status.message =
                RestoreMessage { state: &status.message, obstacle: Some(obstacle) }.to_string();
            status.conditions.iter_mut().for_each(|it| it.message.clone_from(&status.message));
        }
        let is_idle = actions.is_empty() && observed.jobs.iter().all(|job| job.outcome.is_some());
        let version = restore.resource_version();
        if before.as_ref() != Some(&status) {
            restore.status = Some(status.clone());
            // The update fails unless the resource version is still the one that was read.
            let (api, name) = (self.restores(), restore.name_any());
            *restore = api.replace_status(&name, &PostParams::default(), &*restore).await?;
            if !is_same_phase {
                self.report_phase(restore, &status).await;
            }
        }
        if is_idle && status.phase.is_final() && restore.meta().deletion_timestamp.is_none() {
            memory.settled_version = version;
        }
        memory.obstacle = None;
        for action in &actions {
            if let Err(obstacle) = self.execute(action, restore, &seen, &source, memory).await {
                memory.obstacle = Some(obstacle);
                break;
            }
        }
        Ok(())
    }

    async fn source(&self, restore: &EtcdRestore) -> Result<Source, String> {
        let configurations = self.watched.configurations();
        let name = restore.spec.configuration();
        let configuration = configurations.iter().find(|it| it.name_any() == name);
        let specs = json!([restore.spec, configuration.map(|it| &it.spec)]);
        self.watched.fetch_secrets(&self.client, NamedSecret::all_in(&specs)).await;
        source::resolve(&restore.spec, configuration.map(|it| &**it), &self.watched.secrets())
    }

    /// Reports a new phase in the log and as a Kubernetes event.
    async fn report_phase(&self, restore: &EtcdRestore, status: &RestoreStatus) {
        use RestorePhase::{Failed, Refused, RolledBack, RollingBack};
        let RestoreStatus { phase, message, .. } = status;
        let (level, type_) = match phase {
            Refused | RollingBack | RolledBack | Failed => (Level::Warning, EventType::Warning),
            _ => (Level::Info, EventType::Normal),
        };
        self.log_line(level, format!("EtcdRestore {} is {phase:?}: {message}", restore.name_any()));
        let (reason, action) = (format!("{phase:?}"), "Restore".to_owned());
        let event = Event { type_, reason, note: Some(message.clone()), action, secondary: None };
        // A lost event is harmless, because the status has the same information.
        let _ = self.recorder.publish(&event, &restore.object_ref(&())).await;
    }

    /// Describes the failure of a request in `namespace`, with the remedy if rights are missing.
    fn explain(&self, error: &kube::Error, namespace: &str) -> String {
        match error {
            kube::Error::Api(answer) if lacks_rights(error) => {
                format!("{} ({})", missing_rights(&self.settings, namespace), answer.message)
            }
            kube::Error::Api(answer) => answer.message.clone(),
            _ => error.to_string(),
        }
    }

    fn restores(&self) -> Api<EtcdRestore> {
        Api::namespaced(self.client.clone(), &self.settings.namespace)
    }

    /// Returns the API of a kind in the StatefulSet's namespace.
    fn api<K>(&self, restore: &EtcdRestore) -> Api<K>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
    {
        Api::namespaced(self.client.clone(), restore.target_namespace())
    }

    fn log_line(&self, level: Level, text: String) {
        (self.log)(LogLine { level, cluster: None, job: None, text });
    }
}

fn poll_interval(restore: &EtcdRestore) -> Duration {
    let phase = restore.status.as_ref().map(|status| status.phase).unwrap_or_default();
    let is_waiting = matches!(phase, RestorePhase::AwaitingConfirmation | RestorePhase::Refused);
    match is_waiting && restore.metadata.deletion_timestamp.is_none() {
        true => WAITING_INTERVAL,
        false => ACTIVE_INTERVAL,
    }
}

fn has_code(error: &kube::Error, code: u16) -> bool {
    matches!(error, kube::Error::Api(answer) if answer.code == code)
}

/// Whether the operator's Role forbids a request. Quotas and admission controllers also respond with
/// 403, in other words.
fn lacks_rights(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(it) if it.code == 403 && it.message.contains("\" cannot "))
}

/// Returns the refusal for a namespace without rights. Its command keeps the operator's settings.
fn missing_rights(settings: &Settings, namespace: &str) -> String {
    let mut flags =
        vec![format!("--namespace {}", settings.namespace), format!("--image {}", settings.image)];
    if settings.creates_default {
        flags.push("--first-configuration".to_owned());
    }
    if let Some(Volume { size, class }) = &settings.volume {
        flags.push(format!("--agent-volume {size}"));
        flags.extend(class.iter().map(|class| format!("--agent-storage-class {class}")));
    }
    let helm = match namespace == settings.namespace {
        true => "upgrade the Helm release".to_owned(),
        false => {
            flags.push(format!("--restore-namespace {namespace}"));
            format!("add {namespace} to the Helm chart's restoreNamespaces")
        }
    };
    format!(
        "permission denied: the operator may not restore in namespace {namespace}. Run `rekindle \
         operator manifests {} | kubectl apply --server-side -f -`, or {helm}",
        flags.join(" ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remedy_for_missing_rights_keeps_the_settings() {
        let settings = Settings {
            namespace: "backup".to_owned(),
            image: "rekindle:1".to_owned(),
            creates_default: false,
            volume: Some(Volume { size: "1Gi".to_owned(), class: None }),
        };
        let flags = "--namespace backup --image rekindle:1 --agent-volume 1Gi";
        let other = missing_rights(&settings, "db");
        assert!(other.contains(&format!("{flags} --restore-namespace db | kubectl")), "{other}");
        assert!(missing_rights(&settings, "backup").contains(&format!("{flags} | kubectl")));
    }
}
