//! `rekindle salvage`: writes what is readable of a corrupt database as a snapshot.

use crate::args::OutputArgs;
use crate::output::print_report;
use clap::Args as ClapArgs;
use rekindle_ops::restore::salvage::{SalvageOptions, salvage};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;

/// Recover what is readable from a corrupt database, and write it as a snapshot.
///
/// Use this command if etcd does not start and there is no recent backup. If the other members are
/// healthy, use `rekindle replace` instead, which loses nothing.
///
/// Gaps are filled from unreachable pages, from each --fill-from, and from the member's WAL. The
/// report lists what is still missing or uncertain. If the list is not empty, the snapshot is
/// written only with --accept-loss; otherwise the exit code is 4. The source is never modified.
#[derive(Debug, ClapArgs)]
pub(crate) struct SalvageArgs {
    #[command(flatten)]
    pub options: SalvageOptions,
    #[command(flatten)]
    pub report: OutputArgs,
}

pub(crate) fn run(context: &Context, args: &SalvageArgs) -> Result<(), Failure> {
    let (summary, status) = salvage(context, &args.options)?;
    print_report(&summary, args.report.format())?;
    status
}
