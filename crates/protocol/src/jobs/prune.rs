//! Output of `archive prune` and `prune-snapshots`.

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Output of `archive prune --dry-run`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "PrunePlan", !default)]
pub struct PrunePlanOutput {
    /// Number of restore points to delete.
    pub removed: usize,
    /// Number of unused objects to mark for deletion.
    pub marked: usize,
    /// Number of marked objects to delete.
    pub collected: usize,
    /// Number of unfinished uploads to delete.
    pub unfinished: usize,
    /// Number of host file backups to delete.
    pub host_files: usize,
    /// Size of the objects to mark, in bytes.
    pub marked_bytes: u64,
    /// Size of the marked objects to delete, in bytes.
    pub collected_bytes: u64,
    /// The decision for every restore point.
    pub restore_points: Vec<RestorePointDecision>,
    /// First and last revision of each change log range to delete.
    pub log_going: Vec<[i64; 2]>,
}

/// Output of `archive prune`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PruneOutput {
    /// Number of restore points deleted.
    pub removed: usize,
    /// Number of unused objects marked for deletion.
    pub marked: usize,
    /// Number of marked objects deleted.
    pub collected: usize,
    /// Size of the marked objects deleted, in bytes.
    pub collected_bytes: u64,
    /// Number of unfinished uploads deleted.
    pub unfinished: usize,
    /// The decision for every restore point.
    pub restore_points: Vec<RestorePointDecision>,
    /// Objects that the storage backend refused to delete. Includes at most 100 retained objects.
    pub held: Vec<UndeletedObject>,
    /// Number of objects that a retention policy or hold still protects.
    pub retained: usize,
}

/// Whether a prune keeps or deletes one restore point.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "Fate", !default)]
pub struct RestorePointDecision {
    /// Name of the base backup's object.
    pub object: String,
    /// Time of the restore point, in RFC 3339 format.
    #[schemars(with = "Timestamp")]
    pub time: String,
    /// Revision of the restore point.
    pub revision: i64,
    /// Whether the restore point is kept.
    pub stays: bool,
    /// The retention rule that decided.
    pub reason: String,
}

/// An object that the storage backend refused to delete.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UndeletedObject {
    /// Name of the object.
    pub object: String,
    /// The backend's error.
    pub reason: String,
}

/// Output of `prune-snapshots`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PruneSnapshotsOutput {
    /// Number of snapshots to delete.
    pub removed: usize,
    /// Size of those snapshots, in bytes.
    pub removed_bytes: u64,
    /// Number of snapshots kept.
    pub kept: usize,
    /// The decision for every snapshot.
    pub snapshots: Vec<SnapshotDecision>,
    /// Number of abandoned partial files to delete.
    pub left_files: usize,
    /// Size of those files, in bytes.
    pub left_bytes: u64,
    /// Names of those files.
    pub left: Vec<String>,
    /// Number of files that could not be deleted. Absent in a dry run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held: Option<usize>,
}

/// Whether a prune keeps or deletes one snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SnapshotDecision {
    /// Name of the snapshot.
    pub name: String,
    /// Time of the snapshot, in RFC 3339 format.
    pub time: String,
    /// Size of the snapshot, in bytes.
    pub bytes: u64,
    /// Whether the snapshot is kept.
    pub stays: bool,
    /// The retention rule that decided.
    pub reason: String,
}
