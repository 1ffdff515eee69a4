//! Decides which notifications one webhook needs, from the alerts that it was notified of. No I/O
//! and no clock.

use super::outbox::{AlertId, Notification};
use super::{diagnosis, warm_up};
use crate::monitor::causes::{AlertGroup, group_by_cause, group_key, is_further_failure, rank};
use crate::state::AgentState;
use crate::state::alert::{Alarm, AlertKey, Severity};
use crate::state::cause::{Automation, Component};
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;

/// An outage that began this much later than the reported one is another one.
const NEW_OUTAGE: SignedDuration = SignedDuration::from_secs(60);
/// Time after which people are told what remains of a failure of etcd that has partly ended.
const REMAINDER_DELAY: SignedDuration = SignedDuration::from_mins(5);
/// Maximum time for which a message waits for the confirmation that data is lost.
const LOSS_DELAY_MAX: SignedDuration = SignedDuration::from_mins(5);

/// How a webhook is kept up to date.
#[derive(Clone, Copy, Debug)]
pub(super) struct Policy {
    /// Interval between notifications for an alert that keeps firing.
    pub repeat: SignedDuration,
    /// Whether the receiver identifies an alert by its labels, which include severity and cause.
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
        let automation = |alarm: &Alarm| alarm.cause.as_ref().map(|cause| cause.automation);
        let has_new_advice =
            automation(alarm) != automation(last) && automation(alarm) != Some(Automation::Idle);
        let is_worse = alarm.finding().is_some()
            && rank(alarm) < rank(last)
            && !is_further_failure(last, alarm);
        alarm.severity < last.severity
            || has_new_advice
            || is_worse
            || is_further_failure(alarm, last)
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
    /// For each message about etcd whose own alert has ended, the time since which other alerts
    /// have kept it open.
    outdated_since: BTreeMap<AlertId, Timestamp>,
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

