//! Keeps the recent gaps of a cluster's archives up to date, and stores them across restarts.

use super::context::ClusterContext;
use crate::jobs::records::now;
use crate::state::gaps::{Coverage, Extent, GapTracker};
use jiff::SignedDuration;
use rekindle_config::Archive;
use rekindle_os::fs::{Durability, read_small, write_atomic};
use std::collections::BTreeMap;

const GAPS_FILE: &str = "gaps.json";

/// Reads the stored gaps of the archives that have continuous backup.
pub(super) fn load(context: &ClusterContext) -> BTreeMap<String, GapTracker> {
    let bytes = read_small(context.directory.join(GAPS_FILE)).unwrap_or_default();
    let mut gaps: BTreeMap<String, GapTracker> = serde_json::from_slice(&bytes).unwrap_or_default();
    let cluster = &context.cluster;
    gaps.retain(|place, _| {
        cluster.has_capture() && cluster.archives.iter().any(|it| it.place == *place)
    });
    gaps
}

/// The last revision that this host has written to an archive.
pub(super) fn written(context: &ClusterContext, place: &str) -> Option<i64> {
    context.with_state(|state| state.archives.get(place)?.status.written)
}

/// Whether continuous backup has passed revisions that the last listing lacked, so that a new
/// listing shows whether they are a gap.
pub(super) fn needs_listing(context: &ClusterContext, place: &str) -> bool {
    let awaited = context.with_state(|state| state.gaps.get(place)?.awaited);
    awaited.is_some() && written(context, place) >= awaited
}

/// Examines a listing. `written` is the result of [`written`] from before the listing.
pub(super) fn update(
    context: &ClusterContext,
    archive: &Archive,
    histories: Vec<Vec<Extent>>,
    written: Option<i64>,
) {
    let window = archive.prune.as_ref().map(|prune| prune.keep.pitr_window());
    let window = window.and_then(|window| SignedDuration::try_from(window.0).ok());
    let pitr_window = window.unwrap_or(SignedDuration::MAX);
    let changed = context.with_state(|state| {
        let started_at = state.capture.as_ref()?.first_started_at;
        let tracker = state.gaps.entry(archive.place.clone()).or_default();
        let before = tracker.clone();
        tracker.update(&Coverage { histories, written, started_at, pitr_window }, now());
        (*tracker != before).then(|| serde_json::to_vec(&state.gaps).unwrap_or_default())
    });
    if let Some(bytes) = changed {
        // A failing disk has its own alert, and the gaps stay in memory.
        let _ = write_atomic(&context.directory.join(GAPS_FILE), bytes, 0o600, Durability::Cached);
    }
}
