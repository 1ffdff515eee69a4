//! Checks that segments with overlapping revisions hold the same records.
//!
//! Overlaps result from a change of writer and from merging. If they differ, two histories were
//! written to one timeline, and the archive cannot show which one is the cluster's.

use crate::catalog::Archive;
use crate::catalog::index::{IndexedObject, RevisionSpan};
use crate::catalog::object::OpenedRun;
use crate::error::Error;
use crate::format::FormatError;
use crate::plan::cover::SegmentEntry;
use rekindle_etcd::Revision;

/// Two segments with different records for the same revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fork {
    /// The object names of the two segments.
    pub objects: [String; 2],
    /// The first revision at which the two segments differ.
    pub revision: Revision,
}

impl Fork {
    pub(crate) fn into_error(self, archive: &Archive) -> Error {
        let objects = self.objects.map(|name| archive.store().full_name(&name));
        Error::Forked { objects, revision: self.revision }
    }
}

/// Compares all overlapping segments of a timeline. Erased records do not count as differences, and
/// unreadable segments are skipped.
///
/// # Errors
/// [`Error::Store`]; the errors of `check_stop`, which is called before each segment.
pub(crate) fn find(
    archive: &Archive,
    mut segments: Vec<&SegmentEntry>,
    mut check_stop: impl FnMut() -> Result<(), Error>,
) -> Result<Vec<Fork>, Error> {
    segments.retain(|segment| !segment.is_empty());
    segments.sort_by_key(|segment| (segment.first, segment.last));
    let mut forks = Vec::new();
    // The readable segment with the highest last revision so far. Any segment that overlaps an
    // earlier one also overlaps this one, so all are compared transitively.
    let mut farthest: Option<(&SegmentEntry, Option<ComparedSegment>)> = None;
    for segment in segments {
        check_stop()?;
        let Some((before, opened)) = farthest.as_mut().filter(|(it, _)| it.last >= segment.first)
        else {
            farthest = Some((segment, None));
            continue;
        };
        if opened.is_none() {
            *opened = open(archive, before)?;
        }
        let Some(one) = opened else {
            farthest = Some((segment, None));
            continue;
        };
        let Some(mut other) = open(archive, segment)? else { continue };
        let shared = (segment.first, segment.last.min(before.last));
        forks.extend(compare(one, &mut other, shared)?.map(|revision| Fork {
            objects: [before.name.clone(), segment.name.clone()],
            revision,
        }));
        if segment.last > before.last {
            farthest = Some((segment, Some(other)));
        }
    }
    Ok(forks)
}

/// A segment under comparison. Caches the last slice read, because many small segments fall into
/// the same slice.
struct ComparedSegment {
    indexed: IndexedObject,
    cached_slice: Option<(RevisionSpan, Option<OpenedRun>)>,
}

impl ComparedSegment {
    /// The segment's slice of blocks that contains `revision` (`None` if corrupt), and the slice's
    /// last revision.
    fn slice_at(&mut self, revision: Revision) -> Result<(Option<&OpenedRun>, Revision), Error> {
        let known =
            self.cached_slice.take().filter(|((from, to), _)| (*from..=*to).contains(&revision));
        let slice = match known {
            Some(known) => known,
            None => {
                let rest = (revision, Revision::MAX);
                let clip = self.indexed.slices(rest).first().copied().unwrap_or(rest);
                (clip, ignore_corrupt(self.indexed.slice(clip))?)
            }
        };
        let ((_, end), run) = self.cached_slice.insert(slice);
        Ok((run.as_ref(), *end))
    }
}

fn open(archive: &Archive, segment: &SegmentEntry) -> Result<Option<ComparedSegment>, Error> {
    let indexed = ignore_corrupt(IndexedObject::open(archive, &segment.name, segment.bytes))?;
    Ok(indexed.map(|indexed| ComparedSegment { indexed, cached_slice: None }))
}

fn ignore_corrupt<T>(read: Result<T, Error>) -> Result<Option<T>, Error> {
    match read {
        Err(Error::Store(error)) if !error.is_cold() => Err(error.into()),
        read => Ok(read.ok()),
    }
}

/// The first revision in the range at which two segments differ. Corrupt slices are skipped,
/// because reading them reports the corruption.
fn compare(
    one: &mut ComparedSegment,
    other: &mut ComparedSegment,
    (first, last): RevisionSpan,
) -> Result<Option<Revision>, Error> {
    let mut next = Some(first);
    while let Some(from) = next.filter(|from| *from <= last) {
        let ((this, end), (that, other_end)) = (one.slice_at(from)?, other.slice_at(from)?);
        let to = end.min(other_end).min(last);
        if let Some((this, that)) = this.zip(that)
            && let Ok(Some(revision)) = first_difference(this, that, (from, to))
        {
            return Ok(Some(revision));
        }
        next = to.later(1);
    }
    Ok(None)
}

/// The first revision in the range at which two opened segments have different records.
fn first_difference(
    one: &OpenedRun,
    other: &OpenedRun,
    (first, last): (Revision, Revision),
) -> Result<Option<Revision>, FormatError> {
    let erased = [one, other].map(|run| run.header.facts.has_erased);
    let (mut one, mut other) = (one.records_within(first, last), other.records_within(first, last));
    // An erased record has an empty value.
    let is_blank = |value: &[u8], erased: bool| erased && value.is_empty();
    loop {
        let differ = match (one.advance()?, other.advance()?) {
            (None, None) => return Ok(None),
            (Some(this), Some(that)) if this == that => {
                let (mine, theirs) = (one.value(), other.value());
                let is_blank = is_blank(mine, erased[0]) || is_blank(theirs, erased[1]);
                (mine != theirs && !is_blank).then_some(this.revision)
            }
            (this, that) => this.into_iter().chain(that).map(|key| key.revision).min(),
        };
        if differ.is_some() {
            return Ok(differ);
        }
    }
}
