//! Timeouts, intervals and limits of the capture state machine.

use std::time::Duration;

/// Maximum number of lease IDs remembered as already looked up.
pub(super) const LEASES_MAX: usize = 100_000;
/// Initial and maximum backoff after a watch fails, measured from the start of that watch.
pub(super) const RETRY_MIN: Duration = Duration::from_millis(200);
pub(super) const RETRY_MAX: Duration = Duration::from_secs(5);
/// Factor on `max_lag_revisions` for a running watch, so that a short burst on a busy cluster does
/// not end it.
pub(super) const BURST_LAG_FACTOR: i64 = 10;
/// Timeout for a member's response to a progress request.
pub(super) const PROGRESS_TIMEOUT: Duration = Duration::from_secs(10);
/// Time without a message after which continuous backup counts as stopped. A long flush interval
/// extends it.
pub(super) const SILENCE_THRESHOLD: Duration = Duration::from_secs(60);
/// Maximum time that the watched member may lag behind the cluster's committed revision.
pub(super) const MEMBER_LAG_MAX: Duration = Duration::from_secs(10);
/// Time for a new watch to replay known revisions before the first progress request. etcd before
/// 3.4.25 and 3.5.8 responds immediately, even with events pending (etcd issue 15220).
pub(super) const FIRST_PROGRESS_DELAY: Duration = Duration::from_secs(1);
/// Idle time after which progress is requested, to distinguish an idle cluster from a stalled
/// member.
pub(super) const IDLE_PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Time without a message that counts as a stall. For the same time afterwards, events may be
/// delayed ones.
pub(super) const STALL_THRESHOLD: Duration = Duration::from_secs(2);
/// Time after which a progress response is no longer expected.
pub(super) const PROGRESS_EXPIRY: Duration = Duration::from_secs(30);
/// Interval between progress requests during shutdown.
pub(super) const SHUTDOWN_PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between progress requests while a snapshot waits for confirmation that the watch
/// outlived it. Some etcd versions drop a response.
pub(super) const SNAPSHOT_PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum time that a snapshot waits for an archive's change log to reach its revision.
pub(super) const LOG_CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum delay of a flush for pending lease lookups.
pub(super) const LEASE_LOOKUP_WAIT: Duration = Duration::from_secs(1);
/// Maximum delay before the first HashKV check.
pub(super) const FIRST_WITNESS_DELAY: Duration = Duration::from_secs(60);
/// Delay before retrying a HashKV check that had no result.
pub(super) const WITNESS_RETRY: Duration = Duration::from_secs(60);
/// Maximum interval between HashKV checks while a member's hash differs from the majority's.
pub(super) const MISMATCH_RECHECK: Duration = Duration::from_secs(30);
/// Minimum ratio of the interval between HashKV scans to their duration.
pub(super) const WITNESS_PAUSE_RATIO: u32 = 1000;
/// Timeout for the watch's remaining events at shutdown.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the final attempt to reach an unreachable archive at shutdown.
pub(super) const FINAL_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// Overall timeout for writing to the archives at shutdown.
pub(super) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);
