//! The catalogue of alerts, and the representation of a firing alert.

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use std::time::Duration;

/// Maximum interval between checks of a condition that an alert reports. It leaves time for the
/// check itself, so that an alert of [`AlertKind::State`] ends within a minute.
pub(crate) const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// What an alert reports, which determines when it ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlertKind {
    /// A present condition. The alert ends within a minute after the cause is removed, and never
    /// waits for a scheduled job.
    State,
    /// Something that has happened. The alert ends after a fixed time.
    Event,
    /// Work that did not succeed. The alert ends when any agent has done that work.
    FailedJob,
}

impl AlertKind {
    /// The kind as the reference names it.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::State => "state",
            Self::Event => "event",
            Self::FailedJob => "job",
        }
    }
}

/// Name, kind, severity and condition of every alert.
pub const ALERTS: &[(&str, AlertKind, &str, &str)] = &[
    (
        "NotFollowed",
        AlertKind::State,
        "critical",
        "Continuous backup has had no response from the cluster for a minute: the cluster is \
         unreachable, or the capture process keeps exiting.",
    ),
    (
        "ArchiveBehind",
        AlertKind::State,
        "critical",
        "An archive lags behind the cluster by `alerts.maxLag` or more. Does not fire while \
         another host writes to the archive.",
    ),
    (
        "LogGap",
        AlertKind::Event,
        "warning",
        "Revisions cannot be restored from an archive, because etcd compacted them before they \
         were backed up. Fires for one day, or until the archive has them. Pruned revisions are \
         not a gap.",
    ),
    (
        "StateDiskFailing",
        AlertKind::State,
        "critical",
        "The state directory is full, read-only or failing, or has not responded for a minute. \
         Health checks and alerts continue. Resolves when writes succeed.",
    ),
    (
        "MembersDiffer",
        AlertKind::State,
        "critical",
        "Members reported different HashKV values for the same revision. Resolves when they agree.",
    ),
    (
        "BaseContradicts",
        AlertKind::FailedJob,
        "critical",
        "A snapshot of the cluster differs from the archive's data for the same revisions. \
         Resolves when a later base backup matches the archive's data.",
    ),
    (
        "BaseFailed",
        AlertKind::FailedJob,
        "warning",
        "A base backup failed. Resolves when a base backup succeeds.",
    ),
    (
        "AnotherHistory",
        AlertKind::Event,
        "warning",
        "The cluster was restored or replaced, so a new timeline started. Fires for one day.",
    ),
    (
        "JobFailed",
        AlertKind::FailedJob,
        "critical, warning",
        "Critical: a job was refused, so a retry will not help. Warning: a scheduled run of a job \
         failed three times. Resolves when the job succeeds on any agent that shares it.",
    ),
    (
        "JobOverdue",
        AlertKind::FailedJob,
        "critical",
        "A job has not succeeded in its last `alerts.missedRuns` scheduled runs, on any agent that \
         shares it. Fires only after at least a minute without a success.",
    ),
    (
        "CertificateExpires",
        AlertKind::State,
        "critical, warning",
        "A certificate in `hostFiles` expires within `alerts.certExpiryWarning`. The alert \
         becomes critical in the last quarter of that time.",
    ),
    (
        "ConfigurationBad",
        AlertKind::State,
        "critical",
        "The changed configuration is invalid, so the agent still uses the previous configuration. \
         The agent loads the file as soon as it is valid.",
    ),
    (
        "NotGuarded",
        AlertKind::State,
        "critical",
        "The agent cannot start continuous backup and jobs for a cluster. It retries every second.",
    ),
    (
        "NoQuorum",
        AlertKind::State,
        "critical",
        "No member was available in `healthCheck.failureThreshold` consecutive checks. Resolves \
         after `healthCheck.successThreshold` consecutive successful checks.",
    ),
    (
        "MemberUnwell",
        AlertKind::State,
        "critical, warning",
        "A member had the same problem (such as Down, NotServing, NoSpace, Corrupt, Quota, Lags, \
         Certificate or Clock) in `healthCheck.failureThreshold` consecutive checks. The severity \
         depends on the problem.",
    ),
    (
        "ClusterUnwell",
        AlertKind::State,
        "critical, warning",
        "The cluster had the same problem (such as NoLeader, Hashes, Elections or Versions) in \
         `healthCheck.failureThreshold` consecutive checks. The severity depends on the problem.",
    ),
    (
        "RecoveryWanted",
        AlertKind::State,
        "critical",
        "A member or the cluster needs a repair that the agent does not perform automatically. \
         The alert gives the command to run.",
    ),
    (
        "BroughtBack",
        AlertKind::State,
        "critical, warning",
        "Critical: automatic recovery is in progress or is waiting for an administrator. Warning: \
         automatic recovery has been unavailable for 30 minutes.",
    ),
    (
        "NotChecked",
        AlertKind::State,
        "warning",
        "The agent cannot run the health check of the members.",
    ),
    ("OneDestination", AlertKind::State, "warning", "All backups are stored in one location."),
    (
        "ArchiveInCluster",
        AlertKind::State,
        "warning",
        "An archive is stored inside the cluster that it backs up, or on a member's host.",
    ),
    (
        "IdentitiesOnHost",
        AlertKind::State,
        "warning",
        "All private keys that decrypt an archive are stored on the host of an etcd member. If \
         that host is lost, the archive cannot be decrypted.",
    ),
    (
        "AtRestKeysUnsaved",
        AlertKind::State,
        "warning",
        "The Kubernetes encryption-at-rest keys are not backed up by any `hostFiles` setting.",
    ),
    (
        "Paused",
        AlertKind::State,
        "warning",
        "Scheduled jobs are paused. During the pause, job alerts neither fire nor resolve.",
    ),
];

/// An alert name from [`ALERTS`].
pub type AlertName = &'static str;

/// Deserializes an alert name from another agent. Names that only a newer version knows become
/// `Unknown`.
fn deserialize_name<'a, D: Deserializer<'a>>(deserializer: D) -> Result<AlertName, D::Error> {
    let name = String::deserialize(deserializer)?;
    Ok(ALERTS.iter().find(|(known, ..)| *known == name).map_or("Unknown", |(known, ..)| known))
}

/// An alert that is firing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Alarm {
    /// Name of the alert, such as `JobFailed`.
    #[serde(deserialize_with = "deserialize_name")]
    pub name: AlertName,
    /// Severity of the alert.
    pub severity: Severity,
    /// Name of the affected cluster. Empty if the alert is about the agent itself.
    pub cluster: String,
    /// The affected archive, job, member or file, if any.
    pub subject: String,
    /// Description of the problem.
    pub summary: String,
    /// Recommended action.
    pub remedy: String,
    /// Time when the problem started.
    pub since: Timestamp,
    /// Set for job alerts while the cluster is paused. A muted alert neither fires nor resolves.
    #[serde(skip)]
    pub muted: bool,
}

/// Severity of an alert.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "camelCase")]
pub enum Severity {
    /// Requires attention now.
    Critical,
    /// Requires attention, but not immediately.
    Warning,
}

impl Severity {
    /// The severity as used in JSON and in metric labels.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
        }
    }
}

/// Identity of an alert: its name, cluster and subject. The summary may change while the alert
/// fires.
pub type AlertKey = (AlertName, String, String);

impl Alarm {
    /// The identity of this alert.
    #[must_use]
    pub fn key(&self) -> AlertKey {
        (self.name, self.cluster.clone(), self.subject.clone())
    }
}
