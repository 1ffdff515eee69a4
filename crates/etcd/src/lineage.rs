//! Whether a later snapshot continues the history of an earlier one.
//!
//! Neither IDs nor revisions answer this: an etcd that restarts on an empty directory has the same cluster ID, and its
//! revision may pass the old one. A [`Lineage`] therefore also holds the counters that never decrease within one history,
//! and a sample of key versions. It costs a few page reads, whatever the size of the database.
//!
//! A lineage is stored unencrypted in the header of an encrypted snapshot. It holds no key and no value, only one byte of
//! the hash of each: enough to tell two histories apart over several samples, too little to confirm a guess.

use crate::backend::Backend;
use crate::error::{Error, RecordDamage};
use crate::revision::{RecordKey, Revision};
use crate::status::read_record;
use rekindle_bolt::{ReadAt, Scan};
use serde_json::json;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// Version of the text form.
const FORMAT: u32 = 1;
/// Maximum number of key versions in one sampled range.
const RANGE_RECORDS: usize = 48;
/// Number of newest revisions that are sampled.
const NEWEST_REVISIONS: i64 = 16;
/// Raft entries by which the stored index may be ahead of the data (etcd 3.5.0 to 3.5.2 do not store both atomically).
const INDEX_TOLERANCE: u64 = 4;

/// The revision of a key version, and its sub-revision in that transaction.
type Position = (i64, i64);

/// The create revision of a key version, a hash byte of its key, and a hash byte of the whole version.
type Sample = (i64, u8, u8);

/// The fields of the text form, in order.
type Encoded =
    (u32, i64, (u64, u64), (i64, i64), Vec<(Position, Position)>, Vec<(Position, Sample)>);

/// A small summary of a database that identifies its history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    revision: Revision,
    /// Raft index applied last; 0 if unknown.
    index: u64,
    /// Raft term of that index; 0 if unknown.
    term: u64,
    /// Revision of the last compaction that was requested; 0 if none.
    compaction_scheduled: i64,
    /// Revision of the last compaction that was completed; 0 if none.
    compaction_finished: i64,
    /// Inclusive ranges within which `samples` holds every stored key version except deletions.
    ranges: Vec<(Position, Position)>,
    samples: BTreeMap<Position, Sample>,
}

impl Lineage {
    /// Summarizes a database by its oldest and newest key versions. With `earlier`, the revisions that were newest in that
    /// snapshot are sampled too, which reveals a rollback that lost only the last few writes.
    ///
    /// # Errors
    /// [`Error`] if a page or record that is needed cannot be read.
    pub fn of<S: ReadAt>(backend: &Backend<S>, earlier: Option<&Self>) -> Result<Self, Error> {
        let facts = backend.facts()?;
        let mut lineage = Self {
            revision: facts.revision(),
            index: facts.consistent_index.map_or(0, |index| index.0),
            term: facts.term.map_or(0, |term| term.0),
            compaction_scheduled: facts.compaction.revision().map_or(0, Revision::get),
            compaction_finished: facts.compaction.finished.map_or(0, Revision::get),
            ..Self::default()
        };
        let newest = |of: &Self| of.revision.get().saturating_sub(NEWEST_REVISIONS - 1);
        for first in [Some(0), Some(newest(&lineage)), earlier.map(newest)].into_iter().flatten() {
            lineage.sample(backend, Revision::new(first).unwrap_or_default())?;
        }
        Ok(lineage)
    }

    /// Adds the range that starts at revision `first`.
    fn sample<S: ReadAt>(&mut self, backend: &Backend<S>, first: Revision) -> Result<(), Error> {
        let (bucket, key) = (backend.key_bucket()?, RecordKey::first_of(first).to_bytes());
        let mut scan = Scan::starting_at(backend.db(), &bucket, &key);
        let (start, mut count) = ((first.get(), 0), 0);
        while let Some(leaf) = scan.next_leaf()? {
            for pair in leaf.pairs() {
                let (record, version) = read_record(pair)
                    .map_err(|fault| RecordDamage { key: pair.key.to_vec(), fault })?;
                let position = (record.revision.get(), record.sub);
                if position < start {
                    continue;
                }
                // etcd versions differ in which deletions a compaction keeps.
                if !record.tombstone && !pair.value.is_empty() {
                    let (key, whole) = (hash_byte(version.key), hash_byte(pair.value));
                    self.samples.insert(position, (version.create_revision, key, whole));
                }
                count += 1;
                if count == RANGE_RECORDS {
                    self.ranges.push((start, position));
                    return Ok(());
                }
            }
        }
        self.ranges.push((start, (i64::MAX, i64::MAX)));
        Ok(())
    }

    /// The revision of the database.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The raft index that was applied last; 0 if unknown.
    pub fn raft_index(&self) -> u64 {
        self.index
    }

    /// Whether `later` shows that the cluster left this history: it was emptied, rolled back, restored or replaced.
    /// Always false for a database that was never written to, which has nothing to lose.
    pub fn is_abandoned_by(&self, later: &Self) -> bool {
        let conflicts = |(position, sample)| self.conflicts_with(later, position, sample);
        self.revision > Revision::FIRST
            && (self.counters_went_back(later) || later.samples.iter().any(conflicts))
    }

