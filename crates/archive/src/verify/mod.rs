//! Verifies an archive: checks the objects that its base backups need, and derives a verdict.
//!
//! Invariants: no object is modified, a restore point passes only if every object that it needs was
//! checked, and a temporary storage failure is never reported as data loss.

mod consistency;
pub(crate) mod proof;
pub(crate) mod reading;
mod required;
mod witness;

pub use crate::plan::verdict::{Finding, FindingKind, PointResult, Verdict, VerificationLevel};

use crate::catalog::inventory::Inventory;
use crate::catalog::{Archive, marks};
use crate::error::Error;
use crate::format::TimelineId;
use crate::format::base::Part;
use crate::format::header::Moment;
use crate::json::format_time;
use crate::names::{self, KeyName};
use crate::plan::cover::{SegmentEntry, contiguous_ranges};
use crate::plan::entry::BaseEntry;
use crate::plan::verdict::{ObjectState, Observations, PointState, derive_verdict};
use crate::read::fallback::{EpochScope, find_substitutes};
use crate::read::log_tail::TailSlice;
use crate::read::{forks, read_base};
use crate::store::{Store, StoreErrorKind};
use proof::RecordCheckResult;
use reading::{ExpectedKind, ObjectCheck};
use rekindle_etcd::Revision;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The age, in milliseconds, at which an unreferenced object is an orphan. A save may take at most
/// half of this time.
const ORPHAN_AGE_MS: i64 = 24 * 60 * 60 * 1000;

/// The folders that a verification covers. A name is written after its backup, so the names are
/// listed first.
pub(crate) const FOLDERS: [&str; 5] =
    [names::POINT_NAMES, names::HISTORY_RECORDS, names::TIMELINES, names::KEYS, names::HOSTS];
/// The folders that restore points need.
const POINT_FOLDERS: [&str; 2] = [names::TIMELINES, names::KEYS];

/// The size of each object in these folders in bytes, by name.
pub(crate) fn list_sizes(
    store: &Store,
    folders: &[&'static str],
) -> Result<BTreeMap<String, u64>, Error> {
    let mut sizes = BTreeMap::new();
    for folders in folders.chunk_by(|_, next| *next != names::TIMELINES) {
        store.list_ahead(folders);
        for folder in folders {
            sizes.extend(store.list(folder)?.into_iter().map(|found| (found.name, found.bytes)));
        }
    }
    Ok(sizes)
}

/// The parameters of a verification.
#[derive(Clone, Debug)]
pub struct VerifyRequest {
    /// The depth of the verification.
    pub level: VerificationLevel,
    /// The names of the base backups and later segments to verify. `None` verifies everything and
    /// also reports unreferenced objects.
    pub only: Option<Vec<String>>,
    /// The current time by this host's clock.
    pub now: Moment,
}

/// The progress counter and stop flag of a verification.
#[derive(Clone, Copy, Debug)]
pub struct VerifyProgress<'a> {
    /// The number of bytes read. At [`VerificationLevel::HashVerified`], this counts the bytes of
    /// the records.
    pub done: &'a AtomicU64,
    /// Set to true to interrupt the operation.
    pub stop: &'a AtomicBool,
}

impl VerifyProgress<'_> {
    pub(crate) fn add(&self, bytes: usize) {
        self.done.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Fails with [`Error::Interrupted`] if the stop flag is set.
    pub(crate) fn check_stop(&self) -> Result<(), Error> {
        match self.stop.load(Ordering::Relaxed) {
            true => Err(Error::Interrupted),
            false => Ok(()),
        }
    }
}

/// A verification in progress. The archive has been listed, and the dependencies of its base
/// backups are known.
pub struct Verification<'a> {
    pub(crate) archive: &'a Archive,
    level: VerificationLevel,
    pub(crate) observed: Observations,
    /// The objects to read, by name. Excludes base backups, which were already read.
    pub(crate) checks: BTreeMap<Arc<str>, ObjectCheck>,
    /// The size of every listed object in bytes, by name.
    pub(crate) listed: BTreeMap<String, u64>,
    /// The listed packs and segments.
    pub(crate) inventory: Inventory,
    /// The segment slices that restore points need, each with the index of its restore point.
    slices: Vec<(usize, TailSlice)>,
    /// The log ranges still to verify, by restore point index. Their digests must be checked,
    /// because a substitute segment from another epoch may hold different records.
    log: BTreeMap<usize, Vec<Part>>,
    /// The names of the base backups whose HashKV was verified.
    pub(crate) hash_verified: BTreeSet<String>,
    /// Whether only selected restore points are verified.
    is_partial: bool,
    /// All base backups, including those that are not verified.
    bases: Vec<BaseEntry>,
}

