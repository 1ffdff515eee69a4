//! `rekindle hashkv`: computes etcd's HashKV from a backup.

use crate::args::OutputArgs;
use crate::output::print_report;
use clap::Args as ClapArgs;
use rekindle_ops::inspect::hashkv::{HashkvOptions, hashkv};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;

/// Compute the HashKV of a backup or data directory.
///
/// Compare the result with `etcdctl endpoint hashkv`. At the same revision and compact revision,
/// equal hashes mean equal data. The source is never modified.
#[derive(Debug, ClapArgs)]
pub(crate) struct HashkvArgs {
    #[command(flatten)]
    pub options: HashkvOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

pub(crate) fn run(context: &Context, args: &HashkvArgs) -> Result<(), Failure> {
    print_report(&hashkv(context, &args.options)?, args.output.format())
}
