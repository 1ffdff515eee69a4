//! The state machine's state for the watch, each archive and pending requests.

use super::events::CaptureSettings;
use rekindle_etcd::Revision;
use std::collections::BTreeSet;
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
    /// Number of progress responses still needed to show that the watch outlived the snapshot. Both
    /// then belong to one timeline, because no watch survives a restore.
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

/// A HashKV check in progress.
#[derive(Debug)]
pub(super) struct HashCheck {
    /// Sequence number of the watch that was open when the check started.
    pub watch: u64,
    /// The hashed revision, once the hashes have arrived.
    pub revision: Option<Revision>,
    /// Number of progress responses still needed, as in [`SnapshotJob`].
    pub responses_needed: u32,
    /// Time at which the hashes were requested, and later the time at which they arrived.
    pub since: Duration,
    /// Indexes of the archives that must still store the hashes.
    pub waiting: BTreeSet<usize>,
}

/// Returns the revisions after `end` that were lost to compaction. The base backup at `base` and
/// the compact revision are themselves restore points.
pub(super) fn gap_between(
    end: Option<Revision>,
    compact: Revision,
    base: Revision,
) -> Option<(Revision, Revision)> {
    let last = Revision::new(compact.min(base).get().checked_sub(1)?)?;
    let first = end?.later(1)?;
    (first <= last).then_some((first, last))
}
