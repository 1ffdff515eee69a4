//! Determines which base backups and segments are needed to restore revisions of the change log.

use super::cover::{
    SegmentEntry, contiguous_ranges, cover, cover_from, merge_ranges, subtract_ranges,
};
use rekindle_etcd::Revision;
use std::collections::BTreeSet;

/// An inclusive range of revisions.
pub(crate) type Range = (Revision, Revision);

/// The objects that the retained part of a timeline's log depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogDependencies {
    /// The revisions of the required base backups.
    pub bases: BTreeSet<Revision>,
    /// The names of the older segments between the required base backups and the retained log.
    pub segments: BTreeSet<String>,
}

/// For each retained range of the log, selects the newest earlier base backup and the segments that
/// connect it to the range. If there is a gap between them, selects the first base backup within
/// the range instead.
pub(crate) fn log_dependencies(
    log: &[SegmentEntry],
    kept: &[SegmentEntry],
    bases: &BTreeSet<Revision>,
) -> LogDependencies {
    let mut standing = LogDependencies::default();
    for (first, last) in contiguous_ranges(kept) {
        let before = bases.range(..first).next_back().copied();
        let leads = |base: Revision| {
            let from = base.later(1)?;
            let until = first.get().checked_sub(1).and_then(Revision::new)?;
            if from > until {
                return Some((base, Vec::new()));
            }
            cover(log, from, until).ok()?;
            // Keep all overlapping segments, because they can substitute for a corrupt one.
            let leading =
                log.iter().filter(|it| !it.is_empty() && it.first <= until && it.last >= from);
            Some((base, leading.map(|segment| segment.name.clone()).collect()))
        };
        match before.and_then(leads) {
            Some((base, segments)) => {
                standing.bases.insert(base);
                standing.segments.extend(segments);
            }
            None => standing.bases.extend(bases.range(first..=last).next()),
        }
    }
    // A heartbeat later than all remaining data would look like data loss.
    let beat = kept.iter().filter(|it| it.is_empty()).map(|it| it.last).max();
    standing.bases.extend(bases.last().filter(|newest| Some(**newest) <= beat));
    standing
}

/// The segments of `other`, a copy of the same log, that hold revisions that `log` has lost. Older
/// revisions may have been pruned on purpose. A revision therefore counts as lost only if it is
/// after `newest_base`, or not before the first segment for which `only_kept` is true. `only_kept`
/// selects the segments that are kept although no base backup needs them.
pub(crate) fn lost_segments<'a>(
    log: &[SegmentEntry],
    only_kept: impl Fn(&SegmentEntry) -> bool,
    newest_base: Revision,
    other: &'a [SegmentEntry],
) -> Vec<&'a SegmentEntry> {
    let kept = log.iter().filter(|segment| !segment.is_empty() && only_kept(segment));
    let kept = kept.map(|segment| segment.first).min();
    let after = newest_base.later(1).unwrap_or(Revision::MAX);
    let start = kept.map_or(after, |kept| kept.min(after));
    let [ours, theirs] = [log, other].map(|log| contiguous_ranges(log).collect::<Vec<_>>());
    let lost = subtract_ranges(&theirs, &ours).into_iter().filter(|(_, last)| *last >= start);
    let having = lost.filter_map(|(first, last)| cover(other, first.max(start), last).ok());
    having.flatten().map(|piece| piece.segment).collect()
}

/// All revisions restorable from these base backups, each given as compact revision and revision.
/// Includes the log after each backup and the uncompacted history within it.
pub(crate) fn restorable_revisions(
    log: &[SegmentEntry],
    bases: &[(Option<Revision>, Revision)],
) -> Vec<Range> {
    let mut ranges = restorable_log(log, &bases.iter().map(|(_, last)| *last).collect());
    // Revision 1 has no record.
    let first = |compact: Option<Revision>| compact.or(Revision::FIRST.later(1));
    ranges.extend(bases.iter().filter_map(|(compact, last)| Some((first(*compact)?, *last))));
    merge_ranges(ranges)
}

