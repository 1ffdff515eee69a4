//! Summarizes each cluster: whether it can be restored, to which time, how long a restore takes,
//! and how the backups were verified.

use crate::jobs::records::{Outcome, Record};
use crate::state::alert::{Alarm, AlertName, Severity};
use crate::state::restore_points::ArchivePoints;
use crate::state::{AgentState, ArchiveChecks, ClusterState, JobState};
use crate::text::group_digits;
use jiff::{SignedDuration, Timestamp};
use rekindle_archive::ArchiveCheck;
use rekindle_protocol::jobs::JobOutput;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::time::Duration;

/// Time after startup during which a cluster without a known backup is shown as Unknown.
const STARTUP_GRACE_PERIOD: SignedDuration = SignedDuration::from_secs(60);

/// Time that a backup may take to finish, and to become known to another host.
const OTHER_HOST_DELAY: Duration = Duration::from_mins(15);

/// Backup status of a cluster, ordered from most to least severe.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "camelCase")]
pub enum Standing {
    /// No backup: the cluster cannot be restored now.
    Lost,
    /// Critical: the cluster can be restored, but a critical alert is firing.
    Urgent,
    /// Warning: the cluster can be restored, but a warning alert is firing.
    Warned,
    /// Unknown: the agent has just started and has not found a backup yet.
    #[default]
    Begins,
    /// Healthy: the cluster can be restored, and no alert is firing.
    Well,
}

impl Standing {
    /// All states, from most to least severe.
    pub const ALL: [Self; 5] = [Self::Lost, Self::Urgent, Self::Warned, Self::Begins, Self::Well];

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
    /// Reason for the pause, if scheduled jobs are paused.
    pub paused: Option<String>,
    /// Alerts that are firing for the cluster, critical alerts first.
    pub alarms: Vec<Alarm>,
}

/// The newest restore point in a destination.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Newest {
    /// Time of the cluster state in the restore point.
    pub at: Timestamp,
    /// Revision of the restore point, if known.
    pub revision: Option<i64>,
    /// Path or URL of the archive or snapshot file.
    pub place: String,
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

/// An archive or snapshot location that receives backups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Destination {
    /// Name of the archive or of the snapshot job.
    pub name: String,
    /// Path or URL of the destination.
    pub place: String,
    /// True for an archive, false for snapshot files.
    pub is_archive: bool,
    /// The newest restore point in the destination.
    pub newest: Option<Newest>,
    /// Whether this agent is on standby because another host writes to the archive.
    pub stands_by: bool,
    /// Whether the newest restore point is older than continuous backup or the schedule allows.
    #[serde(default)]
    pub is_outdated: bool,
    /// Error message, if the destination cannot be read or written.
    pub failure: Option<String>,
    /// Size of the archive or of the last snapshot, in bytes.
    pub stored_bytes: Option<u64>,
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
        Standing::Urgent if all == 1 => "The cluster has a critical alert.".to_owned(),
        Standing::Warned if all == 1 => "The cluster can be restored, but has warnings.".to_owned(),
        Standing::Well if all == 1 => "The cluster can be restored.".to_owned(),
        Standing::Lost => format!("{count} of {all} clusters cannot be restored now."),
        Standing::Urgent => format!("Critical alerts are firing for {count} of {all} clusters."),
        Standing::Warned => {
            format!("All {all} clusters can be restored. Warnings are firing for {count} of them.")
        }
        Standing::Begins => "The agent has just started and is checking the backups.".to_owned(),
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
    let mut alarms: Vec<_> =
        agent_state.alerts.iter().filter(|alarm| alarm.cluster == name).cloned().collect();
    alarms.sort_by_key(|alarm| (alarm.severity, alarm.since));
    let mut destinations = destinations(state);
    for destination in &mut destinations {
        destination.is_outdated =
            destination.is_older_than_expected(state, agent_state.max_lag, now);
    }
    let newest = destinations.iter().filter_map(|it| it.newest.clone()).max_by_key(|it| it.at);
    let health = &state.health;
    let members = health.checked_at.map(|_| Voters {
        serving: u32::try_from(health.report.serving).unwrap_or(u32::MAX),
        voters: u32::try_from(health.report.voters).unwrap_or(u32::MAX),
        quorum: u32::try_from(health.report.quorum).unwrap_or(u32::MAX),
    });
    let has_failed = destinations.iter().any(|it| it.failure.is_some());
    let begins = now.duration_since(agent_state.started_at) < STARTUP_GRACE_PERIOD && !has_failed;
    let standing = match (&newest, alarms.first().map(|alarm| alarm.severity)) {
        (None, _) if begins => Standing::Begins,
        (None, _) => Standing::Lost,
        (Some(_), Some(Severity::Critical)) => Standing::Urgent,
        (Some(_), Some(Severity::Warning)) => Standing::Warned,
        (Some(_), None) => Standing::Well,
    };
    let drilled = state.jobs.iter().filter(|(name, _)| name.starts_with("drill-"));
    let drilled =
        drilled.filter_map(|(_, job)| successful_run(job)).max_by_key(|record| record.ended);
    ClusterView {
        name: name.to_owned(),
        standing,
        verdict: verdict(standing, &alarms, has_failed),
        newest,
        proofs: proofs(state),
        restore_seconds: drilled.and_then(|record| Some(record.drills().next()?.seconds)),
        destinations,
        members,
        paused: state.paused.clone(),
        alarms,
    }
}

