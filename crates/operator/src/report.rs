//! Computes a configuration's status from its verdict and the agents' reports. This module does no
//! I/O.

use crate::agent_config::{FieldError, join_errors};
use crate::agent_status::{AgentStatus, AgentStatuses, ClusterReport, JobRecord};
use crate::desired::Verdict;
use crate::resources::{
    Condition, ConfigurationStatus, EtcdBackupConfiguration, RestorePoints, Run,
};
use crate::secret_hints::with_secret_hint;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use rekindle_agent::monitor::overview::{How, Standing};
use rekindle_agent::state::alert::{Alarm, AlertName, Severity};
use rekindle_agent::state::cause::{Cause, Component};
use rekindle_protocol::failure_kind::FailureKind;
use rekindle_protocol::health::FindingKind;
use rekindle_protocol::jobs::JobOutput;
use rekindle_protocol::protection::Restorable;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of job runs in a status.
const RECORDS_MAX: usize = 20;
/// Maximum length of a message, in characters.
const MESSAGE_CHARS_MAX: usize = 1000;
/// Minimum interval between status updates that only advance the restore points.
const STATUS_UPDATE_INTERVAL: SignedDuration = SignedDuration::from_secs(120);
/// Alerts that mean that continuous backup is not reaching an archive.
const CAPTURE_ALERTS: [AlertName; 3] =
    [AlertName::NotFollowed, AlertName::ArchiveBehind, AlertName::NotGuarded];

/// Why a condition is False, without the times and counts of its message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Problem {
    /// The configuration is invalid, or its Secrets are missing.
    Fields(Vec<FieldError>),
    /// The API server rejects the agents' workload.
    Rejection(ErrorIdentity),
    /// An alert is firing.
    Alert {
        /// The node or the job that the message names.
        about: String,
        name: AlertName,
        subject: String,
        finding: Option<FindingKind>,
        error: ErrorIdentity,
    },
    /// An agent cannot use a destination.
    Destination { node: String, place: String, error: ErrorIdentity },
    /// The backups do not protect the cluster.
    Unprotected(Restorable),
}

impl Problem {
    fn of_alert(about: &str, alarm: &Alarm) -> Self {
        let cause = alarm.cause.as_ref();
        Self::Alert {
            about: about.to_owned(),
            name: alarm.name.clone(),
            subject: alarm.subject.clone(),
            finding: cause.and_then(|cause| cause.finding.clone()),
            error: ErrorIdentity::new(cause.map(|cause| cause.kind), &alarm.summary),
        }
    }

    fn of_destination(node: &str, place: &str, kind: Option<FailureKind>, why: &str) -> Self {
        let error = ErrorIdentity::new(kind, why);
        Self::Destination { node: node.to_owned(), place: place.to_owned(), error }
    }
}

/// What stays equal while one error repeats.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ErrorIdentity {
    Kind(FailureKind),
    /// The words of an error without a specific kind, except for times and counts.
    Words(String),
}

impl ErrorIdentity {
    fn new(kind: Option<FailureKind>, message: &str) -> Self {
        use FailureKind::{Failed, Transient, Unknown};
        match kind {
            None | Some(Unknown | Failed | Transient) => {
                let is_number = |word: &str| word.starts_with(|c: char| c.is_ascii_digit());
                Self::Words(message.split_whitespace().filter(|word| !is_number(word)).collect())
            }
            Some(kind) => Self::Kind(kind),
        }
    }
}

/// The problems of a status, by the type of the condition. They are not stored in the resource.
pub(crate) type Problems = BTreeMap<String, Problem>;

