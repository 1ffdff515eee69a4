//! Schedules snapshots and base backups, and updates each archive's state from the result.

use super::Machine;
use super::destination::Destination;
use super::destination::base::RunningBase;
use super::events::{Action, CaptureSettings, EventTime, SNAPSHOT_RETRY};
use super::timeouts::{LOG_CATCH_UP_TIMEOUT, SNAPSHOT_PROGRESS_INTERVAL};
use crate::status::Notice;
use rekindle_archive::format::segment::AuthState;
use rekindle_etcd::Revision;
use std::collections::BTreeSet;
use std::time::Duration;

/// A snapshot that archives are waiting for. The job ends when each of them has started its base
/// backup.
#[derive(Debug)]
pub(super) struct SnapshotJob {
    /// Revision of the snapshot, once it has been received.
    pub revision: Option<Revision>,
    /// Indexes of the archives that wait for the snapshot.
    pub waiting: BTreeSet<usize>,
    /// Compact revision of the snapshot.
    pub compact: Option<Revision>,
    /// Number of progress responses still needed to show that the watch outlived the snapshot.
    /// Watch and snapshot then belong to one timeline, because no watch survives a restore.
    pub responses_needed: u32,
    /// Time of the last progress request for this job.
    pub last_request: Duration,
    /// Time at which the snapshot was requested, and later the time at which it arrived.
    pub since: Duration,
    /// Whether the snapshot predates the current watch, and may belong to another timeline.
    pub is_stale: bool,
    /// Whether another base backup was requested after the snapshot was started.
    pub predates_request: bool,
}

/// The schedule of the snapshots from which base backups are written.
#[derive(Debug, Default)]
pub(super) struct BaseSchedule {
    /// The snapshot in progress.
    pub job: Option<SnapshotJob>,
    /// Earliest time for the next snapshot.
    pub next_snapshot: Duration,
    /// Number of consecutive failed snapshots.
    failures: u32,
}

impl BaseSchedule {
    pub(super) fn on_snapshot_failed(
        &mut self,
        settings: &CaptureSettings,
        is_log_blocked: bool,
        now: EventTime,
    ) {
        self.job = None;
        self.next_snapshot = now.elapsed + settings.retry_delay(self.failures, is_log_blocked);
        self.failures += 1;
    }

    /// Counts a progress response towards confirming that the watch outlived the received snapshot.
    pub(super) fn record_progress_response(&mut self) {
        if let Some(job) = self.job.as_mut().filter(|job| job.revision.is_some()) {
            job.responses_needed = job.responses_needed.saturating_sub(1);
        }
    }

    /// Whether another progress request is due for a snapshot that the watch is not yet known to
    /// have outlived. If so, the request counts as sent.
    pub(super) fn take_due_progress_request(
        &mut self,
        flush_interval: Duration,
        now: EventTime,
    ) -> bool {
        let Some(job) = &mut self.job else { return false };
        let is_due = job.revision.is_some()
            && job.responses_needed > 0
            && now.elapsed >= job.last_request + flush_interval.min(SNAPSHOT_PROGRESS_INTERVAL);
        if is_due {
            job.last_request = now.elapsed;
        }
        is_due
    }

    /// Marks a snapshot as stale if the watch ended while the snapshot was in progress, because the
    /// snapshot may belong to another timeline. Its base backup is still written, and another must
    /// follow. For a cluster whose watches never last, these are the only backups.
    pub(super) fn mark_unconfirmed_stale(&mut self) {
        if let Some(job) = self.job.as_mut().filter(|job| job.responses_needed > 0 && !job.is_stale)
        {
            job.is_stale = true;
        }
    }
}

impl Machine {
    pub(super) fn on_auth(&mut self, auth: AuthState, wants_base: bool, now: EventTime) {
        if self.buffer.auth.replace(auth) != Some(auth) {
            self.request_heartbeats();
        }
        if wants_base {
            self.request_bases(now);
        }
    }

    /// Makes a base backup of every archive due. It ends the backoff after failed snapshots, because
    /// their cause, such as an old password, may be gone.
    pub(super) fn request_bases(&mut self, now: EventTime) {
        if self.bases.failures > 0 {
            self.bases.next_snapshot = self.bases.next_snapshot.min(now.elapsed + SNAPSHOT_RETRY);
        }
        self.bases.job.iter_mut().for_each(|job| job.predates_request = true);
        self.archives.iter_mut().for_each(|it| it.base.request(now.elapsed));
    }

    pub(super) fn poll_bases(&mut self, now: EventTime) {
        if !self.shutdown.is_requested() {
            self.snapshot_if_due(now);
        }
        let Some(job) = &mut self.bases.job else { return };
        let Some(revision) = job.revision.filter(|_| job.responses_needed == 0 || job.is_stale)
        else {
            return;
        };
        if now.elapsed >= job.since + LOG_CATCH_UP_TIMEOUT {
            // These archives' change logs are stuck. Back off, so that other archives do not wait
            // and etcd does not serve a useless snapshot every minute.
            for number in std::mem::take(&mut job.waiting) {
                let archive = self.archives.get_mut(number);
                archive.into_iter().for_each(|it| it.base.back_off(&self.settings, now.elapsed));
            }
        }
        let before_run = self.continuity.before_run();
        job.waiting.retain(|number| {
            let archive = self.archives.get_mut(*number).filter(|archive| archive.link.is_open);
            let Some(archive) = archive else { return false };
            let has_reached = archive.log.end >= Some(revision);
            if !archive.base.is_needed && archive.log.end.is_some() && !has_reached {
                // Write the change log first, so that the base backup can be compared with it.
                return true;
            }
            if archive.log.backlog.is_some() {
                // The backlog would be lost if the base backup were written first.
                return true;
            }
            let is_same_timeline = archive.log.is_trusted && !job.is_stale;
            if archive.link.is_writing && archive.link.is_appending && !is_same_timeline {
                // The write in progress may belong to another timeline than the snapshot, and would
                // appear to continue its base backup.
                return true;
            }
            let end = archive.log.end;
            // On a new timeline, the changes before the first base backup are not in the archive's
            // change log.
            let known = if archive.log.is_old_timeline { before_run } else { end };
            let gap = job.compact.and_then(|compact| gap_between(known, compact, revision));
            if let Some((first, last)) = gap {
                let gap = Notice::Gap { archive: *number, first, last };
                self.actions.push_back(Action::Notify(gap));
            }
            self.actions.push_back(Action::WriteBase { archive: *number, end, is_same_timeline });
            archive.base.running = Some(RunningBase {
                revision,
                snapshot_at: job.since,
                is_stale: job.is_stale,
                predates_request: job.predates_request,
            });
            false
        });
        if job.waiting.is_empty() {
            self.bases.job = None;
            self.actions.push_back(Action::DropSnapshot);
        }
    }

