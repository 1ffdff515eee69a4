//! Brings about what is desired, and tells people how it goes.
//!
//! One of several operators works at a time, the one that holds the Lease. It looks at everything anew whenever something has
//! changed, and writes only what differs; whatever fails is tried again, later each time. Agents need none of it to go on. No
//! backup is ever removed from here: not even agents are told to.

mod agents;
mod applied;
mod dashboard;
mod lease;
mod watched;
mod wishes;

pub use dashboard::Dashboard;
pub use lease::Lease;

use crate::desired::{Desired, Settings, World, desired};
use crate::fleet::Fleet;
use crate::heard::Heard;
use crate::report;
use crate::resources::{Condition, ConfigurationStatus, EtcdBackupConfiguration};
use crate::workloads::MANAGER;
use agents::Agents;
use applied::Applied;
use futures_util::{StreamExt, stream};
use k8s_openapi::jiff::Timestamp;
use kube::api::{Patch, PatchParams};
use kube::runtime::events::{Event, EventType, Recorder};
use kube::{Api, Client, Resource, ResourceExt};
use rekindle_agent::guard::{Level, Log, LogLine};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use watched::Watched;
use wishes::Wishes;

/// What changes at once is looked at once.
const GATHERS: Duration = Duration::from_millis(300);
/// And all is looked at so often, whatever was missed.
const LOOKS_EVERY: Duration = Duration::from_secs(60);
/// Of many configurations so many are told of at once, and in one look: what somebody changes meanwhile waits for it.
const TOLD_AT_ONCE: usize = 16;
const TOLD_IN_A_LOOK: usize = 32;
/// What has failed is tried again, later each time.
const AGAIN_FIRST: Duration = Duration::from_secs(1);
const AGAIN_MAX: Duration = Duration::from_secs(60);

/// Works until it is dropped: as long as this operator holds the Lease.
pub async fn work(client: Client, settings: Settings, dashboard: Option<&Dashboard>, log: Log) {
    let changed = Arc::new(Notify::new());
    let watched = Watched::begin(&client, &settings.namespace, &changed, &log);
    watched.ready().await;
    let mut controller = Controller {
        applied: Applied::new(client.clone(), &settings.namespace),
        wishes: Wishes::new(client.clone(), &settings.namespace),
        agents: Agents::new(Arc::clone(&changed)),
        recorder: Recorder::new(client.clone(), MANAGER.into()),
        told: BTreeMap::new(),
        changed: Arc::clone(&changed),
        client,
        settings,
        watched,
        dashboard,
        log,
    };
    let mut again = AGAIN_FIRST;
    loop {
        let wait = match controller.look().await {
            Ok(()) => {
                again = AGAIN_FIRST;
                LOOKS_EVERY
            }
            Err(error) => {
                controller.say(
                    Level::Warning,
                    None,
                    format!("reconciliation failed: {error}; retrying in {again:?}"),
                );
                let later = (again * 2).min(AGAIN_MAX);
                std::mem::replace(&mut again, later)
            }
        };
        // It is over or not: there is a look either way.
        let _ = tokio::time::timeout(wait, changed.notified()).await;
        tokio::time::sleep(GATHERS).await;
    }
}

/// What was last written of a configuration.
struct Told {
    status: ConfigurationStatus,
    at: Timestamp,
}

struct Controller<'a> {
    client: Client,
    settings: Settings,
    watched: Watched,
    applied: Applied,
    wishes: Wishes,
    agents: Agents,
    recorder: Recorder,
    told: BTreeMap<String, Told>,
    changed: Arc<Notify>,
    dashboard: Option<&'a Dashboard>,
    log: Log,
}

