//! Executes a restore: builds the new directories, verifies the source, and swaps them in. Also
//! resumes and rolls back restores.
//!
//! Existing data is not touched until the new directories are complete and durable, and the caller
//! has verified the source. Existing data is never deleted.

use crate::disk::{Disk, Lock};
use crate::error::{At, Error};
use crate::journal::{Journal, Made, State};
use crate::owner::{Owner, Owners};
use crate::paths::{Place, WalPlace, is_empty_directory, make_parents, parent};
use crate::swap::{self, Blocker, Leg, Move, check_unlocked};
use rekindle_bolt::{Damage, Layout, ReadAt};
use rekindle_etcd::Member;
use rekindle_etcd::restore::{Content, Plan, PlannedFile, Root, Source, directory, rebuild};
use rekindle_os::command::quote_for_display;
use rekindle_os::gentle::DiskUse;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// A data directory that a restore creates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The member that will use the directory.
    pub member: Member,
    /// The location of the directory.
    pub place: Place,
}

/// The progress and the cancellation flag of a running restore, shared with other threads.
#[derive(Debug, Default)]
pub struct Progress {
    /// Bytes of the database written so far.
    pub written: AtomicU64,
    /// Set to cancel the restore, which then removes what it has written. The flag is ignored once
    /// the swap has started.
    pub stop: Arc<AtomicBool>,
}

/// The result of a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The size of the database, in bytes.
    pub size: u64,
    /// Number of records in the database.
    pub records: u64,
    /// Number of leases whose original TTL is unknown, and that were granted for
    /// [`UNKNOWN_LEASE_S`](rekindle_etcd::restore::UNKNOWN_LEASE_S) instead.
    pub unknown_leases: u64,
    /// Corruption in the source that lost no keys or values. The restored database does not have
    /// it.
    pub repaired: Vec<Damage>,
    /// For each target, the path to which its old directory was moved, if it had one.
    pub set_aside: Vec<Option<PathBuf>>,
}

/// The result of [`resume`] or [`roll_back`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// The interrupted restore was completed: the new directory is in place.
    Completed,
    /// The interrupted restore was undone: the old directory is in place.
    Undone,
    /// A finished restore was undone: the previous directory is in place again.
    RolledBack {
        /// The path to which the restored directory was moved.
        undone: PathBuf,
    },
}

/// Checks that a restore into `place` can start. Fails, for example, if an earlier restore is
/// unfinished, etcd is running, or the path is not a directory.
pub fn check_target(disk: &dyn Disk, place: &Place) -> Result<(), Error> {
    for place in place.whole().iter().chain([place]) {
        let path = place.journal();
        if let Some(journal) = Journal::read(disk, &path)? {
            check_idle(disk, place, &journal)?;
            if matches!(journal.state, State::Swapping { .. }) {
                return Err(Error::Unfinished { data_dir: place.data_dir.clone(), journal: path });
            }
        }
    }
    let wal_dir = place.wal.as_ref().map(|wal| &wal.wal_dir);
    for path in [Some(&place.data_dir), Some(&place.swapped), wal_dir] {
        let Some(path) = path else { continue };
        let found = disk.stat(path).at("inspecting", path)?;
        if found.is_some_and(|found| !found.is_directory) {
            return Err(Error::NotADirectory { path: path.clone() });
        }
    }
    check_is_data_dir(disk, place)?;
    place.check_replaceable()?;
    check_log_is_known(disk, place, &place.swapped)?;
    check_unlocked(disk, &place.database_in(&place.swapped))
}

/// Fails if the directory is not empty and has no `member`. A restore would move all of it aside.
fn check_is_data_dir(disk: &dyn Disk, place: &Place) -> Result<(), Error> {
    let path = &place.data_dir;
    if place.swapped != *path || disk.stat(path).at("inspecting", path)?.is_none() {
        return Ok(());
    }
    let names = disk.list(path).at("listing", path)?;
    match names.iter().min() {
        Some(holds) if !names.iter().any(|name| name == "member") => {
            Err(Error::NotADataDir { path: path.clone(), holds: holds.clone() })
        }
        _ => Ok(()),
    }
}

