//! The file that lists the open alerts of each webhook, so that the agent can resolve them after a
//! restart.

use crate::state::alert::Alarm;
use rekindle_os::fs::{Durability, write_atomic};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};

/// The alerts that one webhook may consider to be firing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OpenAlerts {
    /// Name of the webhook.
    pub receiver: String,
    /// Hash of the webhook's format, URL and routing key.
    pub destination: String,
    pub alerts: Vec<Alarm>,
}

/// The file in the state directory.
pub(super) struct SavedAlerts {
    path: PathBuf,
    /// The contents of the file.
    pub webhooks: Vec<OpenAlerts>,
    is_failing: bool,
}

impl SavedAlerts {
    /// Reads the file. A missing or corrupt file must not prevent alerting, so it counts as empty.
    pub(super) fn load(state_dir: &Path) -> Self {
        let path = state_dir.join("open-alerts.json");
        let bytes = std::fs::read(&path).unwrap_or_default();
        let webhooks = serde_json::from_slice(&bytes).unwrap_or_default();
        Self { path, webhooks, is_failing: false }
    }

    /// Writes the file if it has changed. Returns a warning for the first of consecutive failures.
    pub(super) fn save(&mut self, webhooks: Vec<OpenAlerts>) -> Option<String> {
        if webhooks == self.webhooks {
            return None;
        }
        let json = serde_json::to_vec(&webhooks).map_err(io::Error::from);
        let result =
            json.and_then(|json| write_atomic(&self.path, json, 0o600, Durability::Cached));
        let was_failing = std::mem::replace(&mut self.is_failing, result.is_err());
        let Err(cause) = result else {
            self.webhooks = webhooks;
            return None;
        };
        let path = self.path.display();
        (!was_failing).then(|| format!("cannot save the open alerts to {path}: {cause}"))
    }
}
