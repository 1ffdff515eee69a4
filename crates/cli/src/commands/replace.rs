//! `rekindle replace`.

use crate::args::OutputArgs;
use crate::output::{self, Format};
use clap::Args as ClapArgs;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_recovery::replace::{ReplaceOptions, replace};

/// Replace this host's failed etcd member while the other members have a quorum
///
/// Run the command on the failed member's host. It stops etcd, moves the data directory aside,
/// blocks etcd from starting, removes the member, and adds it again as a learner. It then starts etcd with an empty
/// data directory, and promotes the learner when it has caught up. No data is deleted.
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
    let report = replace(context, &args.options, format.is_some())?;
    format.map_or(Ok(()), |format| output::print_report(&report, format))
}
