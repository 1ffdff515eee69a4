//! Output of `drill`.

use serde::{Deserialize, Serialize};

/// Output of `drill`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DrillOutput {
    /// `OK`, `CONTRADICTS` if the restored data has an unexpected hash, or `FAILED` if another check failed.
    pub verdict: String,
    /// How thoroughly the restored data was checked.
    pub level: String,
    /// Whether etcd was started on the restored data.
    #[serde(default = "booted_by_default")]
    pub booted: bool,
    /// Path of the etcd binary that the drill used. Absent if it found none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd: Option<String>,
    /// The backup that was restored.
    pub source: String,
    /// Revision of the restored data.
    pub revision: i64,
    /// Expected HashKV at that revision.
    pub hash: u32,
    /// Revision of the recorded member hash that was compared, if any. Absent if etcd was started.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[allow(clippy::option_option, reason = "JSON distinguishes an absent key from null")]
    pub witness_revision: Option<Option<i64>>,
    /// Duration of the restore, in seconds.
    pub restore_seconds: f64,
    /// Seconds taken to start and check etcd. Absent if etcd was not started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_seconds: Option<f64>,
    /// Seconds taken to check the data offline. Absent if etcd was started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check_seconds: Option<f64>,
    /// Duration of the whole drill, in seconds.
    pub seconds: f64,
    /// Whether the restored etcd accepted a write. `None` if none was attempted.
    pub writable: Option<bool>,
    /// Result of each probe.
    pub probes: Vec<ProbeResult>,
    /// The keys with which Kubernetes has encrypted the restored values. Absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub at_rest_keys: Vec<AtRestKey>,
}

/// A key of Kubernetes' encryption at rest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AtRestKey {
    /// The provider and the key's name, as in `aescbc:key1`.
    pub name: String,
    /// Whether the archived host files decrypt a value. `None` if that was not checked.
    pub decrypts: Option<bool>,
}

/// Records without `booted` are from versions whose drills always started etcd.
fn booted_by_default() -> bool {
    true
}

/// Number of restored keys under one prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProbeResult {
    /// The key prefix.
    pub prefix: String,
    /// Minimum number of keys required.
    pub least: i64,
    /// Number of keys found.
    pub keys: i64,
}
