//! Decides whether a journal continues the present end of a timeline.
//!
//! A host may have returned to an earlier state, together with etcd. Its journal then reaches the
//! timeline's last revision again, with other changes. Equal revision numbers therefore show nothing,
//! and neither does the journal's link. One of these must hold:
//!
//! - The host has written the end itself, or has seen it in the timeline while it was the writer.
//! - The host observed the end together with its writer, and the last key versions are equal. Members of
//!   one cluster reported the same revisions to both at the same times, with equal record counts in
//!   between.
//!
//! Times can agree by chance, for example if a reverted host has a slow clock. A capture without the
//! private key therefore never relies on them, and takes a base backup instead.

use super::branch::Comparison;
use super::digest_row::ValueHasher;
use super::{JournalEntry, JournalView, LogEnd, LogSource, ReadableLogRange, WatchedPeriod};
use crate::catalog::Archive;
use crate::error::Error;
use crate::format::ObjectFacts;
use crate::format::header::Moment;
use crate::plan::cover::SegmentEntry;
use crate::read::log_tail::{self, ErasedObjects};
use rekindle_etcd::Revision;
use std::cmp::{Ordering, Reverse};

/// Two hosts received a revision simultaneously if their clocks show times at most this many
/// milliseconds apart.
pub(super) const SIMULTANEOUS_MS: i64 = 2000;
/// The minimum time that two hosts' simultaneous observations of revisions must span to show a
/// common history, in milliseconds.
const MIN_SPAN_MS: i64 = 2 * SIMULTANEOUS_MS;
/// The maximum number of segments to compare with this host's journal, starting with the newest.
const MAX_SEGMENTS_COMPARED: usize = 16;

impl JournalView {
    /// The last revision that is known to continue `end`, judging by the journal alone.
    /// [`Revision::MAX`] includes all future revisions.
    ///
    /// If a later base backup may have another history, only the changes that were received before
    /// it count. They fill the change log up to that base backup.
    pub fn continues_until(&self, end: &LogEnd) -> Option<Revision> {
        let link = self.link.writer_of(end.timeline);
        let common = link.and_then(|link| link.common);
        let has_log = end.last_segment.is_some_and(|(last, at)| {
            let is_source = |entry: &JournalEntry| (entry.last, entry.state_at) == (last, at);
            Some(last) <= common || self.entry_containing(last).is_some_and(is_source)
        });
        let until = if !end.is_base_backup() {
            has_log.then_some(Revision::MAX)
        } else if Some(end.base) <= common {
            Some(Revision::MAX)
        } else {
            let earlier = self.entries.iter().take_while(|entry| {
                has_log && entry.last <= end.base && entry.state_at <= end.base_at
            });
            earlier.last().map(|entry| entry.last)
        };
        until.min(Some(link.and_then(|link| link.until).unwrap_or(Revision::MAX)))
    }

    /// Whether the journal was at the revision of the newest base backup when that was taken.
    fn was_at_base(&self, end: &LogEnd) -> bool {
        // A capture that catches up after the base backup has not seen the cluster at that time.
        let is_late = self.entry_containing(end.base).map(|it| it.was_received_late(end.base));
        let delay = if matches!(is_late, Some(Ok(false))) { SIMULTANEOUS_MS } else { 0 };
        let latest = end.base_at.0.saturating_add(delay);
        matches!(self.received_at(end.base), Ok(Some(reached)) if reached.0 <= latest)
            && !self.had_passed(end.base, end.base_at)
    }

    /// Whether the journal had seen a later election than the timeline before it reached `end`. An
    /// etcd that starts from an earlier disk holds an election.
    fn has_later_term(&self, end: &LogEnd) -> bool {
        // The host may have flushed the entry with the end's revision after a later election.
        let earlier = self.entries.iter().rfind(|entry| entry.last < end.last);
        end.term.is_known() && earlier.is_some_and(|entry| entry.source.term > end.term)
    }

    /// Whether the journal had a later revision than `revision` clearly before `at`.
    pub(super) fn had_passed(&self, revision: Revision, at: Moment) -> bool {
        let left = revision.later(1).map_or(Ok(None), |next| self.received_at(next));
        !left.is_ok_and(|left| left.is_none_or(|it| it.0 >= at.0.saturating_sub(SIMULTANEOUS_MS)))
    }
}

impl Archive {
    /// Whether this host observed the present end of a timeline at the same time as its writer, so
    /// that the journal continues it. `unlock` adds the private key, without which times show nothing.
    pub fn has_observed_log_end(
        &self,
        log: &JournalView,
        unlock: &dyn Fn(Self) -> Self,
    ) -> Result<bool, Error> {
        let listing = self.list()?;
        let Some(end) = self.timeline_end(&listing, log.timeline)? else { return Ok(false) };
        if !self.has_observed_end(log, &end)? {
            return Ok(false);
        }
        let archive = &unlock(self.clone());
        let comparison = Comparison { archive, listing: &listing, run: log };
        Ok(comparison.is_same_at(end.last)?.unwrap_or(archive.can_decrypt()))
    }

