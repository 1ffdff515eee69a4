//! Decides whether the watch continues the timeline of a newly opened archive.

use super::super::events::{Action, Now};
use super::super::state::Archive;
use super::Machine;
use rekindle_etcd::Revision;
use std::time::Duration;

impl Machine {
    pub(super) fn hear_opened(
        &mut self,
        archive: usize,
        end: Option<Revision>,
        (ours, has_hole): (bool, bool),
        base_due: Duration,
        now: Now,
    ) {
        let has_come = end.is_some_and(|end| self.has_come(end));
        let is_old = ours && end.is_some() && end <= self.start.map(|(_, last)| last);
        let mut trusted = false;
        self.of(archive, |it| {
            (it.is_away, it.is_tried) = (false, false);
            // Trust applies only to the timeline that this host was writing to.
            trusted = ours && (it.trusted && (has_come || it.end == end) || is_old);
            it.wants_base |= !trusted | has_hole;
            (it.open, it.busy, it.end, it.told) = (true, false, end, now.passed);
            (it.trusted, it.has_hole, it.looked_at) = (trusted, has_hole, ours);
            it.base_due = if it.base_asked { it.base_due } else { base_due };
        });
        if ours && !trusted {
            self.actions.push_back(Action::Unmark { archive });
        }
    }

    /// Trusts an archive without a new base backup if the journal continues its change log.
    pub(super) fn hear_seen(&mut self, archive: usize, goes_on: bool) {
        self.of(archive, |it| it.looked_at = true);
        let end = self.archives.get(archive).and_then(|it| it.end);
        let has_come = end.is_some_and(|end| self.has_come(end));
        let lies_there = self
            .start
            .is_some_and(|(first, last)| end.is_some_and(|end| first <= end && end <= last));
        let is_new = |it: &&mut Archive| {
            it.open && !it.trusted && !it.has_hole && !it.is_left && it.making.is_none()
        };
        let found = self.archives.get_mut(archive).filter(is_new);
        if let Some(it) = found.filter(|_| goes_on && (has_come || lies_there)) {
            (it.trusted, it.wants_base) = (true, false);
            self.actions.push_back(Action::Mark { archive });
        }
    }

    /// Handles a piece that is missing from the journal: the archive skips to its newer base
    /// backup, or requests one. Any gap is reported when the base backup is written.
    pub(super) fn hear_missing(&mut self, archive: usize) {
        self.of(archive, |it| {
            (it.busy, it.backlog) = (false, None);
            match it.base > it.end {
                true => it.end = it.base,
                false => it.wants_base = true,
            }
        });
    }
}
