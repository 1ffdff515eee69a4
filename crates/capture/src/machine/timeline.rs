//! Requires new base backups, and treats snapshots as stale, when the watch may not continue their
//! timeline.

use super::Machine;
use super::continuity::Tail;
use super::events::{Action, EventTime, SNAPSHOT_RETRY};
use crate::status::Notice;
use rekindle_archive::{Error, WatchedPeriod};
use rekindle_etcd::Revision;
use std::time::Duration;

impl Machine {
    /// Whether `revision` is part of the current gapless run of received revisions, so that later
    /// changes continue from it.
    pub(super) fn is_in_run(&self, revision: Revision) -> bool {
        self.continuity.run_start.is_some_and(|run| run <= revision)
            && Some(revision) <= self.head()
    }

    /// Starts the watched period when a verified watch is up to date for the first time.
    pub(super) fn start_watched_period(&mut self, now: EventTime) {
        let is_caught_up = self.lag.caught_up_at.is_some_and(|at| at.elapsed == now.elapsed);
        if self.lag.watched_since.is_none() && is_caught_up && self.is_watch_verified() {
            self.lag.watched_since = self.head().map(|head| (now.wall, head));
        }
    }

    /// Returns the period in which this host has watched the cluster's current history.
    pub fn watched_period(&self) -> Option<WatchedPeriod> {
        let ((since, revision), until) = self.lag.watched_since.zip(self.lag.caught_up_at)?;
        let cluster = self.buffer.witness.cluster;
        Some(WatchedPeriod { cluster, revision, since, until: until.wall })
    }

    /// Handles a member whose data differs from the revisions received earlier. Its disk may be
    /// faulty, so a second member must confirm the difference.
    pub(super) fn on_mismatch(&mut self, at: Revision, now: EventTime) -> Result<(), Error> {
        if self.continuity.tail.as_mut().is_none_or(Tail::record_mismatch) {
            return self.leave_timeline(at, now);
        }
        self.switch_member(now);
        Ok(())
    }

    /// Ends the current timeline and discards all state about it.
    pub(super) fn leave_timeline(&mut self, at: Revision, now: EventTime) -> Result<(), Error> {
        // Changes already received are still valid restore points.
        self.cut(now)?;
        self.actions.push_back(Action::Notify(Notice::Diverged { at }));
        self.end_watch(Duration::ZERO);
        self.actions.push_back(Action::ClearJournal);
        // The new timeline cannot be restored until it has a base backup.
        self.bases.next_snapshot = self.bases.next_snapshot.min(now.elapsed + SNAPSHOT_RETRY);
        self.buffer.leave_timeline();
        self.bases.job.iter_mut().for_each(|job| job.waiting.clear());
        self.distrust(None);
        // The old journal is uploaded separately.
        for archive in &mut self.archives {
            (archive.log.is_old_timeline, archive.log.backlog) = (true, None);
        }
        self.restart_from_newest();
        Ok(())
    }

    /// Requires a new base backup in every archive, because its timeline may not be the watched
    /// one. Journal entries up to `until` still belong to the archives' timelines.
    pub(super) fn distrust(&mut self, until: Option<Revision>) {
        self.continuity.initial_journal = None;
        self.lag.watched_since = None;
        self.actions.push_back(Action::UnmarkAll);
        for archive in &mut self.archives {
            let is_fed =
                archive.log.is_trusted && !archive.log.has_hole && archive.log.end.is_some();
            let backlog = if is_fed { until } else { archive.log.backlog };
            archive.log.backlog = backlog.filter(|until| archive.log.end < Some(*until));
            archive.distrust();
            // A base backup in progress is finished, but confirms nothing.
            archive.base.running.iter_mut().for_each(|running| running.is_stale = true);
        }
        self.bases.job.iter_mut().for_each(|job| job.is_stale = true);
    }

    /// Requires a new base backup in archives that are ahead of `last`, where a new watch resumes,
    /// and treats such snapshots as stale. There is no evidence that the watch continues them.
    pub(super) fn distrust_beyond(&mut self, last: Revision) {
        for (number, archive) in self.archives.iter_mut().enumerate() {
            if archive.log.is_trusted && archive.log.end.max(archive.base.newest) > Some(last) {
                archive.distrust();
                self.actions.push_back(Action::Unmark { archive: number });
            }
            let running = archive.base.running.iter_mut().filter(|running| running.revision > last);
            running.for_each(|running| running.is_stale = true);
        }
        let job = self.bases.job.iter_mut().filter(|job| job.revision > Some(last));
        job.for_each(|job| job.is_stale = true);
    }

    /// Makes the next watch start at the cluster's newest revision instead of the last known one.
    pub(super) fn restart_from_newest(&mut self) {
        self.continuity.discard_tail();
        self.lag.reset();
    }
}
