//! A snapshot file that appears under its name only when it is complete.
//!
//! The file is written from front to back, closed, read for verification, and renamed. Network and
//! FUSE mounts accept that order, but may refuse to read a file that is open for writing or has an
//! exclusive lock. Links, locks and file modes are optional.

use crate::SnapshotDigest;
use crate::disk::{Disk, NewFile};
use crate::error::{At, Error};
use crate::files::Files;
use crate::paths::{make_parents, parent};
use crate::real::RealDisk;
use crate::restore::{Progress, ProgressWriter};
use crate::source::FileSource;
use rekindle_bolt::{Layout, ReadAt};
use rekindle_etcd::digest::Sha256Digest;
use rekindle_etcd::restore::{Bump, Source, copy};
use rekindle_os::directory::{Directory, Owner, split};
use rekindle_os::fs::{close, is_unsupported};
use rekindle_os::gentle::WorkFile;
use std::fs::{File, TryLockError};
use std::io::{self, IoSlice, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Read size in bytes for computing the checksum.
const DIGEST_CHUNK_BYTES: usize = 1 << 20;
/// A snapshot contains the cluster's secrets.
const MODE: u32 = 0o600;

/// A snapshot that is being written to `<name>.part`, as with etcdctl. If it is dropped before it
/// is published, the file is removed.
pub struct NewSnapshot<'a> {
    disk: &'a dyn Disk,
    path: PathBuf,
    part: PathBuf,
    /// The file while it is written, with an exclusive lock.
    file: Option<Box<dyn NewFile + 'a>>,
    /// A shared lock on the closed file. Another save would remove a file that has no lock.
    guard: Option<File>,
    /// Whether `part` is still this snapshot's file.
    owns_part: bool,
    work: Option<WorkFile>,
}

/// A summary of the database that was written into a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Database {
    /// The size of the database, in bytes.
    pub size: u64,
    /// Number of records in the database.
    pub records: u64,
    /// Number of leases in the snapshot whose original TTL is unknown; see
    /// [`rekindle_etcd::restore::Source::leased_from`].
    pub unknown_leases: u64,
}

impl std::fmt::Debug for NewSnapshot<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NewSnapshot").field("path", &self.path).finish_non_exhaustive()
    }
}

impl NewSnapshot<'static> {
    /// Like [`Self::create`], for a destination of the agent. The file and new directories belong to
    /// `agent`, because the agent compares, replaces and prunes them.
    pub fn for_agent(path: &Path, agent: Owner) -> Result<Self, Error> {
        let directory = Directory::create_as(&parent(path), agent).at("creating", path)?;
        let files = create_part(&directory, path, agent)?;
        Ok(Self::new(&RealDisk, path, Box::new(files)))
    }

    /// Begins a snapshot in the staging directory, which is never published. It is not made durable.
    /// Only its creator can read it.
    pub fn staged(path: &Path) -> Result<Self, Error> {
        let (spool, name) = split(path).at("creating", path)?;
        let directory = Directory::create(spool).at("creating", spool)?;
        let path = spool.join(directory.private_name(name).at("inspecting", spool)?);
        let files = create_part(&directory, &path, Owner::Creator)?;
        Ok(Self::new(&RealDisk, &path, Box::new(files.without_sync())))
    }
}

fn part_of(path: &Path) -> PathBuf {
    path.with_added_extension("part")
}

fn create_part(directory: &Directory, path: &Path, owner: Owner) -> Result<Files, Error> {
    remove_leftover(&RealDisk, path)?;
    let part = part_of(path);
    let file = directory.create_file(part.file_name().unwrap_or_default(), MODE, owner);
    file.and_then(|file| Files::of_created(vec![file], MODE)).at("creating", &part)
}

/// Removes the partial file that a killed save to `path` has left.
fn remove_leftover(disk: &dyn Disk, path: &Path) -> Result<(), Error> {
    let part = part_of(path);
    let stat = |path: &Path| disk.stat(path).at("inspecting", path);
    for path in [path, &part] {
        if stat(path)?.is_some_and(|found| found.is_directory) {
            return Err(Error::NotAFile { path: path.to_owned() });
        }
    }
    if stat(&part)?.is_none() {
        return Ok(());
    }
    if is_in_use(disk, &part).at("locking", &part)? {
        return Err(Error::AtWork { path: part });
    }
    disk.remove_file(&part).at("removing", &part)
}

/// Whether a process has locked a snapshot file. False on a file system without locks.
///
/// # Errors
/// The file cannot be opened.
pub fn is_in_use(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
    match disk.is_locked(path) {
        Err(error) if is_unsupported(&error) => Ok(false),
        locked => locked,
    }
}