impl<'a> Verification<'a> {
    /// Lists the archive and reads its base backups.
    ///
    /// # Errors
    /// [`Error::Store`] if the archive cannot be listed. Also fails on formats of a later release.
    pub fn begin(archive: &'a Archive, request: &VerifyRequest) -> Result<Self, Error> {
        let folders: &[_] = if request.only.is_none() { &FOLDERS } else { &POINT_FOLDERS };
        let listed = list_sizes(archive.store(), folders)?;
        let (level, observed, readings) = (request.level, Observations::default(), BTreeMap::new());
        if request.only.is_none() && level > VerificationLevel::Listed {
            archive.store().read_ahead(listed.keys().map(String::as_str));
        }
        let listing = archive.list()?;
        // The gaps in the change log are told from concurrent flushes by a second listing.
        archive.store().list_ahead(&[names::TIMELINES, names::PRUNE, names::VERIFIED]);
        let inventory =
            archive.inventory(listing.bases.iter().map(|base| base.header.facts.timeline))?;
        let mut this = Self {
            archive,
            level,
            observed,
            checks: readings,
            listed,
            inventory,
            slices: Vec::new(),
            log: BTreeMap::new(),
            hash_verified: BTreeSet::new(),
            is_partial: request.only.is_some(),
            bases: listing.bases.clone(),
        };
        let wanted = |name: &str| {
            request.only.as_ref().is_none_or(|only| only.iter().any(|wanted| wanted == name))
        };
        for error in listing.unreadable {
            this.add_unreadable_base(error, &wanted)?;
        }
        for entry in listing.bases.into_iter().filter(|entry| wanted(&entry.name)) {
            match read_base(archive, &entry) {
                Ok(base) => this.add_base(entry, &base),
                Err(error) => this.add_corrupt_base(entry, error)?,
            }
        }
        // Segments with erased records are no longer part of the log.
        let erased = this.unwrap_marks(marks::erased_objects(archive))?;
        this.observed.marked = this.unwrap_marks(marks::marked_objects(archive))?;
        this.require_keys();
        this.check_names_and_records(request.now)?;
        match &request.only {
            None => this.require_all(&erased),
            Some(only) => this.require_log(|segment| only.contains(&segment.name)),
        }
        this.check_required()?;
        while this.apply_substitutes() {
            this.check_required()?;
        }
        if request.only.is_none() {
            this.classify_unreferenced(&erased, request.now)?;
        }
        Ok(this)
    }

    /// Unwraps the object names read from deletion marks. An unreadable mark becomes a finding and
    /// yields no names, because the erased objects are then unknown.
    fn unwrap_marks(
        &mut self,
        marked: Result<BTreeSet<String>, Error>,
    ) -> Result<BTreeSet<String>, Error> {
        match marked {
            Err(
                error @ (Error::Json { .. }
                | Error::UnsupportedVersion { .. }
                | Error::UnsupportedFeature { .. }),
            ) => {
                let object = error.object().unwrap_or_default();
                let at = object.rfind(names::PRUNE).unwrap_or_default();
                let reason = format!(
                    "{error}. The change log cannot be restored while this file is unreadable. \
                     The file is a deletion mark: it lists pruned or erased objects. If you \
                     erased keys with `rekindle archive forget`, erase them again. Then delete the file"
                );
                let name = object.get(at..).unwrap_or_default().into();
                self.observed.objects.insert(name, ObjectState::Lost(reason));
                Ok(BTreeSet::new())
            }
            marked => marked,
        }
    }