    fn counters_went_back(&self, later: &Self) -> bool {
        if later.revision < self.revision || later.compaction_scheduled < self.compaction_scheduled
        {
            return true;
        }
        // Each revision takes a raft entry. At an equal revision, a follower may lag by entries that change no key.
        let written = later.revision.get().abs_diff(self.revision.get());
        let expected_index = self.index.saturating_add(written).saturating_sub(INDEX_TOLERANCE);
        let is_below = |got: u64, expected: u64| written > 0 && got > 0 && got < expected;
        (self.index > 0 && is_below(later.index, expected_index)) || is_below(later.term, self.term)
    }

    /// Whether a key version of `later` cannot be part of this history.
    fn conflicts_with(&self, later: &Self, position: &Position, sample: &Sample) -> bool {
        let (revision, compacted) = (self.revision.get(), self.compaction_scheduled);
        if position.0 <= revision {
            let awaits_compaction =
                position.0 <= compacted && later.compaction_finished < compacted;
            return !awaits_compaction
                && self.covers(*position, *position)
                && self.samples.get(position) != Some(sample);
        }
        // A key that was created by `revision` and modified afterwards existed at `revision`. A compaction may have removed
        // its first version, but not its last.
        let (created, key, _) = *sample;
        let last = if created > compacted { created } else { revision };
        created <= revision
            && self.covers((created, 0), (last, i64::MAX))
            && !self.samples.values().any(|own| (own.0, own.1) == (created, key))
    }

    fn covers(&self, first: Position, last: Position) -> bool {
        self.ranges.iter().any(|(start, end)| *start <= first && last <= *end)
    }

    /// The text form: printable ASCII without spaces.
    pub fn encode(&self) -> String {
        let samples: Vec<_> = self.samples.iter().collect();
        let raft = (self.index, self.term);
        let compaction = (self.compaction_scheduled, self.compaction_finished);
        json!([FORMAT, self.revision.get(), raft, compaction, self.ranges, samples]).to_string()
    }

    /// Parses the text form. Returns `None` for invalid text or an unknown format version.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let (format, revision, (index, term), compaction, ranges, samples): Encoded =
            serde_json::from_slice(text).ok()?;
        (format == FORMAT).then_some(Self {
            revision: Revision::new(revision)?,
            index,
            term,
            compaction_scheduled: compaction.0,
            compaction_finished: compaction.1,
            ranges,
            samples: samples.into_iter().collect(),
        })
    }
}

fn hash_byte(bytes: &[u8]) -> u8 {
    let [first, ..]: [u8; 32] = Sha256::digest(bytes).into();
    first
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A completely sampled database. Each version is (revision, create revision, key, value).
    fn lineage(revision: i64, compacted: i64, versions: &[(i64, i64, u8, u8)]) -> Lineage {
        let sample = |&(revision, created, key, value)| ((revision, 0), (created, key, value));
        Lineage {
            revision: Revision::new(revision).unwrap(),
            index: revision.unsigned_abs() + 10,
            term: 2,
            compaction_scheduled: compacted,
            compaction_finished: compacted,
            ranges: vec![((0, 0), (i64::MAX, i64::MAX))],
            samples: versions.iter().map(sample).collect(),
        }
    }

    #[test]
    fn only_evidence_of_another_history_counts() {
        let old = lineage(100, 50, &[(40, 2, 1, 1), (100, 100, 2, 2)]);
        let next = lineage(200, 200, &[(40, 2, 1, 1), (200, 100, 2, 3)]);
        let compacting = lineage(101, 50, &[(2, 2, 1, 0), (40, 2, 1, 1)]);
        let rows = [
            ("unchanged", old.clone(), false),
            ("written and compacted", next.clone(), false),
            ("all keys deleted", lineage(200, 200, &[]), false),
            ("lagging follower", Lineage { index: 101, term: 1, ..old.clone() }, false),
            ("no term in etcd 3.4", Lineage { term: 0, ..next.clone() }, false),
            ("slow compaction", Lineage { compaction_finished: 0, ..compacting.clone() }, false),
            ("compacted version is back", compacting, true),
            ("lower revision", lineage(99, 50, &[(40, 2, 1, 1)]), true),
            ("compaction undone", lineage(200, 0, &[]), true),
            ("bumped revision", Lineage { index: 120, ..next.clone() }, true),
            ("lower term", Lineage { term: 1, ..next }, true),
            ("other value", lineage(200, 200, &[(40, 2, 1, 9)]), true),
            ("other key", lineage(200, 200, &[(200, 2, 9, 9)]), true),
        ];
        for (name, later, abandoned) in rows {
            assert_eq!(old.is_abandoned_by(&later), abandoned, "{name}");
        }
        let empty = Lineage { term: 9, ..lineage(1, 0, &[]) };
        assert!(!empty.is_abandoned_by(&old));
    }

    #[test]
    fn the_text_form_is_stable() {
        let text = "[1,3,[13,2],[0,0],[[[0,0],[9223372036854775807,9223372036854775807]]],[[[3,0],[2,7,8]]]]";
        let lineage = lineage(3, 0, &[(3, 2, 7, 8)]);
        assert_eq!(lineage.encode(), text);
        assert_eq!(Lineage::parse(text.as_bytes()), Some(lineage));
        for invalid in ["", "[1]", &text.replacen("[1,3", "[2,3", 1), &text.replacen("3", "-3", 1)]
        {
            assert_eq!(Lineage::parse(invalid.as_bytes()), None, "{invalid}");
        }
    }
}
