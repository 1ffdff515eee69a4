//! Reads a base backup for a restore: its frame, and its records in order.
//!
//! Opener threads prefetch packs and segments and verify their digests. Other threads decompress
//! the blocks. Memory use is a few objects, or slices of a large one, and a few blocks.

use crate::archive::{Archive, BaseEntry};
use crate::error::Error;
use crate::format::base::{Base, Part, PartKind};
use crate::format::block::{self, Entry};
use crate::format::header::Header;
use crate::format::run::Run;
use crate::format::{DIGEST, FormatFault, Kind, LogDigest, ValueDigests};
use crate::index::{Clip, Indexed, is_large};
use crate::names;
use crate::object::{self, OpenedRun};
use crate::spare::Spare;
use crate::stand_in::{Whose, open_others};
use crate::store::Listed;
use crate::tail::{Erased, Tail, TailPiece};
use rekindle_bolt::Pair;
use rekindle_etcd::restore::{Records, RecordsFault};
use rekindle_etcd::{Backend, RecordKey, Revision};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use zstd::bulk::Decompressor;

/// Maximum size of a base backup object, in bytes. Allows for its parts, its dead sets and an
/// incompressible frame.
const BASE_MAX: u64 = 1 << 30;
/// The number of opener threads, and also of decompression threads.
const THREADS: usize = 2;
/// Below this many bytes, one thread of each kind is used, because starting more would take longer
/// than the work.
const SMALL: u64 = 1 << 20;
/// The capacity, in blocks, of the queues before and after each decompression thread.
const WAITING: usize = 1;

/// Reads and validates the body of a listed base backup.
///
/// # Errors
/// [`Error::Store`], [`Error::Damaged`].
pub fn read_base(archive: &Archive, entry: &BaseEntry) -> Result<Base, Error> {
    let name = archive.store().full_name(&entry.name);
    let bytes = archive.store().read(&entry.name, entry.bytes.min(BASE_MAX))?;
    let object = object::open(archive, &name, Kind::Base, bytes)?;
    let damaged = |fault| Error::damaged(&name, fault);
    let base = Base::parse(&object.content).map_err(damaged)?;
    let facts = &entry.header.facts;
    let frame = Backend::open(&base.frame)?.facts()?;
    let frame_is_its_own = frame.revision() == facts.last
        && frame.compaction.revision() == facts.compact
        && frame.term.unwrap_or_default() == facts.term
        && frame.consistent_index.unwrap_or_default() == facts.index
        && frame.last_record.is_none() == base.parts.is_empty();
    let whole = object.header == entry.header
        && base.living() == Some(facts.records)
        && facts.erased == (base.erased > 0);
    match whole && frame_is_its_own {
        true => Ok(base),
        false => Err(damaged(FormatFault::Senseless { what: "the base backup" })),
    }
}

/// Streams the records of a base backup in order, verifying them against their digests.
pub struct BaseRecords {
    /// The output of each decompression thread. They are read round-robin.
    blocks: Vec<Receiver<Result<Opening, Error>>>,
    turn: usize,
    parts: Arc<[Wanted]>,
    current: Option<Opening>,
    progress: InPart,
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
    is_whole: bool,
    base: String,
    damaged: Damaged,
    /// Reusable buffers for decompressed blocks.
    spare: Spare,
}

/// The error of each corrupt segment that was replaced by other segments, by segment name.
type Damaged = Arc<Mutex<BTreeMap<String, String>>>;

/// The read progress within the current part.
#[derive(Default)]
struct InPart {
    part: usize,
    /// The number of the part's records read so far.
    records: u64,
    log: LogDigest,
}

/// A decompressed block.
struct Opening {
    part: usize,
    /// The revisions to return from the block. `None` means all.
    clip: Option<Clip>,
    records: block::Records,
    /// The digests of the values, if the part is verified by a log digest.
    values: std::vec::IntoIter<[u8; DIGEST]>,
    /// Whether the block's segment has erased records, which have empty values.
    has_erased: bool,
}

/// A block to decompress.
struct Job {
    source: Arc<Source>,
    object: Arc<OpenedRun>,
    range: Range<usize>,
    entry: Entry,
}

/// A range of records to read.
#[derive(Clone, Debug)]
pub(crate) enum Wanted {
    /// A part of the base backup.
    Part(Part),
    /// The change log after the base backup.
    Tail(Tail),
}

