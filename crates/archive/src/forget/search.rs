//! Finds the records to erase in packs and segments, and the base backups that contain them.

use super::{ForgetPoint, ForgetRequest, KeySelector};
use crate::catalog::inventory::Inventory;
use crate::catalog::object::{self, OpenedRun};
use crate::catalog::{Archive, dependencies, marks};
use crate::error::Error;
use crate::format::base::{Base, Part, PartKind};
use crate::format::filter::{self, KeyHash};
use crate::format::{DIGEST_LEN, FormatError, ObjectKind, TimelineId};
use crate::names;
use crate::plan::cover::{SegmentEntry, SegmentSlice, superseded};
use crate::plan::entry::BaseEntry;
use crate::plan::verdict::ObjectState;
use crate::read::{object_matches_part, read_base};
use crate::store::{ListedObject, StoreErrorKind};
use crate::verify::object_state;
use rekindle_etcd::{Backend, KeyValue, RecordKey};
use roaring::RoaringBitmap;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// A record whose key is selected for erasure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Hit {
    /// The record's index within the object or range that was searched.
    pub index: u32,
    pub key: RecordKey,
    key_hash: KeyHash,
    /// The size of the record's value in bytes.
    bytes: u64,
    /// Whether this version is erased. Versions after the revision limit are kept.
    is_erased: bool,
}

/// The search result for one pack or segment.
#[derive(Clone, Debug)]
pub(super) struct ObjectHits {
    /// The size of the object in bytes.
    pub bytes: u64,
    /// The records whose keys are selected for erasure, in record order.
    hits: Arc<[Hit]>,
    /// Whether the object is corrupt and no base backup needs it.
    pub is_unreadable: bool,
}

impl ObjectHits {
    pub(super) fn must_delete(&self) -> bool {
        self.is_unreadable || self.hits.iter().any(|hit| hit.is_erased)
    }
}

/// The effect of an erasure on one base backup.
#[derive(Clone, Debug, Default)]
pub(super) struct ErasureImpact {
    /// The indices of the erased records in each part (pack or log range), by the part's index in
    /// the base backup. Also has the parts that only share a segment with erased records.
    pub parts: BTreeMap<usize, RoaringBitmap>,
    /// The number of live records that are erased.
    pub records: u64,
    /// The total size of the erased live records' values, in bytes.
    pub bytes: u64,
    /// The number of live keys whose newest version is erased.
    pub keys: u64,
    /// The position of the base backup's last record, if that record is erased: the index of its
    /// part (pack or log range), and its index within the part.
    pub last: Option<(usize, u32)>,
}

/// Identifies a range of the log in a base backup: timeline, first record, last record and digest.
pub(super) type LogRangeKey = (TimelineId, RecordKey, RecordKey, [u8; DIGEST_LEN]);

/// The range of the log that a base backup's part refers to. `None` for a pack.
pub(super) fn log_range_key(part: &Part) -> Option<LogRangeKey> {
    match part.kind {
        PartKind::Pack { .. } => None,
        PartKind::Log { digest } => Some((part.timeline, part.first, part.last, digest)),
    }
}

/// The state of a search of the whole archive for records to erase.
pub(super) struct Search<'a> {
    archive: &'a Archive,
    request: &'a ForgetRequest<'a>,
    bases: Vec<BaseEntry>,
    inventory: Inventory,
    /// The objects that an earlier erasure has marked for deletion.
    marked: BTreeSet<String>,
    /// The packs and segments that base backups need.
    needed: BTreeSet<String>,
    /// The description of each needed pack, as given by the base backups.
    packs: BTreeMap<String, Part>,
    pub objects: BTreeMap<String, ObjectHits>,
    /// Cached search results for ranges of the log, which many base backups share.
    ranges: BTreeMap<LogRangeKey, Arc<[Hit]>>,
}

impl<'a> Search<'a> {
    pub(super) fn new(
        archive: &'a Archive,
        request: &'a ForgetRequest<'a>,
        bases: Vec<BaseEntry>,
    ) -> Result<Self, Error> {
        let waiting = marks::erased_objects(archive)?;
        let inventory = Inventory::from_listing(archive.store().list(names::TIMELINES)?);
        let (mut needed, mut packs) = (BTreeSet::new(), BTreeMap::new());
        for entry in &bases {
            let base = read_base(archive, entry)?;
            needed.append(&mut dependencies::required_objects(&base.parts, &inventory));
            for part in base.parts {
                if let PartKind::Pack { id, .. } = part.kind {
                    let name = names::pack(part.timeline, id);
                    packs.entry(name).or_insert(Part { dead: RoaringBitmap::new(), ..part });
                }
            }
        }
        let (objects, ranges) = (BTreeMap::new(), BTreeMap::new());
        Ok(Self {
            archive,
            request,
            bases,
            inventory,
            marked: waiting,
            needed,
            packs,
            objects,
            ranges,
        })
    }

