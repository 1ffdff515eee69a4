//! A fence keeps etcd from starting or running on a data directory until the fence is removed.
//!
//! ```text
//! <data-dir>                 a file that explains the fence and makes etcd fail at startup
//! <data-dir>.fenced-<id>     the previous data; never deleted
//! <data-dir>.staged-<id>     the new data, while it is being built
//! <data-dir>.undone-<id>     the new data, after a rollback
//! <data-dir>.kept-<id>       staged data that may be the last copy of its source
//! <data-dir>.recovery-<id>.json   what a resume or a rollback must know
//! ```
//!
//! Renaming a directory does not stop a running etcd from writing to it, so the directory's locks
//! are acquired first. The progress of an interrupted step is determined from which files exist,
//! so every step can be repeated. See [`Place`] for mount points, and for data directories that hold
//! other files than `member`.

use crate::disk::{Disk, Lock};
use crate::error::{At, Error};
use crate::owner::{Owner, Owners};
use crate::paths::{Place, WalPlace, make_parents, parent};
use rekindle_os::command::ShellCommand;
use std::io;
use std::path::{Path, PathBuf};

const BLOCKER_PREFIX: &str =
    "This file keeps etcd from starting: rekindle has fenced its data directory.\nFence: ";
/// Maximum length of a fence ID, in bytes.
const ID_MAX: usize = 64;
/// The name of a file in `member` that describes the source of complete staged data. No step of a fence
/// deletes data that has this file, because the source may be gone.
pub const ORIGIN_FILE: &str = "rekindle-origin.json";

/// A fence on a data directory. Creating this value does not create the fence: [`Self::put`] does.
#[derive(Clone, Debug)]
pub struct Fence<'a> {
    place: Place,
    id: &'a str,
}

/// The state of a fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fenced {
    /// The fence was never created, or has been rolled back.
    No,
    /// The fence is in place, so etcd cannot start.
    Yes,
    /// The fence was opened: the new data is installed, and the previous data remains under its
    /// `fenced` name.
    Opened,
}

/// The ID of the fence on the data directory, if there is one.
pub fn fence_at(disk: &dyn Disk, place: &Place) -> Result<Option<String>, Error> {
    let data_dir = &place.data_dir;
    match is_directory(disk, data_dir)? {
        true => match blocked_by(disk, &data_dir.join("member")) {
            // A user who cannot enter the data directory can still diagnose the host.
            Err(Error::Io { error, .. }) if error.kind() == io::ErrorKind::PermissionDenied => {
                Ok(None)
            }
            found => found,
        },
        false => blocked_by(disk, data_dir),
    }
}

impl<'a> Fence<'a> {
    /// `id` is the ID of the operation that needs the fence: 1 to 64 letters, digits or hyphens.
    pub fn new(place: &Place, id: &'a str) -> Result<Self, Error> {
        let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
        match !id.is_empty() && id.len() <= ID_MAX && id.bytes().all(is_valid) {
            true => Ok(Self { place: place.clone(), id }),
            false => Err(Error::FenceId { id: id.to_owned() }),
        }
    }

    /// Like [`Self::new`], but fences only `member` if the data directory holds other files, or if
    /// this user may not rename it.
    pub fn locate(disk: &dyn Disk, place: &Place, id: &'a str) -> Result<Self, Error> {
        Self::new(&place.for_fence(disk, id)?, id)
    }

