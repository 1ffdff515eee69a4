//! Turns blocks into objects. Workers hash and compress the blocks. One thread compares them with
//! the older base backup, and uploads the new records as packs and segments.

use super::compare::{MergeJoin, RecordCounts, RecordMatch};
use super::digest_table::TableWriter;
use crate::catalog::{Archive, object};
use crate::error::Error;
use crate::format::base::{Part, PartKind};
use crate::format::block::{BlockCompressor, BlockEntry, BlockSettings, RawBlock};
use crate::format::header::{Moment, ObjectFacts, ObjectKind};
use crate::format::segment::{self, SegmentMeta};
use crate::format::{DIGEST_LEN, LogDigest, ValueDigester, run};
use crate::log::LogSummary;
use crate::log::digest_row::{DigestRow, ValueHasher};
use crate::names::{self, Epoch, SegmentName};
use crate::plan::reuse::RouteTarget;
use crate::store::PendingRequest;
use parking_lot::Mutex;
use rekindle_etcd::RecordKey;
use roaring::RoaringBitmap;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender};

/// The size in bytes at which a pack or segment is closed. Small enough to read in memory, and
/// large enough that a restore needs few requests.
pub(crate) const PACK_TARGET_BYTES: usize = 8 << 20;
/// The buffer size for building the blocks of a pack or segment, in bytes. Includes room for the
/// block that exceeds the target size, and for encryption.
const RUN_BUFFER_BYTES: usize = PACK_TARGET_BYTES + 2 * BlockSettings::FAST.bytes;
/// The maximum number of concurrent uploads.
const MAX_CONCURRENT_UPLOADS: usize = 2;

/// A block to hash and compress, with its sequence number.
pub(super) struct BlockJob {
    pub number: u64,
    pub route: usize,
    pub target: RouteTarget,
    pub block: RawBlock,
}

/// A block that was hashed and compressed.
pub(super) struct ProcessedBlock {
    number: u64,
    route: usize,
    target: RouteTarget,
    /// The digest rows of the block's records, with value digests if the records go to the log.
    /// Their indices are assigned later.
    rows: Vec<(DigestRow, Option<[u8; DIGEST_LEN]>)>,
    /// The compressed block, or `None` if the archive already has its records.
    stored: Option<Result<(Vec<u8>, BlockEntry), Error>>,
}

/// Hashes and compresses blocks until the input channel is closed.
pub(super) fn run_worker(
    filled: &Mutex<Receiver<BlockJob>>,
    hasher: &ValueHasher,
    worked: &SyncSender<ProcessedBlock>,
) {
    let (digests, mut press) = (ValueDigester::default(), None);
    loop {
        let next = filled.lock().recv();
        let Ok(BlockJob { number, route, target: to, block }) = next else { return };
        let rows = block.records().map(|(key, name, value)| {
            let row = DigestRow { key, index: 0, key_hash: name, value_hash: hasher.hash(value) };
            (row, (to == RouteTarget::Log).then(|| digests.digest(value)))
        });
        let rows = rows.collect();
        let failed = |error| Error::Record { record: "in a block".to_owned(), fault: error };
        let mut compress = || match &mut press {
            Some(press) => BlockCompressor::compress(press, &block),
            None => press.insert(BlockCompressor::new(BlockSettings::FAST)?).compress(&block),
        };
        let stored = (to != RouteTarget::Existing).then(|| compress().map_err(failed));
        if worked.send(ProcessedBlock { number, route, target: to, rows, stored }).is_err() {
            return;
        }
    }
}

/// The contents of a base backup, except for its frame (the metadata buckets).
#[derive(Default)]
pub(super) struct PackOutput {
    /// The backup's parts (packs and log ranges), in record order.
    pub parts: Vec<Part>,
    /// The names of the objects that were written.
    pub written: Vec<String>,
    /// The number of live records in the backup.
    pub records: u64,
    /// The total size of the written objects in bytes.
    pub new_bytes: u64,
    pub counts: RecordCounts,
}

/// The context that all objects of one base backup share.
pub(super) struct PackContext<'a> {
    pub archive: &'a Archive,
    pub facts: &'a ObjectFacts,
    pub now: &'a (dyn Fn() -> Moment + Sync),
    /// Metadata that is written into each segment beside its records.
    pub segment_meta: SegmentMeta,
}

/// Compares blocks with the older base backup and assembles them into objects.
pub(super) struct Packer<'a> {
    context: PackContext<'a>,
    join: Option<MergeJoin>,
    table: Option<TableWriter>,
    /// The reused packs and log ranges of the older base backup. Their dead sets (records that the
    /// new backup lacks) grow during the comparison.
    reused: Vec<Part>,
    /// The index in `reused` of the pack or log range that holds the last archived record visited.
    reused_index: usize,
    run: run::Builder,
    /// The route index and the destination of the blocks in the pack or segment being built.
    route: Option<(usize, RouteTarget)>,
    /// The number of records in the current pack or log range.
    record_count: u64,
    /// The indices of the records in the current pack or log range that do not belong to the base
    /// backup.
    dead: RoaringBitmap,
    log: LogProgress,
    uploads: VecDeque<PendingRequest<()>>,
    output: PackOutput,
}

