//! `rekindle archive repair`: restores missing or corrupt objects from a copy of the archive.

use super::copy::{
    SkippedJson, TransferReport, ensure_all_copied, run_transfer, skipped_json, skipped_table,
};
use super::verify::{VerifyLevel, level_from_flag};
use crate::access::archive::open_archive;
use crate::access::key_files::unlock_with_copy;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::{OtherStorageOptions, ReadKeyOptions, StorageOptions};
use crate::runtime::outcome::Outcome;
use crate::runtime::report::{Field, Report};
use crate::runtime::text::{self, group_digits};
use crate::runtime::time::now;
use rekindle_archive::{
    Archive, ListedObject, Location, Transfer, TransferItem, Verification, VerifyProgress,
    VerifyRequest,
};
use rekindle_os::command::ShellCommand;
use rekindle_os::fs::set_private_umask;
use rekindle_protocol::exit::Code;
use serde::Serialize;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

/// The options of `rekindle archive repair`.
#[derive(Clone, Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("method").required(true).args(["from", "accept_loss"]))]
pub struct RepairOptions {
    /// Archive to repair.
    pub archive: String,
    /// Copy of the archive to take objects from.
    #[arg(long, value_name = "ARCHIVE")]
    pub from: Option<String>,
    /// Give up the restore points that are lost, and keep all others. Needs no copy, and always
    /// verifies at the level proven.
    #[arg(long, conflicts_with_all = ["level", "erased_there", "old_versions", "versions_before"])]
    pub accept_loss: bool,
    /// Verification level.
    #[arg(long, value_enum, default_value_t = VerifyLevel::Read)]
    pub level: VerifyLevel,
    /// Confirm that all keys erased from this archive (rekindle archive forget) were also erased
    /// from the copy. Missing parts of the change log can then be taken from the copy.
    #[arg(long = "copy-already-erased")]
    pub erased_there: bool,
    /// Print the plan and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation before replacing or deleting an object.
    #[arg(long)]
    pub yes: bool,
    /// Signing key file, if --accept-loss must write to an archive that accepts only
    /// signed objects [default: REKINDLE_SIGNING_KEY]
    #[arg(long, value_name = "FILE", help_heading = "Keys")]
    pub signing_key: Option<PathBuf>,
    /// Object storage settings.
    #[command(flatten)]
    pub store: StorageOptions,
    /// Object storage settings that differ for the second location.
    #[command(flatten)]
    pub other: OtherStorageOptions,
    /// Private keys and the expected fingerprint.
    #[command(flatten)]
    pub keys: ReadKeyOptions,
}

/// Verifies and repairs the archive. The status is an error if an object was skipped.
pub fn run(context: &Context, options: &RepairOptions) -> Result<Outcome, Failure> {
    let Some(from) = &options.from else { return super::accept_loss::run(context, options) };
    let storage = &options.store;
    let other = open_archive(context, from, &storage.for_second(&options.other).read_only())?;
    let archive = open_and_repair_keys(context, &other, options)?;
    ensure_same_archive(&archive, &other)?;
    // The encrypted key files may be among the lost objects, so those of either side unlock both.
    let (here, there) = (archive.store().clone(), other.store().clone());
    let archive = unlock_with_copy(context, archive, &options.keys, &there)?;
    let other = unlock_with_copy(context, other, &options.keys, &here)?;
    set_private_umask();
    let request = VerifyRequest { level: level_from_flag(options.level), only: None, now: now() };
    let verification = Verification::begin(&archive, &request)?;
    let (done, total) = (AtomicU64::new(0), verification.bytes());
    let stop = context.stop_flag()?;
    let progress = VerifyProgress { done: &done, stop: &stop };
    let position = || done.load(Ordering::Relaxed);
    let verify = || verification.run(progress);
    let verdict = context.with_progress("verifying", Some(total), position, verify)?;
    report_copy_only_points(context, &archive, &other)?;
    done.store(0, Ordering::Relaxed);
    let compare = || Transfer::repair(&archive, &verdict, &other, &request, progress);
    let transfer = context.with_progress("comparing", None, position, compare)?;
    let transfer = if options.erased_there { transfer.assume_source_erased() } else { transfer };
    if options.dry_run {
        return Ok(Outcome::new(&RepairPlanReport(&transfer), Ok(())));
    }
    if transfer.items().iter().any(|item| item.replaces) && !options.yes {
        context.show(&RepairPlanReport(&transfer).text());
        context.confirm("Corrupt objects will be replaced with those from the copy.")?;
    }
    let repaired = run_transfer(context, "repairing", transfer)?;
    write_back_small_files(context, &archive)?;
    let status = ensure_all_copied(&repaired, other.store());
    Ok(Outcome::new(
        &TransferReport { done: &repaired, verb: "repaired", location: archive.store().location() },
        status,
    ))
}