    /// Reports gaps in the log after the last base backup, which make the later revisions
    /// unrestorable.
    fn report_tail_gaps(&mut self) {
        for timeline in self.inventory.timelines() {
            let bases = self.observed.points.iter().map(|point| &point.entry.header.facts);
            let own = bases.filter(|facts| facts.timeline == timeline);
            let Some(mut last) = own.map(|facts| facts.last).max() else { continue };
            let going = &self.observed.marked;
            let living = self.inventory.log(timeline).iter().filter(|it| !going.contains(&it.name));
            let living: Vec<_> = living.cloned().collect();
            // A heartbeat shows how far the log had reached.
            let beat = living.iter().filter(|it| it.is_empty()).map(|it| (it.first, it.last)).max();
            // A listing may include only the later of two concurrent flushes, so consider only
            // segments that the earlier listing also had.
            let settled = living.iter().filter(|it| self.listed.contains_key(&it.name));
            let settled = settled.map(|it| it.first).max();
            for (first, end) in
                contiguous_ranges(&living).chain(beat).filter(|it| Some(it.0) <= settled)
            {
                if let Some(missing) = last.later(1).filter(|missing| first > *missing) {
                    let gap = (missing, Revision::new(first.get() - 1).unwrap_or(missing));
                    let name: Arc<str> = names::log(timeline).into();
                    let reason = "no segment contains these revisions. The revisions from this gap to \
                         the next base backup cannot be restored";
                    self.observed.revisions.insert(Arc::clone(&name), gap);
                    self.observed.objects.insert(name, ObjectState::Lost(reason.to_owned()));
                }
                last = last.max(end);
            }
        }
    }

    /// Registers every key file for verification, even if others hold the same secret key, because
    /// a recipient may be able to decrypt only one of them.
    fn require_keys(&mut self) {
        let is_key = |name: &str| matches!(names::parse_key(name), Some(KeyName::Secret(..)));
        let keys = self.listed.iter().filter(|(name, _)| is_key(name));
        let keys: Vec<_> = keys.map(|(name, bytes)| (name.clone(), *bytes)).collect();
        for (name, bytes) in keys {
            self.require(name, || ObjectCheck::new(ExpectedKind::Key, bytes));
        }
    }

    /// Registers for verification the objects that no base backup refers to: the log, member hashes
    /// and host files.
    fn require_all(&mut self, erased: &BTreeSet<String>) {
        // Skip heartbeats: only the last one matters, and the others may be deleted at any time.
        self.require_log(|segment| !segment.is_empty() && !erased.contains(&segment.name));
        let what = |name: &str| match names::parse_witness(name) {
            Some(_) => Some(ExpectedKind::Witness),
            None => names::parse_files(name).map(|_| ExpectedKind::Files),
        };
        let rest = self.listed.iter().filter_map(|(name, bytes)| Some((name, *bytes, what(name)?)));
        let rest: Vec<_> = rest.map(|(name, bytes, what)| (name.clone(), bytes, what)).collect();
        for (name, bytes, what) in rest {
            self.require(name, || ObjectCheck::new(what, bytes));
        }
    }

    fn require_log(&mut self, predicate: impl Fn(&SegmentEntry) -> bool) {
        let log: Vec<_> =
            self.inventory.segments().filter(|segment| predicate(segment)).cloned().collect();
        log.iter().for_each(|segment| _ = self.require_segment(segment));
    }

    /// Makes restore points depend on substitutes for corrupt segments. Returns whether any
    /// substitute was found.
    fn apply_substitutes(&mut self) -> bool {
        let is_bad =
            |name: &str| matches!(self.observed.objects.get(name), Some(ObjectState::Lost(_)));
        let (mut pieces, mut instead) = (Vec::new(), Vec::new());
        for (point, piece) in std::mem::take(&mut self.slices) {
            let timeline = names::timeline_of(&piece.name).filter(|_| is_bad(&piece.name));
            let log = timeline.map(|timeline| self.inventory.log(timeline)).unwrap_or_default();
            let others = find_substitutes(
                log.iter().filter(|it| !is_bad(&it.name)),
                &piece.name,
                (piece.from, piece.to),
                EpochScope::AnyEpoch,
            );
            match others {
                Some(others) => instead.extend(
                    others.iter().map(|it| (point, it.segment.clone(), TailSlice::from(it))),
                ),
                None => pieces.push((point, piece)),
            }
        }
        self.slices = pieces;
        let changed: BTreeSet<_> = instead.iter().map(|(point, ..)| *point).collect();
        for (point, segment, piece) in instead {
            self.require_segment(&segment);
            self.slices.push((point, piece));
        }
        for place in &changed {
            let matching = self.slices.iter().filter(|(point, _)| point == place);
            let log: BTreeSet<Arc<str>> =
                matching.map(|(_, piece)| piece.name.as_str().into()).collect();
            if let Some(point) = self.observed.points.get_mut(*place) {
                point.needs.retain(|name| names::parse_segment(name).is_none());
                point.needs.extend(log);
            }
        }
        !changed.is_empty()
    }

