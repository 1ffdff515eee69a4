//! The connection to one archive.

use std::time::Duration;

/// Whether an archive can be written to, and the write in progress.
#[derive(Debug, Default)]
pub(in crate::machine) struct Link {
    /// Whether the archive is ready for writing.
    pub is_open: bool,
    /// Whether a write is in progress.
    pub is_writing: bool,
    /// Whether the current write contains changes, as opposed to a heartbeat or liveness marker.
    pub is_appending: bool,
    /// Time of the last write of any kind to the archive. A base backup counts from its snapshot.
    pub last_write: Duration,
    /// Whether the next heartbeat must not wait for its interval, because the archive has just been
    /// opened, or lacks a compaction or the authentication state.
    pub needs_heartbeat: bool,
    /// Whether the last attempt to reach the archive failed.
    pub is_unreachable: bool,
    /// Whether a final attempt to reach the archive is running at shutdown.
    pub is_final_attempt: bool,
    /// Time at which a base backup started a new timeline, until the archive is reopened for it.
    pub reopening_since: Option<Duration>,
}

impl Link {
    /// Records the start of a write that contains changes.
    pub(crate) fn start_append(&mut self) {
        (self.is_writing, self.is_appending) = (true, true);
    }

    /// Records the start of a write without changes: a heartbeat or a liveness marker.
    pub(crate) fn start_keepalive(&mut self) {
        (self.is_writing, self.is_appending) = (true, false);
    }

    pub(crate) fn on_written(&mut self, elapsed: Duration) {
        (self.is_writing, self.last_write) = (false, elapsed);
    }

    pub(crate) fn on_unreachable(&mut self) {
        (self.is_unreachable, self.is_final_attempt) = (true, false);
    }
}
