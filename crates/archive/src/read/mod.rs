//! Reads a base backup for a restore: its frame (the metadata buckets), and its records in order.
//!
//! Opener threads prefetch packs and segments and verify their digests. Other threads decompress
//! the blocks. Memory use is a few objects, or slices of a large one, and a few blocks.

pub(crate) mod auth;
mod changed;
mod compaction;
pub(crate) mod fallback;
pub(crate) mod forks;
pub(crate) mod frame;
pub(crate) mod log_tail;
pub(crate) mod lookup;
pub(crate) mod past_revision;
mod scan;
pub(crate) mod survey;
mod times;

use crate::buffer_pool::BufferPool;
use crate::catalog::Archive;
use crate::catalog::index::{IndexedObject, RevisionSpan, is_large};
use crate::catalog::object::{self, OpenedRun};
use crate::error::Error;
use crate::format::base::{Base, Part, PartKind};
use crate::format::block::{self, BlockEntry};
use crate::format::header::Header;
use crate::format::run::RunIndex;
use crate::format::{DIGEST_LEN, FormatError, LogDigest, ObjectKind, ValueDigester};
use crate::names;
use crate::plan::entry::BaseEntry;
use crate::store::ListedObject;
use crate::store::{PendingRequest, ReadAhead};
use bytes::Bytes;
use fallback::{EpochScope, open_substitutes};
use log_tail::{ErasedObjects, Tail, TailSlice};
use parking_lot::Mutex;
use rekindle_bolt::Pair;
use rekindle_etcd::restore::{Records, RecordsFault};
use rekindle_etcd::{Backend, RecordKey, Revision};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use zstd::bulk::Decompressor;

/// Maximum size of a base backup object, in bytes. Allows for its list of packs and log ranges,
/// their dead sets and incompressible metadata buckets.
const MAX_BASE_BYTES: u64 = 1 << 30;
/// The number of threads that fetch and verify objects, and also of decompression threads.
const THREADS: usize = 2;
/// Below this many bytes, one opener thread and one decompression thread are used, because starting
/// more would take longer than the work.
const SINGLE_THREAD_BYTES: u64 = 1 << 20;
/// The capacity, in blocks, of the queues before and after each decompression thread.
const QUEUE_CAPACITY: usize = 1;

/// Reads and validates the body of a listed base backup.
pub fn read_base(archive: &Archive, entry: &BaseEntry) -> Result<Base, Error> {
    let name = archive.store().full_name(&entry.name);
    let bytes = archive.store().read(&entry.name, entry.bytes.min(MAX_BASE_BYTES))?;
    let object = object::open(archive, &name, ObjectKind::Base, bytes)?;
    let damaged = |error| Error::corrupt(&name, error);
    let base = Base::parse(&object.content).map_err(damaged)?;
    let facts = &entry.header.facts;
    let frame = Backend::open(&base.frame)?.facts()?;
    let frame_is_its_own = frame.revision() == facts.last
        && frame.compaction.revision() == facts.compact
        && frame.term.unwrap_or_default() == facts.term
        && frame.consistent_index.unwrap_or_default() == facts.index
        && frame.last_record.is_none() == base.parts.is_empty();
    let whole = object.header == entry.header
        && base.live_records() == Some(facts.records)
        && facts.has_erased == (base.erased > 0);
    match whole && frame_is_its_own {
        true => Ok(base),
        false => Err(damaged(FormatError::Invalid { what: "the base backup" })),
    }
}

/// Streams the records of a base backup in order, verifying them against their digests.
pub struct BaseRecords {
    /// The output of each decompression thread. They are read round-robin.
    blocks: Vec<Receiver<Result<DecodedBlock, Error>>>,
    next_worker: usize,
    parts: Arc<[ReadRange]>,
    current: Option<DecodedBlock>,
    progress: PartProgress,
    key: Vec<u8>,
    /// The last record returned, and the expected final record.
    last: (Option<RecordKey>, Option<RecordKey>),
    /// The number of records returned, and the expected total if known.
    count: (u64, Option<u64>),
    /// The base backup's revision, if records were erased from it. Its last record may then be
    /// empty, and is skipped if other records follow. Other empty records are revision bumps and
    /// are kept.
    erased_to: Option<Revision>,
    /// Whether the entire base backup is read, so that the final record and the total must match.
    is_full_read: bool,
    base: String,
    corrupt_segments: CorruptSegments,
    /// Reusable buffers for decompressed blocks.
    buffers: BufferPool,
}

