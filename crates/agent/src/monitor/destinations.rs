//! Assesses a cluster's destinations. The overview, the metrics, the alerts and the heartbeat all take
//! their verdict from here.

use super::summary::sanitize;
use crate::jobs::records::{Outcome, Record};
use crate::state::host_files::HostFilesEvidence;
use crate::state::{AgentState, ClusterState, JobState};
use jiff::Timestamp;
use rekindle_config::Archive;
use rekindle_protocol::assessment::{Answer, Assessment};
use rekindle_protocol::jobs::JobOutput;
use rekindle_protocol::protection::{
    self, CheckResult, ClusterPoint, DestinationEvidence, Evidence, Protection, Restorable,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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

/// An archive or snapshot location that receives backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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
    /// What could be restored now from this destination alone.
    #[serde(default)]
    pub protection: Protection,
    /// Whether the newest restore point is older than continuous backup or the schedule allows.
    #[serde(default)]
    pub is_outdated: bool,
    /// Error message, if the destination cannot be read or written.
    pub failure: Option<String>,
    /// Size of the archive or of the last snapshot, in bytes.
    pub stored_bytes: Option<u64>,
}

/// The state of a cluster's backups.
pub(crate) struct Backups {
    /// What could be restored from the best destination.
    pub protection: Protection,
    pub destinations: Vec<Destination>,
    /// The answers of the health check, and those about these backups.
    pub assessment: Assessment,
}

impl Backups {
    pub(crate) fn of(state: &ClusterState, agent: &AgentState, now: Timestamp) -> Self {
        let Some(cluster) = &state.cluster else {
            let protection = Protection::unknown(Some(agent.started_at));
            return Self {
                protection,
                destinations: Vec::new(),
                assessment: Assessment::default(),
            };
        };
        let archives = cluster
            .archives
            .iter()
            .map(|it| (of_archive(it, state), state.archive_evidence(it, agent, now)));
        // Only snapshot jobs have this prefix, because every other kind of job has its own.
        let jobs = state.jobs.iter().filter(|(name, _)| name.starts_with("snapshot-"));
        let snapshots = jobs.map(|(name, job)| of_snapshot_job(name, job, agent, now));
        let (mut destinations, mut evidence): (Vec<_>, Vec<_>) = archives.chain(snapshots).unzip();
        let host_files = cluster.archives.iter().map(|archive| match state.host_files(archive) {
            HostFilesEvidence::Checked { gaps: [], .. } => CheckResult::Passed,
            HostFilesEvidence::Checked { .. } => CheckResult::Failed,
            _ => CheckResult::NotChecked,
        });
        let host_files = host_files.max().unwrap_or_default();
        for (destination, evidence) in destinations.iter_mut().zip(&mut evidence) {
            evidence.failure = destination.failure.as_deref().map(sanitize);
            let protection = evidence.assess(now);
            destination.protection = protection;
            destination.is_outdated =
                protection.state == Restorable::Until && !protection.is_protected;
        }
        let evidence = Evidence { destinations: evidence, host_files };
        let only_monitored = || Answer::not_applicable("no backup is configured");
        let assessment = Assessment {
            backed_up: evidence.backed_up(now).unwrap_or_else(only_monitored),
            readable: evidence.readable(now).unwrap_or_else(only_monitored),
            ..state.health.assessment(&cluster.check, now)
        };
        Self { protection: protection::assess(&evidence, now), destinations, assessment }
    }
}

fn of_archive(archive: &Archive, state: &ClusterState) -> Destination {
    let place = &archive.place;
    let followed = state.archives.get(place);
    let listing = state.listings.get(place);
    let failure = followed.and_then(|it| it.failure.as_ref());
    let failure = failure.or_else(|| listing?.failure.as_ref());
    let failure =
        failure.or_else(|| state.checks.get(place)?.key_failure.as_ref()).map(|(_, why)| why);
    Destination {
        name: archive.name.clone(),
        place: place.clone(),
        is_archive: true,
        newest: state.newest_point(place).map(|point| Newest::new(point, place)),
        stands_by: followed.is_some_and(|it| it.status.stands_by),
        failure: failure.or_else(|| state.checks.get(place)?.failure.as_ref()).cloned(),
        stored_bytes: listing.and_then(|it| Some(it.points.as_ref()?.1.stored.total())),
        ..Destination::default()
    }
}

fn of_snapshot_job(
    name: &str,
    job: &JobState,
    agent: &AgentState,
    now: Timestamp,
) -> (Destination, DestinationEvidence) {
    let last = successful_run(job);
    let output = last.and_then(Record::decoded_output);
    let revision = output.as_ref().and_then(JobOutput::revision);
    let file = output.as_ref().and_then(JobOutput::file).unwrap_or(&job.location);
    let newest = last.map(|last| last.began).or(job.last_success);
    let newest = newest.map(|at| ClusterPoint { at, revision });
    let unfound = job.current_snapshot_check().and_then(|check| check.failure.clone());
    let failure = job.failing.as_ref().and_then(|(_, record)| record.reason.clone());
    let destination = Destination {
        name: name.to_owned(),
        place: job.location.clone(),
        newest: newest.map(|point| Newest::new(point, file)),
        failure: failure.or(unfound.map(|(_, why)| why)),
        stored_bytes: last.and_then(Record::bytes),
        ..Destination::default()
    };
    (destination, job.snapshot_evidence(newest, agent, now))
}

/// Returns the job's last run if it succeeded.
pub(super) fn successful_run(job: &JobState) -> Option<&Record> {
    job.last_run.as_ref().filter(|record| record.outcome == Outcome::Done)
}

impl Newest {
    fn new(point: ClusterPoint, place: &str) -> Self {
        Self { at: point.at, revision: point.revision, place: place.to_owned() }
    }
}

impl Destination {
    /// The last time at which the destination is known to have had all of the cluster's changes.
    /// Without a usable backup, it is the time since which none has been known.
    pub(crate) fn complete_at(&self, state: &ClusterState, agent: &AgentState) -> Timestamp {
        let newest = self.newest.as_ref().map(|newest| newest.at);
        let known = match self.protection.state {
            Restorable::Current | Restorable::Until => self.protection.time,
            Restorable::Unknown => self.protection.time.into_iter().chain(newest).min(),
            Restorable::Nothing => {
                let missing = state.checks.get(&self.place).and_then(|it| it.failing_since);
                let emptied = state.listings.get(&self.place).and_then(|it| it.incomplete_since);
                missing.into_iter().chain(emptied).min()
            }
        };
        known.unwrap_or_else(|| state.started_at(agent))
    }

    /// The path or URL that a suggested restore or drill names, if the destination has a backup.
    pub(crate) fn restore_source<'a>(&'a self, state: &'a ClusterState) -> Option<&'a str> {
        let job = state.jobs.get(&self.name).filter(|_| !self.is_archive);
        let recommended =
            job.and_then(|job| job.recommended_snapshot.as_ref()).map(|(_, file)| file);
        self.newest.as_ref().map(|newest| recommended.unwrap_or(&newest.place).as_str())
    }
}
