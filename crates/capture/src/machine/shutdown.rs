//! Drains the watch at shutdown, and decides when to exit.

use super::Machine;
use super::destination::Destination;
use super::events::{Action, EventTime};
use super::timeouts::{DRAIN_TIMEOUT, FINAL_ATTEMPT_TIMEOUT, SHUTDOWN_TIMEOUT};
use super::watch::WatchState;
use rekindle_archive::Error;
use std::time::Duration;

impl Machine {
    /// Starts the shutdown. Unreachable archives get one more attempt.
    pub(super) fn on_stop(&mut self, now: EventTime) {
        if self.stop_requested_at.is_none() {
            self.archives.iter_mut().for_each(|it| it.is_final_attempt = it.is_unreachable);
        }
        self.stop_requested_at =
            self.stop_requested_at.filter(|_| !std::mem::take(&mut self.is_upload_only));
        self.stop_requested_at.get_or_insert(now.elapsed);
        self.request_final_progress(now);
    }

    /// Sends the final progress request. All changes made before it arrive before its response.
    pub(super) fn request_final_progress(&mut self, now: EventTime) {
        if self.stop_requested_at.is_some()
            && self.final_responses.is_none()
            && matches!(self.watch, WatchState::Open { .. })
        {
            self.final_responses = Some(self.pending_responses(now) + 1);
            self.request_progress(now);
        }
    }

    /// Cuts the received changes at shutdown. A snapshot in progress keeps the watch open.
    /// Otherwise the watch is closed, or the archives would never catch up with a busy cluster.
    pub(super) fn drain(&mut self, now: EventTime) -> Result<(), Error> {
        if !self.is_watch_finished(now) {
            return Ok(());
        }
        if self.snapshot_job.is_none() && !matches!(self.watch, WatchState::Due { .. }) {
            self.end_watch(Duration::MAX);
        }
        let is_first = !std::mem::replace(&mut self.is_drained, true);
        match is_first || self.snapshot_job.is_none() {
            true => self.cut(now),
            false => Ok(()),
        }
    }

    /// Whether shutdown was requested and all earlier changes have arrived, or the wait for them
    /// has timed out.
    pub(super) fn is_watch_finished(&self, now: EventTime) -> bool {
        let is_late = |at| now.elapsed >= at + DRAIN_TIMEOUT;
        self.stop_requested_at.is_some_and(|at| self.is_complete() || is_late(at))
    }

    pub(super) fn exit_if_done(&mut self, now: EventTime) {
        let Some(stopping) =
            self.stop_requested_at.filter(|_| !self.has_exited && self.is_watch_finished(now))
        else {
            return;
        };
        let has_all = |archive: &Destination| {
            if self.is_upload_only
                && (!archive.is_open || archive.needs_base && !archive.is_compared)
            {
                // The pending comparison may still show that the journal continues this archive.
                return false;
            }
            if archive.is_final_attempt && now.elapsed < stopping + FINAL_ATTEMPT_TIMEOUT {
                return false;
            }
            let waits = archive.is_open && archive.end.is_some() && !archive.needs_base;
            let has_backlog = archive.is_open && archive.backlog.is_some();
            let has_come = !waits || archive.end >= self.last_journaled;
            !archive.is_writing && archive.running_base.is_none() && !has_backlog && has_come
        };
        let is_whole = self.snapshot_job.is_none()
            && self.buffered_since.is_none()
            && self.archives.iter().all(has_all);
        if is_whole || now.elapsed >= stopping + SHUTDOWN_TIMEOUT {
            self.has_exited = true;
            self.actions.push_back(Action::EndWatch);
            self.actions.push_back(Action::Exit);
        }
    }
}
