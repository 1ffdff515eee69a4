//! `EtcdBackup` and `EtcdDrill`: on-demand requests that run once.

use super::status::Run;
use k8s_openapi::jiff::Timestamp;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Specification of an on-demand backup.
#[derive(CustomResource, KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "rekindle.dev",
    version = "v1alpha1",
    kind = "EtcdBackup",
    namespaced,
    shortname = "eb",
    category = "rekindle",
    status = "RunStatus",
    derive = "PartialEq",
    doc = "Requests one on-demand backup. Deleting this resource does not delete the backup.",
    printcolumn(name = "Configuration", type_ = "string", json_path = ".spec.configuration"),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(name = "Message", type_ = "string", json_path = ".status.message"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[x_kube(validation = ("self == oldSelf", "the spec is immutable: create a new EtcdBackup to take \
                                           another backup"))]
#[serde(rename_all = "camelCase")]
pub struct EtcdBackupSpec {
    /// Name of the EtcdBackupConfiguration to take a backup for.
    #[schemars(length(min = 1, max = 63))]
    pub configuration: String,
    /// Name of the new restore point in each archive. ARCHIVE@NAME selects it, and prune keeps it.
    #[schemars(regex(pattern = r"^[a-z][a-z0-9.-]{0,62}$"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub point_name: Option<String>,
    /// Duration for which prune keeps the named restore point, such as 30d. If omitted, it is kept
    /// until its name is removed.
    #[schemars(regex(pattern = r"^([0-9]{1,4}[smhd]){0,3}[0-9]{1,4}(\.[0-9]{1,4})?[smhd]$"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_for: Option<String>,
    /// Seconds after completion until this EtcdBackup is deleted, as for a Job. The backup itself
    /// is kept. If omitted, the resource is never deleted automatically.
    #[schemars(range(min = 0, max = 2_147_483_647))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_seconds_after_finished: Option<i64>,
}

/// Specification of an on-demand drill (test restore).
#[derive(CustomResource, KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "rekindle.dev",
    version = "v1alpha1",
    kind = "EtcdDrill",
    namespaced,
    shortname = "ed",
    category = "rekindle",
    status = "RunStatus",
    derive = "PartialEq",
    doc = "Requests one on-demand drill: a test restore from each archive. The running cluster is \
           not affected.",
    printcolumn(name = "Configuration", type_ = "string", json_path = ".spec.configuration"),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(name = "Message", type_ = "string", json_path = ".status.message"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[x_kube(validation = ("self == oldSelf", "the spec is immutable: create a new EtcdDrill to run \
                                           another drill"))]
#[serde(rename_all = "camelCase")]
pub struct EtcdDrillSpec {
    /// Name of the EtcdBackupConfiguration whose archives are tested. That configuration must have
    /// `drill` set.
    #[schemars(length(min = 1, max = 63))]
    pub configuration: String,
    /// Seconds after completion until this EtcdDrill is deleted, as for a Job. If omitted, the
    /// resource is never deleted automatically.
    #[schemars(range(min = 0, max = 2_147_483_647))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_seconds_after_finished: Option<i64>,
}

/// Progress and result of an on-demand backup or drill.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RunStatus {
    /// Current phase of the request: `Waiting`, `Running`, `Done` or `Failed`.
    #[serde(default)]
    pub phase: Phase,
    /// Result of the request, or the reason why it is still waiting.
    #[serde(default)]
    pub message: String,
    /// Time at which the last job of the request finished.
    #[schemars(with = "Option<String>", extend("format" = "date-time"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub completion_time: Option<Timestamp>,
    /// Job runs for this request, one for each agent and storage location.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub records: Vec<Run>,
}

/// Phase of an on-demand backup or drill.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// No agent has started a job yet.
    #[default]
    Waiting,
    /// At least one job has not finished.
    Running,
    /// All jobs succeeded.
    Done,
    /// At least one job failed.
    Failed,
}

impl Phase {
    /// Whether the request has finished, successfully or not.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Done | Self::Failed)
    }
}
