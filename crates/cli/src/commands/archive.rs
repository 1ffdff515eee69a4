//! `rekindle archive`: commands that create, inspect and maintain archives.

use super::import::{self, ImportArgs};
use crate::args::OutputArgs;
use crate::output::{print_report, print_verdict};
use clap::{Args as ClapArgs, Subcommand};
use rekindle_ops::archive::copy::{self, CopyOptions};
use rekindle_ops::archive::export::{self, ExportOptions};
use rekindle_ops::archive::forget::{self, ForgetOptions};
use rekindle_ops::archive::init::{self, ArchiveInitOptions};
use rekindle_ops::archive::list::{self, ListOptions};
use rekindle_ops::archive::probe::{self, ProbeOptions};
use rekindle_ops::archive::prune::{self, PruneOptions};
use rekindle_ops::archive::rekey::{self, RekeyOptions};
use rekindle_ops::archive::repair::{self, RepairOptions};
use rekindle_ops::archive::resolve::{self, ResolveOptions};
use rekindle_ops::archive::stats::{self, StatsOptions};
use rekindle_ops::archive::undelete::{self, UndeleteOptions};
use rekindle_ops::archive::verify::{self, VerifyOptions};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::outcome::Outcome;
use rekindle_ops::source::point_names;

/// Create, inspect and maintain archives.
///
/// An archive stores each key version of a cluster once, compressed and with a checksum. Add a base
/// backup with `rekindle save ARCHIVE`. Restore with `rekindle restore ARCHIVE[@POINT]`.
#[derive(Debug, ClapArgs)]
pub(crate) struct ArchiveArgs {
    #[command(subcommand)]
    pub command: ArchiveCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ArchiveCommand {
    Init(Box<ArchiveInitArgs>),
    Probe(ProbeArgs),
    List(ListArgs),
    Verify(VerifyArgs),
    Export(ExportArgs),
    Stats(StatsArgs),
    Copy(CopyArgs),
    Repair(RepairArgs),
    Undelete(UndeleteArgs),
    Rekey(Box<RekeyArgs>),
    Prune(Box<PruneArgs>),
    /// Remove the name of a restore point, so that prune may delete its backup.
    RemoveName(Box<point_names::RemoveNameOptions>),
    Forget(Box<ForgetArgs>),
    Import(Box<ImportArgs>),
    /// Print the restore point that a restore would use, as JSON for the dashboard.
    #[command(hide = true)]
    Resolve(Box<ResolveOptions>),
}

/// Create an empty archive.
///
/// The location is a directory or a URL: s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or
/// az://CONTAINER/PREFIX. The storage is tested first, and refused if it cannot prevent an object
/// from being overwritten, unless --single-writer is given. To also write a configuration and take a
/// first backup, use `rekindle init`.
#[derive(Debug, ClapArgs)]
pub(crate) struct ArchiveInitArgs {
    #[command(flatten)]
    pub options: ArchiveInitOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Test whether a storage location is suitable for an archive.
///
/// Sends every kind of request that archives and plain snapshots use, with a few small objects that
/// are removed afterwards. With --object-lock, one of them is locked for 20 minutes. Exit code 4 if
/// a check fails.
#[derive(Debug, ClapArgs)]
pub(crate) struct ProbeArgs {
    #[command(flatten)]
    pub options: ProbeOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// List the restore points of an archive.
///
/// A restart of continuous backup can start a new timeline. Such timelines are shown as one history.
/// No private key is required. With a private key, the timelines are compared where they meet.
#[derive(Debug, ClapArgs)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    pub options: ListOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Verify that an archive's restore points can be restored.
///
/// Findings are LOST (an object is missing or corrupt), DELAYED (the storage cannot return the
/// object now), UPLOADING (the object belongs to a save that is running or was interrupted less
/// than a day ago) and ORPHAN (no base backup uses the object). Exit code 3 if an object is lost, 5
/// if one is delayed.
#[derive(Debug, ClapArgs)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    pub options: VerifyOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Export a restore point as a plain etcd snapshot file.
///
/// The source may also be a snapshot, even a compressed or encrypted one, or a stopped member's data
/// directory. The file contains the keys, values, users, leases and members of the source, and
/// `etcdutl snapshot restore` accepts it. The file gets its final name only after it has been read
/// back and its HashKV verified.
#[derive(Debug, ClapArgs)]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    pub options: ExportOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Show the contents and storage use of an archive.
///
/// Only headers and base backups are read. The size of unused data (key versions that no base
/// backup needs) is estimated from the number of key versions.
#[derive(Debug, ClapArgs)]
pub(crate) struct StatsArgs {
    #[command(flatten)]
    pub options: StatsOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Copy an archive to another location, or update an earlier copy.
///
/// Each object's checksums are verified before it is written, and data is copied before the base
/// backups that use it. After an interruption, run the command again to copy the rest.
#[derive(Debug, ClapArgs)]
pub(crate) struct CopyArgs {
    #[command(flatten)]
    pub options: CopyOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Replace an archive's missing or corrupt objects from a copy, or give up what is lost.
///
/// The archive is verified first. With --from, a corrupt object is removed only after its
/// replacement has been read and verified. With --accept-loss, the restore points that cannot be
/// restored are deleted, so that the archive passes verification again.
#[derive(Debug, ClapArgs)]
pub(crate) struct RepairArgs {
    #[command(flatten)]
    pub options: RepairOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Recover an archive that was deleted or overwritten in a versioned S3 bucket.
///
/// Each object's original version becomes its newest version again. No version is removed. With
/// --versions-before, only the changes since that time are undone, and objects that were added
/// since then are deleted. Stop the agent and any `rekindle capture` first. To read the archive without changing
/// it, add --old-versions to list, verify, copy or restore instead.
#[derive(Debug, ClapArgs)]
pub(crate) struct UndeleteArgs {
    #[command(flatten)]
    pub options: UndeleteOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Add or remove recipients and signers.
///
/// A new recipient can decrypt the whole archive, including older backups. A removed recipient can
/// still decrypt older backups. After a removal, new backups use a new key pair. The agent on this host
/// accepts it at once. Each other host that writes to the archive needs the new fingerprint once.
#[derive(Debug, ClapArgs)]
pub(crate) struct RekeyArgs {
    #[command(flatten)]
    pub options: RekeyOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Delete old restore points from an archive according to retention rules
///
/// A restore point is kept if any --keep-* rule selects it. --ttl and --max-backups override those
/// rules. The newest restore point of each cluster is always kept, and so is the newest complete
/// one. Without any rule, no restore point is deleted.
///
/// Data that no restore point needs is marked first, and deleted by a prune that runs at least 24
/// hours later. Hours, days, weeks and months are in UTC. If any rule is given, the change log
/// between base backups is kept only for --pitr-window.
#[derive(Debug, ClapArgs)]
pub(crate) struct PruneArgs {
    #[command(flatten)]
    pub options: PruneOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Erase a key and all its versions from every restore point in an archive
///
/// Use this command for rotated secrets and for data that must not be kept. Erasure cannot be
/// undone. All other keys can still be restored; restore, list and verify report that data was
/// erased. The old objects are deleted by the first `archive prune` that runs at least 24 hours
/// later.
///
/// Delete the key in the cluster and compact etcd's old revisions first, or the next backup will contain
/// the key again. Copies of the archive and exported snapshots are not changed.
#[derive(Debug, ClapArgs)]
pub(crate) struct ForgetArgs {
    #[command(flatten)]
    pub options: ForgetOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

pub(crate) fn run(context: &Context, args: &ArchiveArgs) -> Result<(), Failure> {
    match &args.command {
        // For init and rekey, only the flag selects a format: scripts that set ETCDCTL_WRITE_OUT
        // keep getting text.
        ArchiveCommand::Init(args) => print_report(
            &init::run(context, &args.options)?,
            args.output.format.unwrap_or_default(),
        ),
        ArchiveCommand::Rekey(args) => {
            let format = args.output.format.unwrap_or_default();
            match rekey::run(context, &args.options, format)? {
                Some(report) => print_report(&report, format),
                None => Ok(()),
            }
        }
        ArchiveCommand::Probe(args) => finish(probe::run(context, &args.options)?, &args.output),
        ArchiveCommand::List(args) => finish(list::run(context, &args.options)?, &args.output),
        ArchiveCommand::Verify(args) => finish(verify::run(context, &args.options)?, &args.output),
        ArchiveCommand::Stats(args) => finish(stats::run(context, &args.options)?, &args.output),
        ArchiveCommand::Copy(args) => finish(copy::run(context, &args.options)?, &args.output),
        ArchiveCommand::Repair(args) => finish(repair::run(context, &args.options)?, &args.output),
        ArchiveCommand::Prune(args) => finish(prune::run(context, &args.options)?, &args.output),
        ArchiveCommand::RemoveName(options) => point_names::remove(context, options),
        ArchiveCommand::Forget(args) => finish(forget::run(context, &args.options)?, &args.output),
        ArchiveCommand::Export(args) => {
            print_report(&export::run(context, &args.options)?, args.output.format())
        }
        ArchiveCommand::Undelete(args) => {
            print_report(&undelete::run(context, &args.options)?, args.output.format())
        }
        ArchiveCommand::Resolve(options) => resolve::run(context, options),
        ArchiveCommand::Import(args) => import::run(context, args),
    }
}

/// Prints the report, then returns the status.
fn finish(outcome: Outcome, output: &OutputArgs) -> Result<(), Failure> {
    print_verdict(&outcome.report, output.format(), outcome.status)
}
