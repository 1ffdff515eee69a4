//! Summarizes each cluster: whether it can be restored, to which time, how long a restore takes,
//! and how the backups were verified.

use super::destinations::{Backups, successful_run};
pub use super::destinations::{Destination, Newest};
use crate::jobs::records::{Outcome, Record};
use crate::state::alert::{Alarm, AlertName, Severity};
use crate::state::{AgentState, ArchiveChecks, ClusterState, JobState};
use crate::text::group_digits;
use jiff::{SignedDuration, Timestamp};
use rekindle_archive::ArchiveCheck;
use rekindle_protocol::assessment::{self, Assessment};
use rekindle_protocol::failure_kind::FailureKind;
use rekindle_protocol::protection::{CheckResult, Protection, Restorable};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;

/// Time after startup during which a cluster without a known backup is shown as Unknown.
const STARTUP_GRACE_PERIOD: SignedDuration = SignedDuration::from_secs(60);

/// Backup status of a cluster, ordered from most to least severe.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "camelCase")]
pub enum Standing {
    /// No backup: the cluster cannot be restored now.
    Lost,
    /// Critical: a question has failed, or a critical alert is firing.
    Urgent,
    /// Unknown: a question has no answer, for example because the agent has just started.
    #[default]
    Begins,
    /// Warning: the cluster can be restored, but a warning alert is firing.
    Warned,
    /// Healthy: the cluster can be restored, and no alert is firing.
    Well,
}

impl Standing {
    /// All states, from most to least severe.
    pub const ALL: [Self; 5] = [Self::Lost, Self::Urgent, Self::Begins, Self::Warned, Self::Well];

    /// The status of a cluster with this protection, whose most severe alert has `severity`.
    pub fn of(protection: &Protection, severity: Option<Severity>) -> Self {
        match (protection.state, severity) {
            (Restorable::Nothing, _) => Self::Lost,
            (_, Some(Severity::Critical)) => Self::Urgent,
            (Restorable::Unknown, _) => Self::Begins,
            _ if !protection.is_protected => Self::Urgent,
            (_, Some(Severity::Warning)) => Self::Warned,
            (_, None) => Self::Well,
        }
    }

    /// The best status that these answers allow.
    fn allowed_by(assessment: &Assessment) -> Self {
        match assessment.verdict() {
            assessment::Outcome::Failed => Self::Urgent,
            assessment::Outcome::Unknown => Self::Begins,
            assessment::Outcome::Passed | assessment::Outcome::NotApplicable => Self::Well,
        }
    }

    /// The state's label in the dashboard and in `rekindle top`.
    pub fn label(self) -> &'static str {
        match self {
            Self::Lost => "No backup",
            Self::Urgent => "Critical",
            Self::Warned => "Warning",
            Self::Begins => "Unknown",
            Self::Well => "Healthy",
        }
    }
}

/// Summary of a cluster's backups and health.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClusterView {
    /// Name of the cluster in the configuration.
    pub name: String,
    /// Backup status of the cluster.
    pub standing: Standing,
    /// The backup status as a sentence.
    pub verdict: String,
    /// The answers from which the status follows.
    #[serde(default)]
    pub assessment: Assessment,
    /// What could be restored now.
    #[serde(default)]
    pub protection: Protection,
    /// The newest restore point of all destinations.
    pub newest: Option<Newest>,
    /// Latest successful verifications of the backups, with the most thorough method first.
    pub proofs: Vec<Proof>,
    /// Estimated restore time in seconds, as measured by the last drill.
    pub restore_seconds: Option<f64>,
    /// Archives and snapshot locations that receive the cluster's backups.
    pub destinations: Vec<Destination>,
    /// Counts of voting members. Null before the first health check.
    pub members: Option<Voters>,
    /// Kind of the failure, while the health check cannot run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check_failure: Option<FailureKind>,
    /// Reason for the pause, if scheduled jobs are paused.
    pub paused: Option<String>,
    /// Alerts that are firing for the cluster or for its agent, critical alerts first. An alert about
    /// the agent has an empty `cluster`.
    pub alarms: Vec<Alarm>,
    /// Warnings that do not fire, because `alerts.accept` names them.
    #[serde(default)]
    pub accepted: Vec<Alarm>,
}

