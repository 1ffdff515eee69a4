//! Transfers objects between stores, to copy an archive or to repair one from a copy.
//!
//! Data objects are transferred before the base backups that refer to them. An interrupted transfer
//! resumes, because existing objects are not fetched again.
//!
//! Invariants: an object is verified before it is created, a corrupt object is removed only when an
//! intact one is available, and a base backup never appears before its data.

use crate::catalog::inventory::Inventory;
use crate::catalog::{Archive, marks};
use crate::error::Error;
use crate::names::{self, KeyName};
use crate::plan::cover::{SegmentEntry, cover};
use crate::plan::entry::BaseEntry;
use crate::plan::log_needs::{Range, lost_segments};
use crate::plan::retain::{is_duplicate, is_erasure_pair};
use crate::plan::verdict::{FindingKind, ObjectState, PointState, Verdict, VerificationLevel};
use crate::read::fallback::{EpochScope, find_substitutes};
use crate::read::log_tail::ErasedObjects;
use crate::read::read_base;
use crate::store::{Store, StoreErrorKind};
use crate::verify::reading::{ExpectedKind, ObjectCheck, read_all};
use crate::verify::{self, Verification, VerifyProgress, VerifyRequest, object_state};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// An object to transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransferItem {
    /// The object name, relative to the archive.
    pub name: String,
    /// The size of the object in bytes, or 0 if unknown.
    pub bytes: u64,
    /// Whether the object replaces a corrupt one in the destination.
    pub replaces: bool,
}

/// An object that is not transferred.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SkippedObject {
    /// The object name, relative to the archive.
    pub name: String,
    /// A human-readable reason.
    pub reason: String,
    /// Whether skipping the object is expected, because it was erased or pruned on purpose.
    pub is_expected: bool,
}

/// A planned transfer from an archive to another store.
pub struct Transfer<'a> {
    from: &'a Archive,
    /// The source archive's packs and segments.
    inventory: Inventory,
    to: Store,
    /// The objects to transfer. Data objects are transferred before base backups.
    items: Vec<TransferItem>,
    checks: BTreeMap<Arc<str>, ObjectCheck>,
    /// The objects that each transferred base backup needs.
    needs: BTreeMap<Arc<str>, Vec<Arc<str>>>,
    /// The objects known at planning time to be skipped.
    skipped: Vec<SkippedObject>,
    /// The segments skipped because they may contain records that were erased from the destination.
    withheld: BTreeMap<Arc<str>, ObjectCheck>,
    /// Whether this is a copy rather than a repair. A copy may skip objects that are pruned from
    /// the source meanwhile.
    is_copy: bool,
}

/// The result of a transfer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransferSummary {
    /// The number of objects transferred.
    pub objects: u64,
    /// The total size of the transferred objects in bytes, as far as known.
    pub bytes: u64,
    /// The objects that were not transferred.
    pub skipped: Vec<SkippedObject>,
}