impl Wanted {
    /// All parts of a base backup, followed by the log after it.
    pub(crate) fn of(base: &Base, tail: Option<&Tail>) -> Vec<Self> {
        let parts = base.parts.iter().cloned().map(Self::Part);
        parts.chain(tail.cloned().map(Self::Tail)).collect()
    }

    /// Whether an object matches this range, judging by its header and index only.
    pub(crate) fn is(&self, header: &Header, run: &Run) -> bool {
        match self {
            Self::Part(part) => is_part(part, header, run),
            Self::Tail(tail) => header.facts.timeline == tail.timeline,
        }
    }
}

/// An object to read records from.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    /// The index of the part that the records belong to.
    pub part: usize,
    pub name: String,
    pub bytes: u64,
    /// The revisions to read from a segment. `None` for a pack.
    pub clip: Option<Clip>,
    /// Whether the part is verified by a digest over its values.
    is_digested: bool,
}

impl BaseRecords {
    /// Starts reading the records of a base backup.
    ///
    /// # Errors
    /// [`Error::LogMissing`]; [`Error::Store`] if the log cannot be listed; [`Error::Machine`] if a
    /// thread cannot be started.
    pub fn new(archive: &Archive, entry: &BaseEntry, base: &Base) -> Result<Self, Error> {
        Self::with_tail(archive, entry, base, None)
    }

    /// Like [`Self::new`], but continues with the change log after the base backup.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn with_tail(
        archive: &Archive,
        entry: &BaseEntry,
        base: &Base,
        tail: Option<&Tail>,
    ) -> Result<Self, Error> {
        let records = Self::of_parts(archive, entry, Wanted::of(base, tail))?;
        let last = Backend::open(base.frame.as_slice())?.facts()?.last_record;
        Ok(Self {
            last: (None, last),
            count: (0, tail.is_none().then_some(entry.header.facts.records)),
            erased_to: (base.erased > 0).then_some(entry.header.facts.last),
            is_whole: true,
            ..records
        })
    }

    /// Reads only the given parts of a base backup, skipping only the records in their dead sets.
    /// Each part is verified against the backup's description of it.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub(crate) fn of_log(
        archive: &Archive,
        entry: &BaseEntry,
        log: Vec<Part>,
    ) -> Result<Self, Error> {
        Self::of_parts(archive, entry, log.into_iter().map(Wanted::Part).collect())
    }

    /// Only these pieces of the log of the base backup's timeline.
    pub(crate) fn of_pieces(
        archive: &Archive,
        entry: &BaseEntry,
        pieces: Vec<TailPiece>,
    ) -> Result<Self, Error> {
        let tail = Tail::of_pieces(entry.header.facts.timeline, pieces);
        Self::of_parts(archive, entry, vec![Wanted::Tail(tail)])
    }

    fn of_parts(archive: &Archive, entry: &BaseEntry, parts: Vec<Wanted>) -> Result<Self, Error> {
        let parts: Arc<[Wanted]> = parts.into();
        let sources = sources(archive, entry, &parts)?;
        let (mut jobs, mut blocks, spare) = (Vec::new(), Vec::new(), Spare::default());
        let bytes: u64 = sources.iter().map(|source| source.bytes).sum();
        let threads = if bytes < SMALL { 1 } else { THREADS };
        for _ in 0..threads {
            let (job, to_open) = sync_channel::<Result<Job, Error>>(WAITING);
            let (opened, block) = sync_channel(WAITING);
            let (archive, spare) = (archive.clone(), spare.clone());
            start("decompress", move || decompress(&archive, &to_open, &opened, &spare))?;
            jobs.push(job);
            blocks.push(block);
        }
        let name_of_base = archive.store().full_name(&entry.name);
        let (archive, theirs) = (archive.clone(), Arc::clone(&parts));
        let (mut openers, damaged) = (Vec::new(), Damaged::default());
        for _ in 0..threads {
            let (to_open, coming) = sync_channel(1);
            // No buffering: an opened object is many megabytes, so only its opener holds it while
            // it waits.
            let (opened, result) = sync_channel(0);
            let (archive, parts) = (archive.clone(), Arc::clone(&theirs));
            let opener = Opener { archive, parts, damaged: Arc::clone(&damaged) };
            start("open", move || opener.run(&coming, &opened))?;
            openers.push((to_open, result));
        }
        let fetch = Fetch { archive, openers, jobs, turn: 0 };
        start("fetch", move || fetch.run(sources))?;
        Ok(Self {
            blocks,
            turn: 0,
            parts,
            current: None,
            progress: InPart::default(),
            key: Vec::new(),
            last: (None, None),
            count: (0, None),
            erased_to: None,
            is_whole: false,
            base: name_of_base,
            damaged,
            spare,
        })
    }

    /// The name and error of each corrupt segment so far that was replaced by other segments.
    #[must_use]
    pub fn stood_in_for(&self) -> Vec<(String, String)> {
        self.damaged.lock().unwrap_or_else(PoisonError::into_inner).clone().into_iter().collect()
    }

    /// Advances to the next block. Returns false at the end.
    fn next_block(&mut self) -> Result<bool, Error> {
        let Some(blocks) = self.blocks.get(self.turn) else { return Ok(false) };
        self.turn = (self.turn + 1) % self.blocks.len();
        let Ok(opening) = blocks.recv() else { return Ok(false) };
        let opening = opening?;
        while self.progress.part < opening.part {
            self.end_part()?;
        }
        self.current = Some(opening);
        Ok(true)
    }

    /// Finishes the current part, and checks its record count and digest.
    fn end_part(&mut self) -> Result<(), Error> {
        let InPart { part, records, log } = std::mem::take(&mut self.progress);
        self.progress.part = part + 1;
        // The completeness of a tail is checked by its last record.
        let Some(Wanted::Part(part)) = self.parts.get(part) else { return Ok(()) };
        let same = match part.what {
            PartKind::Pack { .. } => true,
            PartKind::Log { digest } => digest == log.value(),
        };
        match same && records == part.records {
            true => Ok(()),
            false => {
                let (first, last) = (part.first.revision, part.last.revision);
                Err(Error::Log { base: self.base.clone(), first, last })
            }
        }
    }

    /// Finishes all remaining parts, and checks the final record and the total count.
    fn end(&mut self) -> Result<(), Error> {
        while self.progress.part < self.parts.len() {
            self.end_part()?;
        }
        let ((count, want), (last, should)) = (self.count, self.last);
        match !self.is_whole || last == should && want.is_none_or(|want| want == count) {
            true => Ok(()),
            false => Err(Error::damaged(
                &self.base,
                FormatFault::Ends { what: "the list of key versions" },
            )),
        }
    }
}

