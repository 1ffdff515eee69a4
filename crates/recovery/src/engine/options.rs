//! The inputs of a cluster recovery.

use crate::member::MemberOptions;
use clap::Args;
use rekindle_archive::UsersSource;
use rekindle_config::parse_duration;
use rekindle_ops::access::arguments::{Arguments, Audience};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::{
    ConnectOptions, PointOptions, ReadKeyOptions, SpoolOptions, StorageOptions, users_source_parser,
};
use std::path::PathBuf;
use std::time::Duration;

pub(super) const DEFAULT_SSH: &str = "ssh -o BatchMode=yes";
pub(super) const DEFAULT_REMOTE_COMMAND: &str = "rekindle --config /etc/rekindle/config.yaml";
/// The default of `--ready-timeout`.
const DEFAULT_READY_TIMEOUT: Duration = Duration::from_mins(2);

/// The inputs of [`recover`](crate::recover::recover).
#[derive(Clone, Debug, Default, Args)]
pub struct RecoverOptions {
    /// Backup to restore from: ARCHIVE[@POINT] or a snapshot file
    pub source: Option<PathBuf>,
    /// The hosts of the members, and how to reach them.
    #[command(flatten)]
    pub hosts: HostOptions,
    /// Which data is recovered, and how it is read.
    #[command(flatten)]
    pub data: DataOptions,
    /// A recovery that only creates data directories, to be copied manually.
    #[command(flatten)]
    pub offline: OfflineOptions,
    /// The members that take no part in the recovery.
    #[command(flatten)]
    pub lost: LostMemberOptions,
    /// Continue even if the cluster is serving requests, or may be. Its current data is moved aside
    #[arg(long)]
    pub allow_healthy_cluster: bool,
    /// Restore a copy that will run beside the original cluster, for example in staging. Only the
    /// hosts that you name are changed, and none of them may belong to the original
    #[arg(long, conflicts_with_all = ["all_members", "unless_newer", "declare_dead"])]
    pub copy: bool,
    /// Restore only the current version of each key, and mark all old revisions as compacted. A restore that bumps
    /// the revision always does this. Use it if the database would exceed the quota (NOSPACE).
    #[arg(long)]
    pub compact: bool,
    /// Increase the revision of restored data by this amount; use with --mark-compacted. 0 keeps
    /// the revision [default: a multiple of 1000000000]
    #[arg(long, value_name = "AMOUNT")]
    pub bump_revision: Option<u64>,
    /// Mark all revisions before the bumped revision as compacted, so that watchers reload their
    /// data
    #[arg(long, requires = "bump_revision")]
    pub mark_compacted: bool,
    /// Database size limit that etcd will run with, in bytes. The recovery is refused if the
    /// database is larger. Defaults to the quota in each host's manifest or systemd unit. On a host
    /// that uses a start command, the default is 2 GiB, unless the backup is already larger
    #[arg(long, value_name = "BYTES", value_parser = rekindle_config::parse_bytes_or_zero)]
    pub quota_backend_bytes: Option<u64>,
    /// Timeout for all members to become healthy
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "2m")]
    pub ready_timeout: Duration,
    /// The interrupted recovery to resume or roll back.
    #[command(flatten)]
    pub interrupted: InterruptedOptions,
    /// Print the plan and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    /// This host's member.
    #[command(flatten)]
    pub member: MemberOptions,
    /// Settings for object storage.
    #[command(flatten)]
    pub store: StorageOptions,
    /// Keys for an encrypted backup.
    #[command(flatten)]
    pub keys: ReadKeyOptions,
    /// The restore point, as an alternative to `@POINT`.
    #[command(flatten)]
    pub point: PointOptions,
    /// Which users, roles and passwords to restore: `point` (those at the restore point) or
    /// `latest` (those in the newest base backup). Required if the restore would give back access
    /// that was later revoked
    #[arg(long, value_name = "WHICH", value_parser = users_source_parser())]
    pub accept_auth_from: Option<UsersSource>,
    /// The staging directory for downloads and for a database fetched from a host.
    #[command(flatten)]
    pub spool: SpoolOptions,
    /// How to reach the cluster.
    #[command(flatten)]
    pub connect: ConnectOptions,
}

