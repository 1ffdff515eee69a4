//! `rekindle status`: reports a source's contents and checks its integrity.

use crate::args::OutputArgs;
use crate::output::print_report;
use clap::Args as ClapArgs;
use rekindle_ops::context::Context;
use rekindle_ops::error::Failure;
use rekindle_ops::options::{ReadKeyOptions, SpoolOptions, StorageOptions};
use rekindle_ops::status::{StatusOptions, status};
use std::path::PathBuf;

/// Check a snapshot, data directory or restore point.
///
/// Checks every page, and prints the hash, revision, key count, size, buckets and Kubernetes
/// resources. The source is never modified. Exit code 3 if it is corrupt.
#[derive(Debug, ClapArgs)]
pub(crate) struct StatusArgs {
    /// Snapshot file (- for standard input), db file, backup folder, data directory of a stopped
    /// member, or ARCHIVE[@POINT].
    #[arg(required_unless_present = "storage_provider")]
    pub source: Option<PathBuf>,
    #[command(flatten)]
    pub spool: SpoolOptions,
    #[command(flatten)]
    pub store: StorageOptions,
    /// Also verify the snapshot's SHA-256 checksum. This reads the file again, and is the only
    /// check that covers the bytes of values. Exit code 3 if the file has no checksum.
    #[arg(long)]
    pub verify_hash: bool,
    /// WAL directory of the member, if it is outside the data directory.
    #[arg(long, value_name = "DIR")]
    pub wal_dir: Option<PathBuf>,
    #[command(flatten)]
    pub keys: ReadKeyOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

impl From<&StatusArgs> for StatusOptions {
    fn from(args: &StatusArgs) -> Self {
        let StatusArgs { source, spool, store, verify_hash, wal_dir, keys, output: _ } = args;
        Self {
            source: source.clone(),
            spool: spool.spool.clone(),
            store: store.clone(),
            verify_hash: *verify_hash,
            wal_dir: wal_dir.clone(),
            keys: keys.clone(),
        }
    }
}

pub(crate) fn run(context: &Context, args: &StatusArgs) -> Result<(), Failure> {
    let outcome = status(context, &args.into())?;
    print_report(&outcome.report, args.output.format())?;
    outcome.status
}
