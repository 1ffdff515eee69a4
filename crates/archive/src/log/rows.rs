//! Reads a range of the change log as rows for comparison with a snapshot.

use super::journal::Kept;
use crate::archive::Archive;
use crate::error::Error;
use crate::format::base::{Part, PartKind};
use crate::format::block::{self, Entry};
use crate::format::filter::KeyHash;
use crate::format::header::Moment;
use crate::format::run::Run;
use crate::format::{
    DIGEST, Facts, FormatFault, Kind, LogDigest, TimelineId, ValueDigests, segment,
};
use crate::object::{self, OpenedRun};
use crate::plan::cover::SegmentEntry;
use crate::write::{Marks, Row};
use bytes::Bytes;
use rekindle_etcd::{KeyValue, RecordKey, Revision};
use roaring::RoaringBitmap;
use std::ops::Range;
use std::vec::IntoIter;

/// A contiguous range of the log, and the sources of its records.
pub(crate) struct LogRange {
    pub first: Revision,
    pub last: Revision,
    pub sources: Vec<LogSource>,
}

/// A source of log records.
pub(crate) enum LogSource {
    /// A journal cut that was written to the archive.
    Kept(Kept),
    /// A segment in the archive.
    Stored(Box<Stored>),
}

/// A segment in an archive, with its header fields.
pub(crate) struct Stored {
    pub archive: Archive,
    pub segment: SegmentEntry,
    pub facts: Facts,
}

impl LogRange {
    /// The time at which the cluster was at the range's last revision, or shortly after.
    pub(crate) fn state(&self) -> Moment {
        self.sources.last().map_or(Moment(0), |source| match source {
            LogSource::Kept(kept) => kept.state,
            LogSource::Stored(stored) => stored.facts.state,
        })
    }

    /// Describes the range as a part of a base backup. The digest and exact bounds are unknown
    /// until the records have been read.
    pub(crate) fn part(&self, timeline: TimelineId) -> Part {
        let last = RecordKey { revision: self.last, sub: i64::MAX, tombstone: true };
        let sizes = self.sources.iter().map(|source| match source {
            LogSource::Kept(kept) => (kept.records, kept.bytes),
            LogSource::Stored(stored) => (stored.facts.records, stored.segment.bytes),
        });
        let add = |(one, other): (u64, u64), (records, bytes)| {
            (one.saturating_add(records), other.saturating_add(bytes))
        };
        let (records, bytes) = sizes.fold((0, 0), add);
        Part {
            timeline,
            first: RecordKey::first_of(self.first),
            last,
            records,
            bytes,
            dead: RoaringBitmap::new(),
            what: PartKind::Log { digest: [0; DIGEST] },
        }
    }

    /// Returns a reader of the range's records as rows.
    pub(crate) fn rows(self, marks: Marks) -> LogRows {
        LogRows::new(self, marks)
    }
}

impl LogSource {
    fn open(&self) -> Result<Opened, Error> {
        match self {
            Self::Kept(kept) => {
                let content = Bytes::from(kept.read()?.content);
                let open = || {
                    let (_, run) = segment::parse(&content)?;
                    Ok((content.slice_ref(run), Run::parse_index(run)?))
                };
                let (content, run) = open().map_err(|fault: FormatFault| kept.damaged(&fault))?;
                Ok(Opened::new(kept.path().display().to_string(), content, &run))
            }
            Self::Stored(stored) => {
                let Stored { archive, segment, .. } = &**stored;
                let name = archive.store().full_name(&segment.name);
                let bytes = archive.store().read(&segment.name, segment.bytes);
                let opened = bytes.map_err(Error::from);
                let opened =
                    opened.and_then(|bytes| object::open_run(archive, &name, Kind::Segment, bytes));
                match opened {
                    Ok(OpenedRun { run, content, .. }) => Ok(Opened::new(name, content, &run)),
                    Err(error) => Err(Error::Journal { path: name, cause: error.to_string() }),
                }
            }
        }
    }
}

