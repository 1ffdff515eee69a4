//! Computes a configuration's status from its verdict and the agents' reports. This module does no
//! I/O.

use crate::agent_config::join_errors;
use crate::agent_status::{AgentStatus, AgentStatuses, ClusterReport, JobRecord};
use crate::desired::Verdict;
use crate::resources::{
    Condition, ConfigurationStatus, EtcdBackupConfiguration, RestorePoints, Run,
};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use rekindle_agent::monitor::overview::How;
use rekindle_agent::state::alert::{Alarm, Severity};
use rekindle_protocol::jobs::JobOutput;
use std::collections::BTreeMap;

/// Maximum number of job runs in a status.
const RECORDS_MAX: usize = 20;
/// Maximum length of a message, in characters.
const MESSAGE_CHARS_MAX: usize = 1000;
/// Minimum interval between status updates that only advance the restore points.
const STATUS_UPDATE_INTERVAL: SignedDuration = SignedDuration::from_secs(120);
/// Alerts that mean that continuous backup is not reaching an archive.
const CAPTURE_ALERTS: [&str; 3] = ["NotFollowed", "ArchiveBehind", "NotGuarded"];

/// Computes the status of a configuration. `before` is its previous status.
#[must_use]
pub(crate) fn compute_status(
    configuration: &EtcdBackupConfiguration,
    before: ConfigurationStatus,
    verdict: &Verdict,
    statuses: &AgentStatuses,
    now: Timestamp,
) -> ConfigurationStatus {
    let name = configuration.name_any();
    let is_of = |agent: &&AgentStatus| Some(&agent.workload) == verdict.workload.as_ref();
    let told = |(node, agent)| {
        let agent: &AgentStatus = agent;
        Some((node, agent.clusters.get(&name)?))
    };
    let clusters: BTreeMap<&String, &ClusterReport> =
        statuses.iter().filter(|(_, agent)| is_of(agent)).filter_map(told).collect();
    let generation = configuration.metadata.generation;
    let judge = ConditionEvaluator { configuration, verdict, clusters: &clusters, statuses };
    let conditions = judge.conditions().into_iter().map(|(type_, state)| {
        let old =
            before.conditions.iter().find(|it| it.type_ == type_ && it.status == state.status);
        Condition {
            type_: type_.to_owned(),
            status: state.status.to_owned(),
            reason: state.reason.to_owned(),
            message: truncate_message(&state.message),
            last_transition_time: old.map_or(now, |old| old.last_transition_time),
            observed_generation: generation,
        }
    });
    let records = records(&clusters);
    let newest = clusters.values().filter_map(|it| Some(it.view.newest.as_ref()?.at)).max();
    let oldest = clusters.values().filter_map(|it| it.oldest_point).min();
    let done = records.iter().filter(|(_, record)| record.is_done() && record.is_backup());
    let seconds =
        clusters.values().filter_map(|it| it.view.restore_seconds).fold(None, max_seconds);
    ConfigurationStatus {
        observed_generation: generation,
        agents: verdict.workload.clone(),
        conditions: conditions.collect(),
        last_success: done
            .map(|(_, record)| truncate_to_second(record.ended))
            .max()
            .or(before.last_success),
        restore_points: (newest.is_some() || oldest.is_some())
            .then(|| RestorePoints {
                oldest: oldest.map(truncate_to_second),
                newest: newest.map(truncate_to_second),
            })
            .or(before.restore_points),
        estimated_restore_seconds: seconds.or(before.estimated_restore_seconds),
        records: match records.is_empty() {
            // Keep the previous job runs while no agent responds.
            true => before.records,
            false => records.iter().take(RECORDS_MAX).map(|(node, it)| to_run(node, it)).collect(),
        },
    }
}

/// Whether the new status must be written. Changes to the restore points alone are written at most
/// every two minutes.
#[must_use]
pub(crate) fn needs_update(
    old: &ConfigurationStatus,
    new: &ConfigurationStatus,
    written: Option<Timestamp>,
    now: Timestamp,
) -> bool {
    if written.is_none_or(|written| now.duration_since(written) >= STATUS_UPDATE_INTERVAL) {
        return old != new;
    }
    let newest = |status: &ConfigurationStatus| status.restore_points.as_ref()?.newest;
    let still = |status: &ConfigurationStatus| ConfigurationStatus {
        restore_points: None,
        ..status.clone()
    };
    still(old) != still(new) || newest(old).is_none() != newest(new).is_none()
}

/// Truncates a time to whole seconds.
fn truncate_to_second(at: Timestamp) -> Timestamp {
    Timestamp::from_second(at.as_second()).unwrap_or(at)
}

