//! Deletes old plain snapshots that have a date in their names.

use crate::access::snapshots::{
    DatedSnapshot, ListingScope, MarkerChanges, Series, SnapshotHistory, Storage,
    keep_abandoned_histories,
};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::ReadKeyOptions;
use crate::runtime::options::RetentionOptions;
use crate::runtime::options::StorageOptions;
use crate::runtime::outcome::Outcome;
use crate::runtime::report::{Field, Output, Report};
use crate::runtime::text;
use crate::runtime::time::{format_time, now};
use crate::source::{AuthPolicy, Source, SourceOptions};
use jiff::Timestamp;
use rekindle_archive::{Error, RetentionPolicy, RetentionReason, store_time};
use rekindle_config::{fill_pattern, parse_date_from_name};
use rekindle_os::fs::remove_if_exists;
use rekindle_protocol::exit::Code;
use rekindle_protocol::jobs::{PruneSnapshotsOutput, SnapshotDecision};
use serde::Serialize;
use std::fs::{File, TryLockError};
use std::path::Path;
use std::time::{Duration, SystemTime};

/// The inputs of [`prune_snapshots`].
#[derive(Clone, Debug, Default, clap::Args)]
pub struct PruneSnapshotsOptions {
    /// Path or URL pattern as given to rekindle save, for example /backup/etcd-%Y%m%dT%H%M%SZ.db
    pub pattern: String,
    /// The retention rules. At least one is required.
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
    /// Object storage settings.
    #[command(flatten)]
    pub store: StorageOptions,
}

/// Time without writes after which a partial file counts as abandoned. This protects running saves
/// on file systems without working locks.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3600);

/// A partial file left by an interrupted save.
struct PartialFile {
    name: String,
    bytes: u64,
}

impl PartialFile {
    /// Returns `None` if a save may still be writing the file: it is locked, or was modified within
    /// [`ABANDONED_AFTER`].
    fn if_abandoned(name: &str) -> Option<Self> {
        let (_, bytes) = lock_abandoned(Path::new(name))?;
        Some(Self { name: name.to_owned(), bytes })
    }

    /// Deletes the file while holding its lock, so that no save can resume it.
    fn remove(&self) -> Result<(), String> {
        let path = Path::new(&self.name);
        let Some((_lock, _)) = lock_abandoned(path) else { return Ok(()) };
        remove_if_exists(path).map_err(|error| error.to_string())
    }
}

/// Locks an abandoned partial file, and returns the locked file and its size in bytes.
fn lock_abandoned(path: &Path) -> Option<(File, u64)> {
    let file = File::open(path).ok()?;
    // A writer holds an exclusive lock. Use a shared lock, because NFS does not allow an exclusive
    // lock on a read-only descriptor.
    if let Err(TryLockError::WouldBlock) = file.try_lock_shared() {
        return None;
    }
    // Read the metadata only after locking, so that a write in between is not missed.
    let found = file.metadata().ok()?;
    let age = SystemTime::now().duration_since(found.modified().ok()?).ok()?;
    (age > ABANDONED_AFTER).then_some((file, found.len()))
}

/// Validates the options, and returns their retention rules.
fn check_usage(options: &PruneSnapshotsOptions) -> Result<RetentionPolicy, Failure> {
    if !rekindle_config::units::is_dated(&options.pattern) {
        return Err(Failure::usage(format!(
            "pattern {} contains no date placeholder",
            options.pattern
        ))
        .remedy(
            "use the same pattern as for rekindle save, for example \
                 /backup/etcd-%Y%m%dT%H%M%SZ.db",
        ));
    }
    let filled = fill_pattern(&options.pattern, Timestamp::now()).ok();
    if filled.is_none_or(|name| parse_date_from_name(&options.pattern, &name).is_none()) {
        let message = format!("pattern {} does not contain a complete date", options.pattern);
        return Err(Failure::usage(message)
            .remedy("include the year, month and day in the pattern, for example %Y%m%d"));
    }
    if options.rules == RetentionOptions::default() {
        return Err(Failure::usage("no retention rule was specified")
            .remedy("add at least one rule, such as --keep-daily or --ttl"));
    }
    if options.rules.keep_log.is_some() {
        return Err(Failure::usage(
            "--pitr-window applies only to archives, because snapshots have no change log",
        ));
    }
    Ok(options.rules.policy())
}

