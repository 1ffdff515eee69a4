//! `rekindle drill`: tests a backup by restoring it into a temporary etcd.

use crate::args::OutputArgs;
use crate::output::print_verdict;
use clap::Args as ClapArgs;
use rekindle_ops::restore::drill::{DrillOptions, drill};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;

/// Test a backup by restoring it into a temporary etcd
///
/// The drill restores one member into a temporary directory under --spool and starts etcd for local
/// clients only. It compares etcd's HashKV with the backup's, checks each --probe, and writes
/// a test key. It then stops etcd and removes the directory. The exit code is 3 if the restored
/// data does not match the backup.
///
/// Without --etcd, the drill starts the etcd in PATH, or a copy of the binary in this host's static
/// pod. If there is neither, the restored files are checked instead, and their HashKV is compared
/// with the backup's and with a recorded member hash. The files are also checked if etcd starts but
/// the drill cannot log in.
#[derive(Debug, ClapArgs)]
pub(crate) struct DrillArgs {
    #[command(flatten)]
    pub options: DrillOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

pub(crate) fn run(context: &Context, args: &DrillArgs) -> Result<(), Failure> {
    // The restored data includes the cluster's secrets.
    rekindle_os::fs::set_private_umask();
    let outcome = drill(context, &args.options)?;
    print_verdict(&outcome.report, args.output.format(), outcome.status)
}