impl<'a> Transfer<'a> {
    /// Plans to copy the objects that `to` lacks, for the whole archive or for the requested base
    /// backups. Unreferenced objects are not copied.
    ///
    /// # Errors
    /// [`Error::Store`]; the errors of [`Verification::begin`].
    pub fn copy(from: &'a Archive, to: &Store, request: &VerifyRequest) -> Result<Self, Error> {
        let source = Verification::begin(from, request)?;
        let there = list_sizes(to)?;
        let mut transfer = Self::new(from, to, &source);
        transfer.is_copy = true;
        transfer.skip_unreadable(&source);
        let needs = source.observed.points.iter().flat_map(|point| &point.needs);
        let needs: BTreeSet<_> = needs.collect();
        let pruned = marks::marked_objects(from)?.into_iter().map(Arc::<str>::from);
        let pruned = pruned.filter(|name| !needs.contains(name)).collect();
        let mut unwanted = transfer.skip_erased(&source, &pruned)?;
        unwanted.extend(pruned);
        let exists = |point: &&PointState| there.contains_key(&point.entry.name);
        let of_there = source.observed.points.iter().filter(exists);
        let of_there = of_there.flat_map(|point| &point.needs).map(ToString::to_string).collect();
        let going =
            marks::soon_deleted_objects(&Archive::open(to.clone())?, &of_there, request.now)?;
        for (name, reading) in &source.checks {
            // The destination may have given a name to another backup, so the caller copies names.
            if unwanted.contains(name) || matches!(reading.kind, ExpectedKind::Name) {
                continue;
            }
            match there.get(&**name) {
                None => transfer.add(name, reading, false),
                Some(bytes) if *bytes == reading.bytes => {}
                Some(_) if matches!(reading.kind, ExpectedKind::Timeline) => {}
                Some(bytes) => transfer.skip(
                    name,
                    &format!(
                        "the destination already has this object with a different size ({bytes} \
                         bytes) and needs repair"
                    ),
                ),
            }
        }
        transfer.add_bases(&source, &there, &unwanted, &going);
        Ok(transfer)
    }

    /// Adds the base backups that the destination lacks, unless they need objects that are about to
    /// be pruned there. A running prune would not see the new backup.
    fn add_bases(
        &mut self,
        source: &Verification<'_>,
        there: &BTreeMap<String, u64>,
        unwanted: &BTreeSet<Arc<str>>,
        going: &BTreeSet<String>,
    ) {
        let points = &source.observed.points;
        for point in points {
            let name: Arc<str> = point.entry.name.as_str().into();
            let is_good = source.observed.objects.get(&name) == Some(&ObjectState::Intact);
            if !is_good || there.contains_key(&*name) || unwanted.contains(&name) {
                continue;
            }
            if let Some(problem) = &point.problem {
                self.skip(&name, &problem.reason);
                continue;
            }
            let is_going = |need: &Arc<str>| going.contains(&**need) && there.contains_key(&**need);
            if point.needs.iter().any(is_going) {
                self.skipped.push(SkippedObject {
                    name: name.to_string(),
                    reason: "this base backup requires objects that are about to be pruned from \
                             the destination. To copy it, wait for the 24-hour grace period to \
                             end, run rekindle archive prune on the destination, then copy again"
                        .to_owned(),
                    // Older backups were or would be pruned in the destination anyway. Only the
                    // newest is a real loss.
                    is_expected: !is_newest(&point.entry, points),
                });
                continue;
            }
            let reading = ObjectCheck::new(ExpectedKind::Base, point.entry.bytes);
            self.add(&name, &reading, false);
            let mut needs = point.needs.clone();
            // A corrupt timeline file does not block the backup, but one that is being transferred
            // must arrive first.
            let timeline: Arc<str> = names::timeline(point.entry.header.facts.timeline).into();
            needs.extend(Some(timeline).filter(|it| self.checks.contains_key(it)));
            self.needs.insert(name, needs);
        }
    }