    /// Moves the times of the firing alerts by a step of the clock.
    pub(super) fn follow_clock_step(&mut self, step: SignedDuration) {
        let of_alerts = self.firing.values_mut().flat_map(|(alarm, sent)| {
            let outage = alarm.cause.as_mut().and_then(|cause| cause.outage.as_mut());
            sent.iter_mut().chain(outage.map(|outage| &mut outage.since))
        });
        for time in of_alerts.chain(self.outdated_since.values_mut()) {
            *time = time.saturating_add(step).unwrap_or(*time);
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
        agent: &AgentState,
        policy: Policy,
        now: Timestamp,
    ) -> Vec<Notification> {
        let is_undecided = |alarm: &Alarm| warm_up::is_undecided(alarm, agent, now);
        if !policy.groups_causes {
            return self.update(found, is_undecided, policy, now);
        }
        let (held, ready): (Vec<_>, Vec<_>) =
            group_by_cause(found).into_iter().partition(|group| {
                let is_known = self.firing.contains_key(&policy.id(group.leader));
                let must_wait =
                    group.is_premature(agent.max_lag, now) || self.awaits_loss(group.leader, now);
                diagnosis::is_pending(group.leader, agent, now) || (must_wait && !is_known)
            });
        self.resend_outdated(&ready, policy, now);
        let messages: Vec<_> =
            ready.iter().map(|group| group.message(agent.max_lag, now)).collect();
        let stays_open = |alarm: &Alarm| {
            // An alert that has joined another cause is not resolved.
            found.iter().any(|other| other.key() == alarm.key())
                || held.iter().any(|group| group_key(group.leader) == group_key(alarm))
                || diagnosis::may_continue(alarm, agent, now)
                || is_undecided(alarm)
        };
        self.update(&messages, stays_open, policy, now)
    }

    /// Whether an alert that was just sent has turned out to be caused by lost data. The alert about
    /// the loss follows. A second message with the first title would hide it, and seem to end with
    /// the first one.
    fn awaits_loss(&self, alarm: &Alarm, now: Timestamp) -> bool {
        let is_recent = |sent: Timestamp| sent <= now && now.duration_since(sent) < LOSS_DELAY_MAX;
        let was_sent = |(last, sent): &(Alarm, Option<Timestamp>)| {
            last.key() == alarm.key() && sent.is_some_and(is_recent)
        };
        alarm.cause.as_ref().is_some_and(|cause| cause.component == Component::ArchiveData)
            && self.firing.values().any(was_sent)
    }

    /// Makes a message about etcd due if it has been wrong for [`REMAINDER_DELAY`], as when the
    /// quorum has returned and one member stays down.
    fn resend_outdated(&mut self, groups: &[AlertGroup<'_>], policy: Policy, now: Timestamp) {
        let earlier = std::mem::take(&mut self.outdated_since);
        for group in groups {
            let id = policy.id(group.leader);
            let Some((last, sent)) = self.firing.get_mut(&id) else { continue };
            let is_of_etcd = last.cause.as_ref().is_some_and(|it| it.component == Component::Etcd);
            if !is_of_etcd || group.alerts().any(|alarm| alarm.key() == last.key()) {
                continue;
            }
            let since = earlier.get(&id).copied().unwrap_or(now);
            if now.duration_since(since) >= REMAINDER_DELAY {
                *sent = None;
            }
            self.outdated_since.insert(id, since);
        }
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
            let mut alarm = alarm.clone();
            // With another label, the receiver would take it for a second alert.
            if let Some((last, _)) = known.filter(|_| policy.separates_severities) {
                alarm.cause.clone_from(&last.cause);
            }
            if known.is_none_or(|(last, sent)| policy.is_news(&alarm, last) || is_due(*sent)) {
                due.push(notification(&alarm, false));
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
    use crate::state::alert::AlertName;
    use crate::state::cause::Cause;
    use rekindle_protocol::failure_kind::FailureKind;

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

    #[test]
    fn a_step_of_the_clock_repeats_no_notification() {
        for step in [-600, 600] {
            let mut tracker = Tracker::default();
            assert_eq!(tracker.update(&[alarm("a")], |_| false, PLAIN, at(0)).len(), 1);
            tracker.follow_clock_step(SignedDuration::from_secs(step));
            assert_eq!(tracker.update(&[alarm("a")], |_| false, PLAIN, at(step + 1)), []);
        }
    }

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
    fn alertmanager_keeps_the_first_cause_of_an_alert() {
        let mut tracker = Tracker::default();
        let mut sent = |component, second| {
            let cause = Some(Cause::new(component, "", FailureKind::Unknown));
            let found = [Alarm { cause, ..alarm("a") }];
            let due = tracker.update(&found, |_| false, ALERTMANAGER, at(second));
            due.iter().filter_map(|it| it.alarm.cause_label()).collect::<Vec<_>>()
        };
        assert_eq!(sent(Component::Job, 0), ["job"]);
        assert_eq!(sent(Component::Etcd, 1), [""; 0]);
        assert_eq!(sent(Component::Etcd, 100), ["job"]);
    }

    #[test]
    fn a_chat_is_told_of_a_loss_that_a_lag_turns_out_to_be() {
        let of = |name, component| {
            let cause = Some(Cause::new(component, "a", FailureKind::Unknown));
            Alarm { name, cause, ..alarm("a") }
        };
        let lag = |component| of(AlertName::ArchiveBehind, component);
        let loss = || of(AlertName::BackupLost, Component::ArchiveData);
        let (mut tracker, state) = (Tracker::default(), AgentState::new(at(0)));
        let mut sent = |found: &[Alarm], second| {
            let chat = Policy { groups_causes: true, ..PLAIN };
            let due = tracker.update_causes(found, &state, chat, at(second));
            due.into_iter().map(|it| (it.alarm.name, it.is_resolved)).collect::<Vec<_>>()
        };
        assert_eq!(sent(&[lag(Component::Storage)], 0), [(AlertName::ArchiveBehind, false)]);
        assert_eq!(sent(&[lag(Component::ArchiveData)], 2), []);
        let both = [lag(Component::ArchiveData), loss()];
        assert_eq!(sent(&both, 14), [(AlertName::BackupLost, false)]);
        assert_eq!(sent(&[loss()], 60), [(AlertName::ArchiveBehind, true)]);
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