    /// The ID of the fence's operation.
    pub fn id(&self) -> &'a str {
        self.id
    }

    /// The path that the fence replaces: the data directory, or `member` below it.
    pub fn exchanged(&self) -> &Path {
        &self.place.swapped
    }

    /// The path of the previous data, while the fence is in place and after it is opened.
    pub fn set_aside(&self) -> PathBuf {
        self.beside(&self.place.swapped, "fenced")
    }

    /// The path at which to build the new data directory. It is on the same file system.
    pub fn staged_data_dir(&self) -> PathBuf {
        match self.place.below {
            "" => self.beside(&self.place.swapped, "staged"),
            _ => self.place.data_dir.join(format!("staged-{}", self.id)),
        }
    }

    /// The path of the file in which the caller records what its operation has done.
    pub fn record(&self) -> PathBuf {
        self.beside(&self.place.swapped, "recovery").with_added_extension("json")
    }

    /// The path at which to build the new WAL directory, if the member has a separate one.
    pub fn staged_wal_dir(&self) -> Option<PathBuf> {
        self.place.wal.as_ref().map(|wal| self.wal_path(wal, "staged"))
    }

    /// The path of the previous WAL, if the member has a separate WAL directory.
    pub fn set_aside_wal(&self) -> Option<PathBuf> {
        self.place.wal.as_ref().map(|wal| self.wal_path(wal, "fenced"))
    }

    /// Like [`Self::remove_staged`], unless the staged data has been installed.
    pub fn clear_staged(&self, disk: &dyn Disk) -> Result<(), Error> {
        match self.state(disk)? {
            Fenced::Opened => Ok(()),
            Fenced::No | Fenced::Yes => self.remove_staged(disk),
        }
    }

    /// Determines the state of the fence from the files that exist.
    ///
    /// # Errors
    /// [`Error::FencedBy`] if another operation has fenced the directory; [`Error::Io`].
    pub fn state(&self, disk: &dyn Disk) -> Result<Fenced, Error> {
        match blocked_by(disk, &self.place.swapped)? {
            Some(id) if id == self.id => Ok(Fenced::Yes),
            Some(id) => Err(Error::FencedBy { path: self.place.swapped.clone(), id }),
            None if is_directory(disk, &self.set_aside())? => Ok(Fenced::Opened),
            None => Ok(Fenced::No),
        }
    }

    /// Checks that a new fence could be created at `place`, without changing anything.
    ///
    /// # Errors
    /// [`Error::MountInside`]; [`Error::Io`].
    pub fn check_possible(disk: &dyn Disk, place: &Place) -> Result<(), Error> {
        match fence_at(disk, place)? {
            Some(_) => Ok(()),
            None => place.for_restore(disk)?.check_replaceable(),
        }
    }

    /// Creates the fence. The caller must have stopped etcd and disabled whatever restarts it; the
    /// fence is the safeguard in case that fails.
    ///
    /// # Errors
    /// [`Error::InUse`] if etcd is running; [`Error::FencedBy`]; [`Error::NotFenced`] if the fence
    /// was already opened; [`Error::MountInside`]; [`Error::Io`].
    pub fn put(&self, disk: &dyn Disk, why: &str) -> Result<(), Error> {
        let aside = self.set_aside();
        let aside = aside.display();
        let recover =
            ShellCommand::rekindle("recover").location(&aside).arg("--allow-healthy-cluster");
        let text = format!(
            "{BLOCKER_PREFIX}{}\n{why}\nThe previous data was moved to {aside}. To restore the entire \
             cluster from that data, run: {recover}\n",
            self.id
        );
        let path = self.place.swapped.clone();
        if exists(disk, &path)? && self.state(disk)? == Fenced::Opened {
            return Err(Error::NotFenced { path, id: self.id.to_owned() });
        }
        if !is_directory(disk, &self.set_aside())? {
            self.place.check_replaceable()?;
        }
        let _locks = self.locks(disk, &self.place.swapped)?;
        self.block(disk, &self.place.swapped, &self.set_aside(), &text)?;
        let Some(wal) = &self.place.wal else { return Ok(()) };
        let aside = self.wal_path(wal, "fenced");
        match wal.is_mount_point {
            false => self.block(disk, &wal.wal_dir, &aside, &text),
            true => move_wal_files(disk, &wal.wal_dir, &aside),
        }
    }

    /// Replaces the fence with the staged directory. The previous data is kept under its `fenced`
    /// name.
    ///
    /// # Errors
    /// [`Error::NotFenced`] if the fence does not exist; [`Error::NothingTo`] if nothing is staged;
    /// [`Error::Io`].
    pub fn open(&self, disk: &dyn Disk) -> Result<(), Error> {
        self.install(disk, Owner::give_tree)
    }

    /// Like [`Self::open`], but the staged files do not get the owner of the previous data.
    ///
    /// # Errors
    /// Those of [`Self::open`].
    pub fn open_keeping_owner(&self, disk: &dyn Disk) -> Result<(), Error> {
        self.install(disk, |_, _, _| Ok(()))
    }

    /// Gives the staged files to the owner of the directory that holds them, if there is no previous data.
    /// An etcd that created its own files would have had to be able to write there.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub fn guess_staged_owner(&self, disk: &dyn Disk) -> Result<(), Error> {
        let owners = self.previous_owners(disk)?;
        if !is_directory(disk, &self.set_aside())? {
            owners.data.give_tree(disk, &self.staged_data_dir())?;
            self.staged_wal_dir().iter().try_for_each(|wal| owners.wal.give_tree(disk, wal))?;
        }
        Ok(())
    }

    fn install(
        &self,
        disk: &dyn Disk,
        give_tree: fn(&Owner, &dyn Disk, &Path) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let staged = match self.place.below {
            "" => self.staged_data_dir(),
            below => self.staged_data_dir().join(below),
        };
        if self.state(disk)? == Fenced::No {
            return Err(Error::NotFenced {
                path: self.place.swapped.clone(),
                id: self.id.to_owned(),
            });
        }
        let blocked = blocked_by(disk, &self.place.swapped)?.is_some();
        if blocked && !is_directory(disk, &staged)? {
            let target = self.place.data_dir.clone();
            return Err(Error::NothingTo {
                verb: "install",
                target,
                reason: "no new data directory has been prepared",
            });
        }
        // The restore may run as root, while etcd runs as a different user.
        let owners = self.previous_owners(disk)?;
        if is_directory(disk, &self.set_aside())? {
            give_tree(&owners.data, disk, &staged)?;
        }
        if let Some(wal) = &self.place.wal {
            let from = self.wal_path(wal, "staged");
            if is_directory(disk, &self.wal_path(wal, "fenced"))? {
                give_tree(&owners.wal, disk, &from)?;
            }
            match wal.is_mount_point {
                false => exchange_in(disk, &wal.wal_dir, &from)?,
                true => {
                    move_wal_files(disk, &from, &wal.wal_dir)?;
                    remove_tree_if_exists(disk, &from)?;
                }
            }
        }
        // The data directory comes last, because its fence is what keeps etcd from starting.
        exchange_in(disk, &self.place.swapped, &staged)?;
        if !self.place.below.is_empty() {
            remove_tree_if_exists(disk, &self.staged_data_dir())?;
        }
        Ok(())
    }

    fn previous_owners(&self, disk: &dyn Disk) -> Result<Owners, Error> {
        Owners::find(disk, &self.place, &self.set_aside(), self.set_aside_wal().as_deref())
    }

    /// Removes the fence for a member that starts with no data. The previous data is kept under its
    /// `fenced` name.
    pub fn open_empty(&self, disk: &dyn Disk) -> Result<(), Error> {
        if self.state(disk)? == Fenced::No && !is_directory(disk, &self.set_aside())? {
            // Without previous data, an opened fence is indistinguishable from one that never
            // existed.
            return Ok(());
        }
        let owners = self.previous_owners(disk)?;
        if let Some(wal) = self.place.wal.as_ref().filter(|wal| !wal.is_mount_point) {
            self.empty(disk, &wal.wal_dir, &self.wal_path(wal, "fenced"), &owners.wal)?;
        }
        match self.place.below {
            "" => self.empty(disk, &self.place.swapped, &self.set_aside(), &owners.data),
            // The data directory itself still exists and belongs to etcd, which creates `member` in
            // it.
            _ => unblock(disk, &self.place.swapped),
        }
    }

    /// Replaces a blocker file with an empty directory that is like `aside`. etcd's user
    /// may lack the permission to create the directory itself.
    fn empty(
        &self,
        disk: &dyn Disk,
        path: &Path,
        aside: &Path,
        owner: &Owner,
    ) -> Result<(), Error> {
        let empty = self.beside(path, "staged");
        // Remove a blocker file that an interrupted attempt may have left.
        unblock(disk, &empty)?;
        let found = disk.stat(aside).at("inspecting", aside)?;
        let found = found.filter(|found| found.is_directory);
        let (Some(found), true) = (found, blocked_by(disk, path)?.is_some()) else {
            return unblock(disk, path);
        };
        remove_tree_if_exists(disk, &empty)?;
        disk.create_directory(&empty, found.mode).at("creating", &empty)?;
        owner.give_directory(disk, &empty, aside)?;
        exchange_in(disk, path, &empty)
    }

    /// The first half of [`Self::undo`]: puts an opened fence back, and keeps the new data under an
    /// `undone` name.
    ///
    /// # Errors
    /// Those of [`Self::undo`].
    pub fn close(&self, disk: &dyn Disk) -> Result<(), Error> {
        if self.state(disk)? == Fenced::Opened {
            self.place.check_movable()?;
            let data = &self.place.swapped;
            let _locks = self.locks(disk, data)?;
            self.block(disk, data, &self.beside(data, "undone"), &self.rollback_text())?;
        }
        Ok(())
    }

    fn rollback_text(&self) -> String {
        format!("{BLOCKER_PREFIX}{}\nThe operation is being rolled back.\n", self.id)
    }

    /// Rolls back: restores the previous data, and keeps the new data under an `undone` name.
    ///
    /// # Errors
    /// [`Error::InUse`] if etcd is running on the new data; [`Error::FencedBy`]; [`Error::Io`].
    pub fn undo(&self, disk: &dyn Disk) -> Result<(), Error> {
        let text = self.rollback_text();
        let (data, aside) = (&self.place.swapped, self.set_aside());
        self.close(disk)?;
        if self.state(disk)? == Fenced::No {
            return self.remove_staged(disk);
        }
        match &self.place.wal {
            Some(wal) if wal.is_mount_point => self.undo_log_at_mount_point(disk, wal)?,
            Some(wal) => {
                let (dir, fenced) = (&wal.wal_dir, self.wal_path(wal, "fenced"));
                if blocked_by(disk, dir)?.is_none() && is_directory(disk, &fenced)? {
                    self.block(disk, dir, &self.wal_path(wal, "undone"), &text)?;
                }
                self.remove_staged(disk)?;
                put_back(disk, dir, &fenced)?;
            }
            None => self.remove_staged(disk)?,
        }
        put_back(disk, data, &aside)
    }

    /// Rolls back a WAL directory that is a mount point. Its files are moved individually, and the
    /// sibling directories that exist show whether the current files are old or new.
    fn undo_log_at_mount_point(&self, disk: &dyn Disk, wal: &WalPlace) -> Result<(), Error> {
        let (dir, fenced) = (&wal.wal_dir, self.wal_path(wal, "fenced"));
        if is_directory(disk, &self.staged_data_dir())? {
            // Opening the fence was interrupted, so the WAL files that are in place are new ones.
            move_wal_files(disk, dir, &self.wal_path(wal, "staged"))?;
        }
        self.remove_staged(disk)?;
        let undone = self.wal_path(wal, "undone");
        let was_installed = is_directory(disk, &self.beside(&self.place.swapped, "undone"))?;
        if was_installed && !is_directory(disk, &undone)? {
            let undoing = self.wal_path(wal, "undoing");
            move_wal_files(disk, dir, &undoing)?;
            disk.rename(&undoing, &undone).at("renaming", &undoing)?;
            disk.sync_directory(dir).at("syncing", dir)?;
        }
        move_wal_files(disk, &fenced, dir)?;
        remove_tree_if_exists(disk, &fenced)
    }

    /// Removes the staged directories, whatever the state of the fence. A data directory that has an
    /// [`ORIGIN_FILE`] gets a `kept` name instead. It goes last, because its existence shows that something
    /// was staged.
    pub fn remove_staged(&self, disk: &dyn Disk) -> Result<(), Error> {
        if let Some(log) = self.staged_wal_dir() {
            unblock(disk, &log)?;
            remove_tree_if_exists(disk, &log)?;
        }
        let staged = self.staged_data_dir();
        let member = staged.join("member");
        if is_directory(disk, &staged)?
            && is_directory(disk, &member)?
            && exists(disk, &member.join(ORIGIN_FILE))?
        {
            let kept = self.beside(&self.place.swapped, "kept");
            return rename_to_free_name(disk, &staged, &kept);
        }
        remove_tree_if_exists(disk, &staged)
    }

    /// Lets an opened fence be put again. The data that it moved aside earlier gets a name that ends in a number.
    ///
    /// # Errors
    /// [`Error::FencedBy`]; [`Error::Io`].
    pub fn retire(&self, disk: &dyn Disk) -> Result<(), Error> {
        if self.state(disk)? == Fenced::Yes {
            return Ok(());
        }
        // The data directory goes last, because its existence shows that the fence was opened.
        for aside in self.set_aside_wal().into_iter().chain([self.set_aside()]) {
            if is_directory(disk, &aside)? {
                rename_to_free_name(disk, &aside, &aside)?;
            }
        }
        Ok(())
    }

    fn beside(&self, path: &Path, word: &str) -> PathBuf {
        let mut name = path.file_name().unwrap_or_default().to_owned();
        name.push(format!(".{word}-{}", self.id));
        path.with_file_name(name)
    }

    fn wal_path(&self, wal: &WalPlace, word: &str) -> PathBuf {
        match wal.is_mount_point {
            true => wal.wal_dir.join(format!("{word}-{}", self.id)),
            false => self.beside(&wal.wal_dir, word),
        }
    }

    /// Locks the database, and checks that no WAL file is locked. A running etcd holds all these
    /// locks.
    fn locks(&self, disk: &dyn Disk, swapped: &Path) -> Result<Vec<Box<dyn Lock>>, Error> {
        let database = self.place.database_in(swapped);
        let mut locks = Vec::new();
        if disk.stat(&database).at("inspecting", &database)?.is_some() {
            match disk.lock(&database) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return Err(Error::InUse { database });
                }
                lock => locks.push(lock.at("locking", &database)?),
            }
        }
        let beside = swapped.join(self.place.strip("member/wal"));
        let log = self.place.wal.as_ref().map_or(beside, |wal| wal.wal_dir.clone());
        if is_directory(disk, &log)? {
            for name in disk.list(&log).at("listing", &log)? {
                let path = log.join(&name);
                match name.ends_with(".wal").then(|| disk.is_locked(&path)) {
                    Some(Ok(true)) => return Err(Error::InUse { database: path }),
                    // If a file is unreadable, the lock on the database shows that etcd has stopped.
                    Some(unknown) if locks.is_empty() => _ = unknown.at("locking", &path)?,
                    _ => {}
                }
            }
        }
        Ok(locks)
    }

    /// Moves the directory `path` to `aside`, and puts a blocker file with `text` in its place.
    fn block(&self, disk: &dyn Disk, path: &Path, aside: &Path, text: &str) -> Result<(), Error> {
        if blocked_by(disk, path)?.is_some_and(|id| id == self.id) {
            // An interrupted attempt could not use an atomic exchange, or there was no previous
            // data to move.
            return disk.sync_directory(&parent(path)).at("syncing", &parent(path));
        }
        make_parents(disk, path)?;
        let found = disk.stat(path).at("inspecting", path)?;
        if found.is_some() && is_directory(disk, aside)? {
            return Err(Error::InTheWay { path: aside.to_owned() });
        }
        if found.is_some_and(|found| !found.is_directory) {
            return Err(Error::NotADirectory { path: path.to_owned() });
        }
        if found.is_none() {
            // There was no directory, or a crash interrupted the fallback below after its rename.
            return self.create_blocker(disk, path, text);
        }
        write_blocker(disk, aside, text)?;
        match disk.exchange(path, aside) {
            Err(error) if crate::restore::cannot_exchange(&error) => {
                disk.remove_file(aside).at("removing", aside)?;
                disk.rename(path, aside).at("renaming", path)?;
                return self.create_blocker(disk, path, text);
            }
            exchanged => exchanged.at("exchanging", path)?,
        }
        disk.sync_directory(&parent(path)).at("syncing", &parent(path))
    }

    /// Atomically creates a blocker file at `path`, which must not exist.
    fn create_blocker(&self, disk: &dyn Disk, path: &Path, text: &str) -> Result<(), Error> {
        let part = self.beside(path, "part");
        write_blocker(disk, &part, text)?;
        disk.rename(&part, path).at("renaming", &part)?;
        disk.sync_directory(&parent(path)).at("syncing", &parent(path))
    }
}

