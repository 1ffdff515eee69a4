//! Decides whether the watch continues an archive's timeline, and what to write to it next.

use super::Machine;
use super::destination::Destination;
use super::events::{Action, EventTime};
use rekindle_archive::{Error, SegmentBuilder};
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
        let is_old =
            is_marked && end.is_some() && end <= self.initial_journal.map(|(_, last)| last);
        let mut trusted = false;
        self.update_archive(archive, |it| {
            (it.is_unreachable, it.is_final_attempt) = (false, false);
            // Trust applies only to the timeline that this host was writing to.
            trusted = is_marked && (it.is_trusted && (is_in_run || it.end == end) || is_old);
            it.needs_base |= !trusted | has_hole;
            (it.is_open, it.is_writing, it.end, it.last_write) = (true, false, end, now.elapsed);
            (it.is_trusted, it.has_hole, it.is_compared) = (trusted, has_hole, is_marked);
            it.base_due = if it.base_requested { it.base_due } else { base_due };
        });
        if is_marked && !trusted {
            self.actions.push_back(Action::Unmark { archive });
        }
    }

    /// Trusts an archive without a new base backup if the journal continues its change log.
    pub(super) fn on_log_compared(&mut self, archive: usize, is_continued: bool) {
        self.update_archive(archive, |it| it.is_compared = true);
        let end = self.archives.get(archive).and_then(|it| it.end);
        let is_in_run = end.is_some_and(|end| self.is_in_run(end));
        let lies_there = self
            .initial_journal
            .is_some_and(|(first, last)| end.is_some_and(|end| first <= end && end <= last));
        let is_new = |it: &&mut Destination| {
            it.is_open
                && !it.is_trusted
                && !it.has_hole
                && !it.is_old_timeline
                && it.running_base.is_none()
        };
        let found = self.archives.get_mut(archive).filter(is_new);
        if let Some(it) = found.filter(|_| is_continued && (is_in_run || lies_there)) {
            (it.is_trusted, it.needs_base) = (true, false);
            self.actions.push_back(Action::Mark { archive });
        }
    }

    /// Handles a piece that is missing from the journal: the archive skips to its newer base
    /// backup, or requests one. Any gap is reported when the base backup is written.
    pub(super) fn on_piece_missing(&mut self, archive: usize) {
        self.update_archive(archive, |it| {
            (it.is_writing, it.backlog) = (false, None);
            match it.base > it.end {
                true => it.end = it.base,
                false => it.needs_base = true,
            }
        });
    }

    /// Sends each idle archive its next journal piece, a heartbeat or a liveness marker.
    pub(super) fn feed_archives(&mut self, now: EventTime) -> Result<(), Error> {
        for (number, archive) in self.archives.iter_mut().enumerate() {
            let Some(end) = archive.end.filter(|_| archive.is_open && !archive.is_writing) else {
                continue;
            };
            if archive.needs_base {
                if let Some(from) = end.later(1).filter(|from| Some(*from) <= archive.backlog) {
                    (archive.is_writing, archive.is_appending) = (true, true);
                    self.actions.push_back(Action::Write { archive: number, from });
                    continue;
                }
                archive.backlog = None;
                // Keep standby hosts from taking over while this host waits for a base backup.
                let is_fresh =
                    self.caught_up_at.is_some_and(|fresh| fresh.elapsed > archive.last_write);
                if is_fresh && now.elapsed >= archive.last_write + self.settings.flush_interval {
                    (archive.is_writing, archive.is_appending) = (true, false);
                    self.actions.push_back(Action::WriteLiveness { archive: number });
                }
                continue;
            }
            if let Some(from) = end.later(1).filter(|_| self.last_journaled > Some(end)) {
                (archive.is_writing, archive.is_appending) = (true, true);
                self.actions.push_back(Action::Write { archive: number, from });
                continue;
            }
            let Some(fresh) = self.caught_up_at.filter(|fresh| fresh.elapsed > archive.last_write)
            else {
                continue;
            };
            let is_due = now.elapsed >= archive.last_write + self.settings.flush_interval;
            let is_all = self
                .builder
                .as_ref()
                .is_some_and(|builder| builder.is_empty() && Some(builder.next()) == end.later(1));
            if is_due && is_all && self.stop_requested_at.is_none() {
                (archive.is_writing, archive.is_appending) = (true, false);
                let next = end.later(1).unwrap_or(end);
                let mut builder = SegmentBuilder::new(next);
                builder.with_auth(self.auth).with_compactions(&self.compactions);
                let cut = builder.take_segment(self.witness, fresh.wall)?;
                self.actions.push_back(Action::WriteHeartbeat { archive: number, cut });
            } else if now.elapsed >= archive.last_write + self.settings.flush_interval * 3 / 2 {
                // Changes that arrived just before a heartbeat was due wait for their own flush. A
                // standby must not mistake that delay for a failure.
                (archive.is_writing, archive.is_appending) = (true, false);
                self.actions.push_back(Action::WriteLiveness { archive: number });
            }
        }
        Ok(())
    }
}
