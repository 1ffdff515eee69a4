//! The quota that a drill tests against, and the history that it restores.

use super::DrillOptions;
use crate::restore::data_dir::quota::{Quota, configured_bytes, suggested_quota};
use crate::restore::data_dir::{CompactedSource, KeepHistory, is_kubernetes};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::text;
use crate::source::Source;
use rekindle_etcd::restore::DEFAULT_QUOTA;

/// The cluster's quota in bytes, if the flag or the configured manifest sets one.
pub(super) fn cluster_bytes(context: &Context, options: &DrillOptions) -> Option<u64> {
    let given =
        options.quota_backend_bytes.map(|bytes| if bytes == 0 { DEFAULT_QUOTA } else { bytes });
    given.or_else(|| configured_bytes(context))
}

/// Selects the history that a drill restores. The cluster's history is included, because that
/// verifies more key versions. A real restore of Kubernetes data drops the history, so for such
/// data the drill drops it too if it would exceed the quota.
pub(super) fn select_history<'a>(
    context: &Context,
    options: &DrillOptions,
    source: &'a Source,
    quota: Option<u64>,
) -> Result<CompactedSource<'a>, Failure> {
    let backend = source.backend()?;
    let facts = backend.facts()?;
    let with = |keep: KeepHistory| {
        Ok::<_, Failure>(CompactedSource::new(
            context,
            source,
            keep.compact_revision(source, &facts)?,
        ))
    };
    let history = with(KeepHistory::from_flags(options.compact, None))?;
    match quota {
        // Half the quota leaves room for partly filled pages.
        Some(quota)
            if is_kubernetes(source, &backend)?
                && Quota::Known(quota / 2).check_estimate(&history).is_err() =>
        {
            with(KeepHistory::LiveOnly)
        }
        _ => Ok(history),
    }
}

/// The `--quota-backend-bytes` of the temporary etcd, whose database has `size` bytes.
pub(super) fn temporary_etcd_bytes(
    context: &Context,
    cluster_quota: Option<u64>,
    size: u64,
) -> i64 {
    if cluster_quota.is_none() && size >= DEFAULT_QUOTA {
        context.warn(format!(
            "the restored database ({}) exceeds etcd's default quota. Add \
             --quota-backend-bytes to test it against the cluster's quota",
            text::format_bytes(size)
        ));
    }
    let quota = cluster_quota.unwrap_or_else(|| suggested_quota(size).max(DEFAULT_QUOTA));
    // A negative value disables the quota.
    i64::try_from(quota).unwrap_or(-1)
}
