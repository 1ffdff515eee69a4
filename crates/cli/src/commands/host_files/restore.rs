//! `rekindle restore-files`: lists, compares and restores a host's saved files.

use super::parse_host;
use crate::args::keys::ReadKeyArgs;
use crate::args::{OutputArgs, StoreArgs};
use crate::output::print_report;
use clap::Args as ClapArgs;
use rekindle_ops::context::Context;
use rekindle_ops::error::Failure;
use rekindle_ops::host_files::{self, RestoreFilesOptions};
use std::path::PathBuf;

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
    /// Path or URL of the archive
    pub archive: String,
    /// Name of the host whose files to use
    #[arg(long, value_name = "NAME", value_parser = parse_host)]
    pub host: Option<String>,
    /// Use the files as saved at this time (2026-11-20T10:00:00Z) or this long ago (10m) [default:
    /// the newest]
    #[arg(long = "to-time", alias = "at", value_name = "TIME")]
    pub at: Option<String>,
    /// Write the files under this directory
    #[arg(long, value_name = "DIR", requires = "host")]
    pub to: Option<PathBuf>,
    /// Replace existing files that differ; each is first renamed to NAME.before-TIME
    #[arg(long, requires = "to")]
    pub replace: bool,
    /// List the saved files
    #[arg(long, requires = "host", conflicts_with_all = ["to", "diff"])]
    pub list: bool,
    /// Compare the saved files with those under this directory [default: /]
    #[arg(long, value_name = "DIR", requires = "host", num_args = 0..=1, default_missing_value = "/", conflicts_with = "to")]
    pub diff: Option<PathBuf>,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub keys: ReadKeyArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

impl From<&RestoreFilesArgs> for RestoreFilesOptions {
    fn from(args: &RestoreFilesArgs) -> Self {
        let RestoreFilesArgs { archive, host, at, to, replace, list, diff, store, keys, output: _ } =
            args;
        Self {
            archive: archive.clone(),
            host: host.clone(),
            at: at.clone(),
            to: to.clone(),
            replace: *replace,
            list: *list,
            diff: diff.clone(),
            store: store.into(),
            keys: keys.into(),
        }
    }
}

pub(crate) fn run(context: &Context, args: &RestoreFilesArgs) -> Result<(), Failure> {
    let outcome = host_files::restore(context, &args.into())?;
    print_report(&outcome.report, args.output.format())?;
    outcome.status
}
