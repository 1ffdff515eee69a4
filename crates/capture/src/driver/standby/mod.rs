//! Decides when a standby takes over, with as few storage requests as possible.
//!
//! A standby watches the cluster itself, so it knows what the writer owes the archive: each change
//! within the takeover timeout, and a heartbeat or base backup when one is due. It lists the archive
//! only when something is overdue, and takes over if the writer has written nothing since the last
//! listing. In between, it only reads the name of the next claim, which a clean stop or another
//! standby creates.

use crate::machine::events::{CaptureSettings, EventTime};
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Archive, Claim, Epoch, Error, WriterActivity};
use rekindle_etcd::{ClusterId, Revision};
use std::collections::VecDeque;
use std::time::Duration;

/// Maximum interval between checks for a released claim. A shorter flush interval applies instead.
const CLAIM_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The cluster's state, as this host's watch shows it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Observed {
    /// The ID of the watched cluster.
    pub cluster: Option<ClusterId>,
    /// The last revision received.
    pub head: Option<Revision>,
    /// Whether the watch is running. If not, the cluster may be down, which also silences the writer.
    pub is_watching: bool,
    /// The latest reason for an immediate base backup.
    pub base_demand: Option<BaseDemand>,
}

/// A reason for an immediate base backup, which the writer normally has too.
#[derive(Clone, Copy, Debug)]
pub(super) struct BaseDemand {
    /// The time at which this host learned the reason.
    at: Moment,
    /// The earliest time at which the writer can have learned the reason.
    earliest: Moment,
}

impl BaseDemand {
    /// The user requested a base backup. Agents signal their captures at about the same time.
    pub(super) fn signalled(at: Moment) -> Self {
        Self { at, earliest: Moment(at.0.saturating_sub(2000)) }
    }

    /// Users or roles have changed. Each host polls them every 10 seconds.
    pub(super) fn auth_changed(at: Moment) -> Self {
        Self { at, earliest: Moment(at.0.saturating_sub(12_000)) }
    }
}

/// One host's view of the writer of a timeline.
pub(super) struct Standby {
    settings: CaptureSettings,
    activity: WriterActivity,
    /// The highest revision that the timeline is known to have.
    archived: Revision,
    /// Revisions after `archived` that the watch has reached, each with the time when it did.
    unarchived: VecDeque<(Duration, Revision)>,
    /// The time since which the cluster has appeared to have left the timeline.
    diverged_since: Option<Duration>,
    /// The time since which the watch has been running.
    watching_since: Option<Duration>,
    /// The latest time at which the writer is known to have been alive.
    alive_at: Moment,
    /// Whether something was still overdue after the last listing.
    was_overdue: bool,
    /// Earliest time for the next listing, and therefore for a takeover.
    next_listing: Duration,
    next_claim_check: Duration,
}

impl Standby {
    /// Starts from a first observation of a timeline that ends at revision `end`.
    pub(super) fn new(settings: CaptureSettings, activity: WriterActivity, end: Revision) -> Self {
        Self {
            settings,
            archived: activity.last.max(end),
            alive_at: activity.written_at,
            activity,
            unarchived: VecDeque::new(),
            diverged_since: None,
            watching_since: None,
            was_overdue: false,
            next_listing: Duration::ZERO,
            next_claim_check: settings.flush_interval.min(CLAIM_CHECK_INTERVAL),
        }
    }

    /// Returns the newest known claim.
    pub(super) fn claim(&self) -> Option<&Claim> {
        self.activity.claim.as_ref()
    }

    /// The highest revision that was seen in the timeline, unless the cluster appears to have left it.
    pub(super) fn archived(&self) -> Option<Revision> {
        self.diverged_since.is_none().then_some(self.archived)
    }

    /// Makes the requests that are due. Returns the epoch of the newest claim if this host should
    /// take over from it. `has_ended` means that the cluster is known to have left the timeline.
    pub(super) fn poll(
        &mut self,
        archive: &Archive,
        observed: Observed,
        has_ended: bool,
        now: EventTime,
    ) -> Result<Option<Epoch>, Error> {
        self.observe(observed, has_ended, now);
        if now.elapsed >= self.next_claim_check {
            self.next_claim_check =
                now.elapsed + self.settings.flush_interval.min(CLAIM_CHECK_INTERVAL);
            if archive.has_claim_ended(&self.activity)? {
                self.update(archive.activity_since(&self.activity)?, now);
            }
        }
        self.was_overdue &= self.is_overdue(observed, now);
        let is_due = now.elapsed >= self.next_listing && self.is_overdue(observed, now);
        let has_failed = is_due && !self.is_writer_alive(archive, observed, now)?;
        let is_vacant = self.claim().is_none_or(|claim| claim.is_released);
        Ok((has_failed || is_vacant).then(|| self.activity.epoch()))
    }