impl<'a> NewSnapshot<'a> {
    /// Begins a snapshot that will be named `path`. It creates missing directories, and replaces the
    /// partial file of a killed save.
    ///
    /// # Errors
    /// [`Error::AtWork`] if another process is writing it; [`Error::NotAFile`] if a directory has
    /// the name; [`Error::Io`].
    pub fn create(disk: &'a dyn Disk, path: &Path) -> Result<Self, Error> {
        remove_leftover(disk, path)?;
        make_parents(disk, path)?;
        let part = part_of(path);
        Ok(Self::new(disk, path, disk.create_files(&[&part], MODE).at("creating", &part)?))
    }

    fn new(disk: &'a dyn Disk, path: &Path, file: Box<dyn NewFile + 'a>) -> Self {
        let part = part_of(path);
        Self {
            disk,
            path: path.to_owned(),
            part,
            file: Some(file),
            guard: None,
            owns_part: true,
            work: None,
        }
    }

    /// Writes and removes the file as a routine job must. See [`rekindle_os::gentle`].
    #[must_use]
    pub fn gentle(mut self) -> Self {
        self.file.iter_mut().for_each(|file| file.be_gentle());
        self.work = WorkFile::open(&self.part);
        self
    }

    /// Removes the file's name. Those who have it open can read it until the result is dropped.
    #[must_use]
    pub fn unlink(mut self) -> Option<WorkFile> {
        self.work.take()
    }

    /// The path of the file until it is published.
    pub fn part(&self) -> &Path {
        &self.part
    }

    /// Appends `pieces`. Each gets its own write call, so they should be large.
    pub fn write(&mut self, pieces: &[impl AsRef<[u8]>]) -> Result<(), Error> {
        let mut pieces: Vec<_> = pieces.iter().map(|piece| IoSlice::new(piece.as_ref())).collect();
        let mut left = pieces.as_mut_slice();
        IoSlice::advance_slices(&mut left, 0);
        let Some(file) = &mut self.file else { return Err(Error::Interrupted) };
        while !left.is_empty() {
            let written = file.write_vectored(left).at("writing", &self.part)?;
            IoSlice::advance_slices(&mut left, written);
        }
        Ok(())
    }

    /// Writes a database with the same content as `source`. The checksum is not written: see
    /// [`Self::append_digest`]. `bump` is as for [`copy`].
    pub fn write_database<S: ReadAt>(
        &mut self,
        source: Source<'_, S>,
        bump: Option<Bump>,
        layout: Layout,
        progress: &Progress,
    ) -> Result<Database, Error> {
        self.write_pages(progress, |out| {
            let copied = copy(source, bump, layout, out)?;
            let (size, records) = (copied.file.size, copied.records);
            let database = Database { size, records, unknown_leases: copied.unknown_leases };
            Ok::<_, Error>((copied.file.metas, database))
        })?
    }

    /// Like [`Self::write_database`], for any producer. `write` writes the pages of a database, and
    /// returns its meta pages with a result of its own.
    ///
    /// # Errors
    /// [`Error::Io`], [`Error::Interrupted`]. The error of `write` is the inner one.
    pub fn write_pages<T, E>(
        &mut self,
        progress: &Progress,
        write: impl FnOnce(&mut dyn Write) -> Result<(Vec<u8>, T), E>,
    ) -> Result<Result<T, E>, Error> {
        let Some(mut files) = self.file.take() else { return Err(Error::Interrupted) };
        let written = write(&mut ProgressWriter { out: &mut files, progress });
        if progress.stop.load(Ordering::Relaxed) {
            return Err(Error::Interrupted);
        }
        if let Ok((metas, _)) = &written {
            files.write_at(metas, 0).at("writing", &self.part)?;
            self.file = Some(files);
        }
        Ok(written.map(|(_, result)| result))
    }

    /// Ends writing, so that [`Self::part`] can be read. Unless the snapshot is staged, its bytes
    /// are durable afterwards.
    ///
    /// # Errors
    /// [`Error::Io`]; [`Error::AtWork`] if another save has taken over the name.
    pub fn close(&mut self) -> Result<(), Error> {
        let Some(file) = self.file.take() else { return Ok(()) };
        file.close().at("writing", &self.part)?;
        self.lock_shared()
    }

    /// Appends the checksum to a closed file.
    pub fn append_digest(&mut self, digest: &Sha256Digest) -> Result<(), Error> {
        // On SMB, a shared lock forbids every write.
        self.guard = None;
        let no_link = rustix::fs::OFlags::NOFOLLOW.bits().cast_signed();
        let append = |mut file: File| {
            file.write_all(&digest.0)?;
            file.sync_all()?;
            close(file)
        };
        let file = File::options().append(true).custom_flags(no_link).open(&self.part);
        file.and_then(append).at("writing", &self.part)?;
        self.lock_shared()
    }

