//! Refuses a restored database with which etcd would reject all writes.

use super::history::CompactedSource;
use crate::local_etcd::{Selector, selected};
use crate::runtime::context::Context;
use crate::runtime::error::{Failure, FailureKind};
use crate::runtime::text;
use crate::source::{Source, SourceKind};
use rekindle_bolt::ReadAt;
use rekindle_etcd::restore::DEFAULT_QUOTA;
use rekindle_etcd::{AlarmKind, Facts};

/// Room below the quota for etcd's own first transactions and a first write.
const HEADROOM_BYTES: u64 = 1 << 20;
/// Minimum size of the change log, in bytes, for a warning about uncompacted history.
const LONG_HISTORY_BYTES: u64 = 16 << 20;

/// The `--quota-backend-bytes` that the restored etcd will run with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Quota {
    /// The quota in bytes, from a flag, a manifest or a unit.
    Known(u64),
    /// The quota was not given, so etcd's default is assumed.
    Assumed,
    /// The quota was not given, and the source's cluster accepted writes above etcd's default.
    AboveDefault,
}

impl Quota {
    /// Determines the quota for restoring `source`. `given` is the value from flags or etcd's
    /// settings.
    pub(crate) fn for_source(given: Option<u64>, source: &Source, facts: &Facts) -> Self {
        let source_size = match &source.kind {
            SourceKind::Base(base) => base.entry.header.facts.logical_bytes,
            _ => source.size(),
        };
        Self::decide(given, source_size, has_nospace(facts))
    }

    fn decide(given: Option<u64>, source_size: u64, has_nospace: bool) -> Self {
        match given {
            Some(0) => Self::Known(DEFAULT_QUOTA),
            Some(bytes) => Self::Known(bytes),
            None if source_size > DEFAULT_QUOTA && !has_nospace => Self::AboveDefault,
            None => Self::Assumed,
        }
    }

    /// The quota in bytes; `u64::MAX` if there is no known limit.
    pub(crate) fn bytes(self) -> u64 {
        match self {
            Self::Known(bytes) => bytes,
            Self::Assumed => DEFAULT_QUOTA,
            Self::AboveDefault => u64::MAX,
        }
    }

    fn fits(self, size: u64) -> bool {
        size.saturating_add(HEADROOM_BYTES.min(self.bytes() / 20)) <= self.bytes()
    }

    /// Checks the size before anything is written. Reads all records only if the whole source does
    /// not fit. The estimate leaves out partly filled pages, so the written size must be checked too.
    pub(crate) fn check_estimate(self, history: &CompactedSource<'_>) -> Result<(), Failure> {
        let whole = match &history.source.kind {
            SourceKind::Base(_) => super::max_database_size(&history.source.backend()?) / 2,
            _ => history.source.size(),
        };
        if self.fits(whole) { Ok(()) } else { self.check(history.leaf_bytes()?, history) }
    }

    /// Refuses a database of `size` bytes that does not fit.
    pub(crate) fn check(self, size: u64, history: &CompactedSource<'_>) -> Result<(), Failure> {
        if self.fits(size) {
            return Ok(());
        }
        let quota = text::format_bytes(self.bytes());
        let quota = match self {
            Self::Known(_) => format!("the quota is {quota}"),
            Self::Assumed | Self::AboveDefault => format!("etcd's default quota is {quota}"),
        };
        let message = format!(
            "database space exceeded: the restored database needs at least {}, and {quota}. \
             etcd would reject all writes",
            text::format_bytes(size)
        );
        let larger = suggested_quota(size);
        let raise = format!(
            "set etcd's own --quota-backend-bytes to {larger} or more on every member. Then add \
             --quota-backend-bytes={larger} to this command"
        );
        let failure = Failure::refused(message).of_kind(FailureKind::QuotaExceeded);
        let failure = if history.is_live_only() {
            failure.remedy(raise)
        } else {
            failure
                .remedy(format!(
                    "add --compact to drop the old versions of all keys.\nTo keep them instead, {raise}"
                ))
                .or_again_with(["--compact"], "restore only the current version of each key")
        };
        let flag = format!("--quota-backend-bytes={larger}");
        Err(failure.or_again_with([flag], "restore after etcd's own quota has been raised"))
    }

