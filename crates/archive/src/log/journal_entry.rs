//! Writes and reads the entries of a journal.
//!
//! Each entry is one file with this layout (sizes in bytes):
//!
//! ```text
//! 16   "rekindle cut 1" and two zeros
//! 8    first revision
//! 8    last revision
//! 8    number of records
//! 8    uncompressed size
//! 8    number of leases
//! 8    time of the last revision, in milliseconds since 1970
//! 8    cluster ID
//! 8    member ID
//! 8    raft term
//! 8    length of the content
//! the content of a segment
//! 32   BLAKE3 of all preceding bytes
//! ```

use crate::catalog::marks::GRACE_PERIOD_MS;
use crate::error::Error;
use crate::format::cursor::Cursor;
use crate::format::header::Moment;
use crate::format::run::RunIndex;
use crate::format::{DIGEST_LEN, DigestDomain, FormatError, segment};
use crate::log::segment_builder::{PendingSegment, SourceMember};
use rekindle_etcd::{ClusterId, MemberId, RaftTerm, RecordKey, Revision};
use rekindle_os::directory::recreate_file;
use rekindle_os::fs::remove_if_exists;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;

const MAGIC: &[u8; 16] = b"rekindle cut 1\0\0";

/// The size of a journal file's header in bytes.
const HEADER_LEN: usize = MAGIC.len() + 10 * 8;

const ERROR_SUBJECT: &str = "a journal file";

pub(super) const ENTRY_EXTENSION: &str = "cut";

/// A batch of captured revisions (a pending segment) stored in the journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalEntry {
    pub(super) path: Arc<Path>,
    /// The entry's first revision.
    pub first: Revision,
    /// The entry's last revision.
    pub last: Revision,
    /// The number of records in the entry.
    pub records: u64,
    /// The time at which the cluster was at the last revision.
    pub state_at: Moment,
    /// The member that reported the revisions.
    pub source: SourceMember,
    /// The uncompressed size of the entry's blocks in bytes.
    pub(super) logical_bytes: u64,
    leases: u64,
    /// The size of the entry's content in bytes.
    pub bytes: u64,
    /// The pending segment itself, if the disk was too full to store it.
    pub(super) memory: Option<Arc<PendingSegment>>,
}

impl JournalEntry {
    /// Whether the entry is only in memory because the disk was full.
    pub(crate) fn is_in_memory(&self) -> bool {
        self.memory.is_some()
    }

    /// Syncs the entry's file so that it survives a host crash. Errors are ignored.
    pub fn sync(&self) {
        // A lost entry is recovered from the next snapshot.
        let _ = File::open(&self.path).and_then(|file| file.sync_all());
    }

    /// Writes a pending segment to a new file. The file is removed on failure.
    pub(super) fn write(
        directory: &Path,
        pending: &PendingSegment,
    ) -> Result<Self, (Arc<Path>, io::Error)> {
        let (first, last) = (pending.first, pending.last);
        let name = format!("{:020}-{:020}.{ENTRY_EXTENSION}", first.get(), last.get());
        let path: Arc<Path> = directory.join(name).into();
        let mut head = Vec::with_capacity(HEADER_LEN);
        head.extend_from_slice(MAGIC);
        for number in [first.get(), last.get()] {
            head.extend_from_slice(&number.to_le_bytes());
        }
        for number in [pending.records, pending.logical_bytes, pending.leases] {
            head.extend_from_slice(&number.to_le_bytes());
        }
        head.extend_from_slice(&pending.state_at.0.to_le_bytes());
        let SourceMember { cluster, member, term } = pending.source;
        for number in [cluster.0, member.0, term.0, pending.content.len() as u64] {
            head.extend_from_slice(&number.to_le_bytes());
        }
        let digest = DigestDomain::Table.digest(&[&head, &pending.content]);
        // Write the content without copying it: it may be many megabytes, and capture is blocked
        // meanwhile.
        let parts: [&[u8]; 3] = [&head, &pending.content, &digest];
        let file = recreate_file(&path);
        // The file is not synced: changes lost in a crash are recovered from a snapshot. See
        // [`JournalEntry::sync`].
        let write = |mut file: File| parts.iter().try_for_each(|part| file.write_all(part));
        if let Err(error) = file.and_then(write) {
            let _ = std::fs::remove_file(&path);
            return Err((path, error));
        }
        Ok(Self::new(path, pending))
    }

    pub(super) fn in_memory(path: Arc<Path>, pending: &PendingSegment) -> Self {
        Self { memory: Some(Arc::new(pending.clone())), ..Self::new(path, pending) }
    }

    fn new(path: Arc<Path>, pending: &PendingSegment) -> Self {
        Self {
            path,
            first: pending.first,
            last: pending.last,
            records: pending.records,
            state_at: pending.state_at,
            source: pending.source,
            logical_bytes: pending.logical_bytes,
            leases: pending.leases,
            bytes: pending.content.len() as u64,
            memory: None,
        }
    }

    /// Whether the entry is at least a day old. By then, an archive may no longer record which of
    /// its keys were erased, so capture does not resume from it.
    pub fn is_old(&self, now: Moment) -> bool {
        now.0.saturating_sub(self.state_at.0) >= GRACE_PERIOD_MS
    }

    /// Reads the header of a journal file. Returns `None` if the file is invalid or has the wrong
    /// size.
    pub(super) fn open(path: &Path) -> Option<Self> {
        let mut head = [0; HEADER_LEN];
        let mut file = File::open(path).ok()?;
        file.read_exact(&mut head).ok()?;
        let kept = Self::parse(path, &head).ok()?;
        let len = (HEADER_LEN + DIGEST_LEN) as u64;
        let whole = file.metadata().ok()?.len() == len.saturating_add(kept.bytes);
        Some(kept).filter(|_| whole)
    }

