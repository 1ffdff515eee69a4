//! Finds substitutes for a corrupt segment. The inputs of a merged segment remain until a prune has
//! verified the merged segment, so they still exist if the prune finds it corrupt.

use super::log_tail::{ErasedObjects, TailSlice};
use crate::catalog::Archive;
use crate::catalog::object::{self, OpenedRun};
use crate::error::Error;
use crate::names;
use crate::plan::cover::{SegmentEntry, SegmentSlice, cover, cover_earliest};
use rekindle_etcd::Revision;

/// The writer epochs whose segments may substitute for a corrupt segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EpochScope {
    /// Only the corrupt segment's writer epoch, because another writer may have captured a
    /// different history.
    SameEpoch,
    /// Any writer epoch, preferring the corrupt segment's. This is safe if a base backup's digest
    /// verifies the result.
    AnyEpoch,
}

/// The fewest segments that cover these revisions without the corrupt one. Segments rewritten by an
/// erasure and original segments never substitute for each other.
pub(crate) fn find_substitutes<'a>(
    log: impl IntoIterator<Item = &'a SegmentEntry>,
    damaged: &str,
    (from, to): (Revision, Revision),
    scope: EpochScope,
) -> Option<Vec<SegmentSlice<'a>>> {
    let it = SegmentEntry::from_name(damaged, 0)?;
    let is_other =
        |other: &&SegmentEntry| other.name != damaged && other.is_redacted() == it.is_redacted();
    let others: Vec<_> = log.into_iter().filter(is_other).collect();
    let own = others.iter().copied().filter(|other| other.epoch == it.epoch);
    match (cover(own, from, to), scope) {
        (Err(_), EpochScope::AnyEpoch) => cover_earliest(others, from, to).ok(),
        (own, _) => own.ok(),
    }
}

/// Opens a slice of a segment, or its substitutes if the segment is corrupt.
///
/// # Errors
/// Fails if the segment is corrupt and has no substitute; [`Error::Store`].
pub(crate) fn open_piece(
    archive: &Archive,
    piece: &TailSlice,
) -> Result<Vec<(TailSlice, OpenedRun)>, Error> {
    let open = |piece: &TailSlice| {
        let opened = object::read_segment(archive, &piece.name, piece.bytes)?;
        Ok((piece.clone(), opened))
    };
    match open(piece) {
        Ok(opened) => Ok(vec![opened]),
        Err(error) => open_substitutes(archive, piece, (error, EpochScope::SameEpoch), open),
    }
}

/// Opens the substitutes for a segment slice that failed with `fault`.
///
/// # Errors
/// `fault` if it is not corruption or there is no intact substitute; [`Error::Store`].
pub(crate) fn open_substitutes<T>(
    archive: &Archive,
    piece: &TailSlice,
    (fault, scope): (Error, EpochScope),
    open: impl Fn(&TailSlice) -> Result<T, Error>,
) -> Result<Vec<T>, Error> {
    let timeline = names::timeline_of(&piece.name).filter(|_| fault.is_corrupt_or_missing());
    let Some(timeline) = timeline else { return Err(fault) };
    let archive = &archive.uncached();
    let erased = ErasedObjects::read(archive)?;
    let mut log = erased.live_segments(&archive.inventory(std::iter::once(timeline))?, timeline);
    while let Some(others) = find_substitutes(&log, &piece.name, (piece.from, piece.to), scope) {
        let (mut opened, mut damaged) = (Vec::new(), None);
        for other in &others {
            match open(&TailSlice::from(other)) {
                Ok(it) => opened.push(it),
                Err(error) if error.is_corrupt_or_missing() => {
                    damaged = Some(other.segment.name.clone());
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        let Some(damaged) = damaged else { return Ok(opened) };
        log.retain(|segment| segment.name != damaged);
    }
    Err(fault)
}