    /// A warning for the plan if the quota is not known but matters.
    pub(crate) fn warning(self, facts: &Facts, history: &CompactedSource<'_>) -> Option<String> {
        match self {
            Self::AboveDefault => Some(format!(
                "the backup is larger than etcd's default quota of {}. Start etcd with the same \
                 --quota-backend-bytes as before. Add the same flag to this command to check that \
                 the database fits",
                text::format_bytes(DEFAULT_QUOTA)
            )),
            Self::Assumed if has_nospace(facts) && !history.is_live_only() => Some(
                "the old cluster's database was full, so the restored one may be full too. To \
                 make it smaller, restore with --compact. If you raised etcd's quota, give the \
                 new value with --quota-backend-bytes"
                    .to_owned(),
            ),
            Self::Assumed if has_long_history(history) => Some(
                "the change log records no compaction, so every key version since the base backup \
                 will be restored. If the cluster compacted old revisions, add --compact. Add \
                 --quota-backend-bytes to check that the restored database fits"
                    .to_owned(),
            ),
            Self::Known(_) | Self::Assumed => None,
        }
    }
}

/// The quota of the local etcd that `--config` names, if it sets one.
pub(crate) fn configured_bytes(context: &Context) -> Option<u64> {
    let local = selected(context, Selector::default()).ok()??;
    parse_setting(local.flag("quota-backend-bytes")?)
}

/// Whether the change log adds much history that no recorded compaction removes.
fn has_long_history(history: &CompactedSource<'_>) -> bool {
    let SourceKind::Base(base) = &history.source.kind else { return false };
    let least = base.entry.header.facts.logical_bytes.max(LONG_HISTORY_BYTES);
    history.compact_revision.is_none() && base.tail.as_ref().is_some_and(|tail| tail.bytes > least)
}

/// A quota under which a database of `size` bytes can double.
pub(crate) fn suggested_quota(size: u64) -> u64 {
    size.saturating_mul(2).max(HEADROOM_BYTES).checked_next_power_of_two().unwrap_or(u64::MAX)
}

/// Parses the value of etcd's `--quota-backend-bytes`: 0 is the default, and a negative number
/// disables the quota (etcd `server/storage/quota.go`).
pub fn parse_setting(text: &str) -> Option<u64> {
    match text.parse::<i64>().ok()? {
        0 => Some(DEFAULT_QUOTA),
        bytes => Some(u64::try_from(bytes).unwrap_or(u64::MAX)),
    }
}

fn has_nospace(facts: &Facts) -> bool {
    facts.alarms.iter().any(|alarm| alarm.kind == AlarmKind::NoSpace)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn the_default_quota_applies_unless_the_source_shows_a_larger_one() {
        let accepts = |given, source_size, has_nospace, size| {
            Quota::decide(given, source_size, has_nospace).fits(size)
        };
        assert!(accepts(None, GIB, false, GIB));
        assert!(!accepts(None, GIB, false, 3 * GIB));
        assert!(!accepts(None, GIB, false, 2 * GIB - 1));
        assert!(accepts(None, 3 * GIB, false, 3 * GIB));
        assert!(!accepts(None, 2 * GIB + 4096, true, 2 * GIB));
        assert!(!accepts(Some(0), 3 * GIB, false, 3 * GIB));
        assert!(accepts(Some(suggested_quota(3 * GIB)), GIB, false, 3 * GIB));
    }

    #[test]
    fn parses_quota_setting_like_etcd() {
        let parsed = ["0", "-1", "4096", "2GB"].map(parse_setting);
        assert_eq!(parsed, [Some(DEFAULT_QUOTA), Some(u64::MAX), Some(4096), None]);
    }
}
