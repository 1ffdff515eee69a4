//! `rekindle defragment`: defragments members with much free space, one at a time.

use crate::args::OutputArgs;
use crate::output::print_report;
use clap::Args as ClapArgs;
use rekindle_ops::cluster::defragment::{DefragmentOptions, defragment};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;

/// Defragment members whose database files contain much free space
///
/// A member cannot serve requests while it is defragmented, so members are processed one at a time,
/// and the leader last. Each step starts only if all members are reachable, consistent and up to
/// date. The command stops if a member does not become healthy again. It covers all members in the
/// cluster's member list.
#[derive(Debug, ClapArgs)]
pub(crate) struct DefragmentArgs {
    #[command(flatten)]
    pub options: DefragmentOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

pub(crate) fn run(context: &Context, args: &DefragmentArgs) -> Result<(), Failure> {
    print_report(&defragment(context, &args.options)?, args.output.format())
}