    /// Plans to repair `archive` from `from`, a copy with the same ID. Transfers the objects that
    /// `verdict` reports as lost, and log revisions that only the copy has. The dependencies of
    /// lost base backups are verified at the requested level.
    ///
    /// # Errors
    /// [`Error::Misplaced`] if the archive IDs differ; [`Error::Interrupted`]; the errors of
    /// [`Self::copy`].
    pub fn repair(
        archive: &Archive,
        verdict: &Verdict,
        from: &'a Archive,
        request: &VerifyRequest,
        progress: VerifyProgress<'_>,
    ) -> Result<Self, Error> {
        check_same_archive(from, archive)?;
        let all = VerifyRequest { level: VerificationLevel::Listed, only: None, now: request.now };
        let source = Verification::begin(from, &all)?;
        let here = Verification::begin(archive, &all)?;
        let there = list_sizes(archive.store())?;
        let mut transfer = Self::new(from, archive.store(), &source);
        let mut wanted = transfer.lost_log(&here, &source)?;
        wanted.extend(lost_keys(&source, &there));
        // Nothing deletes a history record, so one that only the copy has is lost.
        let records = source.checks.keys().filter(|name| names::is_history_record(name));
        wanted.extend(records.filter(|name| !there.contains_key(&***name)).cloned());
        let mut bases = Vec::new();
        for found in verdict.findings.iter().filter(|found| found.kind == FindingKind::Lost) {
            let name: Arc<str> = found.object.as_str().into();
            match (source.check_for(&name), found.revisions) {
                // The base backup is intact, but a range of the log that it needs is missing.
                (_, Some((first, last))) if found.is_gap => {
                    let segments = source.overlapping_segments(first, last).into_iter();
                    wanted.extend(segments.filter(|name| !there.contains_key(&**name)));
                    if !has_log(&[&here, &source], &name, (first, last)) {
                        transfer.skip(
                            &name,
                            "part of this change log range is also missing from the other archive",
                        );
                    }
                }
                (Some(_), _) => {
                    let lost_base = source.missing_named_base(&name, &here).unwrap_or(&name);
                    let mut points = source.observed.points.iter();
                    if let Some(point) = points.find(|point| point.entry.name == lost_base) {
                        let base: Arc<str> = point.entry.name.as_str().into();
                        if !there.contains_key(&*base) {
                            transfer.needs.insert(Arc::clone(&base), point.needs.clone());
                        }
                        bases.push(point);
                        wanted.insert(base);
                    }
                    wanted.insert(name);
                }
                // Gaps in the log were already handled above.
                (None, _)
                    if names::timeline_of(&name).map(names::log).as_deref() == Some(&*name) => {}
                (None, _) => transfer.skip(&name, "the object is missing from the other archive"),
            }
        }
        wanted.extend(source.lost_in(&here, &bases, request.level, progress)?);
        for name in wanted {
            // An object that a restore point needs is a real loss, whatever the reason for skipping
            // it.
            let left = transfer.skipped.iter_mut().find(|left| *left.name == *name);
            left.into_iter().for_each(|left| left.is_expected = false);
            let Some(reading) = source.check_for(&name) else { continue };
            match source.observed.objects.get(&name) {
                Some(ObjectState::Intact) => {
                    transfer.add(&name, &reading, there.contains_key(&*name));
                }
                _ => transfer.skip(&name, "the object is also corrupt in the other archive"),
            }
        }
        Ok(transfer)
    }

    /// The names of the source's segments with revisions that the destination has lost rather than
    /// pruned. Segments that could reintroduce erased records are withheld.
    fn lost_log(
        &mut self,
        here: &Verification<'_>,
        source: &Verification<'_>,
    ) -> Result<BTreeSet<Arc<str>>, Error> {
        let marked = marks::marked_objects(here.archive)?;
        let erased = ErasedObjects::read(here.archive)?;
        let points = &here.observed.points;
        let needed: BTreeSet<&str> =
            points.iter().flat_map(|it| &it.needs).map(|it| &**it).collect();
        let mut wanted = BTreeSet::new();
        for timeline in source.inventory.timelines() {
            let bases = points.iter().map(|point| &point.entry.header.facts);
            let bases = bases.filter(|facts| facts.timeline == timeline);
            let Some(newest) = bases.clone().map(|facts| facts.last).max() else { continue };
            let ours = erased.live_segments(&here.inventory, timeline);
            let is_good = |it: &&SegmentEntry| {
                source.observed.objects.get(it.name.as_str()) == Some(&ObjectState::Intact)
            };
            let theirs: Vec<_> =
                source.inventory.log(timeline).iter().filter(is_good).cloned().collect();
            let is_free = |it: &SegmentEntry| {
                !needed.contains(it.name.as_str()) && !marked.contains(&it.name)
            };
            let lost = lost_segments(&ours, is_free, newest, &theirs);
            let was_erased = bases.clone().any(|facts| facts.has_erased)
                || here
                    .inventory
                    .log(timeline)
                    .iter()
                    .any(|it| it.is_redacted() || erased.contains(&it.name));
            for segment in lost {
                let reason = match (was_erased, segment.is_redacted()) {
                    (true, false) => {
                        let name: Arc<str> = segment.name.as_str().into();
                        let reading = source.check_for(&name);
                        self.withheld.extend(reading.map(|reading| (name, reading)));
                        "this segment may contain keys that were erased from the archive being \
                         repaired. Erase them from the other archive too, then repeat the repair \
                         with --copy-already-erased"
                    }
                    // The erased segment would hide the deletion of a key that this archive still
                    // has.
                    (false, true) => {
                        "keys were erased from this segment in the other archive: erase them from \
                         the archive being repaired too"
                    }
                    _ => {
                        wanted.insert(segment.name.as_str().into());
                        continue;
                    }
                };
                let (name, reason) = (segment.name.clone(), reason.to_owned());
                self.skipped.push(SkippedObject { name, reason, is_expected: true });
            }
        }
        Ok(wanted)
    }

