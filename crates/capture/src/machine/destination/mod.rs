//! The state machine's view of one archive.

use super::events::CaptureSettings;
use rekindle_etcd::Revision;
use std::time::Duration;

/// The state machine's view of one archive.
#[derive(Debug, Default)]
pub(super) struct Destination {
    /// Whether the archive is ready for writing.
    pub is_open: bool,
    /// Last revision of the change log. `None` if the archive has no base backup.
    pub end: Option<Revision>,
    /// Whether a write is in progress.
    pub is_writing: bool,
    /// Whether the current write contains changes, as opposed to a heartbeat or liveness marker.
    pub is_appending: bool,
    /// Whether the change log cannot continue without a new base backup.
    pub needs_base: bool,
    /// Time at which the next base backup is due.
    pub base_due: Duration,
    /// Whether a base backup was explicitly requested.
    pub base_requested: bool,
    /// The base backup in progress.
    pub running_base: Option<RunningBase>,
    /// Number of consecutive failed base backups.
    pub base_failures: u32,
    /// Earliest time for the next base backup attempt.
    pub base_retry: Duration,
    /// Whether the watch is known to continue the archive's timeline, as shown by a base backup or
    /// by the journal at startup. Cleared if another host writes to the archive.
    pub is_trusted: bool,
    /// Whether the change log has been compared with the journal, or needs no comparison.
    pub is_compared: bool,
    /// Time of the last write of any kind to the archive.
    pub last_write: Duration,
    /// Revision of the newest base backup that this host wrote to the archive's timeline.
    pub base: Option<Revision>,
    /// Revision up to which the journal continues the archive's change log, even if the current
    /// watch does not.
    pub backlog: Option<Revision>,
    /// Whether part of the change log was erased or lost. The journal must not write that part
    /// again.
    pub has_hole: bool,
    /// Whether the last attempt to reach the archive failed.
    pub is_unreachable: bool,
    /// Whether a final attempt to reach the archive is running at shutdown.
    pub is_final_attempt: bool,
    /// Whether the cluster has left the archive's timeline. A gap before the next base backup then
    /// belongs to the new timeline.
    pub is_old_timeline: bool,
}

impl Destination {
    /// Makes the next base backup due now. A base backup in progress does not satisfy the request.
    pub fn request_base(&mut self, elapsed: Duration) {
        (self.base_due, self.base_requested, self.base_retry) = (elapsed, true, elapsed);
        self.running_base.iter_mut().for_each(|making| making.predates_request = true);
    }

    /// Backs off after a failed base backup. It is retried with a later snapshot, and other
    /// archives do not wait for it.
    pub fn back_off_base(&mut self, settings: &CaptureSettings, elapsed: Duration) {
        self.base_retry = elapsed + settings.retry_delay(self.base_failures, self.needs_base);
        self.base_failures += 1;
    }
}

/// A base backup in progress.
#[derive(Debug)]
pub(super) struct RunningBase {
    /// Revision of the base backup.
    pub revision: Revision,
    /// Whether the snapshot predates the current watch, and may belong to another timeline.
    pub is_stale: bool,
    /// Whether another base backup was requested after the snapshot was started.
    pub predates_request: bool,
}
