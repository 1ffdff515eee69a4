//! Creates files in directories that root shares with the agent's user.
//!
//! What root creates in a shared directory belongs to the directory's owner, so that the agent can
//! use it. That user can also place links there, and must not be able to direct root's writes to
//! another location. Three rules prevent that:
//!
//! - A directory is opened once, and every later call is relative to its descriptor.
//! - Only the descriptor of a new file is given away, never a path. A directory is created as its owner.
//! - Root follows a link that another user could have placed only to a directory of that user.

use crate::fs::{Durability, close, ignore_unsupported};
use crate::gentle::{STEP_BYTES, WriteLimit, is_on_local_disk, uncache};
use crate::removal::OldFile;
use crate::user::User;
use rustix::fs::{AtFlags, CWD, FileType, Gid, Mode, OFlags, RenameFlags, Uid};
use rustix::io::Errno;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// The mode of new directories, which only their owner may enter.
const DIRECTORY_MODE: u32 = 0o700;
/// Maximum depth of nested symbolic links, as in Linux.
const MAX_LINK_DEPTH: usize = 40;
/// Separates a [`Directory::private_name`] from the user ID at its end.
const PRIVATE_MARKER: &str = ".uid";

/// Who owns a file that root creates. Other users always own what they create.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// The owner of its directory. For what the agent uses: archive objects, journals, locks, state.
    Directory,
    /// This user and group, in any directory. For the agent's scheduled snapshots.
    User(u32, u32),
    /// Root. For keys, exports and decrypted data.
    Creator,
}

/// An open directory.
#[derive(Debug)]
pub struct Directory {
    /// An `O_PATH` descriptor, which requires no permission to read the directory.
    descriptor: OwnedFd,
    /// The path, for messages.
    path: PathBuf,
}

impl Directory {
    /// Opens a shared directory.
    ///
    /// # Errors
    /// The directory does not exist, or root would have to follow an unsafe link.
    pub fn open(path: &Path) -> io::Result<Self> {
        Self::start_of(path)?.descend(path, 0)
    }

    /// Opens a directory through any links. For a path that the user has named.
    ///
    /// # Errors
    /// The directory does not exist.
    pub fn open_trusted(path: &Path) -> io::Result<Self> {
        let name = if path.as_os_str().is_empty() { Path::new(".") } else { path };
        let descriptor = open_at(CWD, name.as_os_str(), OFlags::PATH | OFlags::DIRECTORY, 0)?;
        Ok(Self { descriptor, path: path.to_owned() })
    }

    /// Opens a shared directory, and creates it and its parents if they are missing.
    ///
    /// # Errors
    /// A directory cannot be created, or root would have to follow an unsafe link.
    pub fn create(path: &Path) -> io::Result<Self> {
        Self::create_as(path, Owner::Directory)
    }

    /// Like [`Self::create`], with a choice of the owner of new directories.
    pub fn create_as(path: &Path, owner: Owner) -> io::Result<Self> {
        Self::start_of(path)?.create_missing(path, DIRECTORY_MODE, owner)
    }

    /// Like [`Self::open`], for a path that is relative to this directory.
    pub fn open_below(self, path: &Path) -> io::Result<Self> {
        self.descend(path, 0)
    }

    /// Like [`Self::create`], for a path that is relative to this directory. New directories get
    /// `mode`, reduced by the umask.
    pub fn create_below(self, path: &Path, mode: u32) -> io::Result<Self> {
        self.create_missing(path, mode, Owner::Directory)
    }