impl ClusterView {
    /// Withdraws the verdict, because the agent that gave it no longer answers.
    pub fn mark_unknown(&mut self, since: Option<Timestamp>) {
        self.protection = Protection::unknown(since);
        self.standing = self.standing.min(Standing::Begins);
        self.assessment = Assessment::default();
        self.verdict = verdict(&self.protection, &self.assessment, &[]);
    }

    /// Adds alerts from another source, and updates the status and the verdict.
    pub fn add_alerts(&mut self, alerts: &[Alarm]) {
        let Some(severity) = alerts.iter().map(|alarm| alarm.severity).min() else { return };
        self.alarms.splice(..0, alerts.iter().cloned());
        self.alarms.sort_by_key(display_order);
        self.standing = self.standing.min(Standing::of(&self.protection, Some(severity)));
        self.verdict = verdict(&self.protection, &self.assessment, &self.alarms);
    }
}

/// Method by which a backup was verified, ordered from most to least thorough.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "camelCase")]
pub enum How {
    /// The backup was restored, and etcd started on the restored data.
    Drilled,
    /// The backup was reconstructed, and its HashKV matched.
    Proven,
    /// The newest base backup matched a snapshot of the cluster.
    Compared,
    /// Every byte of the backup was read.
    Read,
    /// All objects of the backup exist.
    Listed,
}

/// A successful verification of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Proof {
    /// Verification method.
    pub how: How,
    /// Time of the verification.
    pub at: Timestamp,
    /// Path or URL of the verified archive.
    pub place: String,
    /// The result as a sentence.
    pub words: String,
}

/// Counts of a cluster's voting members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Voters {
    /// Number of voting members that are available.
    pub serving: u32,
    /// Total number of voting members.
    pub voters: u32,
    /// Number of voting members required for a quorum.
    pub quorum: u32,
}

/// Returns the summaries of all clusters, most critical first.
pub fn overview(agent_state: &AgentState, now: Timestamp) -> Vec<ClusterView> {
    let mut views: Vec<_> = agent_state
        .clusters
        .iter()
        .map(|(name, state)| view(name, state, agent_state, now))
        .collect();
    sort_by_severity(&mut views);
    views
}

/// Sorts clusters by severity, then by most alerts, stalest restore point and name.
pub fn sort_by_severity(views: &mut [ClusterView]) {
    views.sort_by_cached_key(|view| {
        let newest = view.newest.as_ref().map(|newest| newest.at);
        (view.standing, Reverse(view.alarms.len()), newest, view.name.clone())
    });
}

/// Summarizes the states of all clusters, reporting the most severe state.
pub fn headline(standings: &[Standing]) -> String {
    let all = standings.len();
    let worst = standings.iter().min().copied().unwrap_or(Standing::Begins);
    let count = standings.iter().filter(|it| **it == worst).count();
    match worst {
        _ if all == 0 => "No clusters are configured yet.".to_owned(),
        Standing::Lost if all == 1 => "The cluster cannot be restored now.".to_owned(),
        Standing::Urgent if all == 1 => "The cluster has a critical problem.".to_owned(),
        Standing::Warned if all == 1 => "The cluster can be restored, but has warnings.".to_owned(),
        Standing::Well if all == 1 => "The cluster can be restored.".to_owned(),
        Standing::Lost => format!("{count} of {all} clusters cannot be restored now."),
        Standing::Urgent if count == 1 => format!("1 of {all} clusters has a critical problem."),
        Standing::Urgent => format!("{count} of {all} clusters have a critical problem."),
        Standing::Warned => {
            format!("All {all} clusters can be restored. Warnings are firing for {count} of them.")
        }
        Standing::Begins if all == 1 => {
            "The state of the cluster or its backups is unknown.".to_owned()
        }
        Standing::Begins => {
            format!("The state is unknown for {count} of {all} clusters.")
        }
        Standing::Well => format!("All {all} clusters can be restored."),
    }
}