    /// The approximate final value of [`VerifyProgress::done`], excluding the checks of member
    /// hashes.
    pub fn bytes(&self) -> u64 {
        let logical = |point: &PointState| point.entry.header.facts.logical_bytes;
        match self.level {
            VerificationLevel::Listed => 0,
            VerificationLevel::Read => self.checks.values().map(|reading| reading.bytes).sum(),
            VerificationLevel::HashVerified => self.observed.points.iter().map(logical).sum(),
        }
    }

    /// Reads the objects that the verification level requires, and returns the verdict.
    ///
    /// # Errors
    /// [`Error::Interrupted`]; a local failure, such as a missing key. Also fails on formats of a later
    /// release.
    pub fn run(mut self, progress: VerifyProgress<'_>) -> Result<Verdict, Error> {
        let mut verdict = self.find_losses(progress)?;
        if !self.is_partial {
            // A range that a base backup needs has been reported with that backup.
            let is_new = |log: &Finding| {
                !verdict
                    .findings
                    .iter()
                    .any(|it| it.kind == log.kind && it.revisions == log.revisions)
            };
            let deleted =
                Vec::from_iter(self.archive.find_deleted_log()?.into_iter().filter(is_new));
            verdict.findings.extend(deleted);
            verdict.sort();
        }
        if self.level >= VerificationLevel::Read {
            verdict.findings.extend(self.find_forks(progress)?);
            verdict.sort();
            consistency::compare(self.archive, &self.bases, &mut verdict, progress)?;
        }
        if self.level == VerificationLevel::HashVerified {
            witness::compare(self.archive, &mut verdict, progress)?;
        }
        Ok(verdict)
    }

    /// Takes all other objects and base backups for verified, if the listing shows no problem.
    pub(crate) fn read_only_these(&mut self, suspects: &BTreeSet<String>) {
        for (name, check) in &mut self.checks {
            check.is_verified |= !suspects.contains(&**name);
        }
        for (place, point) in self.observed.points.iter().enumerate() {
            if self.is_intact(place) && !suspects.contains(&point.entry.name) {
                self.hash_verified.insert(point.entry.name.clone());
            }
        }
    }

    /// Finds the missing, corrupt and unavailable objects. Does not compare intact objects with each
    /// other.
    pub(crate) fn find_losses(&mut self, progress: VerifyProgress<'_>) -> Result<Verdict, Error> {
        while self.level >= VerificationLevel::Read {
            match self.level {
                VerificationLevel::HashVerified => self.verify_hashes(progress)?,
                _ => self.compare_log(progress)?,
            }
            self.read(progress, |_| true)?;
            // Substitutes for corrupt segments are verified in another round.
            if !self.apply_substitutes() {
                break;
            }
            self.check_required()?;
        }
        // The remaining steps ask what has changed since the beginning.
        self.archive.store().drop_listings();
        self.archive.store().list_ahead(&[names::TIMELINES, names::PRUNE]);
        self.ignore_pruned()?;
        if !self.is_partial {
            self.report_tail_gaps();
        }
        let mut verdict = derive_verdict(self.level, &self.observed);
        verdict.whole_archive_level = (!self.is_partial).then_some(self.level);
        let missed = if self.is_partial { Vec::new() } else { self.archive.find_lost_bases()? };
        verdict.findings.extend(missed.into_iter().map(|(object, at)| Finding {
            kind: FindingKind::Lost,
            reason: format!(
                "this base backup is missing. It existed at {}, and no prune deleted it",
                format_time(at)
            ),
            revisions: None,
            affected_bases: vec![object.clone()],
            object,
            is_gap: false,
        }));
        verdict.sort();
        Ok(verdict)
    }

