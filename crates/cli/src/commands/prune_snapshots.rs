//! `rekindle prune-snapshots`: deletes old plain snapshots that have a date in their names.

use super::archive::RetentionArgs;
use crate::args::{OutputArgs, StoreArgs};
use crate::ops::error::Failure;
use crate::ops::snapshots::{
    DatedSnapshot, ListingScope, MarkerChanges, Series, Storage, keep_abandoned_histories,
};
use crate::ops::text;
use crate::ops::text::group_digits;
use crate::ops::time::{format_time, now};
use crate::output::Output;
use crate::terminal;
use clap::Args as ClapArgs;
use jiff::Timestamp;
use rekindle_archive::{Error, RetentionReason, store_time};
use rekindle_config::{fill_pattern, parse_date_from_name};
use rekindle_protocol::exit::Code;
use serde_json::{Value, json};
use std::fs::File;
use std::path::Path;
use std::time::{Duration, SystemTime};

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
    pub rules: RetentionArgs,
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
    pub store: StoreArgs,
    #[command(flatten)]
    pub output: OutputArgs,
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
        match std::fs::remove_file(path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.to_string()),
            _ => Ok(()),
        }
    }
}

/// Locks an abandoned partial file, and returns the locked file and its size in bytes.
fn lock_abandoned(path: &Path) -> Option<(File, u64)> {
    let file = File::open(path).ok()?;
    // A writer holds an exclusive lock. Use a shared lock, because NFS does not allow an exclusive
    // lock on a read-only descriptor.
    file.try_lock_shared().ok()?;
    // Read the metadata only after locking, so that a write in between is not missed.
    let found = file.metadata().ok()?;
    let age = SystemTime::now().duration_since(found.modified().ok()?).ok()?;
    (age > ABANDONED_AFTER).then_some((file, found.len()))
}

fn check_usage(args: &PruneSnapshotsArgs) -> Result<(), Failure> {
    if !rekindle_config::units::is_dated(&args.pattern) {
        return Err(Failure::usage(format!(
            "pattern {} contains no date placeholder",
            args.pattern
        ))
        .remedy(
            "use the same pattern as for rekindle save, for example \
                 /backup/etcd-%Y%m%dT%H%M%SZ.db",
        ));
    }
    let filled = fill_pattern(&args.pattern, Timestamp::now()).ok();
    if filled.is_none_or(|name| parse_date_from_name(&args.pattern, &name).is_none()) {
        let message = format!("pattern {} does not contain a complete date", args.pattern);
        return Err(Failure::usage(message)
            .remedy("include the year, month and day in the pattern, for example %Y%m%d"));
    }
    if args.rules == RetentionArgs::default() {
        return Err(Failure::usage("no retention rule was specified")
            .remedy("add at least one rule, such as --keep-daily or --ttl"));
    }
    if args.rules.keep_log.is_some() {
        return Err(Failure::usage(
            "--pitr-window applies only to archives, because snapshots have no change log",
        ));
    }
    Ok(())
}

