//! Counts the changes that the watch delivers, for status reports.

use super::Machine;
use super::events::EventTime;
use crate::status::{FirstDelete, WriteActivity};
use rekindle_archive::Change;
use rekindle_etcd::Revision;

impl WriteActivity {
    /// Counts the changes of a revision. `is_delayed` means that it was written before `now`.
    pub(super) fn count(
        &mut self,
        revision: Revision,
        changes: &[Change<'_>],
        is_delayed: bool,
        now: EventTime,
    ) {
        let deletes = changes.iter().filter(|change| change.is_delete).count();
        self.puts += (changes.len() - deletes) as u64;
        self.deletes += deletes as u64;
        if deletes > 0 {
            self.first_delete.get_or_insert(FirstDelete { at: now.wall, revision, is_delayed });
        }
    }
}

impl Machine {
    /// Records which cluster is watched, or that changes can be missed.
    pub(super) fn track_observation(&mut self, now: EventTime) {
        if self.is_watch_verified() && !self.watch.is_stalled(now) {
            self.activity.cluster = Some(self.buffer.witness.cluster);
        } else {
            self.activity.observed_since = None;
        }
    }

    /// Returns the changes received since the last call, and starts a new period.
    pub fn take_activity(&mut self, now: EventTime) -> WriteActivity {
        let next = WriteActivity { observed_since: Some(now.wall), ..WriteActivity::default() };
        let ended = std::mem::replace(&mut self.activity, next);
        self.track_observation(now);
        WriteActivity { until: Some(now.wall), ..ended }
    }
}
