//! Compares two timelines at the revision where they meet.

use super::final_keys::{FinalKeys, Junction};
use super::records::{self, RecordCursor};
use super::{TimelineChecker, revision_of, window_start};
use crate::catalog::index::RevisionSpan;
use crate::error::Error;
use crate::format::ObjectFacts;
use crate::plan::cover::{contiguous_ranges, cover_from};
use crate::plan::entry::BaseEntry;
use crate::read::{log_tail, read_base};
use rekindle_etcd::Revision;
use std::collections::BTreeSet;

/// Number of equal revisions that show a common history. Fewer can be equal after a rollback, if a
/// client repeats the same writes.
const CONCLUSIVE_REVISIONS: i64 = 500;
/// Maximum size of a base backup that is read in full to compare a compacted junction, in bytes.
const MAX_SCAN_BYTES: u64 = 64 << 20;

impl TimelineChecker<'_> {
    /// The header of the base backup or segment that holds the timeline's last restorable revision.
    /// `None` if the timeline has no base backup.
    pub(crate) fn end(&self) -> Result<Option<ObjectFacts>, Error> {
        let Some(base) = self.bases.last().map(|base| &base.header.facts) else { return Ok(None) };
        let tail = base.last.later(1).map(|next| cover_from(&self.reader.log, next));
        let Some(slice) = tail.and_then(|mut tail| tail.pop()) else {
            return Ok(Some(base.clone()));
        };
        match log_tail::headers(self.reader.archive, std::slice::from_ref(slice.segment)).pop() {
            Some(Ok(header)) => Ok(Some(header.facts)),
            Some(Err(error)) if is_transient(&error) => Err(error),
            _ => Ok(Some(ObjectFacts { last: slice.to, ..base.clone() })),
        }
    }

    /// The lowest revision that the timeline's base backups can restore.
    pub(crate) fn first_restorable(&self) -> Revision {
        let compacted = self.bases.iter().map(|base| base.header.facts.compact);
        compacted.min().flatten().unwrap_or_default()
    }

    /// Compares the revisions up to `at` with those of a later timeline. Both must reach `at`.
    pub(crate) fn compare_with(&self, later: &Self, at: Revision) -> Result<Junction, Error> {
        match self.compare_window(later, at) {
            Err(error) if is_transient(&error) => Err(error),
            compared => Ok(compared.unwrap_or(Junction::Unknown)),
        }
    }

    fn compare_window(&self, later: &Self, at: Revision) -> Result<Junction, Error> {
        let ranges = split((window_start(at), at), [self.log_start(at), later.log_start(at)]);
        let (mut agreed, mut compacted) = (None, Revision::default());
        for &range in &ranges {
            let cursors = self.cursor(range, at)?.zip(later.cursor(range, at)?);
            let Some((one, other)) = cursors else { return Ok(Junction::Unknown) };
            compacted = one.incomplete_to.max(other.incomplete_to);
            let outcome = records::compare(one, other, Revision::MAX, self.reader.check_stop)?;
            if outcome.first_difference.is_some() {
                return Ok(Junction::Differs);
            }
            agreed = agreed.max(outcome.last_agreed);
        }
        if compacted == Revision::default() || at.get() - compacted.get() >= CONCLUSIVE_REVISIONS {
            return Ok(Junction::Agrees);
        }
        Ok(match self.compare_keys(later, &ranges, at)? {
            Junction::Unknown if compacted < at || agreed >= Some(at) => Junction::Agrees,
            junction => junction,
        })
    }

    /// Compares the keys that this timeline changed in `ranges` with the later timeline's first base
    /// backup from `at` on. That is the remaining evidence after etcd has compacted the junction.
    fn compare_keys(
        &self,
        later: &Self,
        ranges: &[RevisionSpan],
        at: Revision,
    ) -> Result<Junction, Error> {
        let is_usable = |base: &&BaseEntry| {
            base.header.facts.logical_bytes <= MAX_SCAN_BYTES && !base.header.facts.has_erased
        };
        let Some(base) = later.base_from(at).filter(is_usable) else {
            return Ok(Junction::Unknown);
        };
        let mut keys = FinalKeys::new(window_start(at), at);
        for &range in ranges {
            let cursor = self.cursor(range, at)?;
            let Some(cursor) = cursor.filter(|it| it.incomplete_to < Revision::MAX) else {
                return Ok(Junction::Unknown);
            };
            cursor.for_each(|key, kv| keys.add(key, kv))?;
        }
        let cursor = later.base_cursor(base, (Revision::default(), revision_of(base)))?;
        cursor.for_each(|key, kv| keys.check(key, kv))?;
        Ok(keys.verdict())
    }

    /// The first revision of the gapless change log that contains `at`.
    fn log_start(&self, at: Revision) -> Option<Revision> {
        let mut ranges = contiguous_ranges(&self.reader.log);
        ranges.find(|(first, last)| (*first..=*last).contains(&at)).map(|(first, _)| first)
    }

    /// The first base backup at or after a revision.
    fn base_from(&self, revision: Revision) -> Option<&BaseEntry> {
        self.bases.iter().copied().find(|base| revision_of(base) >= revision)
    }

    /// Reads a range that ends at or before `at`. Prefers the change log, which is never compacted.
    fn cursor(&self, range: RevisionSpan, at: Revision) -> Result<Option<RecordCursor>, Error> {
        match self.log_start(at).is_some_and(|start| start <= range.0) {
            true => self.bases.last().map(|base| self.reader.log_cursor(base, range)).transpose(),
            false => self.base_from(range.1).map(|base| self.base_cursor(base, range)).transpose(),
        }
    }

    fn base_cursor(&self, base: &BaseEntry, range: RevisionSpan) -> Result<RecordCursor, Error> {
        self.reader.base_cursor(base, &read_base(self.reader.archive, base)?.parts, range)
    }
}

/// Whether a retry may succeed, so that the comparison must not be reported as impossible.
fn is_transient(error: &Error) -> bool {
    matches!(error, Error::Store(_) | Error::Interrupted | Error::Os { .. } | Error::Panicked)
        && !error.is_corrupt_or_missing()
        && !error.is_cold()
}

/// Splits a range so that each of `starts` that falls inside it begins a new range.
fn split((first, last): RevisionSpan, starts: [Option<Revision>; 2]) -> Vec<RevisionSpan> {
    let inside = starts.into_iter().flatten().filter(|start| (first..=last).contains(start));
    let starts: BTreeSet<_> = inside.chain([first]).collect();
    let ends = starts.iter().skip(1).filter_map(|next| Revision::new(next.get() - 1));
    starts.iter().copied().zip(ends.chain([last])).collect()
}
