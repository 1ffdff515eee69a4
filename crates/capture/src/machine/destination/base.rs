//! The base backups of one archive.

use crate::machine::events::CaptureSettings;
use rekindle_etcd::Revision;
use std::time::Duration;

/// The schedule and progress of an archive's base backups.
#[derive(Debug, Default)]
pub(in crate::machine) struct BaseState {
    /// Whether the change log cannot continue without a new base backup.
    pub is_needed: bool,
    /// Time at which the next base backup is due.
    pub due_at: Duration,
    /// Whether a base backup was explicitly requested.
    pub is_requested: bool,
    /// The base backup in progress.
    pub running: Option<RunningBase>,
    /// Number of consecutive failed base backups.
    pub failures: u32,
    /// Earliest time for the next base backup attempt.
    pub retry_at: Duration,
    /// Revision of the newest base backup that this host wrote to the archive's timeline.
    pub newest: Option<Revision>,
}

impl BaseState {
    /// Makes the next base backup due now. A base backup in progress does not satisfy the request.
    pub fn request(&mut self, elapsed: Duration) {
        (self.due_at, self.is_requested, self.retry_at) = (elapsed, true, elapsed);
        self.running.iter_mut().for_each(|running| running.predates_request = true);
    }

    /// Backs off after a failed base backup. The backup is retried with a later snapshot, and other
    /// archives do not wait for the retry.
    pub(crate) fn back_off(&mut self, settings: &CaptureSettings, elapsed: Duration) {
        self.retry_at = elapsed + settings.retry_delay(self.failures, self.is_needed);
        self.failures += 1;
    }
}

/// A base backup in progress.
#[derive(Debug)]
pub(in crate::machine) struct RunningBase {
    /// Revision of the base backup.
    pub revision: Revision,
    /// Time at which the snapshot arrived.
    pub snapshot_at: Duration,
    /// Whether the snapshot predates the current watch, and may belong to another timeline.
    pub is_stale: bool,
    /// Whether another base backup was requested after the snapshot was started.
    pub predates_request: bool,
}
