//! The inputs of a cluster recovery.

use crate::member::MemberOptions;
use rekindle_archive::UsersSource;
use rekindle_ops::options::{ConnectOptions, PointOptions, ReadKeyOptions, StorageOptions};
use std::path::PathBuf;
use std::time::Duration;

/// The inputs of [`recover`](super::recover).
#[derive(Clone, Debug)]
#[cfg_attr(test, derive(Default))]
pub struct RecoverOptions {
    /// The backup: `ARCHIVE[@POINT]`, a snapshot file or a data directory.
    pub source: Option<PathBuf>,
    /// The ssh destination of each host, or `here` for this host. Empty means only this host.
    pub hosts: Vec<String>,
    /// The command that connects to another host. It is split at whitespace.
    pub ssh: String,
    /// The Rekindle command line on the other hosts.
    pub remote_command: String,
    /// `start`, `backup` or a member's name. `None` selects the source that loses the least data.
    pub from: Option<String>,
    /// An etcd binary that applies the entries that are only in a WAL.
    pub etcd: Option<PathBuf>,
    /// Contacts no host, and creates the data directories of all members in the given directory.
    pub members: Option<PathBuf>,
    /// All members as `NAME=PEER-URL,...`. Used with `members`.
    pub initial_cluster: Option<String>,
    /// With `members`, skips the check that the peer URLs are free.
    pub allow_live_peers: bool,
    /// Accepts the loss of WAL entries that no etcd binary can apply.
    pub allow_lost_log: bool,
    /// Accepts a source that has no SHA-256.
    pub skip_hash_check: bool,
    /// The source's WAL directory, if the source is a data directory with a separate WAL.
    pub source_wal_dir: Option<PathBuf>,
    /// Names, peer URLs or IDs of members that are left out and will never start again.
    pub without: Vec<String>,
    /// Only records that these members are permanently off, for automatic recovery.
    pub declare_dead: Vec<String>,
    /// The reason to record for `declare_dead`.
    pub reason: Option<String>,
    /// Continues even if the cluster is serving requests.
    pub although_it_serves: bool,
    /// Restores only the current version of each key.
    pub compact: bool,
    /// The quota in bytes, for a host whose manifest or unit sets none.
    pub quota_backend_bytes: Option<u64>,
    /// Timeout for all members to become healthy.
    pub ready_timeout: Duration,
    /// ID of an interrupted recovery to resume.
    pub id: Option<String>,
    /// Rolls back the recovery `id` instead of resuming it.
    pub undo: bool,
    /// Prints the plan and changes nothing.
    pub dry_run: bool,
    /// Skips all confirmations.
    pub yes: bool,
    /// This host's member.
    pub member: MemberOptions,
    /// Settings for object storage.
    pub store: StorageOptions,
    /// Keys for an encrypted backup.
    pub keys: ReadKeyOptions,
    /// The restore point, as an alternative to `@POINT`.
    pub point: PointOptions,
    /// The users to restore if the restore point grants access that has since been revoked.
    pub accept_auth_from: Option<UsersSource>,
    /// The staging directory for downloads and for a database fetched from a host.
    pub spool: Option<PathBuf>,
    /// How to reach the cluster.
    pub connect: ConnectOptions,
}
