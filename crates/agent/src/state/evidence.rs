//! Collects what the agent has read about a cluster's backups, for [`rekindle_protocol::protection`].
//! No I/O and no clock.

use super::alert::RECHECK_INTERVAL;
use super::restore_points::ArchivePoints;
use super::shared_work::VERIFICATIONS;
use super::{AgentState, ClusterState, JobState};
use jiff::Timestamp;
use rekindle_archive::Location;
use rekindle_config::Archive;
use rekindle_protocol::failure_kind::FailureKind;
use rekindle_protocol::protection::{
    CLOCK_SKEW_MAX, CheckResult, ClusterPoint, Contents, DestinationEvidence, Lag, Objective,
    SCHEDULED_BACKUP_DELAY,
};
use std::time::Duration;

/// Interval for reading the verification results in object storage while no alert depends on them.
pub(crate) const BUCKET_RESULTS_INTERVAL: Duration = Duration::from_secs(300);
/// Interval for checking that the newest snapshot in object storage still exists.
pub(crate) const BUCKET_SNAPSHOT_INTERVAL: Duration = Duration::from_secs(3600);

/// The result of looking for a job's newest snapshot in its storage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotCheck {
    /// Path or URL of the snapshot.
    pub file: String,
    /// Time of the check.
    pub at: Timestamp,
    /// Start time and latest error message, while the snapshot cannot be found.
    pub failure: Option<(Timestamp, String)>,
}

/// Whether `place` is in object storage, which charges for each request.
pub(crate) fn is_bucket(place: &str) -> bool {
    matches!(Location::parse(place), Ok(Location::Bucket { .. }))
}

/// The time for which an answer of the storage counts as evidence. It is renewed after half of it.
pub(crate) fn evidence_lifetime(max_lag: Duration) -> Duration {
    max_lag.max(RECHECK_INTERVAL * 3)
}

impl ClusterState {
    /// The time when the agent started to work on the cluster with its present configuration.
    pub(crate) fn started_at(&self, agent: &AgentState) -> Timestamp {
        self.jobs.values().filter_map(|job| job.since).min().unwrap_or(agent.started_at)
    }

    /// The cluster's latest state, as continuous backup has seen it.
    pub(crate) fn latest_point(&self) -> Option<ClusterPoint> {
        let capture = self.capture.as_ref()?;
        let revision = capture.head.map(|head| head.saturating_add(capture.lag_revisions.max(0)));
        Some(ClusterPoint { at: capture.last_contact?, revision })
    }

    /// The end of the change log after the last listing. Segments after lost data do not count,
    /// because they cannot be restored.
    fn log_end(&self, place: &str) -> Option<(i64, Timestamp)> {
        self.listings.get(place).filter(|listing| listing.incomplete_since.is_none())?;
        let archive = self.archives.get(place)?;
        archive.stored_revision.zip(archive.complete_at)
    }

    /// Returns the time of an archive's last listing, and its restore points extended by the
    /// changes captured since.
    pub fn restore_points(&self, place: &str) -> Option<(Timestamp, ArchivePoints)> {
        let (listed, points) = self.listings.get(place)?.points.as_ref()?;
        let points = match self.log_end(place) {
            Some((revision, at)) => points.extended_to(revision, at),
            None => (**points).clone(),
        };
        Some((*listed, points))
    }

    /// The newest usable restore point that an archive was last seen to hold.
    pub(crate) fn newest_point(&self, place: &str) -> Option<ClusterPoint> {
        if self.checks.get(place).is_some_and(|checks| checks.is_missing) {
            return None;
        }
        let listed = self.listings.get(place)?.points.as_ref()?.1.newest()?;
        let is_newer = |&(revision, at): &_| revision > listed.revision_max || at >= listed.at;
        let logged = self.log_end(place).filter(is_newer);
        let (revision, at) = logged.unwrap_or((listed.revision_max, listed.at));
        Some(ClusterPoint { at, revision: Some(revision) })
    }