    fn create_missing(self, path: &Path, mode: u32, owner: Owner) -> io::Result<Self> {
        path.iter().try_fold(self, |parent, name| match parent.enter(name, 0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                parent.create_directory(name, mode, owner)?;
                parent.enter(name, 0)
            }
            entered => entered,
        })
    }

    /// Creates a file for writing, with `mode` reduced by the umask.
    ///
    /// # Errors
    /// [`io::ErrorKind::AlreadyExists`] if anything has that name, including a link.
    pub fn create_file(&self, name: &OsStr, mode: u32, owner: Owner) -> io::Result<File> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
        let file = open_at(&self.descriptor, name, flags, mode)?;
        if let Err(error) = self.give_to(owner, &file) {
            let _ = self.remove_file(name);
            return Err(error);
        }
        Ok(file.into())
    }

    /// Opens a lock file without locking it, and creates it if it is missing.
    ///
    /// # Errors
    /// The file cannot be opened for writing, or is a link.
    pub fn open_lock_file(&self, name: &OsStr) -> io::Result<File> {
        match self.create_file(name, 0o600, Owner::Directory) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                // Opening a FIFO would block without `NONBLOCK`.
                let flags = OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK;
                Ok(open_at(&self.descriptor, name, flags, 0)?.into())
            }
            created => created,
        }
    }

    /// The name for a temporary file or directory that stays with its creator. In another user's
    /// directory it includes the user ID, because that user could not clean it up after a crash.
    ///
    /// # Errors
    /// The directory cannot be inspected.
    pub fn private_name(&self, name: &OsStr) -> io::Result<OsString> {
        let user = rustix::process::geteuid().as_raw();
        let mut private = name.to_owned();
        if self.owner()? != user {
            private.push(format!("{PRIVATE_MARKER}{user}"));
        }
        Ok(private)
    }

    /// Removes a file or link.
    ///
    /// # Errors
    /// Any file system error.
    pub fn remove_file(&self, name: &OsStr) -> io::Result<()> {
        Ok(rustix::fs::unlinkat(&self.descriptor, name, AtFlags::empty())?)
    }

    /// Like [`Self::remove_file`], for a spool file or an archive object. It waits for the disk after a large
    /// file, and frees a larger one in steps. See [`crate::removal`].
    ///
    /// # Errors
    /// The file cannot be removed.
    pub fn remove_file_gently(&self, name: &OsStr) -> io::Result<()> {
        let found = rustix::fs::statat(&self.descriptor, name, AtFlags::SYMLINK_NOFOLLOW);
        let old = OldFile::open_in(self, name);
        self.remove_file(name)?;
        let is_large =
            found.is_ok_and(|it| usize::try_from(it.st_size).is_ok_and(|size| size >= STEP_BYTES));
        if is_large && is_on_local_disk(self) && self.sync().is_ok() {
            old.into_iter().for_each(OldFile::free);
        }
        Ok(())
    }

    /// Makes the directory's entries durable, if the file system supports that.
    ///
    /// # Errors
    /// Any other file system error.
    pub fn sync(&self) -> io::Result<()> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY;
        let directory = open_at(&self.descriptor, OsStr::new("."), flags, 0)?;
        ignore_unsupported(File::from(directory).sync_all())
    }

    /// The directory at which the lookup of `path` starts.
    fn start_of(path: &Path) -> io::Result<Self> {
        Self::open_trusted(Path::new(if path.is_absolute() { "/" } else { "" }))
    }

    fn owner(&self) -> io::Result<u32> {
        Ok(rustix::fs::fstat(&self.descriptor)?.st_uid)
    }

    fn descend(self, path: &Path, link_depth: usize) -> io::Result<Self> {
        path.iter().try_fold(self, |parent, name| parent.enter(name, link_depth))
    }

    /// Opens the subdirectory `name`. `link_depth` counts the links that are being resolved.
    fn enter(&self, name: &OsStr, link_depth: usize) -> io::Result<Self> {
        let path = self.path.join(name);
        let flags = OFlags::PATH | OFlags::DIRECTORY;
        // The kernel's own links, such as /proc/PID/root, cannot be resolved by their text.
        let follows_any_link = !rustix::process::geteuid().is_root() || self.is_procfs();
        let flags = if follows_any_link { flags } else { flags | OFlags::NOFOLLOW };
        match open_at(&self.descriptor, name, flags, 0) {
            Ok(descriptor) => Ok(Self { descriptor, path }),
            Err(Errno::NOTDIR | Errno::LOOP) if !follows_any_link => {
                self.follow_link(name, link_depth)
            }
            Err(error) => Err(error.into()),
        }
    }

    fn is_procfs(&self) -> bool {
        self.path.starts_with("/proc")
            && rustix::fs::fstatfs(&self.descriptor)
                .is_ok_and(|found| found.f_type == rustix::fs::PROC_SUPER_MAGIC)
    }

    /// Follows the link `name` as root.
    fn follow_link(&self, name: &OsStr, link_depth: usize) -> io::Result<Self> {
        let link = open_at(&self.descriptor, name, OFlags::PATH | OFlags::NOFOLLOW, 0)?;
        let found = rustix::fs::fstat(&link)?;
        if FileType::from_raw_mode(found.st_mode) != FileType::Symlink {
            return Err(Errno::NOTDIR.into());
        }
        if link_depth == MAX_LINK_DEPTH {
            return Err(Errno::LOOP.into());
        }
        let target = rustix::fs::readlinkat(&link, "", Vec::new())?;
        let target = PathBuf::from(OsString::from_vec(target.into_bytes()));
        let start = Self { descriptor: self.descriptor.try_clone()?, path: self.path.clone() };
        let destination = start.descend(&target, link_depth + 1)?;
        // A directory's owner can also rename a link that root has created.
        let controller = if found.st_uid == 0 { self.owner()? } else { found.st_uid };
        if controller == 0 || controller == destination.owner()? {
            return Ok(destination);
        }
        let message = format!(
            "unsafe symbolic link {}: user {controller} could have placed it, and it leads to \
             another user's directory {}",
            self.path.join(name).display(),
            destination.path.display()
        );
        Err(io::Error::new(io::ErrorKind::PermissionDenied, message))
    }

    /// Creates a subdirectory durably. Succeeds if another process has just created it.
    ///
    /// Root creates it as its owner. Changing the owner afterwards would be too late for another
    /// writer that has entered it, and mkdir(2) returns no descriptor that proves it to be new.
    fn create_directory(&self, name: &OsStr, mode: u32, owner: Owner) -> io::Result<()> {
        let create = || rustix::fs::mkdirat(&self.descriptor, name, Mode::from_raw_mode(mode));
        let as_owner =
            self.recipient(owner)?.map(|(user, group)| User::find(user, group).run(create));
        let created = match as_owner {
            // A mount without owners may admit only the user who mounted it.
            None | Some(Err(_) | Ok(Err(Errno::ACCESS | Errno::PERM))) => create(),
            Some(Ok(created)) => created,
        };
        match created {
            Err(Errno::EXIST) => return Ok(()),
            created => created?,
        }
        match self.sync() {
            // A directory may be writable without being readable.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
            synced => synced,
        }
    }

    /// The user and group that get what this process creates here. `None` if it keeps that itself.
    fn recipient(&self, owner: Owner) -> io::Result<Option<(u32, u32)>> {
        if !rustix::process::geteuid().is_root() {
            return Ok(None);
        }
        let (user, group) = match owner {
            Owner::Creator => return Ok(None),
            Owner::User(user, group) => (user, group),
            Owner::Directory => {
                let directory = rustix::fs::fstat(&self.descriptor)?;
                (directory.st_uid, directory.st_gid)
            }
        };
        Ok((user != 0).then_some((user, group)))
    }

    /// Gives a file that this process has just created here to `owner`.
    fn give_to(&self, owner: Owner, created: &OwnedFd) -> io::Result<()> {
        let Some((user, group)) = self.recipient(owner)? else { return Ok(()) };
        match rustix::fs::fchown(created, Some(Uid::from_raw(user)), Some(Gid::from_raw(group))) {
            // The mount has no owners, or its server does not trust root.
            Err(Errno::PERM | Errno::ACCESS) => Ok(()),
            changed => ignore_unsupported(changed.map_err(io::Error::from)),
        }
    }
}

