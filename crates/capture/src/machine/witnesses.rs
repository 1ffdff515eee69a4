//! Schedules the members' HashKV checks and stores their results.

use super::Machine;
use super::destination::Destination;
use super::events::{Action, CaptureSettings, EventTime};
use super::timeouts::{
    FIRST_WITNESS_DELAY, LOG_CATCH_UP_TIMEOUT, WITNESS_PAUSE_RATIO, WITNESS_RETRY,
};
use rekindle_etcd::Revision;
use std::collections::BTreeSet;
use std::time::Duration;

/// A HashKV check in progress.
#[derive(Debug)]
struct HashCheck {
    /// Sequence number of the watch that was open when the check started.
    watch: u64,
    /// The hashed revision, once the hashes have arrived.
    revision: Option<Revision>,
    /// Number of progress responses still needed to show that the watch outlived the HashKV check.
    responses_needed: u32,
    /// Time at which the hashes were requested, and later the time at which they arrived.
    since: Duration,
    /// Indexes of the archives that must still store the hashes.
    waiting: BTreeSet<usize>,
}

/// The schedule of the HashKV checks.
#[derive(Debug)]
pub(super) struct WitnessSchedule {
    /// The HashKV check in progress.
    check: Option<HashCheck>,
    /// Earliest time for the next HashKV check.
    next_check: Duration,
}

impl WitnessSchedule {
    pub(super) fn new(settings: &CaptureSettings) -> Self {
        let next_check = settings.witness_interval.unwrap_or_default().min(FIRST_WITNESS_DELAY);
        Self { check: None, next_check }
    }

    pub(super) fn on_check_failed(&mut self, now: EventTime) {
        self.check = None;
        self.next_check = now.elapsed + WITNESS_RETRY;
    }

    /// Counts a progress response towards confirming that the watch outlived the HashKV check.
    pub(super) fn record_progress_response(&mut self) {
        if let Some(check) = self.check.as_mut().filter(|check| check.revision.is_some()) {
            check.responses_needed = check.responses_needed.saturating_sub(1);
        }
    }
}

impl Machine {
    pub(super) fn on_hashed(&mut self, revision: Revision, took: Duration, now: EventTime) {
        let interval = self.settings.witness_interval.unwrap_or_default();
        self.witnesses.next_check =
            now.elapsed + interval.max(took.saturating_mul(WITNESS_PAUSE_RATIO));
        let before = self.watch.pending_responses(now);
        let Some(check) = &mut self.witnesses.check else { return };
        (check.revision, check.since) = (Some(revision), now.elapsed);
        check.responses_needed = before + 1;
        check.waiting = (0..self.archives.len()).collect();
        self.request_progress(now);
    }

    /// Starts a due HashKV check. Its hashes are stored only if the watch outlived the check, and
    /// only in archives that have the hashed revision.
    pub(super) fn poll_witnesses(&mut self, now: EventTime) {
        let is_open = self.is_watch_verified();
        let Some(check) = &mut self.witnesses.check else {
            let has_any = self.archives.iter().any(Destination::is_following);
            let is_due = !self.shutdown.is_requested()
                && self.bases.job.is_none()
                && now.elapsed >= self.witnesses.next_check;
            if is_due && is_open && has_any && self.settings.witness_interval.is_some() {
                let (watch, since) = (self.watch.id, now.elapsed);
                let waiting = BTreeSet::new();
                self.witnesses.check =
                    Some(HashCheck { watch, revision: None, responses_needed: 1, since, waiting });
                self.actions.push_back(Action::RequestHashes);
            }
            return;
        };
        let Some(revision) = check.revision else { return };
        if check.watch != self.watch.id || now.elapsed >= check.since + LOG_CATCH_UP_TIMEOUT {
            self.witnesses.check = None;
            return;
        }
        if check.responses_needed > 0 || !is_open {
            return;
        }
        check.waiting.retain(|number| {
            let Some(archive) = self.archives.get(*number) else { return false };
            if archive.is_following() && archive.log.end >= Some(revision) {
                self.actions.push_back(Action::StoreHashes { archive: *number });
                return false;
            }
            true
        });
        if check.waiting.is_empty() {
            self.witnesses.check = None;
        }
    }
}
