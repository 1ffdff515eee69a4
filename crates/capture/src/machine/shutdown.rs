//! Drains the watch at shutdown, and decides when to exit.

use super::Machine;
use super::destination::Destination;
use super::events::{Action, EventTime};
use super::timeouts::{DRAIN_TIMEOUT, FINAL_ATTEMPT_TIMEOUT, SHUTDOWN_TIMEOUT};
use super::watch::WatchState;
use rekindle_archive::Error;
use std::time::Duration;

/// The progress of the shutdown.
#[derive(Debug, Default)]
pub(super) struct Shutdown {
    /// Time at which shutdown was requested.
    requested_at: Option<Duration>,
    /// Number of progress responses that shutdown still waits for. `None` until the final request
    /// is sent.
    final_responses: Option<u32>,
    /// Whether the changes received before shutdown have been moved to the journal.
    is_drained: bool,
    /// Whether the exit action has been returned.
    has_exited: bool,
}

impl Shutdown {
    pub(super) fn is_requested(&self) -> bool {
        self.requested_at.is_some()
    }

    /// Whether the watch has answered the final progress request.
    pub(super) fn is_complete(&self) -> bool {
        self.final_responses == Some(0)
    }

    /// Whether an archive that was last written at `last_write` must still record how long its last
    /// revision was current. A standby needs that time to continue the timeline.
    pub(super) fn needs_last_heartbeat(&self, last_write: Duration, now: EventTime) -> bool {
        self.is_watch_finished(now) && Some(last_write) < self.requested_at
    }

    pub(super) fn record_progress_response(&mut self) {
        self.final_responses = self.final_responses.map(|responses| responses.saturating_sub(1));
    }

    /// Discards an unanswered final progress request, so that the next watch repeats it.
    pub(super) fn on_watch_ended(&mut self) {
        self.final_responses = self.final_responses.filter(|responses| *responses == 0);
    }

    /// Whether shutdown was requested and all earlier changes have arrived, or the wait for them
    /// has timed out.
    pub(super) fn is_watch_finished(&self, now: EventTime) -> bool {
        let is_late = |at| now.elapsed >= at + DRAIN_TIMEOUT;
        self.requested_at.is_some_and(|at| self.is_complete() || is_late(at))
    }
}

impl Machine {
    /// Starts the shutdown. Unreachable archives get one more attempt.
    pub(super) fn on_stop(&mut self, now: EventTime) {
        if !self.shutdown.is_requested() {
            self.archives
                .iter_mut()
                .for_each(|it| it.link.is_final_attempt = it.link.is_unreachable);
        }
        self.shutdown.requested_at.get_or_insert(now.elapsed);
        self.request_final_progress(now);
    }

    /// Sends the final progress request. All changes made before it arrive before its response.
    pub(super) fn request_final_progress(&mut self, now: EventTime) {
        if self.shutdown.is_requested()
            && self.shutdown.final_responses.is_none()
            && self.watch.is_open()
        {
            self.shutdown.final_responses = Some(self.watch.pending_responses(now) + 1);
            self.request_progress(now);
        }
    }

    /// Moves the received changes to the journal at shutdown. A snapshot in progress keeps the
    /// watch open. Otherwise the watch is closed, or the archives would never catch up with a busy
    /// cluster.
    pub(super) fn drain(&mut self, now: EventTime) -> Result<(), Error> {
        if !self.shutdown.is_watch_finished(now) {
            return Ok(());
        }
        if self.bases.job.is_none() && !matches!(self.watch.state, WatchState::Due { .. }) {
            self.end_watch(Duration::MAX);
        }
        let is_first = !std::mem::replace(&mut self.shutdown.is_drained, true);
        match is_first || self.bases.job.is_none() {
            true => self.cut(now),
            false => Ok(()),
        }
    }

    pub(super) fn exit_if_done(&mut self, now: EventTime) {
        let Some(requested_at) = self
            .shutdown
            .requested_at
            .filter(|_| !self.shutdown.has_exited && self.shutdown.is_watch_finished(now))
        else {
            return;
        };
        let is_done = |archive: &Destination| {
            let is_early = now.elapsed < requested_at + FINAL_ATTEMPT_TIMEOUT;
            if archive.link.is_final_attempt && is_early {
                return false;
            }
            let is_reopening = |since| now.elapsed < since + FINAL_ATTEMPT_TIMEOUT;
            if archive.link.reopening_since.is_some_and(is_reopening)
                && archive.log.end < self.buffer.last_journaled
            {
                return false;
            }
            let is_fed =
                archive.link.is_open && archive.log.end.is_some() && !archive.base.is_needed;
            let has_backlog = archive.link.is_open && archive.log.backlog.is_some();
            let has_caught_up = !is_fed || archive.log.end >= self.buffer.last_journaled;
            // A heartbeat or liveness marker holds no changes, so it is not worth a long wait.
            let is_writing = archive.link.is_writing && (archive.link.is_appending || is_early);
            !is_writing && archive.base.running.is_none() && !has_backlog && has_caught_up
        };
        let is_finished = self.bases.job.is_none()
            && self.buffer.since.is_none()
            && self.archives.iter().all(is_done);
        if is_finished || now.elapsed >= requested_at + SHUTDOWN_TIMEOUT {
            self.shutdown.has_exited = true;
            self.actions.push_back(Action::EndWatch);
            self.actions.push_back(Action::Exit);
        }
    }
}
