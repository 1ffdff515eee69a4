//! `rekindle check`: reports a cluster's health as a table and an exit code.

use crate::args::OutputArgs;
use crate::output;
use clap::Args as ClapArgs;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_recovery::check::{self, CheckOptions, FindSnapshot};
use std::io::Write;

/// Check the health of every cluster member, and suggest fixes
///
/// Queries all members in parallel for their status, certificate and clock, and sends each a
/// linearizable read, which needs a quorum. Also compares the cluster with the settings of this
/// host's etcd, and with the archives of --config.
///
/// The first line names the members that could not be queried, if there are any.
///
/// Exit codes: 0 no critical problem; 5 none was found, but a check could not finish; 10 available, but
/// with a critical problem; 11 no member that answers has a quorum; 12 no endpoint is reachable.
/// With --state, a cluster that was reachable in an earlier check gives 11 instead of 12.
#[derive(Debug, ClapArgs)]
pub(crate) struct CheckArgs {
    #[command(flatten)]
    pub options: CheckOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

pub(crate) fn run(context: &Context, args: &CheckArgs) -> Result<(), Failure> {
    let find_snapshot: FindSnapshot = |context| Some(super::doctor::last_snapshot(context)?.0);
    let options = CheckOptions { find_snapshot: Some(find_snapshot), ..args.options.clone() };
    if let Some(interval) = options.watch {
        return check::watch(context, &options, interval, |report| {
            output::print_report(report, args.output.format())?;
            let _ = std::io::stdout().flush();
            Ok(())
        });
    }
    let result = check::check(context, &options)?;
    output::print_verdict(&result, args.output.format(), result.exit_status())
}
