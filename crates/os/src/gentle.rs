//! Writes and deletes large files without stalling an etcd on the same disk.
//!
//! Each of etcd's writes waits for an fsync, and that waits for whatever the disk was given before. So data
//! reaches the disk in small steps, and is freed in small steps. A file stays in the page cache only while
//! memory is free. Memory, FUSE and network file systems are used as usual: they are not etcd's disk, and some
//! end an upload at its first fsync.

use rustix::fs::{Advice, OFlags, fadvise, fstatfs};
use std::borrow::Borrow;
use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::num::NonZeroU64;
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

/// Number of bytes that the disk is given at once.
pub(crate) const STEP_BYTES: usize = 1 << 20;
/// Number of steps after which the writer waits for the disk.
const STEPS_PER_SYNC: u64 = 4;
/// Number of bytes that are freed at once. A file system may tell the disk to discard them.
pub(crate) const FREED_BYTES: u64 = 4 << 20;
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The types of ext4, XFS, Btrfs, ZFS, F2FS, bcachefs and OverlayFS (statfs(2)).
const LOCAL_TYPES: [i128; 7] =
    [0xef53, 0x5846_5342, 0x9123_683e, 0x2fc1_2fc1, 0xf2f5_2010, 0xca45_1a4e, 0x794c_7630];

/// How a job uses the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskUse {
    /// As fast as possible, for a restore.
    #[default]
    Full,
    /// As this module describes, for a routine job.
    Gentle,
}

impl DiskUse {
    /// A writer for `file`, which may also be a pipe or a device.
    pub fn writer<F: Borrow<File>>(self, file: F) -> FileWriter<F> {
        let is_file = file.borrow().metadata().is_ok_and(|found| found.is_file());
        FileWriter { file, limit: (self == Self::Gentle && is_file).then(WriteLimit::default) }
    }
}

/// Writes a file as a [`DiskUse`] says.
#[derive(Debug)]
pub struct FileWriter<F> {
    file: F,
    limit: Option<WriteLimit>,
}

impl<F: Borrow<File>> Write for FileWriter<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut file: &File = self.file.borrow();
        match &mut self.limit {
            Some(limit) => limit.writer(file).write(bytes),
            None => file.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<F: Borrow<File>> Seek for FileWriter<F> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        let mut file: &File = self.file.borrow();
        file.seek(position)
    }
}

/// Whether the file is on a disk that etcd may use too.
pub fn is_on_local_disk(file: &impl AsFd) -> bool {
    fstatfs(file).is_ok_and(|found| LOCAL_TYPES.contains(&found.f_type.into()))
}

/// Whether more cached pages would soon evict others.
fn is_memory_scarce() -> bool {
    let memory = rustix::system::sysinfo();
    let [free, total] = [memory.freeram, memory.totalram]
        .map(|units| u128::from(units) * u128::from(memory.mem_unit));
    free < (total / 20).max(512 << 20)
}

/// Removes the file's clean pages from the page cache.
pub fn uncache(file: &File) {
    let _ = fadvise(file, 0, None, Advice::DontNeed);
}

/// Limits the data of one file that waits for the disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct WriteLimit {
    /// Bytes written in the present step.
    pending: usize,
    steps: u64,
}

impl WriteLimit {
    /// A writer that appends to `file` within this limit.
    pub fn writer<'a>(&'a mut self, file: &'a File) -> impl Write + 'a {
        LimitedWriter { limit: self, file }
    }

    /// Whether at least one step was written.
    pub fn is_large(&self) -> bool {
        self.steps > 0
    }

    fn end_step(&mut self, mut file: &File) -> io::Result<()> {
        *self = Self { pending: 0, steps: self.steps + 1 };
        if !is_on_local_disk(file) {
            return Ok(());
        }
        if self.steps.is_multiple_of(STEPS_PER_SYNC) {
            file.sync_data()?;
            if is_memory_scarce() {
                uncache(file);
            }
        } else {
            // On dirty pages, this starts the write and does not wait (posix_fadvise(2)).
            let start = file.stream_position()?.saturating_sub(STEP_BYTES as u64);
            let _ = fadvise(file, start, NonZeroU64::new(STEP_BYTES as u64), Advice::DontNeed);
        }
        Ok(())
    }
}

