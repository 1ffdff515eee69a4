//! `rekindle reconfigure`.

use clap::Args as ClapArgs;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_recovery::reconfigure::{ReconfigureOptions, reconfigure};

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
// `rebuild` restores etcd's unit as it was saved, so this command keeps the earlier names of its flags.
#[command(mut_arg("store_ca", |arg| arg.alias("store-ca")))]
pub(crate) struct ReconfigureArgs {
    #[command(flatten)]
    pub options: ReconfigureOptions,
}

pub(crate) fn run(context: &Context, args: &ReconfigureArgs) -> Result<(), Failure> {
    reconfigure(context, &args.options)
}
