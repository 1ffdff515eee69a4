//! `rekindle restore`: restores a backup into new data directories.

use clap::Args as ClapArgs;
use rekindle_ops::restore::data_dir::{RestoreOptions, restore};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;

/// Restore a backup into new etcd data directories.
///
/// Builds and verifies the new data directory, then moves it into place. An existing data directory
/// is renamed to <data-dir>.before-<time> and never deleted. If it also holds other files, they stay,
/// and only its member subdirectory is renamed. The restored database is defragmented.
/// This command does not stop or start etcd; `rekindle recover` does.
#[derive(Debug, ClapArgs)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    pub options: RestoreOptions,
    /// Ignored; accepted for compatibility with etcdutl.
    #[arg(long, hide = true, value_name = "BYTES", value_parser = rekindle_config::parse_bytes_or_zero)]
    pub initial_memory_map_size: Option<u64>,
}

pub(crate) fn run(context: &Context, args: &RestoreArgs) -> Result<(), Failure> {
    restore(context, &args.options)?.map_or(Ok(()), |next_steps| context.print(&next_steps))
}
