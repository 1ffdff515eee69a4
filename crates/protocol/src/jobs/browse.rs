//! Output of `keys`, `history` and `diff`, which the agent's API passes on.
//!
//! The names of these types are the schema names of the OpenAPI document.

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Number and size of the keys under a prefix and under each of its direct sub-prefixes.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Prefixes {
    /// Revision of the inspected restore point.
    pub revision: i64,
    /// Number of keys with the requested prefix.
    pub keys: u64,
    /// Total size of their keys and values, in bytes.
    pub bytes: u64,
    /// Number of retained key versions. Absent for a running cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub versions: Option<u64>,
    /// Total size of the retained key versions, in bytes. Absent for a running cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version_bytes: Option<u64>,
    /// The requested prefix and its sub-prefixes, largest first.
    pub levels: Vec<Prefix>,
}

/// Totals for one key prefix that ends with a slash.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Prefix {
    /// The key prefix.
    pub prefix: String,
    /// Number of levels below the requested prefix; 0 for the requested prefix itself.
    pub depth: usize,
    /// Number of keys with this prefix.
    pub keys: u64,
    /// Total size of the keys and values with this prefix, in bytes.
    pub bytes: u64,
    /// Number of retained key versions. Absent for a running cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub versions: Option<u64>,
    /// Total size of the retained key versions, in bytes. Absent for a running cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version_bytes: Option<u64>,
}

/// A list of keys in etcdctl's JSON format, without values.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Keys {
    /// The listed keys.
    pub kvs: Vec<Key>,
    /// Whether more keys exist that were omitted because of `limit`.
    pub more: bool,
    /// Number of listed keys.
    pub count: usize,
    /// The state that was listed.
    pub header: KeysHeader,
}

/// The state of a keyspace.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct KeysHeader {
    /// Revision of the keyspace.
    pub revision: i64,
}

/// Metadata of one key.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Key {
    /// The key, in base64.
    pub key: String,
    /// Revision at which the key was created.
    pub create_revision: i64,
    /// Revision of the key's last modification.
    pub mod_revision: i64,
    /// Number of writes to the key since it was created.
    pub version: i64,
    /// ID of the key's lease, or 0.
    pub lease: i64,
    /// Size of the key and its value, in bytes.
    pub bytes: u64,
}

/// Change history of one key.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct History {
    /// The etcd key.
    pub key: String,
    /// Versions of the key, oldest first.
    pub versions: Vec<Version>,
    /// What the history does not cover.
    #[serde(flatten)]
    pub coverage: Coverage,
}

/// The parts of an archive that a history does not cover.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Coverage {
    /// Revisions that were not captured, or were pruned.
    pub gaps: Vec<MissingRevisions>,
    /// The source arguments that select the archive's other histories, newest first.
    pub other_histories: Vec<String>,
}

/// A range of revisions that an archive lacks.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct MissingRevisions {
    /// First missing revision.
    pub first: i64,
    /// Last missing revision.
    pub last: i64,
}

/// One version of a key.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Version {
    /// Revision at which the version was written.
    pub revision: i64,
    /// Time at which the version was written, if known.
    #[schemars(with = "Option<Timestamp>")]
    pub time: Option<String>,
    /// Accuracy of `time`: `seen` (observed), `is_time_estimated` (estimated), `notAfter` (upper bound) or
    /// `unknown`.
    pub time_is: String,
    /// Whether this version is a deletion.
    pub deleted: bool,
    /// Revision at which the key was created. Absent for a deletion, like all following fields.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub create_revision: Option<i64>,
    /// Number of writes to the key since it was created.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<i64>,
    /// Size of the key and its value, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// ID of the key's lease, or 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<i64>,
    /// Fields that changed since the previous version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changes: Option<Vec<Change>>,
}

impl Version {
    /// The time at which the version was written, if known.
    pub fn timestamp(&self) -> Option<Timestamp> {
        self.time.as_deref()?.parse().ok()
    }
}

