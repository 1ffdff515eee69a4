//! File permissions, reads of small files, atomic file writes, and calls that network file systems
//! answer differently from local ones.

use crate::directory::{Directory, Owner, PartialFile, split};
use rustix::io::Errno;
use std::ffi::OsStr;
use std::fs::{File, Metadata, Permissions};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

/// Sets the umask so that only the owner can read the files that this process creates.
pub fn set_private_umask() {
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
}

/// Maximum size of a file with settings, credentials or certificates.
pub const SMALL_FILE_BYTES_MAX: u64 = 4 << 20;

/// Reads all of `input`, which may be a pipe or a device that never ends.
///
/// # Errors
/// Reading fails, or there are more than [`SMALL_FILE_BYTES_MAX`] bytes.
pub fn read_bounded(input: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if input.take(SMALL_FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > SMALL_FILE_BYTES_MAX {
        let limit = crate::text::format_bytes(SMALL_FILE_BYTES_MAX);
        let message = format!("the file is larger than the limit of {limit}");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

/// Reads a small file that a user names.
pub fn read_small(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    read_bounded(File::open(path)?)
}

/// Reads all of `input` as text, without its byte order mark.
///
/// # Errors
/// As for [`read_bounded`], or the input is not UTF-8.
pub fn read_bounded_text(input: impl Read) -> io::Result<String> {
    let text = io::read_to_string(read_bounded(input)?.as_slice())?;
    Ok(crate::text::without_bom(&text).to_owned())
}

/// Reads a small text file that a user names, as [`read_bounded_text`] does.
pub fn read_small_text(path: impl AsRef<Path>) -> io::Result<String> {
    read_bounded_text(File::open(path)?)
}

const PARTIAL_SUFFIX: &str = ".part";

/// Age after which a temporary file cannot belong to a write that is still running.
const LEFTOVER_AGE: Duration = Duration::from_secs(3600);

/// Whether a write must survive a power failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The file and its directory are synced before the write returns.
    Synced,
    /// Nothing is synced. For caches and status files that are written again soon.
    Cached,
}

/// Replaces the file at `path` so that readers see the old or the new contents, never a mixture.
///
/// The file gets `mode`, reduced by the umask, and belongs to the owner of its directory. It is first
/// written as `.NAME.RANDOM.part` in the same directory. The kubelet ignores names that start with a
/// dot, so a manifest is never read twice.
///
/// # Errors
/// Any file system error. The temporary file is then removed.
pub fn write_atomic(
    path: &Path,
    contents: impl AsRef<[u8]>,
    mode: u32,
    durability: Durability,
) -> io::Result<()> {
    write_atomic_as(Owner::Directory, path, contents.as_ref(), mode, durability)
}

/// Like [`write_atomic`], but with a choice of the owner. Keys require [`Owner::Creator`].
pub fn write_atomic_as(
    owner: Owner,
    path: &Path,
    contents: &[u8],
    mode: u32,
    durability: Durability,
) -> io::Result<()> {
    let (parent, name) = split(path)?;
    let directory = match owner {
        Owner::Directory | Owner::User(..) => Directory::open(parent)?,
        Owner::Creator => Directory::open_trusted(parent)?,
    };
    let prefix = format!(".{}.", name.display());
    remove_leftovers(&directory, &path.with_file_name("."), &prefix);
    let random = RandomState::new().hash_one(0) as u32;
    let temporary = format!("{prefix}{random:08x}{PARTIAL_SUFFIX}");
    let mut file = PartialFile::create(directory, temporary.into(), mode, owner)?;
    file.write_all(contents)?;
    file.publish(name, durability)
}

/// Replaces a file that only its creator may read, unless it already has these contents. Returns
/// whether the file changed.
pub fn write_private_if_changed(
    path: &Path,
    contents: &[u8],
    durability: Durability,
) -> io::Result<bool> {
    if std::fs::read(path).is_ok_and(|old| old == contents) {
        return Ok(false);
    }
    write_atomic_as(Owner::Creator, path, contents, 0o600, durability)?;
    Ok(true)
}

/// Removes a file. A file that does not exist is not an error.
pub fn remove_if_exists(path: impl AsRef<Path>) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Closes a file. Unlike dropping it, this reports a failure: some network file systems upload a
/// file only when it is closed.
///
/// # Errors
/// The file's data was not stored.
pub fn close(file: File) -> io::Result<()> {
    Ok(nix::unistd::close(file)?)
}

/// Whether the file system does not implement a call, such as a lock or a change of mode.
pub fn is_unsupported(error: &io::Error) -> bool {
    let codes = [Errno::NOSYS, Errno::OPNOTSUPP, Errno::INVAL, Errno::NOLCK];
    Errno::from_io_error(error).is_some_and(|code| codes.contains(&code))
}

/// Treats a call that the file system does not implement as successful.
///
/// # Errors
/// The call failed for another reason.
pub fn ignore_unsupported(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if is_unsupported(&error) => Ok(()),
        result => result,
    }
}

/// Sets the mode of a new file or directory, unless the mount fixes all modes.
///
/// # Errors
/// Any other file system error.
pub fn set_mode(created: &File, mode: u32) -> io::Result<()> {
    if created.metadata()?.permissions().mode() & 0o7777 == mode {
        return Ok(());
    }
    match created.set_permissions(Permissions::from_mode(mode)) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        changed => ignore_unsupported(changed),
    }
}