/// Fails if `swapped` holds a database without a WAL, and no WAL directory was given. A database
/// and its WAL must be moved together. `swapped` is the current or a previous directory.
fn check_log_is_known(disk: &dyn Disk, place: &Place, swapped: &Path) -> Result<(), Error> {
    let exists = |path: &Path| Ok::<_, Error>(disk.stat(path).at("inspecting", path)?.is_some());
    let log = swapped.join(place.strip("member/wal"));
    if place.wal.is_none() && exists(&place.database_in(swapped))? && !exists(&log)? {
        return Err(Error::LogElsewhere { path: swapped.to_owned() });
    }
    Ok(())
}

/// Fails if the restore that wrote the journal is still running. That restore holds a lock on its
/// new directory, before and after the swap.
fn check_idle(disk: &dyn Disk, place: &Place, journal: &Journal) -> Result<(), Error> {
    let made = journal.made.iter().map(|made| made.path.as_path());
    for path in made.chain([place.swapped.as_path()]) {
        if disk.is_locked(path).at("locking", path)? {
            return Err(Error::AtWork { path: path.to_owned() });
        }
    }
    Ok(())
}

/// The parameters of a restore.
#[derive(Clone, Debug)]
pub struct Job<'a> {
    /// The changes to the database.
    pub plan: &'a Plan,
    /// The page and leaf sizes of the new database.
    pub layout: Layout,
    /// The data directories to create. One pass over the source writes all of them.
    pub targets: &'a [Target],
    /// The time for directory names, such as `20261120T100000Z`. It must be later than the
    /// [`Place::used_times`] of all targets.
    pub time: &'a str,
    /// How the database is written.
    pub disk_use: DiskUse,
}

/// Builds the directories of all targets, calls `verify` to check the source, and only then swaps
/// the directories in, one after the other.
///
/// # Errors
/// After an error, the targets are unchanged, with two exceptions. Targets that were swapped before
/// the failing one stay restored. After [`Error::Stuck`], the failing target is in the middle of
/// its swap.
pub fn restore<S: ReadAt, E: From<Error>>(
    disk: &dyn Disk,
    source: Source<'_, S>,
    job: &Job<'_>,
    progress: &Progress,
    verify: impl FnOnce() -> Result<(), E>,
) -> Result<Restored, E> {
    let mut stagings = Vec::new();
    let built = build(disk, source, job, progress, &mut stagings);
    let verified = built.map_err(E::from).and_then(|built| verify().map(|()| built));
    let stopped = || progress.stop.load(Ordering::Relaxed).then(|| Error::Interrupted.into());
    let mut restored = match verified.and_then(|built| stopped().map_or(Ok(built), Err)) {
        Ok(restored) => restored,
        Err(error) => {
            // Report the original error. The next restore removes anything that is left.
            stagings.iter().for_each(|staging| drop(staging.abandon(disk)));
            return Err(error);
        }
    };
    for (index, staging) in stagings.iter().enumerate() {
        match staging.swap(disk, job.time) {
            Ok(set_aside) => restored.set_aside.push(set_aside),
            Err(stuck @ Error::Stuck { .. }) => return Err(stuck.into()),
            Err(error) => {
                stagings.iter().skip(index).for_each(|staging| drop(staging.abandon(disk)));
                return Err(error.into());
            }
        }
    }
    Ok(restored)
}

/// The journal of a restore that was interrupted and is no longer running.
fn interrupted(disk: &dyn Disk, place: &Place) -> Result<Journal, Error> {
    let journal = Journal::read(disk, &place.journal())?.ok_or_else(|| {
        let reason = "no interrupted restore was found";
        Error::NothingTo { verb: "resume", target: place.data_dir.clone(), reason }
    })?;
    check_idle(disk, place, &journal)?;
    Ok(journal)
}

/// Checks that [`resume`] has something to do, without changing anything.
///
/// # Errors
/// Those of [`resume`].
pub fn check_resume(disk: &dyn Disk, place: &Place) -> Result<(), Error> {
    match interrupted(disk, place)?.state {
        State::Building => Err(incomplete_build_error(place)),
        State::Swapping { .. } => Ok(()),
    }
}