pub(crate) fn run(args: &PruneSnapshotsArgs) -> Result<(), Failure> {
    check_usage(args)?;
    let Series { storage, snapshots: found, partial_files: parts } =
        Series::find(&args.pattern, &args.store, ListingScope::Complete)?;
    let partial_files: Vec<_> =
        parts.iter().filter_map(|name| PartialFile::if_abandoned(name)).collect();
    let moments: Vec<_> = found.iter().map(|it| it.at).collect();
    let mut reasons = args.rules.policy().evaluate(&moments, now());
    let markers = match args.allow_history_loss {
        true => MarkerChanges::default(),
        false => keep_abandoned_histories(&storage, &found, &mut reasons, now())
            .map_err(unreadable_snapshot_error)?,
    };
    let going: Vec<_> = found
        .iter()
        .zip(&reasons)
        .filter(|(_, reason)| !reason.is_kept())
        .map(|(it, _)| it)
        .collect();
    let mut out = plan_output(&found, &reasons, &partial_files);
    if args.dry_run {
        return out.print(args.output.format());
    }
    let count = going.len() + partial_files.len();
    if count > 0 && !args.yes {
        eprint!("{}", out.text);
        terminal::confirm(&format!("{} file(s) will be deleted.", group_digits(count)))?;
    }
    if let Storage::Objects(store) = &storage {
        // The clock check needs to create an object. If that fails, the check is skipped.
        if let Err(error @ Error::ClockAhead { .. }) = store_time(store, now()) {
            return Err(error.into());
        }
    }
    for name in &markers.missing {
        // A full disk must not prevent the prune that frees it. The next prune compares the snapshots again.
        if let Err(failure) = storage.mark(name) {
            eprintln!("warning: {}", failure.message);
        }
    }
    let partial_files =
        partial_files.iter().filter_map(|it| it.remove().err().map(|cause| (&it.name, cause)));
    let mut undeleted: Vec<_> =
        partial_files.map(|(name, cause)| format!("{name}: {cause}")).collect();
    for found in going {
        let mut removed = storage.remove(&found.name);
        if markers.expired.contains(&&*found.name) {
            removed = removed.and_then(|()| storage.unmark(&found.name));
        }
        undeleted.extend(removed.err().map(|cause| format!("{}: {cause}", found.name)));
    }
    out.add("held", "Held", undeleted.len());
    out.print(args.output.format())?;
    match undeleted.first() {
        None => Ok(()),
        Some(first) => {
            let message = format!(
                "cannot delete {} file(s); first error: {first}",
                group_digits(undeleted.len())
            );
            Err(Failure::new(Code::Failed, message))
        }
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

fn plan_output(
    found: &[DatedSnapshot],
    reasons: &[RetentionReason],
    partial_files: &[PartialFile],
) -> Output {
    let is_deleted = |(_, reason): &(&DatedSnapshot, &RetentionReason)| !reason.is_kept();
    let going = found.iter().zip(reasons).filter(is_deleted).count();
    let bytes: u64 = found.iter().zip(reasons).filter(is_deleted).map(|(it, _)| it.bytes).sum();
    let simple = format!("{going}, {}", found.len() - going);
    let mut out = Output { simple, ..Output::default() };
    out.add("removed", "Removed", going);
    out.add("removedBytes", "Removed bytes", bytes);
    out.add("kept", "Kept", found.len() - going);
    let to_json = |(found, reason): (&DatedSnapshot, &RetentionReason)| {
        json!({
            "name": found.name, "time": format_time(found.at), "bytes": found.bytes,
            "stays": reason.is_kept(), "reason": reason.to_string(),
        })
    };
    let snapshots: Vec<Value> = found.iter().zip(reasons).map(to_json).collect();
    out.json.insert("snapshots".to_owned(), snapshots.into());
    let row = |(found, reason): (&DatedSnapshot, &RetentionReason)| {
        let fate = if reason.is_kept() { "keep" } else { "delete" };
        vec![format_time(found.at), found.name.clone(), fate.to_owned(), reason.to_string()]
    };
    let rows: Vec<_> = found.iter().zip(reasons).map(row).collect();
    out.text = text::table(&["TIME", "SNAPSHOT", "ACTION", "REASON"], &rows);
    let goes = format!("{} snapshots, {}", group_digits(going), text::format_bytes(bytes));
    out.text += &text::key_value_lines(&[("to delete", goes)]);
    let bytes: u64 = partial_files.iter().map(|it| it.bytes).sum();
    out.add("leftFiles", "Left files", partial_files.len());
    out.add("leftBytes", "Left bytes", bytes);
    let names: Vec<_> = partial_files.iter().map(|it| Value::from(&*it.name)).collect();
    out.json.insert("left".to_owned(), names.into());
    if !partial_files.is_empty() {
        let goes =
            format!("{} files, {}", group_digits(partial_files.len()), text::format_bytes(bytes));
        out.text += &text::key_value_lines(&[("partial files to delete", goes)]);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Args, Command};
    use clap::Parser;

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
        let argv = ["rekindle", "prune-snapshots", &pattern, "--keep-last=1"];
        let run_with = |more: &str| {
            let parsed = Args::try_parse_from(argv.iter().chain(&[more])).unwrap();
            let Command::PruneSnapshots(args) = parsed.command else { panic!("another command") };
            run(&args).unwrap();
        };
        let count = || std::fs::read_dir(directory.path()).unwrap().count();
        run_with("--dry-run");
        assert_eq!(count(), 7);
        run_with("--yes");
        assert_eq!((count(), path("a-20261102.db.part").exists()), (6, false));
        drop(written);
        run_with("--yes");
        assert_eq!((count(), path("a-20261105.db.part").exists()), (5, false));
    }
}