/// The hosts of the members, and how to reach them.
#[derive(Clone, Debug, Args)]
pub struct HostOptions {
    /// Recover every member: find the hosts that --host does not name, and replace members whose
    /// data is lost. Without --host and --exclude-member, this is the default if the cluster has
    /// other voting members
    #[arg(long, help_heading = "Hosts")]
    pub all_members: bool,
    /// ssh destination of a member's host, or `here` for this host. Repeat it for each host, or
    /// separate the hosts by commas
    #[arg(long = "host", value_name = "TARGET", value_delimiter = ',', help_heading = "Hosts")]
    pub targets: Vec<String>,
    /// Command that connects to the other hosts
    #[arg(
        long,
        value_name = "COMMAND",
        default_value = DEFAULT_SSH,
        help_heading = "Hosts"
    )]
    pub ssh: String,
    /// Rekindle command to run on the other hosts. With the default, a host that lacks this
    /// configuration file detects its etcd automatically
    #[arg(
        long,
        value_name = "COMMAND",
        default_value = DEFAULT_REMOTE_COMMAND,
        // The runbook sets this flag, and a later one corrects it.
        overrides_with = "remote_command",
        help_heading = "Hosts"
    )]
    pub remote_command: String,
}

impl Default for HostOptions {
    fn default() -> Self {
        Self {
            all_members: false,
            targets: Vec::new(),
            ssh: DEFAULT_SSH.to_owned(),
            remote_command: DEFAULT_REMOTE_COMMAND.to_owned(),
        }
    }
}

/// Which data is recovered, and how it is read.
#[derive(Clone, Debug, Default, Args)]
pub struct DataOptions {
    /// Source to recover from: `start` (only restart the members), `backup`, `kept` (the copy that a
    /// rollback has kept), or a member's name [default: the source that loses the least data]
    #[arg(long, value_name = "SOURCE")]
    pub from: Option<String>,
    /// Restore the given restore point or snapshot only if no host has newer data. If a host has
    /// a different history that goes past that revision, refuse and list the choices
    #[arg(long)]
    pub unless_newer: bool,
    /// Path of an etcd binary of the cluster's version, on the host whose data is restored. It is
    /// started on a copy of the data if the write-ahead log (WAL) has entries that Rekindle cannot
    /// apply itself [default: etcd in that host's PATH]
    #[arg(long, value_name = "FILE")]
    pub etcd: Option<PathBuf>,
    /// Continue if a WAL is corrupt, or has entries that only etcd can apply and there is no etcd
    /// binary. These entries are lost, and may include acknowledged writes
    #[arg(long)]
    pub allow_wal_loss: bool,
    /// Continue although writes are lost: restore a backup that lacks data, or a salvage whose keys are
    /// incomplete or uncertain, restore although a member's disk cannot be read, replace a member that
    /// has writes which the cluster lacks, or roll back later writes
    #[arg(long)]
    pub accept_loss: bool,
    /// Restore from a file that has no SHA-256, such as a db file copied from a data directory.
    #[arg(long)]
    pub skip_hash_check: bool,
    /// WAL directory of the source, if the source is a data directory with a separate WAL
    #[arg(long, value_name = "DIR")]
    pub source_wal_dir: Option<PathBuf>,
}

/// A recovery that only creates data directories, to be copied manually.
#[derive(Clone, Debug, Default, Args)]
pub struct OfflineOptions {
    /// Do not contact any host. Create a data directory DIR/NAME for each member to copy manually,
    /// and DIR/NAME.txt with the commands to run on its host. Requires --initial-cluster
    #[arg(long, value_name = "DIR", requires = "initial_cluster",
          conflicts_with_all = ["targets", "all_members", "from", "id"], help_heading = "Hosts")]
    pub members: Option<PathBuf>,
    /// All members as NAME=PEER-URL,... (with --members)
    #[arg(long, value_name = "MEMBERS", requires = "members", help_heading = "Hosts")]
    pub initial_cluster: Option<String>,
    /// Continue although the archive shows that the excluded members are committing writes. With
    /// --members, continue although a cluster is running at the peer URLs. Stop that cluster yourself,
    /// or two clusters will accept writes
    #[arg(long, help_heading = "Hosts")]
    pub allow_live_peers: bool,
}

/// The members that take no part in the recovery.
#[derive(Clone, Debug, Default, Args)]
pub struct LostMemberOptions {
    /// Recover without this member (name, peer URL or ID). Its etcd must be stopped and must never
    /// start again. With --all-members, it is also removed from a cluster that has a quorum
    #[arg(long = "exclude-member", value_name = "NAME", help_heading = "Hosts")]
    pub excluded: Vec<String>,
    /// Declare that the hosts of these members are permanently switched off, so that automatic
    /// recovery continues without them. This command then does not run a recovery itself
    #[arg(long, value_name = "NAMES", value_delimiter = ',', requires = "reason",
          conflicts_with_all = ["source", "targets", "all_members", "id", "members"], help_heading = "Hosts")]
    pub declare_dead: Vec<String>,
    /// Reason to record for --declare-dead
    #[arg(long, value_name = "TEXT", requires = "declare_dead", help_heading = "Hosts")]
    pub reason: Option<String>,
}

