//! The cause of an alert, and the outages from which several alerts follow.

use super::{AgentState, ClusterState, JobState};
use crate::jobs::Job;
use crate::jobs::records::Record;
use jiff::{SignedDuration, Timestamp};
use rekindle_protocol::diagnostics::split_remedy;
use rekindle_protocol::failure_kind::FailureKind;
use rekindle_protocol::health::FindingKind;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

/// Failures with a shorter pause between them belong to one outage.
const OUTAGE_PAUSE: SignedDuration = SignedDuration::from_secs(60);
/// Time within which the jobs of all buckets notice that their server is back.
const RECOVERY_SPREAD: SignedDuration = SignedDuration::from_mins(10);
/// The subject of a failure of etcd.
pub const ETCD: &str = "etcd";
/// The key in [`Outages`] of the period in which a member was down.
const MEMBER: &str = "member";
/// The subject of the cause of a database that is full, or nearly so.
const QUOTA: &str = "quota";
/// The only job that needs all members.
const DEFRAGMENT_JOB: &str = "defragment";

/// The findings that one failure of the cluster brings with it. Each explains those after it.
static AVAILABILITY_FINDINGS: [FindingKind; 20] = [
    FindingKind::PeerBlocked,
    FindingKind::NoQuorum,
    FindingKind::DataNotPersistent,
    FindingKind::Split,
    FindingKind::WentBack,
    FindingKind::Diverged,
    FindingKind::Unreached,
    FindingKind::Corrupt,
    FindingKind::Foreign,
    FindingKind::Down,
    FindingKind::NotStarted,
    FindingKind::NotServing,
    FindingKind::Unasked,
    FindingKind::Unlisted,
    FindingKind::Leaders,
    FindingKind::NoLeader,
    FindingKind::Complains,
    FindingKind::Lags,
    FindingKind::Behind,
    FindingKind::Learner,
];
/// The same for a full database.
static QUOTA_FINDINGS: [FindingKind; 2] = [FindingKind::NoSpace, FindingKind::Quota];

/// The position of a finding among those with its cause. The lowest describes the cause best.
pub(crate) fn finding_rank(kind: &FindingKind) -> Option<usize> {
    AVAILABILITY_FINDINGS.iter().chain(&QUOTA_FINDINGS).position(|other| other == kind)
}

/// Whether a finding is a failure of the whole cluster. Its remedy replaces those of its effects.
pub(crate) fn is_cluster_failure(kind: &FindingKind) -> bool {
    use FindingKind as K;
    matches!(kind, K::NoQuorum | K::Diverged | K::Unreached | K::NoSpace)
        || (kind.is_contradiction() && finding_rank(kind).is_some())
}

/// The part of a backup system that has failed.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "camelCase")]
pub enum Component {
    /// A bucket or a directory cannot be used.
    Storage,
    /// The cluster or a member is unavailable, or rejects the agent.
    Etcd,
    /// An archive has corrupt or missing data.
    ArchiveData,
    /// A key of an archive is missing or wrong.
    ArchiveKey,
    /// The agent's state directory cannot be written.
    StateDirectory,
    /// One job fails for another reason.
    Job,
    /// A part that only a newer version knows.
    #[serde(other)]
    Unknown,
}

/// What an alert follows from. Alerts with the same component and subject have one cause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Cause {
    /// The part that has failed.
    pub component: Component,
    /// The bucket, directory, archive or job. For etcd, `quota` or empty. Empty for the state
    /// directory.
    pub subject: String,
    /// The kind of the failure, as in the JSON errors of commands. `Unknown` if none was reported.
    pub kind: FailureKind,
    /// The outage of the storage, if the agent has observed one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<Outage>,
    /// The finding of the health check that the alert reports, such as `Down`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub finding: Option<FindingKind>,
    /// What the agents do about the failure.
    #[serde(skip)]
    pub(crate) automation: Automation,
}

