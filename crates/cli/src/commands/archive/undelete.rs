//! `rekindle archive undelete`: recovers deleted and overwritten objects in a versioned bucket.

use crate::args::OutputArgs;
use crate::output::print_report;
use clap::Args as ClapArgs;
use rekindle_ops::context::Context;
use rekindle_ops::error::Failure;
use rekindle_ops::undelete::{self, UndeleteOptions};

/// Recover an archive that was deleted or overwritten in a versioned S3 bucket.
///
/// Each object's original version is written on top of it; no version is removed. With
/// --versions-before, only the changes since that time are undone, and objects that were added
/// since then are deleted. Stop the agent and capture first. To read the archive without changing
/// it, add --old-versions to list, verify, copy or restore instead.
#[derive(Debug, ClapArgs)]
pub(crate) struct UndeleteArgs {
    #[command(flatten)]
    pub options: UndeleteOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

pub(super) fn run(context: &Context, args: &UndeleteArgs) -> Result<(), Failure> {
    print_report(&undelete::run(context, &args.options)?, args.output.format())
}