fn incomplete_build_error(place: &Place) -> Error {
    let reason = "the restore was interrupted too early, before the new data directory was complete. \
         Run the restore again, without --resume";
    Error::NothingTo { verb: "resume", target: place.data_dir.clone(), reason }
}

/// Completes a restore that was interrupted during the swap.
///
/// # Errors
/// [`Error::NothingTo`] if there is no such restore, or any other [`Error`].
pub fn resume(disk: &dyn Disk, place: &Place) -> Result<Ended, Error> {
    let path = place.journal();
    let journal = interrupted(disk, place)?;
    let State::Swapping { steps } = &journal.state else {
        journal.remove_made(disk)?;
        remove_unlisted_files(disk, place)?;
        Journal::remove(disk, &path)?;
        return Err(incomplete_build_error(place));
    };
    swap::run_remaining(disk, steps)?;
    journal.remove_made(disk)?;
    Journal::remove(disk, &path)?;
    Ok(Ended::Completed)
}

/// The restore that a rollback undoes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Undo {
    /// A restore that was interrupted.
    Interrupted,
    /// The most recent finished restore.
    Finished {
        /// The previous directory, which the restore moved aside and the rollback reinstates.
        before: PathBuf,
        /// The time of that restore, from the name of `before`.
        time: String,
    },
}

/// Determines what [`roll_back`] would undo, without changing anything.
///
/// # Errors
/// Those of [`roll_back`].
pub fn plan_roll_back(disk: &dyn Disk, place: &Place) -> Result<Undo, Error> {
    let journal = Journal::read(disk, &place.journal())?;
    if let Some(journal) = &journal {
        check_idle(disk, place, journal)?;
        if !is_finished(disk, journal)? {
            return Ok(Undo::Interrupted);
        }
    }
    let (before, time) = place.newest_before(disk)?.ok_or_else(|| {
        // etcd may have written to the current directory, so it stays if there is none to replace
        // it.
        let reason = match journal {
            None => "no previous data directory from an earlier restore was found",
            Some(_) => {
                "the interrupted restore has already installed the new data directory, and \
                        no previous one exists. Finish the restore with rekindle restore --resume"
            }
        };
        Error::NothingTo { verb: "roll back", target: place.data_dir.clone(), reason }
    })?;
    place.check_movable()?;
    check_unlocked(disk, &place.database_in(&place.swapped))?;
    check_log_is_known(disk, place, &before)?;
    Ok(Undo::Finished { before, time })
}

/// Whether all steps of the swap are done, and only the journal remains to be removed.
fn is_finished(disk: &dyn Disk, journal: &Journal) -> Result<bool, Error> {
    match &journal.state {
        State::Building => Ok(false),
        State::Swapping { steps } => swap::is_complete(disk, steps),
    }
}

/// Removes blocker files that a crash left before the journal listed them. Such a file would
/// wrongly tell users that a restore is in progress.
fn remove_unlisted_files(disk: &dyn Disk, place: &Place) -> Result<(), Error> {
    let blocked = place.blocked();
    for path in [blocked.with_added_extension("part"), blocked] {
        let found = disk.read(&path).at("reading", &path)?;
        if found.is_some_and(|found| is_blocker(&found)) {
            disk.remove_file(&path).at("removing", &path)?;
        }
    }
    Journal::remove_part(disk, &place.journal())
}

