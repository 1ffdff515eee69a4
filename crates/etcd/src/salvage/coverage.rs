//! Which parts of the history the runs cover, and which are missing.

use super::ranges::{Position, Ranges, revisions_of};
use super::report::{Origin, Revisions};
use super::run::Run;
use super::survey::Index;
use std::collections::BTreeSet;
use std::ops::Range;

/// A transaction with this many changes may fill leaves of its own.
const LARGE_TRANSACTION: i64 = 16;

/// The result of comparing the spans of all runs with the whole history.
pub(super) struct Coverage {
    /// The position after the last one that a run covers.
    pub end: Position,
    /// The ranges that no run covers. They may go beyond [`Self::end`].
    pub missing: Ranges,
    /// The last revision up to the compact revision of which a change may be unknown, or 0. A record
    /// that was live at this revision, and that no known record supersedes, survived compaction.
    pub last_unknown: i64,
    pub filled: Vec<(Revisions, Origin)>,
}

impl Coverage {
    /// `known_until` is the position up to which the source is known to have had records.
    pub(super) fn of(runs: &[Run<'_>], index: &Index, compact: i64, known_until: Position) -> Self {
        let after_compaction = Position::after(compact);
        let end = runs.iter().map(|run| run.span.end).fold(after_compaction, Position::max);
        let mut rest = Ranges::of(Position::START..end.max(known_until));
        let mut filled: Vec<(Revisions, Origin)> = Vec::new();
        for origin in runs.iter().map(|run| run.origin).collect::<BTreeSet<_>>() {
            // Up to the compact revision only live records matter, and a run has all in its span.
            let spans = runs.iter().filter(|run| run.origin == origin).flat_map(|run| {
                [run.span.start..run.span.end.min(after_compaction), run.complete_span()]
            });
            let left = rest.without(&spans.collect());
            if origin != Origin::Tree {
                filled.extend(rest.without(&left).iter().map(|it| (revisions_of(&it), origin)));
            }
            rest = left.iter().map(|gap| trim(gap, index)).collect();
        }
        if rest.iter().all(|gap| is_leaf_boundary(&gap, index)) {
            rest = Ranges::default();
        }
        filled.sort_unstable_by_key(|(revisions, _)| revisions.first);
        filled.dedup_by(|(next, origin), (kept, kept_origin)| {
            let touches = origin == kept_origin && next.first.get() - 1 <= kept.last.get();
            if touches {
                kept.last = kept.last.max(next.last);
            }
            touches
        });
        let complete = runs.iter().map(Run::complete_span).collect();
        let unknown = Ranges::of(Position::START..after_compaction).without(&complete);
        let last_unknown = unknown.iter().next_back().map_or(0, |gap| gap.end.revision_before());
        Self { end: trim(end..Position::END, index).start, missing: rest, last_unknown, filled }
    }

    /// The revisions of which at least a part is missing.
    pub(super) fn missing_revisions(&self) -> Vec<Revisions> {
        let whole = |gap: Range<Position>| {
            Position::first_of(gap.start.revision)..Position::after(gap.end.revision_before())
        };
        let widened: Ranges = self.missing.iter().map(whole).collect();
        widened.iter().map(|gap| revisions_of(&gap)).collect()
    }
}

/// Narrows a gap that starts in the middle of a revision. A run that ends with a leaf may have
/// ended inside a transaction, but not if every transaction of the database has only one change.
fn trim(gap: Range<Position>, index: &Index) -> Range<Position> {
    match gap.start.sub > 0 && !index.has_transactions {
        true => Position::after(gap.start.revision)..gap.end,
        false => gap,
    }
}

/// Whether the gap could only be the rest of a transaction between two leaves, with no evidence of
/// a lost leaf. A lost branch page causes such gaps. They are ignored unless other gaps show that
/// leaves were lost too.
fn is_leaf_boundary(gap: &Range<Position>, index: &Index) -> bool {
    let Position { revision, sub } = gap.start;
    (1..LARGE_TRANSACTION).contains(&sub)
        && gap.end == Position::after(revision)
        && index.split_revisions.get(&revision).is_none_or(|last| *last < sub)
}
