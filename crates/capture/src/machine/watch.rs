//! The state of the watch: its lifecycle, backoff and progress requests.

use std::time::Duration;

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
