//! Command-line definitions. Each command validates its own flags.

pub(crate) mod keys;

use crate::commands::agent::AgentArgs;
use crate::commands::archive::{ForgetArgs, PruneArgs};
use crate::commands::browse::{DiffArgs, GetArgs, HistoryArgs, KeysArgs};
use crate::commands::capture::CaptureArgs;
use crate::commands::check::CheckArgs;
use crate::commands::convert::ConvertArgs;
use crate::commands::defragment::DefragmentArgs;
use crate::commands::etcdctl::{
    AlarmCommand, DefragArgs, EndpointCommand, MemberCommand, SnapshotCommand,
};
use crate::commands::host_files::{RestoreFilesArgs, SaveFilesArgs};
use crate::commands::operator::OperatorArgs;
use crate::commands::prune_snapshots::PruneSnapshotsArgs;
use crate::commands::records::RecordsArgs;
use crate::commands::top::TopArgs;
use crate::manual::{CompletionArgs, ManualArgs};
use crate::ops::access::cluster::{EnvLookup, etcdctl_var};
use crate::ops::drill::DrillArgs;
use crate::ops::import::ImportArgs;
use crate::ops::put_back::PutBackArgs;
use crate::recovery::diagnose::DoctorArgs;
use crate::recovery::member::OnHostArgs;
use crate::recovery::participant::UnattendedArgs;
use crate::recovery::reconfigure::ReconfigureArgs;
use crate::recovery::recover::RecoverArgs;
use crate::recovery::replace::ReplaceArgs;
use crate::recovery::runbook::RunbookArgs;
use clap::{Args as ClapArgs, Parser, Subcommand, ValueEnum};
use keys::{ProtectionArgs, ReadKeyArgs, RekeyArgs, WriteKeyArgs};
use rekindle_archive::UsersSource;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Backup, point-in-time recovery and disaster recovery for etcd.
#[derive(Debug, Parser)]
#[command(version, disable_help_subcommand = true, max_term_width = 100)]
#[command(
    after_help = "Exit codes: 0 success, 1 failure, 2 usage error, 3 corrupt data, 4 refused for \
                  safety, 5 temporary failure (try again), 6 not found, 130 interrupted."
)]
pub(crate) struct Args {
    /// Agent configuration file. It supplies the endpoints, certificates, storage settings and keys
    /// that flags do not give. The archive argument can then be left out, or shortened to @POINT.
    #[arg(long, global = true, value_name = "FILE", help_heading = "Configuration")]
    pub config: Option<PathBuf>,
    /// Cluster to use, if the configuration has more than one.
    #[arg(long, global = true, value_name = "NAME", help_heading = "Configuration")]
    pub config_cluster: Option<String>,
    #[command(flatten)]
    pub log: crate::logging::LogArgs,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Init(Box<crate::ops::init::SetupArgs>),
    Save(Box<SaveArgs>),
    Capture(Box<CaptureArgs>),
    Status(StatusArgs),
    Hashkv(HashkvArgs),
    Restore(Box<RestoreArgs>),
    Keys(Box<KeysArgs>),
    Get(Box<GetArgs>),
    History(Box<HistoryArgs>),
    Diff(Box<DiffArgs>),
    PutBack(Box<PutBackArgs>),
    Archive(ArchiveArgs),
    Drill(Box<DrillArgs>),
    Runbook(RunbookArgs),
    Convert(ConvertArgs),
    Check(Box<CheckArgs>),
    Doctor(Box<DoctorArgs>),
    Replace(Box<ReplaceArgs>),
    Reconfigure(Box<ReconfigureArgs>),
    Recover(Box<RecoverArgs>),
    #[command(hide = true)]
    OnHost(Box<OnHostArgs>),
    Unattended(UnattendedArgs),
    Defragment(Box<DefragmentArgs>),
    SaveFiles(Box<SaveFilesArgs>),
    RestoreFiles(Box<RestoreFilesArgs>),
    Agent(AgentArgs),
    Top(TopArgs),
    Operator(Box<OperatorArgs>),
    Records(RecordsArgs),
    PruneSnapshots(Box<PruneSnapshotsArgs>),
    /// Save, check or restore a snapshot: the same as rekindle save, status and restore.
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// List the members of a cluster, as etcdctl does.
    #[command(subcommand)]
    Member(MemberCommand),
    /// Query the status, health or HashKV of endpoints, as etcdctl does.
    #[command(subcommand)]
    Endpoint(EndpointCommand),
    /// List the alarms of a cluster, as etcdctl does.
    #[command(subcommand)]
    Alarm(AlarmCommand),
    Defrag(Box<DefragArgs>),
    /// Print the version.
    Version,
    Completion(CompletionArgs),
    #[command(hide = true)]
    Manual(ManualArgs),
}

