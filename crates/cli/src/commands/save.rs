//! `rekindle save`: saves a snapshot to a file, a URL or an archive.

use crate::args::{ENVIRONMENT_HELP, OutputArgs};
use crate::output::{format_report, print_report};
use clap::Args as ClapArgs;
use rekindle_ops::backup::save::{SaveOptions, save};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::ui::STANDARD_STREAM;

/// Save a snapshot to a file, a URL or an archive.
///
/// Selects a healthy, up-to-date member, preferably a follower. Verifies the SHA-256 while the
/// snapshot streams, and checks every page and key. The file gets its final name only after these
/// checks.
#[derive(Debug, ClapArgs)]
#[command(after_help = ENVIRONMENT_HELP)]
pub(crate) struct SaveArgs {
    #[command(flatten)]
    pub options: SaveOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

pub(crate) fn run(context: &Context, args: &SaveArgs) -> Result<(), Failure> {
    let outcome = save(context, &args.options)?;
    match args.options.target.as_deref() {
        Some(STANDARD_STREAM) => {
            context.show(&format_report(&outcome.report, args.output.format()));
        }
        _ => print_report(&outcome.report, args.output.format())?,
    }
    outcome.status
}
