//! Compares a snapshot with an older base backup, record by record.
//!
//! Compaction at revision C keeps each key's newest record up to C, unless that is a delete. Let E
//! be the older base backup plus the log since, and C the higher compact revision of E and the
//! snapshot:
//!
//! - Above C, both have the same records.
//! - The snapshot has every record of E that compaction keeps. A delete exactly at C may be present
//!   or not, depending on the etcd version.
//! - Every record of the snapshot up to C is in E or is garbage: a record that compaction has
//!   removed on one member but not yet on the other.
//!
//! If revisions between the two were compacted without being captured (a gap), deleted keys cannot
//! be distinguished from lost ones. Such records are counted as unverified.

use super::digest_table::RowReader;
use crate::error::{Contradiction, ContradictionKind, Error};
use crate::format::filter::KeyHash;
use crate::log::digest_row::DigestRow;
use crate::log::{LogRows, LogSummary};
use rekindle_etcd::{RecordKey, Revision};
use std::collections::HashMap;

/// The revisions that determine the rules of comparing a snapshot with an older base backup.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JoinBounds {
    /// The older base backup's revision.
    pub older: Revision,
    /// The higher compact revision of the older base backup and the snapshot.
    pub compact: Option<Revision>,
}

/// The classification of a snapshot record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordMatch {
    /// The archive has the record, at this index within its pack or log range.
    Existing { number: u64 },
    /// The record is not in the archive yet.
    New,
    /// The record awaits compaction, and the older base backup no longer has it.
    Garbage,
}

/// The record counts of comparing a snapshot with an older base backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordCounts {
    /// The number of snapshot records that the archive already had.
    pub known: u64,
    /// The number of records written after the older base backup.
    pub new: u64,
    /// The number of records that await compaction and that the older base backup no longer has.
    pub garbage: u64,
    /// The number of records that disappeared in an uncaptured gap, so that their deletion could
    /// not be confirmed.
    pub unverified: u64,
}

/// The digest rows (position and hashes) of the records that the archive already has, in order.
pub(crate) struct ArchivedRows {
    /// The digest rows of the older base backup's records.
    pub table: RowReader,
    /// The digest rows of the change log after the older base backup.
    pub log: Option<LogRows>,
}

impl ArchivedRows {
    fn next_row(&mut self) -> Result<Option<DigestRow>, Error> {
        match (self.table.next_row()?, &mut self.log) {
            (None, Some(log)) => log.next_row(),
            (row, _) => Ok(row),
        }
    }
}

/// A merge join of the archived records' digest rows with the snapshot's records.
pub(crate) struct MergeJoin {
    rows: ArchivedRows,
    next: Option<DigestRow>,
    bounds: JoinBounds,
    /// For each key, its newest record up to the compact revision so far, if the snapshot lacks
    /// that record.
    only_in_archive: HashMap<KeyHash, RecordKey>,
    /// For each key, its newest record up to the compact revision so far, if only the snapshot has
    /// that record.
    only_in_snapshot: HashMap<KeyHash, RecordKey>,
    /// The last new record after the compact revision, which the next one must follow without a
    /// gap.
    log: Option<RecordKey>,
    counts: RecordCounts,
}

impl MergeJoin {
    pub(crate) fn new(mut rows: ArchivedRows, bounds: JoinBounds) -> Result<Self, Error> {
        let next = rows.next_row()?;
        let (gone, strange) = (HashMap::new(), HashMap::new());
        Ok(Self {
            rows,
            next,
            bounds,
            only_in_archive: gone,
            only_in_snapshot: strange,
            log: None,
            counts: RecordCounts::default(),
        })
    }

    /// Compares the next record of the snapshot. The digest rows of earlier archived records that
    /// the snapshot lacks are passed to `dead`.
    pub(crate) fn next(
        &mut self,
        record: &DigestRow,
        mut dead: impl FnMut(&DigestRow),
    ) -> Result<RecordMatch, Error> {
        while let Some(row) = self.next.filter(|row| row.key < record.key) {
            self.on_missing_row(&row)?;
            dead(&row);
            self.next = self.rows.next_row()?;
        }
        let compacted = self.is_compacted(record.key);
        if compacted {
            self.only_in_archive.remove(&record.key_hash);
            self.only_in_snapshot.remove(&record.key_hash);
        }
        match self.next.filter(|row| row.key == record.key) {
            Some(row) if row != (DigestRow { index: row.index, ..*record }) => {
                Err(contradiction(record.key, ContradictionKind::Changed))
            }
            Some(row) => {
                self.next = self.rows.next_row()?;
                self.counts.known += 1;
                Ok(RecordMatch::Existing { number: row.index })
            }
            None if record.key.revision > self.bounds.older => {
                self.on_new_record(record.key, compacted)
            }
            None if !compacted => Err(contradiction(record.key, ContradictionKind::Added)),
            None => {
                if !record.key.tombstone {
                    self.only_in_snapshot.insert(record.key_hash, record.key);
                }
                self.counts.garbage += 1;
                Ok(RecordMatch::Garbage)
            }
        }
    }

    /// Finishes the comparison, passing the digest rows of the remaining archived records to
    /// `dead`. Returns the counts and the summary of the log range.
    pub(crate) fn finish(
        mut self,
        mut dead: impl FnMut(&DigestRow),
    ) -> Result<(RecordCounts, Option<LogSummary>), Error> {
        while let Some(row) = self.next {
            self.on_missing_row(&row)?;
            dead(&row);
            self.next = self.rows.next_row()?;
        }
        if let Some(record) = self.only_in_snapshot.values().min() {
            return Err(contradiction(*record, ContradictionKind::Added));
        }
        // Deletions within a gap were not captured, so they cannot be checked.
        let gap = self.bounds.compact > Some(self.bounds.older);
        match self.only_in_archive.values().min() {
            Some(record) if !gap => Err(contradiction(*record, ContradictionKind::Missing)),
            _ => {
                self.counts.unverified = self.only_in_archive.len() as u64;
                Ok((self.counts, self.rows.log.map(LogRows::summary)))
            }
        }
    }

    fn is_compacted(&self, key: RecordKey) -> bool {
        self.bounds.compact.is_some_and(|compact| key.revision <= compact)
    }

    fn on_missing_row(&mut self, row: &DigestRow) -> Result<(), Error> {
        if !self.is_compacted(row.key) {
            return Err(contradiction(row.key, ContradictionKind::Missing));
        }
        self.only_in_snapshot.remove(&row.key_hash);
        match row.key.tombstone {
            true => self.only_in_archive.remove(&row.key_hash),
            false => self.only_in_archive.insert(row.key_hash, row.key),
        };
        Ok(())
    }

    /// Counts a new record. After both the older base backup and the compact revision, records must
    /// be consecutive.
    fn on_new_record(&mut self, key: RecordKey, compacted: bool) -> Result<RecordMatch, Error> {
        self.counts.new += 1;
        if compacted {
            return Ok(RecordMatch::New);
        }
        let head = self.bounds.compact.unwrap_or_default().max(self.bounds.older);
        let follows = match self.log {
            Some(before) if before.revision == key.revision => key.sub == before.sub + 1,
            before => {
                let before = before.map_or(head, |before| before.revision);
                key.sub == 0 && before.later(1) == Some(key.revision)
            }
        };
        self.log = Some(key);
        match follows {
            true => Ok(RecordMatch::New),
            false => Err(contradiction(key, ContradictionKind::Gap)),
        }
    }
}

fn contradiction(record: RecordKey, kind: ContradictionKind) -> Error {
    Error::Contradiction(Contradiction { record, kind })
}