    /// Ignores objects that were pruned during the verification: restore points that are no longer
    /// listed, and objects that no remaining point needs.
    fn ignore_pruned(&mut self) -> Result<(), Error> {
        let is_bad = |state: &ObjectState| matches!(state, ObjectState::Lost(_));
        let Observations { points, objects, unreadable_bases: headless, .. } = &mut self.observed;
        let has_trouble = points.iter().any(|point| point.problem.is_some());
        if self.is_partial || !has_trouble && !objects.values().any(is_bad) {
            return Ok(());
        }
        let folders = [&FOLDERS[..], &[names::PRUNE]].concat();
        let existing: BTreeSet<_> =
            list_sizes(self.archive.store(), &folders)?.into_keys().collect();
        if !points.iter().any(|point| existing.contains(&point.entry.name)) {
            // A prune always keeps the newest backup, so this is not the result of one.
            return Ok(());
        }
        points.retain(|point| existing.contains(&point.entry.name));
        headless.retain(|name| existing.contains(&**name));
        let needed: BTreeSet<_> = points.iter().flat_map(|point| &point.needs).collect();
        // A prune never deletes keys or timeline files.
        let stays = |name: &str| {
            name.starts_with(names::KEYS)
                || names::timeline_of(name)
                    .is_some_and(|timeline| name == names::timeline(timeline))
        };
        objects.retain(|name, state| {
            // A pack matters only to the base backups that need it.
            let exists = existing.contains(&**name) && !name.ends_with(".pack");
            !is_bad(state) || exists || needed.contains(name) || stays(name)
        });
        Ok(())
    }

    /// Finds intact segments that have different records for the same revisions.
    fn find_forks(&self, progress: VerifyProgress<'_>) -> Result<Vec<Finding>, Error> {
        let mut logs: BTreeMap<TimelineId, Vec<SegmentEntry>> = BTreeMap::new();
        for (name, reading) in &self.checks {
            let is_good = self.observed.objects.get(name) == Some(&ObjectState::Intact);
            if let Some(timeline) = names::timeline_of(name)
                && let Some(segment) = SegmentEntry::from_name(name, reading.bytes)
                && is_good
            {
                logs.entry(timeline).or_default().push(segment);
            }
        }
        let mut findings = Vec::new();
        for log in logs.values() {
            let forks = forks::find(self.archive, log.iter().collect(), || progress.check_stop())?;
            findings.extend(forks.into_iter().map(|fork| {
                let [object, other] = fork.objects;
                Finding {
                    kind: FindingKind::Forked,
                    object,
                    reason: format!("{other} has different data for the same revisions"),
                    revisions: Some((fork.revision, fork.revision)),
                    affected_bases: Vec::new(),
                    is_gap: false,
                }
            }));
        }
        Ok(findings)
    }

    /// Reads only the objects of a base backup that failed to restore. The verdict shows which
    /// other backups share its corruption or lack objects in the listing.
    pub fn run_for_base(
        mut self,
        base: &BaseEntry,
        progress: VerifyProgress<'_>,
    ) -> Result<Verdict, Error> {
        loop {
            let of_base = self.observed.points.iter().find(|point| point.entry == *base);
            let needs: BTreeSet<_> = of_base.into_iter().flat_map(|it| it.needs.clone()).collect();
            self.read(progress, |name| needs.contains(name))?;
            if !self.apply_substitutes() {
                return Ok(derive_verdict(VerificationLevel::Listed, &self.observed));
            }
            self.check_required()?;
        }
    }

