//! Bandwidth limiting for storage requests.

use parking_lot::Mutex;
use std::num::NonZeroU64;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// A rate limiter in bytes per second, shared by all concurrent uploads and downloads.
#[derive(Debug)]
pub(super) struct RateLimiter {
    bytes_per_second: NonZeroU64,
    /// The earliest time at which the next transfer may start.
    free_at: Mutex<Instant>,
}

impl RateLimiter {
    pub(super) fn new(per_second: NonZeroU64) -> Self {
        Self { bytes_per_second: per_second, free_at: Mutex::new(Instant::now()) }
    }

    /// Waits until the rate limit allows transferring `bytes` bytes.
    pub(super) async fn acquire(&self, bytes: usize) {
        let begins = self.reserve(bytes, Instant::now());
        sleep_until(begins).await;
    }

    fn reserve(&self, bytes: usize, now: Instant) -> Instant {
        let takes = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second.get() as f64);
        let mut free_at = self.free_at.lock();
        let begins = (*free_at).max(now);
        *free_at = begins + takes;
        begins
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_rate_without_crediting_idle_time() {
        let pace = RateLimiter::new(NonZeroU64::new(1000).unwrap());
        let start = Instant::now();
        let after = |millis| start + Duration::from_millis(millis);
        assert_eq!(pace.reserve(500, after(10)), after(10));
        assert_eq!(pace.reserve(500, after(10)), after(510));
        assert_eq!(pace.reserve(1, after(5000)), after(5000));
    }
}