fn max_seconds(one: Option<i64>, seconds: f64) -> Option<i64> {
    one.max(Some(seconds.ceil() as i64))
}

/// Collapses `text` to one line and truncates it to 1,000 characters.
pub(crate) fn truncate_message(text: &str) -> String {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    match text.char_indices().nth(MESSAGE_CHARS_MAX) {
        Some((at, _)) => format!("{}…", text.get(..at).unwrap_or_default()),
        None => text,
    }
}

/// Returns the job runs of all agents, newest first.
fn records<'a>(
    clusters: &BTreeMap<&'a String, &'a ClusterReport>,
) -> Vec<(&'a String, &'a JobRecord)> {
    let of = |(node, cluster): (&&'a String, &&'a ClusterReport)| {
        let node = *node;
        cluster.records.iter().map(move |record| (node, record))
    };
    let mut records: Vec<_> = clusters.iter().flat_map(of).collect();
    records.sort_by_key(|(node, record)| (std::cmp::Reverse(record.began), *node, &record.job));
    records
}

/// Converts an agent's job record to an entry of the resource's status.
#[must_use]
pub(crate) fn to_run(node: &str, record: &JobRecord) -> Run {
    let output = record.output.as_ref().and_then(JobOutput::decode);
    let file = output.as_ref().and_then(JobOutput::file);
    let mut result = record.outcome.clone();
    if let Some(first) = result.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    Run {
        backup_timestamp: truncate_to_second(record.began),
        job: record.job.clone(),
        result,
        reason: record.reason.as_deref().map(truncate_message),
        file_name: file.map(|file| file.rsplit('/').next().unwrap_or(file).to_owned()),
        revision: output.as_ref().and_then(JobOutput::revision),
        size: output.as_ref().and_then(|output| i64::try_from(output.bytes()?).ok()),
        node: node.to_owned(),
    }
}

/// Status, reason and message of a condition.
struct ConditionState {
    status: &'static str,
    reason: &'static str,
    message: String,
}

fn state(status: &'static str, reason: &'static str, message: impl Into<String>) -> ConditionState {
    ConditionState { status, reason, message: message.into() }
}

struct ConditionEvaluator<'a> {
    configuration: &'a EtcdBackupConfiguration,
    verdict: &'a Verdict,
    clusters: &'a BTreeMap<&'a String, &'a ClusterReport>,
    statuses: &'a AgentStatuses,
}

