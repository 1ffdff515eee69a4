//! `rekindle recover`.

use crate::args::OutputArgs;
use crate::output::{self, Format};
use clap::Args as ClapArgs;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_recovery::recover::{RecoverOptions, recover};

/// Recover the whole cluster from its members' data or from a backup, with the least data loss
///
/// Finds the members' hosts, inspects them and the backup, shows one plan, and asks for
/// confirmation. With --all-members, the plan starts or replaces members if a quorum has intact
/// data. Otherwise it restores the newest member's data, the backup, or salvaged data. The command
/// also asks before it stops a running etcd to inspect its data. With ARCHIVE@POINT or an
/// equivalent flag, that point is restored whatever data the hosts have.
///
/// For a restore, every etcd is stopped and its data directory is fenced. Each member is restored next to its
/// old data, moved into place and started. The command waits until all members are healthy and
/// report the HashKV of the restored data. Static pods of kube-apiserver, kube-controller-manager
/// and kube-scheduler are stopped with etcd, and started again at the end. Old data is moved aside,
/// never deleted.
///
/// If a step fails, all hosts are rolled back, unless the restored cluster may already be serving
/// requests. In that case, use --resume ID to continue, or --resume ID --rollback to return to the
/// old data. If you interrupt the command before the restored data is moved into place, it rolls
/// back. If you interrupt it later, it finishes the recovery.
#[derive(Debug, ClapArgs)]
pub(crate) struct RecoverArgs {
    #[command(flatten)]
    pub options: RecoverOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

pub(crate) fn run(context: &Context, args: &RecoverArgs) -> Result<(), Failure> {
    // Released programs may have ETCDCTL_WRITE_OUT set, so only the flag selects a report.
    let format = args.output.format.filter(|format| *format != Format::Table);
    let report = recover(context, &args.options, format.is_some())?;
    format.map_or(Ok(()), |format| output::print_report(&report, format))?;
    report.status()
}