/// The fence ID in the blocker file at `path`, if there is such a file.
fn blocked_by(disk: &dyn Disk, path: &Path) -> Result<Option<String>, Error> {
    let found = disk.stat(path).at("inspecting", path)?;
    if found.is_none_or(|found| found.is_directory) {
        return Ok(None);
    }
    let bytes = disk.read(path).at("reading", path)?.unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    Ok(text.strip_prefix(BLOCKER_PREFIX).and_then(|rest| rest.lines().next()).map(str::to_owned))
}

fn is_directory(disk: &dyn Disk, path: &Path) -> Result<bool, Error> {
    Ok(disk.stat(path).at("inspecting", path)?.is_some_and(|found| found.is_directory))
}

fn exists(disk: &dyn Disk, path: &Path) -> Result<bool, Error> {
    Ok(disk.stat(path).at("inspecting", path)?.is_some())
}

/// Renames `from` to the first of `name`, `name-2`, `name-3` and so on that does not exist.
fn rename_to_free_name(disk: &dyn Disk, from: &Path, name: &Path) -> Result<(), Error> {
    let mut to = name.to_owned();
    let mut number = 1_u32;
    while exists(disk, &to)? {
        number += 1;
        to = name.to_owned();
        to.as_mut_os_string().push(format!("-{number}"));
    }
    disk.rename(from, &to).at("renaming", from)?;
    disk.sync_directory(&parent(&to)).at("syncing", &parent(&to))
}

