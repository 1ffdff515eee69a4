//! Determines, without decrypting the log, whether this host captured the same history as the log's
//! writer.
//!
//! Two hosts captured the same history if members of one cluster reported the same revisions to
//! them at the same times, with equal record counts in between. A rolled-back cluster does not
//! reach the same revision again within seconds. The same holds if both saw the cluster reach a
//! revision together and stay there.

use crate::catalog::Archive;
use crate::error::Error;
use crate::format::ObjectFacts;
use crate::format::header::Moment;
use crate::log::digest_row::ValueHasher;
use crate::log::{JournalEntry, JournalView, LogSource, ReadableLogRange};
use crate::plan::cover::SegmentEntry;
use crate::read::log_tail::{self, ErasedObjects};
use std::cmp::Reverse;

/// Two hosts received a revision simultaneously if their clocks show times at most this many
/// milliseconds apart.
const SIMULTANEOUS_MS: i64 = 2000;
/// The minimum time that two hosts' simultaneous observations of revisions must span to show a
/// common history, in milliseconds.
const MIN_SPAN_MS: i64 = 2 * SIMULTANEOUS_MS;
/// The maximum number of segments to compare with this host's journal, starting with the newest.
const MAX_SEGMENTS_COMPARED: usize = 16;

impl Archive {
    /// Whether this host observed the end of a timeline's log at the same time as its writer, so
    /// that the journal continues that log.
    ///
    /// # Errors
    /// [`Error::Store`], [`Error::Journal`].
    pub fn has_observed_log_end(&self, log: &JournalView) -> Result<bool, Error> {
        let erased = ErasedObjects::read(self)?;
        let inventory = self.inventory(std::iter::once(log.timeline))?;
        let mut segments = erased.live_segments(&inventory, log.timeline);
        segments.retain(|segment| !segment.is_redacted());
        let mut span = idle_until(self, &segments, log)?.map(|until| (until, until));
        segments.retain(|segment| !segment.is_empty());
        segments.sort_by_key(|segment| Reverse((segment.last, segment.first)));
        segments.truncate(MAX_SEGMENTS_COMPARED);
        for (segment, header) in segments.iter().zip(log_tail::headers(self, &segments)) {
            let facts = match header {
                Ok(header) => header.facts,
                Err(Error::Store(error)) => return Err(error.into()),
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