/// Create, inspect and maintain archives.
///
/// An archive stores each key version of a cluster once, compressed and with a checksum. Add a base
/// backup with `rekindle save ARCHIVE`. Restore with `rekindle restore ARCHIVE[@POINT]`.
#[derive(Debug, ClapArgs)]
pub(crate) struct ArchiveArgs {
    #[command(subcommand)]
    pub command: ArchiveCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ArchiveCommand {
    Init(Box<ArchiveInitArgs>),
    Probe(ProbeArgs),
    List(ListArgs),
    Verify(VerifyArgs),
    Export(ExportArgs),
    Stats(StatsArgs),
    Copy(CopyArgs),
    Repair(RepairArgs),
    Rekey(Box<RekeyArgs>),
    Prune(Box<PruneArgs>),
    Forget(Box<ForgetArgs>),
    Import(Box<ImportArgs>),
}

/// Settings for object storage, used if a location is a URL.
#[derive(Clone, Debug, Default, ClapArgs)]
pub(crate) struct StoreArgs {
    /// URL of the storage service, such as https://minio:9000 [default: AWS_ENDPOINT_URL_S3,
    /// AWS_ENDPOINT_URL, STORAGE_EMULATOR_HOST or AZURE_STORAGE_ENDPOINT, else the provider's
    /// public URL]
    #[arg(long, value_name = "URL", help_heading = STORAGE_HEADING)]
    pub endpoint_url: Option<String>,
    /// Region of the bucket [default: AWS_REGION, else us-east-1]
    #[arg(long, help_heading = STORAGE_HEADING)]
    pub region: Option<String>,
    /// Use virtual-hosted addressing (BUCKET.HOST) instead of HOST/BUCKET with a custom endpoint.
    #[arg(long, help_heading = STORAGE_HEADING)]
    pub virtual_host_style: bool,
    /// Additional CA bundle for verifying the storage service's certificate [default:
    /// AWS_CA_BUNDLE]
    #[arg(long = "store-cacert", alias = "store-ca", value_name = "FILE", help_heading = STORAGE_HEADING)]
    pub store_ca: Option<PathBuf>,
    /// Limit transfers to and from object storage to this many bytes per second, such as 50MiB.
    #[arg(long, value_name = "BYTES", value_parser = crate::ops::access::store::parse_bytes,
          help_heading = STORAGE_HEADING)]
    pub bandwidth: Option<NonZeroU64>,
    /// Protect new objects from deletion with S3 Object Lock for this duration, such as 30d.
    #[arg(long, value_name = "DURATION", value_parser = crate::ops::access::store::parse_lock_duration,
          help_heading = STORAGE_HEADING)]
    pub object_lock: Option<Duration>,
    /// Object Lock mode: privileged users can remove a governance lock; a compliance lock cannot be
    /// removed.
    #[arg(long, value_name = "MODE", default_value = "compliance", requires = "object_lock",
          help_heading = STORAGE_HEADING)]
    pub object_lock_mode: LockMode,
    /// In a command with two locations, the location that these settings apply to.
    #[arg(skip)]
    pub role: LocationRole,
    /// Storage provider, as in etcdbrctl: S3, GCS, ABS, ECS, OCS or Local.
    #[arg(long, value_name = "PROVIDER", help_heading = STORAGE_HEADING)]
    pub storage_provider: Option<String>,
    /// Bucket, container or directory for --storage-provider [default: STORAGE_CONTAINER]
    #[arg(long, value_name = "NAME", help_heading = STORAGE_HEADING)]
    pub store_container: Option<String>,
    /// Object name prefix for --storage-provider.
    #[arg(long, value_name = "PREFIX", help_heading = STORAGE_HEADING)]
    pub store_prefix: Option<String>,
}