impl ConditionEvaluator<'_> {
    fn conditions(&self) -> Vec<(&'static str, ConditionState)> {
        let spec = &self.configuration.spec;
        let mut all = vec![("Ready", self.ready())];
        if spec.remote_storage.is_some() || !spec.more_remote_storage.is_empty() {
            all.push(("RemoteReachable", self.remote_reachable()));
        }
        if spec.capture.is_some() {
            all.push(("Capturing", self.capturing()));
            all.push((
                "Proven",
                self.verified(&[How::Drilled, How::Proven, How::Compared], "verify-", "NotProven"),
            ));
        }
        if spec.drill.is_some() {
            all.push((
                "Drilled",
                self.verified(&[How::Drilled, How::Proven], "drill-", "NotDrilled"),
            ));
        }
        all
    }

    fn ready(&self) -> ConditionState {
        if !self.verdict.errors.is_empty() {
            let before = match self.verdict.workload {
                Some(_) => " The previous configuration stays in effect.",
                None => " No backups are being taken.",
            };
            let message = format!("{}.{before}", join_errors(&self.verdict.errors));
            return state("False", "Refused", message);
        }
        let Some(group) = &self.verdict.workload else {
            return state(
                "False",
                "NotGuarded",
                "The configuration is not assigned to an agent yet.",
            );
        };
        let mut of_group = self.statuses.iter().filter(|(_, agent)| agent.workload == *group);
        let silent = of_group.find_map(|(node, agent)| Some((node, agent.poll_error.as_ref()?)));
        if let Some((node, why)) = silent {
            let message = format!("Cannot reach the agent on {node}: {why}.");
            return state("Unknown", "AgentSilent", message);
        }
        if self.clusters.is_empty() {
            let message = format!(
                "No agent has loaded this configuration yet. If this persists, run: kubectl \
                 describe pods -l app.kubernetes.io/instance={group}"
            );
            return state("False", "AgentsBegin", message);
        }
        if self.configuration.spec.paused {
            return state(
                "True",
                "Paused",
                "Scheduled jobs are paused because spec.paused is true.",
            );
        }
        let critical = self.clusters.iter().find_map(|(node, cluster)| {
            let urgent = |alarm: &&Alarm| alarm.severity == Severity::Critical;
            cluster.view.alarms.iter().find(urgent).map(|alarm| (node, alarm))
        });
        match critical {
            Some((node, alarm)) => {
                let message = format!("{node}: {}. {}", alarm.summary, alarm.remedy);
                state("False", "Alarm", message)
            }
            None => state("True", "Guarded", self.agent_summary()),
        }
    }

    fn agent_summary(&self) -> String {
        let mut verdicts = self.clusters.values().map(|it| it.view.verdict.clone());
        verdicts.next().unwrap_or_default()
    }

    fn remote_reachable(&self) -> ConditionState {
        if !self.verdict.partial_errors.is_empty() {
            return state(
                "False",
                "Lacking",
                format!("{}.", join_errors(&self.verdict.partial_errors)),
            );
        }
        let remotes = || {
            let all = self.clusters.iter().flat_map(|(node, cluster)| {
                cluster.view.destinations.iter().map(move |it| (node, it))
            });
            all.filter(|(_, it)| it.place.contains("://"))
        };
        let failed = remotes().find_map(|(node, it)| Some((node, it, it.failure.as_ref()?)));
        if let Some((node, destination, why)) = failed {
            let message = format!("{node} cannot reach {}: {why}", destination.place);
            return state("False", "Away", message);
        }
        // An agent retries a failed job before it raises an alert. Report the first failure here,
        // so that a wrong Secret is visible immediately.
        let last = remotes().find_map(|(node, it)| {
            let (_, cluster) = self.clusters.iter().find(|(name, _)| *name == node)?;
            let last = cluster.records.iter().find(|record| record.job == it.name)?;
            Some((node, it, last.reason.as_ref().filter(|_| !last.is_done())?))
        });
        if let Some((node, destination, why)) = last {
            let message = format!("{node} cannot write to {}: {why}", destination.place);
            return state("False", "Away", message);
        }
        match remotes().any(|(_, it)| it.newest.is_some()) {
            true => state(
                "True",
                "Written",
                "The remote storage has backups, and the last write succeeded.",
            ),
            false => state(
                "Unknown",
                "NothingWritten",
                "No backup has been written to the remote storage yet.",
            ),
        }
    }

    fn capturing(&self) -> ConditionState {
        let behind = self.clusters.iter().find_map(|(node, cluster)| {
            let behind = |alarm: &&Alarm| CAPTURE_ALERTS.contains(&alarm.name);
            cluster.view.alarms.iter().find(behind).map(|alarm| (node, alarm))
        });
        if let Some((node, alarm)) = behind {
            return state(
                "False",
                "Behind",
                format!("{node}: {}. {}", alarm.summary, alarm.remedy),
            );
        }
        let archives = self.clusters.values().flat_map(|it| &it.view.destinations);
        let has = archives.filter(|it| it.is_archive).any(|it| it.newest.is_some());
        match has {
            true => state(
                "True",
                "Following",
                "Continuous backup is running, and point-in-time recovery is available.",
            ),
            false => state("Unknown", "Begins", "No archive has a restore point yet."),
        }
    }

    /// Returns True if a verification with one of `methods` has passed. A failing `job` makes the
    /// condition False, regardless of earlier successes.
    fn verified(&self, methods: &[How], job: &str, not: &'static str) -> ConditionState {
        let mut alarms = self.clusters.values().flat_map(|it| &it.view.alarms);
        let fails = |it: &&Alarm| it.name.starts_with("Job") && it.subject.starts_with(job);
        if let Some(Alarm { subject, summary, remedy, .. }) = alarms.find(fails) {
            return state("False", "Failed", format!("{subject}: {summary}. {remedy}"));
        }
        let proofs = self.clusters.values().flat_map(|it| &it.view.proofs);
        let newest = proofs.filter(|it| methods.contains(&it.how)).max_by_key(|it| it.at);
        match newest {
            Some(proof) => {
                let message = format!("{}, at {}.", proof.words, truncate_to_second(proof.at));
                state("True", "Seen", message)
            }
            None if self.lacks_private_key() => {
                let what = "The archives are not verified or pruned, because they are encrypted and no \
                     private key is configured. Set encryption.identitySecretRef, or verify and \
                     prune them from another host.";
                state("Unknown", "Encrypted", what)
            }
            None => state("Unknown", not, "This scheduled check has not completed yet."),
        }
    }

    /// Whether the archives are encrypted and the agents have no private key.
    fn lacks_private_key(&self) -> bool {
        let encryption = self.configuration.spec.encryption.as_ref();
        encryption.is_some_and(|it| !it.recipients.is_empty() && it.identity_secret_ref.is_none())
    }
}