    /// How far an archive is behind the revisions that continuous backup has seen.
    pub(crate) fn lag(&self, place: &str) -> Option<Lag> {
        let (capture, cluster) = (self.capture.as_ref()?, self.latest_point()?);
        let newest = self.newest_point(place)?;
        if newest.revision == cluster.revision {
            return Some(Lag::CompleteAt(cluster.at));
        }
        let pending = self.archives.get(place).into_iter().flat_map(|it| &it.pending_revisions);
        // A restore point beyond the cluster's revision is of another history.
        let is_stored = |(revision, _): &(i64, Timestamp)| {
            Some(*revision) <= newest.revision && newest.revision < cluster.revision
        };
        let seen = capture.revision_samples.iter().map(|(at, revision)| (*revision, *at));
        let seen = seen.chain(pending.copied()).filter(is_stored);
        Some(match seen.chain(self.log_end(place)).max() {
            Some((_, at)) => Lag::CompleteAt(at),
            None => Lag::Since(newest.at.min(capture.first_started_at)),
        })
    }

    /// The time when a job found corrupt data in `archive`, unless a verification has passed since.
    pub(crate) fn corruption_found_at(&self, archive: &Archive) -> Option<Timestamp> {
        let jobs = self.jobs.values().filter(|job| job.location == archive.place);
        let runs = jobs.filter_map(|job| {
            let (_, run) = job.failing.as_ref()?;
            let kind = run.failure.as_ref().map(|failure| failure.kind);
            let is_corrupt =
                job.data_loss_since.is_some() || kind == Some(FailureKind::CorruptArchive);
            is_corrupt.then_some(run.ended)
        });
        runs.max().filter(|at| Some(*at) > self.last_passed(&archive.place, &VERIFICATIONS))
    }

    /// The evidence about one archive.
    pub(crate) fn archive_evidence(
        &self,
        archive: &Archive,
        agent: &AgentState,
        now: Timestamp,
    ) -> DestinationEvidence {
        let mut newest = self.newest_point(&archive.place);
        let objective = if self.capture.is_some() {
            Objective::Continuous { max_lag: agent.max_lag, lag: self.lag(&archive.place) }
        } else {
            // A backup that is dated in the future counts only if there is no other.
            let listed = self.listings.get(&archive.place).and_then(|it| it.points.as_ref());
            let dated =
                listed.and_then(|(_, it)| it.at(now.saturating_add(CLOCK_SKEW_MAX).ok()?));
            let dated = dated.map(|it| ClusterPoint { at: it.at, revision: Some(it.revision_max) });
            newest = newest.map(|newest| dated.unwrap_or(newest));
            scheduled(self.jobs.get(&format!("base-{}", archive.name)), newest, agent)
        };
        let checks = self.checks.get(&archive.place);
        let verification = if self.data_loss_since(archive).is_some() {
            CheckResult::Failed
        } else if checks.is_some_and(|it| !it.passed.is_empty() || !it.point_passed.is_empty()) {
            CheckResult::Passed
        } else {
            CheckResult::NotChecked
        };
        let contents = match self.last_answer(archive, now) {
            Ok(at) => {
                // Without continuous backup, only the verification results are read regularly.
                let is_rare = self.capture.is_none() && is_bucket(&archive.place);
                let extra = if is_rare { BUCKET_RESULTS_INTERVAL } else { Duration::ZERO };
                let valid_for = evidence_lifetime(agent.max_lag).saturating_add(extra);
                Contents::Read { at, valid_for, newest }
            }
            Err(since) => Contents::Unread { since: since.unwrap_or(self.started_at(agent)) },
        };
        let location = archive.place.clone();
        DestinationEvidence { location, failure: None, contents, objective, verification }
    }