/// Computes the status of a configuration, and its problems. `before` is its previous status.
pub(crate) fn compute_status(
    configuration: &EtcdBackupConfiguration,
    before: ConfigurationStatus,
    verdict: &Verdict,
    statuses: &AgentStatuses,
    now: Timestamp,
) -> (ConfigurationStatus, Problems) {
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
    let states = judge.conditions();
    let problems = states
        .iter()
        .filter_map(|(type_, state)| Some(((*type_).to_owned(), state.problem.clone()?)))
        .collect();
    let conditions = states.into_iter().map(|(type_, state)| {
        let old =
            before.conditions.iter().find(|it| it.type_ == type_ && it.status == state.status);
        // The CRD's default condition has no generation, and no real time.
        let old = old.filter(|old| old.observed_generation.is_some() || generation.is_none());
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
    let status = ConfigurationStatus {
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
        archives: remote_archives(before.archives, &clusters),
        estimated_restore_seconds: seconds.or(before.estimated_restore_seconds),
        records: match records.is_empty() {
            // Keep the previous job runs while no agent responds.
            true => before.records,
            false => records.iter().take(RECORDS_MAX).map(|(node, it)| to_run(node, it)).collect(),
        },
    };
    (status, problems)
}

/// The configured archives in object storage that have had a restore point.
fn remote_archives(
    before: Vec<String>,
    clusters: &BTreeMap<&String, &ClusterReport>,
) -> Vec<String> {
    if clusters.is_empty() {
        return before;
    }
    let destinations = clusters.values().flat_map(|it| &it.view.destinations);
    let used = destinations.filter(|it| it.is_archive && it.place.contains("://"));
    let used = used.filter(|it| it.newest.is_some() || before.contains(&it.place));
    used.map(|it| it.place.clone()).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Whether the new status must be written. Changes to the restore points alone are written at most
/// every two minutes.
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

/// Whether the change from `old` to `new` deserves an event. A condition that stays False gets one if
/// its problem changes, but not if only times or counts do. `old_problems` is `None` if another
/// process wrote `old`.
pub(crate) fn needs_event(
    (old, old_problems): (Option<&Condition>, Option<&Problems>),
    (new, new_problems): (&Condition, &Problems),
) -> bool {
    if new.status == "Unknown" {
        return false;
    }
    let Some(old) = old.filter(|old| old.status == new.status && old.reason == new.reason) else {
        return true;
    };
    match old_problems {
        Some(old_problems) => old_problems.get(&new.type_) != new_problems.get(&new.type_),
        None => new.status == "False" && old.message != new.message,
    }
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
    truncate_to(text, MESSAGE_CHARS_MAX)
}

/// Collapses `text` to one line and truncates it to `chars` characters.
pub(crate) fn truncate_to(text: &str, chars: usize) -> String {
    rekindle_os::text::truncate(&text.split_whitespace().collect::<Vec<_>>().join(" "), chars)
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
    /// Set if the status is False, and the reason alone does not identify the problem.
    problem: Option<Problem>,
}

impl ConditionState {
    fn because(self, problem: Problem) -> Self {
        Self { problem: Some(problem), ..self }
    }
}

fn state(status: &'static str, reason: &'static str, message: impl Into<String>) -> ConditionState {
    ConditionState { status, reason, message: message.into(), problem: None }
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
            return state("False", "Refused", message)
                .because(Problem::Fields(self.verdict.errors.clone()));
        }
        let Some(group) = &self.verdict.workload else {
            return state(
                "False",
                "NotGuarded",
                "The configuration is not assigned to an agent yet.",
            );
        };
        if let Some(reason) = &self.verdict.rejection {
            let message = format!(
                "Kubernetes rejects the agent: {reason}. Check spec.podTemplate. If an agent is already running, it keeps running."
            );
            return state("False", "AgentRejected", message)
                .because(Problem::Rejection(ErrorIdentity::new(None, reason)));
        }
        if let Some(lacking) = self.lacking(false) {
            return lacking;
        }
        if let Some(silent) = self.silent_agent() {
            return silent;
        }
        if self.clusters.is_empty() {
            let message = format!(
                "No agent has loaded this configuration yet. If this persists, check that \
                 nodes match spec.nodeSelector and have the directories in spec.hostPaths: kubectl \
                 describe daemonsets,replicasets,pods -l app.kubernetes.io/instance={group}"
            );
            return state("False", "AgentsBegin", message);
        }
        if let Some(state) = self.discovery_failure() {
            return state;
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
            Some((node, alarm)) => self.alert_failure("Alarm", node, alarm),
            None => self.backup_summary(),
        }
    }

    /// The `Ready` condition of agents that run without a critical alert.
    fn backup_summary(&self) -> ConditionState {
        let views = || self.clusters.iter().map(|(node, cluster)| (node, &cluster.view));
        let lost = views().filter(|(_, view)| view.newest.is_none());
        let mut failures = lost.filter_map(|(node, view)| {
            let mut destinations = view.destinations.iter();
            destinations.find_map(|it| Some((node, &it.place, it.failure.as_ref()?)))
        });
        if let Some((node, place, why)) = failures.next() {
            return self
                .destination_failure(
                    "NoBackup",
                    &format!("{node} has no backup in {place}: {why}"),
                    place,
                    None,
                )
                .because(Problem::of_destination(node, place, None, why));
        }
        let known = views()
            .map(|(_, view)| view)
            .filter(|view| view.newest.is_some() || view.protection.state != Restorable::Nothing);
        let mut message = match known.min_by_key(|view| view.standing) {
            Some(view) if view.protection.state == Restorable::Unknown => {
                return state("Unknown", "AgentsBegin", &view.verdict);
            }
            Some(view) if !view.protection.is_protected => {
                return state("False", "Behind", &view.verdict)
                    .because(Problem::Unprotected(view.protection.state));
            }
            Some(view) if view.standing == Standing::Begins => {
                return state("Unknown", "AgentsBegin", &view.verdict);
            }
            Some(view) if view.standing < Standing::Begins => {
                return state("False", "Alarm", &view.verdict);
            }
            Some(view) => view.verdict.clone(),
            None => "The agents are running, and are waiting for the first backup.".to_owned(),
        };
        let alarms = || views().flat_map(|(_, view)| &view.alarms);
        let names: BTreeSet<_> = alarms().map(|alarm| alarm.name.label("")).collect();
        if !names.is_empty() {
            message = format!("{message} Warnings: {}.", Vec::from_iter(names).join(", "));
        }
        let causes: Vec<_> = alarms().filter_map(|alarm| alarm.cause.clone()).collect();
        let spec = &self.configuration.spec;
        state("True", "Guarded", with_secret_hint(spec, &message, &causes))
    }

    /// A False condition for an alert, with the Secrets that may have caused it.
    fn alert_failure(&self, reason: &'static str, about: &str, alarm: &Alarm) -> ConditionState {
        let message = format!("{about}: {}. {}", alarm.summary, alarm.remedy);
        let same = |cause: &Cause| alarm.cause_label() == Some(cause.to_string());
        let causes: Vec<_> = self.causes().filter(same).collect();
        state("False", reason, with_secret_hint(&self.configuration.spec, &message, &causes))
            .because(Problem::of_alert(about, alarm))
    }

    /// A False condition for a destination that fails, with the Secrets that may have caused that.
    fn destination_failure(
        &self,
        reason: &'static str,
        message: &str,
        place: &str,
        known: Option<Cause>,
    ) -> ConditionState {
        // Backups continue while the cluster is only degraded.
        let of_etcd = self.causes().filter(|it| it.component == Component::Etcd);
        let of_etcd = of_etcd.filter(|it| it.kind != FailureKind::Degraded);
        let mut causes: Vec<_> = known.map_or_else(|| of_etcd.collect(), |cause| vec![cause]);
        causes.extend(causes.is_empty().then(|| Cause::storage(place, FailureKind::Unknown)));
        state("False", reason, with_secret_hint(&self.configuration.spec, message, &causes))
    }

    fn causes(&self) -> impl Iterator<Item = Cause> {
        self.clusters
            .values()
            .flat_map(|it| &it.view.alarms)
            .filter_map(|alarm| alarm.cause.clone())
    }

    /// A False condition if Secrets are missing: those of the remote storage, or all others.
    fn lacking(&self, of_storage: bool) -> Option<ConditionState> {
        let is_storage = |error: &FieldError| error.field.to_lowercase().contains("remotestorage");
        let errors = self.verdict.partial_errors.iter().filter(|it| is_storage(it) == of_storage);
        let errors: Vec<_> = errors.cloned().collect();
        let effect = if of_storage { "" } else { " The agents keep using the previous value." };
        let message = format!("{}.{effect}", join_errors(&errors));
        (!errors.is_empty())
            .then(|| state("False", "Lacking", message).because(Problem::Fields(errors)))
    }

    /// An Unknown condition if an agent is unreachable, because its last report may be outdated.
    fn silent_agent(&self) -> Option<ConditionState> {
        let workload = self.verdict.workload.as_ref()?;
        let mut agents = self.statuses.iter().filter(|(_, agent)| agent.workload == *workload);
        let (node, why) = agents.find_map(|(node, it)| Some((node, it.poll_error.as_ref()?)))?;
        Some(state("Unknown", "AgentSilent", format!("Cannot reach the agent on {node}: {why}.")))
    }

    /// The state of `Ready` if an agent finds no etcd on its node, or cannot read its files.
    fn discovery_failure(&self) -> Option<ConditionState> {
        if self.configuration.spec.etcd.is_some() {
            return None;
        }
        self.clusters.iter().find_map(|(node, cluster)| {
            let view = &cluster.view;
            let alarm = view.alarms.iter().find(|alarm| alarm.name == AlertName::NotChecked)?;
            (view.check_failure == Some(FailureKind::NotFound)).then(|| {
                state("False", "EtcdNotFound", format!("{node}: {}.", alarm.summary))
                    .because(Problem::of_alert(node, alarm))
            })
        })
    }

    fn remote_reachable(&self) -> ConditionState {
        if let Some(known) = self.lacking(true).or_else(|| self.silent_agent()) {
            return known;
        }
        let remotes = || {
            let all = self.clusters.iter().flat_map(|(node, cluster)| {
                cluster.view.destinations.iter().map(move |it| (node, it))
            });
            all.filter(|(_, it)| it.place.contains("://"))
        };
        let failed = remotes().find_map(|(node, it)| Some((node, it, it.failure.as_ref()?)));
        if let Some((node, destination, why)) = failed {
            let verb = if destination.is_archive { "reach" } else { "write to" };
            let message = format!("{node} cannot {verb} {}: {why}", destination.place);
            return self
                .destination_failure("Away", &message, &destination.place, None)
                .because(Problem::of_destination(node, &destination.place, None, why));
        }
        // An agent retries a failed job before it raises an alert. Report the first failure here,
        // so that a wrong Secret is visible immediately.
        let last = remotes().find_map(|(node, it)| {
            let (_, cluster) = self.clusters.iter().find(|(name, _)| *name == node)?;
            let last = cluster.records.iter().find(|record| record.job == it.name)?;
            Some((node, it, last, last.reason.as_ref().filter(|_| !last.is_done())?))
        });
        if let Some((node, destination, run, why)) = last {
            let message = format!("{node} cannot write to {}: {why}", destination.place);
            let kind = run.failure.as_ref().map(|failure| failure.kind);
            return self
                .destination_failure("Away", &message, &destination.place, run.cause())
                .because(Problem::of_destination(node, &destination.place, kind, why));
        }
        match remotes().any(|(_, it)| it.protection.state >= Restorable::Until) {
            true => state(
                "True",
                "Written",
                "The remote storage has backups, and the last write succeeded.",
            ),
            false => state(
                "Unknown",
                "NothingWritten",
                "No backup has been found in the remote storage yet.",
            ),
        }
    }

    fn capturing(&self) -> ConditionState {
        if let Some(silent) = self.silent_agent() {
            return silent;
        }
        let behind = self.clusters.iter().find_map(|(node, cluster)| {
            let behind = |alarm: &&Alarm| CAPTURE_ALERTS.contains(&alarm.name);
            cluster.view.alarms.iter().find(behind).map(|alarm| (node, alarm))
        });
        if let Some((node, alarm)) = behind {
            return self.alert_failure("Behind", node, alarm);
        }
        let archives = self.clusters.values().flat_map(|it| &it.view.destinations);
        let worst =
            archives.filter(|it| it.is_archive).map(|it| it.protection).min_by_key(|it| it.state);
        match worst.map(|protection| (protection.state, protection.summary())) {
            Some((Restorable::Current, _)) => state(
                "True",
                "Following",
                "Continuous backup is running, and point-in-time recovery is available.",
            ),
            Some((Restorable::Until, summary)) => state("False", "Behind", format!("{summary}.")),
            Some((_, summary)) => state("Unknown", "Begins", format!("{summary}.")),
            None => state("Unknown", "Begins", "No archive has a restore point yet."),
        }
    }

    /// Returns True if a verification with one of `methods` has passed. A failing `job` makes the
    /// condition False, regardless of earlier successes.
    fn verified(&self, methods: &[How], job: &str, not: &'static str) -> ConditionState {
        let mut alarms = self.clusters.values().flat_map(|it| &it.view.alarms);
        let fails = |alarm: &&Alarm| {
            matches!(alarm.name, AlertName::JobFailed | AlertName::JobOverdue)
                && alarm.subject.starts_with(job)
                || alarm.name == AlertName::BackupLost
        };
        if let Some(alarm) = alarms.find(fails) {
            return self.alert_failure("Failed", &alarm.subject, alarm);
        }
        // A verification also yields a proof, but only a drill measures the restore time.
        let views = self.clusters.values().map(|it| &it.view);
        let views = views.filter(|view| job != "drill-" || view.restore_seconds.is_some());
        let proofs = views.flat_map(|view| &view.proofs);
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

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_agent::monitor::overview::{ClusterView, Destination, Standing};
    use rekindle_protocol::protection::Protection;
    use serde_json::json;

    type Evaluation = (Vec<Condition>, Problems);

    fn conditions(change: impl FnOnce(&mut AgentStatus, &mut Verdict)) -> Vec<Condition> {
        evaluate(change).0
    }

    /// Evaluates a configuration whose only agent has no backup.
    fn evaluate(change: impl FnOnce(&mut AgentStatus, &mut Verdict)) -> Evaluation {
        let spec = json!({"remoteStorage": {"s3": {"bucket": "b", "secretRef": {"name": "keys"}}}});
        let configuration =
            EtcdBackupConfiguration::new("etcd", serde_json::from_value(spec).unwrap());
        let view = ClusterView {
            standing: Standing::Lost,
            protection: Protection { state: Restorable::Nothing, ..Protection::default() },
            ..ClusterView::default()
        };
        let clusters = [("etcd".to_owned(), ClusterReport { view, ..Default::default() })].into();
        let mut agent = AgentStatus { workload: "w".to_owned(), poll_error: None, clusters };
        let mut verdict = Verdict { workload: Some("w".to_owned()), ..Verdict::default() };
        change(&mut agent, &mut verdict);
        let (statuses, now) = ([("node".to_owned(), agent)].into(), Timestamp::UNIX_EPOCH);
        let (status, problems) = compute_status(
            &configuration,
            ConfigurationStatus::default(),
            &verdict,
            &statuses,
            now,
        );
        (status.conditions, problems)
    }

    fn failing(why: &str) -> Evaluation {
        evaluate(|agent, _| {
            agent.clusters.get_mut("etcd").unwrap().view.destinations.push(Destination {
                name: "snapshot-s3".to_owned(),
                place: "s3://b/%s.db".to_owned(),
                failure: Some(why.to_owned()),
                ..Destination::default()
            });
        })
    }

    #[test]
    fn messages_agree_with_their_status() {
        let statuses = |all: &[Condition]| format!("{} {}", all[0].status, all[1].status);
        let new = conditions(|_, _| ());
        assert_eq!(statuses(&new), "True Unknown");
        assert!(new[0].message.contains("waiting for the first backup"), "{new:?}");

        let (denied, _) = failing("denied");
        assert_eq!(statuses(&denied), "False False");
        assert!(denied.iter().all(|it| it.message.contains("Secret keys")), "{denied:?}");

        let silent = conditions(|agent, _| agent.poll_error = Some("refused".to_owned()));
        assert!(silent.iter().all(|it| it.reason == "AgentSilent"), "{silent:?}");

        let lacking = conditions(|_, verdict| {
            let (field, message) = ("etcd.tlsSecretRef".to_owned(), "Secret not found".to_owned());
            verdict.partial_errors.push(FieldError { field, message });
        });
        assert_eq!(statuses(&lacking), "False Unknown");
    }

    /// Evaluates a configuration whose agent has a critical `NotChecked` alert.
    fn unchecked(kind: Option<FailureKind>, summary: &str) -> Evaluation {
        evaluate(|agent, _| {
            let view = &mut agent.clusters.get_mut("etcd").unwrap().view;
            view.check_failure = kind;
            view.alarms.push(Alarm {
                name: AlertName::NotChecked,
                severity: Severity::Critical,
                cluster: "etcd".to_owned(),
                subject: String::new(),
                summary: summary.to_owned(),
                remedy: String::new(),
                since: Timestamp::UNIX_EPOCH,
                cause: kind.and_then(|kind| Cause::of_kind(kind, "")),
                muted: false,
            });
        })
    }

    fn has_event((old, before): &Evaluation, (new, after): &Evaluation) -> bool {
        needs_event((old.first(), Some(before)), (&new[0], after))
    }

    #[test]
    fn new_cause_produces_an_event() {
        assert!(has_event(&failing("denied"), &failing("unknown authority")));
        assert!(!has_event(&failing("denied at 10:00"), &failing("denied at 10:05")));

        let tls = unchecked(Some(FailureKind::EtcdTls), "a");
        assert!(has_event(&tls, &unchecked(Some(FailureKind::EtcdDenied), "a")));
        assert!(!has_event(&tls, &unchecked(Some(FailureKind::EtcdTls), "reworded")));
    }

    #[test]
    fn restart_repeats_no_event_for_an_unchanged_condition() {
        let (stored, _) = failing("denied");
        for (why, expected) in [("denied", false), ("unknown authority", true)] {
            let (new, problems) = failing(why);
            assert_eq!(needs_event((stored.first(), None), (&new[0], &problems)), expected);
        }
    }

    #[test]
    fn discovery_failure_is_recognised_by_its_kind() {
        for (kind, summary, reason) in [
            (Some(FailureKind::NotFound), "reworded", "EtcdNotFound"),
            (Some(FailureKind::EtcdTls), "set spec.hostPaths", "Alarm"),
            (None, "set spec.hostPaths", "Alarm"),
        ] {
            assert_eq!(unchecked(kind, summary).0[0].reason, reason, "{kind:?}: {summary}");
        }
    }
}