/// Rolls back an interrupted restore, or else the newest finished one. The previous directory is
/// reinstated, and the restored directory is moved aside.
///
/// # Errors
/// [`Error::NothingTo`] if there is no previous directory; [`Error`].
pub fn roll_back(disk: &dyn Disk, place: &Place, time: &str) -> Result<Ended, Error> {
    let undo = plan_roll_back(disk, place)?;
    let path = place.journal();
    if let Some(journal) = Journal::read(disk, &path)? {
        if let (Undo::Interrupted, State::Swapping { steps }) = (&undo, &journal.state) {
            swap::undo(disk, steps)?;
        }
        journal.remove_made(disk)?;
        remove_unlisted_files(disk, place)?;
        Journal::remove(disk, &path)?;
    } else {
        remove_unlisted_files(disk, place)?;
    }
    let Undo::Finished { before, time: then } = undo else {
        return Ok(Ended::Undone);
    };
    let data = Move {
        target: place.swapped.clone(),
        leaves: leg(disk, &place.swapped, place.undone(time))?,
        arrives: found(disk, &before)?.map(|what| Leg { what, place: before }),
    };
    let log = match &place.wal {
        None => Vec::new(),
        Some(wal) => wal_moves(disk, wal, &wal.before(&then), &wal.undone(time))?,
    };
    let staging = Staging { place, made: Vec::new(), lock: None };
    staging.exchange(disk, &data, &log)?;
    if let Some(emptied) = place.whole().map(|whole| whole.before(&then))
        && is_empty_directory(disk, &emptied)?
    {
        disk.remove_tree(&emptied).at("removing", &emptied)?;
    }
    Ok(Ended::RolledBack { undone: place.undone(time) })
}

/// The start of the blocker file, which replaces the data directory during the swap.
const BLOCKER_TEXT: &str = "A restore is exchanging this data directory.";

/// The new directories of one target while they are being built.
struct Staging<'a> {
    place: &'a Place,
    made: Vec<Made>,
    /// The lock on the new directory, which shows other restores that this one is running.
    lock: Option<Box<dyn Lock>>,
}

fn build<'a, S: ReadAt>(
    disk: &dyn Disk,
    source: Source<'_, S>,
    job: &Job<'a>,
    progress: &Progress,
    stagings: &mut Vec<Staging<'a>>,
) -> Result<Restored, Error> {
    let mut owners = Vec::new();
    for target in job.targets {
        check_target(disk, &target.place)?;
        let log = target.place.wal.as_ref().map(|wal| wal.before(job.time));
        for aside in [Some(target.place.before(job.time)), log].into_iter().flatten() {
            if disk.stat(&aside).at("inspecting", &aside)?.is_some() {
                return Err(Error::InTheWay { path: aside });
            }
        }
        let place = &target.place;
        let wal_dir = place.wal.as_ref().map(|wal| wal.wal_dir.as_path());
        let found = Owners::find(disk, place, &place.swapped, wal_dir)?;
        stagings.push(Staging { place, made: Vec::new(), lock: None });
        if let Some(staging) = stagings.last_mut() {
            staging.begin(disk, &found)?;
        }
        owners.push(found);
    }
    let restored = write_databases(disk, source, job, &owners, progress)?;
    for ((target, staging), owners) in job.targets.iter().zip(stagings.iter()).zip(&owners) {
        for file in directory(job.plan, &target.member).files {
            staging.write_file(disk, &file, owners)?;
        }
        staging.make_durable(disk)?;
    }
    Ok(restored)
}

/// Writes the database to all targets in one pass. `owners` has one entry for each target.
fn write_databases<S: ReadAt>(
    disk: &dyn Disk,
    source: Source<'_, S>,
    job: &Job<'_>,
    owners: &[Owners],
    progress: &Progress,
) -> Result<Restored, Error> {
    let places = job.targets.iter().map(|target| &target.place);
    let paths: Vec<_> = places.map(|place| place.database_in(&place.part())).collect();
    let paths: Vec<&Path> = paths.iter().map(PathBuf::as_path).collect();
    let Some(first) = paths.first() else { return Err(Error::Interrupted) };
    let mut files = disk.create_files(&paths, 0o600).at("creating", first)?;
    if job.disk_use == DiskUse::Gentle {
        files.be_gentle();
    }
    for (owners, path) in owners.iter().zip(&paths) {
        owners.data.give(disk, path)?;
    }
    let rebuilt = rebuild(source, job.plan, job.layout, ProgressWriter { out: files, progress });
    if progress.stop.load(Ordering::Relaxed) {
        return Err(Error::Interrupted);
    }
    let rebuilt = rebuilt?;
    let mut files = rebuilt.file.out.out;
    // The file is not a database without its meta pages, so they are written after the rest is
    // durable.
    files.sync().at("syncing", first)?;
    files.write_at(&rebuilt.file.metas, 0).at("writing", first)?;
    files.sync().at("syncing", first)?;
    Ok(Restored {
        size: rebuilt.file.size,
        records: rebuilt.records,
        unknown_leases: rebuilt.unknown_leases,
        repaired: rebuilt.repaired,
        set_aside: Vec::new(),
    })
}

