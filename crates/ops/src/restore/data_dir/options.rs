//! The inputs of a restore.

use crate::local_etcd::manifest::KUBEADM_PATH;
use crate::runtime::options::{
    PointOptions, ReadKeyOptions, SpoolOptions, StorageOptions, choice_parser, users_source_parser,
};
use crate::source::LossOptions;
use clap::Args;
use clap::builder::{PossibleValue, TypedValueParser};
use rekindle_archive::UsersSource;
use rekindle_etcd::restore::LeaseAction;
use std::path::PathBuf;

/// The inputs of [`restore`](super::restore). The defaults are those of `rekindle restore`.
#[derive(Clone, Debug, Default, Args)]
pub struct RestoreOptions {
    /// Snapshot file (- for standard input), db file, backup folder, data directory of a stopped
    /// member, or ARCHIVE[@POINT].
    #[arg(required_unless_present_any = ["rollback", "resume", "storage_provider"])]
    pub source: Option<PathBuf>,
    /// The staging directory for downloads.
    #[command(flatten)]
    pub spool: SpoolOptions,
    /// Settings for a source in object storage.
    #[command(flatten)]
    pub store: StorageOptions,
    /// The member to restore, its cluster and its directories.
    #[command(flatten)]
    pub target: TargetOptions,
    /// Do not verify the SHA-256 checksum. Required for a db file copied from a data directory,
    /// which has none.
    #[arg(long)]
    pub skip_hash_check: bool,
    /// The revision of the restored data, and how many old revisions it keeps.
    #[command(flatten)]
    pub revisions: RevisionOptions,
    /// The checks that can refuse a restore.
    #[command(flatten)]
    pub checks: SafetyCheckOptions,
    /// WAL directory of the source, if the source is a data directory with a separate WAL.
    #[arg(long, value_name = "DIR")]
    pub source_wal_dir: Option<PathBuf>,
    /// The losses that the user accepts.
    #[command(flatten)]
    pub loss: LossOptions,
    /// Restore a copy that will run beside the original cluster, for example in staging. The
    /// restore is refused if a member has the original's data or peer URL.
    #[arg(long, conflicts_with_all = ["rollback", "resume"])]
    pub copy: bool,
    /// Print the plan and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation before moving an existing data directory aside.
    #[arg(long)]
    pub yes: bool,
    /// Undo the last restore: move the previous data directory back into place.
    #[arg(long, conflicts_with_all = ["source", "resume", "members"])]
    pub rollback: bool,
    /// Resume a restore that was interrupted while it was moving directories.
    #[arg(long, conflicts_with_all = ["source", "members"])]
    pub resume: bool,
    /// The restore point, as an alternative to `@POINT`.
    #[command(flatten)]
    pub point: PointOptions,
    /// Which users, roles and passwords to restore if the restore point would grant access that has
    /// since been revoked.
    #[arg(long, value_name = "WHICH", value_parser = users_source_parser())]
    pub accept_auth_from: Option<UsersSource>,
    /// How to restore leases and the keys attached to them.
    #[arg(long, value_name = "MODE", value_parser = lease_action_parser(), default_value = "restore")]
    pub leases: LeaseAction,
    /// The bcrypt hash that replaces the password of the user `root`.
    #[arg(skip)]
    pub root_password_hash: Option<String>,
    /// Keys for an encrypted source.
    #[command(flatten)]
    pub keys: ReadKeyOptions,
}

