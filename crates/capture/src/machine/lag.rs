//! Tracks how far the watch is behind, and whether revisions arrive as they are written.

use super::events::EventTime;
use super::timeouts::STALL_THRESHOLD;
use rekindle_archive::format::header::Moment;
use rekindle_etcd::Revision;
use std::time::Duration;

/// The position of the watch relative to its member and the cluster.
#[derive(Debug, Default)]
pub(super) struct Lag {
    /// A revision that a member has reported but the watch has not delivered yet, and when it was
    /// seen.
    pub member_revision: Option<(Revision, Duration)>,
    /// A committed revision from a linearizable read, and the time of the read. The entry is kept
    /// until the watch reaches the revision.
    pub committed: Option<(Revision, Duration)>,
    /// The last time at which the watch was known to be up to date.
    pub caught_up_at: Option<EventTime>,
    /// The first time at which the watch was up to date, and its revision then. Cleared when the
    /// watch is not known to continue the earlier ones.
    pub watched_since: Option<(Moment, Revision)>,
    /// The cluster's revision when the watch started. Revisions up to it were not observed live.
    pub live_after: Option<Revision>,
    /// Events received before this time may have been delayed by a stall, so their arrival time is
    /// not their write time.
    delayed_until: Duration,
}

impl Lag {
    /// Records that the member is at revision `newest` while the watch is at `head`.
    pub(super) fn observe_member(&mut self, newest: Revision, head: Revision, now: EventTime) {
        if self.member_revision.is_none_or(|(ahead, _)| ahead <= head) {
            self.member_revision = (newest > head).then_some((newest, now.elapsed));
        }
        if newest <= head {
            self.caught_up_at = Some(now);
        }
    }

    /// Records the cluster's committed revision, unless the watch has yet to reach the previous
    /// one.
    pub(super) fn observe_committed(
        &mut self,
        revision: Revision,
        head: Option<Revision>,
        now: EventTime,
    ) {
        if self.committed.is_none_or(|(before, _)| Some(before) <= head) {
            self.committed = Some((revision, now.elapsed));
        }
    }

    pub(super) fn record_stall(&mut self, now: EventTime) {
        self.delayed_until = now.elapsed + STALL_THRESHOLD;
    }

    /// Whether `revision`, which arrives now, may have been written much earlier.
    pub(super) fn is_delayed(&self, revision: Revision, now: EventTime) -> bool {
        // A member whose disk stalls still answers, with its old revision.
        let is_late = self.committed.is_some_and(|(committed, at)| {
            revision <= committed && now.elapsed >= at + STALL_THRESHOLD
        });
        Some(revision) <= self.live_after || now.elapsed < self.delayed_until || is_late
    }

    /// Returns the number of revisions by which `head` lags behind the member.
    pub(super) fn revisions_after(&self, head: Revision) -> i64 {
        self.member_revision.map_or(0, |(newest, _)| newest.get().saturating_sub(head.get()).max(0))
    }

    /// Discards the revisions that the watch was expected to reach.
    pub(super) fn reset(&mut self) {
        (self.member_revision, self.committed, self.caught_up_at) = (None, None, None);
        self.watched_since = None;
    }
}
