//! `rekindle prune-snapshots`: deletes old plain snapshots that have a date in their names.

use crate::archive::{Rules, now, shown};
use crate::args::{OutputArgs, StoreArgs};
use crate::failure::{Code, Failure};
use crate::output::{self, Output, grouped};
use crate::snapshots::{Dated, Listing, Markers, Series, Storage, keep_abandoned_histories};
use crate::terminal;
use clap::Args as ClapArgs;
use jiff::Timestamp;
use rekindle_agent::config::{date_in, fill_pattern};
use rekindle_archive::{Error, Reason, store_time};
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
    pub rules: Rules,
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
const LEFT: Duration = Duration::from_secs(24 * 3600);

/// A partial file left by an interrupted save.
struct Left {
    name: String,
    bytes: u64,
}

impl Left {
    /// Returns `None` if a save may still be writing the file: it is locked, or was modified within
    /// [`LEFT`].
    fn find(name: &str) -> Option<Self> {
        let (_, bytes) = abandoned(Path::new(name))?;
        Some(Self { name: name.to_owned(), bytes })
    }

    /// Deletes the file while holding its lock, so that no save can resume it.
    fn remove(&self) -> Result<(), String> {
        let path = Path::new(&self.name);
        let Some((_lock, _)) = abandoned(path) else { return Ok(()) };
        match std::fs::remove_file(path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.to_string()),
            _ => Ok(()),
        }
    }
}

/// Locks an abandoned partial file, and returns the locked file and its size in bytes.
fn abandoned(path: &Path) -> Option<(File, u64)> {
    let file = File::open(path).ok()?;
    // A writer holds an exclusive lock. Use a shared lock, because NFS does not allow an exclusive
    // lock on a read-only descriptor.
    file.try_lock_shared().ok()?;
    // Read the metadata only after locking, so that a write in between is not missed.
    let found = file.metadata().ok()?;
    let age = SystemTime::now().duration_since(found.modified().ok()?).ok()?;
    (age > LEFT).then_some((file, found.len()))
}

fn check_usage(args: &PruneSnapshotsArgs) -> Result<(), Failure> {
    if !rekindle_agent::jobs::is_dated(&args.pattern) {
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
    if filled.is_none_or(|name| date_in(&args.pattern, &name).is_none()) {
        let what = format!("pattern {} does not contain a complete date", args.pattern);
        return Err(Failure::usage(what)
            .remedy("include the year, month and day in the pattern, for example %Y%m%d"));
    }
    if args.rules == Rules::default() {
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
    let Series { storage, snapshots: found, parts } =
        Series::find(&args.pattern, &args.store, Listing::Complete)?;
    let left: Vec<_> = parts.iter().filter_map(|name| Left::find(name)).collect();
    let moments: Vec<_> = found.iter().map(|it| it.at).collect();
    let mut reasons = args.rules.policy().judge(&moments, now());
    let markers = match args.allow_history_loss {
        true => Markers::default(),
        false => {
            keep_abandoned_histories(&storage, &found, &mut reasons, now()).map_err(unchecked)?
        }
    };
    let going: Vec<_> = found
        .iter()
        .zip(&reasons)
        .filter(|(_, reason)| !reason.stays())
        .map(|(it, _)| it)
        .collect();
    let mut out = plan(&found, &reasons, &left);
    if args.dry_run {
        return out.print(args.output.format());
    }
    let count = going.len() + left.len();
    if count > 0 && !args.yes {
        eprint!("{}", out.text);
        terminal::confirm(&format!("{} file(s) will be deleted.", grouped(count)))?;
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
            eprintln!("warning: {}", failure.what);
        }
    }
    let left = left.iter().filter_map(|it| it.remove().err().map(|cause| (&it.name, cause)));
    let mut held: Vec<_> = left.map(|(name, cause)| format!("{name}: {cause}")).collect();
    for found in going {
        let mut removed = storage.remove(&found.name);
        if markers.expired.contains(&&*found.name) {
            removed = removed.and_then(|()| storage.unmark(&found.name));
        }
        held.extend(removed.err().map(|cause| format!("{}: {cause}", found.name)));
    }
    out.add("held", "Held", held.len());
    out.print(args.output.format())?;
    match held.first() {
        None => Ok(()),
        Some(first) => {
            let what =
                format!("cannot delete {} file(s); first error: {first}", grouped(held.len()));
            Err(Failure::new(Code::Failed, what))
        }
    }
}

/// Reports that nothing was removed because a snapshot could not be read.
fn unchecked(failure: Failure) -> Failure {
    let what = format!(
        "cannot check whether the cluster was rolled back, so no snapshot was deleted: {}",
        failure.what
    );
    Failure::new(failure.code, what).remedy(
        "fix read access to the snapshots, or add --allow-history-loss to prune by file name only",
    )
}

fn plan(found: &[Dated], reasons: &[Reason], left: &[Left]) -> Output {
    let is_going = |(_, reason): &(&Dated, &Reason)| !reason.stays();
    let going = found.iter().zip(reasons).filter(is_going).count();
    let bytes: u64 = found.iter().zip(reasons).filter(is_going).map(|(it, _)| it.bytes).sum();
    let simple = format!("{going}, {}", found.len() - going);
    let mut out = Output { simple, ..Output::default() };
    out.add("removed", "Removed", going);
    out.add("removedBytes", "Removed bytes", bytes);
    out.add("kept", "Kept", found.len() - going);
    let told = |(found, reason): (&Dated, &Reason)| {
        json!({
            "name": found.name, "time": shown(found.at), "bytes": found.bytes,
            "stays": reason.stays(), "reason": reason.to_string(),
        })
    };
    let snapshots: Vec<Value> = found.iter().zip(reasons).map(told).collect();
    out.json.insert("snapshots".to_owned(), snapshots.into());
    let row = |(found, reason): (&Dated, &Reason)| {
        let fate = if reason.stays() { "keep" } else { "delete" };
        vec![shown(found.at), found.name.clone(), fate.to_owned(), reason.to_string()]
    };
    let rows: Vec<_> = found.iter().zip(reasons).map(row).collect();
    out.text = output::table(&["TIME", "SNAPSHOT", "ACTION", "REASON"], &rows);
    let goes = format!("{} snapshots, {}", grouped(going), output::bytes(bytes));
    out.text += &output::lines(&[("to delete", goes)]);
    let bytes: u64 = left.iter().map(|it| it.bytes).sum();
    out.add("leftFiles", "Left files", left.len());
    out.add("leftBytes", "Left bytes", bytes);
    let names: Vec<_> = left.iter().map(|it| Value::from(&*it.name)).collect();
    out.json.insert("left".to_owned(), names.into());
    if !left.is_empty() {
        let goes = format!("{} files, {}", grouped(left.len()), output::bytes(bytes));
        out.text += &output::lines(&[("partial files to delete", goes)]);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Args, Command};
    use clap::Parser;

    #[test]
    fn what_killed_saves_have_left_goes_and_nothing_that_is_being_written() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let old = SystemTime::now() - LEFT - Duration::from_secs(60);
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
        let words = ["rekindle", "prune-snapshots", &pattern, "--keep-last=1"];
        let run_with = |more: &str| {
            let parsed = Args::try_parse_from(words.iter().chain(&[more])).unwrap();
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