    fn observe(&mut self, observed: Observed, has_ended: bool, now: EventTime) {
        let known = self.unarchived.back().map_or(self.archived, |(_, revision)| *revision);
        self.unarchived
            .extend(observed.head.filter(|head| *head > known).map(|it| (now.elapsed, it)));
        let is_behind = observed.head.is_some_and(|head| head < self.archived);
        let since =
            |start: Option<Duration>, holds: bool| start.or(Some(now.elapsed)).filter(|_| holds);
        self.diverged_since =
            since(self.diverged_since, has_ended || observed.is_watching && is_behind);
        self.watching_since = since(self.watching_since, observed.is_watching);
        // The writer's clock may be ahead.
        self.alive_at = self.alive_at.min(now.wall);
    }

    fn update(&mut self, activity: WriterActivity, now: EventTime) {
        if activity.claim != self.activity.claim {
            // A new writer gets as much time as its predecessor had.
            self.next_listing = now.elapsed + self.settings.takeover_timeout();
        }
        if activity.written_at != self.activity.written_at {
            self.alive_at = self.alive_at.max(activity.written_at.min(now.wall));
        }
        self.archived = self.archived.max(activity.last);
        self.unarchived.retain(|(_, revision)| *revision > self.archived);
        self.activity = activity;
    }

    /// Lists the archive, and returns whether the writer has caught up or written anything.
    fn is_writer_alive(
        &mut self,
        archive: &Archive,
        observed: Observed,
        now: EventTime,
    ) -> Result<bool, Error> {
        let (before, is_idle) = (self.activity.clone(), self.unarchived.is_empty());
        self.update(archive.log_activity_since(&before)?, now);
        let has_old_base = self.next_base().is_some_and(|(due, _)| due <= self.alive_at);
        if self.is_overdue(observed, now) || is_idle && has_old_base {
            self.update(archive.activity_since(&self.activity)?, now);
        }
        let has_new_marker = self.activity.markers.iter().any(|it| !before.markers.contains(it));
        if has_new_marker && self.was_overdue {
            self.alive_at = now.wall;
        }
        // What was found may be the last write before a failure, so list again soon. A writer that
        // is known to be behind, or that waits for a base backup, writes once in a flush interval.
        let timeout = self.settings.takeover_timeout();
        let pause = if has_new_marker || self.was_overdue { timeout / 2 } else { timeout / 8 };
        self.was_overdue = self.is_overdue(observed, now);
        if self.was_overdue {
            self.next_listing = self.next_listing.max(now.elapsed + pause);
        }
        Ok(!self.was_overdue || self.activity != before)
    }

    /// Whether the writer should have written something that the archive is not known to have.
    fn is_overdue(&self, observed: Observed, now: EventTime) -> bool {
        let timeout = self.settings.takeover_timeout();
        // An eighth of the timeout is left for a second listing.
        let is_old = |since: Duration| now.elapsed >= since + timeout - timeout / 8;
        let oldest_change = self.unarchived.front().map(|(since, _)| *since);
        if oldest_change.into_iter().chain(self.diverged_since).any(is_old) {
            return true;
        }
        let heartbeat = Some(later(self.alive_at, self.settings.heartbeat_interval()));
        let base = self.next_base().filter(|(due, _)| self.alive_at < *due).map(|(_, due)| due);
        let base_end = self.activity.base.map(|(_, ended_at)| ended_at);
        let demand = observed
            .base_demand
            .filter(|demand| self.alive_at < demand.at && base_end < Some(demand.earliest));
        let mut due = [heartbeat, base, demand.map(|demand| demand.at)].into_iter().flatten();
        self.watching_since.is_some_and(is_old) && due.any(|due| now.wall >= later(due, timeout))
    }

    /// Returns the earliest and the latest time at which the writer's next base backup is due. A
    /// writer counts from the end of its own base backup, and from the start of any other.
    fn next_base(&self) -> Option<(Moment, Moment)> {
        let (started_at, ended_at) = self.activity.base?;
        let interval = self.settings.base_interval;
        Some((later(started_at, interval), later(ended_at, interval)))
    }
}

fn later(at: Moment, by: Duration) -> Moment {
    Moment(at.0.saturating_add(i64::try_from(by.as_millis()).unwrap_or(i64::MAX)))
}

#[cfg(test)]
mod tests;
