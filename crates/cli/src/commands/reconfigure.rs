//! `rekindle reconfigure`.

use crate::args::member::MemberArgs;
use clap::Args as ClapArgs;
use rekindle_config::parse_duration;
use rekindle_ops::context::Context;
use rekindle_ops::error::Failure;
use rekindle_ops::options::{ConnectOptions, ReadKeyOptions, StorageOptions};
use rekindle_recovery::reconfigure::{ReconfigureOptions, reconfigure};
use std::path::PathBuf;
use std::time::Duration;

/// Decide how this host's etcd must start (for ExecStartPre in its systemd unit)
///
/// A member with intact data starts unchanged. For a member without data, there are three cases. If
/// the member has been added to a running cluster, it joins that cluster. If the archive has never
/// contained a cluster, the member starts a new cluster. If all hosts have reported in the
/// archive's storage that their data is lost, the member is restored from the archive. In every
/// other case, the command fails and prints what to do, and etcd does not start.
///
/// With --env-file, ETCD_INITIAL_CLUSTER and ETCD_INITIAL_CLUSTER_STATE are written to a file for
/// the unit's EnvironmentFile=.
#[derive(Debug, ClapArgs)]
pub(crate) struct ReconfigureArgs {
    /// Archive to restore from. It is also used to check whether a cluster existed before [default:
    /// all configured archives]
    pub archive: Option<String>,
    /// All members of a new or restored cluster, as NAME=PEER-URL,...
    #[arg(long, value_name = "MEMBERS")]
    pub initial_cluster: String,
    /// Write etcd's startup settings to this environment file
    #[arg(long = "env-file", alias = "environment", value_name = "FILE")]
    pub environment: Option<PathBuf>,
    /// Start a new, empty cluster although no archive is configured. Use it only if no cluster
    /// existed before
    #[arg(long = "allow-new-cluster", alias = "allow-fresh")]
    pub allow_fresh: bool,
    /// In a restore, write only the current version of each key, and mark all history as compacted.
    #[arg(long)]
    pub compact: bool,
    /// Database size limit that etcd will run with, in bytes. The restore is refused if the
    /// database is larger. Defaults to the quota in the manifest or systemd unit. If neither sets a
    /// quota, etcd's default of 2 GiB is used, unless the backup is already larger
    #[arg(long, value_name = "BYTES")]
    pub quota_backend_bytes: Option<u64>,
    /// Timeout for the responses of the other members
    #[arg(long = "peer-timeout", alias = "answer-within", value_name = "DURATION", value_parser = parse_duration, default_value = "5s")]
    pub answer_within: Duration,
    #[command(flatten)]
    pub member: MemberArgs,
    #[command(flatten)]
    pub store: StorageOptions,
    #[command(flatten)]
    pub keys: ReadKeyOptions,
    #[command(flatten)]
    pub connect: ConnectOptions,
}

impl From<&ReconfigureArgs> for ReconfigureOptions {
    fn from(args: &ReconfigureArgs) -> Self {
        let ReconfigureArgs {
            archive,
            initial_cluster,
            environment,
            allow_fresh,
            compact,
            quota_backend_bytes,
            answer_within,
            member,
            store,
            keys,
            connect,
        } = args;
        Self {
            archive: archive.clone(),
            initial_cluster: initial_cluster.clone(),
            environment: environment.clone(),
            allow_fresh: *allow_fresh,
            compact: *compact,
            quota_backend_bytes: *quota_backend_bytes,
            answer_within: *answer_within,
            member: member.into(),
            store: store.clone(),
            keys: keys.clone(),
            connect: connect.clone(),
        }
    }
}

pub(crate) fn run(context: &Context, args: &ReconfigureArgs) -> Result<(), Failure> {
    reconfigure(context, &args.into())
}
