//! Starts tests of real servers only while the processors have time for them.
//!
//! Some tests keep a core busy, and others mostly wait. With a fixed number of threads, the first
//! kind causes elections and timeouts, and the second kind leaves the cores idle. `cargo xtask test`
//! therefore starts many threads, and each test waits here before it starts a process.

use std::cell::OnceCell;
use std::num::NonZero;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The number of tests for each core that may always run.
const TESTS_PER_CORE: usize = 2;
/// A further test starts if the cores were busy for less than this share of [`SAMPLE_TIME`].
const BUSY_SHARE_MAX: f64 = 0.8;
const SAMPLE_TIME: Duration = Duration::from_millis(500);
/// The first test in the queue starts after this time in any case. The running ones may be waiting
/// for a fixture that it builds.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// The unit of `/proc/stat` (`USER_HZ`).
const TICKS_PER_SECOND: f64 = 100.0;

static RUNNING: AtomicUsize = AtomicUsize::new(0);
static QUEUE: Mutex<()> = Mutex::new(());

thread_local! {
    static SLOT: OnceCell<Slot> = const { OnceCell::new() };
}

/// Counts a test as running until its thread ends.
struct Slot;

impl Drop for Slot {
    fn drop(&mut self) {
        RUNNING.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Waits until the calling test may run. Returns at once on later calls, and on a thread that a test
/// has started, which has no name.
pub fn wait_for_admission() {
    if std::thread::current().name().is_some() {
        SLOT.with(|slot| _ = slot.get_or_init(admit));
    }
}

fn admit() -> Slot {
    let _first_in_queue = QUEUE.lock().unwrap_or_else(PoisonError::into_inner);
    let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
    let (deadline, mut sample) = (Instant::now() + WAIT_MAX, Sample::take());
    while RUNNING.load(Ordering::Relaxed) >= TESTS_PER_CORE * cores && crate::poll_again(deadline) {
        if sample.at.elapsed() >= SAMPLE_TIME {
            let earlier = std::mem::replace(&mut sample, Sample::take());
            if sample
                .busy_cores_since(&earlier)
                .is_some_and(|it| it < BUSY_SHARE_MAX * cores as f64)
            {
                break;
            }
        }
    }
    RUNNING.fetch_add(1, Ordering::Relaxed);
    Slot
}

/// The processor time that the machine has used so far.
struct Sample {
    at: Instant,
    busy_ticks: Option<u64>,
}

impl Sample {
    fn take() -> Self {
        let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
        Self { at: Instant::now(), busy_ticks: busy_ticks(&stat) }
    }

    fn busy_cores_since(&self, earlier: &Self) -> Option<f64> {
        let ticks = self.busy_ticks?.checked_sub(earlier.busy_ticks?)?;
        Some(ticks as f64 / TICKS_PER_SECOND / (self.at - earlier.at).as_secs_f64())
    }
}

/// Adds up the first line of `/proc/stat`, except for the idle time, the time waiting for I/O, and
/// the time of guests, which the user time includes.
fn busy_ticks(stat: &str) -> Option<u64> {
    let fields = stat.lines().next()?.strip_prefix("cpu ")?.split_whitespace();
    let busy = fields.take(8).enumerate().filter(|(index, _)| ![3, 4].contains(index));
    busy.map(|(_, ticks)| ticks.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_busy_time_counts() {
        assert_eq!(busy_ticks("cpu  1 2 4 1000 2000 8 16 32 64 128\ncpu0 1 1 1 1\n"), Some(63));
        assert_eq!(busy_ticks(""), None);
    }
}
