//! Checks that the newest snapshot of each snapshot job still exists.

use super::context::ClusterContext;
use crate::jobs::Job;
use crate::jobs::records::{Record, now};
use crate::state::alert::RECHECK_INTERVAL;
use crate::state::cause::storage_of;
use crate::state::evidence::{BUCKET_SNAPSHOT_INTERVAL, SnapshotCheck, is_bucket};
use std::sync::Arc;
use std::time::Duration;

/// Fails unless the snapshot at a path or URL exists, or this host may only write there. Returns
/// the size of a local file.
pub type FindSnapshot = fn(&rekindle_config::Store, &str) -> Result<Option<u64>, String>;

/// Interval for looking for a snapshot that has not been checked yet.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Checks the snapshots of one job until the agent stops.
pub(super) fn run(context: &Arc<ClusterContext>, job: &Job, find: FindSnapshot) {
    let mut snapshots = context.cluster.snapshots.iter();
    let Some(settings) = snapshots.find(|it| it.to.contains(&job.location)) else { return };
    loop {
        if let Some(file) = due_snapshot(context, job) {
            let at = now();
            let found = find(&settings.store, &file);
            if context.stop.is_set() {
                return;
            }
            context.with_state(|state| {
                let state = state.jobs.get_mut(&job.name)?;
                let saved = state.last_run.as_ref().and_then(Record::decoded_output);
                let saved = saved.filter(|it| it.file() == Some(&file)).and_then(|it| it.bytes());
                let error = match (found, saved) {
                    (Ok(Some(size)), Some(saved))
                        if size < saved && state.running_since.is_none() =>
                    {
                        Some(format!(
                            "the last snapshot, {file}, has only {size} of its {saved} bytes"
                        ))
                    }
                    (found, _) => found.err(),
                };
                let before = state.current_snapshot_check().and_then(|it| it.failure.as_ref());
                let since = before.map_or(at, |(since, _)| *since);
                let failure = error.map(|why| (since, why));
                state.snapshot_check.replace(SnapshotCheck { file, at, failure })
            });
        }
        if context.stop.wait(POLL_INTERVAL) {
            return;
        }
    }
}

/// The job's newest snapshot, if it is time to look for it.
fn due_snapshot(context: &ClusterContext, job: &Job) -> Option<String> {
    context.with_state(|state| {
        let state = state.jobs.get(&job.name)?;
        let (saved_at, file) = state.recommended_snapshot.as_ref()?;
        let check = state.current_snapshot_check();
        let is_failing = state.failing.is_some() || check.is_some_and(|it| it.failure.is_some());
        let is_rare = is_bucket(&job.location) && !is_failing;
        let interval = if is_rare { BUCKET_SNAPSHOT_INTERVAL } else { RECHECK_INTERVAL };
        let last = check.map(|it| it.at).or(Some(*saved_at).filter(|at| Some(*at) >= state.since));
        // Another agent's record names the file, so it must belong to this job's storage.
        let is_own = !is_bucket(&job.location) || storage_of(file) == storage_of(&job.location);
        let is_due = last.is_none_or(|at| now().duration_since(at).unsigned_abs() >= interval);
        (is_own && is_due).then(|| file.clone())
    })
}
