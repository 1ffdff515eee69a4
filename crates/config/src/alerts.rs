//! Alert thresholds, and the receivers of alerts and heartbeats.

use crate::{Period, Secret, defaults};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;

/// The alerts that `alerts.accept` can name: those that are never critical.
pub const ACCEPTABLE_WARNINGS: &[&str] = &[
    "AnotherHistory",
    "ArchiveExpires",
    "ArchiveInCluster",
    "AtRestKeysUnsaved",
    "BaseFailed",
    "FilesDeleted",
    "HostFilesIncomplete",
    "IdentitiesOnHost",
    "LogGap",
    "MassDeletion",
    "NotChecked",
    "OneDestination",
    "Paused",
];

/// Thresholds for alerts, and accepted warnings.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "Alerts")]
pub struct Alarms {
    /// Alert if an archive lags behind the cluster by more than this duration.
    #[serde(rename = "maxLag", alias = "behind", default = "defaults::seconds::<300>")]
    pub behind: Period,
    /// Alert if a job has not succeeded for this number of scheduled runs.
    #[serde(default = "defaults::count::<2>")]
    pub missed_runs: u32,
    /// Alert if a certificate in the host files expires within this duration. The alert becomes
    /// critical in the last quarter of that time.
    #[serde(rename = "certExpiryWarning", alias = "expiry", default = "defaults::days::<28>")]
    pub expiry: Period,
    /// Interval between repeated notifications for an alert that is still firing.
    #[serde(rename = "repeatInterval", alias = "repeat", default = "defaults::days::<1>")]
    pub repeat: Period,
    /// Names of warnings that you accept, such as `OneDestination`. They do not fire, and are shown
    /// as accepted. An alert that can be critical cannot be accepted.
    #[serde(default)]
    pub accept: Vec<String>,
}

impl Alarms {
    /// Whether the warning with this name is accepted.
    pub fn accepts(&self, name: &str) -> bool {
        self.accept.iter().any(|accepted| accepted == name)
    }
}

impl Default for Alarms {
    fn default() -> Self {
        Self {
            behind: defaults::seconds::<300>(),
            missed_runs: defaults::count::<2>(),
            expiry: defaults::days::<28>(),
            repeat: defaults::days::<1>(),
            accept: Vec::new(),
        }
    }
}

/// An HTTP endpoint that receives alert notifications.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Webhook {
    /// Name of the webhook in logs, metrics and `rekindle agent test-alert`.
    pub name: Option<String>,
    /// URL that receives each notification as a POST request.
    pub url: Secret,
    /// Format of the request body.
    #[serde(default)]
    pub format: WebhookFormat,
    /// Integration key of the PagerDuty service. Required for the `pagerduty` format.
    pub routing_key: Option<Secret>,
    /// Additional HTTP headers, such as `Authorization`.
    #[serde(default)]
    pub headers: BTreeMap<String, Secret>,
}

/// The body format of an alert notification.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum WebhookFormat {
    /// One JSON object with the fields `status` (firing or resolved), `name`, `severity`,
    /// `host`, `cluster`, `subject`, `summary`, `remedy`, `since` and, if it is known, `cause`.
    #[default]
    Json,
    /// A list of alerts for Alertmanager's `/api/v2/alerts`.
    Alertmanager,
    /// A JSON object with a one-line `text` field, for Mattermost and compatible services.
    Text,
    /// A message for a Slack incoming webhook.
    Slack,
    /// An event for the PagerDuty Events API v2, at `https://events.pagerduty.com/v2/enqueue`.
    Pagerduty,
    /// An Adaptive Card for a Microsoft Teams workflow that receives webhook requests.
    Teams,
    /// A message for a Discord webhook.
    Discord,
}

impl WebhookFormat {
    /// The format as written in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            Self::Json => "json",
            Self::Alertmanager => "alertmanager",
            Self::Text => "text",
            Self::Slack => "slack",
            Self::Pagerduty => "pagerduty",
            Self::Teams => "teams",
            Self::Discord => "discord",
        }
    }
}

/// A regular request to an external monitor (dead man's switch).
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Heartbeat {
    /// URL that the agent requests with GET while every cluster can be restored as configured, and
    /// no critical alert is firing.
    pub url: Secret,
    /// Interval between heartbeat requests.
    #[serde(rename = "interval", alias = "every", default = "defaults::seconds::<60>")]
    pub every: Period,
}
