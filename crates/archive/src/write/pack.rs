//! Turns blocks into objects. Workers hash and compress the blocks. One thread compares them with
//! the older base backup, and uploads the new records as packs and segments.

use super::join::{Counts, Found, Join};
use super::table::{Marks, Row, TableWriter};
use crate::archive::Archive;
use crate::error::Error;
use crate::format::base::{Part, PartKind};
use crate::format::block::{Entry, Filled, Packing, Press};
use crate::format::header::{Facts, Kind, Moment};
use crate::format::segment::{self, Notes};
use crate::format::{DIGEST, LogDigest, ValueDigests, run};
use crate::log::LogFound;
use crate::names::{self, Epoch, SegmentName};
use crate::object;
use crate::plan::reuse::To;
use crate::store::Pending;
use rekindle_etcd::RecordKey;
use roaring::RoaringBitmap;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender};
use std::sync::{Mutex, PoisonError};

/// The size in bytes at which a pack or segment is closed. Small enough to read in memory, and
/// large enough that a restore needs few requests.
pub(crate) const PACK_TARGET: usize = 8 << 20;
/// The buffer size for building a run, in bytes. Includes room for the block that exceeds the
/// target size.
const RUN_ROOM: usize = PACK_TARGET + 2 * Packing::QUICK.bytes;
/// The maximum number of concurrent uploads.
const SENDING: usize = 2;

/// A block to hash and compress, with its sequence number.
pub(super) struct ToWork {
    pub number: u64,
    pub route: usize,
    pub to: To,
    pub block: Filled,
}

/// A block that was hashed and compressed.
pub(super) struct Worked {
    number: u64,
    route: usize,
    to: To,
    /// The block's rows, with value digests if they go to the log. Their indices are assigned
    /// later.
    rows: Vec<(Row, Option<[u8; DIGEST]>)>,
    /// The compressed block, or `None` if the archive already has its records.
    stored: Option<Result<(Vec<u8>, Entry), Error>>,
}

/// Hashes and compresses blocks until the input channel is closed.
pub(super) fn work(filled: &Mutex<Receiver<ToWork>>, marks: &Marks, worked: &SyncSender<Worked>) {
    let (digests, mut press) = (ValueDigests::default(), None);
    loop {
        let next = filled.lock().unwrap_or_else(PoisonError::into_inner).recv();
        let Ok(ToWork { number, route, to, block }) = next else { return };
        let rows = block.records().map(|(key, name, value)| {
            let row = Row { key, number: 0, name, value: marks.of(value) };
            (row, (to == To::Log).then(|| digests.of(value)))
        });
        let rows = rows.collect();
        let failed = |fault| Error::Record { record: "in a block".to_owned(), fault };
        let mut compress = || match &mut press {
            Some(press) => Press::compress(press, &block),
            None => press.insert(Press::new(Packing::QUICK)?).compress(&block),
        };
        let stored = (to != To::Known).then(|| compress().map_err(failed));
        if worked.send(Worked { number, route, to, rows, stored }).is_err() {
            return;
        }
    }
}

/// The contents of a base backup, except for its frame.
#[derive(Default)]
pub(super) struct Packed {
    /// The backup's parts, in record order.
    pub parts: Vec<Part>,
    /// The names of the objects that were written.
    pub written: Vec<String>,
    /// The number of live records in the backup.
    pub records: u64,
    /// The total size of the written objects in bytes.
    pub new_bytes: u64,
    pub counts: Counts,
}

/// The context that all objects of one base backup share.
pub(super) struct Shared<'a> {
    pub archive: &'a Archive,
    pub facts: &'a Facts,
    pub now: &'a (dyn Fn() -> Moment + Sync),
    /// The sections to write in each segment.
    pub notes: Notes,
}

/// Compares blocks with the older base backup and assembles them into objects.
pub(super) struct Packer<'a> {
    shared: Shared<'a>,
    join: Option<Join>,
    table: Option<TableWriter>,
    /// The reused parts of the older base backup. Their dead sets grow during the comparison.
    older: Vec<Part>,
    /// The index in `older` of the part that holds the last row visited.
    at: usize,
    run: run::Builder,
    /// The route and destination of the blocks in the current run.
    route: Option<(usize, To)>,
    /// The number of records in the current pack or log range.
    numbers: u64,
    /// The indices of those records that do not belong to the base backup.
    dead: RoaringBitmap,
    log: LogSoFar,
    sending: VecDeque<Pending<()>>,
    packed: Packed,
}

/// The range of the log written so far.
#[derive(Default)]
struct LogSoFar {
    span: Option<(RecordKey, RecordKey)>,
    bytes: u64,
    digest: LogDigest,
}