/// The state of automatic repair or recovery, as far as people must be told of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Automation {
    #[default]
    Idle,
    /// The agents recover the cluster, and nobody may intervene.
    Recovering,
    /// The agents were expected to repair the failure, and cannot.
    Blocked,
}

impl Cause {
    /// A cause without an observed outage.
    pub fn new(component: Component, subject: &str, kind: FailureKind) -> Self {
        Self {
            component,
            subject: subject.to_owned(),
            kind,
            outage: None,
            finding: None,
            automation: Automation::Idle,
        }
    }

    /// The cause of a finding, unless that is independent of all others. The label depends only on
    /// the kind of the finding, so it is the same on all agents, and for as long as the alert fires.
    pub(crate) fn of_finding(finding: &FindingKind) -> Option<Self> {
        finding_rank(finding)?;
        let subject = if QUOTA_FINDINGS.contains(finding) { QUOTA } else { "" };
        let kind = match finding {
            FindingKind::NoQuorum => FailureKind::NoQuorum,
            _ => FailureKind::Degraded,
        };
        Some(Self { finding: Some(finding.clone()), ..Self::new(Component::Etcd, subject, kind) })
    }

    /// Whether both are the same cause, whatever their details.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.component == other.component && self.subject == other.subject
    }

    /// Whether this is a storage that cannot be used now.
    pub fn is_outage(&self) -> bool {
        self.outage.as_ref().is_some_and(|outage| outage.until.is_none())
    }

    /// The storage that has the archive or snapshot at `place`.
    pub fn storage(place: &str, kind: FailureKind) -> Self {
        Self::new(Component::Storage, storage_of(place), kind)
    }

    /// The cause that the kind of a failure proves. `place` is the location that was in use.
    pub fn of_kind(kind: FailureKind, place: &str) -> Option<Self> {
        use FailureKind as K;
        Some(match kind {
            K::EtcdUnreachable | K::EtcdTls | K::EtcdDenied | K::EtcdTimeout | K::NoQuorum => {
                Self::new(Component::Etcd, "", kind)
            }
            _ if place.is_empty() => return None,
            K::CorruptArchive => Self::new(Component::ArchiveData, place, kind),
            K::WrongKey => Self::new(Component::ArchiveKey, place, kind),
            K::StorageDenied | K::StorageUnavailable | K::NoArchive => Self::storage(place, kind),
            _ => return None,
        })
    }
}

/// The value of the label `cause`.
impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let component = match self.component {
            Component::Storage => "storage",
            Component::Etcd => ETCD,
            Component::ArchiveData => "archive-data",
            Component::ArchiveKey => "archive-key",
            Component::StateDirectory => "state-directory",
            Component::Job => "job",
            Component::Unknown => "unknown",
        };
        f.write_str(format!("{component} {}", self.subject).trim_end())
    }
}

/// The bucket of a URL, or else the path itself. The locations in one bucket fail together.
pub fn storage_of(place: &str) -> &str {
    let bucket = place.split_once("://").map(|(scheme, rest)| {
        scheme.len() + "://".len() + rest.split('/').next().unwrap_or_default().len()
    });
    bucket.filter(|_| !place.starts_with("file:")).and_then(|end| place.get(..end)).unwrap_or(place)
}

/// A period in which a storage or the cluster could not be used.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Outage {
    /// Time when the outage was first observed.
    pub since: Timestamp,
    /// Time when it ended. Null while it lasts.
    pub until: Option<Timestamp>,
    /// The latest error message.
    pub error: String,
    /// The storage on the same server whose outage began first and includes this one.
    #[serde(skip)]
    part_of: Option<String>,
}

impl Outage {
    /// Whether the outage explains a failure at `at`. A failing request takes a while to end.
    fn explains(&self, at: Timestamp) -> bool {
        self.since.duration_since(at) <= OUTAGE_PAUSE
            && self.until.is_none_or(|until| at.duration_since(until) <= OUTAGE_PAUSE)
    }
}

/// The latest outage of each storage, of the cluster under [`ETCD`], and of any member. An outage is
/// kept after its end, because its effects last until each job has run again.
pub type Outages = BTreeMap<String, Outage>;