/// Builds the summary of one cluster.
pub fn view(
    name: &str,
    state: &ClusterState,
    agent_state: &AgentState,
    now: Timestamp,
) -> ClusterView {
    let mut alarms = affecting(name, &agent_state.alerts);
    alarms.sort_by_key(|alarm| (display_order(alarm), alarm.since));
    let Backups { protection, destinations, assessment } = Backups::of(state, agent_state, now);
    let newest = destinations.iter().filter_map(|it| it.newest.clone()).max_by_key(|it| it.at);
    let health = &state.health;
    let members = health.checked_at.map(|_| Voters {
        serving: u32::try_from(health.report.serving).unwrap_or(u32::MAX),
        voters: u32::try_from(health.report.voters).unwrap_or(u32::MAX),
        quorum: u32::try_from(health.report.quorum).unwrap_or(u32::MAX),
    });
    let awaits_first = protection.state == Restorable::Nothing
        && protection.verification != CheckResult::Failed
        && now.duration_since(agent_state.started_at) < STARTUP_GRACE_PERIOD
        && destinations.iter().all(|it| it.failure.is_none());
    let known = if awaits_first { Protection::unknown(None) } else { protection };
    let allowed = if awaits_first { Standing::Begins } else { Standing::allowed_by(&assessment) };
    let standing = Standing::of(&known, alarms.first().map(|alarm| alarm.severity)).min(allowed);
    let drilled = state.jobs.iter().filter(|(name, _)| name.starts_with("drill-"));
    let drilled = drilled
        .filter_map(|(_, job)| successful_run(job))
        .filter_map(|record| Some((record.ended, record.drills().next()?.seconds)))
        .chain(state.checks.values().filter_map(|checks| checks.last_drill))
        .max_by_key(|(at, _)| *at);
    ClusterView {
        name: name.to_owned(),
        standing,
        verdict: verdict(&protection, &assessment, &alarms),
        assessment,
        protection,
        newest,
        proofs: proofs(state),
        restore_seconds: drilled.map(|(_, seconds)| seconds),
        destinations,
        members,
        check_failure: health.failure.as_ref().map(|_| health.failure_kind),
        paused: state.paused.clone(),
        alarms,
        accepted: affecting(name, &agent_state.accepted),
    }
}

/// The alerts that affect a cluster: its own, and those about the agent that backs it up.
fn affecting(cluster: &str, alerts: &[Alarm]) -> Vec<Alarm> {
    let affects = |alarm: &&Alarm| alarm.cluster == cluster || alarm.is_about_agent();
    alerts.iter().filter(affects).cloned().collect()
}

/// Critical alerts come first, and within a severity those that differ between clusters.
fn display_order(alarm: &Alarm) -> (Severity, bool) {
    (alarm.severity, alarm.is_about_agent())
}

/// The verdict as a sentence. Alerts only add to it.
fn verdict(protection: &Protection, answers: &Assessment, alarms: &[Alarm]) -> String {
    let has = |names: &[AlertName]| alarms.iter().any(|alarm| names.contains(&alarm.name));
    let summary = protection.summary();
    if has(&[AlertName::NoQuorum]) {
        return format!("{summary}. No member is available.");
    }
    let has_failed =
        [protection.verification, protection.host_files].contains(&CheckResult::Failed);
    let open =
        answers.first(answers.verdict()).filter(|(_, it)| it.outcome > assessment::Outcome::Passed);
    let addition = match alarms.first().map(|alarm| alarm.severity) {
        _ if !protection.is_protected || has_failed => "",
        Some(Severity::Critical)
            if has(&[AlertName::BaseContradicts, AlertName::MembersDiffer]) =>
        {
            ", but the backup may contain inconsistent data"
        }
        Some(Severity::Critical) if has(&[AlertName::NotFollowed, AlertName::NotGuarded]) => {
            ", but backups have stopped"
        }
        Some(Severity::Critical) => ", but a critical alert is firing",
        _ if let Some((question, answer)) = open => &match answer.outcome {
            assessment::Outcome::Failed => {
                format!(", but {}", super::summary::sanitize(&answer.detail))
            }
            _ => format!(", but it is unknown whether {}", question.statement()),
        },
        Some(Severity::Warning) => match super::causes::group_by_cause(alarms).len() {
            1 => ", with 1 warning",
            count => &format!(", with {count} warnings"),
        },
        None => ", with no alerts",
    };
    format!("{summary}{addition}.")
}

