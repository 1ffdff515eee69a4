//! Frees a deleted file in steps, unless another process still reads it. See [`crate::gentle`].
//!
//! This truncates the file, and nothing shows whether the file is bind-mounted elsewhere. So it is only for spool files and
//! archive objects, and never for a file whose name the user chose.

use crate::directory::{Directory, split};
use crate::gentle::{FREED_BYTES, free_if_unlinked, is_on_local_disk};
use nix::libc;
use rustix::fs::{AtFlags, FileType, Mode, OFlags, openat, statat};
use std::ffi::OsStr;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::Path;

/// A large file on a local disk that is about to be deleted. If this value is dropped, the file stays
/// whole, and the kernel frees it at once after its last use.
#[derive(Debug)]
pub(crate) struct OldFile(File);

impl OldFile {
    /// `None` if the file need not or cannot be freed in steps.
    pub(crate) fn open_in(directory: &Directory, name: &OsStr) -> Option<Self> {
        let found = statat(directory, name, AtFlags::SYMLINK_NOFOLLOW).ok()?;
        let is_large = u64::try_from(found.st_size).is_ok_and(|size| size > FREED_BYTES);
        if !is_large
            || !FileType::from_raw_mode(found.st_mode).is_file()
            || !is_on_local_disk(directory)
        {
            return None;
        }
        let flags = OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        Some(Self(openat(directory, name, flags, Mode::empty()).ok()?.into()))
    }

    /// Truncates the file in steps, if it has no name and no reader left. Sync its directory first, so that a power
    /// failure cannot undo the removal.
    pub(crate) fn free(self) {
        if self.take_lease() {
            free_if_unlinked(&self.0);
        }
    }

    /// Linux grants a write lease only if no other process has the file open or mapped (fcntl(2)). Unlike `/proc`, this
    /// covers other users and containers. It requires the file's owner or `CAP_LEASE`.
    #[expect(unsafe_code, reason = "neither rustix nor nix wraps leases")]
    fn take_lease(&self) -> bool {
        /// The libc crate lacks this constant for glibc.
        const F_SETSIG: libc::c_int = 10;
        // A later open sends a signal to the holder. The default signal would end the process, and SIGURG is ignored.
        [(F_SETSIG, libc::SIGURG), (libc::F_SETLEASE, libc::F_WRLCK)].into_iter().all(
            |(command, value)| {
                // SAFETY: The descriptor is open. Both commands take an integer, and access no memory.
                unsafe { libc::fcntl(self.0.as_raw_fd(), command, value) == 0 }
            },
        )
    }
}

/// Removes a spool file that may be large. A file that does not exist is not an error.
///
/// # Errors
/// The file cannot be removed.
pub fn remove_gently(path: &Path) -> std::io::Result<()> {
    let (directory, name) = split(path)?;
    match Directory::open_trusted(directory).and_then(|it| it.remove_file_gently(name)) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    const SIZE: u64 = 3 * FREED_BYTES + 1;

    /// Whether the file that `change` deletes is truncated.
    fn is_freed(change: impl FnOnce(&Path) -> Option<File>) -> Option<bool> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("snapshot.db");
        File::create(&path).unwrap().set_len(SIZE).unwrap();
        let old = OldFile::open_in(
            &Directory::open_trusted(directory.path()).unwrap(),
            "snapshot.db".as_ref(),
        );
        assert_eq!(old.is_some(), is_on_local_disk(&File::open(&path).unwrap()));
        let old = old?;
        let (witness, _reader) = (old.0.try_clone().unwrap(), change(&path));
        old.free();
        Some(witness.metadata().unwrap().len() != SIZE)
    }

    #[test]
    fn only_a_file_without_names_and_readers_is_truncated() {
        let with = |before: &dyn Fn(&Path) -> Option<File>| {
            is_freed(|path| {
                let reader = before(path);
                fs::remove_file(path).unwrap();
                reader
            })
        };
        assert_ne!(with(&|_| None), Some(false));
        assert_ne!(with(&|path| Some(File::open(path).unwrap())), Some(true));
        let link = |path: &Path| fs::hard_link(path, path.with_extension("kept"));
        assert_ne!(with(&|path| link(path).ok().and(None)), Some(true));
        assert_ne!(is_freed(|_| None), Some(true), "the removal has failed");
    }

    #[test]
    fn the_target_of_a_symbolic_link_stays_whole() {
        let directory = tempfile::tempdir().unwrap();
        let [target, link] = ["target", "link"].map(|name| directory.path().join(name));
        File::create(&target).unwrap().set_len(SIZE).unwrap();
        std::os::unix::fs::symlink(&target, &link).unwrap();
        for _ in ["present", "missing"] {
            remove_gently(&link).unwrap();
        }
        assert!(link.symlink_metadata().is_err());
        assert_eq!(target.metadata().unwrap().len(), SIZE);
    }
}