    /// Takes a snapshot if a base backup is due. A snapshot in progress also serves archives that
    /// become due meanwhile.
    fn snapshot_if_due(&mut self, now: EventTime) {
        let is_free = |it: &Destination| {
            it.link.is_open
                && it.base.running.is_none()
                && it.log.backlog.is_none()
                && now.elapsed >= it.base.retry_at
        };
        let is_due = |it: &Destination| {
            it.base.is_needed || it.log.end.is_none() || now.elapsed >= it.base.due_at
        };
        let archives = self.archives.iter().enumerate();
        let due = archives.filter(|(_, it)| is_free(it) && is_due(it)).map(|(number, _)| number);
        if let Some(job) = &mut self.bases.job {
            if job.revision.is_none() && !job.is_stale {
                job.waiting.extend(due);
            }
            return;
        }
        let waiting: BTreeSet<_> = due.collect();
        // Running base backups keep their own snapshots, so the spool holds at most one snapshot
        // per archive.
        let is_allowed = now.elapsed >= self.bases.next_snapshot;
        if self.is_watch_verified() && is_allowed && !waiting.is_empty() {
            self.bases.next_snapshot = now.elapsed + self.settings.snapshot_interval;
            self.bases.job = Some(SnapshotJob {
                revision: None,
                waiting,
                compact: None,
                responses_needed: 1,
                last_request: now.elapsed,
                since: now.elapsed,
                is_stale: false,
                predates_request: false,
            });
            self.actions.push_back(Action::TakeSnapshot);
        }
    }

    pub(super) fn on_snapshot(
        &mut self,
        revision: Revision,
        compact: Option<Revision>,
        now: EventTime,
    ) {
        self.bases.failures = 0;
        let before = self.watch.pending_responses(now);
        let Some(job) = &mut self.bases.job else { return };
        let pause = self.settings.snapshot_pause(now.elapsed.saturating_sub(job.since));
        self.bases.next_snapshot = self.bases.next_snapshot.min(now.elapsed + pause);
        job.revision = Some(revision);
        // Responses to earlier progress requests do not confirm this snapshot. Repeat those
        // requests, in case etcd dropped their responses and the count would never reach zero.
        job.responses_needed = before + 1;
        (job.last_request, job.since, job.compact) = (now.elapsed, now.elapsed, compact);
        (0..=before).for_each(|_| self.request_progress(now));
    }

    pub(super) fn on_base(
        &mut self,
        archive: usize,
        revision: Option<Revision>,
        is_new_timeline: bool,
        now: EventTime,
    ) {
        let Some(it) = self.archives.get_mut(archive) else { return };
        let running = it.base.running.take();
        let (stale, early) =
            running.as_ref().map_or((false, false), |it| (it.is_stale, it.predates_request));
        let Some(revision) = revision else {
            return it.base.back_off(&self.settings, now.elapsed);
        };
        it.base.failures = 0;
        if !stale {
            self.actions.push_back(Action::Mark { archive });
            if !early {
                (it.base.due_at, it.base.is_requested) =
                    (now.elapsed + self.settings.base_interval, false);
            }
            (it.base.is_needed, it.log.is_trusted) = (false, true);
            let snapshot_at = running.map(|running| running.snapshot_at).unwrap_or_default();
            it.link.last_write = it.link.last_write.max(snapshot_at);
        }
        it.base.newest = Some(revision);
        if stale && it.log.end < Some(revision) && !is_new_timeline {
            // The archive now continues from a snapshot that may belong to another timeline than
            // the watch and the journal.
            (it.log.is_trusted, it.base.is_needed) = (false, true);
            self.actions.push_back(Action::Unmark { archive });
        }
        // Earlier revisions of this run are in the journal with their times, and are restore points
        // too.
        let before = self.continuity.before_run();
        let before = before.filter(|_| !stale && !it.log.has_hole);
        let end = before.map_or(revision, |before| before.min(revision));
        it.log.end = if is_new_timeline { Some(revision) } else { it.log.end.max(Some(end)) };
        it.link.is_open &= !is_new_timeline;
        it.link.reopening_since = is_new_timeline.then_some(now.elapsed);
        (it.log.has_hole, it.log.is_old_timeline) = (false, false);
    }
}

/// Returns the revisions after `end` that were lost to compaction. The base backup at `base` and
/// the compact revision are themselves restore points.
fn gap_between(
    end: Option<Revision>,
    compact: Revision,
    base: Revision,
) -> Option<(Revision, Revision)> {
    let last = Revision::new(compact.min(base).get().checked_sub(1)?)?;
    let first = end?.later(1)?;
    (first <= last).then_some((first, last))
}
