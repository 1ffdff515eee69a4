//! Writes large files at the speed of the disk, and leaves them in the page cache.
//!
//! One thread writes full buffers while the caller fills the next. Another thread syncs in the
//! background, so that the final sync is short and the kernel does not throttle the writer. This
//! measured as fast as O_DIRECT, and an etcd that starts on the file finds it in memory. Several
//! files can receive the same content. A routine job instead writes its one file within a [`WriteLimit`].

use crate::disk::NewFile;
use rekindle_os::gentle::{WriteLimit, is_on_local_disk};
use rustix::fs::FallocateFlags;
use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread::JoinHandle;

/// The size of each buffer that is passed to the writer thread, in bytes.
const BUFFER_BYTES: usize = 2 << 20;
/// The size of each write call, in bytes. Larger writes make the page cache use 2 MiB pages, which
/// the host of a virtual machine may have reclaimed while they were free. That made writing a file
/// five times slower.
const WRITE_BYTES: usize = 64 << 10;
/// Number of buffers: one is being filled, one is queued, and one is being written.
const BUFFERS: usize = 3;
/// Number of written bytes after which the sync thread is woken.
const SYNC_INTERVAL_BYTES: u64 = 16 << 20;

/// One or more files that receive the same content.
pub(crate) struct Files {
    /// The threads share these descriptors. A mount of object storage ends its upload as soon as a
    /// duplicate is closed.
    files: Arc<Vec<File>>,
    buffer: Vec<u8>,
    /// Number of bytes passed to the files or to the writer thread.
    written: u64,
    sync_requested_at: u64,
    writer: Option<Writer>,
    syncer: Option<Syncer>,
    /// Whether background syncing of written data is disabled.
    is_unsynced: bool,
    limit: Option<WriteLimit>,
}

impl Files {
    pub(crate) fn create(paths: &[&Path], mode: u32) -> io::Result<Self> {
        let create =
            |path: &&Path| OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
        Self::of_created(paths.iter().map(create).collect::<io::Result<_>>()?, mode)
    }

    /// Locks new files, and sets their mode regardless of the umask.
    pub(crate) fn of_created(files: Vec<File>, mode: u32) -> io::Result<Self> {
        for file in &files {
            rekindle_os::fs::set_mode(file, mode)?;
            // The lock shows other processes that the file is in use. Not every file system has locks.
            let _ = file.try_lock();
        }
        Ok(Self::of(files))
    }

    fn of(files: Vec<File>) -> Self {
        Self {
            files: Arc::new(files),
            buffer: Vec::new(),
            written: 0,
            sync_requested_at: 0,
            writer: None,
            syncer: None,
            is_unsynced: false,
            limit: None,
        }
    }

    /// Turns off background syncing, for files that are removed soon.
    pub(crate) fn without_sync(self) -> Self {
        Self { is_unsynced: true, ..self }
    }

    /// Passes the full buffer to the writer thread, and continues with an empty one.
    fn hand_over(&mut self) -> io::Result<()> {
        let writer = match self.writer.take() {
            Some(writer) => writer,
            None => Writer::start(&self.files, self.limit)?,
        };
        let full = std::mem::take(&mut self.buffer);
        let length = full.len();
        match writer.exchange(full) {
            Some(empty) => self.buffer = empty,
            None => return writer.end(),
        }
        self.writer = Some(writer);
        self.record_written(length)
    }

    /// Waits for the writer thread to end, and writes the rest of the buffer.
    fn write_pending(&mut self) -> io::Result<()> {
        self.writer.take().map_or(Ok(()), Writer::end)?;
        let rest = std::mem::take(&mut self.buffer);
        append(&self.files, &mut self.limit, &rest)?;
        self.record_written(rest.len())
    }

    fn record_written(&mut self, written: usize) -> io::Result<()> {
        self.written += written as u64;
        let is_due = self.written - self.sync_requested_at >= SYNC_INTERVAL_BYTES;
        if is_due && !self.is_unsynced && self.limit.is_none() {
            self.sync_requested_at = self.written;
            let syncer = match self.syncer.take() {
                Some(syncer) => syncer,
                None => Syncer::start(&self.files)?,
            };
            self.syncer.insert(syncer).request_sync();
        }
        Ok(())
    }
}

