//! Indexed access to packs and segments, which reads only the required blocks.
//!
//! The index has a digest of each block. The index and a segment's sections have their own digests,
//! and a base backup stores the index digest of each of its packs. A signature can only be verified
//! for an entire object, so signed objects are always read in full.
//!
//! Invariant: all bytes are verified against a digest before they are returned.

mod prefetch;
mod ranged;

pub(crate) use prefetch::IndexPrefetcher;

use super::Archive;
use super::cached_listing::{join, spawn};
use super::object::{self, OpenedRun};
use crate::error::Error;
use crate::format::block::{self, BlockEntry};
use crate::format::header::{FLAG_SIGNED, Header, MAX_HEADER_LEN};
use crate::format::run::{self, RunIndex};
use crate::format::segment::{self, SegmentMeta};
use crate::format::{DIGEST_LEN, FormatError, ObjectKind};
use crate::store::ListedObject;
use bytes::Bytes;
use ranged::RangedBody;
use rekindle_etcd::Revision;
use std::ops::Range;
use std::sync::Arc;

/// Number of bytes in the first read from the end of an object. Most indexes are shorter than this.
const END_READ_BYTES: usize = 64 << 10;
/// Additional bytes to read at both ends of an encrypted object: enough for the age header and one
/// 64 KiB chunk.
const ENCRYPTED_EXTRA_BYTES: usize = 68 << 10;
/// Number of blocks of one object that are requested from a bucket together.
const CONCURRENT_BLOCKS: usize = 8;
/// Maximum size, in bytes, of an object that is loaded into memory at once when most of it is
/// needed.
const MAX_FULL_READ_BYTES: u64 = 16 << 20;
/// Minimum number of bytes per range request when reading a large object.
const MIN_SLICE_BYTES: usize = 4 << 20;

/// An inclusive range of revisions: the first and the last.
pub(crate) type RevisionSpan = (Revision, Revision);

/// Whether an object of this size is read in slices on demand, instead of all at once.
pub(crate) fn is_large(bytes: u64) -> bool {
    bytes > MAX_FULL_READ_BYTES
}

/// A pack or a segment whose index has been read, and whose blocks can be read on demand.
#[derive(Clone)]
pub(crate) struct IndexedObject {
    archive: Archive,
    pub object: ListedObject,
    pub header: Header,
    pub run: RunIndex,
    body: Body,
}

impl std::fmt::Debug for IndexedObject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("IndexedObject").field(&self.object).finish()
    }
}

#[derive(Clone)]
enum Body {
    Loaded {
        notes: SegmentMeta,
        content: Bytes,
    },
    /// The body is still in the store. The `usize` is the offset of the first block in the body.
    InStore(Arc<RangedBody>, usize),
}

fn kind_of(name: &str) -> ObjectKind {
    if name.ends_with(".pack") { ObjectKind::Pack } else { ObjectKind::Segment }
}

impl IndexedObject {
    /// Opens an object of which most blocks will be needed. The object is read in full unless it is
    /// large.
    pub(crate) fn open(archive: &Archive, name: &str, bytes: u64) -> Result<Self, Error> {
        let object = ListedObject { name: name.to_owned(), bytes };
        if !is_large(bytes) {
            return Self::read_full(archive, &object);
        }
        let last = archive.last_index();
        if let Some(known) =
            last.and_then(|last| last.lock().clone()).filter(|it| it.object == object)
        {
            return Ok(known);
        }
        // The cache must not own a reference to itself.
        let opened = Self::open_batch(&archive.uncached(), vec![object])
            .pop()
            .unwrap_or(Err(Error::Panicked))?;
        if let Some(last) = last.filter(|_| matches!(opened.body, Body::InStore(..))) {
            *last.lock() = Some(opened.clone());
        }
        Ok(opened)
    }

    pub(crate) fn read_full(archive: &Archive, object: &ListedObject) -> Result<Self, Error> {
        let bytes = archive.store().read(&object.name, object.bytes)?;
        Self::from_bytes(archive, object.clone(), bytes)
    }

    fn from_bytes(archive: &Archive, object: ListedObject, bytes: Bytes) -> Result<Self, Error> {
        let full_name = archive.store().full_name(&object.name);
        let opened = object::open_run(archive, &full_name, kind_of(&object.name), bytes)?;
        let OpenedRun { header, meta, run, content } = opened;
        let body = Body::Loaded { notes: meta, content };
        Ok(Self { archive: archive.clone(), object, header, run, body })
    }

    fn open_batch(archive: &Archive, objects: Vec<ListedObject>) -> Vec<Result<Self, Error>> {
        archive.store().read_ahead(objects.iter().map(|object| object.name.as_str()));
        let more = if archive.is_encrypted() { ENCRYPTED_EXTRA_BYTES } else { 0 };
        let (start, end) =
            ((MAX_HEADER_LEN + DIGEST_LEN + more) as u64, (END_READ_BYTES + more) as u64);
        let ranges = objects.iter().flat_map(|it| {
            let ends = match it.bytes > start + end {
                true => [0..start, it.bytes - end..it.bytes],
                false => [0..it.bytes, 0..0],
            };
            ends.map(|range| (it.name.clone(), range))
        });
        let mut read = archive.store().read_ranges(ranges.collect()).into_iter();
        let open = |object| {
            let (start, end) = read.next().zip(read.next()).ok_or(Error::Panicked)?;
            match (start?, end?) {
                (all, end) if end.is_empty() => Self::from_bytes(archive, object, all),
                (start, end) => Self::from_ends(archive, object, start, end),
            }
        };
        objects.into_iter().map(open).collect()
    }