/// Writes a blocker file, and makes it durable.
fn write_blocker(disk: &dyn Disk, path: &Path, text: &str) -> Result<(), Error> {
    if disk.stat(path).at("inspecting", path)?.is_some() {
        // Remove the file that a crash has left.
        disk.remove_file(path).at("removing", path)?;
    }
    let mut file = disk.create_files(&[path], 0o644).at("creating", path)?;
    file.write_all(text.as_bytes()).at("writing", path)?;
    file.sync().at("syncing", path)?;
    disk.sync_directory(&parent(path)).at("syncing", &parent(path))
}

/// Moves the directory `staged` to `path`, and removes the blocker file that was there.
fn exchange_in(disk: &dyn Disk, path: &Path, staged: &Path) -> Result<(), Error> {
    let blocked = blocked_by(disk, path)?.is_some();
    let is_free = disk.stat(path).at("inspecting", path)?.is_none();
    if (blocked || is_free) && is_directory(disk, staged)? {
        let exchanged =
            if is_free { Ok(false) } else { disk.exchange(path, staged).map(|()| true) };
        match exchanged {
            Ok(true) => {}
            Err(error) if !crate::restore::cannot_exchange(&error) => {
                return Err(error).at("exchanging", path);
            }
            // Without an atomic exchange, `path` briefly does not exist.
            Ok(false) | Err(_) => {
                unblock(disk, path)?;
                disk.rename(staged, path).at("renaming", staged)?;
            }
        }
        disk.sync_directory(&parent(path)).at("syncing", &parent(path))?;
    }
    unblock(disk, staged)
}