/// The range of the log written so far.
#[derive(Default)]
struct LogProgress {
    span: Option<(RecordKey, RecordKey)>,
    bytes: u64,
    digest: LogDigest,
}

impl<'a> Packer<'a> {
    pub(super) fn new(
        shared: PackContext<'a>,
        join: Option<MergeJoin>,
        older: Vec<Part>,
        table: Option<TableWriter>,
    ) -> Self {
        Self {
            run: empty_run(shared.archive),
            context: shared,
            join,
            table,
            reused: older,
            reused_index: 0,
            route: None,
            record_count: 0,
            dead: RoaringBitmap::new(),
            log: LogProgress::default(),
            uploads: VecDeque::new(),
            output: PackOutput::default(),
        }
    }

    /// Processes blocks until the channel is closed. `whole` then says whether the walk of the
    /// snapshot completed. On failure, the written objects are deleted.
    pub(super) fn run(
        mut self,
        worked: &Receiver<ProcessedBlock>,
        whole: &AtomicBool,
    ) -> Result<(PackOutput, Option<TableWriter>), Error> {
        match self.pack(worked, whole) {
            Ok(()) => Ok((self.output, self.table)),
            Err(error) => {
                self.uploads.drain(..).for_each(|sending| drop(sending.wait()));
                remove(self.context.archive, &self.output.written);
                Err(error)
            }
        }
    }

