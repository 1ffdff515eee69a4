//! Snapshots that are read slowly, so that etcd has its cores for its clients.
//!
//! What may never happen here: an archive's log, or the end of a capture, waiting for a slow snapshot; a member's read
//! transaction kept open without a bound, for its database reuses no page meanwhile.

use crate::snapshot::BATCH;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Bytes that are read at once then: etcd sends them in a burst.
const SLOW_BATCH: usize = 256 << 10;
/// After so long the rest is read at full speed.
const SLOW_MAX: Duration = Duration::from_secs(10 * 60);
/// How often a pause looks whether there is a hurry.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// How fast snapshots are read.
#[derive(Clone, Debug)]
pub(super) struct Pace {
    /// Bytes a second; none: as fast as they come.
    limit: Option<NonZeroU64>,
    hurry: Arc<AtomicBool>,
}

impl Pace {
    pub(super) fn new(limit: Option<NonZeroU64>) -> Self {
        Self { limit, hurry: Arc::new(AtomicBool::new(true)) }
    }

    /// Says whether anybody waits for a snapshot, also for one that is under way.
    pub(super) fn set_hurry(&self, hurry: bool) {
        self.hurry.store(hurry, Ordering::Relaxed);
    }

    /// Waits until the next batch is due of a snapshot that `began` then, whose last one was asked for at `last`; its bytes.
    pub(super) fn wait(&self, began: Instant, last: Instant) -> usize {
        while let Some(limit) = self.limit_after(began.elapsed()) {
            let takes = Duration::from_secs_f64(SLOW_BATCH as f64 / limit.get() as f64);
            match takes.checked_sub(last.elapsed()) {
                Some(left) => std::thread::sleep(left.min(LOOK_EVERY)),
                None => return SLOW_BATCH,
            }
        }
        BATCH
    }

    fn limit_after(&self, passed: Duration) -> Option<NonZeroU64> {
        self.limit.filter(|_| passed < SLOW_MAX && !self.hurry.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_holds_for_minutes_and_while_nobody_waits() {
        let pace = Pace::new(NonZeroU64::new(1));
        assert_eq!(pace.limit_after(Duration::ZERO), None);
        pace.set_hurry(false);
        assert_eq!(pace.limit_after(Duration::ZERO), NonZeroU64::new(1));
        assert_eq!(pace.limit_after(SLOW_MAX), None);
    }
}
