//! `rekindle archive import`: imports the backups of other tools into an archive.

use crate::args::keys::WriteKeyArgs;
use crate::args::{OtherStoreArgs, OutputArgs, SpoolArgs, StoreArgs};
use crate::output::print_report;
use clap::Args as ClapArgs;
use rekindle_etcd::{ClusterId, Revision};
use rekindle_ops::context::Context;
use rekindle_ops::error::Failure;
use rekindle_ops::import::{self, ImportOptions};
use std::path::PathBuf;

/// Import backups from another tool into an archive
///
/// The full and delta snapshots of etcdbrctl (etcd-druid, Gardener) become a timeline in which
/// every revision can be restored, with the timestamps that etcdbrctl recorded.
///
/// Each plain snapshot, compressed or not, becomes one restore point. Its time is the file's
/// modification time, or the time in the file name if the file is a later copy.
#[derive(Debug, ClapArgs)]
pub(crate) struct ImportArgs {
    /// Backups to import: a snapshot, a directory or URL of snapshots, or the directory or URL that
    /// contains etcdbrctl's `v2` directory
    pub from: String,
    /// Path or URL of the archive to import into
    pub archive: String,
    /// Cluster ID as shown by etcdctl endpoint status; needed if members were replaced after the
    /// cluster was created [default: computed from the snapshot's members]
    #[arg(long, value_name = "ID", value_parser = parse_cluster)]
    pub cluster_id: Option<ClusterId>,
    /// Private key file (age identity) for encrypted snapshots (*.age); can be repeated [default:
    /// REKINDLE_IDENTITY]
    #[arg(long = "identity", value_name = "FILE")]
    pub identities: Vec<PathBuf>,
    /// Import only the etcdbrctl snapshots that end at or before this revision
    #[arg(long, value_name = "REVISION", value_parser = parse_revision)]
    pub to_revision: Option<Revision>,
    /// Also import files that have no SHA-256, such as a db file copied from a data directory.
    #[arg(long)]
    pub skip_hash_check: bool,
    /// Open the archive and print the plan, without reading or importing the backups
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub spool: SpoolArgs,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub other: OtherStoreArgs,
    #[command(flatten)]
    pub keys: WriteKeyArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

fn parse_cluster(text: &str) -> Result<ClusterId, String> {
    let id = u64::from_str_radix(text.trim_start_matches("0x"), 16);
    id.map(ClusterId).map_err(|_| "expected a cluster ID in hexadecimal".to_owned())
}

fn parse_revision(text: &str) -> Result<Revision, String> {
    let revision = text.parse().ok().and_then(Revision::new);
    revision.ok_or_else(|| "expected a revision number of 1 or more".to_owned())
}

impl From<&ImportArgs> for ImportOptions {
    fn from(args: &ImportArgs) -> Self {
        let ImportArgs {
            from,
            archive,
            cluster_id,
            identities,
            to_revision,
            skip_hash_check,
            dry_run,
            spool,
            store,
            other,
            keys,
            output: _,
        } = args;
        Self {
            from: from.clone(),
            archive: archive.clone(),
            cluster_id: *cluster_id,
            identities: identities.clone(),
            to_revision: *to_revision,
            skip_hash_check: *skip_hash_check,
            dry_run: *dry_run,
            spool: spool.directory().map(Into::into),
            store: store.into(),
            other: other.into(),
            keys: keys.into(),
        }
    }
}

pub(crate) fn run(context: &Context, args: &ImportArgs) -> Result<(), Failure> {
    let Some(outcome) = import::run(context, &args.into())? else { return Ok(()) };
    print_report(&outcome.report, args.output.format())?;
    outcome.status
}