    /// Whether this host observed `end` at the same time as its writer.
    pub(super) fn has_observed_end(&self, log: &JournalView, end: &LogEnd) -> Result<bool, Error> {
        if log.has_later_term(end) {
            return Ok(false);
        }
        let erased = ErasedObjects::read_to_continue(self)?;
        let inventory = self.inventory(std::iter::once(log.timeline))?;
        let mut segments = erased.live_segments(&inventory, log.timeline);
        segments.retain(|segment| !segment.is_redacted());
        if let Some(watched) = log.watched
            && was_written_while_watching(self, &segments, log, watched)?
        {
            return Ok(true);
        }
        if end.is_base_backup() {
            let was_at_base = log.was_at_base(end);
            // The journal of an earlier history may have had the same revision.
            if !was_at_base || log.link.names(end.timeline) {
                return Ok(was_at_base);
            }
        }
        let mut span = idle_until(self, &segments, log)?.map(|until| (until, until));
        segments.retain(|segment| !segment.is_empty());
        segments.sort_by_key(|segment| Reverse((segment.last, segment.first)));
        segments.truncate(MAX_SEGMENTS_COMPARED);
        for (segment, header) in segments.iter().zip(log_tail::headers(self, &segments)) {
            let facts = match header {
                Ok(header) => header.facts,
                Err(Error::Store(error)) if !error.is_cold() => return Err(error.into()),
                Err(_) => break,
            };
            let Some(pieces) = log.entries_covering(segment.first, segment.last) else { break };
            if !matches_segment(pieces, segment, &facts)? {
                return Ok(false);
            }
            let (first, last) = span.unwrap_or((facts.state_at, facts.state_at));
            let (first, last) = (first.min(facts.state_at), last.max(facts.state_at));
            if last.0.saturating_sub(first.0) >= MIN_SPAN_MS {
                // Do not compare earlier segments: after a restart, one host may have received them
                // later than the other.
                return Ok(true);
            }
            span = Some((first, last));
        }
        Ok(false)
    }
}

/// Whether a segment, heartbeat or base backup at the end of the timeline has a time clearly within
/// the watched period, and the revision that this host saw at that time.
fn was_written_while_watching(
    archive: &Archive,
    segments: &[SegmentEntry],
    log: &JournalView,
    watched: WatchedPeriod,
) -> Result<bool, Error> {
    let bases = archive.read_base_headers(archive.highest_bases(log.timeline)?)?.bases;
    let bases = bases.into_iter().map(|base| base.header.facts);
    let last = segments.iter().map(|segment| segment.last).chain(bases.clone().map(|it| it.last));
    let Some(last) = last.max() else { return Ok(false) };
    let at_end: Vec<_> = segments.iter().filter(|segment| segment.last == last).cloned().collect();
    let headers = log_tail::headers(archive, &at_end).into_iter().filter_map(Result::ok);
    let reached = match last.cmp(&watched.revision) {
        Ordering::Less => None,
        Ordering::Equal => Some(watched.since),
        Ordering::Greater => log.received_at(last)?,
    };
    let Some(reached) = reached else { return Ok(false) };
    let left = last.later(1).map_or(Ok(None), |next| log.received_at(next))?;
    let earliest =
        reached.0.saturating_sub(SIMULTANEOUS_MS).max(watched.since.0.saturating_add(MIN_SPAN_MS));
    let latest = left.unwrap_or(watched.until).0.saturating_add(SIMULTANEOUS_MS);
    Ok(headers.map(|header| header.facts).chain(bases).any(|facts| {
        (facts.cluster, facts.last) == (watched.cluster, last)
            && (earliest..=latest).contains(&facts.state_at.0)
    }))
}

/// The time until which the cluster stayed at the last revision of these segments. `None` if this
/// host saw a later revision before that time.
fn idle_until(
    archive: &Archive,
    segments: &[SegmentEntry],
    log: &JournalView,
) -> Result<Option<Moment>, Error> {
    let last = segments.iter().filter(|it| !it.is_empty()).map(|it| it.last).max();
    let Some((last, next)) = last.zip(last.and_then(|last| last.later(1))) else { return Ok(None) };
    let piece =
        log.entries_covering(next, next).and_then(<[JournalEntry]>::first).or(log.next.as_ref());
    let went_on = piece.map_or(Ok(None), |piece| piece.received_at(next))?;
    let until = log_tail::last_current_time(archive, segments, last);
    Ok(until
        .filter(|until| went_on.is_none_or(|at| until.0.saturating_sub(at.0) <= SIMULTANEOUS_MS)))
}

/// Whether journal entries match a segment in cluster ID, time and record count, judging by its
/// header.
fn matches_segment(
    pieces: &[JournalEntry],
    segment: &SegmentEntry,
    facts: &ObjectFacts,
) -> Result<bool, Error> {
    let Some(last) = pieces.last() else { return Ok(false) };
    let Some(at) = last.received_at(segment.last)? else { return Ok(false) };
    // The terms may differ: one host may have flushed before an election, and the other after.
    let is_of_it = last.source.cluster == facts.cluster;
    if !is_of_it || (at.0 - facts.state_at.0).abs() > SIMULTANEOUS_MS {
        return Ok(false);
    }
    let sources = pieces.iter().cloned().map(LogSource::Journal).collect();
    let range = ReadableLogRange { first: segment.first, last: segment.last, sources };
    let mut rows = range.into_rows(ValueHasher::random()?);
    while rows.next_row()?.is_some() {}
    Ok(rows.summary().records == facts.records)
}