/// The metadata of a file, following links. `None` if nothing has this name.
///
/// # Errors
/// The file cannot be inspected, or is a link to a missing file, whose disk may be unmounted.
pub fn metadata_if_exists(path: &Path) -> io::Result<Option<Metadata>> {
    match path.metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => match path.read_link() {
            Ok(target) => {
                let message = format!("the link's target {} does not exist", target.display());
                Err(io::Error::other(message))
            }
            Err(_) => Ok(None),
        },
        found => found.map(Some),
    }
}

/// Whether a directory of this name belongs to the file system or its server, such as `lost+found`,
/// `.snapshot`, `@eaDir` or `#recycle`. It may be unreadable, or hold old copies of its parent.
pub fn is_system_directory(name: &OsStr) -> bool {
    name.as_encoded_bytes().first().is_some_and(|first| b".@#$".contains(first))
        || name == "lost+found"
        || name == "System Volume Information"
}

/// Renames a file, unless `to` exists. The check is atomic if the file system has `RENAME_NOREPLACE`
/// or hard links, and otherwise directly precedes the rename.
///
/// # Errors
/// [`io::ErrorKind::AlreadyExists`], or any file system error.
pub fn rename_no_replace(from: &Path, to: &Path) -> io::Result<()> {
    use rustix::fs::{CWD, RenameFlags, renameat_with};
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => {}
        renamed => return Ok(renamed?),
    }
    match std::fs::hard_link(from, to) {
        Ok(()) => std::fs::remove_file(from),
        Err(_) => match to.symlink_metadata() {
            Ok(_) => Err(Errno::EXIST.into()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => std::fs::rename(from, to),
            Err(error) => Err(error),
        },
    }
}

/// Whether the path has the name of a temporary file of [`write_atomic`].
pub fn is_partial(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with('.') && name.ends_with(PARTIAL_SUFFIX)
}

/// Removes the temporary files that killed processes have left for one target. Errors are ignored.
fn remove_leftovers(directory: &Directory, path: &Path, prefix: &str) {
    for entry in path.read_dir().into_iter().flatten().flatten() {
        let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
        if entry.file_name().to_string_lossy().starts_with(prefix)
            && is_partial(&entry.path())
            && age().is_some_and(|age| age > LEFTOVER_AGE)
        {
            let _ = directory.remove_file(&entry.file_name());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_file_is_refused() {
        assert_eq!(read_small("/dev/zero").unwrap_err().kind(), io::ErrorKind::FileTooLarge);
        assert!(read_bounded(io::repeat(0).take(SMALL_FILE_BYTES_MAX)).is_ok());
    }

    #[test]
    fn text_is_utf_8_and_loses_its_byte_order_mark() {
        assert_eq!(read_bounded_text("\u{feff}a\r\n".as_bytes()).unwrap(), "a\r\n");
        let utf_16 = read_bounded_text(b"\xff\xfea\0".as_slice());
        assert_eq!(utf_16.unwrap_err().kind(), io::ErrorKind::InvalidData);
    }

    #[test]
    fn only_old_leftovers_of_the_same_target_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let create = |name: &str, age: Duration| {
            let path = directory.path().join(name);
            File::create(&path).unwrap().set_modified(std::time::SystemTime::now() - age).unwrap();
            path
        };
        let old = create(".state.a.part", 2 * LEFTOVER_AGE);
        let kept =
            [create(".state.b.part", Duration::ZERO), create(".other.a.part", 2 * LEFTOVER_AGE)];
        write_atomic(&directory.path().join("state"), "new", 0o600, Durability::Cached).unwrap();
        assert!(!old.exists() && kept.iter().all(|path| path.exists()));
    }

    #[test]
    fn a_write_replaces_the_file_and_leaves_nothing_else() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state");
        write_atomic(&path, "old", 0o644, Durability::Cached).unwrap();
        write_atomic(&path, "new", 0o600, Durability::Synced).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);

        let occupied = directory.path().join("directory");
        std::fs::create_dir(&occupied).unwrap();
        assert!(write_atomic(&occupied, "new", 0o600, Durability::Synced).is_err());
        assert_eq!(directory.path().read_dir().unwrap().count(), 2);
    }
}