impl AgentState {
    /// Records which outages have begun or ended. `max_lag` is the setting `alerts.maxLag`. The
    /// alerts must be derived next, from the same state.
    pub(crate) fn observe_outages(&mut self, max_lag: Duration, now: Timestamp) {
        self.max_lag = max_lag;
        for state in self.clusters.values_mut() {
            state.health.is_ahead_of_alerts = false;
            state.observe_outages(max_lag, now);
        }
    }
}

impl ClusterState {
    fn observe_outages(&mut self, max_lag: Duration, now: Timestamp) {
        let was_down = self.outages.get(ETCD).is_some_and(|outage| outage.until.is_none());
        let is_down = self.is_etcd_failing(max_lag, now);
        self.record_outage(ETCD, is_down.then(String::new), now);
        self.record_outage(MEMBER, self.health.lacks_member().then(String::new), now);
        let mut failing = self.failing_storages();
        let is_of_etcd = |part: &str| [ETCD, MEMBER].contains(&part);
        if is_down && !was_down {
            // A base backup may have failed before the agent noticed that etcd was the reason.
            self.outages.retain(|part, outage| {
                is_of_etcd(part) || outage.until.is_some() || failing.contains_key(part)
            });
        }
        let known = self.outages.keys().filter(|part| !is_of_etcd(part));
        let storages: BTreeSet<_> = known.chain(failing.keys()).cloned().collect();
        for storage in storages {
            self.record_outage(&storage, failing.remove(&storage), now);
        }
        self.join_outages(now);
    }

    /// Begins or continues the outage of `part`, or ends it if there is no error.
    fn record_outage(&mut self, part: &str, error: Option<String>, now: Timestamp) {
        match (error, self.outages.get_mut(part)) {
            (None, None) => {}
            (None, Some(outage)) => _ = outage.until.get_or_insert(now),
            (Some(error), earlier) => {
                let earlier = earlier.filter(|outage| outage.explains(now));
                let since = earlier.map_or(now, |outage| outage.since);
                let outage = Outage { since, until: None, error, part_of: None };
                self.outages.insert(part.to_owned(), outage);
            }
        }
    }

    fn outage_explains(&self, part: &str, at: Timestamp) -> bool {
        self.outages.get(part).is_some_and(|outage| outage.explains(at))
    }