/// The error of each corrupt segment that was replaced by other segments, by segment name.
type CorruptSegments = Arc<Mutex<BTreeMap<String, String>>>;

/// The read progress within the current part (pack or log range) of a base backup.
#[derive(Default)]
struct PartProgress {
    part: usize,
    /// The number of records read so far from the current pack or log range.
    records: u64,
    log: LogDigest,
}

/// A decompressed block.
struct DecodedBlock {
    part: usize,
    /// The revisions to return from the block. `None` means all.
    span: Option<RevisionSpan>,
    records: block::Records,
    /// The digests of the values, if the block belongs to a log range that is verified by its
    /// digest.
    values: std::vec::IntoIter<[u8; DIGEST_LEN]>,
    /// Whether the block's segment has erased records, which have empty values.
    has_erased: bool,
}

/// A block to decompress.
struct DecompressJob {
    source: Arc<ObjectSource>,
    object: Arc<OpenedRun>,
    range: Range<usize>,
    entry: BlockEntry,
}

/// A range of records to read.
#[derive(Clone, Debug)]
pub(crate) enum ReadRange {
    /// A part (pack or log range) of the base backup.
    Part(Part),
    /// The change log after the base backup.
    Tail(Tail),
}

impl ReadRange {
    /// All parts (packs and log ranges) of a base backup, followed by the log after it.
    pub(crate) fn all(base: &Base, tail: Option<&Tail>) -> Vec<Self> {
        let parts = base.parts.iter().cloned().map(Self::Part);
        parts.chain(tail.cloned().map(Self::Tail)).collect()
    }

    /// Whether an object matches this range, judging by its header and index only.
    pub(crate) fn matches(&self, header: &Header, run: &RunIndex) -> bool {
        match self {
            Self::Part(part) => index_matches_part(part, header, run),
            Self::Tail(tail) => header.facts.timeline == tail.timeline,
        }
    }
}

/// An object to read records from.
#[derive(Clone, Debug)]
pub(crate) struct ObjectSource {
    /// The index of the base backup's part (pack or log range) that the records belong to.
    pub part: usize,
    pub name: String,
    pub bytes: u64,
    /// The revisions to read from a segment. `None` for a pack.
    pub span: Option<RevisionSpan>,
    /// Whether the records belong to a log range that is verified by a digest over its values.
    has_log_digest: bool,
}

impl BaseRecords {
    /// Starts reading the records of a base backup.
    ///
    /// # Errors
    /// [`Error::LogMissing`]; [`Error::Store`] if the log cannot be listed; [`Error::Os`] if a
    /// thread cannot be started.
    pub fn new(archive: &Archive, entry: &BaseEntry, base: &Base) -> Result<Self, Error> {
        Self::with_tail(archive, entry, base, None)
    }

    /// Like [`Self::new`], but continues with the change log after the base backup.
    pub fn with_tail(
        archive: &Archive,
        entry: &BaseEntry,
        base: &Base,
        tail: Option<&Tail>,
    ) -> Result<Self, Error> {
        // The user may have taken long to confirm the plan since the archive was listed.
        if let Some(tail) = tail.filter(|_| archive.has_cached_listing()) {
            check_not_erased(archive, entry, tail, &ErasedObjects::read(&archive.uncached())?)?;
        }
        let records = Self::from_ranges(archive, entry, ReadRange::all(base, tail))?;
        let last = Backend::open(base.frame.as_slice())?.facts()?.last_record;
        Ok(Self {
            last: (None, last),
            count: (0, tail.is_none().then_some(entry.header.facts.records)),
            erased_to: (base.erased > 0).then_some(entry.header.facts.last),
            is_full_read: true,
            ..records
        })
    }