/// Replaces a blocker file with the previous data at `aside`. If there is no previous data, only
/// removes the blocker.
fn put_back(disk: &dyn Disk, path: &Path, aside: &Path) -> Result<(), Error> {
    exchange_in(disk, path, aside)?;
    unblock(disk, path)
}

fn unblock(disk: &dyn Disk, path: &Path) -> Result<(), Error> {
    if blocked_by(disk, path)?.is_some() {
        disk.remove_file(path).at("removing", path)?;
        disk.sync_directory(&parent(path)).at("syncing", &parent(path))?;
    }
    Ok(())
}

fn is_wal_file(name: &str) -> bool {
    [".wal", ".tmp", ".broken"].iter().any(|end| name.ends_with(end))
}

/// Moves the files of a WAL into another directory on the same file system.
fn move_wal_files(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), Error> {
    if !is_directory(disk, from)? {
        return Ok(());
    }
    if !is_directory(disk, to)? {
        disk.create_directory(to, 0o700).at("creating", to)?;
    }
    // Sync before moving files in: if a crash loses the directory's entry, its contents are lost
    // too.
    disk.sync_directory(&parent(to)).at("syncing", &parent(to))?;
    for name in disk.list(from).at("listing", from)? {
        if is_wal_file(&name) {
            let path = from.join(&name);
            disk.rename(&path, &to.join(&name)).at("renaming", &path)?;
        }
    }
    disk.sync_directory(to).at("syncing", to)?;
    disk.sync_directory(from).at("syncing", from)
}

fn remove_tree_if_exists(disk: &dyn Disk, path: &Path) -> Result<(), Error> {
    if is_directory(disk, path)? {
        disk.remove_tree(path).at("removing", path)?;
        disk.sync_directory(&parent(path)).at("syncing", &parent(path))?;
    }
    Ok(())
}
