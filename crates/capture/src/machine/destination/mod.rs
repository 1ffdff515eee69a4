//! The state machine's view of one archive.

pub(super) mod base;
mod link;
mod log;

use base::BaseState;
use link::Link;
use log::LogPosition;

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

    /// Requires a new base backup, because the watch may not continue the archive's timeline.
    pub(crate) fn distrust(&mut self) {
        (self.base.is_needed, self.log.is_trusted, self.base.newest) = (true, false, None);
    }
}