    /// Reads only the given log ranges of a base backup, skipping only the dead records, which do
    /// not belong to the backup. Each range is verified against the backup's description of it.
    pub(crate) fn from_log_parts(
        archive: &Archive,
        entry: &BaseEntry,
        log: Vec<Part>,
    ) -> Result<Self, Error> {
        Self::from_ranges(archive, entry, log.into_iter().map(ReadRange::Part).collect())
    }

    /// Reads only the given slices of the change log in the base backup's timeline.
    pub(crate) fn from_slices(
        archive: &Archive,
        entry: &BaseEntry,
        pieces: Vec<TailSlice>,
    ) -> Result<Self, Error> {
        let tail = Tail::from_slices(entry.header.facts.timeline, pieces);
        Self::from_ranges(archive, entry, vec![ReadRange::Tail(tail)])
    }

    fn from_ranges(
        archive: &Archive,
        entry: &BaseEntry,
        parts: Vec<ReadRange>,
    ) -> Result<Self, Error> {
        let parts: Arc<[ReadRange]> = parts.into();
        let sources = sources(archive, entry, &parts)?;
        let (mut jobs, mut blocks, spare) = (Vec::new(), Vec::new(), BufferPool::default());
        let bytes: u64 = sources.iter().map(|source| source.bytes).sum();
        let threads = if bytes < SINGLE_THREAD_BYTES { 1 } else { THREADS };
        for _ in 0..threads {
            let (job, to_open) = sync_channel::<Result<DecompressJob, Error>>(QUEUE_CAPACITY);
            let (opened, block) = sync_channel(QUEUE_CAPACITY);
            let (archive, spare) = (archive.clone(), spare.clone());
            spawn_thread("decompress", move || decompress(&archive, &to_open, &opened, &spare))?;
            jobs.push(job);
            blocks.push(block);
        }
        let name_of_base = archive.store().full_name(&entry.name);
        let (archive, theirs) = (archive.clone(), Arc::clone(&parts));
        let (mut openers, damaged) = (Vec::new(), CorruptSegments::default());
        for _ in 0..threads {
            let (to_open, coming) = sync_channel(1);
            // No buffering: an opened object is many megabytes, so only its opener holds it while
            // it waits.
            let (opened, result) = sync_channel(0);
            let (archive, parts) = (archive.clone(), Arc::clone(&theirs));
            let opener = Opener { archive, parts, corrupt_segments: Arc::clone(&damaged) };
            spawn_thread("open", move || opener.run(&coming, &opened))?;
            openers.push((to_open, result));
        }
        let fetch = Dispatcher { archive, openers, jobs, next_worker: 0 };
        spawn_thread("fetch", move || fetch.run(sources))?;
        Ok(Self {
            blocks,
            next_worker: 0,
            parts,
            current: None,
            progress: PartProgress::default(),
            key: Vec::new(),
            last: (None, None),
            count: (0, None),
            erased_to: None,
            is_full_read: false,
            base: name_of_base,
            corrupt_segments: damaged,
            buffers: spare,
        })
    }

    /// The name and error of each corrupt segment so far that was replaced by other segments.
    pub(crate) fn substituted_segments(&self) -> Vec<(String, String)> {
        self.corrupt_segments.lock().clone().into_iter().collect()
    }

    /// Advances to the next block. Returns false at the end.
    fn next_block(&mut self) -> Result<bool, Error> {
        let Some(blocks) = self.blocks.get(self.next_worker) else { return Ok(false) };
        self.next_worker = (self.next_worker + 1) % self.blocks.len();
        let Ok(opening) = blocks.recv() else { return Ok(false) };
        let opening = opening?;
        while self.progress.part < opening.part {
            self.finish_part()?;
        }
        self.current = Some(opening);
        Ok(true)
    }

    /// Finishes reading the current pack or log range, and checks its record count and digest.
    fn finish_part(&mut self) -> Result<(), Error> {
        let PartProgress { part, records, log } = std::mem::take(&mut self.progress);
        self.progress.part = part + 1;
        // The completeness of a tail is checked by its last record.
        let Some(ReadRange::Part(part)) = self.parts.get(part) else { return Ok(()) };
        let same = match part.kind {
            PartKind::Pack { .. } => true,
            PartKind::Log { digest } => digest == log.value(),
        };
        match same && records == part.records {
            true => Ok(()),
            false => {
                let (first, last) = (part.first.revision, part.last.revision);
                Err(Error::LogMismatch { base: self.base.clone(), first, last })
            }
        }
    }

