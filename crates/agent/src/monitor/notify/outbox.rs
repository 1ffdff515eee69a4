//! Notifications that one webhook has not accepted yet, and when each is tried again. No I/O and no clock.
//!
//! Each alert is retried on its own schedule, so a notification that the webhook never accepts delays no other.

use crate::state::alert::AlertKey;
use serde_json::Value;
use std::time::{Duration, Instant};

/// Delay before the first retry. It doubles with each failure, up to [`RETRY_MAX`].
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// How long a resolved alert is retried. A firing alert is retried for as long as it fires.
const RESOLVED_EXPIRY: Duration = Duration::from_secs(24 * 3600);

/// One request to a webhook.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Notification {
    pub alert: AlertKey,
    pub is_resolved: bool,
    pub body: Value,
}

/// The undelivered notifications of one alert.
struct Pending {
    /// The current state of the alert.
    latest: Notification,
    /// The state before `latest`, sent first so that an alert that fired and resolved during an outage is still seen.
    earlier: Option<Notification>,
    /// When `latest` was added.
    added: Instant,
    /// Failed attempts since `latest` was added.
    failures: u32,
    due: Instant,
}

/// A delivery problem for the agent log.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum DeliveryProblem {
    /// The first attempt failed. Later failures of the same notification are not reported.
    Failed { alert: AlertKey, cause: String },
    /// The notification was dropped after [`RESOLVED_EXPIRY`].
    Expired { alert: AlertKey, cause: String },
}

/// The undelivered notifications of one webhook, with one entry per alert.
#[derive(Default)]
pub(super) struct Outbox(Vec<Pending>);

impl Outbox {
    /// Adds a notification, which is due at once. It replaces an undelivered one of the same alert and state.
    pub(super) fn add(&mut self, latest: Notification, now: Instant) {
        let same_alert = self.0.iter().position(|pending| pending.latest.alert == latest.alert);
        let earlier = same_alert.map(|index| self.0.remove(index)).and_then(|pending| {
            let state_changed = pending.latest.is_resolved != latest.is_resolved;
            if state_changed { Some(pending.latest) } else { pending.earlier }
        });
        self.0.push(Pending { latest, earlier, added: now, failures: 0, due: now });
    }

    /// When the next attempt is due; `None` if everything was delivered.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.0.iter().map(|pending| pending.due).min()
    }

    /// Makes one attempt for one alert that is due. New notifications go before retries.
    pub(super) fn attempt(
        &mut self,
        now: Instant,
        mut send: impl FnMut(&Notification) -> Result<(), String>,
    ) -> Option<DeliveryProblem> {
        let due = self.0.iter_mut().enumerate().filter(|(_, pending)| pending.due <= now);
        let (index, pending) = due.min_by_key(|(_, it)| (it.failures > 0, it.due))?;
        pending.earlier.take_if(|earlier| send(earlier).is_ok());
        let Err(cause) = send(&pending.latest) else {
            // Drop an undelivered earlier state too, because it would be wrong if sent after the
            // current one.
            self.0.remove(index);
            return None;
        };
        let alert = pending.latest.alert.clone();
        if pending.latest.is_resolved && now.duration_since(pending.added) >= RESOLVED_EXPIRY {
            self.0.remove(index);
            return Some(DeliveryProblem::Expired { alert, cause });
        }
        let delay = RETRY_MIN.saturating_mul(2_u32.saturating_pow(pending.failures));
        pending.due = now + delay.min(RETRY_MAX);
        pending.failures = pending.failures.saturating_add(1);
        (pending.failures == 1).then_some(DeliveryProblem::Failed { alert, cause })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An outbox on a simulated clock. `+a` is alert `a` firing, `-a` is `a` resolved.
    struct Fixture {
        outbox: Outbox,
        now: Instant,
        problems: Vec<DeliveryProblem>,
    }

    impl Fixture {
        fn with(notifications: &[&str]) -> Self {
            let mut fixture =
                Self { outbox: Outbox::default(), now: Instant::now(), problems: Vec::new() };
            notifications.iter().for_each(|text| fixture.add(text));
            fixture
        }

        fn add(&mut self, text: &str) {
            let alert = ("JobFailed", "prod".to_owned(), text[1..].to_owned());
            let is_resolved = text.starts_with('-');
            self.outbox.add(Notification { alert, is_resolved, body: text.into() }, self.now);
        }

        /// Runs for this many seconds, and returns what the webhook accepted.
        fn run(&mut self, seconds: u64, accepts: impl Fn(&str) -> bool) -> Vec<String> {
            let end = self.now + Duration::from_secs(seconds);
            let mut accepted = Vec::new();
            while let Some(due) = self.outbox.next_due().filter(|due| *due <= end) {
                self.now = self.now.max(due);
                self.problems.extend(self.outbox.attempt(self.now, |notification| {
                    let text = notification.body.as_str().unwrap();
                    accepts(text).then(|| accepted.push(text.to_owned())).ok_or("500".to_owned())
                }));
            }
            self.now = end;
            accepted
        }
    }

    const DAY: u64 = 24 * 3600;

    #[test]
    fn a_firing_alert_arrives_within_30_seconds_after_any_outage() {
        let mut fixture = Fixture::with(&["+a"]);
        assert!(fixture.run(7 * DAY, |_| false).is_empty());
        assert_eq!(fixture.run(30, |_| true), ["+a"]);
        assert_eq!((fixture.problems.len(), fixture.outbox.next_due()), (1, None));
    }

    #[test]
    fn a_rejected_notification_delays_no_other() {
        let mut fixture = Fixture::with(&["+a", "+b"]);
        assert_eq!(fixture.run(0, |text| text != "+a"), ["+b"]);
        fixture.add("-a");
        assert_eq!(fixture.run(0, |text| text != "+a"), ["-a"]);
        assert!(fixture.run(DAY, |_| true).is_empty(), "a resolved alert must not fire again");
    }

    #[test]
    fn a_new_notification_goes_before_overdue_retries() {
        let mut fixture = Fixture::with(&["+a", "+b"]);
        fixture.run(0, |_| false);
        fixture.now += RETRY_MAX;
        fixture.add("+c");
        assert_eq!(fixture.run(0, |_| true), ["+c", "+a", "+b"]);
    }

    #[test]
    fn the_last_two_states_of_an_alert_arrive_in_order() {
        assert_eq!(Fixture::with(&["+a", "+a", "-a"]).run(0, |_| true), ["+a", "-a"]);
        assert_eq!(Fixture::with(&["+a", "-a", "+a", "+a"]).run(0, |_| true), ["-a", "+a"]);
    }

    #[test]
    fn a_resolved_alert_expires_after_a_day() {
        let mut fixture = Fixture::with(&["+a", "-a"]);
        fixture.run(DAY + 30, |_| false);
        assert!(matches!(
            fixture.problems[..],
            [DeliveryProblem::Failed { .. }, DeliveryProblem::Expired { .. }]
        ));
        assert_eq!(fixture.outbox.next_due(), None);
    }
}