/// The distinct packs and segments that [`BaseRecords`] reads for a base backup and the log after
/// it.
///
/// # Errors
/// [`Error::LogMissing`]; [`Error::Store`] if the log cannot be listed.
pub fn objects_of(
    archive: &Archive,
    entry: &BaseEntry,
    base: &Base,
    tail: Option<&Tail>,
) -> Result<Vec<Listed>, Error> {
    let mut objects: Vec<Listed> = sources(archive, entry, &Wanted::of(base, tail))?
        .into_iter()
        .map(|Source { name, bytes, .. }| Listed { name, bytes })
        .collect();
    // One segment may hold several ranges.
    objects.sort_by(|one, other| one.name.cmp(&other.name));
    objects.dedup();
    Ok(objects)
}

/// The objects that hold the records of these parts, in record order.
pub(crate) fn sources(
    archive: &Archive,
    entry: &BaseEntry,
    parts: &[Wanted],
) -> Result<Vec<Source>, Error> {
    let of_log = |part: &Wanted| match part {
        Wanted::Part(part) => matches!(part.what, PartKind::Log { .. }).then_some(part.timeline),
        Wanted::Tail(tail) => Some(tail.timeline),
    };
    let stock = archive.stock(parts.iter().filter_map(of_log))?;
    let base = || archive.store().full_name(&entry.name);
    let mut sources = Vec::new();
    for (number, part) in parts.iter().enumerate() {
        let pieces = match part {
            Wanted::Part(Part { what: PartKind::Pack { id, .. }, timeline, bytes, .. }) => {
                let (name, bytes) = (names::pack(*timeline, *id), *bytes);
                let (clip, is_digested) = (None, false);
                sources.push(Source { part: number, name, bytes, clip, is_digested });
                continue;
            }
            Wanted::Part(part) => stock.cover(part),
            Wanted::Tail(tail) => {
                let erased = Erased::read(archive)?;
                // Read the tail exactly as planned. After an erasure, the records would be missing
                // from the tail only, which is inconsistent.
                if let Some(piece) = tail.pieces.iter().find(|piece| erased.has(&piece.name)) {
                    return Err(Error::LogMissing { base: base(), missing: piece.from });
                }
                sources.extend(tail.pieces.iter().map(|piece| Source {
                    part: number,
                    name: piece.name.clone(),
                    bytes: piece.bytes,
                    clip: Some((piece.from, piece.to)),
                    is_digested: false,
                }));
                continue;
            }
        };
        let pieces = pieces.map_err(|missing| Error::LogMissing { base: base(), missing })?;
        sources.extend(pieces.into_iter().map(|piece| Source {
            part: number,
            name: piece.segment.name.clone(),
            bytes: piece.segment.bytes,
            clip: Some((piece.from, piece.to)),
            is_digested: true,
        }));
    }
    Ok(sources)
}