/// A writer that counts the written bytes, and fails when the operation is cancelled.
#[derive(Debug)]
pub struct ProgressWriter<'p, W> {
    /// The destination.
    pub out: W,
    /// The counter and the cancellation flag.
    pub progress: &'p Progress,
}

impl<W: Write> Write for ProgressWriter<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.progress.stop.load(Ordering::Relaxed) {
            return Err(io::Error::other("interrupted"));
        }
        let written = self.out.write(bytes)?;
        self.progress.written.fetch_add(written as u64, Ordering::Relaxed);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl Staging<'_> {
    /// Removes what an interrupted build has left, and creates the empty directories.
    fn begin(&mut self, disk: &dyn Disk, owners: &Owners) -> Result<(), Error> {
        let (part, path) = (self.place.part(), self.place.journal());
        make_parents(disk, &part)?;
        for place in self.place.whole().iter().chain([self.place]) {
            if let Some(journal) = Journal::read(disk, &place.journal())? {
                check_idle(disk, place, &journal)?;
                journal.remove_made(disk)?;
                if place != self.place {
                    Journal::remove(disk, &place.journal())?;
                }
            }
        }
        self.make(disk, &part, &self.place.swapped, &owners.data)?;
        self.lock = Some(disk.lock(&part).at("locking", &part)?);
        let log = self.place.wal.as_ref();
        if let Some(log) = log {
            make_parents(disk, &log.part())?;
            self.make(disk, &log.part(), &log.wal_dir, &owners.wal)?;
        }
        // The journal identifies our directories by inode, so they must exist first. A crash before
        // this point leaves only empty directories, which the next restore replaces.
        Journal::building(self.made.clone()).write(disk, &path)?;
        let mut below = vec!["member", "member/snap"];
        if log.is_none() {
            below.push("member/wal");
        }
        for directory in below {
            let directory = part.join(self.place.strip(directory));
            if directory != part {
                disk.create_directory(&directory, 0o700).at("creating", &directory)?;
                owners.data.give(disk, &directory)?;
            }
        }
        Ok(())
    }

    /// Creates an empty directory with the permissions of `old`, which it will replace.
    fn make(
        &mut self,
        disk: &dyn Disk,
        path: &Path,
        old: &Path,
        owner: &Owner,
    ) -> Result<(), Error> {
        if let Some(found) = disk.stat(path).at("inspecting", path)? {
            if !found.is_directory || !disk.list(path).at("listing", path)?.is_empty() {
                return Err(Error::InTheWay { path: path.to_owned() });
            }
            disk.remove_tree(path).at("removing", path)?;
        }
        let mode = disk.stat(old).at("inspecting", old)?.map_or(0o700, |old| old.mode);
        disk.create_directory(path, mode).at("creating", path)?;
        owner.give_directory(disk, path, old)?;
        let identity =
            found(disk, path)?.ok_or_else(|| Error::InTheWay { path: path.to_owned() })?;
        self.made.push(Made { path: path.to_owned(), identity });
        Ok(())
    }

    /// The path of a planned file in the new directories.
    fn path_of(&self, file: &PlannedFile) -> PathBuf {
        match (file.root, &self.place.wal) {
            (Root::Wal, Some(wal)) => wal.part().join(&file.path),
            (Root::Wal, None) => {
                self.place.part().join(self.place.strip("member/wal")).join(&file.path)
            }
            (Root::Data, _) => self.place.part().join(self.place.strip(&file.path)),
        }
    }

    fn write_file(
        &self,
        disk: &dyn Disk,
        planned: &PlannedFile,
        owners: &Owners,
    ) -> Result<(), Error> {
        let Content::Bytes(bytes) = &planned.content else { return Ok(()) };
        let path = self.path_of(planned);
        let mut file = disk.create_files(&[&path], planned.mode).at("creating", &path)?;
        match planned.root {
            Root::Wal => owners.wal.give(disk, &path)?,
            Root::Data => owners.data.give(disk, &path)?,
        }
        file.write_all(bytes).at("writing", &path)?;
        if planned.reserve > 0 {
            file.reserve(planned.reserve).at("reserving disk space for", &path)?;
        }
        file.sync().at("syncing", &path)
    }

    /// Makes the directories' entries durable, the deepest first.
    fn make_durable(&self, disk: &dyn Disk) -> Result<(), Error> {
        for made in &self.made {
            sync_tree(disk, &made.path)?;
            let parent = parent(&made.path);
            disk.sync_directory(&parent).at("syncing", &parent)?;
        }
        Ok(())
    }

    /// Removes the new directories and the journal.
    fn abandon(&self, disk: &dyn Disk) -> Result<(), Error> {
        Journal::building(self.made.clone()).remove_made(disk)?;
        Journal::remove(disk, &self.place.journal())
    }

    /// Swaps the new directories in. Returns the path to which the old data directory was moved.
    fn swap(&self, disk: &dyn Disk, time: &str) -> Result<Option<PathBuf>, Error> {
        let place = self.place;
        let part = place.part();
        // Make sure that the directories are still the ones that this restore built.
        for made in &self.made {
            if found(disk, &made.path)? != Some(made.identity) {
                return Err(Error::InTheWay { path: made.path.clone() });
            }
        }
        let data = Move {
            target: place.swapped.clone(),
            leaves: leg(disk, &place.swapped, place.before(time))?,
            arrives: leg(disk, &part, part.clone())?,
        };
        let log = match &place.wal {
            None => Vec::new(),
            Some(wal) => wal_moves(disk, wal, &wal.part(), &wal.before(time))?,
        };
        self.exchange(disk, &data, &log)?;
        Ok(data.leaves.map(|leg| leg.place))
    }

    /// Journals and executes the steps of a swap. If a step fails, the completed steps are undone.
    fn exchange(&self, disk: &dyn Disk, data: &Move, log: &[Move]) -> Result<(), Error> {
        let path = self.place.journal();
        let blocker = match data.leaves {
            None => None,
            Some(_) => self.make_blocker(disk, &path).inspect_err(|_| {
                // If this cleanup fails too, the next run repeats it.
                let _ = remove_unlisted_files(disk, self.place);
            })?,
        };
        let mut made = self.made.clone();
        made.extend(
            blocker
                .iter()
                .map(|blocker| Made { path: blocker.path.clone(), identity: blocker.identity }),
        );
        let steps = swap::steps(data, log, blocker.as_ref());
        let journal = Journal::swapping(steps.clone(), made);
        let taken = journal.write(disk, &path).and_then(|()| swap::run_remaining(disk, &steps));
        let Err(error) = taken else {
            journal.remove_made(disk)?;
            return Journal::remove(disk, &path);
        };
        let undone = swap::undo(disk, &steps)
            .and_then(|()| journal.remove_made(disk))
            .and_then(|()| Journal::remove(disk, &path));
        match undone {
            Ok(()) => Err(error),
            Err(undo) => Err(Error::Stuck {
                data_dir: self.place.data_dir.clone(),
                error: Box::new(error),
                undo: Box::new(undo),
            }),
        }
    }

    /// Creates the file that replaces the data directory during the swap. It stops etcd from
    /// starting, and explains what to do. Returns `None` if the file system cannot exchange two
    /// names atomically.
    fn make_blocker(&self, disk: &dyn Disk, journal: &Path) -> Result<Option<Blocker>, Error> {
        let path = self.place.blocked();
        let probe = path.with_added_extension("part");
        let text = format!(
            "{BLOCKER_TEXT} If the restore was interrupted, finish it with\nrekindle restore \
             --resume --data-dir {data}\nor roll it back with\nrekindle restore --rollback \
             --data-dir {data}\nThe restore journal is {}\n",
            journal.display(),
            data = quote_for_display(&self.place.data_dir.to_string_lossy()),
        );
        for path in [&path, &probe] {
            // A crash may have left a blocker file that the journal does not list.
            match disk.read(path).at("reading", path)? {
                Some(found) if !is_blocker(&found) => {
                    return Err(Error::InTheWay { path: path.clone() });
                }
                Some(_) => disk.remove_file(path).at("removing", path)?,
                None => {}
            }
            let mut file = disk.create_files(&[path], 0o600).at("creating", path)?;
            file.write_all(text.as_bytes()).at("writing", path)?;
            file.sync().at("syncing", path)?;
        }
        let exchanged = disk.exchange(&path, &probe);
        disk.remove_file(&probe).at("removing", &probe)?;
        match exchanged {
            Err(error) if cannot_exchange(&error) => {
                disk.remove_file(&path).at("removing", &path)?;
                return Ok(None);
            }
            exchanged => exchanged.at("exchanging", &path)?,
        }
        let identity = found(disk, &path)?.ok_or_else(|| Error::InTheWay { path: path.clone() })?;
        let database = self.place.strip("member/snap/db").to_owned();
        Ok(Some(Blocker { path, identity, database }))
    }
}