/// Deletes the snapshots that the rules do not keep, and abandoned partial files. The status is an
/// error if a file could not be deleted.
///
/// # Errors
/// The options are invalid, the snapshots cannot be listed or read, or the user declines.
pub fn prune_snapshots(
    context: &Context,
    options: &PruneSnapshotsOptions,
) -> Result<Outcome, Failure> {
    let policy = check_usage(options)?;
    let Series { storage, snapshots: found, partial_files: parts, .. } =
        Series::find(context, &options.pattern, &options.store, ListingScope::Complete)?;
    let partial_files: Vec<_> =
        parts.iter().filter_map(|name| PartialFile::if_abandoned(name)).collect();
    let moments: Vec<_> = found.iter().map(|it| it.at).collect();
    let mut reasons = policy.evaluate(&moments, now());
    let unpack = |location: &str| {
        let access = SourceOptions {
            store: &options.store,
            spool: None,
            keys: &ReadKeyOptions::default(),
            point: None,
            auth_policy: AuthPolicy::Unchecked,
        };
        let source = Source::open_any(context, location.as_ref(), None, &access)?;
        Ok(SnapshotHistory::read(&source.backend()?, None)?)
    };
    let markers = match options.allow_history_loss {
        true => MarkerChanges::default(),
        false => {
            keep_abandoned_histories(context, (&storage, &unpack), &found, &mut reasons, now())
                .map_err(unreadable_snapshot_error)?
        }
    };
    let to_delete: Vec<_> = found
        .iter()
        .zip(&reasons)
        .filter(|(_, reason)| !reason.is_kept())
        .map(|(it, _)| it)
        .collect();
    let mut plan = describe_plan(&found, &reasons, &partial_files);
    if options.dry_run {
        return Ok(Outcome { report: Output::of(&plan), status: Ok(()) });
    }
    let count = to_delete.len() + partial_files.len();
    if count > 0 && !options.yes {
        context.show(&plan.text());
        context.confirm(&format!("{} will be deleted.", text::count(count, "file")))?;
    }
    if let Storage::Objects(store) = &storage {
        // The clock check needs to create an object. If that fails, the check is skipped.
        if let Err(error @ Error::ClockAhead { .. }) = store_time(store, now()) {
            return Err(error.into());
        }
    }
    for name in &markers.missing {
        // A full disk must not prevent the prune that frees it. The next prune
        // compares the snapshots again.
        if let Err(failure) = storage.mark(name) {
            context.warn(&failure.message);
        }
    }
    let partial_files =
        partial_files.iter().filter_map(|it| it.remove().err().map(|cause| (&it.name, cause)));
    let mut undeleted: Vec<_> =
        partial_files.map(|(name, cause)| format!("{name}: {cause}")).collect();
    let retained = delete_snapshots(&storage, &to_delete, &markers, &mut undeleted);
    report_retained(context, &mut plan, &retained);
    plan.held = Some(undeleted.len() + retained.len());
    let status = match undeleted.first() {
        None => Ok(()),
        Some(first) => {
            let message = format!(
                "cannot delete {}. First error: {first}",
                text::count(undeleted.len(), "file")
            );
            Err(Failure::new(Code::Failed, message))
        }
    };
    Ok(Outcome { report: Output::of(&plan), status })
}

/// Deletes snapshots and their expired markers, and adds each failure to `undeleted`. Returns the
/// names of the snapshots that the bucket retains.
fn delete_snapshots<'a>(
    storage: &Storage,
    snapshots: &[&'a DatedSnapshot],
    markers: &MarkerChanges<'_>,
    undeleted: &mut Vec<String>,
) -> Vec<&'a str> {
    let mut retained = Vec::new();
    for found in snapshots {
        let removed = match storage.remove(&found.name) {
            Ok(false) => {
                retained.push(found.name.as_str());
                continue;
            }
            Ok(true) if markers.expired.contains(&&*found.name) => storage.unmark(&found.name),
            removed => removed.map(drop),
        };
        undeleted.extend(removed.err().map(|cause| format!("{}: {cause}", found.name)));
    }
    retained
}

/// Counts the snapshots that the bucket retains as kept.
fn report_retained(context: &Context, plan: &mut PruneSnapshotsOutput, retained: &[&str]) {
    for snapshot in plan.snapshots.iter_mut().filter(|it| retained.contains(&it.name.as_str())) {
        (snapshot.stays, snapshot.reason) = (true, "retained by the bucket".to_owned());
        plan.removed -= 1;
        plan.removed_bytes -= snapshot.bytes;
        plan.kept += 1;
    }
    if !retained.is_empty() {
        context.warn(format!(
            "kept {} protected by the bucket's retention policy or a hold. A later prune will try \
             again",
            text::count(retained.len(), "snapshot")
        ));
    }
}