    /// Finishes all remaining packs and log ranges, and checks the final record and the total
    /// count.
    fn finish(&mut self) -> Result<(), Error> {
        while self.progress.part < self.parts.len() {
            self.finish_part()?;
        }
        let ((count, want), (last, should)) = (self.count, self.last);
        match !self.is_full_read || last == should && want.is_none_or(|want| want == count) {
            true => Ok(()),
            false => Err(Error::corrupt(
                &self.base,
                FormatError::Truncated { what: "the list of key versions" },
            )),
        }
    }
}

/// The distinct packs and segments that [`BaseRecords`] reads for a base backup and the log after
/// it.
///
/// # Errors
/// [`Error::LogMissing`]; [`Error::Store`] if the log cannot be listed.
pub fn objects_to_read(
    archive: &Archive,
    entry: &BaseEntry,
    base: &Base,
    tail: Option<&Tail>,
) -> Result<Vec<ListedObject>, Error> {
    let mut objects: Vec<ListedObject> = sources(archive, entry, &ReadRange::all(base, tail))?
        .into_iter()
        .map(|ObjectSource { name, bytes, .. }| ListedObject { name, bytes })
        .collect();
    // One segment may hold several ranges.
    objects.sort_by(|one, other| one.name.cmp(&other.name));
    objects.dedup();
    Ok(objects)
}

/// Checks that the packs of a base backup are listed, and that the change log has its log ranges.
///
/// # Errors
/// [`Error::Missing`], [`Error::LogMissing`]; [`Error::Store`] if a listing fails, or if an
/// object must be restored from cold storage.
pub fn check_stored(archive: &Archive, entry: &BaseEntry, base: &Base) -> Result<(), Error> {
    let sources = sources(archive, entry, &ReadRange::all(base, None))?;
    let mut packs: BTreeSet<_> =
        sources.iter().filter(|it| it.span.is_none()).map(|it| it.name.as_str()).collect();
    let folders: BTreeSet<_> = packs.iter().filter_map(|it| Some(it.rsplit_once('/')?.0)).collect();
    for folder in folders {
        archive.store().list(folder)?.iter().for_each(|it| _ = packs.remove(it.name.as_str()));
    }
    if let Some(pack) = packs.first() {
        return Err(Error::Missing { object: archive.store().full_name(pack) });
    }
    let cold = archive.store().cold_refusal(sources.iter().map(|source| source.name.as_str()));
    cold.map_or(Ok(()), |error| Err(error.into()))
}

/// The objects that hold the records of these packs and log ranges, in record order.
pub(crate) fn sources(
    archive: &Archive,
    entry: &BaseEntry,
    parts: &[ReadRange],
) -> Result<Vec<ObjectSource>, Error> {
    let of_log = |part: &ReadRange| match part {
        ReadRange::Part(part) => matches!(part.kind, PartKind::Log { .. }).then_some(part.timeline),
        ReadRange::Tail(_) => None,
    };
    let inventory = archive.condensed_log(parts.iter().filter_map(of_log))?;
    let base = || archive.store().full_name(&entry.name);
    let mut sources = Vec::new();
    for (number, part) in parts.iter().enumerate() {
        let pieces = match part {
            ReadRange::Part(Part { kind: PartKind::Pack { id, .. }, timeline, bytes, .. }) => {
                let (name, bytes) = (names::pack(*timeline, *id), *bytes);
                let (clip, is_digested) = (None, false);
                sources.push(ObjectSource {
                    part: number,
                    name,
                    bytes,
                    span: clip,
                    has_log_digest: is_digested,
                });
                continue;
            }
            ReadRange::Part(part) => inventory.cover(part),
            ReadRange::Tail(tail) => {
                check_not_erased(archive, entry, tail, &ErasedObjects::listed(archive)?)?;
                sources.extend(tail.slices.iter().map(|piece| ObjectSource {
                    part: number,
                    name: piece.name.clone(),
                    bytes: piece.bytes,
                    span: Some((piece.from, piece.to)),
                    has_log_digest: false,
                }));
                continue;
            }
        };
        let pieces = pieces.map_err(|missing| Error::LogMissing { base: base(), missing })?;
        sources.extend(pieces.into_iter().map(|piece| ObjectSource {
            part: number,
            name: piece.segment.name.clone(),
            bytes: piece.segment.bytes,
            span: Some((piece.from, piece.to)),
            has_log_digest: true,
        }));
    }
    Ok(sources)
}