/// The time of a job's last successful run, and that run if no other has followed.
fn last_success(job: &JobState) -> Option<(Timestamp, Option<&Record>)> {
    let mut outcomes = job.recent_outcomes.iter();
    let (at, _) = outcomes.rfind(|(_, outcome)| **outcome == Outcome::Done)?;
    Some((*at, successful_run(job)))
}

/// The checks whose results an archive stores. They include those of `init` and of administrators.
fn stored_proofs(place: &str, checks: &ArchiveChecks) -> Vec<Proof> {
    let proof = |check: &ArchiveCheck, at: &Timestamp, subject: &str| {
        let (how, words) = match check {
            ArchiveCheck::Read => (How::Read, format!("{subject} read in full")),
            ArchiveCheck::HashVerified => {
                (How::Proven, format!("{subject} rebuilt and had the expected HashKV"))
            }
            ArchiveCheck::OfflineDrill => (
                How::Proven,
                "a drill restored a backup, and the restored data had the expected HashKV"
                    .to_owned(),
            ),
            ArchiveCheck::Drill => {
                (How::Drilled, "a drill restored a backup and started etcd on it".to_owned())
            }
        };
        Proof { how, at: *at, place: place.to_owned(), words }
    };
    let whole = checks.passed.iter().map(|(check, at)| proof(check, at, "all restore points were"));
    let points = checks.point_passed.iter();
    whole
        .chain(points.map(|(check, at)| proof(check, at, "one or more restore points were")))
        .collect()
}

