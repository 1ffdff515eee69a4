//! `rekindle archive copy`: copies an archive to another location, or updates an earlier copy.

use super::init::create_store;
use super::verify::{open_with_point, required_objects};
use crate::access::expiry::warn_of_expiry;
use crate::access::key_files::unlock;
use crate::access::old_versions::ensure_no_deleted_archive;
use crate::access::storage_check::check_for_copy;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::{OtherStorageOptions, ReadKeyOptions, StorageOptions};
use crate::runtime::outcome::Outcome;
use crate::runtime::report::{Field, Report};
use crate::runtime::text;
use crate::runtime::time::now;
use rekindle_archive::points::Selector;
use rekindle_archive::{
    Archive, Error, Location, SkippedObject, Store, Traffic, Transfer, TransferSummary,
    VerificationLevel, VerifyProgress, VerifyRequest,
};
use rekindle_os::advice;
use rekindle_os::command::ShellCommand;
use rekindle_os::fs::set_private_umask;
use rekindle_protocol::exit::Code;
use serde::Serialize;
use std::sync::atomic::{AtomicU64, Ordering};

/// The options of `rekindle archive copy`.
#[derive(Clone, Debug, clap::Args)]
pub struct CopyOptions {
    /// Archive to copy, or one of its restore points: ARCHIVE[@POINT].
    pub from: String,
    /// Destination: a new or empty directory or URL, or an earlier copy.
    pub to: String,
    /// Copy only the newest restore point.
    #[arg(long)]
    pub latest: bool,
    /// Create the copy in single-writer mode, for storage without conditional writes.
    ///
    /// A copy never inherits the mode of its source, and an existing copy keeps its mode.
    #[arg(long)]
    pub single_writer: bool,
    /// Create the archive even if a versioned bucket holds a deleted archive at that location.
    ///
    /// Reading the deleted archive then needs --versions-before.
    #[arg(long)]
    pub ignore_deleted_archive: bool,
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

/// Copies what the destination lacks. The status is an error if an object was skipped.
pub fn run(context: &Context, options: &CopyOptions) -> Result<Outcome, Failure> {
    let storage = &options.store;
    let (from, point) = open_with_point(context, &options.from, &storage.for_first().read_only())?;
    let from = unlock(context, from, &options.keys)?;
    let point = if options.latest { Some(Selector::default()) } else { point };
    let only = point.map(|point| required_objects(context, &from, &point)).transpose()?;
    set_private_umask();
    let store = create_store(
        context,
        &Location::parse(&options.to)?,
        &storage.for_second(&options.other).current_versions(),
    )?;
    let store = store.with_single_writer(options.single_writer);
    // Updating a copy needs no listing of versions.
    if !options.ignore_deleted_archive && Archive::open(store.clone()).is_err() {
        ensure_no_deleted_archive(context, &store)?;
    }
    check_for_copy(&store)?;
    let to = from.open_or_init_copy(store).map_err(|error| match error {
        Error::Misplaced { .. } => Failure::refused(format!(
            "destination {} is a different archive, not a copy of {}",
            options.to, options.from
        ))
        .remedy("specify an empty or new directory, or an earlier copy of the source archive"),
        error => error.into(),
    })?;
    let request = VerifyRequest { level: VerificationLevel::Listed, only, now: now() };
    let transfer = Transfer::copy(&from, to.store(), &request)?;
    let done = run_transfer(context, "copying", transfer)?;
    if request.only.is_some() {
        from.copy_history_records(&to)?;
    }
    to.copy_small_files(None);
    let names = from.named_points()?;
    let copied = if names.is_empty() { Vec::new() } else { to.list()?.bases };
    let mut taken = Vec::new();
    for point in names.iter().filter(|it| !it.has_expired(now()) && it.find(&copied).is_some()) {
        if !to.add_name(point, now())? {
            taken.push(&point.name);
        }
    }
    warn_of_expiry(context, to.store());
    let report = TransferReport { done: &done, verb: "copied", location: to.store().location() };
    let names = taken.first().map_or(Ok(()), |name| Err(name_taken_error(name, to.store())));
    Ok(Outcome::new(&report, ensure_all_copied(&done, from.store()).and(names)))
}

/// The error for a name that selects another restore point in the copy than in the source.
fn name_taken_error(name: &str, copy: &Store) -> Failure {
    let remove = ShellCommand::rekindle("archive remove-name").location(copy.location()).arg(name);
    let message =
        format!("cannot copy the name {name}: the copy uses it for another restore point");
    Failure::new(Code::Failed, message).remedy(advice!(
        "run ",
        remove.purpose("remove the name from the copy"),
        ", and copy again"
    ))
}

/// Runs a transfer with a progress bar.
pub(super) fn run_transfer(
    context: &Context,
    what: &str,
    transfer: Transfer<'_>,
) -> Result<TransferSummary, Failure> {
    let stop = context.stop_flag()?;
    let (done, total) = (AtomicU64::new(0), transfer.bytes());
    let progress = VerifyProgress { done: &done, stop: &stop };
    let start = Traffic::total();
    let uploads = matches!(Location::parse(transfer.destination()), Ok(Location::Bucket { .. }));
    // `done` counts objects when they have been read, which is well before an upload completes.
    let position = || match uploads {
        true => Traffic::since(start).uploaded,
        false => done.load(Ordering::Relaxed).max(Traffic::since(start).downloaded),
    };
    let run = || transfer.run(progress);
    context.with_progress(what, Some(total), position, run).map_err(|error| match error {
        Error::Interrupted => {
            Failure::new(Code::Interrupted, "interrupted; run the same command again to resume")
        }
        error => error.into(),
    })
}

/// The result of a copy or a repair.
pub(super) struct TransferReport<'a> {
    pub done: &'a TransferSummary,
    /// What was done to the objects, in the past tense.
    pub verb: &'static str,
    pub location: &'a str,
}

