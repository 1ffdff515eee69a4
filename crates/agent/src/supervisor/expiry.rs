//! Decides when to check whether the storage will delete an archive's objects.

use super::context::ClusterContext;
use crate::jobs::records::now;
use crate::state::evidence::evidence_lifetime;
use rekindle_archive::{Archive, ExpiryCheck, ExpiryStatus};
use std::time::{Duration, Instant};

/// Maximum pause for each request of a check. It is reached with the default `alerts.maxLag`.
const PAUSE_PER_REQUEST_MAX: Duration = Duration::from_secs(600);
/// Maximum number of requests of a check that confirms an expiry in the future.
const CONFIRMATION_REQUESTS: u32 = 3;

/// Watches one archive.
#[derive(Default)]
pub(super) struct ExpiryWatch {
    check: ExpiryCheck,
    checked_at: Option<Instant>,
    /// The number of requests that the next check is expected to send.
    requests: u32,
}

impl ExpiryWatch {
    /// Runs the check if it is due, or if the responses to other reads of `archive` show a change.
    pub(super) fn poll(&mut self, context: &ClusterContext, place: &str, archive: &Archive) {
        let pause = pause(context.shared.lock().max_lag, self.requests);
        let is_due = self.checked_at.is_none_or(|at| at.elapsed() >= pause);
        if !is_due && !self.check.has_news(archive.store()) {
            return;
        }
        let status = self.check.run(archive.store(), now());
        self.checked_at = Some(Instant::now());
        self.requests = self.check.requests();
        if matches!(&status, ExpiryStatus::Announced(expiry) if expiry.date > now()) {
            self.requests = self.requests.min(CONFIRMATION_REQUESTS);
        }
        if status == ExpiryStatus::Unknown || context.stop.is_set() {
            return;
        }
        context.with_state(|state| {
            let checks = state.checks.entry(place.to_owned()).or_default();
            let is_announced = matches!(status, ExpiryStatus::Announced(_));
            checks.expiry_since = is_announced.then(|| checks.expiry_since.unwrap_or_else(now));
            checks.expiry = status;
        });
    }
}

/// The pause after a check. It grows with the check's requests, because object storage charges for
/// them.
fn pause(max_lag: Duration, requests: u32) -> Duration {
    let per_request = evidence_lifetime(max_lag).saturating_mul(2).min(PAUSE_PER_REQUEST_MAX);
    per_request.saturating_mul(requests.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_is_six_requests_an_hour() {
        let max_lag = rekindle_config::Alarms::default().behind.0;
        assert_eq!(pause(max_lag, 6), Duration::from_secs(3600));
    }
}
