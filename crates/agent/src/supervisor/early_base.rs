//! Brings the next base backup forward if an archive has lost files that its newest restore point needs.

use super::context::ClusterContext;
use super::requests::JobRequest;
use crate::jobs::BASE_JOB;
use crate::jobs::records::{self, JobRun, now};
use crate::log::Level;
use crate::state::alert::RECHECK_INTERVAL;
use jiff::{SignedDuration, Timestamp};
use rekindle_archive::{Store, StoreError};
use std::time::{Duration, Instant};

/// The job name under which agents claim the backup.
const CLAIM_NAME: &str = "base-after-loss";
/// Minimum time between two such backups. A storage that keeps losing data must not load the cluster.
const BACKUP_INTERVAL_MIN: SignedDuration = SignedDuration::from_hours(24);
/// Time that a standby leaves to the writer, whose backup continues the change log.
const STANDBY_DELAY: Duration = Duration::from_secs(90);
/// Interval between attempts to claim the backup.
const CLAIM_INTERVAL: Duration = Duration::from_secs(600);

/// The state of the early base backup of one archive.
#[derive(Default)]
pub(super) struct EarlyBase {
    claimed_at: Option<Instant>,
}

impl EarlyBase {
    /// Requests the backup if it is needed, and no agent has done so within a day.
    pub(super) fn poll(&mut self, context: &ClusterContext, archive: &rekindle_config::Archive) {
        if self.claimed_at.is_some_and(|at| at.elapsed() < CLAIM_INTERVAL)
            || !is_needed(context, &archive.place)
        {
            return;
        }
        let claimed =
            context.archives.open(archive).ok().and_then(|it| claim(context, it.store()).ok());
        let Some(is_own) = claimed else {
            // The storage has its own alert.
            context.stop.wait(RECHECK_INTERVAL);
            return;
        };
        self.claimed_at = Some(Instant::now());
        let has_capture = context.cluster.has_capture();
        let job = if has_capture { BASE_JOB.to_owned() } else { format!("base-{}", archive.name) };
        let request = JobRequest { asked: now(), job: Some(job.clone()), ..JobRequest::default() };
        if is_own && request.submit(&context.directory).is_ok() {
            let text = format!(
                "taking a base backup now, because archive {} lacks readable files",
                archive.place
            );
            context.log(Level::Warning, Some(&job), text);
        }
    }
}

fn is_needed(context: &ClusterContext, place: &str) -> bool {
    let now = now();
    context.with_state(|state| {
        let Some(listing) = state.listings.get(place).filter(|it| it.failure.is_none()) else {
            return false;
        };
        let Some((listed_at, points)) = &listing.points else { return false };
        let deleted_at = state.checks.get(place).and_then(|checks| checks.files_deleted_at);
        let newest = points.bases.iter().map(|base| base.at).max();
        let deleted_at = deleted_at.filter(|at| newest <= Some(*at));
        let Some(since) = listing.incomplete_since.or(deleted_at) else { return false };
        // One listing can miss a segment that is written at the same time.
        let is_confirmed = *listed_at > since && !listing.deletions.is_in_progress;
        let stands_by = state.archives.get(place).is_some_and(|it| it.status.stands_by);
        let is_own_turn = !stands_by || now.duration_since(since).unsigned_abs() >= STANDBY_DELAY;
        let is_cluster_up = state.capture.as_ref().is_none_or(|capture| !capture.is_silent(now));
        let is_running = state.jobs.get(BASE_JOB).is_some_and(|job| job.running_since.is_some());
        is_confirmed && is_own_turn && is_cluster_up && !is_running && state.paused.is_none()
    })
}

/// Returns whether this agent has reserved today's backup. The claims are stored in the archive, so
/// the limit holds for all agents and across restarts.
fn claim(context: &ClusterContext, store: &Store) -> Result<bool, StoreError> {
    let now = now();
    let run_of_day = |at: Timestamp| {
        let midnight = at.as_second() - at.as_second().rem_euclid(BACKUP_INTERVAL_MIN.as_secs());
        JobRun {
            cluster: context.cluster.name.clone(),
            job: CLAIM_NAME.to_owned(),
            slot: Timestamp::from_second(midnight).unwrap_or(at),
            attempt: 1,
        }
    };
    let day_ago = now.checked_sub(BACKUP_INTERVAL_MIN).unwrap_or(now);
    for day in [day_ago, now] {
        if records::attempts(store, &run_of_day(day))?.values().any(|it| it.claimed_at > day_ago) {
            return Ok(false);
        }
    }
    run_of_day(now).claim(store, &context.agent, now)
}