/// See [`RestoreArgs::leases`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum LeasesArg {
    /// Keep the leases, and restart each one's TTL.
    #[default]
    Restore,
    /// Expire the leases a few seconds after etcd starts, which deletes their keys.
    Expire,
    /// Remove the leases and keep their keys.
    Detach,
}

/// See [`RestoreArgs::accept_auth_from`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum AuthFrom {
    /// Use the users, roles and passwords of the restore point.
    Point,
    /// Use the users, roles and passwords of the newest base backup.
    Latest,
}

impl From<AuthFrom> for UsersSource {
    fn from(from: AuthFrom) -> Self {
        match from {
            AuthFrom::Point => Self::Point,
            AuthFrom::Latest => Self::Latest,
        }
    }
}

/// Flags that select a restore point, as an alternative to `@POINT`.
#[derive(Clone, Debug, Default, ClapArgs)]
#[command(next_help_heading = "Restore point")]
pub(crate) struct PointArgs {
    #[command(flatten)]
    pub moment: MomentArgs,
    /// Timeline to use, if the archive has several. rekindle archive list shows their IDs.
    #[arg(long, value_name = "ID")]
    pub timeline: Option<String>,
}

/// See [`PointArgs`].
#[derive(Clone, Debug, Default, ClapArgs)]
#[group(multiple = false)]
pub(crate) struct MomentArgs {
    /// Use the data as it was at this revision.
    #[arg(long, value_name = "REVISION")]
    pub to_revision: Option<String>,
    /// Use the data as it was at this time, such as "10 minutes ago", 10m, yesterday, "2026-11-20
    /// 10:00" (this host's time zone) or 2026-11-20T10:00:00Z.
    #[arg(long, value_name = "TIME")]
    pub to_time: Option<String>,
    /// Use the newest restore point (the default).
    #[arg(long)]
    pub latest: bool,
}

/// Identifies one location of a command that may have two.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LocationRole {
    #[default]
    Only,
    /// The first of two locations. Either may be a path.
    First,
    /// See [`OtherStoreArgs`].
    Second,
}

/// Storage settings of the second location, if they differ from those of the first.
///
/// Its credentials come from variables with the prefix REKINDLE_OTHER_, such as
/// REKINDLE_OTHER_AWS_ACCESS_KEY_ID. If one such variable is set, all unprefixed variables of that
/// provider are ignored.
#[derive(Debug, Default, ClapArgs)]
#[command(next_help_heading = "Second location")]
pub(crate) struct OtherStoreArgs {
    /// URL of the second location's storage service. To set credentials or other provider variables
    /// for the second location, add the prefix REKINDLE_OTHER_ to their names [default:
    /// REKINDLE_OTHER_AWS_ENDPOINT_URL, else --endpoint-url]
    #[arg(long, value_name = "URL")]
    pub other_endpoint_url: Option<String>,
    /// Region of the second location's bucket.
    #[arg(long, value_name = "REGION")]
    pub other_region: Option<String>,
    /// Additional CA bundle for verifying the second location's certificate.
    #[arg(long = "other-store-cacert", alias = "other-store-ca", value_name = "FILE")]
    pub other_store_ca: Option<PathBuf>,
}

/// S3 Object Lock mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum LockMode {
    Governance,
    #[default]
    Compliance,
}

const STORAGE_HEADING: &str = "Object storage";