impl Write for Files {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.capacity() == 0 {
            self.buffer.reserve_exact(BUFFER_BYTES);
        }
        let taken = bytes.len().min(BUFFER_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..taken]);
        if self.buffer.len() == BUFFER_BYTES {
            self.hand_over()?;
        }
        Ok(taken)
    }

    /// Writes all pieces directly, one write call each, bypassing the buffers.
    fn write_vectored(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        self.write_pending()?;
        for piece in pieces {
            append(&self.files, &mut self.limit, piece)?;
        }
        let written = pieces.iter().map(|piece| piece.len()).sum();
        self.record_written(written)?;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.write_pending()
    }
}

impl NewFile for Files {
    fn be_gentle(&mut self) {
        self.limit = self.files.iter().all(is_on_local_disk).then(WriteLimit::default);
    }

    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_pending()?;
        self.files.iter().try_for_each(|file| file.write_all_at(bytes, offset))
    }

    fn reserve(&mut self, length: u64) -> io::Result<()> {
        self.write_pending()?;
        self.files.iter().try_for_each(|file| reserve(file, length))
    }

    fn sync(&mut self) -> io::Result<()> {
        self.write_pending()?;
        // The kernel reports a write error only once, and the sync thread may have received it.
        self.syncer.take().map_or(Ok(()), Syncer::end)?;
        self.files.iter().try_for_each(File::sync_all)
    }

    fn close(mut self: Box<Self>) -> io::Result<()> {
        if self.is_unsynced { self.write_pending() } else { self.sync() }?;
        // Both threads have ended, so nothing else refers to the files.
        Arc::into_inner(self.files).into_iter().flatten().try_for_each(|file| {
            // A child process that is being started would keep the lock until it runs its program.
            let _ = file.unlock();
            rekindle_os::fs::close(file)
        })
    }
}

fn append(files: &[File], limit: &mut Option<WriteLimit>, bytes: &[u8]) -> io::Result<()> {
    files.iter().try_for_each(|mut file| match limit {
        Some(limit) => limit.writer(file).write_all(bytes),
        None => file.write_all(bytes),
    })
}

/// Preallocates `length` bytes. If the file system cannot, the file is extended with a hole.
fn reserve(file: &File, length: u64) -> io::Result<()> {
    match rustix::fs::fallocate(file, FallocateFlags::empty(), 0, length) {
        Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS) => file.set_len(length),
        done => Ok(done?),
    }
}

/// The thread that writes full buffers.
struct Writer {
    full: SyncSender<Vec<u8>>,
    empty: Receiver<Vec<u8>>,
    thread: JoinHandle<io::Result<()>>,
}

impl Writer {
    fn start(files: &Arc<Vec<File>>, mut limit: Option<WriteLimit>) -> io::Result<Self> {
        let files = Arc::clone(files);
        let (full, to_write) = sync_channel::<Vec<u8>>(BUFFERS);
        let (written, empty) = sync_channel(BUFFERS);
        for _ in 1..BUFFERS {
            // This cannot block or fail: the channel has room for all buffers.
            let _ = written.send(Vec::with_capacity(BUFFER_BYTES));
        }
        let write = move || {
            for mut buffer in to_write {
                for part in buffer.chunks(WRITE_BYTES) {
                    append(&files, &mut limit, part)?;
                }
                buffer.clear();
                // At the end, the receiver of spare buffers may already be dropped.
                let _ = written.send(buffer);
            }
            Ok(())
        };
        let thread = std::thread::Builder::new().name("write".to_owned()).spawn(write)?;
        Ok(Self { full, empty, thread })
    }

    /// Exchanges a full buffer for an empty one. Returns `None` after a write has failed.
    fn exchange(&self, full: Vec<u8>) -> Option<Vec<u8>> {
        self.full.send(full).ok()?;
        self.empty.recv().ok()
    }

    fn end(self) -> io::Result<()> {
        drop(self.full);
        self.thread
            .join()
            .map_err(|_| io::Error::other("internal error: the file writer thread panicked"))?
    }
}

/// The thread that syncs written data in the background.
struct Syncer {
    calls: SyncSender<()>,
    thread: JoinHandle<io::Result<()>>,
}

