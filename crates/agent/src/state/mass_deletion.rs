//! Detects that many Kubernetes objects were deleted in a short time.

use jiff::{SignedDuration, Timestamp};
use rekindle_os::command::ShellCommand;
use std::collections::VecDeque;

/// Number of objects that must be deleted within [`WINDOW`].
const OBJECTS_MIN: u64 = 25;
const WINDOW: SignedDuration = SignedDuration::from_secs(60);

/// A longer pause between two reports ends a burst. Reports come every second, so this is a little
/// less than the pause that ends a burst for `undo`.
const PAUSE: SignedDuration = SignedDuration::from_secs(9);

/// A period in which many objects were deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MassDeletion {
    /// The time of the first report of a deletion.
    pub first: Timestamp,
    /// The time of the last one.
    pub last: Timestamp,
    /// Number of deleted objects.
    pub objects: u64,
}

/// Limits an `undo` command to the bursts that removed keys between two times. It also covers what
/// those bursts delete later.
pub fn undo_between(undo: ShellCommand, first: Timestamp, last: Timestamp) -> ShellCommand {
    // Kubernetes starts to empty a namespace 5 s after its deletion.
    let second =
        |time: Timestamp, offset| Timestamp::from_second(time.as_second() + offset).unwrap_or(time);
    undo.flag("--since", second(first, -9)).flag("--until", second(last, 2)).arg("--whole-burst")
}

/// The recent deletions of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecentDeletions {
    /// The recent deletions that are not part of `newest`.
    window: VecDeque<(Timestamp, u64)>,
    /// The newest mass deletion.
    pub newest: Option<MassDeletion>,
}

impl RecentDeletions {
    /// Adds the number of objects that were deleted just before `at`.
    pub fn record(&mut self, at: Timestamp, objects: u64) {
        if objects == 0 {
            return;
        }
        if let Some(burst) = self.newest.as_mut().filter(|it| at.duration_since(it.last) <= PAUSE) {
            burst.last = at;
            burst.objects = burst.objects.saturating_add(objects);
            return;
        }
        self.window.retain(|(time, _)| at.duration_since(*time) < WINDOW);
        self.window.push_back((at, objects));
        let total =
            self.window.iter().fold(0, |total: u64, (_, count)| total.saturating_add(*count));
        if total >= OBJECTS_MIN {
            let first = self.window.front().map_or(at, |(time, _)| *time);
            self.newest = Some(MassDeletion { first, last: at, objects: total });
            self.window.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_many_deletions_in_a_minute_count() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let mut recent = RecentDeletions::default();
        (0..100).for_each(|step| recent.record(at(step * 10), 2));
        assert_eq!(recent.newest, None);
        for (second, objects) in [(2000, 10), (2001, 20), (2005, 5)] {
            recent.record(at(second), objects);
        }
        assert_eq!(
            recent.newest,
            Some(MassDeletion { first: at(2000), last: at(2005), objects: 35 })
        );
        for (second, objects) in [(2020, 1), (2031, 30)] {
            recent.record(at(second), objects);
        }
        let second_burst = MassDeletion { first: at(2020), last: at(2031), objects: 31 };
        assert_eq!(recent.newest, Some(second_burst));
    }
}