/// The staging directory for snapshots.
#[derive(Debug, Default, ClapArgs)]
pub(crate) struct SpoolArgs {
    /// Staging directory for a snapshot that is uploaded, downloaded or added to an archive. Do not
    /// use etcd's disk [default: /var/lib/rekindle/spool for root, else ~/.cache/rekindle/spool]
    #[arg(long, value_name = "DIR")]
    spool: Option<PathBuf>,
}

impl SpoolArgs {
    /// The directory given with `--spool`.
    pub(crate) fn directory(&self) -> Option<&Path> {
        self.spool.as_deref()
    }
}

/// Create an empty archive.
///
/// The location is a directory or a URL: s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or
/// az://CONTAINER/PREFIX. The storage is tested first, and refused if it cannot prevent an object
/// from being overwritten. To also write a configuration and take a first backup, use `rekindle
/// init`.
#[derive(Debug, ClapArgs)]
pub(crate) struct ArchiveInitArgs {
    /// Directory, network mount or URL.
    #[arg(required_unless_present = "storage_provider")]
    pub place: Option<String>,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub protect: ProtectionArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Test whether a storage location is suitable for an archive.
///
/// Sends every kind of request that archives and plain snapshots use, with a few small objects that
/// are removed afterwards. With --object-lock, one of them is locked for 20 minutes. Exit code 4 if
/// a check fails.
#[derive(Debug, ClapArgs)]
pub(crate) struct ProbeArgs {
    /// Directory, network mount or URL.
    #[arg(required_unless_present = "storage_provider")]
    pub place: Option<String>,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// List the restore points of an archive.
#[derive(Debug, ClapArgs)]
pub(crate) struct ListArgs {
    /// Expected fingerprint of the archive's keys. An archive with other keys is refused.
    #[arg(long, value_name = "FINGERPRINT", value_parser = keys::parse_fingerprint)]
    pub fingerprint: Option<rekindle_archive::format::Fingerprint>,
    /// Archive directory or URL.
    #[arg(required_unless_present = "storage_provider")]
    pub archive: Option<String>,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Verify that an archive's restore points can be restored.
///
/// Findings are LOST (an object is missing or corrupt), DELAYED (the storage cannot return the
/// object now), UPLOADING (the object belongs to a save that is running or was interrupted less
/// than a day ago) and ORPHAN (no base backup uses the object). Exit code 3 if an object is lost, 5
/// if one is delayed.
#[derive(Debug, ClapArgs)]
pub(crate) struct VerifyArgs {
    /// Archive to verify, or one of its restore points: ARCHIVE[@POINT].
    pub archive: String,
    /// Verification level.
    #[arg(long, value_enum, default_value_t = VerifyLevel::Read)]
    pub level: VerifyLevel,
    /// Verify only the newest restore point.
    #[arg(long)]
    pub latest: bool,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub keys: ReadKeyArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// How thoroughly an archive is verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum VerifyLevel {
    /// Check that every required object exists and has the right size.
    Listed,
    /// Read every required object and verify its checksums.
    Read,
    /// Also rebuild each keyspace and compare its HashKV with that of the original snapshot.
    Proven,
}

/// Export a restore point as a plain etcd snapshot file.
///
/// The file contains the keys, values, users, leases and members of the restore point, and `etcdutl
/// snapshot restore` accepts it. The file gets its final name only after it has been read back and
/// its HashKV verified.
#[derive(Debug, ClapArgs)]
pub(crate) struct ExportArgs {
    /// Archive and restore point: ARCHIVE[@POINT]. The default point is the newest.
    pub source: PathBuf,
    /// Snapshot file to write.
    pub file: PathBuf,
    /// Replace an existing file after the new one is complete.
    #[arg(long)]
    pub force: bool,
    /// Export only the current version of each key, mark all history as compacted, and clear a NOSPACE alarm.
    #[arg(long)]
    pub compact: bool,
    #[command(flatten)]
    pub point: PointArgs,
    /// Which users, roles and passwords to export. The default is those of the restore point, with
    /// a warning if they grant access that has since been revoked.
    #[arg(long, value_name = "WHICH", value_enum)]
    pub accept_auth_from: Option<AuthFrom>,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub keys: ReadKeyArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Show the contents and storage use of an archive.
///
/// Only headers and base backups are read. The size of unused data (key versions that no base
/// backup needs) is estimated from the number of key versions.
#[derive(Debug, ClapArgs)]
pub(crate) struct StatsArgs {
    /// Archive directory or URL.
    pub archive: String,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub keys: ReadKeyArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Copy an archive to another location, or update an earlier copy.
///
/// Each object's checksums are verified before it is written, and data is copied before the base
/// backups that use it. After an interruption, run the command again to copy the rest.
#[derive(Debug, ClapArgs)]
pub(crate) struct CopyArgs {
    /// Archive to copy, or one of its restore points: ARCHIVE[@POINT].
    pub from: String,
    /// Destination: a new or empty directory or URL, or an earlier copy.
    pub to: String,
    /// Copy only the newest restore point.
    #[arg(long)]
    pub latest: bool,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub other: OtherStoreArgs,
    #[command(flatten)]
    pub keys: ReadKeyArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Replace an archive's missing or corrupt objects from a copy.
///
/// The archive is verified first. A corrupt object is removed only after its replacement has been
/// read and verified.
#[derive(Debug, ClapArgs)]
pub(crate) struct RepairArgs {
    /// Archive to repair.
    pub archive: String,
    /// Copy of the archive to take objects from.
    #[arg(long, value_name = "ARCHIVE")]
    pub from: String,
    /// Verification level.
    #[arg(long, value_enum, default_value_t = VerifyLevel::Read)]
    pub level: VerifyLevel,
    /// Confirm that all keys erased from this archive (rekindle archive forget) were also erased
    /// from the copy. Missing parts of the change log can then be taken from the copy.
    #[arg(long = "copy-already-erased", alias = "erased-there")]
    pub erased_there: bool,
    /// Print the plan and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation before replacing a corrupt object.
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub other: OtherStoreArgs,
    #[command(flatten)]
    pub keys: ReadKeyArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// How results are printed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable text.
    #[default]
    Table,
    /// JSON, with etcdutl's field names where they exist.
    Json,
    /// One `"Name" : value` pair on each line.
    Fields,
    /// One line of comma-separated values, as etcdutl prints.
    Simple,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct OutputArgs {
    /// Output format [default: ETCDCTL_WRITE_OUT, else table]
    #[arg(
        short = 'w',
        long = "write-out",
        value_enum,
        value_name = "FORMAT",
        help_heading = "Output"
    )]
    pub format: Option<Format>,
}

impl OutputArgs {
    /// The format from the flag or the environment. A format in the environment that only etcdctl
    /// has is ignored.
    pub(crate) fn format(&self) -> Format {
        self.format_or(Format::default())
    }

