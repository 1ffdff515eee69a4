//! Decides which segments to merge next.
//!
//! A segment passes through the levels in order. At each level it is merged with its neighbours
//! from the same five minutes, hour or day, once that period has ended or the size limit is
//! reached. Lower levels stay small, so that they fill segments of the last level well.
//!
//! The end of a period starts no merge while the whole log is younger than five minutes. A short run
//! of a new writer therefore leaves the same objects, whatever the time of day.
//!
//! Invariants: a segment is never split across two merged segments, because neither would supersede
//! it. A merge never spans two epochs or a gap.

use super::cover::SegmentEntry;
use crate::format::header::Moment;
use std::ops::Range;

/// The limits on the period and size of a merged segment.
struct MergeLevel {
    span_ms: i64,
    bytes: u64,
}

/// A segment size, in bytes, at which a reader can hold several in memory.
const SMALL_SEGMENT_BYTES: u64 = 12 << 20;
/// A segment of at least this many bytes is merged only at the last merge level. Merging it earlier
/// would rewrite it to save a few objects for a short time.
const DEFER_MERGE_BYTES: u64 = 3 << 20;

/// The period and size limits of merge levels 1 and up. A full segment of the last level exceeds 51
/// MiB, so 5 GB need fewer than 100 objects. It stays below the 64 MiB limit of one request.
const LEVELS: [MergeLevel; LAST_LEVEL as usize] = [
    MergeLevel { span_ms: 5 * 60_000, bytes: SMALL_SEGMENT_BYTES },
    MergeLevel { span_ms: 60 * 60_000, bytes: SMALL_SEGMENT_BYTES },
    MergeLevel { span_ms: 24 * 60 * 60_000, bytes: 63 << 20 },
];

/// The age, in milliseconds, that a segment of the log must reach before the end of a period starts a merge.
const MIN_LOG_AGE_MS: i64 = LEVELS[0].span_ms;

/// The highest merge level. Its segments are not merged again.
pub(crate) const LAST_LEVEL: u8 = 3;

/// The indices of the segments that advance to the next merge level together. A single segment
/// advances without being rewritten.
///
/// `log` lists the segments in order, each with the time of its last revision, and includes all
/// changes before `until`. Signed segments can only be read whole, so `is_signed` keeps them small.
pub(crate) fn next(
    log: &[(&SegmentEntry, Moment)],
    until: Moment,
    is_signed: bool,
) -> Option<Range<usize>> {
    let is_old_enough = log.iter().any(|(_, at)| until.0.saturating_sub(at.0) >= MIN_LOG_AGE_MS);

    (0..).zip(&LEVELS).find_map(|(below, level)| {
        let span = |at: Moment| at.0.div_euclid(level.span_ms);
        let mut start = 0;
        for group in log
            .chunk_by(|one, next| is_mergeable_with(one.0, next.0) && span(one.1) == span(next.1))
        {
            if let Some((first, at)) = group.first().filter(|(first, _)| first.level == below) {
                if below + 1 < LAST_LEVEL && first.bytes >= DEFER_MERGE_BYTES {
                    return Some(start..start + 1);
                }
                let fit =
                    count_fitting(group, if is_signed { SMALL_SEGMENT_BYTES } else { level.bytes });
                if fit < group.len() || (is_old_enough && span(*at) < span(until)) {
                    return Some(start..start + fit);
                }
            }
            start += group.len();
        }
        None
    })
}

fn is_mergeable_with(one: &SegmentEntry, next: &SegmentEntry) -> bool {
    (one.epoch, one.level, one.last.later(1)) == (next.epoch, next.level, Some(next.first))
}

