//! Decides whether the watch continues an archive's timeline, and what to write to it next.

use super::Machine;
use super::destination::Destination;
use super::events::{Action, EventTime};
use rekindle_archive::Error;
use rekindle_archive::format::segment::Compaction;
use rekindle_etcd::Revision;
use std::time::Duration;

impl Machine {
    pub(super) fn on_opened(
        &mut self,
        archive: usize,
        end: Option<Revision>,
        (is_marked, has_hole): (bool, bool),
        base_due: Duration,
        now: EventTime,
    ) {
        let is_in_run = end.is_some_and(|end| self.is_in_run(end));
        let is_in_journal = is_marked
            && end.is_some()
            && end <= self.continuity.initial_journal.map(|(_, last)| last);
        let mut trusted = false;
        self.update_archive(archive, |it| {
            (it.link.is_unreachable, it.link.is_final_attempt) = (false, false);
            it.link.reopening_since = None;
            // Trust applies only to the timeline that this host was writing to.
            trusted = is_marked
                && (it.log.is_trusted && (is_in_run || it.log.end == end) || is_in_journal);
            it.base.is_needed |= !trusted | has_hole;
            (it.link.is_open, it.link.is_writing, it.link.last_write) = (true, false, now.elapsed);
            (it.log.end, it.link.needs_heartbeat) = (end, true);
            (it.log.is_trusted, it.log.has_hole) = (trusted, has_hole);
            it.base.due_at = if it.base.is_requested { it.base.due_at } else { base_due };
        });
        if is_marked && !trusted {
            self.actions.push_back(Action::Unmark { archive });
        }
    }

    pub(super) fn on_closed(&mut self, archive: usize, overtaken: bool) {
        self.update_archive(archive, |it| {
            (it.link.is_open, it.link.is_writing) = (false, false);
            it.log.is_trusted &= !overtaken;
        });
        if overtaken {
            // When the archive is reopened, it may contain another host's data.
            self.actions.push_back(Action::Unmark { archive });
        }
    }

    /// Accepts that the watch continues an archive's timeline, without a new base backup, if the
    /// journal continues the archive's change log.
    pub(super) fn on_log_compared(&mut self, archive: usize, is_continued: bool) {
        let end = self.archives.get(archive).and_then(|it| it.log.end);
        // On an idle cluster, the run may not have a revision yet.
        let is_in_run = end.is_some_and(|end| {
            self.is_in_run(end) || self.lag.watched_since.is_some_and(|(_, start)| start == end)
        });
        let is_in_journal = self
            .continuity
            .initial_journal
            .is_some_and(|(first, last)| end.is_some_and(|end| first <= end && end <= last));
        let is_candidate = |it: &&mut Destination| {
            it.link.is_open
                && !it.log.is_trusted
                && !it.log.has_hole
                && !it.log.is_old_timeline
                && it.base.running.is_none()
        };
        let found = self.archives.get_mut(archive).filter(is_candidate);
        if let Some(it) = found.filter(|_| is_continued && (is_in_run || is_in_journal)) {
            // The whole journal is written now, so no backlog holds up the next base backup.
            (it.log.is_trusted, it.base.is_needed, it.log.backlog) = (true, false, None);
            self.actions.push_back(Action::Mark { archive });
        }
    }

    /// Handles a missing journal entry: the archive skips to its newer base backup, or requests
    /// one. Any gap is reported when the base backup is written.
    pub(super) fn on_piece_missing(&mut self, archive: usize) {
        self.update_archive(archive, |it| {
            (it.link.is_writing, it.log.backlog) = (false, None);
            match it.base.newest > it.log.end {
                true => it.log.end = it.base.newest,
                false => it.base.is_needed = true,
            }
        });
    }

    pub(super) fn on_compacted(&mut self, compaction: Compaction) {
        if self.buffer.record_compaction(compaction) {
            self.request_heartbeats();
        }
    }

    /// Makes a heartbeat due in each archive, to record a change that has no revision.
    pub(super) fn request_heartbeats(&mut self) {
        self.archives.iter_mut().for_each(|archive| archive.link.needs_heartbeat = true);
    }

    /// Sends each idle archive its next journal entry, a heartbeat or a liveness marker.
    pub(super) fn feed_archives(&mut self, now: EventTime) -> Result<(), Error> {
        for (number, archive) in self.archives.iter_mut().enumerate() {
            let Some(end) =
                archive.log.end.filter(|_| archive.link.is_open && !archive.link.is_writing)
            else {
                continue;
            };
            if archive.base.is_needed {
                if let Some(from) = end.later(1).filter(|from| Some(*from) <= archive.log.backlog) {
                    archive.link.start_append();
                    self.actions.push_back(Action::Write { archive: number, from });
                    continue;
                }
                archive.log.backlog = None;
                // Keep standby hosts from taking over while this host waits for a base backup.
                let is_fresh = self
                    .lag
                    .caught_up_at
                    .is_some_and(|fresh| fresh.elapsed > archive.link.last_write);
                if is_fresh && now.elapsed >= archive.link.last_write + self.settings.flush_interval
                {
                    archive.link.start_keepalive();
                    self.actions.push_back(Action::WriteLiveness { archive: number });
                }
                continue;
            }
            if let Some(from) = end.later(1).filter(|_| self.buffer.last_journaled > Some(end)) {
                archive.link.start_append();
                self.actions.push_back(Action::Write { archive: number, from });
                continue;
            }
            let Some(fresh) =
                self.lag.caught_up_at.filter(|fresh| fresh.elapsed > archive.link.last_write)
            else {
                continue;
            };
            let is_due = match self.shutdown.is_requested() {
                true => self.shutdown.needs_last_heartbeat(archive.link.last_write, now),
                false => now.elapsed >= archive.next_heartbeat(&self.settings),
            };
            // Until the watch is verified, an equal revision may belong to another history.
            let is_at_end = !self.continuity.is_verifying
                && self.buffer.is_empty_after(end)
                && archive.base.newest <= Some(end);
            if is_due && is_at_end {
                archive.link.start_keepalive();
                archive.link.needs_heartbeat = false;
                let cut = self.buffer.heartbeat(end, fresh.wall)?;
                self.actions.push_back(Action::WriteHeartbeat { archive: number, cut });
            }
        }
        Ok(())
    }
}
