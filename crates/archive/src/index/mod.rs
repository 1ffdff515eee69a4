//! Indexed access to packs and segments, which reads only the required blocks.
//!
//! The index has a digest of each block. The index and a segment's sections have their own digests,
//! and a base backup stores the index digest of each of its packs. A signature can only be verified
//! for an entire object, so signed objects are always read in full.
//!
//! Invariant: all bytes are verified against a digest before they are returned.

mod ranged;

use crate::archive::Archive;
use crate::error::Error;
use crate::format::block::{self, Entry};
use crate::format::header::{FLAG_SIGNED, HEADER_MAX, Header};
use crate::format::run::{self, Run};
use crate::format::segment::{self, Notes};
use crate::format::{DIGEST, FormatFault, Kind};
use crate::object::{self, OpenedRun};
use crate::store::Listed;
use bytes::Bytes;
use ranged::Ranged;
use rekindle_etcd::Revision;
use std::ops::Range;

/// Number of bytes in the first read from the end of an object. Most indexes are shorter than this.
const END: usize = 64 << 10;
/// Additional bytes to read at both ends of an encrypted object: enough for the age header and one
/// 64 KiB chunk.
const SEALED_MORE: usize = 68 << 10;
/// Number of objects that are requested in one batch.
const AHEAD: usize = 32;
/// Maximum size, in bytes, of an object that is loaded into memory at once when most of it is
/// needed.
const WHOLE_MAX: u64 = 16 << 20;
/// Minimum number of bytes per range request when reading a large object.
const SLICE: usize = 4 << 20;

/// An inclusive range of revisions: the first and the last.
pub(crate) type Clip = (Revision, Revision);

/// Whether an object of this size is read in slices on demand, instead of all at once.
pub(crate) fn is_large(bytes: u64) -> bool {
    bytes > WHOLE_MAX
}

/// A pack or a segment whose index has been read, and whose blocks can be read on demand.
pub(crate) struct Indexed {
    archive: Archive,
    pub object: Listed,
    pub header: Header,
    pub run: Run,
    body: Body,
}

enum Body {
    Read {
        notes: Notes,
        content: Bytes,
    },
    /// The body is still in the store. The number is the offset of the first block in the body.
    InStore(Box<Ranged>, usize),
}

/// An iterator that opens packs or segments in order, prefetching their indexes in batches.
pub(crate) struct Indexes<'a, T> {
    archive: &'a Archive,
    waiting: std::vec::IntoIter<(T, Listed)>,
    ready: std::vec::IntoIter<(T, Result<Indexed, Error>)>,
}

impl<'a, T> Indexes<'a, T> {
    /// Creates an iterator over `objects`. Each object has a tag, which is returned with its
    /// result.
    pub(crate) fn open(archive: &'a Archive, objects: Vec<(T, Listed)>) -> Self {
        Self { archive, waiting: objects.into_iter(), ready: Vec::new().into_iter() }
    }
}

impl<T> Iterator for Indexes<'_, T> {
    type Item = (T, Result<Indexed, Error>);

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(ready) = self.ready.next() {
            return Some(ready);
        }
        if !self.archive.signers().is_empty() {
            let (tag, object) = self.waiting.next()?;
            return Some((tag, Indexed::whole(self.archive, &object)));
        }
        let (tags, objects): (Vec<_>, Vec<_>) = self.waiting.by_ref().take(AHEAD).unzip();
        let opened = Indexed::some(self.archive, objects);
        self.ready = tags.into_iter().zip(opened).collect::<Vec<_>>().into_iter();
        self.ready.next()
    }
}

fn kind_of(name: &str) -> Kind {
    if name.ends_with(".pack") { Kind::Pack } else { Kind::Segment }
}

impl Indexed {
    /// Opens an object of which most blocks will be needed. The object is read in full unless it is
    /// large.
    pub(crate) fn open(archive: &Archive, name: &str, bytes: u64) -> Result<Self, Error> {
        let object = Listed { name: name.to_owned(), bytes };
        match is_large(bytes) {
            true => Self::some(archive, vec![object]).pop().unwrap_or(Err(Error::Panicked)),
            false => Self::whole(archive, &object),
        }
    }

    pub(crate) fn whole(archive: &Archive, object: &Listed) -> Result<Self, Error> {
        let bytes = archive.store().read(&object.name, object.bytes)?;
        Self::of_all(archive, object.clone(), bytes)
    }

    fn of_all(archive: &Archive, object: Listed, bytes: Bytes) -> Result<Self, Error> {
        let full_name = archive.store().full_name(&object.name);
        let opened = object::open_run(archive, &full_name, kind_of(&object.name), bytes)?;
        let OpenedRun { header, notes, run, content } = opened;
        let body = Body::Read { notes, content };
        Ok(Self { archive: archive.clone(), object, header, run, body })
    }

