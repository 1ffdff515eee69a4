//! Finds the revision that a cluster had at a time, from the timestamps in its change log.

use super::log_tail::{ErasedObjects, LogAfterBase, end_of, headers};
use super::read_base;
use crate::catalog::index::IndexedObject;
use crate::catalog::{Archive, is_in_future};
use crate::error::Error;
use crate::format::base::{Part, PartKind};
use crate::format::header::{Header, Moment};
use crate::format::segment::{RevisionAtTime, RevisionTime, last_monotonic_index};
use crate::names::Epoch;
use crate::plan::cover::SegmentEntry;
use crate::plan::entry::BaseEntry;

impl LogAfterBase<'_> {
    /// Finds the cluster's revision at `moment` among the revisions after the base backup.
    ///
    /// # Errors
    /// Fails if a segment that may contain that time cannot be read.
    pub fn revision_at(&self, moment: Moment) -> Result<RevisionAtTime, Error> {
        self.with_substitutes(|this| this.resolve_time(moment))
    }

    fn resolve_time(&self, moment: Moment) -> Result<RevisionAtTime, Error> {
        let RevisionAtTime { certain: seen, possible: perhaps } =
            resolve_time(self.archive, (&self.segments, &self.log), moment)?;
        let (own, last) = (self.entry.header.facts.last, self.last());
        let seen = seen.filter(|it| it.revision > own);
        let seen = seen.map(|it| RevisionTime { revision: it.revision.min(last), ..it });
        let perhaps = perhaps.map(|perhaps| perhaps.min(last)).filter(|perhaps| *perhaps > own);
        Ok(RevisionAtTime { certain: seen, possible: perhaps })
    }
}

impl Archive {
    /// Finds the cluster's revision at `moment` from the segments that a base backup refers to.
    /// Only revisions that the base backup can restore are considered.
    ///
    /// # Errors
    /// [`Error::LogMissing`]. Also fails if an object cannot be read.
    pub fn revision_at_time(
        &self,
        entry: &BaseEntry,
        moment: Moment,
    ) -> Result<RevisionAtTime, Error> {
        let (base, facts) = (read_base(self, entry)?, &entry.header.facts);
        let in_log = || base.parts.iter().filter(|it| matches!(it.kind, PartKind::Log { .. }));
        let erased = ErasedObjects::listed(self)?;
        let inventory =
            self.condensed_log(in_log().map(|it| it.timeline).chain([facts.timeline]))?;
        let mut segments: Vec<SegmentEntry> = Vec::new();
        for part in in_log() {
            let missing =
                |missing| Error::LogMissing { base: self.store().full_name(&entry.name), missing };
            let pieces = inventory.cover(part).map_err(missing)?;
            segments.extend(pieces.into_iter().map(|piece| piece.segment.clone()));
        }
        segments.dedup();
        let log = erased.live_segments(&inventory, facts.timeline);
        let RevisionAtTime { certain: seen, possible: perhaps } =
            resolve_time(self, (&segments, &log), moment)?;
        let has_all =
            |it: &RevisionTime| it.revision <= facts.last && Some(it.revision) >= facts.compact;
        let seen = seen.filter(has_all);
        // Packs have no timestamps, so any revision in a pack that follows may also precede the
        // moment.
        let next = seen.and_then(|seen| seen.revision.later(1));
        let is_next = |part: &&Part| {
            matches!(part.kind, PartKind::Pack { .. })
                && Some(part.first.revision) <= next
                && Some(part.last.revision) >= next
        };
        let unseen = base.parts.iter().find(is_next).map(|part| part.last.revision);
        Ok(RevisionAtTime {
            certain: seen,
            possible: perhaps.max(unseen.filter(|_| next.is_some())),
        })
    }
}

