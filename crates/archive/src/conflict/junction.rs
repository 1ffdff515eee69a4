//! Compares two timelines at the revision where they meet.

use super::records::{self, RecordCursor};
use super::{TimelineChecker, revision_of, window_start};
use crate::catalog::index::RevisionSpan;
use crate::error::Error;
use crate::format::ObjectFacts;
use crate::plan::cover::{contiguous_ranges, cover_from};
use crate::plan::entry::BaseEntry;
use crate::read::{log_tail, read_base};
use rekindle_etcd::{KeyValue, RecordKey, Revision};
use std::collections::{BTreeSet, HashMap};

/// Maximum number of revisions after a junction that are searched for later versions of keys.
const SUCCESSOR_REVISIONS: u64 = 100_000;

/// The result of comparing two timelines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Junction {
    /// The later timeline has the earlier one's last changes.
    Agrees,
    /// The timelines have different records for a revision.
    Differs,
    /// No record differs, but the last changes were compacted or cannot be read.
    Unknown,
}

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
        let (mut agreed, mut is_complete) = (None, false);
        for &range in &ranges {
            let cursors = self.cursor(range, at)?.zip(later.cursor(range, at)?);
            let Some((one, other)) = cursors else { return Ok(Junction::Unknown) };
            is_complete = one.incomplete_to.max(other.incomplete_to) < at;
            let outcome = records::compare(one, other, Revision::MAX, self.reader.check_stop)?;
            if outcome.first_difference.is_some() {
                return Ok(Junction::Differs);
            }
            agreed = agreed.max(outcome.last_agreed);
        }
        let agrees =
            is_complete || agreed >= Some(at) || self.has_successors(later, &ranges, at)?;
        Ok(if agrees { Junction::Agrees } else { Junction::Unknown })
    }

    /// Whether the later timeline still has every key that this one wrote in `ranges`, in the same
    /// or a later version. It is the remaining evidence after etcd has compacted the junction.
    fn has_successors(
        &self,
        later: &Self,
        ranges: &[RevisionSpan],
        at: Revision,
    ) -> Result<bool, Error> {
        let limit = at.later(SUCCESSOR_REVISIONS).unwrap_or(Revision::MAX);
        let Some(base) = later.base_from(at).filter(|base| revision_of(base) <= limit) else {
            return Ok(false);
        };
        let mut written = WrittenKeys::default();
        for &range in ranges {
            let Some(cursor) = self.cursor(range, at)? else { return Ok(false) };
            cursor.for_each(|key, kv| written.add(key, kv))?;
        }
        if written.0.is_empty() {
            return Ok(false);
        }
        let cursor = later.base_cursor(base, (window_start(at), revision_of(base)))?;
        cursor.for_each(|key, kv| written.account_for(key, kv, at))?;
        Ok(written.0.is_empty())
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
}

/// Splits a range so that each of `starts` that falls inside it begins a new range.
fn split((first, last): RevisionSpan, starts: [Option<Revision>; 2]) -> Vec<RevisionSpan> {
    let inside = starts.into_iter().flatten().filter(|start| (first..=last).contains(start));
    let starts: BTreeSet<_> = inside.chain([first]).collect();
    let ends = starts.iter().skip(1).filter_map(|next| Revision::new(next.get() - 1));
    starts.iter().copied().zip(ends.chain([last])).collect()
}

/// The keys that exist at the end of a timeline, each with its create revision and version.
#[derive(Default)]
struct WrittenKeys(HashMap<Vec<u8>, (i64, i64)>);

impl WrittenKeys {
    fn add(&mut self, key: RecordKey, kv: &KeyValue<'_>) {
        match key.tombstone {
            true => self.0.remove(kv.key),
            false => self.0.insert(kv.key.to_vec(), (kv.create_revision, kv.version)),
        };
    }

    /// Removes a key if this record of the later timeline is its last version at `at`, a later
    /// version, or its deletion.
    fn account_for(&mut self, key: RecordKey, kv: &KeyValue<'_>, at: Revision) {
        let follows = |&(created, version): &(i64, i64)| match key.revision > at {
            true => key.tombstone || kv.create_revision == created && kv.version > version,
            false => !key.tombstone && (kv.create_revision, kv.version) == (created, version),
        };
        if self.0.get(kv.key).is_some_and(follows) {
            self.0.remove(kv.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_version_of_the_same_key_accounts_for_a_write() {
        let kv = |create_revision, mod_revision, version| KeyValue {
            key: b"k",
            create_revision,
            mod_revision,
            version,
            ..KeyValue::default()
        };
        for (later, tombstone, is_accounted) in [
            (kv(5, 9, 3), false, true),
            (kv(5, 14, 4), false, true),
            (kv(0, 14, 0), true, true),
            (kv(5, 7, 2), false, false),
            (kv(5, 14, 3), false, false),
            (kv(12, 14, 4), false, false),
            (kv(0, 4, 0), true, false),
        ] {
            let mut written = WrittenKeys::default();
            let first_of = |number| RecordKey::first_of(Revision::new(number).unwrap());
            written.add(first_of(9), &kv(5, 9, 3));
            let key = RecordKey { tombstone, ..first_of(later.mod_revision) };
            written.account_for(key, &later, Revision::new(10).unwrap());
            assert_eq!(written.0.is_empty(), is_accounted, "{later:?}");
        }
    }
}