    fn parse(path: &Path, head: &[u8]) -> Result<Self, FormatError> {
        let mut cursor = Cursor::new(head, ERROR_SUBJECT);
        if cursor.array()? != *MAGIC {
            return Err(FormatError::BadMagic);
        }
        let mut number = || cursor.array().map(u64::from_le_bytes);
        let mut next = || -> Result<Revision, FormatError> {
            let revision = Revision::new(number()?.cast_signed());
            revision.ok_or(FormatError::Invalid { what: ERROR_SUBJECT })
        };
        let (first, last) = (next()?, next()?);
        let (records, logical_bytes, leases) = (number()?, number()?, number()?);
        let state = Moment(number()?.cast_signed());
        let (cluster, member) = (ClusterId(number()?), MemberId(number()?));
        let witness = SourceMember { cluster, member, term: RaftTerm(number()?) };
        let (path, bytes) = (path.into(), number()?);
        match first <= last {
            true => Ok(Self {
                path,
                first,
                last,
                records,
                state_at: state,
                source: witness,
                logical_bytes,
                leases,
                bytes,
                memory: None,
            }),
            false => Err(FormatError::Invalid { what: ERROR_SUBJECT }),
        }
    }

    /// Opens the entry's file, so that it stays readable if the journal is moved. `None` if there
    /// is no file.
    pub fn open_file(&self) -> Option<File> {
        File::open(&self.path).ok()
    }

    /// Reads and verifies the entry.
    pub fn read(&self) -> Result<PendingSegment, Error> {
        self.read_from(self.open_file())
    }

    /// Reads and verifies the entry from a handle returned by [`Self::open_file`].
    pub fn read_from(&self, file: Option<File>) -> Result<PendingSegment, Error> {
        if let Some(pending) = &self.memory {
            return Ok(PendingSegment::clone(pending));
        }
        let damaged = |fault| self.corrupt(&fault);
        let mut bytes = Vec::new();
        let read = file.ok_or(io::ErrorKind::NotFound.into());
        let read = read.and_then(|mut file| file.read_to_end(&mut bytes));
        read.map_err(|error: io::Error| self.corrupt(&error))?;
        let end = bytes.len().checked_sub(DIGEST_LEN).filter(|end| *end >= HEADER_LEN);
        let end = end.ok_or_else(|| damaged(FormatError::Truncated { what: ERROR_SUBJECT }))?;
        let (whole, digest) = bytes.split_at(end);
        if DigestDomain::Table.digest(&[whole]) != *digest {
            return Err(damaged(FormatError::DigestMismatch { what: ERROR_SUBJECT }));
        }
        if Self::parse(&self.path, whole).map_err(damaged)? != *self {
            return Err(damaged(FormatError::BodyMismatch));
        }
        // Trim in place, because the content may be many megabytes.
        bytes.truncate(end);
        bytes.drain(..HEADER_LEN);
        Ok(PendingSegment {
            first: self.first,
            last: self.last,
            records: self.records,
            logical_bytes: self.logical_bytes,
            leases: self.leases,
            state_at: self.state_at,
            source: self.source,
            content: bytes,
        })
    }

    /// The time at which one of the entry's revisions was received.
    pub(crate) fn received_at(&self, revision: Revision) -> Result<Option<Moment>, Error> {
        let pending = self.read()?;
        let (meta, _) = segment::parse(&pending.content).map_err(|error| self.corrupt(&error))?;
        Ok(meta.times.time_of(revision).map(|seen| seen.at))
    }

    /// Whether a revision existed before it was received, as after a restart of capture.
    pub(super) fn was_received_late(&self, revision: Revision) -> Result<bool, Error> {
        let pending = self.read()?;
        let (meta, _) = segment::parse(&pending.content).map_err(|error| self.corrupt(&error))?;
        Ok(meta.unobserved_range_end(revision).is_some())
    }

    /// The records of the entry's last revision.
    pub fn last_records(&self) -> Result<Vec<(RecordKey, Vec<u8>)>, Error> {
        self.records_from(self.last)
    }

    /// All records of the entry, in order.
    pub fn records(&self) -> Result<Vec<(RecordKey, Vec<u8>)>, Error> {
        self.records_from(self.first)
    }

    fn records_from(&self, first: Revision) -> Result<Vec<(RecordKey, Vec<u8>)>, Error> {
        let pending = self.read()?;
        let find = || -> Result<_, FormatError> {
            let (_, content) = segment::parse(&pending.content)?;
            let run = RunIndex::parse_index(content)?;
            let mut found = Vec::new();
            for (range, entry) in run.blocks().filter(|(_, it)| it.last.revision >= first) {
                let mut records = RunIndex::open_block(content, &range, entry)?;
                while let Some(key) = records.advance() {
                    if key.revision >= first {
                        found.push((key, records.value().to_vec()));
                    }
                }
            }
            Ok(found)
        };
        find().map_err(|error| self.corrupt(&error))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn corrupt(&self, why: &dyn std::fmt::Display) -> Error {
        Error::Journal { path: self.path.display().to_string(), cause: why.to_string() }
    }

    pub(super) fn remove(&self) -> Result<(), Error> {
        remove_spool_file(&self.path)
    }
}

pub(super) fn remove_spool_file(path: &Path) -> Result<(), Error> {
    remove_if_exists(path).map_err(|error| spool_error(path, &error))
}

pub(super) fn spool_error(path: &Path, error: &io::Error) -> Error {
    Error::Spool { path: path.display().to_string(), cause: error.to_string() }
}
