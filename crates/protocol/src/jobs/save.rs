//! Output of `save` and `save-files`, and of a base backup that `capture` takes for a job.

use crate::host_files::{Certificate, HostFilesCheck};
use serde::{Deserialize, Serialize};

/// The snapshot in the directory that several saves share, if it exists only in the spool. The agent may truncate it.
pub const SHARED_SPOOL_FILE: &str = "snapshot.db";

/// Output of `save` to a snapshot file or object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SnapshotOutput {
    /// Path or URL of the snapshot.
    pub file: String,
    /// Revision of the snapshot.
    pub revision: i64,
    /// Number of live keys, if they were counted.
    pub total_key: Option<u64>,
    /// Number of key versions.
    pub records: u64,
    /// Size of the database, in bytes.
    pub total_size: u64,
    /// Bytes in use in the database.
    pub in_use: u64,
    /// Size of the stored file, in bytes.
    pub file_size: u64,
    /// SHA-256 checksum of the snapshot, in hexadecimal.
    pub sha256: String,
    /// The hash that `etcdutl snapshot status` prints.
    pub hash: u32,
    /// Endpoint of the member that sent the snapshot.
    pub endpoint: String,
    /// Raft role of that member.
    pub role: String,
    /// etcd version of that member.
    pub etcd_version: String,
    /// Whether the file is encrypted.
    pub encrypted: bool,
    /// New name of the previous snapshot, if it was kept because the cluster was rolled back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous_kept: Option<String>,
    /// Path or URL of an earlier snapshot that reached further, if the cluster has since been started
    /// empty or rolled back, and not restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recommended_file: Option<String>,
    /// Revision of that earlier snapshot.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recommended_revision: Option<i64>,
}

impl SnapshotOutput {
    /// The file and the revision of the snapshot that advice names for a restore.
    pub fn into_recommended(self) -> (String, i64) {
        self.recommended_file.zip(self.recommended_revision).unwrap_or((self.file, self.revision))
    }
}

/// Output of `save` to an archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BaseOutput {
    /// Path or URL of the archive.
    pub archive: String,
    /// Name of the base backup's object.
    pub object: String,
    /// Revision of the base backup.
    pub revision: i64,
    /// Time at which the cluster was at that revision, in RFC 3339 format.
    pub time: String,
    /// Timeline of the base backup.
    pub timeline: String,
    /// Number of key versions.
    pub records: u64,
    /// Number of live keys, if they were counted.
    pub total_key: Option<u64>,
    /// Uncompressed size of the data, in bytes.
    pub size: u64,
    /// Bytes added to the archive.
    pub new_bytes: u64,
    /// Number of objects written.
    pub objects: usize,
    /// Comparison with earlier data: `first`, `unknown`, `agreed` or `contradicted`.
    pub comparison: String,
    /// Number of key versions that the archive already had.
    pub known_records: u64,
    /// Number of key versions that are new to the archive.
    pub new_records: u64,
    /// Number of key versions that could not be compared.
    pub unverified_records: u64,
    /// SHA-256 checksum of the snapshot, in hexadecimal.
    pub sha256: String,
    /// Endpoint of the member that sent the snapshot.
    pub endpoint: String,
    /// Raft role of that member.
    pub role: String,
    /// etcd version of that member.
    pub etcd_version: String,
}

/// Output of the base backup job of a cluster with continuous backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CapturedBasesOutput {
    /// Highest revision of the base backups. `None` if none succeeded.
    pub revision: Option<i64>,
    /// Bytes added to all archives.
    pub new_bytes: u64,
    /// The base backups that succeeded.
    pub bases: Vec<CapturedBase>,
}

/// A base backup that a job wrote to one archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CapturedBase {
    /// Path or URL of the archive.
    pub archive: String,
    /// Name of the base backup's object. Older versions do not record it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub object: Option<String>,
    /// Revision of the base backup.
    pub revision: i64,
    /// Bytes added to the archive.
    pub new_bytes: u64,
}

/// Output of `save-files`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HostFilesOutput {
    /// Name of the host.
    pub host: String,
    /// Name of the object that holds the files.
    pub file: String,
    /// Whether nothing was written because the files have not changed.
    pub unchanged: bool,
    /// Number of files, directories and links.
    pub entries: usize,
    /// Certificates found in the files. Job records omit them.
    pub certificates: Vec<Certificate>,
    /// Paths that were not saved. Job records omit them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<String>,
    /// The check of all hosts' saved files, unless the storage failed. Job records omit it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<HostFilesCheck>,
}