/// Whether `found` is the content of a blocker file. After a crash, parts of it may be missing or
/// zeroed.
fn is_blocker(found: &[u8]) -> bool {
    found.iter().zip(BLOCKER_TEXT.as_bytes()).all(|(found, text)| found == text || *found == 0)
}

/// Whether `error` means that the file system does not support an atomic exchange.
pub(crate) fn cannot_exchange(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported)
}

/// Plans the moves of the old and the new files of a separate WAL directory.
fn wal_moves(
    disk: &dyn Disk,
    wal: &WalPlace,
    from: &Path,
    aside: &Path,
) -> Result<Vec<Move>, Error> {
    if !wal.is_mount_point {
        let arrives = leg(disk, from, from.to_owned())?;
        let leaves = leg(disk, &wal.wal_dir, aside.to_owned())?;
        return Ok(vec![Move { target: wal.wal_dir.clone(), leaves, arrives }]);
    }
    let mut moves = Vec::new();
    for name in disk.list(&wal.wal_dir).at("listing", &wal.wal_dir)? {
        if name.ends_with(".wal") || name.ends_with(".tmp") || name.ends_with(".broken") {
            let target = wal.wal_dir.join(&name);
            let leaves = leg(disk, &target, aside.join(&name))?;
            moves.push(Move { target, leaves, arrives: None });
        }
    }
    if !moves.is_empty() && disk.stat(aside).at("inspecting", aside)?.is_none() {
        disk.create_directory(aside, 0o700).at("creating", aside)?;
        disk.sync_directory(&wal.wal_dir).at("syncing", &wal.wal_dir)?;
    }
    for name in disk.list(from).at("listing", from)? {
        let arrives = leg(disk, &from.join(&name), from.join(&name))?;
        moves.push(Move { target: wal.wal_dir.join(&name), leaves: None, arrives });
    }
    Ok(moves)
}

/// Pairs the identity of `path` with its `other` path. `None` if `path` is missing or an empty
/// directory.
fn leg(disk: &dyn Disk, path: &Path, other: PathBuf) -> Result<Option<Leg>, Error> {
    let Some(found) = disk.stat(path).at("inspecting", path)? else { return Ok(None) };
    let empty = found.is_directory && disk.list(path).at("listing", path)?.is_empty();
    Ok((!empty).then_some(Leg { what: found.identity, place: other }))
}

fn found(disk: &dyn Disk, path: &Path) -> Result<Option<crate::Identity>, Error> {
    Ok(disk.stat(path).at("inspecting", path)?.map(|found| found.identity))
}

/// Syncs the directories of a tree, the deepest first.
pub(crate) fn sync_tree(disk: &dyn Disk, path: &Path) -> Result<(), Error> {
    for name in disk.list(path).at("listing", path)? {
        let below = path.join(name);
        if disk.stat(&below).at("inspecting", &below)?.is_some_and(|found| found.is_directory) {
            sync_tree(disk, &below)?;
        }
    }
    disk.sync_directory(path).at("syncing", path)
}
