//! Decides which notifications one webhook needs, from the alerts that it was notified of. No I/O
//! and no clock.

use super::outbox::{AlertId, Notification};
use crate::monitor::causes::{group_by_cause, group_key};
use crate::state::alert::{Alarm, AlertKey, AlertName, Severity};
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;
use std::time::Duration;

/// An outage that began this much later than the reported one is another one.
const NEW_OUTAGE: SignedDuration = SignedDuration::from_secs(60);

/// How a webhook is kept up to date.
#[derive(Clone, Copy, Debug)]
pub(super) struct Policy {
    /// Interval between notifications for an alert that keeps firing.
    pub repeat: SignedDuration,
    /// Whether the receiver treats each severity of an alert as a separate alert.
    pub separates_severities: bool,
    /// Whether the receiver resolves an alert that is not repeated.
    pub expires_alerts: bool,
    /// Whether people read the messages, and get one for each cause.
    pub groups_causes: bool,
}

impl Policy {
    fn key(self, alarm: &Alarm) -> AlertKey {
        if self.groups_causes { group_key(alarm) } else { alarm.key() }
    }

    fn id(self, alarm: &Alarm) -> AlertId {
        (self.key(alarm), self.separates_severities.then_some(alarm.severity))
    }

    /// Whether the receiver must get `alarm` at once, although it has the `last` one.
    fn is_news(self, alarm: &Alarm, last: &Alarm) -> bool {
        if !self.groups_causes || alarm.cause.is_none() {
            return alarm.is_news_after(last) || alarm.cause_label() != last.cause_label();
        }
        // The effects of a cause end one by one, so a lower severity is no news.
        let outage = |alarm: &Alarm| alarm.cause.as_ref()?.outage.clone();
        let is_new_outage = outage(alarm).zip(outage(last)).is_some_and(|(new, old)| {
            new.until.is_none() && new.since.duration_since(old.since) > NEW_OUTAGE
        });
        let has_new_command = alarm.name == AlertName::RecoveryWanted && last.name != alarm.name;
        alarm.severity < last.severity
            || has_new_command
            || (is_new_outage && alarm.severity == Severity::Critical)
    }
}

/// The alerts that may be firing at one webhook.
#[derive(Default)]
pub(super) struct Tracker {
    /// Each firing alert as last sent, and when. The time is `None` if it is to be sent again.
    firing: BTreeMap<AlertId, (Alarm, Option<Timestamp>)>,
    /// Resolutions that the webhook has not accepted yet.
    resolving: BTreeMap<AlertId, Notification>,
}

impl Tracker {
    /// Takes over the [`Self::open_alerts`] of the previous run of the agent.
    pub(super) fn restore(&mut self, alerts: &[Alarm], policy: Policy) {
        self.firing.extend(alerts.iter().map(|alarm| (policy.id(alarm), (alarm.clone(), None))));
    }

    /// The alerts that the webhook may consider to be firing.
    pub(super) fn open_alerts(&self) -> impl Iterator<Item = &Alarm> {
        let firing = self.firing.values().map(|(alarm, _)| alarm);
        firing.chain(self.resolving.values().map(|notification| &notification.alarm))
    }

    /// Makes all firing alerts due, or only the one with the given ID.
    pub(super) fn resend(&mut self, only: Option<&AlertId>) {
        for (id, (_, sent)) in &mut self.firing {
            if only.is_none_or(|only| only == id) {
                *sent = None;
            }
        }
    }

    /// Records that a resolution was delivered or has expired.
    pub(super) fn finish(&mut self, resolution: &Notification) {
        if self.resolving.get(&resolution.id) == Some(resolution) {
            self.resolving.remove(&resolution.id);
        }
    }

    /// Like [`Self::update`], with one notification for each cause if the policy asks for that.
    pub(super) fn update_causes(
        &mut self,
        found: &[Alarm],
        is_undecided: impl Fn(&Alarm) -> bool,
        (policy, max_lag): (Policy, Duration),
        now: Timestamp,
    ) -> Vec<Notification> {
        if !policy.groups_causes {
            return self.update(found, is_undecided, policy, now);
        }
        let mut groups = group_by_cause(found);
        groups.retain(|it| {
            !it.is_premature(max_lag, now) || self.firing.contains_key(&policy.id(it.leader))
        });
        let messages: Vec<_> = groups.iter().map(|group| group.message(max_lag, now)).collect();
        // An alert that has joined another cause is not resolved.
        let is_firing = |alarm: &Alarm| found.iter().any(|it| it.key() == alarm.key());
        self.update(&messages, |alarm| is_firing(alarm) || is_undecided(alarm), policy, now)
    }