    fn new(from: &'a Archive, to: &Store, source: &Verification<'_>) -> Self {
        Self {
            from,
            inventory: source.inventory.clone(),
            to: to.clone(),
            items: Vec::new(),
            checks: BTreeMap::new(),
            needs: BTreeMap::new(),
            skipped: Vec::new(),
            withheld: BTreeMap::new(),
            is_copy: false,
        }
    }

    /// Includes the withheld segments, on the caller's assurance that the same records were erased
    /// from the source.
    #[must_use]
    pub fn assume_source_erased(mut self) -> Self {
        for (name, reading) in std::mem::take(&mut self.withheld) {
            self.skipped.retain(|left| *left.name != *name);
            self.add(&name, &reading, false);
        }
        self
    }

    /// The objects that will be transferred.
    pub fn items(&self) -> &[TransferItem] {
        &self.items
    }

    /// The objects that will be skipped, with the reasons.
    pub fn skipped(&self) -> &[SkippedObject] {
        &self.skipped
    }

    /// The path or URL that objects are written to.
    pub fn destination(&self) -> &str {
        self.to.location()
    }

    /// The approximate number of bytes to transfer.
    pub fn bytes(&self) -> u64 {
        self.items.iter().map(|item| item.bytes).sum()
    }

    /// Executes the transfer.
    ///
    /// # Errors
    /// [`Error::Interrupted`]; any failure of this host or of the destination. Objects already
    /// transferred are kept.
    pub fn run(self, progress: VerifyProgress<'_>) -> Result<TransferSummary, Error> {
        let mut done =
            TransferSummary { skipped: self.skipped.clone(), ..TransferSummary::default() };
        let mut lost: BTreeSet<Arc<str>> =
            self.skipped.iter().map(|it| it.name.as_str().into()).collect();
        let replaced = self.items.iter().filter(|item| item.replaces);
        let replaced: BTreeSet<_> = replaced.map(|item| item.name.as_str()).collect();
        // A resumed transfer does not know which segments arrived before the interruption, so the
        // objects that they need must be locked by then.
        self.lock_log_dependencies()?;
        for bases in [false, true] {
            let mut now: Vec<(&Arc<str>, &ObjectCheck)> = Vec::new();
            let of_sort =
                |it: &(&Arc<str>, &ObjectCheck)| matches!(it.1.kind, ExpectedKind::Base) == bases;
            for (name, reading) in self.checks.iter().filter(of_sort) {
                let needs = self.needs.get(name).map_or(&[][..], Vec::as_slice);
                let is_lost = |name: &&Arc<str>| {
                    lost.contains(*name) && !self.has_substitutes(name, |it| !lost.contains(it))
                };
                match needs.iter().find(is_lost) {
                    None => now.push((name, reading)),
                    Some(need) => done.skipped.push(SkippedObject {
                        name: name.to_string(),
                        reason: format!("the required object {need} was not copied"),
                        is_expected: false,
                    }),
                }
            }
            let create = |name: &str, bytes: bytes::Bytes| match replaced.contains(name) {
                true => Ok(self.to.replace(name, bytes)?),
                false => match self.to.create(name, bytes.into()) {
                    // A concurrent copy has created the object.
                    Err(fault) if fault.kind == StoreErrorKind::Exists => Ok(()),
                    created => Ok(created?),
                },
            };
            if bases && self.to.has_object_lock() {
                self.extend_existing_locks(now.iter().map(|(base, _)| *base))?;
            }
            for (name, outcome) in read_all(self.from, &now, progress, &create)? {
                match outcome {
                    Ok(()) => {
                        done.objects += 1;
                        done.bytes += self.checks.get(&name).map_or(0, |reading| reading.bytes);
                    }
                    Err(error) => {
                        let reason = error.to_string();
                        object_state(Err(error))?;
                        done.skipped.push(SkippedObject {
                            name: name.to_string(),
                            reason,
                            is_expected: false,
                        });
                        lost.insert(name);
                    }
                }
            }
        }
        self.withdraw_incomplete_bases(&mut done)?;
        // New objects have a later expiry time if the transfer lasted into the next step.
        self.lock_log_dependencies()?;
        self.mark_pruned_as_expected(&mut done)?;
        Ok(done)
    }

