//! `rekindle status`: reports a source's contents and checks its integrity.

use crate::args::OutputArgs;
use crate::output::print_verdict;
use clap::Args as ClapArgs;
use rekindle_ops::inspect::status::{StatusOptions, status};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;

/// Check a snapshot, data directory or restore point.
///
/// Checks every page, and prints the hash, revision, key count, size, buckets and Kubernetes
/// resources. The source is never modified. Exit code 3 if it is corrupt.
#[derive(Debug, ClapArgs)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    pub options: StatusOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

pub(crate) fn run(context: &Context, args: &StatusArgs) -> Result<(), Failure> {
    let outcome = status(context, &args.options)?;
    print_verdict(&outcome.report, args.output.format(), outcome.status)
}
