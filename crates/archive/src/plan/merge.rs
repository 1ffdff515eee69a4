//! Decides which segments to merge next.
//!
//! A segment passes through the levels in order. At each level it is merged with its neighbours
//! from the same five minutes, hour or day, once that period has ended or the size limit is
//! reached. Lower levels stay small, so that they fill segments of the last level well.
//!
//! Invariants: a segment is never split across two merged segments, because neither would supersede
//! it. A merge never spans two epochs or a gap.

use super::cover::SegmentEntry;
use crate::format::header::Moment;
use std::ops::Range;

/// The limits on the period and size of a merged segment.
struct Level {
    span_ms: i64,
    bytes: u64,
}

/// A segment size, in bytes, at which a reader can hold several in memory.
const SMALL: u64 = 12 << 20;
/// A segment of at least this many bytes is merged only at the last level. Merging it earlier would
/// rewrite it to save a few objects for a short time.
const WAITS: u64 = 3 << 20;

/// The limits of levels 1 and up. A full segment of the last level exceeds 51 MiB, so 5 GB need
/// fewer than 100 objects. It stays below the 64 MiB limit of one request.
const LEVELS: [Level; LAST as usize] = [
    Level { span_ms: 5 * 60_000, bytes: SMALL },
    Level { span_ms: 60 * 60_000, bytes: SMALL },
    Level { span_ms: 24 * 60 * 60_000, bytes: 63 << 20 },
];

/// The highest merge level. Its segments are not merged again.
pub(crate) const LAST: u8 = 3;

/// The indices of the segments that advance to the next level together. A single segment advances
/// without being rewritten.
///
/// `log` lists the segments in order, each with the time of its last revision, and includes all
/// changes before `until`. Signed segments can only be read whole, so `is_signed` keeps them small.
pub(crate) fn next(
    log: &[(&SegmentEntry, Moment)],
    until: Moment,
    is_signed: bool,
) -> Option<Range<usize>> {
    (0..).zip(&LEVELS).find_map(|(below, level)| {
        let span = |at: Moment| at.0.div_euclid(level.span_ms);
        let mut start = 0;
        for group in log.chunk_by(|one, next| goes_on(one.0, next.0) && span(one.1) == span(next.1))
        {
            if let Some((first, at)) = group.first().filter(|(first, _)| first.level == below) {
                if below + 1 < LAST && first.bytes >= WAITS {
                    return Some(start..start + 1);
                }
                let fit = fitting(group, if is_signed { SMALL } else { level.bytes });
                if fit < group.len() || span(*at) < span(until) {
                    return Some(start..start + fit);
                }
            }
            start += group.len();
        }
        None
    })
}

fn goes_on(one: &SegmentEntry, next: &SegmentEntry) -> bool {
    (one.epoch, one.level, one.last.later(1)) == (next.epoch, next.level, Some(next.first))
}

/// The number of leading segments that fit in `bytes_max`, but at least one.
fn fitting(group: &[(&SegmentEntry, Moment)], bytes_max: u64) -> usize {
    let fit = group.iter().scan(bytes_max, |room, (segment, _)| {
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

    fn a_segment(revision: i64, bytes: u64) -> SegmentEntry {
        let first = Revision::new(revision).unwrap();
        SegmentEntry { name: String::new(), bytes, level: 0, epoch: Epoch(1), first, last: first }
    }

    /// Performs all merges that are due, assuming incompressible data.
    fn settle(log: &mut Vec<(SegmentEntry, Moment)>, until: Moment) {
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
                log.push((a_segment(flush + 2, bytes.cast_unsigned()), Moment(flush * 5000)));
                settle(&mut log, Moment(flush * 5000));
            }
            settle(&mut log, Moment(100 * DAY));
            assert!(log.len() < 100, "{} of {bytes} bytes a flush", log.len());
            assert!(log.iter().all(|(it, _)| it.level == LAST && it.bytes < 64 << 20));
        }
    }

    #[test]
    fn what_is_large_is_written_again_only_once() {
        let flushes = [2, 3].map(|revision| a_segment(revision, WAITS));
        let log = flushes.each_ref().map(|flush| (flush, Moment(0)));
        assert_eq!(next(&log, Moment(DAY), false), Some(0..1));
    }

    #[test]
    fn what_is_signed_stays_small() {
        let hours = [2, 3].map(|revision| SegmentEntry { level: 2, ..a_segment(revision, SMALL) });
        let log = hours.each_ref().map(|hour| (hour, Moment(0)));
        assert_eq!([false, true].map(|it| next(&log, Moment(DAY), it)), [Some(0..2), Some(0..1)]);
    }

    #[test]
    fn only_neighbours_of_one_turn_and_one_time_are_joined() {
        let check = |second: SegmentEntry, at, until, want| {
            let log = [(&a_segment(2, 9), Moment(0)), (&second, Moment(at))];
            assert_eq!(next(&log, Moment(until), false), want, "{second:?}");
        };
        check(a_segment(3, 9), 1, 299_999, None);
        check(a_segment(3, 9), 1, 300_000, Some(0..2));
        check(a_segment(3, 9), 300_000, DAY, Some(0..1));
        check(a_segment(4, 9), 1, DAY, Some(0..1));
        check(SegmentEntry { epoch: Epoch(2), ..a_segment(3, 9) }, 1, DAY, Some(0..1));
        check(a_segment(3, 12 << 20), 1, 1, Some(0..1));
    }
}
