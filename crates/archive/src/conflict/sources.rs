//! Compares one base backup with the change log or with another base backup, reading only what they do not share.

use super::records::{self, CompareOutcome, RecordCursor};
use crate::catalog::Archive;
use crate::catalog::index::RevisionSpan;
use crate::error::Error;
use crate::format::TimelineId;
use crate::format::base::{Part, PartKind};
use crate::names::Epoch;
use crate::plan::cover::{SegmentEntry, contiguous_ranges, cover, merge_ranges, subtract_ranges};
use crate::plan::entry::BaseEntry;
use crate::read::log_tail::TailSlice;
use crate::read::{BaseRecords, read_base};
use rekindle_etcd::Revision;

/// The source that a base backup is compared with.
#[derive(Clone, Copy)]
pub(super) enum CompareTarget<'a> {
    /// The change log of the base backup's timeline.
    Log,
    /// An older base backup of the same timeline.
    Base(&'a BaseEntry),
}

/// One comparison of a base backup with another source.
#[derive(Clone, Copy)]
pub(super) struct ConflictCheck<'a> {
    pub base: &'a BaseEntry,
    pub against: CompareTarget<'a>,
    /// The revisions to compare.
    pub range: RevisionSpan,
    /// The comparison may stop once both sources agree at or after this revision.
    pub stop_at: Revision,
}

/// Compares base backups with the change log or with each other, within one timeline.
pub(super) struct Comparator<'a> {
    pub archive: &'a Archive,
    pub timeline: TimelineId,
    /// The segments of the timeline that hold records.
    pub log: Vec<SegmentEntry>,
    /// Polled for each record, so that the user can interrupt.
    pub check_stop: &'a dyn Fn() -> Result<(), Error>,
}

impl Comparator<'_> {
    /// Runs a comparison. Returns `None` if the sources have no revision in common.
    pub(super) fn run(&self, check: ConflictCheck<'_>) -> Result<Option<CompareOutcome>, Error> {
        let held = match check.against {
            CompareTarget::Log => contiguous_ranges(&self.log).collect(),
            CompareTarget::Base(older) => vec![(Revision::FIRST, older.header.facts.last)],
        };
        let ranges = intersection(&held, check.range);
        if ranges.is_empty() {
            return Ok(None);
        }
        let parts = read_base(self.archive, check.base)?.parts;
        let older_parts = match check.against {
            CompareTarget::Log => Vec::new(),
            CompareTarget::Base(older) => read_base(self.archive, older)?.parts,
        };
        let shared = parts.iter().filter(|part| match check.against {
            CompareTarget::Log => self.uses_restore_segments(part),
            CompareTarget::Base(_) => older_parts.iter().any(|older| older.kind == part.kind),
        });
        let shared =
            merge_ranges(shared.map(|part| (part.first.revision, part.last.revision)).collect());
        let shared_before = |limit: Revision| {
            intersection(&shared, (check.range.0, limit)).last().map(|(_, last)| *last)
        };
        let mut agreed = None;
        for range in subtract_ranges(&ranges, &shared) {
            agreed = agreed.max(shared_before(range.0));
            if agreed >= Some(check.stop_at) {
                break;
            }
            let outcome =
                self.compare_range(ConflictCheck { range, ..check }, &parts, &older_parts)?;
            agreed = agreed.max(outcome.last_agreed);
            if outcome.first_difference.is_some() {
                return Ok(Some(CompareOutcome { last_agreed: agreed, ..outcome }));
            }
        }
        Ok(Some(CompareOutcome {
            last_agreed: agreed.max(shared_before(check.range.1)),
            first_difference: None,
        }))
    }

    /// Whether a base backup's log range refers to the same segments that a restore from the log
    /// reads. They may differ: for a segment written with a base backup, `capture` may have written
    /// another one with the same revisions but different content.
    fn uses_restore_segments(&self, part: &Part) -> bool {
        let range = (part.first.revision, part.last.revision);
        let segments = || self.log.iter().filter(|segment| overlaps(segment, range));
        matches!(part.kind, PartKind::Log { .. })
            && part.timeline == self.timeline
            && (segments().all(is_captured) || !segments().any(is_captured))
    }

    fn compare_range(
        &self,
        check: ConflictCheck<'_>,
        parts: &[Part],
        older_parts: &[Part],
    ) -> Result<CompareOutcome, Error> {
        let base = self.base_cursor(check.base, parts, check.range)?;
        // The other source need not be read where this one holds nothing to contradict it.
        let complete_from = base.incomplete_to.later(1);
        let first = base.key.map(|key| key.revision).into_iter().chain(complete_from).min();
        let Some(first) = first.filter(|first| *first <= check.range.1) else {
            return Ok(CompareOutcome::default());
        };
        let range = (first.max(check.range.0), check.range.1);
        let other = match check.against {
            CompareTarget::Log => self.log_cursor(check.base, range)?,
            CompareTarget::Base(older) => self.base_cursor(older, older_parts, range)?,
        };
        records::compare(base, other, check.stop_at, self.check_stop)
    }

    pub(super) fn base_cursor(
        &self,
        entry: &BaseEntry,
        parts: &[Part],
        range: RevisionSpan,
    ) -> Result<RecordCursor, Error> {
        let in_range =
            |part: &&Part| part.first.revision <= range.1 && part.last.revision >= range.0;
        let parts = parts.iter().filter(in_range).cloned().collect();
        let facts = &entry.header.facts;
        let incomplete_to =
            if facts.has_erased { Revision::MAX } else { facts.compact.unwrap_or_default() };
        let records = BaseRecords::from_log_parts(self.archive, entry, parts)?;
        RecordCursor::new(records, &entry.name, range, incomplete_to)
    }

    /// Reads the log, preferring what `capture` wrote to what base backups wrote.
    pub(super) fn log_cursor(
        &self,
        entry: &BaseEntry,
        range: RevisionSpan,
    ) -> Result<RecordCursor, Error> {
        let captured: Vec<_> = self.log.iter().filter(|it| is_captured(it)).cloned().collect();
        let mut ranges = intersection(&contiguous_ranges(&captured).collect::<Vec<_>>(), range);
        ranges.extend(subtract_ranges(&[range], &ranges));
        ranges.sort_unstable();
        let mut pieces = Vec::new();
        for (first, last) in ranges {
            let covered = cover(&captured, first, last).or_else(|_| cover(&self.log, first, last));
            let missing = |missing| Error::LogMissing { base: entry.name.clone(), missing };
            pieces.extend(covered.map_err(missing)?);
        }
        let is_redacted = pieces.iter().any(|piece| piece.segment.is_redacted());
        let incomplete_to = if is_redacted { Revision::MAX } else { Revision::default() };
        let pieces = pieces.iter().map(TailSlice::from).collect();
        let records = BaseRecords::from_slices(self.archive, entry, pieces)?;
        RecordCursor::new(records, &entry.name, range, incomplete_to)
    }
}

fn is_captured(segment: &SegmentEntry) -> bool {
    segment.epoch != Epoch::NONE
}

fn overlaps(segment: &SegmentEntry, (first, last): RevisionSpan) -> bool {
    segment.first <= last && segment.last >= first
}

/// The parts of sorted `ranges` that lie within another range.
fn intersection(ranges: &[RevisionSpan], (first, last): RevisionSpan) -> Vec<RevisionSpan> {
    let clipped = ranges.iter().map(|(from, to)| (first.max(*from), last.min(*to)));
    clipped.filter(|(from, to)| from <= to).collect()
}