    /// Sets `is_expected` on skipped objects if they have left the source and no remaining restore
    /// point needs them, which means that they were pruned.
    fn mark_pruned_as_expected(&self, done: &mut TransferSummary) -> Result<(), Error> {
        if !self.is_copy || done.skipped.iter().all(|left| left.is_expected) {
            return Ok(());
        }
        let there = list_sizes(self.from.store())?;
        let left = self.needs.iter().filter(|(base, _)| there.contains_key(&***base));
        let needed: BTreeSet<&str> = left.flat_map(|(_, needs)| needs).map(|it| &**it).collect();
        let is_pruned = |left: &&mut SkippedObject| {
            let name = left.name.as_str();
            !there.contains_key(name) && !needed.contains(name)
        };
        for left in done.skipped.iter_mut().filter(|left| !left.is_expected).filter(is_pruned) {
            (left.is_expected, left.reason) =
                (true, "the object was pruned from the source during the copy".to_owned());
        }
        Ok(())
    }

    /// Whether other segments, such as the inputs of a merge, can substitute for this segment.
    fn has_substitutes(&self, name: &str, exists: impl Fn(&str) -> bool) -> bool {
        let timeline = names::timeline_of(name);
        let Some((timeline, it)) = timeline.zip(names::parse_segment(name)) else { return false };
        let log = self.inventory.log(timeline).iter().filter(|it| exists(&it.name));
        find_substitutes(log, name, (it.first, it.last), EpochScope::SameEpoch).is_some()
    }

