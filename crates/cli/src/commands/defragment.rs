//! `rekindle defragment`: defragments members with much free space, one at a time.

use crate::args::{ConnectArgs, OutputArgs};
use crate::output::print_report;
use clap::Args as ClapArgs;
use rekindle_config::parse_bytes;
use rekindle_ops::context::Context;
use rekindle_ops::defragment::{DefragmentOptions, defragment};
use rekindle_ops::error::Failure;
use std::num::NonZeroU64;

/// Defragment members whose database files contain much free space
///
/// A member cannot serve requests while it is defragmented, so members are processed one at a time,
/// and the leader last. Each step starts only if all members are reachable, consistent and up to
/// date. The command stops if a member does not become healthy again. It covers all members in the
/// cluster's member list.
#[derive(Debug, ClapArgs)]
pub(crate) struct DefragmentArgs {
    /// Minimum free space in a member's database file for the member to be defragmented
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes, default_value = "100MiB")]
    pub free_bytes: NonZeroU64,
    /// Minimum free space as a percentage of the database file; a member is defragmented only if it
    /// also meets --free-bytes
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u64).range(0..=100), default_value_t = 45)]
    pub free_percent: u64,
    /// Print the plan without defragmenting
    #[arg(long)]
    pub dry_run: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub connect: ConnectArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

impl From<&DefragmentArgs> for DefragmentOptions {
    fn from(args: &DefragmentArgs) -> Self {
        let DefragmentArgs { free_bytes, free_percent, dry_run, yes, connect, output: _ } = args;
        Self {
            free_bytes: *free_bytes,
            free_percent: *free_percent,
            dry_run: *dry_run,
            yes: *yes,
            connect: connect.into(),
        }
    }
}

pub(crate) fn run(context: &Context, args: &DefragmentArgs) -> Result<(), Failure> {
    print_report(&defragment(context, &args.into())?, args.output.format())
}
