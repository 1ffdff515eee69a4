//! The write activity in the API.

use super::Server;
use super::request::ApiRequest;
use super::response::Reply;
use crate::state::activity::{Activity, Bucket, Deletion, Period, Restore};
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