/// A changed field of a value.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Change {
    /// Path of the field. Empty if the change applies to the entire value.
    pub field: String,
    /// Value before the change.
    pub before: Option<Value>,
    /// Value after the change.
    pub after: Option<Value>,
}

/// What was created, changed and deleted in a period. It has no values.
#[derive(Debug, Serialize, Deserialize)]
pub struct PeriodChanges {
    /// The writes that are not routine, oldest first.
    pub changes: Vec<PeriodChange>,
    /// The same writes, with similar ones combined.
    pub groups: Vec<ChangeGroup>,
    /// The number of routine writes of each kind.
    pub routine: std::collections::BTreeMap<String, u64>,
    /// Revisions of the period that were not captured, or were pruned.
    pub gaps: Vec<MissingRevisions>,
    /// The words of each command that reverts a part of the changes.
    pub commands: Vec<Vec<String>>,
}

/// One write of a period.
#[derive(Debug, Serialize, Deserialize)]
pub struct PeriodChange {
    /// Revision of the write.
    pub revision: i64,
    /// Time of the write.
    pub time: String,
    /// The etcd key.
    pub key: String,
    /// The object as kubectl names it, or else the key.
    pub name: String,
    /// `created`, `changed` or `deleted`.
    pub action: String,
    /// The field managers of the write.
    pub managers: Vec<String>,
    /// The paths of the changed fields.
    pub fields: Vec<String>,
}

/// Writes that did the same to one kind of key at about the same time. Its texts are for people.
#[derive(Debug, Serialize, Deserialize)]
pub struct ChangeGroup {
    /// Time of the first write.
    pub time: String,
    /// Time of the last write.
    pub until: String,
    /// Number of writes.
    pub writes: usize,
    /// What the writes did.
    pub action: String,
    /// Some names of the objects or keys.
    pub names: String,
    /// The field managers. Empty if they are unknown.
    pub managers: String,
    /// Some paths of the changed fields.
    pub fields: String,
}

/// Differences between two restore points.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Differences {
    /// Revisions of the two restore points.
    pub revisions: [i64; 2],
    /// Totals of all keys.
    pub total: Totals,
    /// Totals per Kubernetes resource and namespace, and per prefix for other keys.
    pub sums: Vec<Sum>,
    /// All keys that differ.
    pub keys: Vec<Difference>,
}

/// Number and size of differing keys.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Totals {
    /// Number of keys created.
    pub added: u64,
    /// Number of keys deleted.
    pub removed: u64,
    /// Number of keys modified.
    pub changed: u64,
    /// Size of the values at the first restore point, in bytes, if known.
    pub bytes_before: Option<u64>,
    /// Size of the values at the second restore point, in bytes, if known.
    pub bytes_after: Option<u64>,
}

/// Number of differing keys for one Kubernetes resource and namespace, or for one prefix.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Sum {
    /// The totals of the group.
    #[serde(flatten)]
    pub totals: Totals,
    /// Resource type, for Kubernetes objects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resource: Option<String>,
    /// Namespace, for namespaced Kubernetes objects.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[allow(clippy::option_option, reason = "JSON distinguishes an absent key from null")]
    pub namespace: Option<Option<String>>,
    /// Key prefix, for keys that are not Kubernetes objects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
}

/// A key that differs between two restore points.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Difference {
    /// The etcd key.
    pub key: String,
    /// Type of change: `added`, `removed` or `changed`.
    pub change: String,
    /// The key at the first restore point, if it existed and is known.
    pub before: Option<KeyState>,
    /// The key at the second restore point, if it exists and is known.
    pub after: Option<KeyState>,
    /// Fields that changed. Present only with `--values`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changes: Option<Vec<Change>>,
}

/// A key at one restore point.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct KeyState {
    /// Revision of the key's last modification.
    pub mod_revision: i64,
    /// Size of the key's data, in bytes.
    pub bytes: u32,
}