    /// Searches all packs and segments, except unneeded ones that an earlier erasure has marked for
    /// deletion.
    pub(super) fn search_objects(&mut self) -> Result<(), Error> {
        let packs = self.inventory.packs.iter().map(|(name, bytes)| (name.clone(), *bytes));
        let segments = self.inventory.segments().map(|it| (it.name.clone(), it.bytes));
        let all: Vec<_> = packs
            .chain(segments)
            .filter(|(name, _)| !self.marked.contains(name) || self.needed.contains(name))
            .map(|(name, bytes)| ListedObject { name, bytes })
            .collect();
        let store = self.archive.store();
        let mut coming = None;
        let mut objects = all.iter().peekable();
        while let Some(ListedObject { name, bytes }) = objects.next() {
            let read = coming.take().unwrap_or_else(|| store.spawn_read(name, *bytes));
            // Prefetch the next object while this one is searched.
            coming = objects.peek().map(|next| store.spawn_read(&next.name, next.bytes));
            self.request.progress.check_stop()?;
            let hits = read.wait().map_err(Error::from).and_then(|read| self.hits_in(name, read));
            let (hits, is_unreadable) = match hits {
                Ok(hits) => (hits, false),
                Err(error) if self.needed.contains(name) => return Err(error),
                Err(Error::Store(fault)) if fault.kind == StoreErrorKind::NotFound => continue,
                Err(Error::Store(fault)) => return Err(fault.into()),
                // The missing key may be restored later, which makes the object readable again.
                Err(error @ Error::KeyUnavailable { .. }) => return Err(error),
                // An object that needs another key or a later release is not corrupt.
                Err(error) => match object_state(Err(error))? {
                    ObjectState::Lost(_) => (Vec::new(), true),
                    _ => continue,
                },
            };
            let found = ObjectHits { bytes: *bytes, hits: hits.into(), is_unreadable };
            self.objects.insert(name.clone(), found);
        }
        Ok(())
    }

    /// The segments to rewrite: those with records to erase that no merged segment contains. Sorted
    /// by revision, so that a delete is never rewritten before its put.
    pub(super) fn segments(&self) -> Vec<(TimelineId, SegmentEntry)> {
        let goes = |it: &SegmentEntry| {
            self.objects.get(&it.name).is_some_and(|it| it.must_delete() && !it.is_unreadable)
        };
        // A segment that is corrupt or marked for deletion cannot replace others.
        let stays = |it: &&SegmentEntry| {
            let found = self.objects.get(&it.name);
            found.is_some_and(|it| !it.is_unreadable) && !self.marked.contains(&it.name)
        };
        let of_timeline = |timeline| {
            let log: Vec<_> = self.inventory.log(timeline).iter().filter(stays).cloned().collect();
            let merged: BTreeSet<_> =
                superseded(&log).into_iter().map(|it| it.0.name.clone()).collect();
            let own = log.iter().filter(|it| goes(it) && !merged.contains(&it.name)).cloned();
            let mut own: Vec<_> = own.map(|segment| (timeline, segment)).collect();
            own.sort_by_key(|(_, segment)| (segment.first, segment.last));
            own
        };
        self.inventory.timelines().flat_map(of_timeline).collect()
    }

    fn hits_in(&self, name: &str, bytes: bytes::Bytes) -> Result<Vec<Hit>, Error> {
        self.request.progress.add(bytes.len());
        let full_name = self.archive.store().full_name(name);
        let kind = if name.ends_with(".pack") { ObjectKind::Pack } else { ObjectKind::Segment };
        let opened = object::open_run(self.archive, &full_name, kind, bytes)?;
        let damaged = |error| Error::corrupt(&full_name, error);
        if self.packs.get(name).is_some_and(|part| !object_matches_part(part, &opened)) {
            return Err(damaged(FormatError::BodyMismatch));
        }
        hits_in(&opened, self.request.selector).map_err(damaged)
    }

    /// The base backups that contain records to erase or share an object with them.
    pub(super) fn points(&mut self) -> Result<Vec<(ForgetPoint, ErasureImpact)>, Error> {
        let mut points = Vec::new();
        for entry in self.bases.clone() {
            let base = read_base(self.archive, &entry)?;
            let losses = self.compute_impact(&entry, &base)?;
            if !losses.parts.is_empty() {
                let ErasureImpact { records, keys, .. } = losses;
                points.push((ForgetPoint { entry, records, keys }, losses));
            }
        }
        Ok(points)
    }

    fn compute_impact(&mut self, entry: &BaseEntry, base: &Base) -> Result<ErasureImpact, Error> {
        let mut losses = ErasureImpact::default();
        let last = Backend::open(base.frame.as_slice())?.facts()?.last_record;
        let mut newest: HashMap<KeyHash, bool> = HashMap::new();
        for (place, part) in base.parts.iter().enumerate() {
            let hits = self.hits_in_part(entry, part)?;
            for hit in hits.iter().filter(|hit| !part.dead.contains(hit.index)) {
                newest.insert(hit.key_hash, hit.is_erased && !hit.key.tombstone);
                if hit.is_erased {
                    losses.records += 1;
                    losses.bytes += hit.bytes;
                    if last == Some(hit.key) {
                        losses.last = Some((place, hit.index));
                    }
                }
            }
            let going = hits.iter().filter(|hit| hit.is_erased).map(|hit| hit.index);
            let going: RoaringBitmap = going.collect();
            if !going.is_empty() || self.uses_deleted_object(part) {
                losses.parts.insert(place, going);
            }
        }
        losses.keys = newest.values().filter(|lost| **lost).count() as u64;
        Ok(losses)
    }

