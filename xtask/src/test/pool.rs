//! Runs as many tests at a time as the processors have time for.
//!
//! Some tests keep a core busy, and others mostly wait. With a fixed number of threads, the first
//! kind causes elections and timeouts, and the second kind leaves the cores idle.

use std::num::NonZero;
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{fs, thread};

/// The number of tests for each core that may always run.
const TESTS_PER_CORE_MIN: usize = 2;
const TESTS_PER_CORE_MAX: usize = 8;
/// The limit rises while the cores are busy for less than this share of the time.
const BUSY_SHARE_LOW: f64 = 0.9;
/// The limit falls while the cores are busy for more than this share of the time.
const BUSY_SHARE_HIGH: f64 = 0.97;
const SAMPLE_TIME: Duration = Duration::from_millis(500);
/// The unit of `/proc/stat` (`USER_HZ`).
const TICKS_PER_SECOND: f64 = 100.0;

/// Starts `run` for each item, in their order. Passes each result to `finish` when it is ready.
pub fn run_all<T: Send, R: Send>(
    items: Vec<T>,
    run: impl Fn(T) -> R + Sync,
    mut finish: impl FnMut(R),
) {
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    let mut limit = TESTS_PER_CORE_MIN * cores;
    let mut sample = Sample::take();
    let mut waiting = items.into_iter();
    let mut running = 0;
    let (sender, results) = mpsc::channel();

    thread::scope(|threads| {
        while running > 0 || waiting.len() > 0 {
            for item in waiting.by_ref().take(limit.saturating_sub(running)) {
                let (sender, run) = (sender.clone(), &run);
                threads.spawn(move || sender.send(run(item)).is_ok());
                running += 1;
            }

            if let Ok(result) = results.recv_timeout(SAMPLE_TIME.saturating_sub(sample.age())) {
                running -= 1;
                finish(result);
            }

            if sample.age() >= SAMPLE_TIME {
                let earlier = std::mem::replace(&mut sample, Sample::take());
                if let Some(busy_cores) = sample.busy_cores_since(&earlier) {
                    limit = next_limit(limit, busy_cores, cores);
                }
            }
        }
    });
}

/// Returns the number of tests that may run, after a sample in which `busy_cores` were in use.
fn next_limit(limit: usize, busy_cores: f64, cores: usize) -> usize {
    let busy_share = busy_cores / cores as f64;
    let wanted = if busy_share < BUSY_SHARE_LOW {
        limit + 1
    } else if busy_share > BUSY_SHARE_HIGH {
        limit - 1
    } else {
        limit
    };
    wanted.clamp(TESTS_PER_CORE_MIN * cores, TESTS_PER_CORE_MAX * cores)
}

/// The processor time that the machine has used so far.
struct Sample {
    at: Instant,
    busy_ticks: Option<u64>,
}

impl Sample {
    fn take() -> Self {
        let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
        Self { at: Instant::now(), busy_ticks: busy_ticks(&stat) }
    }

    fn age(&self) -> Duration {
        self.at.elapsed()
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

    #[test]
    fn the_limit_follows_the_load_within_its_bounds() {
        for (limit, busy_cores, expected) in
            [(6, 1.0, 7), (6, 1.9, 6), (6, 2.0, 5), (4, 2.0, 4), (16, 0.0, 16)]
        {
            assert_eq!(next_limit(limit, busy_cores, 2), expected, "{limit} at {busy_cores}");
        }
    }

    #[test]
    fn each_item_runs_once() {
        let mut results = Vec::new();
        run_all(Vec::from_iter(0..1000), |item| item * 2, |result| results.push(result));
        results.sort_unstable();
        assert_eq!(results, Vec::from_iter((0..2000).step_by(2)));
    }
}
