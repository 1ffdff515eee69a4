//! Restore options that make every member read the same point of the same archive.

use rekindle_archive::format::TimelineId;
use rekindle_ops::runtime::options::{MomentOptions, PointOptions, StorageOptions};

/// Selects a point by revision and timeline. Unlike `latest` or a time, it means the same on every
/// host.
pub(crate) fn exact_point(revision: i64, timeline: TimelineId) -> PointOptions {
    let moment =
        MomentOptions { to_revision: Some(revision.to_string()), ..MomentOptions::default() };
    PointOptions { moment, timeline: Some(timeline.to_string()) }
}

/// The storage settings for restoring from an archive whose location is already resolved. They lack
/// etcdbrctl's location settings, which would name the archive a second time.
pub(crate) fn storage_for_restore(store: &StorageOptions) -> StorageOptions {
    StorageOptions {
        storage_provider: None,
        store_container: None,
        store_prefix: None,
        ..store.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::num::NonZeroU64;

    #[test]
    fn restore_keeps_the_bandwidth_and_the_resolved_location() {
        let given = StorageOptions {
            bandwidth: NonZeroU64::new(1024),
            storage_provider: Some("S3".to_owned()),
            store_container: Some("bucket".to_owned()),
            store_prefix: Some("etcd".to_owned()),
            ..StorageOptions::default()
        };
        let (location, forwarded) = (given.location(None).unwrap(), storage_for_restore(&given));
        assert_eq!(forwarded.bandwidth, given.bandwidth);
        assert_eq!(forwarded.location(Some(&location)).unwrap(), "s3://bucket/etcd");
    }
}
