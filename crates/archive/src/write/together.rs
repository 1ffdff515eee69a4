//! Determines, without decrypting the log, whether this host captured the same history as the log's
//! writer.
//!
//! Two hosts captured the same history if members of one cluster reported the same revisions to
//! them at the same times, with equal record counts in between. A rolled-back cluster does not
//! reach the same revision again within seconds. The same holds if both saw the cluster reach a
//! revision together and stay there.

use super::Marks;
use crate::archive::Archive;
use crate::error::Error;
use crate::format::Facts;
use crate::format::header::Moment;
use crate::log::{Kept, LogRange, LogSource, LogView};
use crate::plan::cover::SegmentEntry;
use crate::tail::{self, Erased};
use std::cmp::Reverse;

/// Two hosts received a revision simultaneously if their clocks show times at most this many
/// milliseconds apart.
const TOGETHER: i64 = 2000;
/// The minimum time that the simultaneous observations must span, in milliseconds.
const APART: i64 = 2 * TOGETHER;
/// The maximum number of segments to compare, starting with the newest.
const LOOKED_AT: usize = 16;

impl Archive {
    /// Whether this host observed the end of a timeline's log at the same time as its writer, so
    /// that the journal continues that log.
    ///
    /// # Errors
    /// [`Error::Store`], [`Error::Journal`].
    pub fn has_seen(&self, log: &LogView) -> Result<bool, Error> {
        let erased = Erased::read(self)?;
        let stock = self.stock(std::iter::once(log.timeline))?;
        let mut segments = erased.living_log(&stock, log.timeline);
        segments.retain(|segment| !segment.is_redacted());
        let mut span = rested_until(self, &segments, log)?.map(|until| (until, until));
        segments.retain(|segment| !segment.is_empty());
        segments.sort_by_key(|segment| Reverse((segment.last, segment.first)));
        segments.truncate(LOOKED_AT);
        for (segment, header) in segments.iter().zip(tail::headers(self, &segments)) {
            let facts = match header {
                Ok(header) => header.facts,
                Err(Error::Store(fault)) => return Err(fault.into()),
                Err(_) => break,
            };
            let Some(pieces) = log.around(segment.first, segment.last) else { break };
            if !is_same(pieces, segment, &facts)? {
                return Ok(false);
            }
            let (first, last) = span.unwrap_or((facts.state, facts.state));
            let (first, last) = (first.min(facts.state), last.max(facts.state));
            if last.0.saturating_sub(first.0) >= APART {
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
fn rested_until(
    archive: &Archive,
    segments: &[SegmentEntry],
    log: &LogView,
) -> Result<Option<Moment>, Error> {
    let last = segments.iter().filter(|it| !it.is_empty()).map(|it| it.last).max();
    let Some((last, next)) = last.zip(last.and_then(|last| last.later(1))) else { return Ok(None) };
    let piece = log.around(next, next).and_then(<[Kept]>::first).or(log.next.as_ref());
    let went_on = piece.map_or(Ok(None), |piece| piece.seen(next))?;
    let until = tail::told_until(archive, segments, last);
    Ok(until.filter(|until| went_on.is_none_or(|at| until.0.saturating_sub(at.0) <= TOGETHER)))
}

/// Whether journal cuts match a segment in cluster ID, time and record count, judging by its
/// header.
fn is_same(pieces: &[Kept], segment: &SegmentEntry, facts: &Facts) -> Result<bool, Error> {
    let Some(last) = pieces.last() else { return Ok(false) };
    let Some(at) = last.seen(segment.last)? else { return Ok(false) };
    // The terms may differ: one host may have cut before an election, and the other after.
    let is_of_it = last.witness.cluster == facts.cluster;
    if !is_of_it || (at.0 - facts.state.0).abs() > TOGETHER {
        return Ok(false);
    }
    let sources = pieces.iter().cloned().map(LogSource::Kept).collect();
    let range = LogRange { first: segment.first, last: segment.last, sources };
    let mut rows = range.rows(Marks::random()?);
    while rows.next_row()?.is_some() {}
    Ok(rows.found().records == facts.records)
}
