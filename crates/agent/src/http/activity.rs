//! The write activity in the API, and the restore point just before a deletion.

use super::Server;
use super::request::ApiRequest;
use super::response::Reply;
use crate::state::activity::{Activity, Bucket, Deletion, Period, Restore};
use crate::state::restore_points::ArchivePoints;
use jiff::Timestamp;
use schemars::JsonSchema;
use serde::Serialize;
use std::sync::Arc;

/// Maximum number of deletions in a response.
const DELETIONS_MAX: usize = 100;

/// The puts and deletes that this agent's continuous backup saw in a time range.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct ActivityView {
    /// Intervals that had changes, oldest first. Older intervals are longer.
    pub buckets: Vec<Bucket>,
    /// The 100 largest deletions, largest first. At most one is known per interval.
    pub deletions: Vec<Deletion>,
    /// Time ranges in which changes may have been missed, oldest first.
    pub unobserved: Vec<Period>,
    /// Restores of the cluster, oldest first.
    pub restores: Vec<Restore>,
}

impl ActivityView {
    pub(super) fn new(activity: &Activity, range: Period) -> Self {
        let is_within = |restore: &&Restore| (range.from..=range.to).contains(&restore.at);
        Self {
            buckets: activity.buckets_within(range).cloned().collect(),
            deletions: activity.deletions(range).into_iter().take(DELETIONS_MAX).cloned().collect(),
            unobserved: activity.unobserved(range),
            restores: activity.restores.iter().filter(is_within).cloned().collect(),
        }
    }
}

/// Returns the activity of the cluster in the request path.
pub(super) fn of_cluster(server: &Server, req: &ApiRequest) -> Result<Arc<Activity>, Reply> {
    server.with_cluster(req, |_, state| Arc::clone(&state.activity))
}

pub(super) fn activity(server: &Server, req: &ApiRequest) -> Result<Reply, Reply> {
    let from = req.time("from")?.unwrap_or(Timestamp::UNIX_EPOCH);
    let to = req.time("to")?.unwrap_or(req.now);
    let activity = of_cluster(server, req)?;
    Ok(Reply::json(&ActivityView::new(&activity, Period { from, to })))
}

/// The deletion that a request selects.
#[derive(Debug)]
pub(super) struct SelectedDeletion {
    pub deletion: Deletion,
    /// The restore point as `CLUSTER:REVISION`, or `None` if it must be selected by time.
    pub point: Option<String>,
}

/// Returns the deletion that the `deletion` and `at` parameters select together.
pub(super) fn selected_deletion(
    server: &Server,
    req: &ApiRequest,
    points: &ArchivePoints,
) -> Result<Option<SelectedDeletion>, Reply> {
    let Some((revision, at)) = req.field("deletion").zip(req.time("at")?) else { return Ok(None) };
    let activity = of_cluster(server, req)?;
    let mut deletions = activity.deletions(Period { from: at, to: Timestamp::MAX }).into_iter();
    let found = deletions.find(|deletion| {
        deletion.second_before() == at && revision.parse() == Ok(deletion.revision_before)
    });
    Ok(found.map(|deletion| {
        // A standby's listing can end minutes before the archive does.
        let is_after_listing = points.newest().is_some_and(|newest| newest.at <= deletion.began);
        let is_in_log = points.spans.iter().any(|span| {
            span.from <= deletion.began
                && (span.first..=span.last).contains(&deletion.revision_before)
        });
        let point = activity.point_before(deletion).filter(|_| is_in_log || is_after_listing);
        SelectedDeletion { deletion: deletion.clone(), point }
    }))
}
