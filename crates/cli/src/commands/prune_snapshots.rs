//! `rekindle prune-snapshots`: deletes old plain snapshots that have a date in their names.

use crate::args::OutputArgs;
use crate::output::print_report;
use clap::Args as ClapArgs;
use rekindle_ops::archive::prune::RetentionOptions;
use rekindle_ops::context::Context;
use rekindle_ops::error::Failure;
use rekindle_ops::options::StorageOptions;
use rekindle_ops::prune_snapshots::{PruneSnapshotsOptions, prune_snapshots};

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
    /// Path or URL pattern as given to rekindle save, for example /backup/etcd-%Y%m%dT%H%M%SZ.db
    pub pattern: String,
    #[command(flatten)]
    pub rules: RetentionOptions,
    /// Apply the rules without reading the snapshots, even if that deletes the last snapshot before
    /// a cluster rollback
    #[arg(long)]
    pub allow_history_loss: bool,
    /// Print the plan without deleting anything
    #[arg(long)]
    pub dry_run: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub store: StorageOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

impl From<&PruneSnapshotsArgs> for PruneSnapshotsOptions {
    fn from(args: &PruneSnapshotsArgs) -> Self {
        let PruneSnapshotsArgs {
            pattern,
            rules,
            allow_history_loss,
            dry_run,
            yes,
            store,
            output: _,
        } = args;
        Self {
            pattern: pattern.clone(),
            rules: (*rules != RetentionOptions::default()).then(|| rules.policy()),
            allow_history_loss: *allow_history_loss,
            dry_run: *dry_run,
            yes: *yes,
            store: store.clone(),
        }
    }
}

pub(crate) fn run(context: &Context, args: &PruneSnapshotsArgs) -> Result<(), Failure> {
    let outcome = prune_snapshots(context, &args.into())?;
    print_report(&outcome.report, args.output.format())?;
    outcome.status
}