fn start(name: &str, work: impl FnOnce() + Send + 'static) -> Result<(), Error> {
    let started = std::thread::Builder::new().name(name.to_owned()).spawn(work);
    started
        .map(drop)
        .map_err(|error| Error::Machine { what: "starting a thread", cause: error.to_string() })
}

impl Records for BaseRecords {
    fn next_record(&mut self) -> Result<Option<Pair<'_>>, RecordsFault> {
        loop {
            let Some(opening) = &mut self.current else {
                if self.next_block()? {
                    continue;
                }
                self.end()?;
                return Ok(None);
            };
            let Some(key) = opening.records.advance() else {
                let done = self.current.take().map(|opening| opening.records.into_memory());
                done.into_iter().for_each(|memory| self.spare.give(memory));
                continue;
            };
            let value = opening.values.next();
            let (from, to) = opening.clip.unwrap_or((key.revision, key.revision));
            if key.revision < from || key.revision > to {
                continue;
            }
            if let Some(value) = value {
                self.progress.log.add(key, &value);
            }
            let number = u32::try_from(self.progress.records).ok();
            self.progress.records += 1;
            let dead = match (self.parts.get(self.progress.part), number) {
                (Some(Wanted::Part(part)), Some(number)) => part.dead.contains(number),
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
    parts: Arc<[Wanted]>,
    damaged: Damaged,
}

/// An object to read, with its index if only a slice of it is read.
type Coming = (Arc<Source>, Option<Arc<Indexed>>);
/// The result of opening an object. Has several entries if other segments replace a corrupt one.
type Readied = Result<Vec<(Arc<Source>, OpenedRun)>, Error>;

impl Opener {
    fn run(self, coming: &Receiver<Coming>, opened: &SyncSender<Readied>) {
        for (source, index) in coming {
            let readied = match self.open(&source, index.as_deref()) {
                Ok(object) => Ok(vec![(source, object)]),
                Err(fault) => self.open_others(&source, fault),
            };
            if opened.send(readied).is_err() {
                return;
            }
        }
    }

    /// Opens substitutes for a corrupt segment, such as the segments that it was merged from.
    fn open_others(&self, source: &Source, fault: Error) -> Readied {
        let Some((from, to)) = source.clip else { return Err(fault) };
        let (name, why) = (source.name.clone(), fault.to_string());
        let piece = TailPiece { name: name.clone(), bytes: source.bytes, from, to };
        let whose = if source.is_digested { Whose::Anybody } else { Whose::SameTurn };
        let opened = open_others(&self.archive, &piece, (fault, whose), |other| {
            let TailPiece { name, bytes, from, to } = other.clone();
            let source = Source { name, bytes, clip: Some((from, to)), ..source.clone() };
            let object = self.open(&source, None)?;
            Ok((Arc::new(source), object))
        })?;
        self.damaged.lock().unwrap_or_else(PoisonError::into_inner).insert(name, why);
        Ok(opened)
    }

    fn open(&self, source: &Source, index: Option<&Indexed>) -> Result<OpenedRun, Error> {
        let store = self.archive.store();
        let name = store.full_name(&source.name);
        let opened = match index.zip(source.clip) {
            Some((index, clip)) => index.slice(clip)?,
            None => {
                let bytes = store.read(&source.name, source.bytes).map_err(Error::reading)?;
                let kind = if source.clip.is_some() { Kind::Segment } else { Kind::Pack };
                object::open_run(&self.archive, &name, kind, bytes)?
            }
        };
        let part = self.parts.get(source.part);
        match part.is_some_and(|part| part.is(&opened.header, &opened.run)) {
            true => Ok(opened),
            false => Err(Error::damaged(&name, FormatFault::Foreign)),
        }
    }
}

/// A thread that schedules objects on the openers and distributes their blocks for decompression.
struct Fetch {
    archive: Archive,
    /// The channels of the opener threads, which are used round-robin.
    openers: Vec<(SyncSender<Coming>, Receiver<Readied>)>,
    jobs: Vec<SyncSender<Result<Job, Error>>>,
    turn: usize,
}

impl Fetch {
    fn run(mut self, sources: Vec<Source>) {
        let (archive, mut index) = (self.archive.clone(), None);
        let all = sources.into_iter().flat_map(|source| sliced(&archive, source, &mut index));
        let ahead = self.openers.len();
        for (number, coming) in all.map(Some).chain(vec![None; ahead]).enumerate() {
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
                    if !objects.into_iter().all(|(source, it)| self.deal_object(&source, it)) {
                        return;
                    }
                }
                Err(error) => {
                    self.deal(Err(error));
                    return;
                }
            }
        }
    }

