//! [`ReadAt`] for a local file.

use crate::read_ahead::ReadAhead;
use rekindle_bolt::{Piece, ReadAt, read_one_by_one};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

/// A regular file that is open for reading.
#[derive(Debug)]
pub struct FileSource {
    file: Arc<File>,
    size: u64,
    ahead: Option<ReadAhead>,
}

impl FileSource {
    /// Opens a file for reading.
    ///
    /// # Errors
    /// Any I/O error. A directory or a device gives [`io::ErrorKind::InvalidInput`].
    pub fn open(path: &Path) -> io::Result<Self> {
        Self::of(File::open(path)?)
    }

    /// Uses a file that is already open. The file may have been unlinked.
    pub fn of(file: File) -> io::Result<Self> {
        let found = file.metadata()?;
        if !found.is_file() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"));
        }
        Ok(Self { file: Arc::new(file), size: found.len(), ahead: None })
    }

    /// Starts a thread that prefetches announced reads. This helps if the reader leaves a CPU core
    /// idle. If the thread cannot be started, the file is read without prefetching.
    #[must_use]
    pub fn reading_ahead(mut self) -> Self {
        self.ahead = ReadAhead::start(self.shared()).ok();
        self
    }

    /// Another handle to the same open file, without read-ahead.
    pub fn shared(&self) -> Self {
        Self { file: Arc::clone(&self.file), size: self.size, ahead: None }
    }

    /// The underlying file.
    pub fn file(&self) -> &File {
        &self.file
    }
}

impl ReadAt for FileSource {
    fn size(&self) -> u64 {
        self.size
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buf, offset)
    }

    fn read_pieces(&self, buf: &mut Vec<u8>, pieces: &[Piece]) -> io::Result<()> {
        match &self.ahead {
            Some(ahead) if ahead.take(buf, pieces) => Ok(()),
            _ => read_one_by_one(self, buf, pieces),
        }
    }

    fn will_read(&self, pieces: &[Piece]) {
        if let Some(ahead) = &self.ahead {
            ahead.request(pieces);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    fn a_source(bytes: &[u8]) -> FileSource {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(bytes).unwrap();
        FileSource::open(file.path()).unwrap().reading_ahead()
    }

    /// Mixes batches that are announced and read, announced but not read, and read but not
    /// announced.
    #[test]
    fn prefetched_bytes_match_the_file() {
        let bytes: Vec<u8> = (0..1_000_000_u32).map(|n| (n / 7) as u8).collect();
        let source = a_source(&bytes);
        let mut buffer = Vec::new();
        let mut random = 1_u64;
        let mut next = |below: u64| {
            random = random.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            (random >> 33) % below
        };
        for _ in 0..2000 {
            let mut piece = || Piece { offset: next(900_000), len: next(9_000) as usize };
            let mut announced: Vec<Vec<_>> =
                (0..4).map(|_| vec![piece(), piece(), piece()]).collect();
            announced.iter().for_each(|pieces| source.will_read(pieces));
            announced.retain(|_| next(3) > 0);
            for mut pieces in announced {
                pieces.truncate(2 + next(2) as usize);
                source.read_pieces(&mut buffer, &pieces).unwrap();
                let there = pieces.iter().map(|p| &bytes[p.offset as usize..][..p.len]);
                assert!(buffer == there.collect::<Vec<_>>().concat(), "{pieces:?}");
            }
        }
    }

    #[test]
    fn failed_prefetch_is_reported_by_the_read() {
        let source = a_source(&[1; 1000]);
        let pieces = |len| [Piece { offset: 0, len: 10 }, Piece { offset: 500, len }];
        source.will_read(&pieces(501));
        let failed = source.read_pieces(&mut Vec::new(), &pieces(501)).unwrap_err();
        assert_eq!(failed.kind(), io::ErrorKind::UnexpectedEof);
        source.read_pieces(&mut Vec::new(), &pieces(500)).unwrap();
    }
}