/// The number of leading segments that fit in `max_bytes`, but at least one.
fn count_fitting(group: &[(&SegmentEntry, Moment)], max_bytes: u64) -> usize {
    let fit = group.iter().scan(max_bytes, |room, (segment, _)| {
        room.checked_sub(segment.bytes).map(|left| *room = left)
    });
    fit.count().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::Epoch;
    use rekindle_etcd::Revision;

    const DAY: i64 = 24 * 60 * 60_000;

    fn sample_segment(revision: i64, bytes: u64) -> SegmentEntry {
        let first = Revision::new(revision).unwrap();
        SegmentEntry { name: String::new(), bytes, level: 0, epoch: Epoch(1), first, last: first }
    }

    /// Performs all merges that are due, assuming incompressible data.
    fn run_due_merges(log: &mut Vec<(SegmentEntry, Moment)>, until: Moment) {
        while let Some(places) =
            next(&log.iter().map(|(it, at)| (it, *at)).collect::<Vec<_>>(), until, false)
        {
            let parts: Vec<_> = log.drain(places.clone()).collect();
            let (last, at) = parts.last().unwrap().clone();
            let (first, bytes) = (parts[0].0.first, parts.iter().map(|(it, _)| it.bytes).sum());
            log.insert(
                places.start,
                (SegmentEntry { first, bytes, level: last.level + 1, ..last }, at),
            );
        }
    }

    #[test]
    fn five_gigabytes_are_fewer_than_a_hundred_objects_at_any_rate() {
        for bytes in [30_000, 100_000, 111_111, 183_000, 210_000, 1 << 20, 6_400_000, 9 << 20] {
            let mut log = Vec::new();
            for flush in 0..5_000_000_000 / bytes {
                log.push((sample_segment(flush + 2, bytes.cast_unsigned()), Moment(flush * 5000)));
                run_due_merges(&mut log, Moment(flush * 5000));
            }
            run_due_merges(&mut log, Moment(100 * DAY));
            assert!(log.len() < 100, "{} of {bytes} bytes a flush", log.len());
            assert!(log.iter().all(|(it, _)| it.level == LAST_LEVEL && it.bytes < 64 << 20));
        }
    }

    #[test]
    fn large_segments_are_rewritten_only_once() {
        let flushes = [2, 3].map(|revision| sample_segment(revision, DEFER_MERGE_BYTES));
        let log = flushes.each_ref().map(|flush| (flush, Moment(0)));
        assert_eq!(next(&log, Moment(DAY), false), Some(0..1));
    }

    #[test]
    fn signed_segments_stay_small() {
        let hours = [2, 3].map(|revision| SegmentEntry {
            level: 2,
            ..sample_segment(revision, SMALL_SEGMENT_BYTES)
        });
        let log = hours.each_ref().map(|hour| (hour, Moment(0)));
        assert_eq!([false, true].map(|it| next(&log, Moment(DAY), it)), [Some(0..2), Some(0..1)]);
    }

    #[test]
    fn a_new_log_is_first_merged_after_five_minutes_at_any_time_of_day() {
        let flushes = [2, 3].map(|revision| sample_segment(revision, 9));
        for start in [0, 1, 299_999, 3_599_999, DAY - 1] {
            let log = flushes.each_ref().map(|flush| (flush, Moment(start)));
            assert_eq!(next(&log, Moment(start + 299_999), false), None, "{start}");
            assert_eq!(next(&log, Moment(start + 300_000), false), Some(0..2), "{start}");
        }
    }

    #[test]
    fn an_older_log_is_merged_as_soon_as_a_period_ends() {
        let merged = SegmentEntry { level: 1, ..sample_segment(2, 9) };
        let [first, second] = [3, 4].map(|revision| sample_segment(revision, 9));
        let log = [(&merged, Moment(0)), (&first, Moment(599_998)), (&second, Moment(599_999))];
        assert_eq!(next(&log, Moment(600_000), false), Some(1..3));
    }

    #[test]
    fn merges_only_neighbours_of_one_epoch_and_period() {
        let check = |second: SegmentEntry, at, until, want| {
            let log = [(&sample_segment(2, 9), Moment(0)), (&second, Moment(at))];
            assert_eq!(next(&log, Moment(until), false), want, "{second:?}");
        };
        check(sample_segment(3, 9), 1, 299_999, None);
        check(sample_segment(3, 9), 1, 300_000, Some(0..2));
        check(sample_segment(3, 9), 300_000, DAY, Some(0..1));
        check(sample_segment(4, 9), 1, DAY, Some(0..1));
        check(SegmentEntry { epoch: Epoch(2), ..sample_segment(3, 9) }, 1, DAY, Some(0..1));
        check(sample_segment(3, 12 << 20), 1, 1, Some(0..1));
    }
}