    /// [`OutputArgs::format`] with another default.
    pub(crate) fn format_or(&self, default: Format) -> Format {
        self.format_with_env(&crate::ops::access::cluster::env_var).unwrap_or(default)
    }

    fn format_with_env(&self, env: EnvLookup<'_>) -> Option<Format> {
        let named = || Format::from_str(&etcdctl_var(env, "WRITE_OUT")?, false).ok();
        self.format.or_else(named)
    }
}

/// etcdctl's connection flags. Each falls back to a REKINDLE_ variable, then to an ETCDCTL_
/// variable.
#[derive(Debug, Default, ClapArgs)]
#[command(next_help_heading = "Connection")]
pub(crate) struct ConnectArgs {
    /// Comma-separated etcd endpoints [default: from the static pod manifest, else 127.0.0.1:2379]
    #[arg(long, value_name = "URLS")]
    pub endpoints: Option<String>,
    /// Use all endpoints from the cluster's member list.
    #[arg(long)]
    pub cluster: bool,
    /// CA bundle for verifying the etcd servers' certificates.
    #[arg(long, value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// Client certificate.
    #[arg(long, value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// Private key of the client certificate.
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// etcd user, as USER[:PASSWORD]. Prompts for the password if none is given.
    #[arg(long)]
    pub user: Option<String>,
    /// Password of the etcd user. Prefer ETCDCTL_PASSWORD, which does not appear in the process
    /// list.
    #[arg(long)]
    pub password: Option<String>,
    /// Do not verify the servers' certificates. Only for tests.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true",
          value_name = "BOOL", value_parser = parse_bool)]
    pub insecure_skip_tls_verify: Option<bool>,
    /// Timeout for connecting to an endpoint [default: 2s]
    #[arg(long, value_name = "DURATION", value_parser = crate::ops::time::parse_duration)]
    pub dial_timeout: Option<Duration>,
    /// Timeout for short requests [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = crate::ops::time::parse_duration)]
    pub command_timeout: Option<Duration>,
    /// Abort a snapshot if no data arrives for this duration [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = crate::ops::time::parse_duration)]
    pub stall_timeout: Option<Duration>,
    /// Idle time before a keepalive ping is sent [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = crate::ops::time::parse_duration)]
    pub keepalive_time: Option<Duration>,
    /// Timeout for the reply to a keepalive ping [default: 6s]
    #[arg(long, value_name = "DURATION", value_parser = crate::ops::time::parse_duration)]
    pub keepalive_timeout: Option<Duration>,
    /// Read endpoints and certificates from a static pod manifest. kubeadm's manifest is used
    /// automatically if it exists and no endpoint is given.
    #[arg(long, value_name = "FILE", num_args = 0..=1, require_equals = true,
          default_missing_value = crate::ops::access::manifest::KUBEADM_PATH)]
    pub from_manifest: Option<PathBuf>,
    /// Ignored; accepted for compatibility with etcdctl. The endpoint's scheme selects TLS.
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true, value_parser = parse_bool)]
    pub insecure_transport: Option<Option<bool>>,
    /// Not supported; use --endpoints instead.
    #[arg(short = 'd', long, hide = true)]
    pub discovery_srv: Option<String>,
}