    /// Whether a base backup's part (pack or log range) uses an object that the erasure will
    /// delete. A segment is deleted entirely, whichever of its revisions the part needs.
    fn uses_deleted_object(&self, part: &Part) -> bool {
        let goes = |name: &String| self.objects.get(name).is_some_and(ObjectHits::must_delete);
        match part.kind {
            PartKind::Pack { id, .. } => goes(&names::pack(part.timeline, id)),
            PartKind::Log { .. } => {
                self.inventory.overlapping(part).any(|segment| goes(&segment.name))
            }
        }
    }

    /// The records with selected keys in a base backup's part (pack or log range), with their
    /// indices in the part.
    fn hits_in_part(&mut self, entry: &BaseEntry, part: &Part) -> Result<Arc<[Hit]>, Error> {
        let Some(range) = log_range_key(part) else {
            let PartKind::Pack { id, .. } = part.kind else { return Ok(Arc::default()) };
            let found = self.objects.get(&names::pack(part.timeline, id));
            return Ok(found.map_or_else(Arc::default, |found| Arc::clone(&found.hits)));
        };
        if let Some(hits) = self.ranges.get(&range) {
            return Ok(Arc::clone(hits));
        }
        let mut hits = Vec::new();
        if self.uses_deleted_object(part) || self.may_contain_keys(part) {
            let mut number = 0_u32;
            for piece in covering_pieces(self.archive, &self.inventory, entry, part)? {
                let found = self.objects.get(&piece.segment.name);
                let in_piece = found.map_or(&[][..], |found| &found.hits);
                let opened = open_piece(self.archive, &piece)?;
                for_each_record(self.archive, &piece, &opened, |key, _| {
                    if let Ok(at) = in_piece.binary_search_by_key(&key, |hit| hit.key)
                        && let Some(hit) = in_piece.get(at)
                    {
                        hits.push(Hit { index: number, ..*hit });
                    }
                    number = number.checked_add(1).ok_or(Error::Panicked)?;
                    Ok(())
                })?;
            }
        }
        let hits: Arc<[Hit]> = hits.into();
        self.ranges.insert(range, Arc::clone(&hits));
        Ok(hits)
    }

    /// Whether a range of the log may contain versions of the selected keys, including versions
    /// that are kept.
    fn may_contain_keys(&self, part: &Part) -> bool {
        let has_any = |name: &String| self.objects.get(name).is_some_and(|it| !it.hits.is_empty());
        self.inventory.overlapping(part).any(|segment| has_any(&segment.name))
    }
}

/// The segment slices that cover a log range of a base backup.
pub(super) fn covering_pieces<'s>(
    archive: &Archive,
    inventory: &'s Inventory,
    entry: &BaseEntry,
    part: &Part,
) -> Result<Vec<SegmentSlice<'s>>, Error> {
    inventory.cover(part).map_err(|missing| Error::LogMissing {
        base: archive.store().full_name(&entry.name),
        missing,
    })
}

/// Reads the whole segment that a slice belongs to.
pub(super) fn open_piece(archive: &Archive, piece: &SegmentSlice<'_>) -> Result<OpenedRun, Error> {
    object::read_segment(archive, &piece.segment.name, piece.segment.bytes)
}

/// Calls `visit` for each record in a slice of a segment.
pub(super) fn for_each_record(
    archive: &Archive,
    piece: &SegmentSlice<'_>,
    opened: &OpenedRun,
    mut visit: impl FnMut(RecordKey, &[u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    let name = archive.store().full_name(&piece.segment.name);
    let mut records = opened.records_within(piece.from, piece.to);
    while let Some(key) = records.advance().map_err(|error| Error::corrupt(&name, error))? {
        visit(key, records.value())?;
    }
    Ok(())
}

fn hits_in(opened: &OpenedRun, what: &KeySelector) -> Result<Vec<Hit>, FormatError> {
    let (mut hits, mut first) = (Vec::new(), 0);
    for (range, entry) in opened.run.blocks() {
        if what.is_prefix || filter::may_contain(&entry.filter, KeyHash::of(&what.key)) {
            let mut records = opened.records(&range, entry)?;
            let mut number = first;
            while let Some(key) = records.advance() {
                let value = records.value();
                let kv = KeyValue::parse(value)
                    .map_err(|_| FormatError::Invalid { what: "a key version" })?;
                if what.matches_key(kv.key) {
                    let goes = what.matches_record(kv.key, key.revision);
                    let (name, bytes) = (KeyHash::of(kv.key), value.len() as u64);
                    let number = u32::try_from(number)
                        .map_err(|_| FormatError::Invalid { what: "the number of key versions" })?;
                    hits.push(Hit { index: number, key, key_hash: name, bytes, is_erased: goes });
                }
                number += 1;
            }
        }
        first += entry.records;
    }
    Ok(hits)
}