/// An open source. It is decompressed one block at a time, because a few megabytes can expand a
/// hundredfold.
struct Opened {
    path: String,
    content: Bytes,
    blocks: IntoIter<(Range<usize>, Entry)>,
}

impl Opened {
    fn new(path: String, content: Bytes, run: &Run) -> Self {
        let blocks: Vec<_> = run.blocks().map(|(range, entry)| (range, entry.clone())).collect();
        Self { path, content, blocks: blocks.into_iter() }
    }

    fn next_block(&mut self) -> Result<Option<block::Records>, Error> {
        let Some((range, entry)) = self.blocks.next() else { return Ok(None) };
        let opened = Run::open(&self.content, &range, &entry);
        let unreadable = |fault: FormatFault| Error::Journal {
            path: self.path.clone(),
            cause: fault.to_string(),
        };
        opened.map(Some).map_err(unreadable)
    }
}

/// Reads the rows of a range of the log, and computes the range's digest.
pub(crate) struct LogRows {
    first: Revision,
    last: Revision,
    sources: IntoIter<LogSource>,
    opened: Option<Opened>,
    records: Option<block::Records>,
    marks: Marks,
    digests: ValueDigests,
    found: LogFound,
    log: LogDigest,
}

/// The summary of a range of the log after all its records were read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogFound {
    /// The first and the last record.
    pub span: Option<(RecordKey, RecordKey)>,
    pub records: u64,
    pub digest: [u8; DIGEST],
}

impl LogRows {
    fn new(range: LogRange, marks: Marks) -> Self {
        let LogRange { first, last, sources } = range;
        Self {
            first,
            last,
            sources: sources.into_iter(),
            opened: None,
            records: None,
            marks,
            digests: ValueDigests::default(),
            found: LogFound::default(),
            log: LogDigest::default(),
        }
    }

    /// The next row, or `None` at the end of the range.
    pub(crate) fn next_row(&mut self) -> Result<Option<Row>, Error> {
        loop {
            let Some(records) = &mut self.records else {
                if !self.go_on()? {
                    return self.end().map(|()| None);
                }
                continue;
            };
            let Some(key) = records.advance() else {
                self.records = None;
                continue;
            };
            // After a change of writer, a segment may overlap the previous writer's last segment.
            let is_known = self.found.span.is_some_and(|(_, last)| key <= last);
            if is_known || key.revision < self.first || key.revision > self.last {
                continue;
            }
            let value = records.value();
            let name = KeyValue::parse(value).map(|kv| KeyHash::of(kv.key));
            let name =
                name.map_err(|_| damaged(key, FormatFault::Senseless { what: "a key version" }))?;
            self.log.add(key, &self.digests.of(value));
            let row = Row { key, number: self.found.records, name, value: self.marks.of(value) };
            self.found.records += 1;
            let (first, _) = self.found.span.unwrap_or((key, key));
            self.found.span = Some((first, key));
            return Ok(Some(row));
        }
    }

    /// The summary of the range. Valid only after the last row was read.
    pub(crate) fn found(self) -> LogFound {
        LogFound { digest: self.log.value(), ..self.found }
    }

    /// Loads the next block. Returns false if there is none.
    fn go_on(&mut self) -> Result<bool, Error> {
        loop {
            if let Some(opened) = &mut self.opened {
                self.records = opened.next_block()?;
                if self.records.is_some() {
                    return Ok(true);
                }
            }
            let Some(source) = self.sources.next() else { return Ok(false) };
            self.opened = Some(source.open()?);
        }
    }

    /// Checks that the rows reached from the first to the last revision of the range.
    fn end(&self) -> Result<(), Error> {
        match self.found.span.map(|(first, last)| (first.revision, last.revision)) {
            Some(span) if span == (self.first, self.last) => Ok(()),
            _ => {
                let first = RecordKey::first_of(self.first);
                Err(damaged(first, FormatFault::Ends { what: "the journal" }))
            }
        }
    }
}

fn damaged(key: RecordKey, fault: FormatFault) -> Error {
    Error::Journal { path: format!("revision {}", key.revision), cause: fault.to_string() }
}
