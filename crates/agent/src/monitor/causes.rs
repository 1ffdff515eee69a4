//! Groups alerts by their cause, for the people who read them.

use super::summary::sanitize;
use crate::state::alert::{Alarm, AlertKey, AlertName, Severity};
use crate::state::cause::{Component, Outage, finding_rank, is_cluster_failure};
use jiff::{SignedDuration, Timestamp};
use rekindle_protocol::health::FindingKind;
use std::collections::BTreeMap;
use std::time::Duration;

/// After the findings of the health check, the alerts that describe a cause best come first.
const LEADERS: [AlertName; 11] = [
    AlertName::NoQuorum,
    AlertName::BroughtBack,
    AlertName::RecoveryWanted,
    AlertName::StateDiskFailing,
    AlertName::NotFollowed,
    AlertName::BackupLost,
    AlertName::ArchiveBehind,
    AlertName::BackupUnavailable,
    AlertName::BaseFailed,
    AlertName::FilesDeleted,
    AlertName::JobFailed,
];
/// Maximum number of effects that a message names.
const EFFECTS_SHOWN_MAX: usize = 6;
/// Continuous backup that stops this much later than a member has failed for a reason of its own.
const EFFECT_DELAY_MAX: SignedDuration = SignedDuration::from_mins(5);

/// The alerts of one cause.
#[derive(Debug)]
pub struct AlertGroup<'a> {
    /// The alert that describes the cause best.
    pub leader: &'a Alarm,
    /// The other alerts.
    pub effects: Vec<&'a Alarm>,
}

/// The identity of an alert's group. Clusters share a storage and the state directory.
pub(crate) fn group_key(alarm: &Alarm) -> AlertKey {
    let Some(cause) = &alarm.cause else { return alarm.key() };
    let is_shared = matches!(cause.component, Component::Storage | Component::StateDirectory);
    let cluster = if is_shared { String::new() } else { alarm.cluster.clone() };
    (AlertName::Unknown("Cause".to_owned()), cluster, cause.to_string())
}

/// How well an alert describes its cause. The lowest is the best.
pub(crate) fn rank(alarm: &Alarm) -> (usize, usize) {
    match alarm.finding().and_then(finding_rank) {
        Some(rank) => (0, rank),
        None => (1, LEADERS.iter().position(|name| *name == alarm.name).unwrap_or(LEADERS.len())),
    }
}

/// Whether `alarm` reports a further failure, although it has the same cause label as `earlier`.
pub(crate) fn is_further_failure(alarm: &Alarm, earlier: &Alarm) -> bool {
    let is_new = alarm.since > earlier.since;
    match (alarm.finding(), earlier.finding()) {
        (Some(FindingKind::Down), Some(FindingKind::Down)) => is_new,
        // Every member can have the NOSPACE alarm, and an outage can hide the whole cluster.
        (Some(FindingKind::NoSpace | FindingKind::Unreached), _) => false,
        (Some(finding), _) => is_new && is_cluster_failure(finding),
        (None, before) => {
            alarm.name == AlertName::NotFollowed
                && alarm.since.duration_since(earlier.since) > EFFECT_DELAY_MAX
                && alarm.cause.as_ref().is_some_and(|cause| cause.component == Component::Etcd)
                && !before.is_some_and(is_cluster_failure)
        }
    }
}

/// Groups alerts by their cause. Critical groups come first, and then the older ones.
pub fn group_by_cause(alarms: &[Alarm]) -> Vec<AlertGroup<'_>> {
    let mut by_cause: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for alarm in alarms {
        by_cause.entry(group_key(alarm)).or_default().push(alarm);
    }
    let mut groups: Vec<_> = by_cause.into_values().map(AlertGroup::new).collect();
    groups.sort_by_key(|group| (group.severity(), group.leader.since));
    groups
}

impl<'a> AlertGroup<'a> {
    /// Chooses the leader of `alerts`, of which there is at least one.
    fn new(mut alerts: Vec<&'a Alarm>) -> Self {
        alerts.sort_by_key(|alarm| (rank(alarm), alarm.severity));
        // The latest failure leads, unless the whole cluster has failed.
        let is_decided = alerts[0].finding().is_some_and(is_cluster_failure);
        let further = (0..alerts.len())
            .filter(|&index| !is_decided && is_further_failure(alerts[index], alerts[0]));
        let leader = further.max_by_key(|&index| alerts[index].since).unwrap_or(0);
        Self { leader: alerts.remove(leader), effects: alerts }
    }

    pub(crate) fn alerts(&self) -> impl Iterator<Item = &Alarm> {
        std::iter::once(self.leader).chain(self.effects.iter().copied())
    }

    /// The highest severity among the alerts.
    pub fn severity(&self) -> Severity {
        self.alerts().map(|alarm| alarm.severity).min().unwrap_or(self.leader.severity)
    }

    /// The outage that lasts and began first, or else one that has ended.
    fn outage(&self) -> Option<&Outage> {
        let outages = self.alerts().filter_map(|alarm| alarm.cause.as_ref()?.outage.as_ref());
        outages.min_by_key(|outage| (outage.until.is_some(), outage.since))
    }

    /// The description of the cause.
    pub fn summary(&self) -> String {
        let (leader, outage) = (self.leader, self.outage().filter(|outage| outage.until.is_none()));
        match leader.cause.as_ref().zip(outage) {
            // That alert does not have the error.
            Some((cause, outage)) if leader.name == AlertName::JobOverdue => {
                sanitize(&format!("storage {} cannot be used: {}", cause.subject, outage.error))
            }
            _ => leader.summary.clone(),
        }
    }

    /// Whether a message must wait. An outage that may still become critical would cause a second one.
    pub(crate) fn is_premature(&self, max_lag: Duration, now: Timestamp) -> bool {
        self.severity() == Severity::Warning
            && self.outage().is_some_and(|it| !has_lasted(it, max_lag, now))
    }

    /// The group as one alert. An outage that has lasted for `max_lag` is critical.
    pub(crate) fn message(&self, max_lag: Duration, now: Timestamp) -> Alarm {
        let is_long =
            self.outage().is_some_and(|it| it.until.is_none() && has_lasted(it, max_lag, now));
        let mut message = self.leader.clone();
        message.severity = if is_long { Severity::Critical } else { self.severity() };
        message.summary = self.summary();
        message.cause.iter_mut().for_each(|cause| cause.outage = self.outage().cloned());
        let describe = |alarm: &&Alarm| {
            let cluster = Some(&alarm.cluster).filter(|it| **it != self.leader.cluster);
            let label = alarm.name.label(&alarm.subject);
            match cluster.filter(|it| !it.is_empty()) {
                Some(cluster) => format!("{label} in cluster {cluster}"),
                None => label,
            }
        };
        let shown: Vec<_> = self.effects.iter().take(EFFECTS_SHOWN_MAX).map(describe).collect();
        if !shown.is_empty() {
            let more = if self.effects.len() > shown.len() { " and more" } else { "" };
            message.summary += &format!(". With the same cause: {}{more}", shown.join(", "));
        }
        message
    }
}

fn has_lasted(outage: &Outage, time: Duration, now: Timestamp) -> bool {
    now.duration_since(outage.since).unsigned_abs() >= time
}
