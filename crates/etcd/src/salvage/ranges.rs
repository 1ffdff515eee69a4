//! Positions in the history, and sets of them.

use super::report::Revisions;
use crate::revision::{RecordKey, Revision};
use std::ops::Range;

/// The revision of a record, and its sub-revision in that transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub revision: i64,
    pub sub: i64,
}

impl Position {
    /// The first write of a cluster has revision 2.
    pub(super) const START: Self = Self::first_of(2);
    pub(super) const END: Self = Self { revision: i64::MAX, sub: i64::MAX };

    pub(super) const fn first_of(revision: i64) -> Self {
        Self { revision, sub: 0 }
    }

    /// The first position of the revision that follows `revision`.
    pub(super) fn after(revision: i64) -> Self {
        Self::first_of(revision.saturating_add(1)).max(Self::START)
    }

    /// The next position in the same transaction.
    pub(super) fn next(self) -> Self {
        Self { sub: self.sub.saturating_add(1), ..self }
    }

    /// Whether a record at this position can directly follow one at `previous`.
    pub(super) fn follows(self, previous: Self) -> bool {
        self == previous.next() || self == Self::after(previous.revision)
    }

    /// The revision of the last position before this one.
    pub(super) fn revision_before(self) -> i64 {
        self.revision.saturating_sub(i64::from(self.sub == 0))
    }
}

impl From<RecordKey> for Position {
    fn from(key: RecordKey) -> Self {
        Self { revision: key.revision.get(), sub: key.sub }
    }
}

/// The revisions of which `range` contains a part.
pub(super) fn revisions_of(range: &Range<Position>) -> Revisions {
    let revision = |number| Revision::new(number).unwrap_or_default();
    Revisions { first: revision(range.start.revision), last: revision(range.end.revision_before()) }
}

/// A set of positions, as ascending ranges that do not touch each other.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Ranges(Vec<Range<Position>>);

impl FromIterator<Range<Position>> for Ranges {
    fn from_iter<I: IntoIterator<Item = Range<Position>>>(ranges: I) -> Self {
        let mut ranges: Vec<_> = ranges.into_iter().filter(|range| !range.is_empty()).collect();
        ranges.sort_unstable_by_key(|range| range.start);
        ranges.dedup_by(|next, kept| {
            let touches = next.start <= kept.end;
            if touches {
                kept.end = kept.end.max(next.end);
            }
            touches
        });
        ranges.shrink_to_fit();
        Self(ranges)
    }
}

impl Ranges {
    pub(super) fn of(range: Range<Position>) -> Self {
        std::iter::once(range).collect()
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = Range<Position>> {
        self.0.iter().cloned()
    }

    /// Whether the set contains any position of `range`.
    pub(super) fn overlaps(&self, range: &Range<Position>) -> bool {
        let at = self.0.partition_point(|own| own.end <= range.start);
        self.0.get(at).is_some_and(|own| own.start < range.end)
    }

    /// The set without the positions in `other`.
    pub(super) fn without(&self, other: &Self) -> Self {
        let mut rest = Vec::new();
        for Range { mut start, end } in self.iter() {
            let at = other.0.partition_point(|cut| cut.end <= start);
            let cuts = other.0.get(at..).unwrap_or_default();
            for cut in cuts.iter().take_while(|cut| cut.start < end) {
                rest.push(start..cut.start);
                start = cut.end;
            }
            rest.push(start..end);
        }
        rest.into_iter().collect()
    }
}
