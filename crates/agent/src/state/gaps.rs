//! Finds the gaps of an archive's change log in its listings.
//!
//! A listing does not show whether revisions were never archived or were pruned. Pruning removes
//! only revisions before a base backup that is already known or outside the point-in-time window.
//! Missing revisions are therefore a gap only if they precede a new, recent base backup.

use jiff::{SignedDuration, Timestamp};
use rekindle_config::Archive;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Time for which a gap is reported after it was found.
pub(crate) const GAP_ALERT_DURATION: SignedDuration = SignedDuration::from_hours(24);
/// Time for which the change log may lag behind a base backup, if its progress is unknown.
const LOG_DELAY_MAX: SignedDuration = SignedDuration::from_mins(5);

/// Revisions that cannot be restored, because etcd compacted them before they were archived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Gap {
    /// First missing revision.
    pub first: i64,
    /// Last missing revision.
    pub last: i64,
    /// Time when the agent found the gap.
    pub found_at: Timestamp,
}

/// Why an archive has no change log for a period.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum GapReason {
    /// The period is older than the retention rules keep the change log.
    Pruned,
    /// The changes never reached the archive.
    NotCaptured,
    /// The archive has no scheduled prune, so it may have been pruned by hand.
    Unknown,
}

impl GapReason {
    /// The reason for a gap that ends at `end`. Pruning keeps the change log from the last base backup
    /// before its window, so a pruned period ends before that window.
    pub(crate) fn of(archive: &Archive, end: Timestamp, now: Timestamp) -> Self {
        let age = Duration::try_from(now.duration_since(end)).unwrap_or_default();
        let Some(keep) = archive.prune.as_ref().map(|prune| &prune.keep) else {
            return Self::Unknown;
        };
        let max_age = keep.max_age_seconds().map_or(Duration::MAX, Duration::from_secs);
        match keep.pitr_window().0.min(max_age) {
            window if age >= window => Self::Pruned,
            // This limit takes precedence over the window.
            _ if keep.max_backups.is_some() => Self::Unknown,
            _ => Self::NotCaptured,
        }
    }
}

/// The revisions that a base backup or a range of the change log contains.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Extent {
    pub first: i64,
    pub last: i64,
    /// Time of the base backup. `None` for the change log.
    pub base_at: Option<Timestamp>,
}

/// A listing of an archive, and the state of continuous backup when the listing started.
#[derive(Debug)]
pub(crate) struct Coverage {
    /// The extents of each history, from all of its timelines.
    pub histories: Vec<Vec<Extent>>,
    /// The last revision that this host has written.
    pub written: Option<i64>,
    /// Time when this agent started continuous backup.
    pub started_at: Timestamp,
    /// Age below which scheduled pruning removes no revision.
    pub pitr_window: SignedDuration,
}

/// The recent gaps of one archive. Stored in the state directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GapTracker {
    /// The gaps, in the order in which they were found.
    pub gaps: Vec<Gap>,
    /// Time of the newest base backup that was examined. `None` before continuous backup began.
    checked_until: Option<Timestamp>,
    /// The last missing revision that the change log may still receive.
    #[serde(skip)]
    pub(crate) awaited: Option<i64>,
}

impl GapTracker {
    /// Adds the new gaps of a listing, and drops those that have expired or were filled.
    pub(crate) fn update(&mut self, coverage: &Coverage, now: Timestamp) {
        let known = std::mem::take(&mut self.gaps);
        self.awaited = None;
        for extents in &coverage.histories {
            for (first, last) in missing_ranges(extents) {
                let overlaps = |gap: &&Gap| gap.first <= last && first <= gap.last;
                match known.iter().find(overlaps) {
                    Some(gap) => {
                        let (first, last) = (first.max(gap.first), last.min(gap.last));
                        self.gaps.push(Gap { first, last, ..*gap });
                    }
                    None => self.examine(Gap { first, last, found_at: now }, extents, coverage),
                }
            }
        }
        self.gaps.retain(|gap| now.duration_since(gap.found_at) < GAP_ALERT_DURATION);
        self.gaps.sort_by_key(|gap| (gap.found_at, gap.first));
        let extents = || coverage.histories.iter().flatten();
        let has_begun = extents().any(|it| it.base_at.is_none_or(|at| at >= coverage.started_at));
        if self.awaited.is_none() && (has_begun || self.checked_until.is_some()) {
            let newest = extents().filter_map(|extent| extent.base_at).max();
            self.checked_until = self.checked_until.max(newest).map(|at| at.min(now));
        }
    }