    fn lock_shared(&mut self) -> Result<(), Error> {
        let file = File::open(&self.part).at("opening", &self.part)?;
        if let Err(TryLockError::WouldBlock) = file.try_lock_shared() {
            self.owns_part = false;
            return Err(Error::AtWork { path: self.part.clone() });
        }
        self.guard = Some(file);
        Ok(())
    }

    /// Renames the file to its final name, durably. An existing file of that name is replaced.
    pub fn publish(self) -> Result<(), Error> {
        let path = self.path.clone();
        self.rename_with(&path, |disk, part| disk.rename(part, &path))
    }

    /// Like [`Self::publish`], but under another name in the same directory, which must be free.
    pub fn publish_new(self, path: &Path) -> Result<(), Error> {
        self.rename_with(path, |_, part| rekindle_os::fs::rename_no_replace(part, path))
    }

    fn rename_with(
        mut self,
        path: &Path,
        rename: impl Fn(&dyn Disk, &Path) -> io::Result<()>,
    ) -> Result<(), Error> {
        if let Some(file) = &mut self.file {
            file.sync().at("syncing", &self.part)?;
        }
        // Others may open and remove a published file, so it is no longer a work file.
        self.work = None;
        let mut renamed = rename(self.disk, &self.part);
        // Some SMB servers do not rename a file that is open.
        let refusals = [io::ErrorKind::ResourceBusy, io::ErrorKind::PermissionDenied];
        if renamed.as_ref().is_err_and(|error| refusals.contains(&error.kind()))
            && self.guard.take().is_some()
        {
            renamed = rename(self.disk, &self.part);
        }
        renamed.at("creating", path)?;
        self.owns_part = false;
        let parent = parent(path);
        self.disk.sync_directory(&parent).at("syncing", &parent)
    }
}

/// Computes a file's SHA-256. Stores the number of bytes read in `read`.
///
/// # Errors
/// [`Error::Io`], or [`Error::Interrupted`] if `stop` is set.
pub fn file_digest(
    path: &Path,
    stop: &AtomicBool,
    read: &AtomicU64,
) -> Result<Sha256Digest, Error> {
    let file = FileSource::open(path).at("reading", path)?;
    let (mut digest, mut buffer, mut at) = (SnapshotDigest::new(), vec![0; DIGEST_CHUNK_BYTES], 0);
    while at < file.size() {
        if stop.load(Ordering::Relaxed) {
            return Err(Error::Interrupted);
        }
        let left = usize::try_from(file.size() - at).unwrap_or(usize::MAX);
        buffer.truncate(left);
        file.read_exact_at(&mut buffer, at).at("reading", path)?;
        digest.update(&buffer);
        at += buffer.len() as u64;
        read.store(at, Ordering::Relaxed);
    }
    Ok(digest.of_all())
}

impl Drop for NewSnapshot<'_> {
    fn drop(&mut self) {
        self.file = None;
        self.guard = None;
        if self.owns_part {
            // The original failure was already reported. If this removal fails, the next run
            // removes the file.
            let _ = self.disk.remove_file(&self.part);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_os::gentle::is_on_local_disk;

    /// The bytes that this thread has deleted before they reached the disk, if the kernel counts them.
    fn cancelled_bytes() -> Option<u64> {
        let counters = std::fs::read_to_string("/proc/thread-self/io").ok()?;
        counters.lines().find_map(|it| it.strip_prefix("cancelled_write_bytes: "))?.parse().ok()
    }

    #[test]
    fn a_published_snapshot_stays_readable_after_its_removal() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("db");
        let mut snapshot = NewSnapshot::staged(&path).unwrap().gentle();
        snapshot.write(&[vec![7; 4096]]).unwrap();
        let reader = File::open(snapshot.part()).unwrap();
        snapshot.rename_with(&path, |disk, part| disk.remove_file(part)).unwrap();
        assert_eq!(reader.metadata().unwrap().len(), 4096);
    }

    #[test]
    fn little_of_a_gentle_snapshot_waits_for_the_disk() {
        let directory = tempfile::tempdir().unwrap();
        let mut snapshot = NewSnapshot::staged(&directory.path().join("db")).unwrap().gentle();
        snapshot.write(&[vec![7; 31 << 20]]).unwrap();
        snapshot.close().unwrap();
        let file = File::options().write(true).open(snapshot.part()).unwrap();
        let _contents = snapshot.unlink();
        assert_eq!(file.metadata().unwrap().len(), 31 << 20);
        let before = cancelled_bytes().filter(|_| is_on_local_disk(&file));
        file.set_len(0).unwrap();
        let waiting = cancelled_bytes().zip(before).map(|(after, before)| after - before);
        assert!(waiting <= Some(6 << 20), "{waiting:?}");
    }
}
