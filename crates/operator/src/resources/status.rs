//! The status of an `EtcdBackupConfiguration`.

use k8s_openapi::jiff::Timestamp;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Observed state of the configuration, written by the operator. Backups do not depend on this
/// status.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ConfigurationStatus {
    /// The `metadata.generation` of the configuration that this status describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Name of the DaemonSet or Deployment whose agents run this configuration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub agents: Option<String>,
    /// Conditions of the configuration: `Ready`, `RemoteReachable`, `Capturing` (continuous backup
    /// is running), `Proven` (the archives were verified) and `Drilled` (a test restore succeeded).
    /// If a condition is False, its message explains what to do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".to_owned()]))]
    pub conditions: Vec<Condition>,
    /// Time of the last successful backup to any storage location.
    #[schemars(with = "Option<String>", extend("format" = "date-time"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_success: Option<Timestamp>,
    /// Time range of the available restore points.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore_points: Option<RestorePoints>,
    /// URLs of the archives in object storage that have had a backup. If one of them goes missing,
    /// the agents do not create it again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub archives: Vec<String>,
    /// Estimated restore time in seconds, as measured by the last drill.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub estimated_restore_seconds: Option<i64>,
    /// Recent job runs, newest first. `rekindle records` shows the full history.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub records: Vec<Run>,
}

/// Time range of the available restore points.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestorePoints {
    /// Time of the oldest restore point in any archive.
    #[schemars(with = "Option<String>", extend("format" = "date-time"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oldest: Option<Timestamp>,
    /// Time of the newest restore point in any storage location. Updated every 2 minutes.
    #[schemars(with = "Option<String>", extend("format" = "date-time"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub newest: Option<Timestamp>,
}

/// One aspect of the configuration's current state.
#[derive(JsonSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Condition {
    /// Type of the condition, such as `Ready`.
    #[serde(rename = "type")]
    pub type_: String,
    /// Status of the condition: `True`, `False` or `Unknown`.
    pub status: String,
    /// Machine-readable reason for the condition's status, in CamelCase.
    pub reason: String,
    /// Human-readable explanation of the condition's status. After a failure, it includes the
    /// recommended action.
    #[serde(default)]
    pub message: String,
    /// Time at which the condition's status last changed.
    #[schemars(with = "String", extend("format" = "date-time"))]
    pub last_transition_time: Timestamp,
    /// The `metadata.generation` of the configuration that this condition describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
}

/// One run of a job on one agent.
#[derive(JsonSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Run {
    /// Time at which the job started.
    #[schemars(with = "String", extend("format" = "date-time"))]
    pub backup_timestamp: Timestamp,
    /// Name of the job, such as `snapshot-local`, `base` or `drill-s3`.
    pub job: String,
    /// Result of the job: `Done`, `Failed`, `Refused` (by a safety check), `Away` (etcd or the
    /// storage was unreachable) or `Interrupted`.
    pub result: String,
    /// Reason why the job did not succeed, and the recommended action.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// File name of the snapshot that the job saved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file_name: Option<String>,
    /// The etcd revision that the job saved or restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<i64>,
    /// Number of bytes that the job wrote.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<i64>,
    /// Name of the node or pod on which the job ran.
    pub node: String,
}