impl AsFd for Directory {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_fd()
    }
}

fn open_at(
    directory: impl AsFd,
    name: &OsStr,
    flags: OFlags,
    mode: u32,
) -> rustix::io::Result<OwnedFd> {
    rustix::fs::openat(directory, name, flags | OFlags::CLOEXEC, Mode::from_raw_mode(mode))
}

/// Whether `name` is, or was derived from, another user's [`Directory::private_name`].
pub fn is_private_name(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    name.rsplit_once(PRIVATE_MARKER)
        .is_some_and(|(_, user)| user.starts_with(|first: char| first.is_ascii_digit()))
}

/// Splits the path of a file into its directory and its name.
///
/// # Errors
/// The path has no file name.
pub fn split(path: &Path) -> io::Result<(&Path, &OsStr)> {
    path.parent().zip(path.file_name()).ok_or_else(|| Errno::ISDIR.into())
}

/// Like [`Directory::open_lock_file`], and also creates the file's directory.
pub fn open_lock_file(path: &Path) -> io::Result<File> {
    let (directory, name) = split(path)?;
    Directory::create(directory)?.open_lock_file(name)
}

/// Creates a private file that belongs to the owner of its directory. It replaces a file of that
/// name, such as one that a killed process has left.
pub fn recreate_file(path: &Path) -> io::Result<File> {
    let (directory, name) = split(path)?;
    let directory = Directory::open(directory)?;
    let _ = directory.remove_file(name);
    directory.create_file(name, 0o600, Owner::Directory)
}

/// A file that is written under a temporary name. It is removed unless it gets its final name.
#[derive(Debug)]
pub struct PartialFile {
    /// Declared first, because some file systems cannot remove a file that is open.
    file: File,
    name: TemporaryName,
    limit: WriteLimit,
}

/// Removes a directory entry when it is dropped.
#[derive(Debug)]
struct TemporaryName {
    directory: Directory,
    name: OsString,
    is_renamed: bool,
}

impl PartialFile {
    /// Creates the file under the temporary name `name`.
    pub fn create(
        directory: Directory,
        name: OsString,
        mode: u32,
        owner: Owner,
    ) -> io::Result<Self> {
        let file = directory.create_file(&name, mode, owner)?;
        let name = TemporaryName { directory, name, is_renamed: false };
        Ok(Self { file, name, limit: WriteLimit::default() })
    }

