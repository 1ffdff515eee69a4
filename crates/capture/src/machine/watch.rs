//! The state of the watch: its lifecycle, backoff and progress requests.

use super::events::{EventTime, WatchUpdate};
use super::timeouts::{PROGRESS_EXPIRY, RETRY_MAX, RETRY_MIN, STALL_THRESHOLD};
use rekindle_os::backoff::Backoff;
use std::collections::VecDeque;
use std::time::Duration;

/// The current watch, and the state that carries over to the next one.
#[derive(Debug)]
pub(super) struct WatchSession {
    /// Whether the watch is closed, opening or open.
    pub state: WatchState,
    /// Sequence number of the current or next watch.
    pub id: u64,
    /// Backoff to apply after the next watch failure.
    backoff: Backoff,
    /// Whether the last watch failed, so that the next one uses another member.
    pub has_failed: bool,
    /// Time of the last message from the cluster.
    last_contact: Option<Duration>,
    /// Times of the unanswered progress requests. Some etcd versions drop a response, for example
    /// on a watch that has just started.
    progress_requests: VecDeque<Duration>,
    /// Time at which the watch started or was requested.
    pub started_at: Duration,
    /// Whether the watch started without a known revision and has delivered nothing yet.
    pub is_cold_start: bool,
}

/// State of the watch.
#[derive(Debug)]
pub(super) enum WatchState {
    /// The watch is closed, and will be opened at `at`.
    Due { at: Duration },
    /// The watch was requested at `since` and has not started yet.
    Opening { since: Duration },
    /// The watch is running.
    Open {
        /// Time of the watch's last message.
        last_message: Duration,
        /// Time of the oldest progress request since the last message, if any.
        last_request: Option<Duration>,
    },
}

impl WatchSession {
    /// Creates a session whose first watch is due at once.
    pub(super) fn new() -> Self {
        Self {
            state: WatchState::Due { at: Duration::ZERO },
            id: 0,
            backoff: Backoff::new(RETRY_MIN, RETRY_MAX),
            has_failed: false,
            last_contact: None,
            progress_requests: VecDeque::new(),
            started_at: Duration::ZERO,
            is_cold_start: false,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        matches!(self.state, WatchState::Open { .. })
    }

    /// Whether the open watch has been silent for long enough to count as stalled.
    pub(super) fn is_stalled(&self, now: EventTime) -> bool {
        let WatchState::Open { last_message, .. } = self.state else { return false };
        now.elapsed >= last_message + STALL_THRESHOLD
    }

    /// Returns the time of the last message from the cluster.
    pub(super) fn last_contact(&self) -> Option<Duration> {
        self.last_contact
    }

    /// Records the arrival of a message, which shows that the member responds.
    pub(super) fn record_message(&mut self, message: &WatchUpdate, now: EventTime) {
        if let WatchState::Open { last_message, last_request } = &mut self.state {
            (*last_message, *last_request) = (now.elapsed, None);
        }
        if !message.has_ended() {
            self.last_contact = Some(now.elapsed);
        }
    }

    pub(super) fn on_started(&mut self, now: EventTime) {
        self.state = WatchState::Open { last_message: now.elapsed, last_request: None };
        self.progress_requests.clear();
        (self.has_failed, self.started_at) = (false, now.elapsed);
    }

    /// Ignores the remaining messages of the watch, and schedules the next watch for `at`.
    pub(super) fn end(&mut self, at: Duration) {
        self.id += 1;
        self.state = WatchState::Due { at };
    }

    /// Records that the watch failed, and returns the time at which the next one is due.
    pub(super) fn record_failure(&mut self) -> Duration {
        self.has_failed = true;
        self.started_at + self.backoff.next_delay()
    }

    pub(super) fn reset_backoff(&mut self) {
        self.backoff.reset();
    }

    /// Records a progress request. Returns `false` if the watch is not open, so none can be sent.
    pub(super) fn record_progress_request(&mut self, now: EventTime) -> bool {
        let WatchState::Open { last_request, .. } = &mut self.state else { return false };
        last_request.get_or_insert(now.elapsed);
        self.progress_requests.push_back(now.elapsed);
        true
    }

    pub(super) fn record_progress_response(&mut self) {
        self.progress_requests.pop_front();
        self.is_cold_start = false;
    }

    /// Whether an unanswered progress request was sent within the last `interval`.
    pub(super) fn has_request_within(&self, interval: Duration, now: EventTime) -> bool {
        self.progress_requests.back().is_some_and(|last| now.elapsed < *last + interval)
    }

    /// Returns the number of progress responses that may still arrive.
    pub(super) fn pending_responses(&mut self, now: EventTime) -> u32 {
        self.progress_requests.retain(|asked| now.elapsed < *asked + PROGRESS_EXPIRY);
        u32::try_from(self.progress_requests.len()).unwrap_or(u32::MAX - 1)
    }
}
