//! The state machine's view of one archive.

pub(super) mod base;
mod link;
mod log;

use super::events::CaptureSettings;
use base::BaseState;
use link::Link;
use log::LogPosition;
use std::time::Duration;

/// The state of one archive.
#[derive(Debug, Default)]
pub(super) struct Destination {
    pub link: Link,
    pub log: LogPosition,
    pub base: BaseState,
}

impl Destination {
    /// Whether the archive is open and its change log continues with the watch's changes.
    pub(crate) fn is_following(&self) -> bool {
        self.link.is_open && self.log.is_trusted && !self.base.is_needed
    }

    /// Returns the time of the next heartbeat, if the cluster stays idle. A base backup that is due
    /// by then replaces the heartbeat. If the base backup is slow or fails, one heartbeat shows
    /// standby hosts that the writer is alive.
    pub(crate) fn next_heartbeat(&self, settings: &CaptureSettings) -> Duration {
        let regular = self.link.last_write + settings.heartbeat_interval();
        let base_is_late = self.base.due_at + settings.takeover_timeout() / 2;
        let awaits_base = self.base.due_at <= regular + settings.flush_interval
            && self.link.last_write < base_is_late;
        match (self.link.needs_heartbeat, awaits_base) {
            (true, _) => Duration::ZERO,
            (false, true) => base_is_late,
            (false, false) => regular,
        }
    }

    /// Requires a new base backup, because the watch may not continue the archive's timeline.
    pub(crate) fn distrust(&mut self) {
        (self.base.is_needed, self.log.is_trusted, self.base.newest) = (true, false, None);
    }
}