    fn some(archive: &Archive, objects: Vec<Listed>) -> Vec<Result<Self, Error>> {
        let more = if archive.is_sealed() { SEALED_MORE } else { 0 };
        let (start, end) = ((HEADER_MAX + DIGEST + more) as u64, (END + more) as u64);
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
                (all, end) if end.is_empty() => Self::of_all(archive, object, all),
                (start, end) => Self::of_ends(archive, object, start, end),
            }
        };
        objects.into_iter().map(open).collect()
    }

    /// Opens an object from its first and last bytes, which were already read.
    fn of_ends(archive: &Archive, object: Listed, start: Bytes, end: Bytes) -> Result<Self, Error> {
        let full_name = archive.store().full_name(&object.name);
        let damaged = |fault| Error::damaged(&full_name, fault);
        let header = object::parse(archive, &full_name, kind_of(&object.name), &start)?;
        if header.flags & FLAG_SIGNED != 0 {
            return Self::whole(archive, &object);
        }
        let body = Ranged::of(archive, &object, &header, [start, end])?;
        header.content(&body.read(0..DIGEST)?).map_err(damaged)?;
        let index = run::last_bytes(&body.read_last(END)?).filter(|index| *index <= body.len());
        let index = index.ok_or(FormatFault::Ends { what: "the block index" }).map_err(damaged)?;
        let run = Run::parse_end(&body.read_last(index)?, &header.facts).map_err(damaged)?;
        let stored = usize::try_from(run.stored_bytes()).unwrap_or(usize::MAX);
        let blocks = (body.len() - index).checked_sub(stored).filter(|blocks| *blocks >= DIGEST);
        let blocks =
            blocks.ok_or(FormatFault::Ends { what: "the data blocks" }).map_err(damaged)?;
        let body = Body::InStore(Box::new(body), blocks);
        Ok(Self { archive: archive.clone(), object, header, run, body })
    }

    pub(crate) fn damaged(&self, fault: FormatFault) -> Error {
        Error::damaged(&self.archive.store().full_name(&self.object.name), fault)
    }

    /// Splits a revision range into subranges of a few megabytes each, for [`Self::slice`].
    pub(crate) fn slices(&self, clip: Clip) -> Vec<Clip> {
        self.run.split(clip, SLICE)
    }

    /// Reads the blocks that overlap the revision range. The result has no segment metadata.
    pub(crate) fn slice(&self, clip: Clip) -> Result<OpenedRun, Error> {
        let (place, run) = self.run.part(clip);
        let content = self.stored(place, run.blocks())?;
        Ok(OpenedRun { header: self.header.clone(), notes: Notes::default(), run, content })
    }

    /// Reads and decompresses one block.
    pub(crate) fn records(
        &self,
        (place, entry): (Range<usize>, &Entry),
    ) -> Result<block::Records, Error> {
        let stored = self.stored(place, [(0..entry.stored, entry)])?;
        entry.open_unchecked(&stored).map_err(|fault| self.damaged(fault))
    }

    /// Returns the verified bytes at `place` in the run. `blocks` lists the blocks in that range,
    /// with offsets relative to its start.
    fn stored<'a>(
        &self,
        place: Range<usize>,
        blocks: impl IntoIterator<Item = (Range<usize>, &'a Entry)>,
    ) -> Result<Bytes, Error> {
        let stored = match &self.body {
            Body::Read { content, .. } => {
                Run::stored(content, &place).map(|it| content.slice_ref(it))
            }
            Body::InStore(body, first) => {
                let stored = body.read(first + place.start..first + place.end)?;
                let mut blocks = blocks.into_iter();
                let checked = blocks.try_for_each(|(at, it)| it.check(Run::stored(&stored, &at)?));
                checked.map(|()| stored)
            }
        };
        stored.map_err(|fault| self.damaged(fault))
    }

    /// The segment's metadata. For a pack, the result is empty.
    pub(crate) fn notes(&self) -> Result<Notes, Error> {
        match &self.body {
            Body::Read { notes, .. } => Ok(notes.clone()),
            Body::InStore(..) if self.header.facts.kind != Kind::Segment => Ok(Notes::default()),
            Body::InStore(body, first) => {
                match segment::parse_sections(&body.read(DIGEST..*first)?) {
                    Some(notes) => Ok(notes),
                    None => Self::whole(&self.archive, &self.object)?.notes(),
                }
            }
        }
    }
}

/// Iterates over the metadata of the given segments, in order.
pub(crate) fn notes_of(
    archive: &Archive,
    segments: Vec<Listed>,
) -> impl Iterator<Item = Result<Notes, Error>> {
    let segments = segments.into_iter().map(|segment| ((), segment));
    Indexes::open(archive, segments.collect()).map(|((), segment)| segment?.notes())
}
