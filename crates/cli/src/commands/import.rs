//! `rekindle archive import`: imports the backups of other tools into an archive.

use crate::args::OutputArgs;
use crate::output::print_verdict;
use clap::Args as ClapArgs;
use rekindle_ops::archive::import::{self, ImportOptions};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;

/// Import backups from another tool into an archive
///
/// The full and delta snapshots of etcdbrctl (etcd-druid, Gardener) become a timeline in which
/// every revision can be restored, with the timestamps that etcdbrctl recorded.
///
/// Each plain snapshot, compressed or not, becomes one restore point. Its time is the file's
/// modification time, or the time in the file name if the file is a later copy.
#[derive(Debug, ClapArgs)]
pub(crate) struct ImportArgs {
    #[command(flatten)]
    pub options: ImportOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

pub(crate) fn run(context: &Context, args: &ImportArgs) -> Result<(), Failure> {
    let Some(outcome) = import::run(context, &args.options)? else { return Ok(()) };
    print_verdict(&outcome.report, args.output.format(), outcome.status)
}
