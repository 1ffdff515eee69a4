//! `rekindle prune-snapshots`: deletes old plain snapshots that have a date in their names.

use crate::args::OutputArgs;
use crate::output::print_verdict;
use clap::Args as ClapArgs;
use rekindle_ops::backup::prune_snapshots::{PruneSnapshotsOptions, prune_snapshots};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;

/// Delete old snapshot files that rekindle save wrote with a date in the name
///
/// Only files or objects whose full name matches PATTERN are considered. A snapshot is kept if any
/// --keep-* rule selects it; --ttl and --max-backups override those rules. The newest snapshot is
/// always kept. Hours, days, weeks and months are in UTC. Partial files from interrupted saves are
/// deleted after one day.
///
/// If the cluster was rolled back (etcd was emptied, restored or replaced), the last snapshot
/// before the rollback is kept regardless of the rules: for a week, and then until a later snapshot
/// reaches its revision. Encrypted snapshots need no private key.
#[derive(Debug, ClapArgs)]
pub(crate) struct PruneSnapshotsArgs {
    #[command(flatten)]
    pub options: PruneSnapshotsOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

pub(crate) fn run(context: &Context, args: &PruneSnapshotsArgs) -> Result<(), Failure> {
    let outcome = prune_snapshots(context, &args.options)?;
    print_verdict(&outcome.report, args.output.format(), outcome.status)
}