    /// Reads and verifies the `wanted` objects that exist and have not been verified yet.
    fn read(
        &mut self,
        progress: VerifyProgress<'_>,
        wanted: impl Fn(&Arc<str>) -> bool,
    ) -> Result<(), Error> {
        let unread = self.checks.iter().filter(|(name, reading)| {
            let state = self.observed.objects.get(*name);
            !reading.is_verified && state == Some(&ObjectState::Intact) && wanted(name)
        });
        let unread: Vec<_> = unread.collect();
        let outcomes = reading::read_all(self.archive, &unread, progress, &|_, _| Ok(()))?;
        for (name, outcome) in outcomes {
            self.checks.entry(Arc::clone(&name)).and_modify(|reading| reading.is_verified = true);
            self.observed.objects.insert(name, object_state(outcome)?);
        }
        Ok(())
    }

    /// Verifies the HashKV of each restore point that has no known problem, once per point.
    fn verify_hashes(&mut self, progress: VerifyProgress<'_>) -> Result<(), Error> {
        for place in 0..self.observed.points.len() {
            let entry = &self.observed.points[place].entry;
            if self.is_intact(place) && !self.hash_verified.contains(&entry.name) {
                let proven = proof::verify_hash(self.archive, entry, progress)?;
                if self.record_result(place, proven) {
                    self.hash_verified.insert(self.observed.points[place].entry.name.clone());
                    for name in &self.observed.points[place].needs {
                        self.checks
                            .entry(Arc::clone(name))
                            .and_modify(ObjectCheck::mark_records_read);
                    }
                }
            }
        }
        Ok(())
    }

    /// Verifies the log digests of each restore point that has no known problem. Ranges that
    /// several points share are verified once.
    fn compare_log(&mut self, progress: VerifyProgress<'_>) -> Result<(), Error> {
        for place in 0..self.observed.points.len() {
            if !self.is_intact(place) {
                continue;
            }
            let Some(log) = self.log.get(&place).filter(|log| !log.is_empty()) else { continue };
            let entry = &self.observed.points[place].entry;
            let proven = proof::compare_log(self.archive, entry, log.clone(), progress)?;
            if self.record_result(place, proven) {
                let compared = self.log.remove(&place).unwrap_or_default();
                let is_new = |part: &Part| !compared.contains(part);
                self.log.values_mut().for_each(|log| log.retain(is_new));
                for (_, piece) in self.slices.iter().filter(|(point, _)| *point == place) {
                    let reading = self.checks.get_mut(piece.name.as_str());
                    if let Some(reading) = reading.filter(|reading| !reading.is_verified) {
                        reading.mark_records_read();
                        let done = if reading.is_verified { reading.bytes } else { 0 };
                        progress.add(usize::try_from(done).unwrap_or_default());
                    }
                }
            }
        }
        Ok(())
    }

    fn is_intact(&self, place: usize) -> bool {
        let Observations { points, objects, .. } = &self.observed;
        let good = |name: &str| objects.get(name).is_none_or(|seen| *seen == ObjectState::Intact);
        points.get(place).is_some_and(|point| {
            let needs = point.needs.iter().all(|name| good(name));
            point.problem.is_none() && needs && good(&point.entry.name)
        })
    }

    /// Records the result of checking a restore point's records. Returns whether the point passed.
    fn record_result(&mut self, place: usize, proven: RecordCheckResult) -> bool {
        for (name, reason) in proven.corrupt_segments {
            self.observed.objects.insert(name.into(), ObjectState::Lost(reason));
        }
        let Some(point) = self.observed.points.get_mut(place) else { return false };
        point.problem = proven.problem;
        point.problem.is_none()
    }

    /// Describes how to read and verify an object. `None` if the object is unknown.
    pub(crate) fn check_for(&self, name: &Arc<str>) -> Option<ObjectCheck> {
        let base = || {
            let mut entries = self.observed.points.iter().map(|point| &point.entry);
            entries.find(|entry| *entry.name == **name)
        };
        let reading = self.checks.get(name).cloned();
        reading.or_else(|| Some(ObjectCheck::new(ExpectedKind::Base, base()?.bytes)))
    }

    /// If `object` is a name's file, the base backup that it names here, unless `other` has it.
    pub(crate) fn missing_named_base(&self, object: &str, other: &Self) -> Option<&str> {
        let point = self.archive.named_point(names::parse_point_name(object)?).ok()??;
        let base = point.find(&self.bases).filter(|_| point.find(&other.bases).is_none());
        base.map(|base| &*base.name)
    }

