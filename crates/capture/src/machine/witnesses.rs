//! Schedules the members' HashKV checks and stores their results.
//!
//! A check prefers a hash that the members remember from a compaction. Such a hash covers the key
//! versions since the compaction before it, so an archive can reproduce it only from a base backup
//! that is not compacted further.

use super::Machine;
use super::destination::Destination;
use super::events::{Action, CaptureSettings, EventTime, HashSource};
use super::timeouts::{
    FIRST_WITNESS_DELAY, LOG_CATCH_UP_TIMEOUT, MISMATCH_RECHECK, WITNESS_PAUSE_RATIO, WITNESS_RETRY,
};
use crate::hashes::REMEMBERED_MAX;
use rekindle_etcd::Revision;
use std::collections::BTreeSet;
use std::time::Duration;

/// A HashKV check in progress.
#[derive(Debug)]
struct HashCheck {
    /// Sequence number of the watch that was open when the check started.
    watch: u64,
    /// The hashed revision and the source of the hashes, once they have arrived.
    result: Option<(Revision, HashSource)>,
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
    /// Whether the last check has succeeded. If not, a new remembered hash is requested at once.
    is_up_to_date: bool,
    /// The last observed compact revisions, oldest first. Some compactions may be missing.
    compactions: Vec<Revision>,
}

impl WitnessSchedule {
    pub(super) fn new(settings: &CaptureSettings) -> Self {
        let next_check = settings.witness_interval.unwrap_or_default().min(FIRST_WITNESS_DELAY);
        Self { check: None, next_check, is_up_to_date: false, compactions: Vec::new() }
    }

    /// Ends a check that had no result, and schedules another.
    pub(super) fn retry(&mut self, settings: &CaptureSettings, now: EventTime) {
        (self.check, self.is_up_to_date) = (None, false);
        self.next_check =
            now.elapsed + settings.witness_interval.unwrap_or_default().min(WITNESS_RETRY);
    }

    pub(super) fn on_check_failed(&mut self, now: EventTime) {
        (self.check, self.is_up_to_date) = (None, false);
        self.next_check = now.elapsed + WITNESS_RETRY;
    }

    /// Counts a progress response towards confirming that the watch outlived the HashKV check.
    pub(super) fn record_progress_response(&mut self) {
        if let Some(check) = self.check.as_mut().filter(|check| check.result.is_some()) {
            check.responses_needed = check.responses_needed.saturating_sub(1);
        }
    }
}

impl Machine {
    /// Records the compact revision of a snapshot for the archives that continue from it.
    pub(super) fn record_snapshot_compaction(&mut self, compact: Option<Revision>) {
        for archive in self.archives.iter_mut().filter(|it| !it.log.is_trusted || it.base.is_needed)
        {
            archive.log.hash_floor = Some(compact.unwrap_or_default());
        }
    }

    /// Records the watched member's compact revision.
    pub(super) fn record_compaction(&mut self, revision: Revision, now: EventTime) {
        let compactions = &mut self.witnesses.compactions;
        // Higher ones are from before a rollback, or will be observed again.
        compactions.retain(|known| *known < revision);
        compactions.push(revision);
        compactions.drain(..compactions.len().saturating_sub(REMEMBERED_MAX));
        for archive in &mut self.archives {
            // A base backup from before this process may be compacted up to here.
            archive.log.hash_floor.get_or_insert(revision);
        }
        if !self.witnesses.is_up_to_date && !self.useful_compactions().is_empty() {
            self.witnesses.next_check = self.witnesses.next_check.min(now.elapsed);
        }
    }

    /// The compactions whose hashes an archive can use, newest first. The newest compaction of all
    /// is left out, because a request for its hash may cause a scan.
    fn useful_compactions(&self) -> Vec<Revision> {
        let is_useful = |revision: &Revision| {
            self.archives.iter().any(|it| it.is_following() && it.log.can_use_hash(*revision))
        };
        self.witnesses.compactions.iter().copied().rev().skip(1).filter(is_useful).collect()
    }

    pub(super) fn on_hashed(
        &mut self,
        revision: Revision,
        source: HashSource,
        has_suspect: bool,
        now: EventTime,
    ) {
        let pause = match source {
            HashSource::Remembered => Duration::ZERO,
            HashSource::Scan { took } => took.saturating_mul(WITNESS_PAUSE_RATIO),
        };
        let interval = self.settings.witness_interval.unwrap_or_default();
        let interval = if has_suspect { interval.min(MISMATCH_RECHECK) } else { interval };
        self.witnesses.next_check = now.elapsed + interval.max(pause);
        self.witnesses.is_up_to_date = true;
        let before = self.watch.pending_responses(now);
        let Some(check) = &mut self.witnesses.check else { return };
        (check.result, check.since) = (Some((revision, source)), now.elapsed);
        check.responses_needed = before + 1;
        let is_useful = |archive: &Destination| {
            source != HashSource::Remembered || archive.log.can_use_hash(revision)
        };
        let archives = self.archives.iter().enumerate();
        check.waiting = archives.filter(|(_, it)| is_useful(it)).map(|(index, _)| index).collect();
        self.request_progress(now);
    }

    /// Starts a due HashKV check. Its hashes are stored only if the watch outlived the check, and
    /// only in archives that have the hashed revision. A restore restarts the members, so what they
    /// remember belongs to the watched timeline too.
    pub(super) fn poll_witnesses(&mut self, now: EventTime) {
        let is_open = self.is_watch_verified();
        let Some(check) = &mut self.witnesses.check else { return self.start_due_check(now) };
        let Some((revision, source)) = check.result else { return };
        let is_remembered = source == HashSource::Remembered;
        if check.watch != self.watch.id && is_remembered {
            return self.witnesses.retry(&self.settings, now);
        }
        if check.watch != self.watch.id || now.elapsed >= check.since + LOG_CATCH_UP_TIMEOUT {
            self.witnesses.check = None;
            return;
        }
        if check.responses_needed > 0 || !is_open {
            return;
        }
        check.waiting.retain(|number| {
            let Some(archive) = self.archives.get_mut(*number) else { return false };
            if !archive.is_following() || archive.log.end < Some(revision) {
                return true;
            }
            if is_remembered {
                archive.log.hash_floor = archive.log.hash_floor.max(Some(revision));
            }
            self.actions.push_back(Action::StoreHashes { archive: *number });
            false
        });
        if check.waiting.is_empty() {
            self.witnesses.check = None;
        }
    }

    fn start_due_check(&mut self, now: EventTime) {
        let is_due = self.settings.witness_interval.is_some()
            && !self.shutdown.is_requested()
            && self.bases.job.is_none()
            && now.elapsed >= self.witnesses.next_check;
        let has_any = self.archives.iter().any(Destination::is_following);
        if is_due && has_any && self.is_watch_verified() {
            let (watch, since, waiting) = (self.watch.id, now.elapsed, BTreeSet::new());
            self.witnesses.check =
                Some(HashCheck { watch, result: None, responses_needed: 1, since, waiting });
            let compactions = self.useful_compactions();
            self.actions.push_back(Action::RequestHashes { compactions });
        }
    }
}