impl Controller<'_> {
    /// Looks at everything once. The first failure is told; it keeps nothing else from being done.
    async fn look(&mut self) -> Result<(), kube::Error> {
        let secrets = self.watched.secrets();
        if self.settings.begins && self.applied.is_new(&secrets) {
            self.applied.begin(&self.watched.configurations()).await?;
        }
        let access = self.applied.access(&secrets).await?;
        let world = World { configurations: self.watched.configurations(), secrets, access };
        let wanted = desired(&world, &self.settings);
        let applied = self.applied.bring_about(&wanted.objects, &self.watched).await;
        let pods = self.watched.pods();
        self.agents.follow(&pods, &world.access);
        let heard = self.agents.heard();
        if let Some(dashboard) = self.dashboard {
            let fleet = Fleet::new(&world.configurations, &wanted, &heard, Timestamp::now());
            dashboard.show(fleet, self.agents.doors(), &world.access);
        }
        let told = self.tell(&world.configurations, &wanted, &heard).await;
        let wishes = self.wishes.look(&self.watched, &wanted, &heard, &self.agents).await;
        applied.and(told).and(wishes)
    }

    /// Writes the status of every configuration of which something new is known.
    async fn tell(
        &mut self,
        configurations: &[Arc<EtcdBackupConfiguration>],
        wanted: &Desired,
        heard: &Heard,
    ) -> Result<(), kube::Error> {
        let now = Timestamp::now();
        self.told.retain(|name, _| wanted.verdicts.contains_key(name));
        let news = configurations.iter().filter_map(|configuration| {
            let name = configuration.name_any();
            let verdict = wanted.verdicts.get(&name)?;
            let (before, at) = match self.told.get(&name) {
                Some(told) => (told.status.clone(), Some(told.at)),
                None => (configuration.status.clone().unwrap_or_default(), None),
            };
            let status = report::status(configuration, before.clone(), verdict, heard, now);
            report::differs(&before, &status, at, now).then_some((configuration, before, status))
        });
        let mut news: Vec<_> = news.collect();
        let has_more = news.len() > TOLD_IN_A_LOOK;
        news.truncate(TOLD_IN_A_LOOK);
        let this = &*self;
        let written = stream::iter(news).map(|news| async move {
            let (configuration, before, status) = news;
            let written = this.write(configuration, &status).await;
            if written.is_ok() {
                this.announce(configuration, &before.conditions, &status.conditions).await;
            }
            (configuration.name_any(), status, written)
        });
        let written: Vec<_> = written.buffer_unordered(TOLD_AT_ONCE).collect().await;
        let mut result = Ok(());
        for (name, status, written) in written {
            match written {
                Ok(()) => _ = self.told.insert(name, Told { status, at: now }),
                // It was deleted meanwhile.
                Err(kube::Error::Api(answer)) if answer.code == 404 => {}
                Err(error) => result = result.and(Err(error)),
            }
        }
        // What has failed is tried again later, and the rest with it.
        if has_more && result.is_ok() {
            self.changed.notify_one();
        }
        result
    }

    async fn write(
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

    /// Tells of conditions that have changed, in the log and by events.
    async fn announce(
        &self,
        configuration: &EtcdBackupConfiguration,
        old: &[Condition],
        new: &[Condition],
    ) {
        for condition in new {
            let Condition { type_, status, reason, message, .. } = condition;
            let before = old.iter().find(|it| it.type_ == *type_);
            let is_new = before.is_none_or(|it| (&it.status, &it.reason) != (status, reason));
            if !is_new || status == "Unknown" {
                continue;
            }
            let (level, kind) = match &**status {
                "True" => (Level::Info, EventType::Normal),
                _ => (Level::Warning, EventType::Warning),
            };
            let name = configuration.name_any();
            self.say(level, Some(name), format!("Condition {type_} is {status}: {message}"));
            let event = Event {
                type_: kind,
                reason: reason.clone(),
                note: Some(format!("Condition {type_} is {status}: {message}")),
                action: type_.clone(),
                secondary: None,
            };
            // The status says it, too.
            let _ = self.recorder.publish(&event, &configuration.object_ref(&())).await;
        }
    }

    fn say(&self, level: Level, cluster: Option<String>, text: String) {
        (self.log)(LogLine { level, cluster, job: None, text });
    }
}
