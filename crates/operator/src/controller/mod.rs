//! The reconciliation loop: applies the desired state and reports status.
//!
//! Only the operator that holds the Lease is active. After any change it reconciles everything and
//! writes only the differences. Failures are retried with backoff. Agents keep running without the
//! controller. The controller never deletes a backup, and never requests that an agent delete one.

mod agents;
mod apply;
mod cache;
mod dashboard;
mod events;
mod lease;
mod restores;
mod runs;

pub use dashboard::Dashboard;
pub use lease::Lease;

use crate::agent_status::AgentStatuses;
use crate::desired::{CurrentState, DesiredState, desired};
use crate::fleet::Fleet;
use crate::report::{self, Problems};
use crate::resources::{Condition, ConfigurationStatus, EtcdBackupConfiguration, NamedSecret};
use crate::settings::Settings;
use crate::workloads::MANAGER;
use agents::Agents;
use apply::Applier;
use cache::WatchCache;
use events::Recorder;
use futures_util::{StreamExt, stream};
use k8s_openapi::jiff::Timestamp;
use kube::api::{Patch, PatchParams};
use kube::runtime::events::{Event, EventType};
use kube::{Api, Client, Resource, ResourceExt};
use rekindle_agent::log::{Level, Log, LogLine};
use rekindle_os::backoff::Backoff;
use runs::OnDemandRequests;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::JoinSet;

/// Debounce delay, so that a burst of changes causes one reconciliation.
const DEBOUNCE_DELAY: Duration = Duration::from_millis(300);
/// Interval of the periodic reconciliation, which covers missed events.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
/// Limits on status updates: concurrent requests, and total per reconciliation. New changes wait
/// until the current reconciliation ends.
const STATUS_CONCURRENCY: usize = 16;
const STATUS_UPDATES_MAX: usize = 32;
/// Initial and maximum backoff after a failed reconciliation.
const BACKOFF_INITIAL: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// Runs the controller forever. The caller drops the future when this operator loses the Lease.
pub async fn run_controller(
    client: Client,
    settings: Settings,
    dashboard: Option<&Dashboard>,
    log: Log,
) {
    let changed = Arc::new(Notify::new());
    let watched = Arc::new(WatchCache::start(&client, &settings.namespace, &changed, &log));
    watched.wait_until_synced().await;
    // Dropping the set stops the task.
    let mut tasks = JoinSet::new();
    tasks.spawn(restores::run(client.clone(), settings.clone(), watched.clone(), log.clone()));
    let mut controller = Controller {
        applier: Applier::new(client.clone(), &settings.namespace),
        requests: OnDemandRequests::new(client.clone(), &settings.namespace),
        agents: Agents::new(Arc::clone(&changed)),
        recorder: Recorder::new(client.clone(), MANAGER.into()),
        last_written: BTreeMap::new(),
        changed: Arc::clone(&changed),
        client,
        settings,
        watched,
        dashboard,
        log,
    };
    let mut backoff = Backoff::new(BACKOFF_INITIAL, BACKOFF_MAX);
    loop {
        let wait = match controller.reconcile().await {
            Ok(()) => {
                backoff.reset();
                RESYNC_INTERVAL
            }
            Err(error) => {
                let delay = backoff.next_delay();
                controller.log_line(
                    Level::Warning,
                    None,
                    format!("reconciliation failed: {error}; retrying in {delay:?}"),
                );
                delay
            }
        };
        // Reconcile after either a change or the timeout.
        let _ = tokio::time::timeout(wait, changed.notified()).await;
        tokio::time::sleep(DEBOUNCE_DELAY).await;
    }
}

/// The status last written for a configuration, its problems, and the time of that write.
struct WrittenStatus {
    status: ConfigurationStatus,
    problems: Problems,
    at: Timestamp,
}

struct Controller<'a> {
    client: Client,
    settings: Settings,
    watched: Arc<WatchCache>,
    applier: Applier,
    requests: OnDemandRequests,
    agents: Agents,
    recorder: Recorder,
    last_written: BTreeMap<String, WrittenStatus>,
    changed: Arc<Notify>,
    dashboard: Option<&'a Dashboard>,
    log: Log,
}