    /// Gives the file its final name, in place of an existing file.
    ///
    /// # Errors
    /// Any file system error.
    pub fn publish(self, name: &OsStr, durability: Durability) -> io::Result<()> {
        self.finish(durability, |temporary| temporary.rename(name, RenameFlags::empty()))
    }

    /// Gives the file its final name, which must be free. The check is atomic, also between hosts.
    ///
    /// # Errors
    /// [`io::ErrorKind::AlreadyExists`] if the name is taken. [`io::ErrorKind::Unsupported`] if the
    /// file system has no atomic check.
    pub fn publish_new(self, name: &OsStr, durability: Durability) -> io::Result<()> {
        self.finish(durability, |temporary| {
            let directory = &temporary.directory.descriptor;
            match rustix::fs::linkat(directory, &temporary.name, directory, name, AtFlags::empty())
            {
                Err(Errno::PERM | Errno::ACCESS | Errno::OPNOTSUPP | Errno::NOSYS) => {}
                linked => return linked,
            }
            match temporary.rename(name, RenameFlags::NOREPLACE) {
                Err(Errno::INVAL) => Err(Errno::OPNOTSUPP),
                renamed => renamed,
            }
        })
    }

    fn finish(
        self,
        durability: Durability,
        give_name: impl FnOnce(&mut TemporaryName) -> rustix::io::Result<()>,
    ) -> io::Result<()> {
        let Self { file, mut name, limit } = self;
        if durability == Durability::Synced {
            file.sync_all()?;
        }
        if limit.is_large() && is_on_local_disk(&file) {
            uncache(&file);
        }
        close(file)?;
        give_name(&mut name)?;
        match durability {
            Durability::Synced => name.directory.sync(),
            Durability::Cached => Ok(()),
        }
    }
}

impl Write for PartialFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.limit.writer(&self.file).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl TemporaryName {
    fn rename(&mut self, to: &OsStr, flags: RenameFlags) -> rustix::io::Result<()> {
        let directory = &self.directory.descriptor;
        if flags.is_empty() {
            rustix::fs::renameat(directory, &self.name, directory, to)?;
        } else {
            rustix::fs::renameat_with(directory, &self.name, directory, to, flags)?;
        }
        self.is_renamed = true;
        Ok(())
    }
}

impl Drop for TemporaryName {
    fn drop(&mut self) {
        if !self.is_renamed {
            // A leftover is harmless, and a later write or prune removes it.
            let _ = self.directory.remove_file(&self.name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{MetadataExt, symlink};

    fn partial(directory: &Path, content: &str) -> PartialFile {
        let directory = Directory::open(directory).unwrap();
        let mut file = PartialFile::create(directory, "t".into(), 0o600, Owner::Directory).unwrap();
        file.write_all(content.as_bytes()).unwrap();
        file
    }

    #[test]
    fn a_new_name_is_never_overwritten_and_no_temporary_file_remains() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path();
        partial(path, "first").publish_new("a".as_ref(), Durability::Synced).unwrap();
        let refused = partial(path, "second").publish_new("a".as_ref(), Durability::Synced);
        assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        drop(partial(path, "abandoned"));
        assert_eq!(std::fs::read_to_string(path.join("a")).unwrap(), "first");
        assert_eq!(path.read_dir().unwrap().count(), 1);
    }

    /// Packs and job runs are written in parallel, into directories that do not exist yet.
    #[test]
    fn needs_root_parallel_writers_agree_on_the_owner() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path();
        std::os::unix::fs::chown(path, Some(4321), Some(4321)).expect("this test requires root");
        let owner = path.metadata().unwrap().uid();
        let write = || {
            for round in 0..200 {
                open_lock_file(&path.join(format!("{round}/a/b/lock"))).unwrap();
                assert_eq!(path.join(format!("{round}/a/b")).metadata().unwrap().uid(), owner);
            }
        };
        std::thread::scope(|threads| (0..4).for_each(|_| drop(threads.spawn(write))));
    }

    #[test]
    fn follows_own_links_to_directories_but_no_link_to_a_file() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path();
        Directory::create(&path.join("real/inner")).unwrap();
        symlink("real/../real", path.join("relative")).unwrap();
        symlink(path.join("relative"), path.join("absolute")).unwrap();
        symlink("loop", path.join("loop")).unwrap();
        open_lock_file(&path.join("absolute/inner/new/lock")).unwrap();
        assert!(path.join("real/inner/new/lock").is_file());
        assert!(Directory::create(&path.join("loop")).is_err());

        std::fs::write(path.join("victim"), "intact").unwrap();
        symlink("victim", path.join("link")).unwrap();
        assert!(open_lock_file(&path.join("link")).is_err());
        recreate_file(&path.join("link")).unwrap().write_all(b"new").unwrap();
        assert_eq!(std::fs::read_to_string(path.join("victim")).unwrap(), "intact");
    }
}