    /// The scheme and the configured endpoint of the server that has a bucket.
    fn server_of<'a>(&'a self, storage: &'a str) -> Option<(&'a str, Option<&'a str>)> {
        let cluster = self.cluster.as_ref()?;
        let archives = cluster.archives.iter().map(|archive| (&archive.place, &archive.store));
        let snapshots =
            cluster.snapshots.iter().flat_map(|job| job.to.iter().map(move |to| (to, &job.store)));
        let (_, store) =
            archives.chain(snapshots).find(|(place, _)| storage_of(place) == storage)?;
        Some((storage.split_once("://")?.0, store.endpoint_url.as_deref()))
    }

    /// Makes the outages of the buckets on one server part of the first.
    fn join_outages(&mut self, now: Timestamp) {
        let first_of = |(storage, own): (&String, &Outage)| {
            let server = self.server_of(storage)?;
            let includes = |(other, it): &(&String, &Outage)| {
                let outlasts =
                    |end: Timestamp| own.until.unwrap_or(now).duration_since(end) > RECOVERY_SPREAD;
                self.server_of(other) == Some(server)
                    && it.explains(own.since)
                    && !it.until.is_some_and(outlasts)
            };
            Some(self.outages.iter().filter(includes).min_by_key(|(_, it)| it.since)?.0.clone())
        };
        let firsts: Vec<_> = self.outages.iter().map(first_of).collect();
        for (outage, first) in self.outages.values_mut().zip(firsts) {
            outage.part_of = first;
        }
    }

    /// Each storage that fails now, with an error message.
    fn failing_storages(&self) -> BTreeMap<String, String> {
        fn text((_, why): &(Timestamp, String)) -> &str {
            why
        }
        let written = self.archives.iter().filter_map(|(place, archive)| {
            // A base backup also needs etcd.
            let base = archive.base_failure.as_ref();
            let base = base.filter(|(since, _)| !self.outage_explains(ETCD, *since));
            Some((place, text(archive.failure.as_ref().or(base)?)))
        });
        let listed = self
            .listings
            .iter()
            .filter_map(|(place, it)| Some((place, text(it.failure.as_ref()?))));
        let checked =
            self.checks.iter().filter_map(|(place, it)| Some((place, it.failure.as_deref()?)));
        // Only its job uses a snapshot destination.
        let saved =
            self.jobs.values().filter(|job| !self.checks.contains_key(&job.location)).filter_map(
                |job| {
                    let run = job.last_run.as_ref()?;
                    let is_down = run.failure.as_ref()?.kind == FailureKind::StorageUnavailable;
                    is_down.then_some((&job.location, run.reason.as_deref()?))
                },
            );
        (saved.chain(checked).chain(listed).chain(written))
            .map(|(place, why)| (storage_of(place).to_owned(), split_remedy(why).0.to_owned()))
            .collect()
    }

    /// Whether the cluster as a whole cannot be used now.
    fn is_etcd_failing(&self, max_lag: Duration, now: Timestamp) -> bool {
        let is_silent =
            self.silence_cause(now).is_some_and(|cause| cause.component == Component::Etcd);
        // With a short `max_lag`, an archive lags before continuous backup counts as stopped.
        let contact = self.capture.as_ref().and_then(|capture| capture.last_contact);
        let is_slow = contact.is_some_and(|at| now.duration_since(at).unsigned_abs() >= max_lag);
        is_silent
            || (is_slow && self.silence_cause(now).is_none())
            || self.health.outage().is_some()
    }

    /// The cause for which continuous backup has stopped, if it has.
    pub(crate) fn silence_cause(&self, now: Timestamp) -> Option<Cause> {
        let kind = self.capture.as_ref().filter(|capture| capture.is_silent(now))?.exit_kind;
        let places = self.archive_places();
        let has_failed =
            |place: &&&str| self.checks.get(**place).is_some_and(|it| it.failure.is_some());
        let place = places.iter().find(has_failed).or(places.first()).copied().unwrap_or_default();
        let on_disk =
            || self.disk.problem(now).map(|_| Cause::new(Component::StateDirectory, "", kind));
        let cause = Cause::of_kind(kind, place).or_else(on_disk);
        Some(self.with_outage(cause.unwrap_or_else(|| Cause::new(Component::Etcd, "", kind))))
    }

    fn archive_places(&self) -> Vec<&str> {
        self.cluster
            .iter()
            .flat_map(|it| &it.archives)
            .map(|archive| archive.place.as_str())
            .collect()
    }

    /// Adds the observed outage to a cause in a storage.
    pub(crate) fn with_outage(&self, cause: Cause) -> Cause {
        let outage =
            self.outages.get(&cause.subject).filter(|_| cause.component == Component::Storage);
        let subject = outage.and_then(|outage| outage.part_of.clone()).unwrap_or(cause.subject);
        Cause { subject, outage: outage.cloned(), ..cause }
    }

    /// The cause in the storage of one of `places`, or else in the cluster, whose outage passes `test`.
    fn outage_cause(
        &self,
        places: &[&str],
        kind: FailureKind,
        test: impl Fn(&Outage) -> bool,
    ) -> Option<Cause> {
        let has_outage = |part: &str| self.outages.get(part).is_some_and(&test);
        let place = places.iter().find(|place| has_outage(storage_of(place)));
        let storage = place.map(|place| self.with_outage(Cause::storage(place, kind)));
        storage.or_else(|| has_outage(ETCD).then(|| Cause::new(Component::Etcd, "", kind)))
    }

    /// The locations that a job needs. A job without one of its own works in or through every archive.
    fn places_of<'a>(&'a self, job: &'a JobState) -> Vec<&'a str> {
        if job.location.is_empty() { self.archive_places() } else { vec![&job.location] }
    }

    /// The cause of a failed run. Runs of released versions have no kind, so the time counts too.
    pub(crate) fn cause_of_run(&self, job: &JobState, run: &Record) -> Cause {
        let kind = run.failure.as_ref().map(|failure| failure.kind).unwrap_or_default();
        let is_local = matches!(kind, FailureKind::NoSpace | FailureKind::PermissionDenied);
        let has_data_loss = kind == FailureKind::BadData && job.data_loss_since.is_some();
        Cause::of_kind(
            if has_data_loss { FailureKind::CorruptArchive } else { kind },
            &job.location,
        )
        .map(|cause| self.with_outage(cause))
        .or_else(|| {
            let is_disk = is_local && self.disk.problem(run.ended).is_some();
            is_disk.then(|| Cause::new(Component::StateDirectory, "", kind))
        })
        .or_else(|| {
            let lacks_member = run.job == DEFRAGMENT_JOB && self.outage_explains(MEMBER, run.ended);
            lacks_member.then(|| Cause::new(Component::Etcd, "", kind))
        })
        .or_else(|| self.outage_cause(&self.places_of(job), kind, |it| it.explains(run.ended)))
        .unwrap_or_else(|| Cause::new(Component::Job, &run.job, kind))
    }

    /// If the last run of the failing `job` was made by `agent` during an outage that is over,
    /// returns the end of that outage. The job's alert would otherwise last until its next turn.
    pub(crate) fn outage_ended(&self, job: &Job, agent: &str) -> Option<Timestamp> {
        let job = self
            .jobs
            .get(&job.name)
            .filter(|job| job.failing.is_some() && job.running_since.is_none())?;
        let run =
            job.last_run.as_ref().filter(|run| run.agent == agent && self.paused.is_none())?;
        let parts = self.places_of(job).into_iter().map(storage_of).chain([ETCD]);
        let outages =
            parts.filter_map(|part| self.outages.get(part)).filter(|it| it.explains(run.ended));
        let ends: Option<Vec<_>> = outages.map(|outage| outage.until).collect();
        ends?.into_iter().max().filter(|end| run.began < *end)
    }

    /// The cause for which base backups to `place` have failed since `since`.
    pub(crate) fn cause_of_base_failure(&self, place: &str, since: Timestamp) -> Cause {
        self.outage_cause(&[place], FailureKind::Unknown, |outage| outage.explains(since))
            .unwrap_or_else(|| self.with_outage(Cause::storage(place, FailureKind::Unknown)))
    }

    /// The cause for which the archive at `place` has lacked changes since `since`.
    pub(crate) fn cause_of_lag(&self, place: &str, since: Timestamp, now: Timestamp) -> Cause {
        let is_writable = self.archives.get(place).is_some_and(|it| it.failure.is_none());
        let has_delayed = |outage: &Outage| outage.until.is_none_or(|until| since < until);
        (self.silence_cause(now).filter(|_| is_writable))
            .or_else(|| self.outage_cause(&[place], FailureKind::Unknown, has_delayed))
            .unwrap_or_else(|| Cause::storage(place, FailureKind::Unknown))
    }

    /// The cause for which a job has not succeeded since `since`.
    pub(crate) fn cause_of_delay(&self, name: &str, job: &JobState, since: Timestamp) -> Cause {
        let failed = job.last_run.as_ref().filter(|run| run.reason.is_some() && run.ended >= since);
        let of_run = failed.map(|run| self.cause_of_run(job, run));
        let has_delayed = |outage: &Outage| {
            outage
                .until
                .is_none_or(|until| since < until && failed.is_none_or(|run| run.ended < until))
        };
        (of_run.clone().filter(|cause| cause.component != Component::Job))
            .or_else(|| self.outage_cause(&self.places_of(job), FailureKind::Unknown, has_delayed))
            .or(of_run)
            .unwrap_or_else(|| Cause::new(Component::Job, name, FailureKind::Unknown))
    }
}
