//! Record-by-record comparison of two sources that should hold the same history.

use crate::catalog::index::RevisionSpan;
use crate::error::Error;
use crate::format::FormatError;
use crate::read::{BaseRecords, from_records_error};
use rekindle_etcd::{KeyValue, RecordKey, Records, Revision};

/// The records that a base backup or the change log holds in a range of revisions.
pub(super) struct RecordCursor {
    records: BaseRecords,
    /// The name of the base backup, for error messages.
    name: String,
    range: RevisionSpan,
    /// Records up to this revision may be absent, because they were compacted or erased.
    pub incomplete_to: Revision,
    /// The current record; `None` after the last one.
    pub key: Option<RecordKey>,
    value: Vec<u8>,
}

impl RecordCursor {
    /// Positions a cursor on the first record in `range`.
    pub(super) fn new(
        records: BaseRecords,
        name: &str,
        range: RevisionSpan,
        incomplete_to: Revision,
    ) -> Result<Self, Error> {
        let name = name.to_owned();
        let mut cursor = Self { records, name, range, incomplete_to, key: None, value: Vec::new() };
        cursor.advance()?;
        Ok(cursor)
    }

    fn advance(&mut self) -> Result<(), Error> {
        let (first, last) = self.range;
        self.key = None;
        while let Some(pair) = self.records.next_record().map_err(from_records_error)? {
            let key = RecordKey::parse(pair.key).map_err(|_| {
                Error::corrupt(&self.name, FormatError::Invalid { what: "a key version" })
            })?;
            if key.revision > last {
                break;
            }
            // An empty value is the placeholder of an erased record or of a revision bump.
            if key.revision >= first && !pair.value.is_empty() {
                self.key = Some(key);
                self.value.clear();
                self.value.extend_from_slice(pair.value);
                break;
            }
        }
        Ok(())
    }

    /// Passes each remaining record to `visit`.
    pub(super) fn for_each(
        mut self,
        mut visit: impl FnMut(RecordKey, &KeyValue<'_>),
    ) -> Result<(), Error> {
        while let Some(key) = self.key {
            let kv = KeyValue::parse(&self.value).map_err(|_| {
                Error::corrupt(&self.name, FormatError::Invalid { what: "a key version" })
            })?;
            visit(key, &kv);
            self.advance()?;
        }
        Ok(())
    }

    /// Whether this cursor has no records left and may lack any record of the range, so that the
    /// other source can no longer contradict it.
    fn is_exhausted(&self) -> bool {
        self.key.is_none() && self.incomplete_to >= self.range.1
    }
}

/// The result of comparing the records of two sources, each a base backup or the change log.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CompareOutcome {
    /// The last revision before any difference at which both sources hold an equal record.
    pub last_agreed: Option<Revision>,
    /// The first revision at which the sources differ.
    pub first_difference: Option<Revision>,
}

/// Compares the records of two sources up to their first difference, or until they agree on a
/// record after revision `enough`.
pub(super) fn compare(
    mut one: RecordCursor,
    mut other: RecordCursor,
    enough: Revision,
    check_stop: &dyn Fn() -> Result<(), Error>,
) -> Result<CompareOutcome, Error> {
    // `agreed` lags one revision behind `matched`: a later record of the same transaction may still differ.
    let (mut agreed, mut matched) = (None, None);
    while let Some(key) = one.key.into_iter().chain(other.key).min() {
        check_stop()?;
        if matched < Some(key.revision) {
            agreed = matched;
        }
        if agreed >= Some(enough) || one.is_exhausted() || other.is_exhausted() {
            break;
        }
        let is_consistent = match (one.key == Some(key), other.key == Some(key)) {
            (true, true) => {
                matched = Some(key.revision);
                one.value == other.value
            }
            (true, false) => key.revision <= other.incomplete_to,
            (false, _) => key.revision <= one.incomplete_to,
        };
        if !is_consistent {
            return Ok(CompareOutcome {
                last_agreed: agreed,
                first_difference: Some(key.revision),
            });
        }
        for cursor in [&mut one, &mut other].into_iter().filter(|cursor| cursor.key == Some(key)) {
            cursor.advance()?;
        }
    }
    Ok(CompareOutcome { last_agreed: matched, first_difference: None })
}
