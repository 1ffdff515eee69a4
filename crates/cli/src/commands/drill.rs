//! `rekindle drill`: tests a backup by restoring it into a temporary etcd.

use crate::args::keys::ReadKeyArgs;
use crate::args::{OutputArgs, SpoolArgs, StoreArgs};
use crate::output::print_report;
use clap::Args as ClapArgs;
use rekindle_config::drill_probe::Probe;
use rekindle_config::parse_duration;
use rekindle_ops::context::Context;
use rekindle_ops::drill::{DrillOptions, drill};
use rekindle_ops::error::Failure;
use std::path::PathBuf;
use std::time::Duration;

/// Test a backup by restoring it into a temporary etcd
///
/// The drill restores one member into a temporary directory in the spool and starts etcd on the
/// loopback interface. It compares etcd's HashKV with the backup's, checks each --probe, and writes
/// a test key. It then stops etcd and removes the directory. The exit code is 3 if the restored
/// data does not match the backup.
///
/// If --etcd is not set and etcd is not in PATH, no etcd is started. The restored files are checked
/// instead, and their HashKV is compared with the backup's and with a recorded member hash.
#[derive(Debug, ClapArgs)]
pub(crate) struct DrillArgs {
    /// Backup to test: ARCHIVE[@POINT], a snapshot file or URL, or the data directory of a stopped
    /// member
    #[arg(required_unless_present = "storage_provider")]
    pub source: Option<PathBuf>,
    /// Test a random restore point of the archive, other than the newest
    #[arg(long)]
    pub random: bool,
    /// Accept a file that has no SHA-256, such as a db file copied from a data directory.
    #[arg(long)]
    pub skip_hash_check: bool,
    /// Path of the etcd binary to start [default: drill.etcd in --config, else etcd in PATH if
    /// present]
    #[arg(long, value_name = "FILE")]
    pub etcd: Option<PathBuf>,
    /// Require at least one key (PREFIX) or COUNT keys (PREFIX=COUNT) with this prefix; can be
    /// repeated [default: drill.probes in --config]
    #[arg(long = "probe", value_name = "PREFIX", value_parser = Probe::parse)]
    pub probes: Vec<Probe>,
    /// Fail if the drill takes longer than this duration [default: drill.maxDuration in --config]
    #[arg(long = "max-duration", alias = "within", value_name = "DURATION", value_parser = parse_duration)]
    pub within: Option<Duration>,
    /// Restore only the current version of each key, as restore --compact does.
    #[arg(long)]
    pub compact: bool,
    /// Database size limit of the cluster, in bytes. The drill fails if the database is larger
    /// [default: the quota in the configured manifest, else no limit]
    #[arg(long, value_name = "BYTES")]
    pub quota_backend_bytes: Option<u64>,
    /// Timeout for the temporary etcd to start
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "2m")]
    pub start_timeout: Duration,
    /// etcd user as USER[:PASSWORD], if authentication is enabled; the password can also be set in
    /// ETCDCTL_PASSWORD
    #[arg(long)]
    pub user: Option<String>,
    #[command(flatten)]
    pub spool: SpoolArgs,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub keys: ReadKeyArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

impl From<&DrillArgs> for DrillOptions {
    fn from(args: &DrillArgs) -> Self {
        let DrillArgs {
            source,
            random,
            skip_hash_check,
            etcd,
            probes,
            within,
            compact,
            quota_backend_bytes,
            start_timeout,
            user,
            spool,
            store,
            keys,
            output: _,
        } = args;
        Self {
            source: source.clone(),
            random: *random,
            skip_hash_check: *skip_hash_check,
            etcd: etcd.clone(),
            probes: probes.clone(),
            within: *within,
            compact: *compact,
            quota_backend_bytes: *quota_backend_bytes,
            start_timeout: *start_timeout,
            user: user.clone(),
            spool: spool.spool.clone(),
            store: store.into(),
            keys: keys.into(),
        }
    }
}

pub(crate) fn run(context: &Context, args: &DrillArgs) -> Result<(), Failure> {
    // The restored data includes the cluster's secrets.
    rekindle_os::fs::set_private_umask();
    let outcome = drill(context, &args.into())?;
    print_report(&outcome.report, args.output.format())?;
    outcome.status
}