    /// Queues an object's blocks for decompression. Returns false if the reader is gone.
    fn deal_object(&mut self, source: &Arc<Source>, object: OpenedRun) -> bool {
        let object = Arc::new(object);
        let is_meant = |entry: &Entry| source.clip.is_none_or(|clip| entry.overlaps(clip));
        let is_wanted =
            object.run.blocks().filter(|(_, entry)| is_meant(entry)).all(|(range, entry)| {
                let (source, entry) = (Arc::clone(source), entry.clone());
                self.deal(Ok(Job { source, object: Arc::clone(&object), range, entry }))
            });
        let_go(&self.archive, object);
        is_wanted
    }

    /// Queues a job on the next decompression thread. Returns false if the reader is gone.
    fn deal(&mut self, job: Result<Job, Error>) -> bool {
        let Some(jobs) = self.jobs.get(self.turn) else { return false };
        self.turn = (self.turn + 1) % self.jobs.len();
        jobs.send(job).is_ok()
    }
}

/// Splits a large segment into slices, and leaves other sources whole. `index` caches the previous
/// source's index, because one segment may hold the ranges of a whole day's base backups.
fn sliced(archive: &Archive, source: Source, index: &mut Option<Arc<Indexed>>) -> Vec<Coming> {
    let clip = source.clip.filter(|_| is_large(source.bytes));
    // If the index is unreadable, read the whole object, which reports the error and finds
    // substitutes.
    let open = || clip.and_then(|_| Indexed::open(archive, &source.name, source.bytes).ok());
    *index =
        index.take().filter(|it| it.object.name == source.name).or_else(|| open().map(Arc::new));
    let Some((known, clip)) = index.as_ref().zip(clip) else {
        return vec![(Arc::new(source), None)];
    };
    let slice = |clip| (Arc::new(Source { clip: Some(clip), ..source.clone() }), index.clone());
    known.slices(clip).into_iter().map(slice).collect()
}

/// Whether an object matches a base backup's description of the part. A segment's contents are
/// verified only after the whole range was read.
pub(crate) fn is_known(part: &Part, object: &OpenedRun) -> bool {
    is_part(part, &object.header, &object.run)
}

fn is_part(part: &Part, header: &Header, run: &Run) -> bool {
    match part.what {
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
fn let_go(archive: &Archive, object: Arc<OpenedRun>) {
    if let Some(object) = Arc::into_inner(object) {
        archive.store().take_back(object.content);
    }
}

fn decompress(
    archive: &Archive,
    jobs: &Receiver<Result<Job, Error>>,
    opened: &SyncSender<Result<Opening, Error>>,
    spare: &Spare,
) {
    let (digests, mut zstd) = (ValueDigests::default(), Decompressor::default());
    for job in jobs {
        let opening = job.and_then(|job| {
            let open = job.open(&digests, &mut zstd, spare);
            let opening = open.map_err(|fault| {
                Error::damaged(&archive.store().full_name(&job.source.name), fault)
            });
            let_go(archive, job.object);
            opening
        });
        if opened.send(opening).is_err() {
            return;
        }
    }
}

impl Job {
    fn open(
        &self,
        digests: &ValueDigests,
        zstd: &mut Decompressor<'_>,
        spare: &Spare,
    ) -> Result<Opening, FormatFault> {
        let stored = Run::stored(&self.object.content, &self.range)?;
        let records = self.entry.open_with(zstd, stored, |bytes| spare.take(bytes))?;
        let Source { part, clip, is_digested, .. } = *self.source;
        let mut values = Vec::new();
        if is_digested {
            records.for_each_value(|value| values.push(digests.of(value)));
        }
        let has_erased = clip.is_some() && self.object.header.facts.erased;
        Ok(Opening { part, clip, records, values: values.into_iter(), has_erased })
    }
}