fn verdict(standing: Standing, alarms: &[Alarm], has_failed: bool) -> String {
    let has = |names: &[AlertName]| alarms.iter().any(|alarm| names.contains(&alarm.name));
    let text = match standing {
        Standing::Lost if has_failed => "Not restorable: no backup can be read.",
        Standing::Lost => "Not restorable: no backup exists yet.",
        Standing::Begins => "The agent has just started and is checking the backups.",
        Standing::Urgent if has(&[AlertName::NoQuorum]) => {
            "The cluster is down. It can be restored from a backup."
        }
        Standing::Urgent if has(&[AlertName::BaseContradicts, AlertName::MembersDiffer]) => {
            "Restorable, but the backup may contain inconsistent data."
        }
        Standing::Urgent
            if has(&[AlertName::ArchiveBehind, AlertName::NotFollowed, AlertName::NotGuarded]) =>
        {
            "Restorable, but the latest changes are not backed up."
        }
        Standing::Urgent => "Restorable, but a critical alert is firing.",
        Standing::Warned => match super::causes::group_by_cause(alarms).len() {
            1 => "Restorable, with 1 warning.",
            count => return format!("Restorable, with {count} warnings."),
        },
        Standing::Well => "Restorable, with no alerts.",
    };
    text.to_owned()
}

fn destinations(state: &ClusterState) -> Vec<Destination> {
    let Some(cluster) = &state.cluster else { return Vec::new() };
    let archives = cluster.archives.iter().map(|archive| {
        let place = &archive.place;
        let (followed, holding) = (state.archives.get(place), state.listings.get(place));
        let points = state.restore_points(place).map(|(_, points)| points);
        let listed = points.as_ref().and_then(ArchivePoints::newest);
        let listed = listed.map(|it| (it.at, Some(it.revision_max)));
        // The change log cannot be restored without a base backup, and a standby writes nothing.
        let written = followed.filter(|it| it.status.base.is_some() && !it.status.stands_by);
        let written = written.and_then(|it| Some((it.complete_at?, Some(it.status.written?))));
        let failure = followed.and_then(|it| it.failure.as_ref());
        let failure = failure.or_else(|| holding.and_then(|it| it.failure.as_ref()));
        Destination {
            name: archive.name.clone(),
            place: place.clone(),
            is_archive: true,
            newest: newest_of(place, listed.max(written)),
            stands_by: followed.is_some_and(|it| it.status.stands_by),
            is_outdated: false,
            failure: failure.map(|(_, why)| why.clone()),
            stored_bytes: points.map(|points| points.stored.total()),
        }
    });
    let snapshots = cluster.snapshots.iter().flat_map(|job| {
        job.to.iter().enumerate().map(|(number, to)| {
            let name = match number {
                0 => format!("snapshot-{}", job.name),
                number => format!("snapshot-{}-{}", job.name, number + 1),
            };
            let job = state.jobs.get(&name);
            let last = job.and_then(successful_run);
            let output = last.and_then(Record::decoded_output);
            let revision = output.as_ref().and_then(JobOutput::revision);
            let file = output.as_ref().and_then(JobOutput::file).unwrap_or(to);
            let at = last.map(|last| last.began).or_else(|| job?.last_success);
            let failing = job.and_then(|job| job.failing.as_ref());
            Destination {
                name,
                place: to.clone(),
                is_archive: false,
                newest: newest_of(file, at.map(|at| (at, revision))),
                stands_by: false,
                is_outdated: false,
                failure: failing.and_then(|(_, record)| record.reason.clone()),
                stored_bytes: last.and_then(Record::bytes),
            }
        })
    });
    archives.chain(snapshots).collect()
}