/// Finds the cluster's revision at `moment` from the ordered segments in `range`. Segments written
/// with a base backup have only estimated times, so captured segments in `log` refine the result.
///
/// # Errors
/// Fails if a segment that may contain that time cannot be read.
fn resolve_time(
    archive: &Archive,
    (range, log): (&[SegmentEntry], &[SegmentEntry]),
    moment: Moment,
) -> Result<RevisionAtTime, Error> {
    let known = newest_at(archive, range, moment)?;
    let Some(perhaps) = known.possible else { return Ok(known) };
    let revision = |known: &RevisionAtTime| known.certain.map(|seen| seen.revision);
    let is_followed = |it: &&SegmentEntry| {
        it.epoch != Epoch::NONE
            && !it.is_empty()
            && it.first <= perhaps
            && Some(it.last) > revision(&known)
    };
    let mut followed: Vec<_> = log.iter().filter(is_followed).cloned().collect();
    followed.sort_by_key(|segment| (segment.epoch, segment.first, segment.last));
    let mut best = known;
    // Evaluate each epoch separately: a writer on a stalled member records late times for revisions
    // that the next writer saw promptly.
    for turn in followed.chunk_by(|one, next| one.epoch == next.epoch) {
        let found = match newest_at(archive, turn, moment) {
            Err(error) if error.is_corrupt_or_missing() => continue,
            found => found?,
        };
        if revision(&found) > revision(&best) {
            // Revisions after this epoch's last segment remain as uncertain as before.
            let is_at_end = revision(&found) == turn.iter().map(|segment| segment.last).max();
            best =
                if is_at_end { RevisionAtTime::new(found.certain, known.possible) } else { found };
        }
    }
    Ok(best)
}

/// Finds the cluster's revision at `moment` from segments given in revision order.
///
/// # Errors
/// Fails if a segment that may contain that time cannot be read.
fn newest_at(
    archive: &Archive,
    segments: &[SegmentEntry],
    moment: Moment,
) -> Result<RevisionAtTime, Error> {
    // A header's time is at or after the time of the segment's last revision.
    let is_wrong = |header: &Header| is_in_future(header.facts.state_at);
    let is_later = |header: &Result<Header, Error>| {
        header.as_ref().is_ok_and(|header| header.facts.state_at > moment && !is_wrong(header))
    };
    let mut before = headers(archive, segments);
    let after = before.split_off(before.iter().position(is_later).unwrap_or(before.len()));
    // An unreadable segment may contain the moment, unless a later segment also precedes the
    // moment.
    let readable = before.iter().rposition(Result::is_ok).map_or(0, |last| last + 1);
    before.drain(readable..).find_map(Result::err).map_or(Ok(()), Err)?;
    let before: Vec<_> = before.into_iter().filter_map(Result::ok).collect();
    let dated: Vec<_> = before.iter().filter(|header| !is_wrong(header)).collect();
    let ended = last_monotonic_index(dated.iter().map(|header| header.facts.state_at));
    let ended = ended.and_then(|place| dated.get(place)).map(|header| end_of(header));
    // A later segment that precedes the moment means that the clocks disagree.
    let mut told =
        after.iter().filter(|header| !is_later(header)).filter_map(|it| it.as_ref().ok());
    let told = told.next_back().or(before.last()).map(|header| header.facts.last);
    let Some(segment) = segments.get(segments.len() - after.len()) else {
        return Ok(RevisionAtTime::new(ended, told));
    };
    let meta = IndexedObject::open(archive, &segment.name, segment.bytes)?.segment_meta()?;
    let RevisionAtTime { certain: within, possible: perhaps } = meta.times.newest_at(moment);
    let goes_on = |within: &RevisionTime| {
        ended.is_none_or(|it: RevisionTime| it.revision <= within.revision && it.at <= within.at)
    };
    let seen = within.filter(goes_on).or(ended);
    let next = seen.map_or(Some(segment.first), |seen| seen.revision.later(1));
    let unseen = next.and_then(|next| meta.unobserved_range_end(next));
    let within = within.map(|within| within.revision);
    Ok(RevisionAtTime::new(seen, told.max(perhaps).max(unseen).max(within)))
}