/// A tail is read exactly as planned. After an erasure, the records would be missing from the tail
/// only, which is inconsistent.
fn check_not_erased(
    archive: &Archive,
    entry: &BaseEntry,
    tail: &Tail,
    erased: &ErasedObjects,
) -> Result<(), Error> {
    let Some(piece) = tail.slices.iter().find(|piece| erased.contains(&piece.name)) else {
        return Ok(());
    };
    Err(Error::LogMissing { base: archive.store().full_name(&entry.name), missing: piece.from })
}

fn spawn_thread(name: &str, work: impl FnOnce() + Send + 'static) -> Result<(), Error> {
    let started = std::thread::Builder::new().name(name.to_owned()).spawn(work);
    started
        .map(drop)
        .map_err(|error| Error::Os { what: "starting a thread", cause: error.to_string() })
}

impl Records for BaseRecords {
    fn next_record(&mut self) -> Result<Option<Pair<'_>>, RecordsFault> {
        loop {
            let Some(opening) = &mut self.current else {
                if self.next_block()? {
                    continue;
                }
                self.finish()?;
                return Ok(None);
            };
            let Some(key) = opening.records.advance() else {
                let done = self.current.take().map(|opening| opening.records.into_buffer());
                done.into_iter().for_each(|memory| self.buffers.recycle(memory));
                continue;
            };
            let value = opening.values.next();
            let (from, to) = opening.span.unwrap_or((key.revision, key.revision));
            if key.revision < from || key.revision > to {
                continue;
            }
            if let Some(value) = value {
                self.progress.log.add(key, &value);
            }
            let number = u32::try_from(self.progress.records).ok();
            self.progress.records += 1;
            let dead = match (self.parts.get(self.progress.part), number) {
                (Some(ReadRange::Part(part)), Some(number)) => part.dead.contains(number),
                _ => false,
            };
            // etcd reads its revision from the last record, so that record is kept even if it was
            // erased.
            let erased = (opening.has_erased || Some(key.revision) == self.erased_to)
                && opening.records.value().is_empty()
                && Some(key) != self.last.1;
            if !dead && !erased {
                self.count.0 += 1;
                self.last.0 = Some(key);
                self.key.clear();
                key.put(&mut self.key);
                break;
            }
        }
        let value = self.current.as_ref().map_or(&[][..], |block| block.records.value());
        Ok(Some(Pair { key: &self.key, value, is_bucket: false }))
    }
}

/// A thread that fetches, verifies and decrypts objects.
struct Opener {
    archive: Archive,
    parts: Arc<[ReadRange]>,
    corrupt_segments: CorruptSegments,
}

/// An object to read, with its index if only a slice of it is read.
type OpenRequest = (Arc<ObjectSource>, Option<Arc<IndexedObject>>);
/// An [`OpenRequest`], with the download of its object if that has begun.
type StartedRequest = (OpenRequest, Option<PendingRequest<Bytes>>);
/// The result of opening an object. Has several entries if other segments replace a corrupt one.
type OpenResult = Result<Vec<(Arc<ObjectSource>, OpenedRun)>, Error>;

impl Opener {
    fn run(self, coming: &Receiver<StartedRequest>, opened: &SyncSender<OpenResult>) {
        for ((source, index), pending) in coming {
            let readied = match self.open(&source, index.as_deref(), pending) {
                Ok(object) => Ok(vec![(source, object)]),
                Err(error) => self.open_substitutes(&source, error),
            };
            if opened.send(readied).is_err() {
                return;
            }
        }
    }

