//! Withdraws trust from archives and snapshots when the watch may not continue their timeline.

use super::Machine;
use super::continuity::{RecentDigests, Tail};
use super::events::{Action, EventTime, SNAPSHOT_RETRY};
use crate::status::Notice;
use rekindle_archive::Error;
use rekindle_etcd::Revision;
use std::time::Duration;

impl Machine {
    /// Whether `revision` is part of the current gapless run, so that later changes continue from
    /// it.
    pub(super) fn is_in_run(&self, revision: Revision) -> bool {
        self.run_start.is_some_and(|run| run <= revision) && Some(revision) <= self.head()
    }

    /// Handles a member whose data differs from the record. Its disk may be faulty, so a second
    /// member must confirm the difference.
    pub(super) fn on_mismatch(&mut self, at: Revision, now: EventTime) -> Result<(), Error> {
        if self.tail.as_mut().is_none_or(Tail::record_mismatch) {
            return self.leave_timeline(at, now);
        }
        self.switch_member(now);
        Ok(())
    }

    /// Ends the current timeline and discards all state about it.
    pub(super) fn leave_timeline(&mut self, at: Revision, now: EventTime) -> Result<(), Error> {
        // Changes already received are still valid restore points.
        self.cut(now)?;
        let until = self.journal_end;
        self.actions.push_back(Action::Notify(Notice::Diverged { at }));
        self.end_watch(Duration::ZERO);
        self.actions.push_back(Action::ClearJournal);
        // The new timeline cannot be restored until it has a base backup.
        self.next_snapshot = self.next_snapshot.min(now.elapsed + SNAPSHOT_RETRY);
        (self.last_journaled, self.journal_end, self.builder, self.buffered_since) =
            (None, None, None, None);
        // These belong to the timeline that ended.
        self.auth = None;
        self.compactions.clear();
        self.snapshot_job.iter_mut().for_each(|job| job.waiting.clear());
        self.distrust(until);
        self.archives.iter_mut().for_each(|it| it.is_old_timeline = true);
        self.restart_from_newest();
        Ok(())
    }

    /// Marks a snapshot as stale if the watch ended while it was in progress, because it may belong
    /// to another timeline. Its base backup is still written, and another must follow. For a
    /// cluster whose watches never last, these are the only backups.
    pub(super) fn mark_snapshot_stale(&mut self) {
        if let Some(job) =
            self.snapshot_job.as_mut().filter(|job| job.responses_needed > 0 && !job.is_stale)
        {
            job.is_stale = true;
        }
    }

    /// Requires a new base backup in every archive, because its timeline may not be the watched
    /// one. Journal pieces up to `until` still belong to the archives' timelines.
    pub(super) fn distrust(&mut self, until: Option<Revision>) {
        self.initial_journal = None;
        self.actions.push_back(Action::UnmarkAll);
        for archive in &mut self.archives {
            let is_fed = archive.is_trusted && !archive.has_hole && archive.end.is_some();
            let backlog = if is_fed { until } else { archive.backlog };
            archive.backlog = backlog.filter(|until| archive.end < Some(*until));
            (archive.needs_base, archive.is_trusted, archive.base) = (true, false, None);
            // A base backup in progress is finished, but confirms nothing.
            archive.running_base.iter_mut().for_each(|making| making.is_stale = true);
        }
        self.snapshot_job.iter_mut().for_each(|job| job.is_stale = true);
    }

    /// Distrusts archives and snapshots that are ahead of `last`, where a new watch resumes. There
    /// is no evidence that the watch continues them.
    pub(super) fn distrust_beyond(&mut self, last: Revision) {
        for (number, archive) in self.archives.iter_mut().enumerate() {
            if archive.is_trusted && archive.end.max(archive.base) > Some(last) {
                (archive.needs_base, archive.is_trusted, archive.base) = (true, false, None);
                self.actions.push_back(Action::Unmark { archive: number });
            }
            let making = archive.running_base.iter_mut().filter(|making| making.revision > last);
            making.for_each(|making| making.is_stale = true);
        }
        let job = self.snapshot_job.iter_mut().filter(|job| job.revision > Some(last));
        job.for_each(|job| job.is_stale = true);
    }

    /// Makes the next watch start at the cluster's newest revision instead of the last known one.
    pub(super) fn restart_from_newest(&mut self) {
        (self.tail, self.is_verifying_tail, self.member_revision, self.caught_up_at) =
            (None, false, None, None);
        (self.recent, self.committed) = (RecentDigests::default(), None);
    }
}
