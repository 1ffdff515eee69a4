//! Whether whoever wrote the log and this host have followed the same cluster, where nobody here can read the log.
//!
//! Two who saw the same revisions at the same moments, with as many records between them, told by members of one cluster,
//! saw one history: a cluster that goes back does not come to the same revision again within seconds. So did two who saw it
//! come to one revision together and rest there.

use super::Marks;
use crate::archive::Archive;
use crate::error::Error;
use crate::format::Facts;
use crate::format::header::Moment;
use crate::log::{Kept, LogRange, LogSource, LogView};
use crate::plan::cover::SegmentEntry;
use crate::tail::{self, Erased};
use std::cmp::Reverse;

/// Two who are told of a revision at moments no further apart, in milliseconds and by clocks of their own, are told of it
/// together.
const TOGETHER: i64 = 2000;
/// So far must the first and the last of these moments lie apart.
const APART: i64 = 2 * TOGETHER;
/// So many segments are looked at, the newest first.
const LOOKED_AT: usize = 16;

impl Archive {
    /// Whether this host has seen together with its writers how the log of a timeline ends: what came here goes on from that.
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
                // What came before that, one of them may have been told later than the other, after a new start.
                return Ok(true);
            }
            span = Some((first, last));
        }
        Ok(false)
    }
}

/// Until when the cluster stayed at the last revision of these segments, unless this host saw it go on before that.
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

/// Whether the pieces of a journal have what a segment has, as far as its header says.
fn is_same(pieces: &[Kept], segment: &SegmentEntry, facts: &Facts) -> Result<bool, Error> {
    let Some(last) = pieces.last() else { return Ok(false) };
    let Some(at) = last.seen(segment.last)? else { return Ok(false) };
    // Their terms may differ: one of them may have cut before an election, and the other behind it.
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