impl Syncer {
    fn start(files: &Arc<Vec<File>>) -> io::Result<Self> {
        let files = Arc::clone(files);
        let (calls, called): (_, Receiver<()>) = sync_channel(1);
        let sync_all = move || -> io::Result<()> {
            for () in called {
                files.iter().try_for_each(File::sync_data)?;
            }
            Ok(())
        };
        let thread = std::thread::Builder::new().name("sync".to_owned()).spawn(sync_all)?;
        Ok(Self { calls, thread })
    }

    /// Requests a sync. At most one request is queued, because it covers all data written before it
    /// runs.
    fn request_sync(&self) {
        match self.calls.try_send(()) {
            // If the thread has ended with an error, `end` returns that error.
            Ok(()) | Err(TrySendError::Full(()) | TrySendError::Disconnected(())) => {}
        }
    }

    fn end(self) -> io::Result<()> {
        drop(self.calls);
        self.thread
            .join()
            .map_err(|_| io::Error::other("internal error: the file sync thread panicked"))?
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn check(directory: &Path, length: usize) {
        let bytes: Vec<u8> = (0..length).map(|n| (n % 253) as u8).collect();
        let paths = [directory.join(format!("a{length}")), directory.join(format!("b{length}"))];
        let paths: Vec<&Path> = paths.iter().map(std::path::PathBuf::as_path).collect();
        let mut files = Files::create(&paths, 0o600).unwrap();
        for part in bytes.chunks(100_003) {
            files.write_all(part).unwrap();
        }
        files.sync().unwrap();
        files.write_at(b"head", 0).unwrap();
        files.sync().unwrap();
        let mut want = bytes;
        want.resize(want.len().max(4), 0);
        want[..4].copy_from_slice(b"head");
        for path in paths {
            assert!(std::fs::read(path).unwrap() == want, "{}", path.display());
            assert_eq!(std::fs::metadata(path).unwrap().permissions().mode() & 0o777, 0o600);
        }
    }

    #[test]
    fn files_hold_what_was_written() {
        let directory = tempfile::tempdir().unwrap();
        for length in
            [0, 1, BUFFER_BYTES, BUFFER_BYTES + 1, 40 * BUFFER_BYTES, 40 * BUFFER_BYTES - 1]
        {
            check(directory.path(), length);
        }
    }

    #[test]
    fn preallocated_space_is_zeroed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("wal");
        let mut file = Files::create(&[&path], 0o600).unwrap();
        file.write_all(b"content").unwrap();
        file.reserve(100_000).unwrap();
        file.sync().unwrap();
        let bytes = std::fs::read(&path).unwrap();
        assert_eq!(bytes.len(), 100_000);
        assert!(bytes.starts_with(b"content") && bytes[7..].iter().all(|byte| *byte == 0));
    }

    /// A staged snapshot is not flushed to disk, because that could delay the writes of an etcd on
    /// the same disk.
    #[test]
    fn temporary_file_is_not_synced() {
        let directory = tempfile::tempdir().unwrap();
        let piece = vec![1; SYNC_INTERVAL_BYTES as usize];
        for is_temporary in [false, true] {
            let path = directory.path().join(is_temporary.to_string());
            let mut files = Files::create(&[&path], 0o600).unwrap();
            if is_temporary {
                files = files.without_sync();
            }
            assert_eq!(files.write_vectored(&[IoSlice::new(&piece)]).unwrap(), piece.len());
            assert_eq!(files.syncer.is_none(), is_temporary);
        }
    }

    #[test]
    fn a_full_disk_is_reported() {
        // Every write to /dev/full fails.
        let full = OpenOptions::new().write(true).open("/dev/full").unwrap();
        let mut files = Files::of(vec![full.try_clone().unwrap()]);
        files.write_all(b"x").unwrap();
        assert_eq!(files.sync().unwrap_err().kind(), io::ErrorKind::StorageFull);
        let mut files = Files::of(vec![full]);
        let piece = vec![0; 2 * BUFFERS * BUFFER_BYTES];
        assert_eq!(files.write_all(&piece).unwrap_err().kind(), io::ErrorKind::StorageFull);
    }
}