impl<'a> Packer<'a> {
    pub(super) fn new(
        shared: Shared<'a>,
        join: Option<Join>,
        older: Vec<Part>,
        table: Option<TableWriter>,
    ) -> Self {
        Self {
            shared,
            join,
            table,
            older,
            at: 0,
            run: run::Builder::with_memory(Vec::with_capacity(RUN_ROOM)),
            route: None,
            numbers: 0,
            dead: RoaringBitmap::new(),
            log: LogSoFar::default(),
            sending: VecDeque::new(),
            packed: Packed::default(),
        }
    }

    /// Processes blocks until the channel is closed. `whole` then says whether the walk completed.
    /// On failure, the written objects are deleted.
    pub(super) fn run(
        mut self,
        worked: &Receiver<Worked>,
        whole: &AtomicBool,
    ) -> Result<(Packed, Option<TableWriter>), Error> {
        match self.pack(worked, whole) {
            Ok(()) => Ok((self.packed, self.table)),
            Err(error) => {
                self.sending.drain(..).for_each(|sending| drop(sending.wait()));
                remove(self.shared.archive, &self.packed.written);
                Err(error)
            }
        }
    }

    fn pack(&mut self, worked: &Receiver<Worked>, whole: &AtomicBool) -> Result<(), Error> {
        // Blocks that arrived out of order.
        let mut early = BTreeMap::new();
        let mut next = 0;
        for block in worked {
            early.insert(block.number, block);
            while let Some(block) = early.remove(&next) {
                self.add(block)?;
                next += 1;
            }
        }
        if !whole.load(Ordering::Relaxed) {
            // The walk stopped early, so the remaining records must not be reported as missing.
            return Err(Error::Stopped);
        }
        if !early.is_empty() {
            return Err(Error::Panicked);
        }
        self.end_route()?;
        if let Some(join) = self.join.take() {
            let (older, at) = (&mut self.older, &mut self.at);
            let (counts, log) = join.finish(|row| bury(older, at, row))?;
            self.packed.counts = counts;
            self.settle(log);
        }
        while let Some(sending) = self.sending.pop_front() {
            sending.wait()?;
        }
        self.packed.parts.append(&mut self.older);
        self.packed.parts.retain(|part| part.living() > 0);
        self.packed.parts.sort_by_key(|part| part.first);
        Ok(())
    }

    /// Fills in the bounds, count and digest of the log range after the older base backup, once all
    /// of it was read.
    fn settle(&mut self, log: Option<LogFound>) {
        let Some((LogFound { records, digest, .. }, (first, last))) =
            log.and_then(|log| Some((log, log.span?)))
        else {
            return;
        };
        // A small range may have been rewritten as a pack.
        let is_it = |part: &&mut Part| part.first.revision == first.revision;
        if let Some(part) = self.older.iter_mut().rev().take(1).find(is_it) {
            (part.first, part.last, part.records) = (first, last, records);
            part.what = PartKind::Log { digest };
        }
    }

    fn add(&mut self, block: Worked) -> Result<(), Error> {
        if self.route != Some((block.route, block.to)) {
            self.end_route()?;
            self.route = Some((block.route, block.to));
        }
        let stored = block.stored.transpose()?;
        if let Some((_, entry)) = &stored {
            self.send_if_full(entry)?;
        }
        for (row, digest) in &block.rows {
            self.record(row, digest.as_ref(), block.to)?;
        }
        if let Some((bytes, entry)) = stored {
            self.run.add(&bytes, entry);
        }
        Ok(())
    }

    /// Uploads the current run if it is full. A segment is never closed within a revision.
    fn send_if_full(&mut self, next: &Entry) -> Result<(), Error> {
        let last = self.run.entries().last().map(|entry| entry.last.revision);
        let is_log = matches!(self.route, Some((_, To::Log)));
        if self.run.bytes() < PACK_TARGET || is_log && last >= Some(next.first.revision) {
            return Ok(());
        }
        self.send()
    }

    fn record(&mut self, record: &Row, digest: Option<&[u8; DIGEST]>, to: To) -> Result<(), Error> {
        let found = match &mut self.join {
            Some(join) => {
                let (older, at) = (&mut self.older, &mut self.at);
                join.next(record, |row| bury(older, at, row))?
            }
            None => Found::New,
        };
        let number = match (to, found) {
            (To::Known, Found::Known { number }) => number,
            (To::Known, _) => return Ok(()),
            _ => {
                self.numbers += 1;
                self.numbers - 1
            }
        };
        if found == Found::Garbage {
            // The record is stored in the pack but is dead, because related records were already
            // compacted.
            self.dead.extend(u32::try_from(number));
            return Ok(());
        }
        self.packed.records += 1;
        if let Some(digest) = digest {
            let span = self.log.span.get_or_insert((record.key, record.key));
            span.1 = record.key;
            self.log.digest.add(record.key, digest);
        }
        match &mut self.table {
            Some(table) => table.add(&Row { number, ..*record }),
            None => Ok(()),
        }
    }

