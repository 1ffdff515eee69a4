//! What the agent knows of a cluster's state directory: its pause files and the disk's condition.

use jiff::{SignedDuration, Timestamp};

/// Time after which an operation on the disk counts as hanging.
const HANG_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);

/// The pause files that apply to a cluster. Each is removed by its own command.
#[derive(Clone, Copy, Debug, Default)]
pub struct PauseFiles {
    /// Whether this cluster alone is paused.
    pub cluster: bool,
    /// Whether all clusters of the agent are paused.
    pub agent: bool,
}

/// Results of the agent's accesses to a state directory.
#[derive(Clone, Debug, Default)]
pub struct DiskStatus {
    /// Start time and latest error message, while writes fail.
    pub failure: Option<(Timestamp, String)>,
    /// Start time of the access that is in progress.
    pub busy_since: Option<Timestamp>,
}

impl DiskStatus {
    pub(crate) fn record_failure(&mut self, cause: String, now: Timestamp) {
        self.failure.get_or_insert((now, String::new())).1 = cause;
    }

    /// The start time and cause of the disk's problem, if it fails or hangs.
    pub(crate) fn problem(&self, now: Timestamp) -> Option<(Timestamp, String)> {
        let hang = self.busy_since.filter(|since| now.duration_since(*since) >= HANG_TIMEOUT);
        let hang = hang.map(|since| (since, format!("the disk has not responded since {since}")));
        self.failure.clone().or(hang)
    }
}