fn newest_of(place: &str, point: Option<(Timestamp, Option<i64>)>) -> Option<Newest> {
    point.map(|(at, revision)| Newest { at, revision, place: place.to_owned() })
}

impl Destination {
    fn is_older_than_expected(
        &self,
        state: &ClusterState,
        max_lag: Duration,
        now: Timestamp,
    ) -> bool {
        let Some(newest) = &self.newest else { return false };
        if let Some(capture) = state.capture.as_ref().filter(|_| self.is_archive) {
            let allowed = max_lag.saturating_add(if self.stands_by {
                OTHER_HOST_DELAY
            } else {
                Duration::ZERO
            });
            let limit = now.checked_sub(allowed).unwrap_or(Timestamp::MIN);
            return newest.at < limit
                && !newest.revision.is_some_and(|it| capture.was_at(it, limit));
        }
        let name = if self.is_archive { format!("base-{}", self.name) } else { self.name.clone() };
        let job = state.jobs.get(&name);
        let deadline = job.and_then(|job| {
            job.deadline(
                job.last_success.map_or(newest.at, |at| at.max(newest.at)),
                1,
                OTHER_HOST_DELAY,
            )
        });
        deadline.is_some_and(|deadline| now > deadline)
    }

    /// The path or URL that a suggested restore or drill names, if the destination has a backup.
    pub(crate) fn restore_source<'a>(&'a self, state: &'a ClusterState) -> Option<&'a str> {
        let job = state.jobs.get(&self.name).filter(|_| !self.is_archive);
        let recommended =
            job.and_then(|job| job.recommended_snapshot.as_ref()).map(|(_, file)| file);
        self.newest.as_ref().map(|newest| recommended.unwrap_or(&newest.place).as_str())
    }
}

/// Returns the job's last run if it succeeded.
fn successful_run(job: &JobState) -> Option<&Record> {
    job.last_run.as_ref().filter(|record| record.outcome == Outcome::Done)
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
            let good = verification.and_then(|it| i64::try_from(it.restore_points_good).ok());
            let points = good.map_or("all restore points".to_owned(), |good| {
                format!("{} restore points", group_digits(good))
            });
            add(how, at, format!("{points} were {what}"));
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
        ClusterState {
            cluster: Some(Arc::new(cluster)),
            capture: Some(CaptureState::new(at(0))),
            ..ClusterState::default()
        }
    }

    #[test]
    fn an_old_restore_point_is_outdated_unless_the_cluster_is_idle() {
        let mut state = written();
        let is_outdated = |state: &ClusterState| {
            view("a", state, &AgentState::new(at(0)), at(40 * 3600)).destinations[0].is_outdated
        };
        assert!(is_outdated(&state));
        state.capture.as_mut().unwrap().revision_samples.push_back((at(40 * 3600), 1));
        assert!(!is_outdated(&state));
    }

    fn written() -> ClusterState {
        let mut state = state();
        let mut archive = ArchiveState { complete_at: Some(at(90)), ..ArchiveState::default() };
        (archive.status.written, archive.status.base) = (Some(7), Some(5));
        state.archives.insert("/a".to_owned(), archive);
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
        let lost = "Not restorable: no backup exists yet.";
        check(
            &state(),
            &[],
            59,
            (Standing::Begins, "The agent has just started and is checking the backups."),
        );
        check(&state(), &[], 60, (Standing::Lost, lost));
        check(&written(), &[], 100, (Standing::Well, "Restorable, with no alerts."));
        let warned = alarm(AlertName::OneDestination, Severity::Warning);
        let look = "Restorable, with 1 warning.";
        check(&written(), std::slice::from_ref(&warned), 100, (Standing::Warned, look));
        let down = [warned, alarm(AlertName::NoQuorum, Severity::Critical)];
        let back = "The cluster is down. It can be restored from a backup.";
        check(&written(), &down, 100, (Standing::Urgent, back));
        check(&state(), &down, 100, (Standing::Lost, lost));
        let mut unread = state();
        let holding = unread.listings.entry("/a".to_owned()).or_default();
        holding.failure = Some((at(1), "denied".to_owned()));
        let read = "Not restorable: no backup can be read.";
        check(&unread, &[], 2, (Standing::Lost, read));
    }

    #[test]
    fn sorts_most_severe_first() {
        let mut agent_state = AgentState::new(at(0));
        for (name, state) in [("b", written()), ("a", written()), ("c", state())] {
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