/// The successful verifications of a cluster's archives, with the most thorough method first.
pub(super) fn proofs(state: &ClusterState) -> Vec<Proof> {
    let mut proofs = Vec::new();
    for archive in state.cluster.iter().flat_map(|cluster| &cluster.archives) {
        let mut add = |how, at, words| {
            proofs.push(Proof { how, at, place: archive.place.clone(), words });
        };
        let job = |kind: &str| state.jobs.get(&format!("{kind}-{}", archive.name));
        if let Some((at, last)) = job("drill").and_then(last_success) {
            let drill = last.and_then(|last| last.drills().next());
            let booted = drill.as_ref().map(|drill| drill.booted);
            let revision = drill.map(|drill| drill.revision);
            let of = revision
                .map_or(" a backup".to_owned(), |it| format!(" revision {}", group_digits(it)));
            match booted {
                Some(false) => {
                    add(
                        How::Proven,
                        at,
                        format!(
                            "a drill restored{of}, and the restored data had the expected HashKV"
                        ),
                    );
                }
                _ => add(How::Drilled, at, format!("a drill restored{of} and started etcd on it")),
            }
        }
        if let Some((at, last)) = job("verify").and_then(last_success) {
            let verification = last.and_then(Record::verification);
            let (how, what) = match verification.as_ref().map(|it| &*it.level) {
                Some("proven") => (How::Proven, "rebuilt and had the expected HashKV"),
                Some("listed") => (How::Listed, "checked for missing objects"),
                _ => (How::Read, "read in full"),
            };
            let points = match verification.map(|it| it.restore_points_good) {
                None => "all restore points were".to_owned(),
                Some(1) => "1 restore point was".to_owned(),
                Some(good) => format!("{} restore points were", group_digits(good)),
            };
            add(how, at, format!("{points} {what}"));
        }
        let line = state.archives.get(&archive.place).map(|it| &it.status);
        if let Some((revision, at)) = line.and_then(|line| line.proven.zip(line.base_time)) {
            add(
                How::Compared,
                at,
                format!(
                    "the archive matched a snapshot of the cluster at revision {}",
                    group_digits(revision)
                ),
            );
        }
    }
    for (place, checks) in &state.checks {
        for stored in stored_proofs(place, checks) {
            let is_same = |it: &Proof| it.place == stored.place && it.how == stored.how;
            // The job run that stored the result describes it in more detail.
            if !proofs.iter().any(|it| is_same(it) && it.at >= stored.at) {
                proofs.retain(|it| !is_same(it));
                proofs.push(stored);
            }
        }
    }
    proofs.sort_by_key(|proof| (proof.how, Reverse(proof.at)));
    proofs
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::records::{AgentIdentity, JobRun};
    use crate::state::{ArchiveState, CaptureState};
    use rekindle_config::Config;
    use serde_json::{Value, json};
    use std::sync::Arc;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_000_000 + second).unwrap()
    }

    fn state() -> ClusterState {
        let yaml = "clusters:\n- {name: a, endpoints: ['h:1'], archives: [{place: /a}]}\n";
        let cluster = Config::parse(yaml).unwrap().clusters.remove(0);
        let mut state = ClusterState {
            cluster: Some(Arc::new(cluster)),
            capture: Some(CaptureState::new(at(0))),
            ..ClusterState::default()
        };
        state.health.observe_healthy(at(90));
        state
    }

    #[test]
    fn an_old_restore_point_is_outdated_unless_the_cluster_is_idle() {
        let now = at(40 * 3600);
        for (head, is_outdated) in [(8, true), (7, false)] {
            let mut state = written();
            state.observe_base("/a", 5, at(1), now);
            let capture = state.capture.as_mut().unwrap();
            (capture.head, capture.last_contact) = (Some(head), Some(now));
            let view = view("a", &state, &AgentState::new(at(0)), now);
            assert_eq!(view.destinations[0].is_outdated, is_outdated);
            assert_eq!(view.protection.is_protected, !is_outdated);
        }
    }

    fn written() -> ClusterState {
        let mut state = state();
        let (complete_at, stored_revision) = (Some(at(90)), Some(7));
        let archive = ArchiveState { complete_at, stored_revision, ..ArchiveState::default() };
        state.archives.insert("/a".to_owned(), archive);
        state.observe_base("/a", 5, at(1), at(90));
        state.capture.as_mut().unwrap().last_contact = Some(at(90));
        state
    }

    /// The writer's segments are acknowledged, but the archive has no base backup.
    fn empty() -> ClusterState {
        let mut state = written();
        state.listings.get_mut("/a").unwrap().points = Some((at(50), Arc::default()));
        state
    }

    fn alarm(name: AlertName, severity: Severity) -> Alarm {
        Alarm {
            name,
            severity,
            cluster: "a".to_owned(),
            subject: String::new(),
            summary: "what".to_owned(),
            remedy: "do".to_owned(),
            since: at(1),
            muted: false,
            cause: None,
        }
    }

    #[track_caller]
    fn check(state: &ClusterState, alarms: &[Alarm], now: i64, want: (Standing, &str)) {
        let agent_state = AgentState { alerts: alarms.to_vec(), ..AgentState::new(at(0)) };
        let view = view("a", state, &agent_state, at(now));
        assert_eq!((view.standing, &*view.verdict), want);
    }

    #[test]
    fn verdict_reports_most_severe_problem() {
        let lost = "Not restorable: no usable backup exists.";
        check(&empty(), &[], 59, (Standing::Begins, lost));
        check(&empty(), &[], 100, (Standing::Lost, lost));
        check(&written(), &[], 100, (Standing::Well, "Restorable up to now, with no alerts."));
        let warned = [alarm(AlertName::OneDestination, Severity::Warning)];
        check(
            &written(),
            &warned,
            100,
            (Standing::Warned, "Restorable up to now, with 1 warning."),
        );
        let down = [alarm(AlertName::NoQuorum, Severity::Critical)];
        check(
            &written(),
            &down,
            100,
            (Standing::Urgent, "Restorable up to now. No member is available."),
        );
        let unknown = "Unknown since 1970-01-12 13:46:40 UTC: the backups are not confirmed.";
        check(&state(), &warned, 100, (Standing::Begins, unknown));
        let mut unread = written();
        unread.listings.get_mut("/a").unwrap().failure = Some((at(0), "denied".to_owned()));
        check(&unread, &[], 100, (Standing::Begins, unknown));
        // The segments after a hole in the change log cannot be restored.
        let mut broken = written();
        broken.listings.get_mut("/a").unwrap().incomplete_since = Some(at(50));
        let old = "Only restorable up to 1970-01-12 13:46:41 UTC.";
        check(&broken, &[], 301, (Standing::Urgent, old));
    }

    #[test]
    fn good_backups_are_healthy_only_with_a_recent_health_check() {
        let cases = [
            (Some(at(90)), Standing::Well),
            (Some(at(-3600)), Standing::Begins),
            (None, Standing::Begins),
        ];
        for (checked_at, want) in cases {
            let mut state = written();
            state.health.checked_at = checked_at;
            let view = view("a", &state, &AgentState::new(at(0)), at(100));
            assert_eq!(view.standing, want, "{checked_at:?}");
        }
    }

    #[test]
    fn an_alert_about_the_agent_affects_every_cluster() {
        let disk = alarm(AlertName::StateDiskFailing, Severity::Critical);
        let disk = [Alarm { cluster: String::new(), ..disk }];
        let mut agent_state = AgentState::new(at(0));
        agent_state.clusters = [("a".to_owned(), written()), ("b".to_owned(), written())].into();
        let mut completed = overview(&agent_state, at(100));
        completed.iter_mut().for_each(|view| view.add_alerts(&disk));
        agent_state.alerts = disk.to_vec();
        let views = overview(&agent_state, at(100));
        assert!(views.iter().all(|view| view.standing == Standing::Urgent && view.alarms == disk));
        assert_eq!(views, completed);
        // The wait for the first backup does not hide the alert.
        assert_eq!(view("a", &empty(), &agent_state, at(59)).standing, Standing::Urgent);
    }

    #[test]
    fn sorts_most_severe_first() {
        let mut agent_state = AgentState::new(at(0));
        for (name, state) in [("b", written()), ("a", written()), ("c", empty())] {
            agent_state.clusters.insert(name.to_owned(), state);
        }
        agent_state.alerts = vec![Alarm {
            cluster: "b".to_owned(),
            ..alarm(AlertName::ArchiveBehind, Severity::Critical)
        }];
        let names: Vec<_> =
            overview(&agent_state, at(100)).into_iter().map(|view| view.name).collect();
        assert_eq!(names, ["c", "b", "a"]);
    }

    #[test]
    fn lists_strongest_verification_first() {
        let mut state = written();
        let mut add = |job: &str, second: i64, output: Value| {
            let run =
                JobRun { cluster: "a".to_owned(), job: job.to_owned(), slot: at(0), attempt: 1 };
            let agent = AgentIdentity { id: "1".to_owned(), host: "h".to_owned() };
            let record = Record::new(&run, &agent, at(second), at(second), Outcome::Done);
            let record = Record { output: Some(output), ..record };
            state.jobs.entry(job.to_owned()).or_default().apply_record(record, true);
        };
        add("verify-main", 80, json!({ "verdict": "OK", "level": "read", "restorePointsGood": 3 }));
        add("drill-main", 50, json!({ "booted": true, "revision": 5, "seconds": 4.5 }));
        let view = view("a", &state, &AgentState::new(at(0)), at(100));
        assert_eq!(view.restore_seconds, Some(4.5));
        let told: Vec<_> = view.proofs.iter().map(|it| (it.how, &*it.words)).collect();
        assert_eq!(
            told,
            [
                (How::Drilled, "a drill restored revision 5 and started etcd on it"),
                (How::Read, "3 restore points were read in full"),
            ]
        );
    }
}
