//! `rekindle replace`.

use crate::args::OutputArgs;
use crate::output::{self, Format};
use clap::Args as ClapArgs;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_recovery::replace::{ReplaceOptions, replace, replace_host};

/// Replace a failed etcd member or a lost host while the other members have a quorum
///
/// Run the command on the failed member's host. It stops etcd, moves the data directory aside,
/// blocks etcd from starting, removes the member, and adds it again as a learner. It then starts etcd with an empty
/// data directory, and promotes the learner when it has caught up. No data is deleted.
///
/// For a lost host, run the command on a host that is left, with --name and --host. It writes the lost
/// host's saved files to a fresh host, replaces the member and its Kubernetes Node, and starts the agent.
/// It can also add a former member again.
///
/// If the command is interrupted, run it again to resume. It also continues with a learner that was
/// added by other means.
#[derive(Debug, ClapArgs)]
pub(crate) struct ReplaceArgs {
    #[command(flatten)]
    pub options: ReplaceOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

pub(crate) fn run(context: &Context, args: &ReplaceArgs) -> Result<(), Failure> {
    // Released programs may have ETCDCTL_WRITE_OUT set, so only the flag selects a report.
    let format = args.output.format.filter(|format| *format != Format::Table);
    if args.options.new_host.host.is_some() {
        let report = replace_host(context, &args.options, format.is_some())?;
        output::print_report(&report, format.unwrap_or_default())?;
        return report.status();
    }
    let report = replace(context, &args.options, format.is_some())?;
    format.map_or(Ok(()), |format| output::print_report(&report, format))?;
    report.status()
}