    /// Closes the current pack or log range, because the next records have another destination.
    fn end_route(&mut self) -> Result<(), Error> {
        self.send()?;
        let log = std::mem::take(&mut self.log);
        if let Some((first, last)) = log.span {
            let what = PartKind::Log { digest: log.digest.value() };
            self.push(first, last, self.numbers, log.bytes, what);
        }
        self.numbers = 0;
        Ok(())
    }

    fn push(
        &mut self,
        first: RecordKey,
        last: RecordKey,
        records: u64,
        bytes: u64,
        what: PartKind,
    ) {
        let timeline = self.shared.facts.timeline;
        let dead = std::mem::take(&mut self.dead);
        self.packed.parts.push(Part { timeline, first, last, records, bytes, dead, what });
    }

    /// Uploads the current run as a pack or segment.
    fn send(&mut self) -> Result<(), Error> {
        let run = std::mem::take(&mut self.run);
        let Some(span) = Span::of(run.entries()) else { return Ok(()) };
        let facts = Facts {
            first: span.first.revision,
            last: span.last.revision,
            id: object::random_id()?,
            compact: None,
            ended: (self.shared.now)(),
            records: span.records,
            logical_bytes: span.raw,
            ..self.shared.facts.clone()
        };
        let (content, index_digest) = run.finish();
        match self.route {
            Some((_, To::Log)) => self.send_segment(facts, &content)?,
            _ => self.send_pack(facts, &span, &content, index_digest)?,
        }
        // Reuse the buffer, because the next run will have a similar size.
        self.run = run::Builder::with_memory(content);
        Ok(())
    }

    fn send_pack(
        &mut self,
        facts: Facts,
        span: &Span,
        content: &[u8],
        index_digest: [u8; DIGEST],
    ) -> Result<(), Error> {
        if self.dead.len() == span.records {
            // The pack would hold only garbage, so no base backup would refer to it.
            self.dead.clear();
            self.numbers = 0;
            return Ok(());
        }
        let facts = Facts { kind: Kind::Pack, ..facts };
        let built = object::build(self.shared.archive, &facts, &[content])?;
        let (bytes, body_digest) = (built.bytes.len() as u64, built.body_digest);
        self.create(names::pack(facts.timeline, facts.id), built.bytes)?;
        let what = PartKind::Pack { id: facts.id, body_digest, index_digest };
        self.push(span.first, span.last, span.records, bytes, what);
        self.numbers = 0;
        Ok(())
    }

    fn send_segment(&mut self, facts: Facts, content: &[u8]) -> Result<(), Error> {
        let facts = Facts { kind: Kind::Segment, ..facts };
        let whole: [&[u8]; 2] = [&segment::encode(&self.shared.notes), content];
        let bytes = object::build(self.shared.archive, &facts, &whole)?.bytes;
        self.log.bytes += bytes.len() as u64;
        let place =
            SegmentName { level: 0, epoch: Epoch::NONE, first: facts.first, last: facts.last };
        let name = names::segment(facts.timeline, place, facts.id);
        self.create(name, bytes)
    }

    fn create(&mut self, name: String, bytes: Vec<u8>) -> Result<(), Error> {
        if self.sending.len() >= SENDING
            && let Some(oldest) = self.sending.pop_front()
        {
            oldest.wait()?;
        }
        self.packed.new_bytes += bytes.len() as u64;
        self.sending.push_back(self.shared.archive.store().create_later(&name, bytes));
        self.packed.written.push(name);
        Ok(())
    }
}

/// Marks a row of the older base backup as dead in its part.
fn bury(parts: &mut [Part], at: &mut usize, row: &Row) {
    let rest = parts.get_mut(*at..).unwrap_or_default();
    *at += rest.iter().take_while(|part| part.last < row.key).count();
    // Rows of a rewritten part are not in any of these parts.
    let part = parts.get_mut(*at).filter(|part| part.first <= row.key);
    if let Some((part, number)) = part.zip(u32::try_from(row.number).ok()) {
        part.dead.insert(number);
    }
}

/// Deletes objects that no base backup refers to. Failures are ignored, because prune collects them
/// later.
pub(super) fn remove(archive: &Archive, names: &[String]) {
    for name in names {
        let _ = archive.store().remove(name);
    }
}

/// A summary of the blocks in a run.
struct Span {
    first: RecordKey,
    last: RecordKey,
    records: u64,
    /// The uncompressed size in bytes.
    raw: u64,
}

impl Span {
    fn of(entries: &[Entry]) -> Option<Self> {
        Some(Self {
            first: entries.first()?.first,
            last: entries.last()?.last,
            records: entries.iter().map(|entry| entry.records).sum(),
            raw: entries.iter().map(|entry| entry.raw as u64).sum(),
        })
    }
}