    fn examine(&mut self, gap: Gap, extents: &[Extent], coverage: &Coverage) {
        let later = extents.iter().filter(|extent| extent.last > gap.last);
        let Some(base_at) = later.filter_map(|extent| extent.base_at).min() else { return };
        let age = gap.found_at.duration_since(base_at);
        let mut log = extents.iter().filter(|extent| extent.base_at.is_none());
        let is_new = match self.checked_until {
            Some(checked) => base_at > checked,
            // Base backups from before continuous backup began are not expected to be contiguous.
            None => log.clone().any(|range| range.last < gap.first),
        };
        if !is_new || age >= coverage.pitr_window.min(GAP_ALERT_DURATION) {
            return;
        }
        let is_final = coverage.written >= Some(gap.last)
            || log.any(|range| range.first > gap.last)
            || age >= LOG_DELAY_MAX;
        match is_final {
            true => self.gaps.push(gap),
            false => self.awaited = Some(gap.last),
        }
    }
}

/// The inclusive ranges of revisions between the extents.
fn missing_ranges(extents: &[Extent]) -> Vec<(i64, i64)> {
    let mut ranges: Vec<_> = extents.iter().map(|extent| (extent.first, extent.last)).collect();
    ranges.sort_unstable();
    let (mut missing, mut next) = (Vec::new(), None);
    for (first, last) in ranges {
        missing.extend(next.filter(|next| *next < first).map(|next| (next, first - 1)));
        next = next.max(Some(last.saturating_add(1)));
    }
    missing
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_000_000 + second).unwrap()
    }

    fn base(first: i64, last: i64, second: i64) -> Extent {
        Extent { first, last, base_at: Some(at(second)) }
    }

    fn log(first: i64, last: i64) -> Extent {
        Extent { first, last, base_at: None }
    }

    fn list(tracker: &mut GapTracker, extents: &[Extent], written: i64, now: i64) -> Vec<[i64; 2]> {
        let coverage = Coverage {
            histories: vec![extents.to_vec()],
            written: Some(written),
            started_at: at(0),
            pitr_window: SignedDuration::from_hours(1),
        };
        tracker.update(&coverage, at(now));
        tracker.gaps.iter().map(|gap| [gap.first, gap.last]).collect()
    }

    #[test]
    fn a_gap_survives_a_restart_and_ends_when_filled_or_after_a_day() {
        let mut tracker = GapTracker::default();
        assert!(list(&mut tracker, &[base(1, 5, 0)], 5, 1).is_empty());
        let broken = [base(1, 5, 0), base(20, 25, 100)];
        // The change log may still catch up with the base backup.
        assert!(list(&mut tracker, &broken, 5, 101).is_empty());
        assert_eq!(list(&mut tracker, &broken, 25, 102), [[6, 19]]);
        let stored = serde_json::to_string(&tracker).unwrap();
        let mut restarted: GapTracker = serde_json::from_str(&stored).unwrap();
        assert_eq!(list(&mut restarted, &broken, 25, 80_000), [[6, 19]]);
        assert!(list(&mut restarted, &broken, 25, 90_000).is_empty());
        assert!(list(&mut tracker, &[broken[0], broken[1], log(6, 22)], 25, 103).is_empty());
    }

    #[test]
    fn pruned_revisions_and_earlier_backups_are_no_gap() {
        let pruned = [base(1, 5, 0), log(4, 7), base(20, 25, 100), log(26, 30)];
        let mut tracker = GapTracker::default();
        assert!(list(&mut tracker, &[pruned[0], pruned[2], log(4, 30)], 30, 101).is_empty());
        assert!(list(&mut tracker, &pruned, 30, 102).is_empty());
        // Without stored state, only the point-in-time window tells the two apart.
        assert!(list(&mut GapTracker::default(), &pruned, 30, 4000).is_empty());
        assert_eq!(list(&mut GapTracker::default(), &pruned, 30, 102), [[8, 19]]);
        let mut tracker = GapTracker::default();
        assert!(list(&mut tracker, &[base(1, 5, -50)], 5, 0).is_empty());
        assert!(list(&mut tracker, &[base(1, 5, -50), base(20, 25, 1)], 25, 2).is_empty());
    }
}
