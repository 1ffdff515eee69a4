//! Registers the objects that base backups need, and compares them with the listing.

use super::reading::{ExpectedKind, ObjectCheck};
use super::{ORPHAN_AGE_MS, Verification, object_state};
use crate::catalog::object;
use crate::error::Error;
use crate::format::base::{Base, Part, PartKind};
use crate::format::header::{MAX_HEADER_LEN, Moment};
use crate::format::{FormatError, ObjectKind};
use crate::json::MAX_JSON_BYTES;
use crate::names::{self, SegmentName};
use crate::plan::cover::{SegmentEntry, SegmentSlice};
use crate::plan::entry::BaseEntry;
use crate::plan::verdict::{FindingKind, ObjectState, PointProblem, PointState};
use crate::read::log_tail::TailSlice;
use crate::store::ListedObject;
use roaring::RoaringBitmap;
use std::collections::BTreeSet;
use std::sync::Arc;

impl Verification<'_> {
    /// Records a base backup whose header cannot be read.
    pub(super) fn add_unreadable_base(
        &mut self,
        error: Error,
        wanted: &dyn Fn(&str) -> bool,
    ) -> Result<(), Error> {
        let Some(object) = error.object() else { return Err(error) };
        let place = self.archive.store().full_name("");
        let name: Arc<str> = object.strip_prefix(&place).unwrap_or(object).into();
        if wanted(&name) {
            let state = object_state(Err(error))?;
            self.observed.objects.insert(Arc::clone(&name), state);
            self.observed.unreadable_bases.insert(name);
        }
        Ok(())
    }

    pub(super) fn add_corrupt_base(&mut self, entry: BaseEntry, error: Error) -> Result<(), Error> {
        let (name, facts): (Arc<str>, _) = (entry.name.as_str().into(), &entry.header.facts);
        self.observed.objects.insert(Arc::clone(&name), object_state(Err(error))?);
        self.observed.revisions.insert(name, (facts.first, facts.last));
        self.observed.points.push(PointState { entry, needs: Vec::new(), problem: None });
        Ok(())
    }

    /// Records an intact base backup and the objects that it needs.
    pub(super) fn add_base(&mut self, entry: BaseEntry, base: &Base) {
        let (mut needs, mut problem) = (Vec::new(), None);
        self.observed.objects.insert(entry.name.as_str().into(), ObjectState::Intact);
        self.require(names::timeline(entry.header.facts.timeline), || {
            ObjectCheck::new(ExpectedKind::Timeline, 0)
        });
        let place = self.observed.points.len();
        for part in &base.parts {
            let revisions = (part.first.revision, part.last.revision);
            if let PartKind::Pack { id, .. } = part.kind {
                let pack = names::pack(part.timeline, id);
                let pack = self
                    .require(pack, || ObjectCheck::new(ExpectedKind::Pack(Vec::new()), part.bytes));
                self.checks.entry(Arc::clone(&pack)).and_modify(|known| known.expect_part(part));
                self.observed.revisions.insert(Arc::clone(&pack), revisions);
                needs.push(pack);
                continue;
            }
            let of_log = Part { dead: RoaringBitmap::new(), ..part.clone() };
            self.log.entry(place).or_default().push(of_log);
            let pieces = self.inventory.cover(part);
            let cloned = |it: &SegmentSlice<'_>| (it.segment.clone(), TailSlice::from(it));
            match pieces.map(|pieces| pieces.iter().map(cloned).collect::<Vec<_>>()) {
                Ok(pieces) => {
                    for (segment, piece) in pieces {
                        needs.push(self.require_segment(&segment));
                        self.slices.push((place, piece));
                    }
                }
                Err(missing) => {
                    let reason = format!("revision {missing} is missing from the change log");
                    let revisions = Some(revisions);
                    problem = problem.or(Some(PointProblem {
                        kind: FindingKind::Lost,
                        reason,
                        revisions,
                    }));
                }
            }
        }
        self.observed.points.push(PointState { entry, needs, problem });
    }

    pub(super) fn require_segment(&mut self, segment: &SegmentEntry) -> Arc<str> {
        let reading = || ObjectCheck::new(ExpectedKind::Segment, segment.bytes);
        let name = self.require(segment.name.clone(), reading);
        let revisions = (segment.first, segment.last);
        self.observed.revisions.insert(Arc::clone(&name), revisions);
        name
    }

    /// Registers an object to read, and returns its shared name.
    pub(super) fn require(
        &mut self,
        name: String,
        reading: impl FnOnce() -> ObjectCheck,
    ) -> Arc<str> {
        if let Some((name, _)) = self.checks.get_key_value(name.as_str()) {
            return Arc::clone(name);
        }
        let name: Arc<str> = name.into();
        self.checks.insert(Arc::clone(&name), reading());
        name
    }

    /// Checks the names of restore points and the history records. They are small, and decide which
    /// data is restored and kept, so they are read at every level.
    pub(super) fn check_names_and_records(&mut self, now: Moment) -> Result<(), Error> {
        let archive = self.archive;
        let is_either =
            |name: &str| names::is_history_record(name) || names::parse_point_name(name).is_some();
        let listed = self.listed.iter().filter(|(name, _)| is_either(name));
        let listed: Vec<_> = listed
            .map(|(name, bytes)| ListedObject { name: name.clone(), bytes: *bytes })
            .collect();
        let contents = archive.store().read_starts(listed.clone(), MAX_JSON_BYTES);
        for (ListedObject { name, bytes }, content) in listed.into_iter().zip(contents) {
            let point = names::parse_point_name(&name);
            let kind = point.map_or(ExpectedKind::HistoryRecord, |_| ExpectedKind::Name);
            let checked =
                content.map_err(Error::from).and_then(|content| match point {
                    Some(point) => archive
                        .parse_named_point(point, &content)?
                        .ensure_backup_exists(archive, self.listed.keys().map(String::as_str), now),
                    None => archive.parse_history_record(&name, &content).map(drop),
                });
            let check = ObjectCheck { is_verified: true, ..ObjectCheck::new(kind, bytes) };
            let name = self.require(name, || check);
            let mut state = object_state(checked)?;
            if let ObjectState::Lost(reason) = &mut state
                && names::is_history_record(&name)
            {
                reason.push_str(". If the archive has several histories, a restore must name one");
            }
            self.observed.objects.insert(name, state);
        }
        Ok(())
    }

    /// Checks the needed objects that have no state yet against the listing. Unlisted objects and
    /// segment headers are requested from the store.
    pub(super) fn check_required(&mut self) -> Result<(), Error> {
        let (mut unlisted, mut segments) = (Vec::new(), Vec::new());
        let objects = &mut self.observed.objects;
        let unseen: Vec<_> =
            self.checks.iter().filter(|(name, _)| !objects.contains_key(*name)).collect();
        for (name, reading) in unseen {
            let found = |bytes| ListedObject { name: name.to_string(), bytes };
            let state = match (self.listed.get(&**name), &reading.kind) {
                (None, _) => {
                    unlisted.push(found(1));
                    continue;
                }
                (Some(bytes), ExpectedKind::Segment) => {
                    segments.push(found(*bytes));
                    continue;
                }
                (Some(bytes), ExpectedKind::Pack(_)) if *bytes != reading.bytes => {
                    let want = reading.bytes;
                    ObjectState::Lost(format!(
                        "size mismatch: the object has {bytes} bytes, expected {want}"
                    ))
                }
                (Some(_), _) => ObjectState::Intact,
            };
            objects.insert(Arc::clone(name), state);
        }
        let store = self.archive.store();
        let starts = store.read_starts(unlisted.clone(), 1);
        for (found, start) in unlisted.into_iter().zip(starts) {
            let seen = start.map(drop).map_err(Error::from);
            self.observed.objects.insert(found.name.into(), object_state(seen)?);
        }
        let starts = store.read_starts(segments.clone(), MAX_HEADER_LEN as u64);
        for (found, start) in segments.into_iter().zip(starts) {
            let seen = start.map_err(Error::from);
            let seen = seen.and_then(|start| self.check_size(&found, ObjectKind::Segment, &start));
            self.observed.objects.insert(found.name.into(), object_state(seen.map(drop))?);
        }
        Ok(())
    }

    /// Checks that an object has the size that its header specifies. Returns the time when the
    /// object was written.
    fn check_size(
        &self,
        found: &ListedObject,
        kind: ObjectKind,
        start: &[u8],
    ) -> Result<Moment, Error> {
        let name = self.archive.store().full_name(&found.name);
        let header = object::parse(self.archive, &name, kind, start)?;
        let want = (header.size() as u64).saturating_add(header.body_bytes);
        let what = "the object body";
        let (facts, told) = (&header.facts, names::parse_segment(&found.name));
        let is_its_own = |it: SegmentName| (it.first, it.last) == (facts.first, facts.last);
        if kind == ObjectKind::Segment && !told.is_some_and(is_its_own) {
            return Err(Error::corrupt(&name, FormatError::Invalid { what: "the object name" }));
        }
        match found.bytes {
            bytes if bytes < want => Err(Error::corrupt(&name, FormatError::Truncated { what })),
            bytes if bytes > want => {
                let extra = usize::try_from(bytes - want).unwrap_or(usize::MAX);
                Err(Error::corrupt(&name, FormatError::TrailingBytes { what, extra }))
            }
            _ => Ok(header.facts.ended_at),
        }
    }

    /// Classifies the listed objects that no readable base backup needs.
    pub(super) fn classify_unreferenced(
        &mut self,
        erased: &BTreeSet<String>,
        now: Moment,
    ) -> Result<(), Error> {
        // No restore point needs claims, liveness markers or heartbeats.
        let is_empty = |name: &str| {
            names::parse_segment(name).is_some_and(|segment| segment.first > segment.last)
        };
        let is_data = |name: &str| {
            names::parse_claim(name).is_none()
                && names::parse_liveness_marker(name).is_none()
                && name.starts_with(names::TIMELINES)
                && !is_empty(name)
        };
        let rest = self.listed.iter().filter(|(name, _)| is_data(name));
        let rest = rest.filter(|(name, _)| !self.observed.objects.contains_key(&***name));
        let rest = rest.map(|(name, bytes)| ListedObject { name: name.clone(), bytes: *bytes });
        let rest: Vec<_> = rest.collect();
        let starts = self.archive.store().read_starts(rest.clone(), MAX_HEADER_LEN as u64);
        for (found, start) in rest.into_iter().zip(starts) {
            let kind =
                if found.name.ends_with(".seg") { ObjectKind::Segment } else { ObjectKind::Pack };
            let seen = start.map_err(Error::from);
            let state = match seen.and_then(|start| self.check_size(&found, kind, &start)) {
                Ok(ended)
                    if now.0.saturating_sub(ended.0) < ORPHAN_AGE_MS
                        && !erased.contains(&found.name) =>
                {
                    ObjectState::RecentlyUnreferenced
                }
                _ => ObjectState::Orphaned,
            };
            self.observed.objects.insert(found.name.into(), state);
        }
        Ok(())
    }
}
