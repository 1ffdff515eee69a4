//! `rekindle unattended`: this host's part of automatic recovery.

use clap::Args as ClapArgs;
use rekindle_ops::access::key_files::create_signing_key;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::ConnectOptions;
use rekindle_recovery::auto_recovery::{adopt, participate};
use std::path::PathBuf;

/// Run this host's part of automatic recovery (started by the agent)
///
/// The hosts are listed under `autoRecovery` in the configuration. When the cluster has had no
/// leader for long enough, all hosts stop etcd, report their data through an archive's storage, and
/// agree on one plan. If a quorum of members has intact data, they are restarted and nothing is
/// lost. Otherwise, all members are restored from the source that loses the least data. If the safe
/// choice is unclear, the agent alerts an administrator.
#[derive(Debug, ClapArgs)]
pub(crate) struct AutoRecoveryArgs {
    /// Create this host's signing key in FILE, and print the public key for the configuration of
    /// all hosts
    #[arg(long = "generate-key", value_name = "FILE", conflicts_with = "adopt")]
    pub make_key: Option<PathBuf>,
    /// Register the running cluster as the current cluster, after a manual recovery
    #[arg(long)]
    pub adopt: bool,
    #[command(flatten)]
    pub connect: ConnectOptions,
}

pub(crate) fn run(context: &Context, args: &AutoRecoveryArgs) -> Result<(), Failure> {
    let AutoRecoveryArgs { make_key, adopt: should_adopt, connect } = args;
    match make_key {
        Some(path) => context.print(&format!("{}\n", create_signing_key(path)?)),
        None if *should_adopt => adopt(context, connect),
        None => participate(context, connect),
    }
}
