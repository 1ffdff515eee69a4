//! Reads every record of several timelines once, with the time at which it was written.

use super::lookup::{WriteTime, write_time};
use crate::catalog::Archive;
use crate::catalog::index::{IndexPrefetcher, IndexedObject};
use crate::error::Error;
use crate::format::{FormatError, TimelineId};
use crate::plan::cover::{merge_ranges, subtract_ranges};
use crate::store::{ListedObject, StoreErrorKind};
use rekindle_etcd::{KeyValue, RecordKey, Revision};
use std::collections::BTreeMap;

type Span = (Revision, Revision);

/// A set of records, with one bit for each. A word holds one sub-revision of 64 revisions.
#[derive(Default)]
struct RecordSet(BTreeMap<(i64, i64), u64>);

impl RecordSet {
    /// Returns whether the record is new.
    fn insert(&mut self, key: RecordKey) -> bool {
        let revision = key.revision.get();
        let word = self.0.entry((revision / 64, key.sub)).or_default();
        let bit = 1 << (revision % 64);
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
    }
}

impl Archive {
    /// Calls `visit` once for each version of the wanted keys in these timelines, each from
    /// `from` up to the given revision. The change logs come first, in order. Then come the records that only base
    /// backups have, which are in order only within each pack.
    ///
    /// Returns the errors of objects that are corrupt, undecryptable or in conflict.
    ///
    /// # Errors
    /// [`Error::Store`] if a storage request fails. An object in cold storage fails the scan only at its
    /// end, because other objects may have the same records.
    pub fn scan_versions(
        &self,
        timelines: &[(TimelineId, Revision)],
        from: Revision,
        is_wanted: impl Fn(&[u8]) -> bool,
        mut visit: impl FnMut(RecordKey, &KeyValue<'_>, WriteTime),
    ) -> Result<Vec<Error>, Error> {
        let (mut segments, mut packs, mut warnings) = (Vec::new(), Vec::new(), Vec::new());
        for &(timeline, to) in timelines.iter().filter(|(_, to)| *to >= from) {
            let (own_packs, log) = self.record_objects(timeline)?;
            packs.extend(own_packs.into_iter().map(|pack| ((from, to), pack)));
            let log = log.into_iter().filter(|segment| segment.first <= to && segment.last >= from);
            segments.extend(log.map(|segment| {
                let span = (segment.first.max(from), segment.last.min(to));
                (span, ListedObject { name: segment.name, bytes: segment.bytes })
            }));
            let conflicts = self.conflicts_in(timeline, &[(from, to)])?;
            warnings.extend(conflicts.into_iter().map(|conflict| conflict.into_error(self)));
        }
        segments.sort_by_key(|(span, _)| *span);
        let (mut logged, mut newest) = (Vec::new(), None);
        for (span, opened) in IndexPrefetcher::open_whole(self, segments) {
            let mut visit_new = |key: RecordKey, kv: &KeyValue<'_>, when: WriteTime| {
                if newest < Some(key) && is_wanted(kv.key) {
                    newest = Some(key);
                    visit(key, kv, when);
                }
            };
            match opened.and_then(|opened| scan_object(&opened, &[span], &mut visit_new)) {
                Ok(()) => {
                    logged.push(span);
                    logged = merge_ranges(logged);
                }
                Err(error) => warnings.extend(as_warning(error)?),
            }
        }
        let mut seen = RecordSet::default();
        packs.retain(|(span, _)| !subtract_ranges(&[*span], &logged).is_empty());
        for (span, opened) in IndexPrefetcher::open(self, packs) {
            let mut visit_new = |key: RecordKey, kv: &KeyValue<'_>, when: WriteTime| {
                if is_wanted(kv.key) && seen.insert(key) {
                    visit(key, kv, when);
                }
            };
            let unlogged = subtract_ranges(&[span], &logged);
            let scanned = opened.and_then(|opened| scan_object(&opened, &unlogged, &mut visit_new));
            if let Err(error) = scanned {
                warnings.extend(as_warning(error)?);
            }
        }
        let cold = warnings.extract_if(.., |error| error.is_cold()).next();
        cold.map_or(Ok(warnings), Err)
    }
}

/// Returns `None` for an object that was pruned concurrently, and fails for a storage error other
/// than cold storage.
fn as_warning(error: Error) -> Result<Option<Error>, Error> {
    match error {
        Error::Store(fault) if fault.kind == StoreErrorKind::NotFound => Ok(None),
        Error::Missing { .. } => Ok(None),
        Error::Store(fault) if !fault.is_cold() => Err(fault.into()),
        error => Ok(Some(error)),
    }
}

/// Calls `visit` for an object's records in `spans`, except erased ones.
fn scan_object(
    opened: &IndexedObject,
    spans: &[Span],
    visit: &mut impl FnMut(RecordKey, &KeyValue<'_>, WriteTime),
) -> Result<(), Error> {
    let meta = opened.segment_meta()?;
    let mut timed: Option<(Revision, WriteTime)> = None;
    let blocks = opened.run.blocks().filter(|(_, it)| spans.iter().any(|span| it.overlaps(*span)));
    for records in opened.read_blocks(blocks) {
        let mut records = records?;
        while let Some(key) = records.advance() {
            let kv = KeyValue::parse(records.value())
                .map_err(|_| opened.corrupt(FormatError::Invalid { what: "a key version" }))?;
            let is_inside = spans.iter().any(|span| (span.0..=span.1).contains(&key.revision));
            if !is_inside || kv.key.is_empty() {
                continue;
            }
            let when = match timed {
                Some((revision, when)) if revision == key.revision => when,
                _ => write_time(opened, &meta, key.revision),
            };
            timed = Some((key.revision, when));
            visit(key, &kv, when);
        }
    }
    Ok(())
}
