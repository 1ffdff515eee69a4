//! `rekindle restore-files`: lists, compares and restores a host's saved files.

use crate::args::OutputArgs;
use crate::output::print_verdict;
use clap::Args as ClapArgs;
use rekindle_ops::backup::host_files::{self, RestoreFilesOptions};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;

/// Restore a host's certificates, manifests and configuration files from an archive
///
/// Without --host, the command lists the saved file sets of all hosts. With --host and --to, it
/// writes the files under that directory with their original owners and permissions; use --to / for
/// the original locations. If an existing file has different content, nothing is written, unless
/// --replace is set.
///
/// --list shows the saved files, and --diff compares them with the files on this host.
#[derive(Debug, ClapArgs)]
pub(crate) struct RestoreFilesArgs {
    #[command(flatten)]
    pub options: RestoreFilesOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

pub(crate) fn run(context: &Context, args: &RestoreFilesArgs) -> Result<(), Failure> {
    let outcome = host_files::restore(context, &args.options)?;
    print_verdict(&outcome.report, args.output.format(), outcome.status)
}