impl Controller<'_> {
    /// Reconciles everything once. A failed step does not skip the later ones, and the first error
    /// is returned.
    async fn reconcile(&mut self) -> Result<(), kube::Error> {
        let configurations = self.watched.configurations();
        let references = configurations.iter().flat_map(|it| NamedSecret::all_in(&json!(it.spec)));
        self.watched.fetch_secrets(&self.client, references.collect()).await;
        let secrets = self.watched.secrets();
        if self.settings.creates_default && self.applier.is_first_start(&secrets) {
            self.applier.create_default(&configurations).await?;
        }
        let access = self.applier.ensure_access(&secrets).await?;
        let pods = self.watched.pods();
        let world = CurrentState { configurations, secrets, access };
        let mut wanted = desired(&world, &self.settings);
        let applied = self.applier.apply(&wanted.objects, &self.watched).await;
        for verdict in wanted.verdicts.values_mut() {
            verdict.rejection = verdict.workload.as_ref().and_then(|it| self.applier.rejection(it));
        }
        self.agents.sync_pollers(&pods, &world.access);
        let statuses = self.agents.statuses();
        if let Some(dashboard) = self.dashboard {
            let fleet = Fleet::new(&world.configurations, &wanted, &statuses, Timestamp::now());
            dashboard.update(fleet, self.agents.clients(), &world.access);
        }
        let told = self.update_statuses(&world.configurations, &wanted, &statuses).await;
        let wishes = self.requests.reconcile(&self.watched, &wanted, &statuses, &self.agents).await;
        applied.and(told).and(wishes)
    }

    /// Writes the status of each configuration whose status has changed.
    async fn update_statuses(
        &mut self,
        configurations: &[Arc<EtcdBackupConfiguration>],
        wanted: &DesiredState,
        statuses: &AgentStatuses,
    ) -> Result<(), kube::Error> {
        let now = Timestamp::now();
        self.last_written.retain(|name, _| wanted.verdicts.contains_key(name));
        let news = configurations.iter().filter_map(|configuration| {
            let name = configuration.name_any();
            let verdict = wanted.verdicts.get(&name)?;
            let (before, at) = match self.last_written.get(&name) {
                Some(told) => (told.status.clone(), Some(told.at)),
                None => (configuration.status.clone().unwrap_or_default(), None),
            };
            let (status, problems) =
                report::compute_status(configuration, before.clone(), verdict, statuses, now);
            report::needs_update(&before, &status, at, now).then_some((
                configuration,
                before,
                status,
                problems,
            ))
        });
        let mut news: Vec<_> = news.collect();
        let has_more = news.len() > STATUS_UPDATES_MAX;
        news.truncate(STATUS_UPDATES_MAX);
        let this = &*self;
        let written = stream::iter(news).map(|news| async move {
            let (configuration, before, status, problems) = news;
            let written = this.write_status(configuration, &status).await;
            if written.is_ok() {
                this.emit_events(configuration, &before.conditions, &status.conditions, &problems)
                    .await;
            }
            (configuration.name_any(), status, problems, written)
        });
        let written: Vec<_> = written.buffer_unordered(STATUS_CONCURRENCY).collect().await;
        let mut result = Ok(());
        for (name, status, problems, written) in written {
            match written {
                Ok(()) => {
                    _ = self.last_written.insert(name, WrittenStatus { status, problems, at: now });
                }
                // The configuration was deleted in the meantime.
                Err(kube::Error::Api(answer)) if answer.code == 404 => {}
                Err(error) => result = result.and(Err(error)),
            }
        }
        // After a failure, the remaining updates wait for the retry.
        if has_more && result.is_ok() {
            self.changed.notify_one();
        }
        result
    }

    async fn write_status(
        &self,
        configuration: &EtcdBackupConfiguration,
        status: &ConfigurationStatus,
    ) -> Result<(), kube::Error> {
        let api: Api<EtcdBackupConfiguration> =
            Api::namespaced(self.client.clone(), &self.settings.namespace);
        let patch = json!({
            "apiVersion": EtcdBackupConfiguration::api_version(&()),
            "kind": EtcdBackupConfiguration::kind(&()),
            "status": status,
        });
        let how = PatchParams::apply(MANAGER).force();
        api.patch_status(&configuration.name_any(), &how, &Patch::Apply(patch)).await.map(drop)
    }

    /// Reports changed conditions in the log and as Kubernetes events.
    async fn emit_events(
        &self,
        configuration: &EtcdBackupConfiguration,
        old: &[Condition],
        new: &[Condition],
        problems: &Problems,
    ) {
        let written = self.last_written.get(&configuration.name_any());
        let old_problems = written.map(|written| &written.problems);
        for condition in new {
            let Condition { type_, status, reason, message, .. } = condition;
            let before = old.iter().find(|it| it.type_ == *type_);
            if !report::needs_event((before, old_problems), (condition, problems)) {
                continue;
            }
            let (level, kind) = match &**status {
                "True" => (Level::Info, EventType::Normal),
                _ => (Level::Warning, EventType::Warning),
            };
            let name = configuration.name_any();
            self.log_line(level, Some(name), format!("Condition {type_} is {status}: {message}"));
            let event = Event {
                type_: kind,
                reason: reason.clone(),
                note: Some(format!("Condition {type_} is {status}: {message}")),
                action: type_.clone(),
                secondary: None,
            };
            // A lost event is harmless, because the status has the same information.
            let _ = self.recorder.publish(&event, &configuration.object_ref(&())).await;
        }
    }

    fn log_line(&self, level: Level, cluster: Option<String>, text: String) {
        (self.log)(LogLine { level, cluster, job: None, text });
    }
}