struct LimitedWriter<'a> {
    limit: &'a mut WriteLimit,
    file: &'a File,
}

impl Write for LimitedWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.limit.pending == STEP_BYTES {
            self.limit.end_step(self.file)?;
        }
        let written =
            self.file.write(bytes.get(..STEP_BYTES - self.limit.pending).unwrap_or(bytes))?;
        self.limit.pending += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Frees the space of a file that has no name left. A process that still reads it finds it empty, so a file that
/// others can open needs [`crate::removal`].
pub fn free_if_unlinked(file: &File) {
    let Some(found) = file.metadata().ok().filter(|found| found.nlink() == 0) else { return };
    let steps = if is_on_local_disk(file) { found.len() / FREED_BYTES } else { 0 };
    // After a failure, closing the file frees the rest.
    let shrink = |step: u64| file.set_len(step * FREED_BYTES).and_then(|()| file.sync_data());
    let _ = (1..=steps).rev().try_for_each(shrink).and_then(|()| file.set_len(0));
}

/// A large file that a job has created and still reads. While memory is scarce, it is kept out of the page cache.
/// When this value is dropped, the file leaves the page cache, and is [freed](free_if_unlinked) if it was removed.
#[derive(Debug)]
pub struct WorkFile {
    alive: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl WorkFile {
    /// `None` unless `path` is a file on a local disk.
    pub fn open(path: &Path) -> Option<Self> {
        File::open(path.with_file_name(".")).ok().filter(is_on_local_disk)?;
        let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
        Self::of(File::options().write(true).custom_flags(flags).open(path).ok()?)
    }

    /// Like [`Self::open`], for a file that is open for writing.
    pub fn of(file: File) -> Option<Self> {
        let file = Some(file).filter(is_on_local_disk)?;
        let (alive, ended) = channel();
        let watch = move || {
            while ended.recv_timeout(MEMORY_CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if is_memory_scarce() {
                    uncache(&file);
                }
            }
            free_if_unlinked(&file);
            uncache(&file);
        };
        let thread = std::thread::Builder::new().name("work file".to_owned()).spawn(watch).ok()?;
        Some(Self { alive: Some(alive), thread: Some(thread) })
    }

    /// Lets the drop return before the space is free.
    #[must_use]
    pub fn without_waiting(mut self) -> Self {
        self.thread = None;
        self
    }
}

impl Drop for WorkFile {
    fn drop(&mut self) {
        drop(self.alive.take());
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_content_is_whole_on_a_disk_and_in_memory() {
        let bytes = b"seven b".repeat(STEP_BYTES);
        for directory in [std::env::temp_dir(), "/dev/shm".into()] {
            let file = tempfile::NamedTempFile::new_in(directory).unwrap();
            let mut limit = WriteLimit::default();
            for piece in bytes.chunks(STEP_BYTES + 1000) {
                limit.writer(file.as_file()).write_all(piece).unwrap();
            }
            assert!(std::fs::read(file.path()).unwrap() == bytes);
        }
    }

    #[test]
    fn a_named_pipe_on_the_disk_is_never_synced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pipe");
        rustix::fs::mkfifoat(rustix::fs::CWD, &path, rustix::fs::Mode::RWXU).unwrap();
        let bytes = vec![7; 9 * STEP_BYTES];
        std::thread::scope(|threads| {
            let read = threads.spawn(|| std::fs::read(&path).unwrap());
            DiskUse::Gentle.writer(File::create(&path).unwrap()).write_all(&bytes).unwrap();
            assert!(read.join().unwrap() == bytes);
        });
    }

    #[test]
    fn a_file_that_has_another_name_is_never_freed() {
        let directory = tempfile::tempdir().unwrap();
        let [path, link] = ["staged", "published"].map(|name| directory.path().join(name));
        let (file, size) = (File::create(&path).unwrap(), 3 * FREED_BYTES + 1);
        file.set_len(size).unwrap();
        std::fs::hard_link(&path, &link).unwrap();
        for (name, left) in [(path, size), (link, 0)] {
            std::fs::remove_file(name).unwrap();
            free_if_unlinked(&file);
            assert_eq!(file.metadata().unwrap().len(), left);
        }
    }
}
