//! The file that lists the open alerts of each webhook, so that the agent can resolve them after a
//! restart.

use super::format::host_name;
use crate::jobs::records;
use crate::state::alert::Alarm;
use jiff::Timestamp;
use rekindle_archive::Store;
use rekindle_config::Config;
use rekindle_os::fs::{Durability, write_atomic};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::PathBuf;

/// The alerts that one webhook may consider to be firing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OpenAlerts {
    /// Name of the webhook.
    pub receiver: String,
    /// Hash of the webhook's format, URL and routing key.
    pub destination: String,
    pub alerts: Vec<Alarm>,
    /// The host names under which the alerts may be open. The first is used until all alerts have
    /// ended, even if the host is renamed. There are several only if the file did not have any.
    #[serde(default)]
    pub hosts: Vec<String>,
}

/// The file in the state directory.
pub(super) struct SavedAlerts {
    path: PathBuf,
    /// The contents of the file.
    webhooks: Vec<OpenAlerts>,
    is_failing: bool,
    /// Whether the file has been written since it was read.
    is_written: bool,
}

impl SavedAlerts {
    /// Reads the file. A missing or corrupt file must not prevent alerting, so it counts as empty.
    pub(super) fn load(config: &Config) -> Self {
        let path = config.state.join("open-alerts.json");
        let bytes = std::fs::read(&path).unwrap_or_default();
        let mut webhooks: Vec<OpenAlerts> = serde_json::from_slice(&bytes).unwrap_or_default();
        for webhook in webhooks.iter_mut().filter(|webhook| webhook.hosts.is_empty()) {
            webhook.hosts = earlier_host_names(config);
        }
        Self { path, webhooks, is_failing: false, is_written: false }
    }

    /// The open alerts of a webhook. One with the same name may be the same receiver with a new
    /// secret in its URL.
    pub(super) fn find(&self, destination: &str, name: &str) -> Option<&OpenAlerts> {
        let same = self.webhooks.iter().find(|saved| saved.destination == destination);
        same.or_else(|| self.webhooks.iter().find(|saved| saved.receiver == name))
    }

    /// Writes the file if it has changed. Returns a warning for the first of consecutive failures.
    pub(super) fn save(&mut self, webhooks: Vec<OpenAlerts>) -> Option<String> {
        if webhooks == self.webhooks && (self.is_written || webhooks.is_empty()) {
            return None;
        }
        let json = serde_json::to_vec(&webhooks).map_err(io::Error::from);
        let result =
            json.and_then(|json| write_atomic(&self.path, json, 0o600, Durability::Cached));
        let was_failing = std::mem::replace(&mut self.is_failing, result.is_err());
        let Err(cause) = result else {
            self.webhooks = webhooks;
            self.is_written = true;
            return None;
        };
        let path = self.path.display();
        (!was_failing).then(|| format!("cannot save the open alerts to {path}: {cause}"))
    }
}

/// The host names in this agent's latest job runs, newest first, and then the current name. Earlier
/// versions saved no host name with their open alerts.
fn earlier_host_names(config: &Config) -> Vec<String> {
    let mut runs = Vec::new();
    for cluster in &config.clusters {
        let Ok(store) = Store::directory(&config.state_dir_of(cluster)) else { continue };
        let latest = records::latest_per_job(&store, &cluster.name, Timestamp::UNIX_EPOCH);
        runs.extend(latest.unwrap_or_default());
    }
    runs.sort_by_key(|run| std::cmp::Reverse(run.ended));
    let mut names = Vec::new();
    for name in runs.into_iter().map(|run| run.host).chain([host_name()]) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}