    /// Extends the object lock of existing objects that the new base backups need, to match the
    /// lock of those backups.
    fn extend_existing_locks<'b>(
        &self,
        bases: impl Iterator<Item = &'b Arc<str>>,
    ) -> Result<(), Error> {
        let mut names = BTreeSet::new();
        for base in bases {
            names.extend(names::timeline_of(base).map(names::timeline));
            names.extend(self.needs.get(base).into_iter().flatten().map(ToString::to_string));
        }
        if names.is_empty() {
            return Ok(());
        }
        self.from.with_store(self.to.clone()).lock_with_keys(names)
    }

    /// Extends the object lock of existing objects that the new segments and host files need.
    fn lock_log_dependencies(&self) -> Result<(), Error> {
        if self.checks.is_empty() || !self.to.has_object_lock() {
            return Ok(());
        }
        let mut starts = BTreeMap::new();
        for name in self.checks.keys() {
            if let Some((timeline, new)) = names::timeline_of(name).zip(names::parse_segment(name))
            {
                let first = starts.entry(timeline).or_insert(new.first);
                *first = new.first.min(*first);
            }
        }
        let to = self.from.with_store(self.to.clone());
        for (timeline, first) in starts {
            to.lock_log(timeline, first)?;
        }
        to.lock_with_keys(BTreeSet::new())
    }

    /// Removes transferred base backups whose objects were pruned from the destination before the
    /// backup arrived. Such a backup is not restorable.
    fn withdraw_incomplete_bases(&self, done: &mut TransferSummary) -> Result<(), Error> {
        let there = if self.needs.is_empty() { BTreeMap::new() } else { list_sizes(&self.to)? };
        for (base, needs) in self.needs.iter().filter(|(base, _)| there.contains_key(&***base)) {
            let exists = |name: &str| there.contains_key(name);
            let is_gone = |name: &&Arc<str>| !exists(name) && !self.has_substitutes(name, exists);
            let Some(gone) = needs.iter().find(is_gone) else { continue };
            self.to.remove(base)?;
            done.objects -= 1;
            done.bytes -= self.checks.get(base).map_or(0, |reading| reading.bytes);
            let reason = format!(
                "the required object {gone} was pruned from the destination during the copy"
            );
            done.skipped.push(SkippedObject { name: base.to_string(), reason, is_expected: false });
        }
        Ok(())
    }

    fn add(&mut self, name: &Arc<str>, reading: &ObjectCheck, replaces: bool) {
        if self.skipped.iter().any(|left| *left.name == **name) {
            return;
        }
        self.items.push(TransferItem { name: name.to_string(), bytes: reading.bytes, replaces });
        self.checks.insert(Arc::clone(name), reading.clone());
    }

    fn skip(&mut self, name: &str, reason: &str) {
        let (name, reason) = (name.to_owned(), reason.to_owned());
        self.skipped.push(SkippedObject { name, reason, is_expected: false });
    }

    /// Prevents the transfer of records that were erased from the destination. Returns the names of
    /// the objects to skip. Objects in `pruned` are not reported.
    fn skip_erased(
        &mut self,
        source: &Verification<'_>,
        pruned: &BTreeSet<Arc<str>>,
    ) -> Result<BTreeSet<Arc<str>>, Error> {
        let archive = Archive::open(self.to.clone())?;
        let there = archive.list()?.bases;
        let erased: Vec<_> = there.iter().filter(|base| base.header.facts.has_erased).collect();
        let instead = |point: &PointState| {
            let facts = &point.entry.header.facts;
            erased.iter().copied().find(|base| is_erasure_pair(&base.header.facts, facts))
        };
        let points = source.observed.points.iter().map(|point| (point, instead(point)));
        let (forgotten, others): (Vec<_>, Vec<_>) = points.partition(|(_, base)| base.is_some());
        let mut unwanted: BTreeSet<Arc<str>> =
            forgotten.iter().flat_map(|(point, _)| point.needs.iter().cloned()).collect();
        for need in others.iter().flat_map(|(point, _)| &point.needs) {
            unwanted.remove(need);
        }
        let needed: BTreeSet<_> = others.iter().flat_map(|(point, _)| &point.needs).collect();
        for segment in unredacted_segments(
            &source.inventory,
            &archive.inventory(source.inventory.timelines())?,
        ) {
            let name = Arc::from(&*segment.name);
            if needed.contains(&name) || pruned.contains(&name) {
                continue;
            }
            let reason = "this segment may contain keys that were erased from the destination: erase them \
                 from the source too";
            unwanted.insert(name);
            let (name, reason) = (segment.name.clone(), reason.to_owned());
            self.skipped.push(SkippedObject { name, reason, is_expected: true });
        }
        for (point, instead) in forgotten {
            let name = point.entry.name.clone();
            unwanted.insert(name.as_str().into());
            if !instead.is_some_and(|base| self.has_same_erasure(&point.entry, base)) {
                let reason =
                    "keys were erased from this base backup in the destination: erase them from \
                     the source too"
                        .to_owned();
                self.skipped.push(SkippedObject { name, reason, is_expected: true });
            }
        }
        Ok(unwanted)
    }

    /// Whether the same records were erased from the source's and the destination's version of a
    /// base backup.
    fn has_same_erasure(&self, here: &BaseEntry, there: &BaseEntry) -> bool {
        if !is_duplicate(&here.header.facts, &there.header.facts) {
            return false;
        }
        let copy = self.from.with_store(self.to.clone());
        let read = read_base(self.from, here).and_then(|one| Ok((one, read_base(&copy, there)?)));
        read.is_ok_and(|(one, other)| (one.hash, one.erased) == (other.hash, other.erased))
    }

    /// Skips the objects that are corrupt or unavailable in the source.
    fn skip_unreadable(&mut self, source: &Verification<'_>) {
        for (name, state) in &source.observed.objects {
            if let ObjectState::Lost(reason) | ObjectState::Unavailable(reason) = state
                && !source.observed.is_awaiting_deletion(name)
            {
                self.skip(name, reason);
            }
        }
    }
}

