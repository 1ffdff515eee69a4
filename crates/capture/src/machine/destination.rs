//! Decides whether the watch continues the timeline of a newly opened archive.

use super::Machine;
use super::events::{Action, EventTime};
use super::state::Destination;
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
}