/// Writes back the missing and corrupt small files that the archive has its own copies of.
pub(super) fn write_back_small_files(context: &Context, archive: &Archive) -> Result<(), Failure> {
    let count = archive.write_back_from_copies()?;
    if count > 0 {
        let files = text::count(count, "file");
        context.info(format!("wrote back {files} from the archive's folder copies/"));
    }
    Ok(())
}

/// Opens the archive. If its public key files are missing or corrupt, restores them from the copy
/// first.
fn open_and_repair_keys(
    context: &Context,
    other: &Archive,
    options: &RepairOptions,
) -> Result<Archive, Failure> {
    let storage = options.store.clone().current_versions();
    let message = match open_archive(context, &options.archive, &storage.for_first()) {
        Err(failure) if failure.code == Code::BadData && !options.dry_run => failure.message,
        Ok(archive) if archive.lacks_public_keys()? && !options.dry_run => {
            "some of the archive's public key files are missing".to_owned()
        }
        opened => return opened,
    };
    let place = Location::parse(&storage.for_first().location(Some(&options.archive))?)?;
    let repaired = other.repair_public_keys(&storage.for_first().open(context, &place)?)?;
    if repaired > 0 {
        let files = text::count(repaired, "public key file");
        context.info(format!("{message}; restored {files} from the copy"));
    }
    open_archive(context, &options.archive, &storage.for_first())
}

fn ensure_same_archive(archive: &Archive, other: &Archive) -> Result<(), Failure> {
    if archive.id() == other.id() {
        return Ok(());
    }
    let (here, there) = (archive.store().location(), other.store().location());
    let message = format!(
        "cannot repair {here} from {there}: they are different archives, not copies of one archive"
    );
    Err(Failure::refused(message).remedy("check the archive location and --from"))
}

/// Reports restore points that exist only in the copy. Repair leaves them out, because it cannot
/// determine whether they were pruned or lost.
fn report_copy_only_points(
    context: &Context,
    archive: &Archive,
    other: &Archive,
) -> Result<(), Failure> {
    let own_bases = archive.list_base_objects()?;
    let is_here = |base: &ListedObject| own_bases.iter().any(|own| own.name == base.name);
    let only_there = other.list_base_objects()?.into_iter().filter(|base| !is_here(base)).count();
    if only_there > 0 {
        let (from, to) = (other.store().location(), archive.store().location());
        context.info(format!(
            "{from} has {} missing from {to}. Unless you removed that data on purpose, copy it \
             back with: {}",
            text::count(only_there, "restore point"),
            ShellCommand::rekindle("archive copy").location(from).location(to)
        ));
    }
    Ok(())
}

/// The objects that the repair would copy.
struct RepairPlanReport<'a>(&'a Transfer<'a>);

#[derive(Serialize)]
struct RepairPlanJson<'a> {
    objects: usize,
    bytes: u64,
    plan: Vec<ItemJson<'a>>,
    left: Vec<SkippedJson<'a>>,
}

#[derive(Serialize)]
struct ItemJson<'a> {
    object: &'a str,
    bytes: u64,
    replaces: bool,
}

impl Report for RepairPlanReport<'_> {
    const FIELDS: &'static [Field] = &[("objects", "Objects"), ("bytes", "Bytes")];

    fn json(&self) -> impl Serialize {
        let Self(transfer) = self;
        let plan = transfer.items().iter().map(|item| ItemJson {
            object: &item.name,
            bytes: item.bytes,
            replaces: item.replaces,
        });
        RepairPlanJson {
            objects: transfer.items().len(),
            bytes: transfer.bytes(),
            plan: plan.collect(),
            left: transfer.skipped().iter().map(skipped_json).collect(),
        }
    }

    fn text(&self) -> String {
        let Self(transfer) = self;
        let row = |item: &TransferItem| {
            let action = if item.replaces { "replace" } else { "add" };
            vec![item.name.clone(), action.to_owned(), text::format_bytes(item.bytes)]
        };
        let rows: Vec<_> = transfer.items().iter().map(row).collect();
        let items = if rows.is_empty() {
            "No objects to copy.\n".to_owned()
        } else {
            let title = format!("OBJECTS TO REPAIR ({})", group_digits(rows.len()));
            text::table(&[&title, "ACTION", "SIZE"], &rows)
        };
        items + &skipped_table(transfer.skipped())
    }

    fn simple(&self) -> String {
        format!("{}, {}", self.0.items().len(), self.0.skipped().len())
    }
}