/// The original segments in `here` that `there` lacks and that overlap a segment rewritten by an
/// erasure in `there`.
fn unredacted_segments<'a>(
    here: &'a Inventory,
    there: &'a Inventory,
) -> impl Iterator<Item = &'a SegmentEntry> {
    here.timelines().flat_map(|timeline| {
        let log = there.log(timeline);
        let redacted: Vec<_> = log.iter().filter(|it| it.is_redacted()).collect();
        let was_erased = move |it: &SegmentEntry| {
            redacted.iter().any(|other| other.first <= it.last && it.first <= other.last)
        };
        let exists = move |it: &SegmentEntry| log.iter().any(|other| other.name == it.name);
        let whole = here.log(timeline).iter().filter(|it| !it.is_redacted() && !it.is_empty());
        whole.filter(move |it| was_erased(it) && !exists(it))
    })
}

/// Whether the archives together cover a range of the log that a base backup needs.
fn has_log(archives: &[&Verification<'_>], base: &str, (first, last): Range) -> bool {
    let Some(timeline) = names::timeline_of(base) else { return false };
    cover(archives.iter().flat_map(|it| it.inventory.log(timeline)), first, last).is_ok()
}

/// Whether `base` is the newest restore point of its cluster.
fn is_newest(base: &BaseEntry, points: &[PointState]) -> bool {
    let facts = &base.header.facts;
    let mut others = points.iter().map(|point| &point.entry.header.facts);
    !others.any(|other| other.cluster == facts.cluster && other.state_at > facts.state_at)
}

/// The names of the key files of generations that have no key file left in the destination. If one
/// is left, the copy's other key files are not restored, because they may be for recipients of the
/// copy only.
fn lost_keys(source: &Verification<'_>, there: &BTreeMap<String, u64>) -> Vec<Arc<str>> {
    let generation = |name: &str| match names::parse_key(name) {
        Some(KeyName::Secret(generation, _)) => Some(generation),
        _ => None,
    };
    let left: BTreeSet<_> = there.keys().filter_map(|name| generation(name)).collect();
    let is_lost = |name: &&Arc<str>| generation(name).is_some_and(|it| !left.contains(&it));
    source.checks.keys().filter(is_lost).cloned().collect()
}

fn list_sizes(store: &Store) -> Result<BTreeMap<String, u64>, Error> {
    verify::list_sizes(store, &verify::FOLDERS)
}

fn check_same_archive(one: &Archive, other: &Archive) -> Result<(), Error> {
    match one.id() == other.id() {
        true => Ok(()),
        false => Err(Error::Misplaced {
            object: one.store().full_name(names::ARCHIVE),
            got: format!("archive {}", one.id()),
            want: format!("archive {}", other.id()),
        }),
    }
}
