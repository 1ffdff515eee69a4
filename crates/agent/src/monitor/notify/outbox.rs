//! Notifications that one webhook has not accepted yet, and when each is tried again. No I/O and no clock.
//!
//! Each alert is retried on its own schedule, so a notification that the webhook never accepts delays no other.

use super::transport::Failure;
use crate::state::alert::{Alarm, AlertKey, Severity};
use jiff::Timestamp;
use std::time::{Duration, Instant};

/// Delay before the first retry. It doubles with each failure, up to [`RETRY_MAX`].
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// How long a resolved alert is retried. A firing alert is retried for as long as it fires.
const RESOLVED_EXPIRY: Duration = Duration::from_secs(24 * 3600);

/// Identity of an alert at a webhook. It has a severity if the receiver tells alerts apart by it.
pub(super) type AlertId = (AlertKey, Option<Severity>);

/// One request to a webhook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Notification {
    pub id: AlertId,
    pub alarm: Alarm,
    pub is_resolved: bool,
    /// Time at which the alert was in this state.
    pub at: Timestamp,
}

/// The undelivered notifications of one alert.
struct Pending {
    /// The current state of the alert.
    latest: Notification,
    /// The state before `latest`, sent first so that an alert that fired and resolved during an outage is still seen.
    earlier: Option<Notification>,
    /// When `latest` was added.
    added: Instant,
    /// Failed attempts since the alert's state or severity changed.
    failures: u32,
    due: Instant,
}

/// The result of an attempt to deliver the current state of an alert.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Attempt {
    Delivered(Notification),
    /// The notification will be retried.
    Failed {
        alert: AlertKey,
        cause: String,
        is_first: bool,
    },
    /// The resolution failed, and was dropped after [`RESOLVED_EXPIRY`].
    Expired {
        resolution: Notification,
        cause: String,
    },
}

/// The undelivered notifications of one webhook, with one entry per alert.
#[derive(Default)]
pub(super) struct Outbox {
    pending: Vec<Pending>,
    /// End of the last `Retry-After`, which applies to all alerts.
    not_before: Option<Instant>,
}

impl Outbox {
    /// Adds a notification. It replaces an undelivered one of the same alert and state, and is due
    /// at once unless it only repeats that one.
    pub(super) fn add(&mut self, latest: Notification, now: Instant) {
        let mut earlier = None;
        if let Some(index) = self.pending.iter().position(|it| it.latest.id == latest.id) {
            let before = &mut self.pending[index].latest;
            let is_same_state = before.is_resolved == latest.is_resolved;
            if is_same_state && before.alarm.severity == latest.alarm.severity {
                *before = latest;
                return;
            }
            let before = self.pending.remove(index);
            earlier = if is_same_state { before.earlier } else { Some(before.latest) };
        }
        self.pending.push(Pending { latest, earlier, added: now, failures: 0, due: now });
    }

    /// When the next attempt is due; `None` if everything was delivered.
    pub(super) fn next_due(&self) -> Option<Instant> {
        let due = self.pending.iter().map(|pending| pending.due).min()?;
        Some(self.not_before.map_or(due, |not_before| due.max(not_before)))
    }

    /// Makes one attempt for one alert that is due. New notifications go before retries.
    pub(super) fn attempt(
        &mut self,
        now: Instant,
        mut send: impl FnMut(&Notification) -> Result<(), Failure>,
    ) -> Option<Attempt> {
        self.next_due().filter(|due| *due <= now)?;
        let due = self.pending.iter_mut().enumerate().filter(|(_, pending)| pending.due <= now);
        let (index, pending) = due.min_by_key(|(_, it)| (it.failures > 0, it.due))?;
        let result = match pending.earlier.as_ref().map(&mut send) {
            Some(Err(failure)) if failure.retry_after.is_some() => Err(failure),
            earlier_result => {
                pending.earlier.take_if(|_| earlier_result == Some(Ok(())));
                send(&pending.latest)
            }
        };
        let Err(Failure { cause, retry_after }) = result else {
            // Drop an undelivered earlier state too, because it would be wrong if sent after the
            // current one.
            return Some(Attempt::Delivered(self.pending.remove(index).latest));
        };
        self.not_before = retry_after.map(|delay| now + delay);
        if pending.latest.is_resolved && now.duration_since(pending.added) >= RESOLVED_EXPIRY {
            return Some(Attempt::Expired { resolution: self.pending.remove(index).latest, cause });
        }
        let delay = RETRY_MIN.saturating_mul(2_u32.saturating_pow(pending.failures));
        pending.due = now + delay.min(RETRY_MAX);
        pending.failures = pending.failures.saturating_add(1);
        let alert = pending.latest.alarm.key();
        Some(Attempt::Failed { alert, cause, is_first: pending.failures == 1 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::notify::tracker::tests::{alarm, at};

    /// An outbox on a simulated clock. `+a` is alert `a` firing, `-a` is `a` resolved.
    struct Fixture {
        outbox: Outbox,
        now: Instant,
        /// The attempts that are logged.
        problems: Vec<Attempt>,
    }

    impl Fixture {
        fn with(notifications: &[&str]) -> Self {
            let mut fixture =
                Self { outbox: Outbox::default(), now: Instant::now(), problems: Vec::new() };
            notifications.iter().for_each(|text| fixture.add(text));
            fixture
        }

        fn add(&mut self, text: &str) {
            let alarm = Alarm { summary: text.to_owned(), ..alarm(&text[1..2]) };
            let is_resolved = text.starts_with('-');
            let id = (alarm.key(), None);
            self.outbox.add(Notification { id, alarm, is_resolved, at: at(0) }, self.now);
        }

        /// Runs for this many seconds, and returns what the webhook accepted.
        fn run(&mut self, seconds: u64, accepts: impl Fn(&str) -> bool) -> Vec<String> {
            let end = self.now + Duration::from_secs(seconds);
            let mut accepted = Vec::new();
            while let Some(due) = self.outbox.next_due().filter(|due| *due <= end) {
                self.now = self.now.max(due);
                let attempt = self.outbox.attempt(self.now, |notification| {
                    let text = &notification.alarm.summary;
                    let result = accepts(text).then(|| accepted.push(text.clone()));
                    result.ok_or_else(|| "500".to_owned().into())
                });
                self.problems.extend(attempt.filter(|attempt| {
                    matches!(
                        attempt,
                        Attempt::Failed { is_first: true, .. } | Attempt::Expired { .. }
                    )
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
    fn a_repetition_replaces_the_queued_notification_without_another_warning() {
        let mut fixture = Fixture::with(&["+a old"]);
        fixture.run(60, |_| false);
        fixture.add("+a new");
        fixture.run(60, |_| false);
        assert_eq!(fixture.run(30, |_| true), ["+a new"]);
        assert_eq!(fixture.problems.len(), 1);
    }

    #[test]
    fn retry_after_delays_every_alert() {
        let mut fixture = Fixture::with(&["+a", "+b"]);
        let retry_after = Some(Duration::from_secs(45));
        fixture.outbox.attempt(fixture.now, |_| Err(Failure { cause: String::new(), retry_after }));
        assert!(fixture.run(44, |_| true).is_empty());
        assert_eq!(fixture.run(1, |_| true), ["+b", "+a"]);
    }

    #[test]
    fn a_resolved_alert_expires_after_a_day() {
        let mut fixture = Fixture::with(&["+a", "-a"]);
        fixture.run(DAY + 30, |_| false);
        assert!(matches!(fixture.problems[..], [Attempt::Failed { .. }, Attempt::Expired { .. }]));
        assert_eq!(fixture.outbox.next_due(), None);
    }
}