fn parse_bool(text: &str) -> Result<bool, &'static str> {
    crate::command_line::parse_switch(text).ok_or("expected true or false")
}

/// The variables that [`crate::connect`] reads.
pub(crate) const ENVIRONMENT_HELP: &str = "Environment variables, used if the flag is not given: ETCDCTL_ENDPOINTS, ETCDCTL_CACERT, \
     ETCDCTL_CERT, ETCDCTL_KEY, ETCDCTL_USER, ETCDCTL_PASSWORD, ETCDCTL_INSECURE_SKIP_TLS_VERIFY, \
     ETCDCTL_DIAL_TIMEOUT, ETCDCTL_COMMAND_TIMEOUT, ETCDCTL_STALL_TIMEOUT, \
     ETCDCTL_KEEPALIVE_TIME, ETCDCTL_KEEPALIVE_TIMEOUT, ETCDCTL_WRITE_OUT. The same names with \
     the prefix REKINDLE_ take precedence.";

/// Save a snapshot to a file, a URL or an archive.
///
/// Selects a healthy, up-to-date member, preferably a follower. Verifies the SHA-256 while the
/// snapshot streams, and checks every page and key. The file gets its final name only after these
/// checks.
#[derive(Debug, ClapArgs)]
#[command(after_help = ENVIRONMENT_HELP)]
pub(crate) struct SaveArgs {
    /// File, URL or archive to write to. Date patterns such as %Y-%m-%d are expanded in UTC. An
    /// existing file or object is replaced after the new one is complete.
    #[arg(required_unless_present = "storage_provider")]
    pub target: Option<String>,
    #[command(flatten)]
    pub spool: SpoolArgs,
    #[command(flatten)]
    pub store: StoreArgs,
    /// For an archive: write a full backup that shares no data with older restore points. Use this
    /// if older data may be corrupt.
    #[arg(long)]
    pub full: bool,
    /// Save from a member even if the cluster has no quorum. The snapshot may be out of date.
    #[arg(long = "allow-no-quorum", alias = "without-quorum")]
    pub without_quorum: bool,
    /// Overwrite the existing snapshot even if it contains revisions that the cluster no longer
    /// has. By default, such a snapshot is kept as NAME.kept-TIME-rREVISION.
    #[arg(long)]
    pub allow_history_loss: bool,
    #[command(flatten)]
    pub encryption: keys::EncryptArgs,
    #[command(flatten)]
    pub keys: WriteKeyArgs,
    #[command(flatten)]
    pub connect: ConnectArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Check a snapshot, data directory or restore point.
///
/// Checks every page, and prints the hash, revision, key count, size, buckets and Kubernetes
/// resources. The source is never modified. Exit code 3 if it is corrupt.
#[derive(Debug, ClapArgs)]
pub(crate) struct StatusArgs {
    /// Snapshot file, db file, data directory of a stopped member, or ARCHIVE[@POINT].
    #[arg(required_unless_present = "storage_provider")]
    pub source: Option<PathBuf>,
    #[command(flatten)]
    pub spool: SpoolArgs,
    #[command(flatten)]
    pub store: StoreArgs,
    /// Also verify the snapshot's SHA-256 checksum. This reads the file again, and is the only
    /// check that covers the bytes of values. Exit code 3 if the file has no checksum.
    #[arg(long)]
    pub verify_hash: bool,
    /// WAL directory of the member, if it is outside the data directory.
    #[arg(long, value_name = "DIR")]
    pub wal_dir: Option<PathBuf>,
    #[command(flatten)]
    pub keys: ReadKeyArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Compute the HashKV of a backup or data directory.
///
/// Compare the result with `etcdctl endpoint hashkv`. At the same revision and compact revision,
/// equal hashes mean equal data. The source is never modified.
#[derive(Debug, ClapArgs)]
pub(crate) struct HashkvArgs {
    /// Snapshot file, db file, data directory of a stopped member, or ARCHIVE[@POINT].
    #[arg(required_unless_present = "storage_provider")]
    pub source: Option<PathBuf>,
    #[command(flatten)]
    pub spool: SpoolArgs,
    #[command(flatten)]
    pub store: StoreArgs,
    /// Hash the keys up to this revision; 0 means the latest.
    #[arg(long, default_value_t = 0, value_name = "REVISION")]
    pub rev: i64,
    /// Hash as if compacted at this revision [default: the source's compact revision]
    #[arg(long, value_name = "REVISION", allow_negative_numbers = true)]
    pub compact_rev: Option<i64>,
    /// Compute the hash as etcd before 3.4.34 and 3.5.16 does: include keys that were deleted at
    /// exactly the compact revision.
    #[arg(long)]
    pub old_tombstone_rule: bool,
    #[command(flatten)]
    pub keys: ReadKeyArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Restore a backup into new etcd data directories.
///
/// Builds and verifies the new data directory, then moves it into place. An existing data directory
/// is renamed to <data-dir>.before-<time> and never deleted. The restored database is defragmented.
/// This command does not stop or start etcd; `rekindle recover` does.
#[derive(Debug, ClapArgs)]
pub(crate) struct RestoreArgs {
    /// Snapshot file, db file, data directory of a stopped member, or ARCHIVE[@POINT].
    #[arg(required_unless_present_any = ["rollback", "resume", "storage_provider"])]
    pub source: Option<PathBuf>,
    #[command(flatten)]
    pub spool: SpoolArgs,
    #[command(flatten)]
    pub store: StoreArgs,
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
          default_missing_value = crate::ops::access::manifest::KUBEADM_PATH)]
    pub from_manifest: Option<PathBuf>,
    /// Do not verify the SHA-256 checksum. Required for a db file copied from a data directory,
    /// which has none.
    #[arg(long)]
    pub skip_hash_check: bool,
    /// Increase the revision by this amount; use with --mark-compacted [default: 0; for Kubernetes
    /// data, the smallest multiple of 1000000000 that is above all revisions in the archive and the
    /// data directory]
    #[arg(long, value_name = "AMOUNT")]
    pub bump_revision: Option<u64>,
    /// Mark all revisions before the bumped revision as compacted, so that watchers reload their
    /// data.
    #[arg(long)]
    pub mark_compacted: bool,
    /// Highest revision that the cluster is known to have reached [default: read from the archive
    /// and the data directory]. `rekindle recover` passes the same value to every host.
    #[arg(long, hide = true, value_name = "REVISION")]
    pub highest_revision: Option<i64>,
    /// Restore only the current version of each key, and mark all history as compacted. A restore that bumps the
    /// revision always does this. Use it for a backup of a cluster that exceeded its quota (NOSPACE).
    #[arg(long)]
    pub compact: bool,
    /// Compact the restored history at this revision instead of the compact revision recorded in
    /// the change log; 0 keeps all history. `rekindle recover` passes the same value to every host.
    #[arg(long, hide = true, value_name = "REVISION")]
    pub compact_revision: Option<i64>,
    /// Database size quota that etcd will run with, in bytes. The restore is refused if the
    /// database is larger; otherwise any NOSPACE alarm is cleared [default: the manifest's quota,
    /// else etcd's default of 2 GiB unless the backup is larger]
    #[arg(long, value_name = "BYTES")]
    pub quota_backend_bytes: Option<u64>,
    /// Restore even if a server is listening at the peer URLs.
    #[arg(long)]
    pub allow_live_peers: bool,
    /// Skip the check for free disk space. If the disk fills up, the existing data directory is
    /// unchanged.
    #[arg(long = "skip-space-check", alias = "allow-little-space")]
    pub allow_little_space: bool,
    /// WAL directory of the source, if the source is a data directory with a separate WAL.
    #[arg(long, value_name = "DIR")]
    pub source_wal_dir: Option<PathBuf>,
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
    #[command(flatten)]
    pub point: PointArgs,
    /// Which users, roles and passwords to restore if the restore point would grant access that has
    /// since been revoked.
    #[arg(long, value_name = "WHICH", value_enum)]
    pub accept_auth_from: Option<AuthFrom>,
    /// How to restore leases and the keys attached to them.
    #[arg(long, value_name = "MODE", value_enum, default_value_t)]
    pub leases: LeasesArg,
    #[command(flatten)]
    pub keys: ReadKeyArgs,
    /// Ignored; accepted for compatibility with etcdutl.
    #[arg(long, hide = true, value_name = "BYTES")]
    pub initial_memory_map_size: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn format_falls_back_to_environment() {
        let format = |flag: Option<Format>, value: &str| {
            let env = |name: &str| (name == "ETCDCTL_WRITE_OUT").then(|| value.to_owned());
            OutputArgs { format: flag }.format_with_env(&env).unwrap_or_default()
        };
        assert_eq!(format(None, "json"), Format::Json);
        assert_eq!(format(Some(Format::Fields), "json"), Format::Fields);
        // A format that only etcdctl has.
        assert_eq!(format(None, "protobuf"), Format::Table);
        assert_eq!(OutputArgs { format: None }.format_with_env(&|_| None), None);
    }

    #[test]
    fn save_help_lists_every_variable() {
        let mut command = Args::command();
        let help = command.find_subcommand_mut("save").unwrap().render_help().to_string();
        let (source, _tests) =
            include_str!("../ops/access/cluster.rs").split_once("#[cfg(test)]").unwrap();
        let quoted = source.split('"').filter(|text| {
            text.len() > 2
                && text.chars().all(|letter| letter.is_ascii_uppercase() || letter == '_')
        });
        let names: Vec<_> = quoted.filter(|name| *name != "DISCOVERY_SRV").collect();
        assert!(names.len() >= 12, "{names:?}");
        for name in names {
            assert!(help.contains(&format!("ETCDCTL_{name}")), "{name} in {help}");
        }
    }
}