#[derive(Serialize)]
struct TransferJson<'a> {
    archive: &'a str,
    objects: u64,
    bytes: u64,
    left: Vec<SkippedJson<'a>>,
}

#[derive(Serialize)]
pub(super) struct SkippedJson<'a> {
    object: &'a str,
    why: &'a str,
}

impl Report for TransferReport<'_> {
    const FIELDS: &'static [Field] =
        &[("archive", "Archive"), ("objects", "Objects"), ("bytes", "Bytes")];

    fn json(&self) -> impl Serialize {
        TransferJson {
            archive: self.location,
            objects: self.done.objects,
            bytes: self.done.bytes,
            left: self.done.skipped.iter().map(skipped_json).collect(),
        }
    }

    fn text(&self) -> String {
        let bytes = text::format_bytes(self.done.bytes);
        let copied = match self.done.objects {
            0 => "0 objects (the destination is up to date)".to_owned(),
            count => format!("{}, {bytes}", text::count(count, "object")),
        };
        text::key_value_lines(&[("archive", self.location.to_owned()), (self.verb, copied)])
            + &skipped_table(&self.done.skipped)
    }

    fn simple(&self) -> String {
        format!("{}, {}, {}", self.done.objects, self.done.bytes, self.done.skipped.len())
    }
}

pub(super) fn skipped_json(left: &SkippedObject) -> SkippedJson<'_> {
    SkippedJson { object: &left.name, why: &left.reason }
}

/// A table of the skipped objects, or an empty string if there are none.
pub(super) fn skipped_table(left: &[SkippedObject]) -> String {
    if left.is_empty() {
        return String::new();
    }
    let rows: Vec<_> =
        left.iter().map(|left| vec![left.name.clone(), left.reason.clone()]).collect();
    text::table(&["SKIPPED OBJECT", "REASON"], &rows)
}

/// Fails if any object was skipped unintentionally.
pub(super) fn ensure_all_copied(done: &TransferSummary, source: &Store) -> Result<(), Failure> {
    /// Number of skipped objects that are read again to find the cause.
    const MAX_RECHECKS: usize = 20;
    let skipped = || done.skipped.iter().filter(|left| !left.is_expected);
    match skipped().count() {
        0 => Ok(()),
        count => {
            let what = format!("cannot copy {}", text::count(count, "object"));
            // An object in Glacier or without permission is not bad data.
            let refusal = skipped().take(MAX_RECHECKS).find_map(|it| source.read_refusal(&it.name));
            if let Some(refusal) = refusal {
                return Err(Failure { message: format!("{what}: {refusal}"), ..refusal.into() });
            }
            Err(Failure::new(Code::BadData, what).remedy(
                "run `rekindle archive verify` on each archive to see which restore points are \
                 usable",
            ))
        }
    }
}