    /// Opens substitutes for a corrupt segment, such as the segments that it was merged from.
    fn open_substitutes(&self, source: &ObjectSource, error: Error) -> OpenResult {
        let Some((from, to)) = source.span else { return Err(error) };
        let (name, why) = (source.name.clone(), error.to_string());
        let piece = TailSlice { name: name.clone(), bytes: source.bytes, from, to };
        let whose =
            if source.has_log_digest { EpochScope::AnyEpoch } else { EpochScope::SameEpoch };
        let opened = open_substitutes(&self.archive, &piece, (error, whose), |other| {
            let TailSlice { name, bytes, from, to } = other.clone();
            let source = ObjectSource { name, bytes, span: Some((from, to)), ..source.clone() };
            let object = self.open(&source, None, None)?;
            Ok((Arc::new(source), object))
        })?;
        self.corrupt_segments.lock().insert(name, why);
        Ok(opened)
    }

    fn open(
        &self,
        source: &ObjectSource,
        index: Option<&IndexedObject>,
        pending: Option<PendingRequest<Bytes>>,
    ) -> Result<OpenedRun, Error> {
        let store = self.archive.store();
        let name = store.full_name(&source.name);
        let opened = match index.zip(source.span) {
            Some((index, clip)) => index.slice(clip)?,
            None => {
                let pending =
                    pending.unwrap_or_else(|| store.spawn_read(&source.name, source.bytes));
                let bytes = pending.wait().map_err(Error::from_read_error)?;
                let kind =
                    if source.span.is_some() { ObjectKind::Segment } else { ObjectKind::Pack };
                object::open_run(&self.archive, &name, kind, bytes)?
            }
        };
        let part = self.parts.get(source.part);
        match part.is_some_and(|part| part.matches(&opened.header, &opened.run)) {
            true => Ok(opened),
            false => Err(Error::corrupt(&name, FormatError::BodyMismatch)),
        }
    }
}

/// A thread that schedules objects on the openers and distributes their blocks for decompression.
struct Dispatcher {
    archive: Archive,
    /// The channels of the opener threads, which are used round-robin.
    openers: Vec<(SyncSender<StartedRequest>, Receiver<OpenResult>)>,
    jobs: Vec<SyncSender<Result<DecompressJob, Error>>>,
    next_worker: usize,
}

impl Dispatcher {
    fn run(mut self, sources: Vec<ObjectSource>) {
        let (archive, mut index) = (self.archive.clone(), None);
        let mut all =
            sources.into_iter().flat_map(|source| split_source(&archive, source, &mut index));
        let ahead = self.openers.len();
        let mut downloads = ReadAhead::default();
        let next = || {
            downloads.next(archive.store(), &mut all, |(source, index)| {
                let read = || archive.store().spawn_read(&source.name, source.bytes);
                (index.is_none().then(read), source.bytes)
            })
        };
        let all = std::iter::from_fn(next).map(Some);
        for (number, coming) in all.chain(std::iter::repeat_with(|| None).take(ahead)).enumerate() {
            let Some((to_open, opened)) = self.openers.get(number % ahead) else { return };
            // Collect an opener's previous result before sending it the next object.
            let last = number.checked_sub(ahead);
            let last = last.map(|_| opened.recv());
            if coming.is_some_and(|coming| to_open.send(coming).is_err()) {
                return;
            }
            let Some(last) = last else { continue };
            let Ok(opened) = last else { return };
            match opened {
                Ok(objects) => {
                    if !objects.into_iter().all(|(source, it)| self.dispatch_object(&source, it)) {
                        return;
                    }
                }
                Err(error) => {
                    self.dispatch(Err(error));
                    return;
                }
            }
        }
    }

    /// Queues an object's blocks for decompression. Returns false if the reader is gone.
    fn dispatch_object(&mut self, source: &Arc<ObjectSource>, object: OpenedRun) -> bool {
        let object = Arc::new(object);
        let is_meant = |entry: &BlockEntry| source.span.is_none_or(|clip| entry.overlaps(clip));
        let is_wanted =
            object.run.blocks().filter(|(_, entry)| is_meant(entry)).all(|(range, entry)| {
                let (source, entry) = (Arc::clone(source), entry.clone());
                self.dispatch(Ok(DecompressJob {
                    source,
                    object: Arc::clone(&object),
                    range,
                    entry,
                }))
            });
        release(&self.archive, object);
        is_wanted
    }