    /// Returns the notifications that are due, firing alerts first. An alert that is not in `found`
    /// is resolved unless `is_undecided`.
    pub(super) fn update(
        &mut self,
        found: &[Alarm],
        is_undecided: impl Fn(&Alarm) -> bool,
        policy: Policy,
        now: Timestamp,
    ) -> Vec<Notification> {
        // A time in the future, from a clock that was ahead, must not suppress a notification.
        let is_due = |sent: Option<Timestamp>| {
            sent.is_none_or(|sent| sent > now || now.duration_since(sent) >= policy.repeat)
        };
        let notification = |alarm: &Alarm, is_resolved| Notification {
            id: policy.id(alarm),
            alarm: alarm.clone(),
            is_resolved,
            at: now,
        };
        let found: BTreeMap<_, _> = found.iter().map(|alarm| (policy.key(alarm), alarm)).collect();
        let mut due = Vec::new();
        for &alarm in found.values() {
            let known = self.firing.get(&policy.id(alarm));
            if known.is_none_or(|(last, sent)| policy.is_news(alarm, last) || is_due(*sent)) {
                due.push(notification(alarm, false));
            }
        }
        for (id, (alarm, sent)) in &self.firing {
            match found.get(&id.0) {
                Some(current) if policy.id(current) == *id => {}
                None if is_undecided(alarm) => {
                    if policy.expires_alerts && is_due(*sent) {
                        due.push(notification(alarm, false));
                    }
                }
                _ => due.push(notification(alarm, true)),
            }
        }
        for sent in &due {
            if sent.is_resolved {
                self.firing.remove(&sent.id);
                self.resolving.insert(sent.id.clone(), sent.clone());
            } else {
                self.resolving.remove(&sent.id);
                self.firing.insert(sent.id.clone(), (sent.alarm.clone(), Some(now)));
            }
        }
        due
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::monitor::notify) fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_000_000 + second).unwrap()
    }

    pub(in crate::monitor::notify) fn alarm(subject: &str) -> Alarm {
        Alarm {
            name: AlertName::JobFailed,
            severity: Severity::Critical,
            cluster: "prod".to_owned(),
            subject: subject.to_owned(),
            summary: "it failed".to_owned(),
            remedy: "fix it".to_owned(),
            since: at(0),
            muted: false,
            cause: None,
        }
    }

    const REPEAT: SignedDuration = SignedDuration::from_secs(100);
    const PLAIN: Policy = Policy {
        repeat: REPEAT,
        separates_severities: false,
        expires_alerts: false,
        groups_causes: false,
    };
    const ALERTMANAGER: Policy = Policy {
        repeat: REPEAT,
        separates_severities: true,
        expires_alerts: true,
        groups_causes: false,
    };

    /// Each step is a time, the alerts and the expected notifications. `a` is a warning and `A` the
    /// same alert when critical. `?` means that missing alerts are undecided.
    #[track_caller]
    fn check(policy: Policy, steps: &[(i64, &str, &str)]) {
        let mut tracker = Tracker::default();
        for &(second, letters, expected) in steps {
            let to_alarm = |letter: char| Alarm {
                severity: if letter.is_uppercase() {
                    Severity::Critical
                } else {
                    Severity::Warning
                },
                summary: letter.to_string(),
                ..alarm(&letter.to_lowercase().to_string())
            };
            let found: Vec<_> = letters.chars().filter(|it| *it != '?').map(to_alarm).collect();
            let due = tracker.update(&found, |_| letters.contains('?'), policy, at(second));
            let sign = |it: &Notification| if it.is_resolved { "-" } else { "+" };
            let due: String = due.iter().flat_map(|it| [sign(it), &it.alarm.summary]).collect();
            assert_eq!(due, expected, "at {second}");
        }
    }

    #[test]
    fn an_alert_is_sent_on_fire_repeat_and_resolve() {
        let start = [(0, "a", "+a"), (1, "ab", "+b"), (99, "ab", ""), (100, "ab", "+a")];
        check(PLAIN, &[&start[..], &[(101, "b", "+b-a"), (102, "", "-b"), (103, "", "")]].concat());
    }

    #[test]
    fn a_change_of_severity_is_sent_at_once() {
        check(PLAIN, &[(0, "a", "+a"), (1, "A", "+A"), (2, "a", "+a"), (3, "", "-a")]);
        check(ALERTMANAGER, &[(0, "a", "+a"), (1, "A?", "+A-a"), (2, "a", "+a-A"), (3, "", "-a")]);
    }

    #[test]
    fn an_undecided_alert_stays_open() {
        check(PLAIN, &[(0, "a", "+a"), (100, "?", ""), (101, "", "-a")]);
        check(ALERTMANAGER, &[(0, "a", "+a"), (1, "?", ""), (100, "?", "+a")]);
    }

    #[test]
    fn an_alert_is_open_until_its_resolution_is_delivered() {
        let mut tracker = Tracker::default();
        tracker.restore(&[alarm("a")], PLAIN);
        let due = tracker.update(&[], |_| false, PLAIN, at(1));
        assert_eq!(tracker.open_alerts().count(), 1);
        tracker.finish(&due[0]);
        assert_eq!(tracker.open_alerts().count(), 0);
    }
}