    fn pack(&mut self, worked: &Receiver<ProcessedBlock>, whole: &AtomicBool) -> Result<(), Error> {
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
            return Err(Error::Interrupted);
        }
        if !early.is_empty() {
            return Err(Error::Panicked);
        }
        self.end_route()?;
        if let Some(join) = self.join.take() {
            let (older, at) = (&mut self.reused, &mut self.reused_index);
            let (counts, log) = join.finish(|row| mark_dead(older, at, row))?;
            self.output.counts = counts;
            self.finish_log_part(log);
        }
        while let Some(sending) = self.uploads.pop_front() {
            sending.wait()?;
        }
        self.output.parts.append(&mut self.reused);
        self.output.parts.retain(|part| part.live_records() > 0);
        self.output.parts.sort_by_key(|part| part.first);
        Ok(())
    }

    /// Fills in the bounds, count and digest of the log range after the older base backup, once the
    /// whole range was read.
    fn finish_log_part(&mut self, log: Option<LogSummary>) {
        let Some((LogSummary { records, digest, .. }, (first, last))) =
            log.and_then(|log| Some((log, log.span?)))
        else {
            return;
        };
        // A small range may have been rewritten as a pack.
        let is_it = |part: &&mut Part| part.first.revision == first.revision;
        if let Some(part) = self.reused.iter_mut().rev().take(1).find(is_it) {
            (part.first, part.last, part.records) = (first, last, records);
            part.kind = PartKind::Log { digest };
        }
    }

    fn add(&mut self, block: ProcessedBlock) -> Result<(), Error> {
        if self.route != Some((block.route, block.target)) {
            self.end_route()?;
            self.route = Some((block.route, block.target));
        }
        let stored = block.stored.transpose()?;
        if let Some((_, entry)) = &stored {
            self.upload_if_full(entry)?;
        }
        for (row, digest) in &block.rows {
            self.add_record(row, digest.as_ref(), block.target)?;
        }
        if let Some((bytes, entry)) = stored {
            self.run.add(&bytes, entry);
        }
        Ok(())
    }

    /// Uploads the pack or segment being built if it is full. A segment is never closed within a
    /// revision.
    fn upload_if_full(&mut self, next: &BlockEntry) -> Result<(), Error> {
        let last = self.run.entries().last().map(|entry| entry.last.revision);
        let is_log = matches!(self.route, Some((_, RouteTarget::Log)));
        if self.run.bytes() < PACK_TARGET_BYTES || is_log && last >= Some(next.first.revision) {
            return Ok(());
        }
        self.upload_run()
    }

    fn add_record(
        &mut self,
        record: &DigestRow,
        digest: Option<&[u8; DIGEST_LEN]>,
        to: RouteTarget,
    ) -> Result<(), Error> {
        let found = match &mut self.join {
            Some(join) => {
                let (older, at) = (&mut self.reused, &mut self.reused_index);
                join.next(record, |row| mark_dead(older, at, row))?
            }
            None => RecordMatch::New,
        };
        let number = match (to, found) {
            (RouteTarget::Existing, RecordMatch::Existing { number }) => number,
            (RouteTarget::Existing, _) => return Ok(()),
            _ => {
                self.record_count += 1;
                self.record_count - 1
            }
        };
        if found == RecordMatch::Garbage {
            // The record is stored in the pack but is dead, because related records were already
            // compacted.
            self.dead.extend(u32::try_from(number));
            return Ok(());
        }
        self.output.records += 1;
        if let Some(digest) = digest {
            let span = self.log.span.get_or_insert((record.key, record.key));
            span.1 = record.key;
            self.log.digest.add(record.key, digest);
        }
        match &mut self.table {
            Some(table) => table.add(&DigestRow { index: number, ..*record }),
            None => Ok(()),
        }
    }

    /// Closes the current pack or log range, because the next records have another destination.
    fn end_route(&mut self) -> Result<(), Error> {
        self.upload_run()?;
        let log = std::mem::take(&mut self.log);
        if let Some((first, last)) = log.span {
            let what = PartKind::Log { digest: log.digest.value() };
            self.push_part(first, last, self.record_count, log.bytes, what);
        }
        self.record_count = 0;
        Ok(())
    }

    fn push_part(
        &mut self,
        first: RecordKey,
        last: RecordKey,
        records: u64,
        bytes: u64,
        what: PartKind,
    ) {
        let timeline = self.context.facts.timeline;
        let dead = std::mem::take(&mut self.dead);
        self.output.parts.push(Part { timeline, first, last, records, bytes, dead, kind: what });
    }

    /// Uploads the blocks collected so far as a pack or segment.
    fn upload_run(&mut self) -> Result<(), Error> {
        let Some(span) = RunSummary::from_entries(self.run.entries()) else { return Ok(()) };
        let facts = ObjectFacts {
            first: span.first.revision,
            last: span.last.revision,
            id: object::random_id()?,
            compact: None,
            ended_at: (self.context.now)(),
            records: span.records,
            logical_bytes: span.raw_bytes,
            ..self.context.facts.clone()
        };
        let (content, index_digest) = std::mem::take(&mut self.run).finish();
        match self.route {
            Some((_, RouteTarget::Log)) => self.upload_segment(facts, content)?,
            _ => self.upload_pack(facts, &span, content, index_digest)?,
        }
        self.run = empty_run(self.context.archive);
        Ok(())
    }

    fn upload_pack(
        &mut self,
        facts: ObjectFacts,
        span: &RunSummary,
        content: Vec<u8>,
        index_digest: [u8; DIGEST_LEN],
    ) -> Result<(), Error> {
        if self.dead.len() == span.records {
            // The pack would hold only garbage, so no base backup would refer to it.
            self.dead.clear();
            self.record_count = 0;
            return Ok(());
        }
        let facts = ObjectFacts { kind: ObjectKind::Pack, ..facts };
        let built = object::build_in_place(self.context.archive, &facts, content)?;
        let (bytes, body_digest) = (built.bytes.len() as u64, built.body_digest);
        self.create(names::pack(facts.timeline, facts.id), built.bytes)?;
        let what = PartKind::Pack { id: facts.id, body_digest, index_digest };
        self.push_part(span.first, span.last, span.records, bytes, what);
        self.record_count = 0;
        Ok(())
    }

    fn upload_segment(&mut self, facts: ObjectFacts, mut content: Vec<u8>) -> Result<(), Error> {
        let facts = ObjectFacts { kind: ObjectKind::Segment, ..facts };
        content.splice(..0, segment::encode(&self.context.segment_meta));
        let bytes = object::build_in_place(self.context.archive, &facts, content)?.bytes;
        self.log.bytes += bytes.len() as u64;
        let place =
            SegmentName { level: 0, epoch: Epoch::NONE, first: facts.first, last: facts.last };
        let name = names::segment(facts.timeline, place, facts.id);
        self.create(name, bytes)
    }

    fn create(&mut self, name: String, bytes: Vec<u8>) -> Result<(), Error> {
        if self.uploads.len() >= MAX_CONCURRENT_UPLOADS
            && let Some(oldest) = self.uploads.pop_front()
        {
            oldest.wait()?;
        }
        self.output.new_bytes += bytes.len() as u64;
        self.uploads.push_back(self.context.archive.store().spawn_create(&name, bytes));
        self.output.written.push(name);
        Ok(())
    }
}

/// Starts a pack or segment in a buffer that can also hold the finished object.
fn empty_run(archive: &Archive) -> run::Builder {
    run::Builder::with_buffer(archive.store().take_buffer(RUN_BUFFER_BYTES))
}

/// Adds a record of the older base backup to the dead set of its pack or log range, which excludes
/// the record from the new backup.
fn mark_dead(parts: &mut [Part], at: &mut usize, row: &DigestRow) {
    let rest = parts.get_mut(*at..).unwrap_or_default();
    *at += rest.iter().take_while(|part| part.last < row.key).count();
    // Rows of a rewritten part are not in any of these parts.
    let part = parts.get_mut(*at).filter(|part| part.first <= row.key);
    if let Some((part, number)) = part.zip(u32::try_from(row.index).ok()) {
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

/// A summary of the blocks in a pack or segment.
struct RunSummary {
    first: RecordKey,
    last: RecordKey,
    records: u64,
    /// The uncompressed size in bytes.
    raw_bytes: u64,
}

impl RunSummary {
    fn from_entries(entries: &[BlockEntry]) -> Option<Self> {
        Some(Self {
            first: entries.first()?.first,
            last: entries.last()?.last,
            records: entries.iter().map(|entry| entry.records).sum(),
            raw_bytes: entries.iter().map(|entry| entry.raw_bytes as u64).sum(),
        })
    }
}