    /// Queues a job on the next decompression thread. Returns false if the reader is gone.
    fn dispatch(&mut self, job: Result<DecompressJob, Error>) -> bool {
        let Some(jobs) = self.jobs.get(self.next_worker) else { return false };
        self.next_worker = (self.next_worker + 1) % self.jobs.len();
        jobs.send(job).is_ok()
    }
}

/// Splits a large segment into slices, and leaves other sources whole. `index` caches the previous
/// source's index, because one segment may hold the ranges of a whole day's base backups.
fn split_source(
    archive: &Archive,
    source: ObjectSource,
    index: &mut Option<Arc<IndexedObject>>,
) -> Vec<OpenRequest> {
    let clip = source.span.filter(|_| is_large(source.bytes));
    // If the index is unreadable, read the whole object, which reports the error and finds
    // substitutes.
    let open = || clip.and_then(|_| IndexedObject::open(archive, &source.name, source.bytes).ok());
    *index =
        index.take().filter(|it| it.object.name == source.name).or_else(|| open().map(Arc::new));
    let Some((known, clip)) = index.as_ref().zip(clip) else {
        return vec![(Arc::new(source), None)];
    };
    let slice =
        |clip| (Arc::new(ObjectSource { span: Some(clip), ..source.clone() }), index.clone());
    known.slices(clip).into_iter().map(slice).collect()
}

/// Whether an object matches a base backup's description of one of its parts (a pack or log range).
/// A segment's contents are verified only after the whole range was read.
pub(crate) fn object_matches_part(part: &Part, object: &OpenedRun) -> bool {
    index_matches_part(part, &object.header, &object.run)
}

fn index_matches_part(part: &Part, header: &Header, run: &RunIndex) -> bool {
    match part.kind {
        PartKind::Pack { body_digest, index_digest, .. } => {
            header.body_digest == body_digest
                && *run.index_digest() == index_digest
                && run.span() == Some((part.first, part.last))
                && run.records() == part.records
        }
        PartKind::Log { .. } => header.facts.timeline == part.timeline,
    }
}

/// Drops a reference to an object. The last reference returns the buffer for reuse.
fn release(archive: &Archive, object: Arc<OpenedRun>) {
    if let Some(object) = Arc::into_inner(object) {
        archive.store().recycle(object.content);
    }
}

fn decompress(
    archive: &Archive,
    jobs: &Receiver<Result<DecompressJob, Error>>,
    opened: &SyncSender<Result<DecodedBlock, Error>>,
    spare: &BufferPool,
) {
    let (digests, mut zstd) = (ValueDigester::default(), Decompressor::default());
    for job in jobs {
        let opening = job.and_then(|job| {
            let open = job.open(&digests, &mut zstd, spare);
            let opening = open.map_err(|error| {
                Error::corrupt(&archive.store().full_name(&job.source.name), error)
            });
            release(archive, job.object);
            opening
        });
        if opened.send(opening).is_err() {
            return;
        }
    }
}

impl DecompressJob {
    fn open(
        &self,
        digests: &ValueDigester,
        zstd: &mut Decompressor<'_>,
        spare: &BufferPool,
    ) -> Result<DecodedBlock, FormatError> {
        let stored = RunIndex::stored_block(&self.object.content, &self.range)?;
        let records = self.entry.open_with(zstd, stored, |bytes| spare.take(bytes))?;
        let ObjectSource { part, span: clip, has_log_digest: is_digested, .. } = *self.source;
        let mut values = Vec::new();
        if is_digested {
            records.for_each_value(|value| values.push(digests.digest(value)));
        }
        let has_erased = clip.is_some() && self.object.header.facts.has_erased;
        Ok(DecodedBlock { part, span: clip, records, values: values.into_iter(), has_erased })
    }
}

/// Extracts the archive error from a failure of [`BaseRecords`].
pub(crate) fn from_records_error(fault: RecordsFault) -> Error {
    fault.downcast::<Error>().map_or(Error::Panicked, |error| *error)
}