/// The member to restore, its cluster and its directories.
#[derive(Clone, Debug, Default, Args)]
pub struct TargetOptions {
    /// Name of this member [default: the --initial-cluster member at --initial-advertise-peer-urls,
    /// else "default"]
    #[arg(long)]
    pub name: Option<String>,
    /// All members as NAME=PEER-URL,... [default: <name>=<initial-advertise-peer-urls>]
    #[arg(long, value_name = "MEMBERS")]
    pub initial_cluster: Option<String>,
    /// Cluster token, from which the member and cluster IDs are derived. Use the same token on
    /// every host. When restoring from an archive, the restored revision is added to the token
    /// [default: rekindle-<hash of source, revision and initial cluster>]
    #[arg(long, value_name = "TOKEN")]
    pub initial_cluster_token: Option<String>,
    /// The token in etcd's own settings. If it is set, the members get the IDs that it gives them,
    /// and only the cluster ID is new.
    #[arg(skip)]
    pub member_token: Option<String>,
    /// Peer URLs of this member [default: those in --initial-cluster, or http://localhost:2380]
    #[arg(long, value_name = "URLS")]
    pub initial_advertise_peer_urls: Option<String>,
    /// Data directory to create [default: <name>.etcd]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// WAL directory [default: <data-dir>/member/wal]
    #[arg(long, value_name = "DIR")]
    pub wal_dir: Option<PathBuf>,
    /// Create the data directories of all members, as DIR/<name>, reading the source once.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["name", "data_dir", "wal_dir", "initial_advertise_peer_urls"])]
    pub members: Option<PathBuf>,
    /// Read the member's name, URLs and directories from a static pod manifest.
    #[arg(long, value_name = "FILE", num_args = 0..=1, require_equals = true,
          default_missing_value = KUBEADM_PATH)]
    pub from_manifest: Option<PathBuf>,
    /// Read the member's name, URLs, directories and quota from the etcd on this host. WHICH is auto
    /// (search), a unit name, a manifest, a configuration or environment file, a process ID, or none.
    #[arg(long, value_name = "WHICH", num_args = 0..=1, require_equals = true,
          default_missing_value = "auto", conflicts_with = "from_manifest")]
    pub local_etcd: Option<String>,
    /// Read these settings from a systemd unit; the same as --local-etcd=NAME.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["from_manifest", "local_etcd"])]
    pub unit: Option<String>,
}

/// The revision of the restored data, and how many old revisions it keeps.
#[derive(Clone, Debug, Default, Args)]
pub struct RevisionOptions {
    /// Increase the revision by this amount; use with --mark-compacted. 0 keeps the revision
    /// [default: the smallest multiple of 1000000000 that is above all revisions in the archive and the
    /// data directory]
    #[arg(long, value_name = "AMOUNT")]
    pub bump_revision: Option<u64>,
    /// Mark all revisions before the bumped revision as compacted, so that watchers reload their
    /// data.
    #[arg(long)]
    pub mark_compacted: bool,
    /// Highest revision that the cluster is known to have reached, if a recovery has surveyed the hosts.
    #[arg(skip)]
    pub highest_revision: Option<i64>,
    /// Restore only the current version of each key, and mark all old revisions as compacted. A restore that bumps the
    /// revision always does this. Use it for a backup of a cluster that exceeded its quota (NOSPACE).
    #[arg(long)]
    pub compact: bool,
    /// Compact the restored data at this revision instead of the compact revision recorded in
    /// the change log; 0 keeps all key versions. A recovery sets it.
    #[arg(skip)]
    pub compact_revision: Option<i64>,
}

impl RevisionOptions {
    /// Requests a bump of exactly `amount`. 0 keeps the revision.
    pub fn set_bump(&mut self, amount: u64) {
        self.bump_revision = Some(amount);
        self.mark_compacted = amount > 0;
    }
}

/// The checks that can refuse a restore.
#[derive(Clone, Debug, Default, Args)]
pub struct SafetyCheckOptions {
    /// Database size quota that etcd will run with, in bytes. The restore is refused if the
    /// database is larger; otherwise any NOSPACE alarm is cleared [default: the local etcd's quota,
    /// else etcd's default of 2 GiB unless the backup is larger]
    #[arg(long, value_name = "BYTES", value_parser = rekindle_config::parse_bytes_or_zero)]
    pub quota_backend_bytes: Option<u64>,
    /// Restore even if a server is listening at the peer URLs.
    #[arg(long)]
    pub allow_live_peers: bool,
    /// Skip the check for free disk space. If the disk fills up, the existing data directory is
    /// unchanged.
    #[arg(long = "skip-space-check")]
    pub skip_space_check: bool,
}

fn lease_action_parser() -> impl TypedValueParser<Value = LeaseAction> {
    let restore = PossibleValue::new("restore").help("Keep the leases, and restart each one's TTL");
    let expire = PossibleValue::new("expire")
        .help("Expire the leases a few seconds after etcd starts, which deletes their keys");
    let detach = PossibleValue::new("detach").help("Remove the leases and keep their keys");
    choice_parser([
        (restore, LeaseAction::Restore),
        (expire, LeaseAction::Expire),
        (detach, LeaseAction::Detach),
    ])
}