    /// The names of the segments that overlap a range of revisions.
    pub(crate) fn overlapping_segments(&self, first: Revision, last: Revision) -> Vec<Arc<str>> {
        let has_any = |name: &&Arc<str>| {
            let revisions = self.observed.revisions.get(*name);
            revisions.is_some_and(|(from, to)| *from <= last && *to >= first)
        };
        let segments =
            self.checks.iter().filter(|(_, it)| matches!(it.kind, ExpectedKind::Segment));
        segments.map(|(name, _)| name).filter(has_any).cloned().collect()
    }

    /// The names of the objects that `bases` need and the archive `other` has lost. `other` cannot
    /// read `bases`, so its own verification did not know their dependencies.
    pub(crate) fn lost_in(
        &self,
        other: &Verification<'_>,
        bases: &[&PointState],
        level: VerificationLevel,
        progress: VerifyProgress<'_>,
    ) -> Result<Vec<Arc<str>>, Error> {
        // These objects were already verified with the readable base backups.
        let known: BTreeSet<_> =
            other.observed.points.iter().flat_map(|point| &point.needs).collect();
        let timeline =
            |base: &&PointState| names::timeline(base.entry.header.facts.timeline).into();
        let needs = bases.iter().flat_map(|base| &base.needs).cloned();
        let needs: BTreeSet<Arc<str>> = needs.chain(bases.iter().map(timeline)).collect();
        let unseen = needs.iter().filter(|name| !known.contains(name));
        let unseen = unseen.filter_map(|name| Some((name, self.checks.get(name)?)));
        let is_listed = |(name, reading): &(&Arc<str>, &ObjectCheck)| {
            let bytes = other.listed.get(&***name);
            bytes.is_some_and(|it| {
                matches!(reading.kind, ExpectedKind::Timeline) || *it == reading.bytes
            })
        };
        let (listed, lost): (Vec<_>, Vec<_>) = unseen.partition(is_listed);
        let mut lost: Vec<_> = lost.into_iter().map(|(name, _)| Arc::clone(name)).collect();
        if level >= VerificationLevel::Read {
            let outcomes = reading::read_all(other.archive, &listed, progress, &|_, _| Ok(()))?;
            for (name, outcome) in outcomes {
                if matches!(object_state(outcome)?, ObjectState::Lost(_)) {
                    lost.push(name);
                }
            }
        }
        Ok(lost)
    }
}

/// Converts the result of reading an object into its state. An object whose encryption key is lost
/// counts as lost. Errors that say nothing about the object's integrity are returned, such as a
/// later format or a private key that was not given.
pub(crate) fn object_state(seen: Result<(), Error>) -> Result<ObjectState, Error> {
    let Err(error) = seen else { return Ok(ObjectState::Intact) };
    Ok(match error {
        Error::Store(fault) => match fault.kind {
            StoreErrorKind::NotFound => ObjectState::Lost("the object is missing".to_owned()),
            StoreErrorKind::TooLarge => ObjectState::Lost(fault.cause),
            _ => ObjectState::Unavailable(fault.cause),
        },
        Error::Corrupt { ref fault, .. } if fault.is_too_new() => return Err(error),
        Error::Corrupt { fault, .. } => ObjectState::Lost(fault.to_string()),
        Error::Json { fault, .. } => ObjectState::Lost(fault),
        Error::InvalidKeyFile { fault, .. } => ObjectState::Lost(format!(
            "{fault}; recipients that depend on this key file cannot decrypt the archive"
        )),
        Error::KeyUnavailable { ref why, .. } if why.is_lost() => {
            ObjectState::Lost(error.to_string())
        }
        Error::Misplaced { got, .. } => ObjectState::Lost(format!("the object belongs to {got}")),
        Error::Missing { .. }
        | Error::LogMissing { .. }
        | Error::LogMismatch { .. }
        | Error::InvalidSnapshot(_)
        | Error::NotEncrypted { .. }
        | Error::Unsigned { .. }
        | Error::WrongSignature { .. } => ObjectState::Lost(error.to_string()),
        _ => return Err(error),
    })
}
