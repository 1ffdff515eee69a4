//! Schedules the members' HashKV checks and stores their results.

use super::Machine;
use super::events::{Action, EventTime};
use super::timeouts::{LOG_CATCH_UP_TIMEOUT, WITNESS_PAUSE_RATIO};
use super::watch::WatchState;
use rekindle_etcd::Revision;
use std::collections::BTreeSet;
use std::time::Duration;

/// A HashKV check in progress.
#[derive(Debug)]
pub(super) struct HashCheck {
    /// Sequence number of the watch that was open when the check started.
    pub watch: u64,
    /// The hashed revision, once the hashes have arrived.
    pub revision: Option<Revision>,
    /// Number of progress responses still needed, as in a snapshot job.
    pub responses_needed: u32,
    /// Time at which the hashes were requested, and later the time at which they arrived.
    pub since: Duration,
    /// Indexes of the archives that must still store the hashes.
    pub waiting: BTreeSet<usize>,
}

impl Machine {
    pub(super) fn on_hashed(&mut self, revision: Revision, took: Duration, now: EventTime) {
        let interval = self.settings.witness_interval.unwrap_or_default();
        self.next_witness = now.elapsed + interval.max(took.saturating_mul(WITNESS_PAUSE_RATIO));
        let before = self.pending_responses(now);
        let Some(members) = &mut self.hash_check else { return };
        (members.revision, members.since) = (Some(revision), now.elapsed);
        members.responses_needed = before + 1;
        members.waiting = (0..self.archives.len()).collect();
        self.request_progress(now);
    }

    /// Starts a due HashKV check. Its hashes are stored only if the watch outlived the check, and
    /// only in archives that have the hashed revision.
    pub(super) fn poll_witnesses(&mut self, now: EventTime) {
        let is_open = matches!(self.watch, WatchState::Open { .. }) && !self.is_verifying_tail;
        let Some(members) = &mut self.hash_check else {
            let has_any =
                self.archives.iter().any(|it| it.is_open && it.is_trusted && !it.needs_base);
            let may = self.stop_requested_at.is_none()
                && self.snapshot_job.is_none()
                && now.elapsed >= self.next_witness;
            if may && is_open && has_any && self.settings.witness_interval.is_some() {
                let (watch, since) = (self.watch_id, now.elapsed);
                let waiting = BTreeSet::new();
                self.hash_check =
                    Some(HashCheck { watch, revision: None, responses_needed: 1, since, waiting });
                self.actions.push_back(Action::RequestHashes);
            }
            return;
        };
        let Some(revision) = members.revision else { return };
        if members.watch != self.watch_id || now.elapsed >= members.since + LOG_CATCH_UP_TIMEOUT {
            self.hash_check = None;
            return;
        }
        if members.responses_needed > 0 || !is_open {
            return;
        }
        members.waiting.retain(|number| {
            let Some(archive) = self.archives.get(*number) else { return false };
            let has_it = archive.is_open && archive.is_trusted && !archive.needs_base;
            if has_it && archive.end >= Some(revision) {
                self.actions.push_back(Action::StoreHashes { archive: *number });
                return false;
            }
            true
        });
        if members.waiting.is_empty() {
            self.hash_check = None;
        }
    }
}
