//! Rate limiting per IP address.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// Maximum number of tracked addresses. When it is exceeded, all buckets are reset.
const ADDRESSES_MAX: usize = 10_000;

/// A token bucket for each IP address.
#[derive(Debug)]
pub(super) struct RateLimiter {
    burst: f64,
    per_second: f64,
    tokens: BTreeMap<IpAddr, (f64, Instant)>,
}

impl RateLimiter {
    pub(super) fn new(burst: u32, per_second: f64) -> Self {
        Self { burst: f64::from(burst), per_second, tokens: BTreeMap::new() }
    }

    /// Takes one token. If the bucket is empty, returns the time until the next token is available.
    pub(super) fn take(&mut self, from: IpAddr, now: Instant) -> Result<(), Duration> {
        let left = self.tokens(from, now);
        if left < 1.0 {
            return Err(Duration::from_secs_f64((1.0 - left) / self.per_second));
        }
        self.tokens.insert(from, (left - 1.0, now));
        Ok(())
    }

    fn tokens(&mut self, from: IpAddr, now: Instant) -> f64 {
        if self.tokens.len() >= ADDRESSES_MAX && !self.tokens.contains_key(&from) {
            self.tokens.clear();
        }
        let Some((left, at)) = self.tokens.get(&from) else { return self.burst };
        let grown = now.saturating_duration_since(*at).as_secs_f64() * self.per_second;
        (left + grown).min(self.burst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_each_address_independently() {
        let (mut rate, now) = (RateLimiter::new(2, 4.0), Instant::now());
        let [one, other] = ["10.0.0.1", "10.0.0.2"].map(|ip| ip.parse().unwrap());
        assert!(rate.take(one, now).is_ok() && rate.take(one, now).is_ok());
        assert_eq!(rate.take(one, now), Err(Duration::from_millis(250)));
        assert!(rate.take(other, now).is_ok());
        assert!(rate.take(one, now + Duration::from_millis(250)).is_ok());
        assert!(rate.take(one, now + Duration::from_millis(260)).is_err());
    }
}