/// The revisions in the log that are restorable from base backups with these revisions.
pub(crate) fn restorable_log(log: &[SegmentEntry], bases: &BTreeSet<Revision>) -> Vec<Range> {
    let mut ranges: Vec<Range> = Vec::new();
    for base in bases {
        let next = base.later(1);
        let pieces = next.map(|next| cover_from(log, next)).unwrap_or_default();
        let last = pieces.last().map_or(*base, |piece| piece.to);
        match ranges.last_mut() {
            Some((_, end)) if end.later(1).is_none_or(|next| *base <= next) => {
                *end = last.max(*end);
            }
            _ => ranges.push((*base, last)),
        }
    }
    let logged: Vec<_> = contiguous_ranges(log).collect();
    subtract_ranges(&ranges, &subtract_ranges(&ranges, &logged))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::Epoch;

    fn revision(number: i64) -> Revision {
        Revision::new(number).unwrap()
    }

    fn segments(ranges: &[(i64, i64)]) -> Vec<SegmentEntry> {
        let named = |(first, last): &(i64, i64)| SegmentEntry {
            name: format!("{first}-{last}"),
            bytes: 1,
            level: 0,
            epoch: Epoch::NONE,
            first: revision(*first),
            last: revision(*last),
        };
        ranges.iter().map(named).collect()
    }

    fn revisions(of: &[i64]) -> BTreeSet<Revision> {
        of.iter().copied().map(revision).collect()
    }

    #[track_caller]
    fn check(log: &[(i64, i64)], kept: &[(i64, i64)], bases: &[i64], want: (&[i64], &[&str])) {
        let found = log_dependencies(&segments(log), &segments(kept), &revisions(bases));
        let names: Vec<_> = found.segments.iter().map(String::as_str).collect();
        assert_eq!((found.bases, &*names), (revisions(want.0), want.1));
    }

    #[test]
    fn retained_log_needs_previous_base_and_connecting_segments() {
        let log = [(11, 20), (21, 30), (31, 40), (41, 50)];
        check(&log, &[(31, 40), (41, 50)], &[10, 20], (&[20], &["21-30"]));
        check(&log, &[(31, 40), (41, 50)], &[10, 30, 45], (&[30], &[]));
        check(&log, &[(31, 40), (41, 50)], &[10], (&[10], &["11-20", "21-30"]));
        check(&log, &[], &[10], (&[], &[]));
        // Only a heartbeat is retained.
        check(&[(51, 50)], &[(51, 50)], &[10, 50], (&[50], &[]));
        // A segment spans the base backup's revision.
        check(&log, &log[2..], &[25], (&[25], &["21-30"]));
    }

    /// The base backup after a gap must be kept, or the log after it cannot be restored.
    #[test]
    fn log_after_gap_needs_first_base_after_gap() {
        let log = [(22, 26), (47, 56)];
        check(&log, &log, &[21, 46, 56], (&[21, 46], &[]));
        check(&log, &log, &[21, 50, 56], (&[21, 50], &[]));
        check(&log, &log, &[21], (&[21], &[]));
        check(&log, &log[1..], &[21, 46], (&[46], &[]));
    }

    #[test]
    fn computes_restorable_revisions() {
        let told = |log: &[(i64, i64)], bases: &[i64]| {
            let shown = |(first, last): &(Revision, Revision)| format!("{first}-{last}");
            let ranges = restorable_log(&segments(log), &revisions(bases));
            ranges.iter().map(shown).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(told(&[(22, 26), (47, 56)], &[21, 46]), "22-26 47-56");
        assert_eq!(told(&[(22, 26), (47, 56)], &[21, 50]), "22-26 50-56");
        assert_eq!(told(&[(22, 26), (47, 56)], &[46]), "47-56");
        assert_eq!(told(&[(22, 26)], &[10, 15, 60]), "");
        assert_eq!(told(&[], &[10, 15]), "");
    }
}