    /// Opens an object from its first and last bytes, which were already read.
    fn from_ends(
        archive: &Archive,
        object: ListedObject,
        start: Bytes,
        end: Bytes,
    ) -> Result<Self, Error> {
        let full_name = archive.store().full_name(&object.name);
        let damaged = |error| Error::corrupt(&full_name, error);
        let header = object::parse(archive, &full_name, kind_of(&object.name), &start)?;
        if header.flags & FLAG_SIGNED != 0 {
            return Self::read_full(archive, &object);
        }
        let body = RangedBody::open(archive, &object, &header, [start, end])?;
        header.content(&body.read(0..DIGEST_LEN)?).map_err(damaged)?;
        let index =
            run::trailer_len(&body.read_last(END_READ_BYTES)?).filter(|index| *index <= body.len());
        let index =
            index.ok_or(FormatError::Truncated { what: "the block index" }).map_err(damaged)?;
        let run =
            RunIndex::parse_from_end(&body.read_last(index)?, &header.facts).map_err(damaged)?;
        let stored = usize::try_from(run.stored_bytes()).unwrap_or(usize::MAX);
        let blocks =
            (body.len() - index).checked_sub(stored).filter(|blocks| *blocks >= DIGEST_LEN);
        let blocks =
            blocks.ok_or(FormatError::Truncated { what: "the data blocks" }).map_err(damaged)?;
        let body = Body::InStore(Arc::new(body), blocks);
        Ok(Self { archive: archive.clone(), object, header, run, body })
    }

    pub(crate) fn corrupt(&self, error: FormatError) -> Error {
        Error::corrupt(&self.archive.store().full_name(&self.object.name), error)
    }

    /// Splits a revision range into subranges of a few megabytes each, for [`Self::slice`].
    pub(crate) fn slices(&self, clip: RevisionSpan) -> Vec<RevisionSpan> {
        self.run.split(clip, MIN_SLICE_BYTES)
    }

    /// Reads the blocks that overlap the revision range. The result has no segment metadata.
    pub(crate) fn slice(&self, clip: RevisionSpan) -> Result<OpenedRun, Error> {
        let (place, run) = self.run.select_blocks(clip);
        let content = self.read_verified(place, run.blocks())?;
        Ok(OpenedRun { header: self.header.clone(), meta: SegmentMeta::default(), run, content })
    }

    /// Reads and decompresses one block.
    pub(crate) fn records(
        &self,
        (place, entry): (Range<usize>, &BlockEntry),
    ) -> Result<block::Records, Error> {
        let stored = self.read_verified(place, [(0..entry.stored_bytes, entry)])?;
        entry.open_unchecked(&stored).map_err(|error| self.corrupt(error))
    }

    /// Like [`Self::records`] for each of `blocks`, in order. A bucket is asked for several at once.
    pub(crate) fn read_blocks<'a>(
        &'a self,
        mut blocks: impl Iterator<Item = (Range<usize>, &'a BlockEntry)>,
    ) -> impl Iterator<Item = Result<block::Records, Error>> {
        let is_near =
            matches!(self.body, Body::Loaded { .. }) || self.archive.store().is_directory();
        let read = |(place, entry): (Range<usize>, &'a BlockEntry)| {
            Ok((entry, self.read_verified(place, [(0..entry.stored_bytes, entry)])?))
        };
        let next_batch = move || {
            let first = blocks.next()?;
            let others = blocks.by_ref().take(if is_near { 0 } else { CONCURRENT_BLOCKS - 1 });
            Some(std::thread::scope(|scope| {
                let others = Vec::from_iter(others.map(|block| spawn(scope, move || read(block))));
                let others = others.into_iter().map(|thread| join(thread?));
                Vec::from_iter([read(first)].into_iter().chain(others))
            }))
        };
        std::iter::from_fn(next_batch).flatten().map(|read| {
            let (entry, stored) = read?;
            entry.open_unchecked(&stored).map_err(|error| self.corrupt(error))
        })
    }

    /// Returns the verified bytes at `place` in the object's blocks. `blocks` lists the blocks in
    /// that range, with offsets relative to its start.
    fn read_verified<'a>(
        &self,
        place: Range<usize>,
        blocks: impl IntoIterator<Item = (Range<usize>, &'a BlockEntry)>,
    ) -> Result<Bytes, Error> {
        let stored = match &self.body {
            Body::Loaded { content, .. } => {
                RunIndex::stored_block(content, &place).map(|it| content.slice_ref(it))
            }
            Body::InStore(body, first) => {
                let stored = body.read(first + place.start..first + place.end)?;
                let mut blocks = blocks.into_iter();
                let checked =
                    blocks.try_for_each(|(at, it)| it.check(RunIndex::stored_block(&stored, &at)?));
                checked.map(|()| stored)
            }
        };
        stored.map_err(|error| self.corrupt(error))
    }

    /// The segment's metadata. For a pack, the result is empty.
    pub(crate) fn segment_meta(&self) -> Result<SegmentMeta, Error> {
        match &self.body {
            Body::Loaded { notes: meta, .. } => Ok(meta.clone()),
            Body::InStore(..) if self.header.facts.kind != ObjectKind::Segment => {
                Ok(SegmentMeta::default())
            }
            Body::InStore(body, first) => {
                match segment::parse_sections(&body.read(DIGEST_LEN..*first)?) {
                    Some(meta) => Ok(meta),
                    None => Self::read_full(&self.archive, &self.object)?.segment_meta(),
                }
            }
        }
    }
}

/// Iterates over the metadata of the given segments, in order.
pub(crate) fn read_segment_metas(
    archive: &Archive,
    segments: Vec<ListedObject>,
) -> impl Iterator<Item = Result<SegmentMeta, Error>> {
    let segments = segments.into_iter().map(|segment| ((), segment));
    IndexPrefetcher::open(archive, segments.collect()).map(|((), segment)| segment?.segment_meta())
}