/// The interrupted recovery to resume or roll back.
#[derive(Clone, Debug, Default, Args)]
pub struct InterruptedOptions {
    /// Resume the interrupted recovery with this ID. On the host that started it, no other flag is
    /// needed
    #[arg(long = "resume", value_name = "ID")]
    pub id: Option<String>,
    /// Roll back an interrupted or failed recovery. Give its ID with --resume
    #[arg(long, requires = "id")]
    pub rollback: bool,
    /// The label of the backup, if an earlier run has chosen it.
    #[arg(skip)]
    pub source_label: Option<crate::member::BackupLabel>,
}

impl RecoverOptions {
    /// Takes the revision bump from the configuration, unless a flag sets it.
    pub(crate) fn with_configured_bump(mut self, context: &Context) -> Result<Self, Failure> {
        let configured = context.cluster().map(|cluster| &cluster.recover);
        let mut names = "--mark-compacted and --bump-revision";
        if let Some(configured) = configured.filter(|_| self.bump_revision.is_none()) {
            self.bump_revision = configured.bump_revision;
            self.mark_compacted = configured.mark_compacted;
            names = "recover.markCompacted and recover.bumpRevision";
        }
        if self.bump_revision.is_some_and(|amount| amount > 0) != self.mark_compacted {
            return Err(Failure::usage(format!(
                "{names} must be used together, and the bump must be above 0"
            )));
        }
        Ok(self)
    }

    /// The flags that select and reach the hosts.
    pub(super) fn host_flags(&self) -> Vec<String> {
        let HostOptions { all_members, targets, ssh, remote_command } = &self.hosts;
        let mut args = Arguments::new(Audience::Person);
        args.switch("--all-members", *all_members);
        for target in targets {
            args.flag("--host", target);
        }
        for member in &self.lost.excluded {
            args.flag("--exclude-member", member);
        }
        args.optional("--ssh", Some(ssh).filter(|it| *it != DEFAULT_SSH))
            .optional(
                "--remote-command",
                Some(remote_command).filter(|it| *it != DEFAULT_REMOTE_COMMAND),
            )
            .group(&self.member);
        to_text(args)
    }

    /// The flags that reach the cluster, the storage and the keys.
    pub(super) fn access_flags(&self) -> Vec<String> {
        let mut args = Arguments::new(Audience::Person);
        args.group(&self.connect).group(&self.store).group(&self.keys);
        to_text(args)
    }

    /// The flags that say how data is restored, and what may be lost.
    pub(super) fn policy_flags(&self) -> Vec<String> {
        let DataOptions {
            from: _,
            unless_newer,
            etcd,
            allow_wal_loss,
            accept_loss,
            skip_hash_check,
            source_wal_dir,
        } = &self.data;
        let timeout = Some(self.ready_timeout).filter(|it| *it != DEFAULT_READY_TIMEOUT);
        let mut args = Arguments::new(Audience::Person);
        args.group(&self.accept_auth_from)
            .optional("--bump-revision", self.bump_revision)
            .optional("--quota-backend-bytes", self.quota_backend_bytes)
            .duration("--ready-timeout", timeout)
            .path("--etcd", etcd.as_ref())
            .path("--source-wal-dir", source_wal_dir.as_ref())
            .path("--spool", self.spool.directory())
            .switch("--unless-newer", *unless_newer)
            .switch("--allow-wal-loss", *allow_wal_loss)
            .switch("--accept-loss", *accept_loss)
            .switch("--skip-hash-check", *skip_hash_check)
            .switch("--allow-healthy-cluster", self.allow_healthy_cluster)
            .switch("--allow-live-peers", self.offline.allow_live_peers)
            .switch("--copy", self.copy)
            .switch("--compact", self.compact)
            .switch("--mark-compacted", self.mark_compacted)
            .switch("--dry-run", self.dry_run);
        to_text(args)
    }
}

fn to_text(args: Arguments) -> Vec<String> {
    args.into_words().iter().map(|word| word.to_string_lossy().into_owned()).collect()
}
