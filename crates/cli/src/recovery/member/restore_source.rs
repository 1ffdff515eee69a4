//! Restore options that make every member read the same point of the same archive.

use crate::ops::options::{MomentOptions, PointOptions, StorageOptions};
use rekindle_archive::format::TimelineId;

/// Selects a point by revision and timeline. Unlike `latest` or a time, it means the same on every
/// host.
pub(crate) fn exact_point(revision: i64, timeline: TimelineId) -> PointOptions {
    let moment =
        MomentOptions { to_revision: Some(revision.to_string()), ..MomentOptions::default() };
    PointOptions { moment, timeline: Some(timeline.to_string()) }
}

/// The storage settings for restoring from an archive whose location is already resolved.
pub(crate) fn storage_for_restore(store: &StorageOptions) -> StorageOptions {
    StorageOptions {
        endpoint_url: store.endpoint_url.clone(),
        region: store.region.clone(),
        store_ca: store.store_ca.clone(),
        virtual_host_style: store.virtual_host_style,
        ..StorageOptions::default()
    }
}
