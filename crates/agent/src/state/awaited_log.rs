//! Waits for a change log that a listing found behind the newest base backup.
//!
//! `init` and `save` write a base backup while the latest changes are still in the writer's journal.
//! A listing from that moment does not show whether those changes will reach the archive.

use super::ClusterState;
use super::restore_points::ArchivePoints;
use jiff::Timestamp;
use std::time::Duration;

/// Time that an upload of the change log may take, in addition to two flush intervals.
const UPLOAD_DELAY: Duration = Duration::from_secs(10);

/// The base backup that the change log had not reached in a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AwaitedLog {
    /// Revision of the base backup.
    revision: i64,
    /// Time until which the revisions before the base backup do not count as a gap.
    deadline: Option<Timestamp>,
}

/// The progress of continuous backup when a listing started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogProgress {
    at: Timestamp,
    /// The last revision in the archive. On a standby, it may be that of a base backup.
    stored: Option<i64>,
    /// The last revision that this host has written.
    written: Option<i64>,
    /// Time after which the writer must have uploaded a change.
    delay: Duration,
}

impl LogProgress {
    /// Removes the gaps from `points` that the change log may still fill. Returns `None` if the
    /// listing is conclusive.
    pub(crate) fn await_log(self, points: &mut ArchivePoints) -> Option<AwaitedLog> {
        let base = *points.bases.last()?;
        let end = points.spans.last().map_or(points.bases.first()?.revision, |span| span.last);
        if end >= base.revision || self.stored > Some(base.revision) {
            return None;
        }
        let deadline = base.at.checked_add(self.delay).ok();
        let deadline = deadline.filter(|at| self.at < *at && self.written < Some(base.revision));
        if deadline.is_some() {
            points.gaps.retain(|gap| gap.first <= end || gap.last >= base.revision);
        }
        Some(AwaitedLog { revision: base.revision, deadline })
    }
}

impl ClusterState {
    /// The progress of continuous backup into an archive. `None` without continuous backup.
    pub(crate) fn log_progress(&self, place: &str, now: Timestamp) -> Option<LogProgress> {
        let archive = self.archives.get(place)?;
        let flush_interval = self.cluster.as_ref()?.capture.flush_interval.0;
        Some(LogProgress {
            at: now,
            stored: archive.stored_revision,
            written: archive.status.written.filter(|_| !archive.status.stands_by),
            delay: flush_interval.saturating_mul(2).saturating_add(UPLOAD_DELAY),
        })
    }

    /// Whether a new listing would show what has become of the awaited change log.
    pub(crate) fn is_log_wait_over(&self, place: &str, now: Timestamp) -> bool {
        let Some(awaited) = self.listings.get(place).and_then(|it| it.awaited_log) else {
            return false;
        };
        let stored = self.archives.get(place).and_then(|archive| archive.stored_revision);
        stored > Some(awaited.revision) || awaited.deadline.is_some_and(|at| at <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::restore_points::{BasePoint, GapPeriod, Span};

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    /// Lists an archive whose change log ends at revision 10, and whose newest base backup has
    /// revisions 40 to 50. Returns the number of gaps, and whether another listing will follow.
    fn list(second: i64, stored: i64, written: Option<i64>) -> (usize, bool) {
        let base = |second, revision| BasePoint {
            id: 0,
            at: at(second),
            revision,
            size: 0,
            new_bytes: 0,
            erased: false,
        };
        let mut points = ArchivePoints {
            bases: vec![base(0, 2), base(100, 50)].into(),
            spans: vec![Span { from: at(0), to: at(95), first: 2, last: 10 }],
            gaps: vec![GapPeriod { from: at(95), to: at(100), first: 11, last: 39 }],
            ..ArchivePoints::default()
        };
        let delay = Duration::from_secs(20);
        let progress = LogProgress { at: at(second), stored: Some(stored), written, delay };
        let awaited = progress.await_log(&mut points);
        (points.gaps.len(), awaited.is_some())
    }

    #[test]
    fn changes_that_the_writer_may_still_upload_are_no_gap() {
        assert_eq!(list(101, 10, Some(10)), (0, true));
        // A standby starts at the revision of the newest base backup.
        assert_eq!(list(101, 50, None), (0, true));
        assert_eq!(list(120, 50, None), (1, true));
        assert_eq!(list(101, 50, Some(50)), (1, true));
        assert_eq!(list(101, 51, None), (1, false));
    }
}
