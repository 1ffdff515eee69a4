//! Streams the selected records, and lists the keys that may differ from the original.

use super::compacted::{CompactedPut, CompactedPuts};
use super::input::SalvageError;
use super::merge::{Merge, Merged, ValueState};
use super::ranges::Position;
use super::replay::Suspects;
use super::report::{Doubt, LISTED_KEYS_MAX, Report, UncertainKey};
use super::select::{Bounds, Selection};
use super::values::Findings;
use crate::kv::KeyValue;
use crate::records::{Records, RecordsFault};
use crate::revision::Revision;
use rekindle_bolt::Pair;
use std::collections::BTreeMap;

/// Maximum size of the keys that a report lists, in bytes.
const LISTED_BYTES_MAX: usize = 32 << 20;

/// The selected records of a merge.
pub(super) struct Selected<'m> {
    merge: Merge<'m>,
    selection: &'m Selection,
    findings: &'m Findings,
    /// The number of the next record of the merge.
    next: u64,
}

impl<'m> Selected<'m> {
    pub(super) fn new(merge: Merge<'m>, selection: &'m Selection, findings: &'m Findings) -> Self {
        Self { merge, selection, findings, next: 0 }
    }

    /// The next record, and whether it is the current version of its key.
    pub(super) fn next(&mut self) -> Result<Option<(Merged<'_>, bool)>, SalvageError> {
        while self.merge.advance()? {
            let number = self.next;
            self.next += 1;
            if self.selection.kept.contains(number) {
                let is_current = self.selection.current.contains(number);
                let Some(record) = self.merge.record() else { return Ok(None) };
                let finding = self.findings.get(&record.position);
                return Ok(Some((
                    finding.map_or(record, |finding| finding.amend(record)),
                    is_current,
                )));
            }
        }
        Ok(None)
    }
}

/// Completes a report with the findings that need a pass over the records.
pub(super) struct Assessor<'m> {
    selection: &'m Selection,
    bounds: Bounds,
    suspects: &'m [Suspects],
    /// The end of the last gap above the compact revision whose changes are unknown.
    outdated_before: Position,
    /// Keys that unapplied WAL entries may have written, with the end of their last gap.
    unseen: BTreeMap<&'m [u8], Position>,
    /// Keys that may have been put in a compacted gap, and that the output lacks so far.
    absent: BTreeMap<&'m [u8], CompactedPut>,
    listed_bytes: usize,
    has_unverified: bool,
    report: Report,
}

impl<'m> Assessor<'m> {
    pub(super) fn new(
        selection: &'m Selection,
        bounds: Bounds,
        suspects: &'m [Suspects],
        compacted_puts: &'m CompactedPuts,
        outdated_before: Position,
        report: Report,
    ) -> Self {
        let mut unseen = BTreeMap::new();
        for gap in suspects {
            for key in gap.written_keys() {
                let until = unseen.entry(key).or_insert(gap.until);
                *until = gap.until.max(*until);
            }
        }
        let (listed_bytes, has_unverified) = (0, false);
        Self {
            selection,
            bounds,
            suspects,
            outdated_before,
            unseen,
            absent: compacted_puts.iter().map(|(key, put)| (key.as_slice(), *put)).collect(),
            listed_bytes,
            has_unverified,
            report,
        }
    }

    fn add(&mut self, record: &Merged<'_>, is_current: bool) {
        let kv = KeyValue::parse(record.pair.value).unwrap_or_default();
        let revision = Revision::new(record.position.revision);
        self.report.revision = self.report.revision.max(revision.unwrap_or_default());
        self.report.replaced_values += u64::from(record.value == ValueState::Replaced);
        self.has_unverified |= !matches!(record.value, ValueState::Verified | ValueState::Replaced);
        let supersedes = |until: Position| is_current || record.position >= until;
        if self.unseen.get(kv.key).is_some_and(|until| supersedes(*until)) {
            self.unseen.remove(kv.key);
        }
        if self.absent.get(kv.key).is_some_and(|put| supersedes(put.until)) {
            self.absent.remove(kv.key);
        }
        self.report.keys += u64::from(is_current);
        self.report.unchecked_values += u64::from(record.value == ValueState::Unchecked);
        if record.value == ValueState::Corrupt {
            self.list(kv.key, revision, Doubt::CorruptValue);
        } else if let Some(doubt) = is_current.then(|| self.doubt(record, &kv)).flatten() {
            self.list(kv.key, revision, doubt);
        }
    }

    fn doubt(&self, record: &Merged<'_>, kv: &KeyValue<'_>) -> Option<Doubt> {
        let is_disputed = record.tree_page.is_some_and(|it| self.selection.disputed.contains(&it));
        let is_compacted = record.position.revision <= self.bounds.compact;
        let is_suspect = |gap: &Suspects| record.position < gap.until && gap.contains(kv);
        if is_compacted && (is_disputed || !self.bounds.is_certain(record)) {
            Some(Doubt::MaybeDeleted)
        } else if self.suspects.iter().any(is_suspect) {
            Some(Doubt::ChangedInWal)
        } else {
            (record.position < self.outdated_before).then_some(Doubt::MaybeOutdated)
        }
    }

    fn list(&mut self, key: &[u8], revision: Option<Revision>, doubt: Doubt) {
        let count = self.report.uncertain_counts.entry(doubt).or_default();
        *count += 1;
        if *count <= LISTED_KEYS_MAX as u64 && self.listed_bytes < LISTED_BYTES_MAX {
            self.listed_bytes += key.len();
            self.report.uncertain_keys.push(UncertainKey { key: key.to_vec(), revision, doubt });
        }
    }

    pub(super) fn finish(mut self) -> Report {
        let mut entries = BTreeMap::new();
        for (key, put) in std::mem::take(&mut self.absent) {
            // The entries of a key that is already listed have been counted.
            if self.unseen.insert(key, put.until).is_none() {
                entries.insert(put.index, put.name);
            }
        }
        if let Some(wal) = &mut self.report.wal {
            entries.into_iter().for_each(|(index, name)| wal.count(index, name));
        }
        self.report.missing_keys = self.unseen.len() as u64;
        for key in std::mem::take(&mut self.unseen).into_keys() {
            self.list(key, None, Doubt::ChangedInWal);
        }
        self.report.has_unexplained_checksum &= self.has_unverified;
        self.report.uncertain_keys.sort_by(|a, b| (a.doubt, &a.key).cmp(&(b.doubt, &b.key)));
        self.report
    }
}

/// The records of the output. Each one is assessed as it is written.
pub(super) struct Output<'m> {
    pub records: Selected<'m>,
    pub assessor: Assessor<'m>,
}

impl Records for Output<'_> {
    fn next_record(&mut self) -> Result<Option<Pair<'_>>, RecordsFault> {
        let Some((record, is_current)) = self.records.next()? else { return Ok(None) };
        self.assessor.add(&record, is_current);
        Ok(Some(record.pair))
    }
}