    /// The time when the storage last confirmed what the agent knows about an archive. The error is
    /// the time since which that is in doubt, or `None` if it has been since the start.
    fn last_answer(
        &self,
        archive: &Archive,
        now: Timestamp,
    ) -> Result<Timestamp, Option<Timestamp>> {
        let checks = self.checks.get(&archive.place).ok_or(None)?;
        let listing = self.listings.get(&archive.place);
        if !checks.is_missing {
            let unlisted = listing.and_then(|it| it.failure.as_ref()).map(|(since, _)| *since);
            let locked = checks.key_failure.as_ref().map(|(since, _)| *since);
            if let Some(since) =
                [checks.failing_since, unlisted, locked].into_iter().flatten().min()
            {
                return Err(Some(since));
            }
            let listing = listing.filter(|listing| listing.points.is_some()).ok_or(None)?;
            if listing.deletions.is_cold {
                return Err(listing.incomplete_since);
            }
            let is_starting =
                |it: &super::CaptureState| it.last_contact.is_none() && !it.is_silent(now);
            if self.capture.as_ref().is_some_and(is_starting) {
                return Err(None);
            }
            match &checks.loss {
                Some(loss)
                    if listing.loss.as_ref().map(|it| it.found_at()) != Some(loss.found_at()) =>
                {
                    return Err(Timestamp::from_millisecond(loss.found_at().0).ok());
                }
                Some(_) => {}
                // Only a verification shows which restore points the corrupt data affects.
                None => self.corruption_found_at(archive).map_or(Ok(()), |at| Err(Some(at)))?,
            }
        }
        checks.read_at.ok_or(None)
    }
}

#[cfg(test)]
impl ClusterState {
    /// Records that the storage has answered at `now`, with a base backup of `revision` from `saved_at`.
    pub(crate) fn observe_base(
        &mut self,
        place: &str,
        revision: i64,
        saved_at: Timestamp,
        now: Timestamp,
    ) {
        let base = super::restore_points::BasePoint {
            id: 1,
            at: saved_at,
            revision,
            size: 1,
            new_bytes: 1,
            erased: false,
        };
        let points = ArchivePoints { bases: vec![base].into(), ..ArchivePoints::default() };
        self.listings.entry(place.to_owned()).or_default().points = Some((now, points.into()));
        let checks = self.checks.entry(place.to_owned()).or_default();
        *checks = super::ArchiveChecks {
            read_at: Some(now),
            failure: None,
            failing_since: None,
            ..checks.clone()
        };
    }
}

impl JobState {
    /// The check of the snapshot that the job's last successful run recommends.
    pub(crate) fn current_snapshot_check(&self) -> Option<&SnapshotCheck> {
        let (saved_at, file) = self.recommended_snapshot.as_ref()?;
        self.snapshot_check.as_ref().filter(|check| check.file == *file && check.at >= *saved_at)
    }

    /// The evidence about the destination of a snapshot job, whose last snapshot is `newest`.
    pub(crate) fn snapshot_evidence(
        &self,
        newest: Option<ClusterPoint>,
        agent: &AgentState,
        now: Timestamp,
    ) -> DestinationEvidence {
        let extra =
            if is_bucket(&self.location) { BUCKET_SNAPSHOT_INTERVAL } else { Duration::ZERO };
        let valid_for = evidence_lifetime(agent.max_lag).saturating_add(extra);
        let saved_at = self.recommended_snapshot.as_ref().map(|(at, _)| *at);
        let contents = match (self.current_snapshot_check(), saved_at) {
            // Older snapshots may still exist.
            (Some(SnapshotCheck { failure: Some((since, _)), .. }), _) => {
                Contents::Unread { since: *since }
            }
            (Some(check), _) => Contents::Read { at: check.at, valid_for, newest },
            (None, Some(at)) if Some(at) < self.since => {
                Contents::Unread { since: self.since.unwrap_or(at) }
            }
            // `save` has verified the snapshot, and the storage has acknowledged it.
            (None, at) => Contents::Read { at: at.unwrap_or(now), valid_for, newest },
        };
        let objective = scheduled(Some(self), newest, agent);
        let (location, verification) = (self.location.clone(), CheckResult::NotChecked);
        DestinationEvidence { location, failure: None, contents, objective, verification }
    }
}

fn scheduled(
    job: Option<&JobState>,
    newest: Option<ClusterPoint>,
    agent: &AgentState,
) -> Objective {
    let deadline = job.zip(newest).and_then(|(job, newest)| {
        job.deadline(newest.at, agent.missed_runs, SCHEDULED_BACKUP_DELAY)
    });
    Objective::Scheduled { deadline }
}