/// Reports that nothing was removed because a snapshot could not be read.
fn unreadable_snapshot_error(failure: Failure) -> Failure {
    let message = format!(
        "cannot check whether the cluster was rolled back, so no snapshot was deleted: {}",
        failure.message
    );
    Failure::new(failure.code, message).remedy(
        "fix read access to the snapshots, or add --allow-history-loss to prune by file name only",
    )
}

fn describe_plan(
    found: &[DatedSnapshot],
    reasons: &[RetentionReason],
    partial_files: &[PartialFile],
) -> PruneSnapshotsOutput {
    let decide = |(snapshot, reason): (&DatedSnapshot, &RetentionReason)| SnapshotDecision {
        name: snapshot.name.clone(),
        time: format_time(snapshot.at),
        bytes: snapshot.bytes,
        stays: reason.is_kept(),
        reason: reason.to_string(),
    };
    let snapshots: Vec<_> = found.iter().zip(reasons).map(decide).collect();
    let removed = || snapshots.iter().filter(|snapshot| !snapshot.stays);
    PruneSnapshotsOutput {
        removed: removed().count(),
        removed_bytes: removed().map(|snapshot| snapshot.bytes).sum(),
        kept: snapshots.len() - removed().count(),
        snapshots,
        left_files: partial_files.len(),
        left_bytes: partial_files.iter().map(|file| file.bytes).sum(),
        left: partial_files.iter().map(|file| file.name.clone()).collect(),
        held: None,
    }
}

impl Report for PruneSnapshotsOutput {
    const FIELDS: &'static [Field] = &[
        ("removed", "Removed"),
        ("removedBytes", "Removed bytes"),
        ("kept", "Kept"),
        ("leftFiles", "Left files"),
        ("leftBytes", "Left bytes"),
        ("held", "Held"),
    ];
    const COLUMNS: &'static [&'static str] = &["removed", "kept"];

    fn json(&self) -> impl Serialize {
        self
    }

    fn text(&self) -> String {
        let row = |snapshot: &SnapshotDecision| {
            let action = if snapshot.stays { "keep" } else { "delete" };
            vec![
                snapshot.time.clone(),
                snapshot.name.clone(),
                action.to_owned(),
                snapshot.reason.clone(),
            ]
        };
        let rows: Vec<_> = self.snapshots.iter().map(row).collect();
        let mut text = text::table(&["TIME", "SNAPSHOT", "ACTION", "REASON"], &rows);
        let summary = |count: usize, noun: &str, bytes: u64| {
            format!("{}, {}", text::count(count, noun), text::format_bytes(bytes))
        };
        text += &text::key_value_lines(&[(
            "to delete",
            summary(self.removed, "snapshot", self.removed_bytes),
        )]);
        if self.left_files > 0 {
            let files = summary(self.left_files, "file", self.left_bytes);
            text += &text::key_value_lines(&[("partial files to delete", files)]);
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::recording::{Answer, RecordingUi};

    #[test]
    fn deletes_only_abandoned_partial_files() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let old = SystemTime::now() - ABANDONED_AFTER - Duration::from_secs(60);
        let make = |name: &str, written: SystemTime| {
            let file = File::create(path(name)).unwrap();
            file.set_modified(written).unwrap();
            file
        };
        let whole = "a-20261101.db";
        make(whole, old);
        for name in ["a-20261102.db.part", "other.db.part", "a-2026.db.part", "a-20261103.part"] {
            make(name, old);
        }
        make("a-20261104.db.part", SystemTime::now());
        let written = make("a-20261105.db.part", old);
        written.lock().unwrap();
        let pattern = path("a-%Y%m%d.db").display().to_string();
        let rules = RetentionOptions { keep_last: Some(1), ..RetentionOptions::default() };
        let options = PruneSnapshotsOptions { pattern, rules, ..PruneSnapshotsOptions::default() };
        let (_, context) = RecordingUi::with_context(Answer::Yes);
        let prune = |dry_run| {
            let options = PruneSnapshotsOptions { dry_run, ..options.clone() };
            prune_snapshots(&context, &options).unwrap().status.unwrap();
        };
        let count = || std::fs::read_dir(directory.path()).unwrap().count();
        prune(true);
        assert_eq!(count(), 7);
        prune(false);
        assert_eq!((count(), path("a-20261102.db.part").exists()), (6, false));
        drop(written);
        prune(false);
        assert_eq!((count(), path("a-20261105.db.part").exists()), (5, false));
    }
}
