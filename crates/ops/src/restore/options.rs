//! The inputs of a restore.

use crate::options::{PointOptions, ReadKeyOptions, StorageOptions};
use rekindle_archive::UsersSource;
use rekindle_etcd::restore::LeaseFate;
use std::path::PathBuf;

/// The inputs of [`restore`](super::restore). The defaults are those of `rekindle restore`.
#[derive(Clone, Debug, Default)]
pub struct RestoreOptions {
    /// A snapshot, a db file, a data directory or `ARCHIVE[@POINT]`. Without it, `store` names the
    /// source.
    pub source: Option<PathBuf>,
    /// The staging directory for downloads.
    pub spool: Option<PathBuf>,
    /// Settings for a source in object storage.
    pub store: StorageOptions,
    /// The name of the member to restore.
    pub name: Option<String>,
    /// All members, as `NAME=PEER-URL,...`.
    pub initial_cluster: Option<String>,
    /// The token from which member and cluster IDs are derived. The default depends on the source.
    pub initial_cluster_token: Option<String>,
    /// The member's comma-separated peer URLs.
    pub initial_advertise_peer_urls: Option<String>,
    /// The data directory to create.
    pub data_dir: Option<PathBuf>,
    /// The WAL directory to create, if it is outside the data directory.
    pub wal_dir: Option<PathBuf>,
    /// Restores all members, each into a subdirectory of this directory.
    pub members: Option<PathBuf>,
    /// A static pod manifest that supplies the member's name, URLs and directories.
    pub from_manifest: Option<PathBuf>,
    /// Selects the etcd on this host whose settings supply the same; see `--local-etcd`.
    pub local_etcd: Option<String>,
    /// Skips the SHA-256 verification, and accepts a db file, which has no checksum.
    pub skip_hash_check: bool,
    /// The amount to add to the revision. `Some(0)` disables the automatic bump of Kubernetes data;
    /// any other amount requires `mark_compacted`.
    pub bump_revision: Option<u64>,
    /// Marks all revisions before the bumped one as compacted.
    pub mark_compacted: bool,
    /// The highest revision that the cluster is known to have reached.
    pub highest_revision: Option<i64>,
    /// Restores only the current version of each key.
    pub compact: bool,
    /// The revision at which the history is compacted; 0 keeps all history.
    pub compact_revision: Option<i64>,
    /// The quota that the restored etcd will run with, in bytes.
    pub quota_backend_bytes: Option<u64>,
    /// Skips the check that the peer URLs are free.
    pub allow_live_peers: bool,
    /// Skips the check for free disk space.
    pub skip_space_check: bool,
    /// The source's WAL directory, if the source is a data directory with a separate WAL.
    pub source_wal_dir: Option<PathBuf>,
    /// Prints the plan and changes nothing.
    pub dry_run: bool,
    /// Skips the confirmation.
    pub yes: bool,
    /// Undoes the last restore instead of restoring.
    pub rollback: bool,
    /// Finishes an interrupted restore instead of starting one.
    pub resume: bool,
    /// The restore point, as an alternative to `@POINT`.
    pub point: PointOptions,
    /// The users to restore if the restore point grants access that has since been revoked.
    pub accept_auth_from: Option<UsersSource>,
    /// How leases and their keys are restored.
    pub leases: LeaseFate,
    /// Keys for an encrypted source.
    pub keys: ReadKeyOptions,
}
