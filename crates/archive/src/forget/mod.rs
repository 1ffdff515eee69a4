//! Erases records on request, such as rotated secrets or personal data.
//!
//! Packs are rewritten with those records emptied, so that no record changes its index. A base
//! backup's range of the log is rewritten as packs if it contains such a record. Base backups that
//! use these parts are rewritten with the records in their dead sets, and the originals are
//! deleted.
//!
//! Segments are rewritten too, for the restore points between and after base backups. No base
//! backup refers to a rewritten segment, because its digest covers the original records. The old
//! packs and segments are marked for deletion. Prune deletes them after the grace period, because a
//! writer may still use them.
//!
//! Several erasures may run concurrently. An erasure deletes a base backup only after it has
//! published a replacement and then seen that the original still exists. If the original is gone,
//! it removes its replacement, because another erasure has replaced the original in an unknown way.
//! One backup therefore always remains, and no erased record reappears. Duplicates may remain, and
//! prune removes them.
//!
//! Invariants: a restore point is never deleted before its replacement exists, an incomplete
//! restore point never appears complete, and a corrupt one never appears valid afterwards.

mod erase;
mod expect;
mod search;

use crate::catalog::inventory::Inventory;
use crate::catalog::{Archive, dependencies, marks};
use crate::error::Error;
use crate::format::TimelineId;
use crate::format::header::Moment;
use crate::names;
use crate::plan::cover::{LogRange, SegmentEntry};
use crate::plan::entry::BaseEntry;
use crate::verify::VerifyProgress;
use erase::{Eraser, RewriteOutcome};
use rekindle_etcd::Revision;
use search::{ErasureImpact, ObjectHits, Search};
use std::collections::{BTreeMap, BTreeSet};

/// Selects the records to erase: the versions of one key, or of all keys with a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySelector {
    /// The key or key prefix. Must not be empty.
    pub key: Vec<u8>,
    /// Whether `key` is a prefix.
    pub is_prefix: bool,
    /// The last revision to erase. `None` erases all versions.
    pub max_revision: Option<Revision>,
}

impl KeySelector {
    /// Whether `key` is selected. An empty key never matches: it belongs to an erased record or to
    /// a revision bump.
    fn matches_key(&self, key: &[u8]) -> bool {
        match self.is_prefix {
            true => !key.is_empty() && key.starts_with(&self.key),
            false => !key.is_empty() && key == self.key,
        }
    }

    /// Whether the record with this key and revision must be erased.
    fn matches_record(&self, key: &[u8], revision: Revision) -> bool {
        self.matches_key(key) && self.max_revision.is_none_or(|to| revision <= to)
    }
}

/// The parameters of an erasure.
#[derive(Clone, Copy)]
pub struct ForgetRequest<'a> {
    /// The records to erase.
    pub selector: &'a KeySelector,
    /// Returns the current time.
    pub now: &'a dyn Fn() -> Moment,
    /// The counter of bytes read, and the stop flag.
    pub progress: VerifyProgress<'a>,
}

/// A restore point that an erasure rewrites.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForgetPoint {
    /// The restore point's base backup.
    pub entry: BaseEntry,
    /// The number of records that the backup loses. Zero if it only shares an object with erased
    /// records.
    pub records: u64,
    /// The number of live keys that a restore of this backup no longer contains.
    pub keys: u64,
}

/// A restore point to rewrite, with the records that it loses.
#[derive(Clone, Debug)]
struct PlannedRewrite {
    point: ForgetPoint,
    losses: ErasureImpact,
}

/// The plan of an erasure.
#[derive(Clone, Debug)]
pub struct ForgetPlan {
    rewrites: Vec<PlannedRewrite>,
    /// The packs and segments to delete: those with records to erase, and corrupt ones that no base
    /// backup needs.
    objects: BTreeMap<String, ObjectHits>,
    /// The segments in `objects` that are rewritten.
    segments: Vec<(TimelineId, SegmentEntry)>,
}

/// The result of an erasure.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForgetSummary {
    /// The number of base backups rewritten.
    pub bases: usize,
    /// The number of packs written.
    pub packs: usize,
    /// The number of segments rewritten.
    pub segments: usize,
    /// The number of old packs and segments marked for deletion after the grace period.
    pub marked: usize,
    /// The total size of the objects marked for deletion, in bytes.
    pub marked_bytes: u64,
    /// The base backups that the store refused to delete, with the store's reason. They still
    /// contain the records to erase.
    pub undeletable: Vec<(String, String)>,
}

/// Searches for the records to erase, without changing the archive.
///
/// # Errors
/// Fails if any restore point cannot be read, because it might contain such records.
pub fn plan_forget(archive: &Archive, request: &ForgetRequest<'_>) -> Result<ForgetPlan, Error> {
    let mut listing = archive.list()?;
    if let Some(unreadable) = listing.unreadable.pop() {
        return Err(unreadable);
    }
    let mut search = Search::new(archive, request, listing.bases)?;
    search.search_objects()?;
    let points = search.points()?;
    let going =
        points.into_iter().map(|(point, losses)| PlannedRewrite { point, losses }).collect();
    let segments = search.segments();
    let objects = search.objects.into_iter().filter(|(_, found)| found.must_delete());
    Ok(ForgetPlan { rewrites: going, objects: objects.collect(), segments })
}

impl ForgetPlan {
    /// The restore points that will be rewritten, oldest first.
    pub fn points(&self) -> impl ExactSizeIterator<Item = &ForgetPoint> {
        self.rewrites.iter().map(|going| &going.point)
    }

    /// The number and total bytes of the packs and segments that contain records to erase.
    pub fn objects(&self) -> (usize, u64) {
        self.count(false)
    }

    /// The timeline and revision range of each segment that will be rewritten.
    pub fn segments(&self) -> impl ExactSizeIterator<Item = LogRange> {
        let range = |(timeline, segment): &(TimelineId, SegmentEntry)| LogRange {
            timeline: *timeline,
            first: segment.first,
            last: segment.last,
        };
        self.segments.iter().map(range)
    }

    /// The number and total bytes of corrupt packs and segments that could not be searched. No
    /// restore point needs them, so they are deleted too.
    pub fn unreadable(&self) -> (usize, u64) {
        self.count(true)
    }

    fn count(&self, unreadable: bool) -> (usize, u64) {
        let found = self.objects.values().filter(|found| found.is_unreadable == unreadable);
        found.fold((0, 0), |(count, bytes), found| (count + 1, bytes + found.bytes))
    }

    /// Whether there is nothing to erase.
    pub fn is_empty(&self) -> bool {
        self.rewrites.is_empty() && self.objects.is_empty()
    }

    /// Executes the plan, then searches again until nothing is found, because new backups may have
    /// been saved in the meantime.
    ///
    /// # Errors
    /// Fails if the archive cannot be read or written. Every restore point then exists either
    /// unchanged or without the records, and the next run resumes the work.
    pub fn execute(
        mut self,
        archive: &Archive,
        request: &ForgetRequest<'_>,
    ) -> Result<ForgetSummary, Error> {
        archive.check_writable()?;
        archive.check_recipients_current()?;
        let mut work = Erasure::new(archive, request);
        while work.has_work_left(&self) {
            work.erase(&self)?;
            self = plan_forget(archive, request)?;
        }
        work.summary.packs = work.eraser.packs_written;
        work.summary.segments = work.eraser.segments_written;
        Ok(work.summary)
    }
}

/// The state of an erasure across its rounds of searching and rewriting.
struct Erasure<'a> {
    archive: &'a Archive,
    request: &'a ForgetRequest<'a>,
    eraser: Eraser<'a>,
    summary: ForgetSummary,
    /// The base backups that the store refused to delete.
    undeletable: BTreeSet<String>,
    /// The packs and segments that the undeletable base backups need.
    needed: BTreeSet<String>,
    /// The names of the segments that were already rewritten.
    rewritten: BTreeSet<String>,
}

impl<'a> Erasure<'a> {
    fn new(archive: &'a Archive, request: &'a ForgetRequest<'a>) -> Self {
        let eraser = Eraser::new(archive, request);
        let (held, needed, renewed) = Default::default();
        Self {
            archive,
            request,
            eraser,
            summary: ForgetSummary::default(),
            undeletable: held,
            needed,
            rewritten: renewed,
        }
    }

    /// Whether the plan has work left, apart from objects that the store refuses to delete.
    fn has_work_left(&self, plan: &ForgetPlan) -> bool {
        plan.points().any(|point| !self.undeletable.contains(&point.entry.name))
            || plan.objects.keys().any(|name| !self.needed.contains(name))
    }

    fn erase(&mut self, plan: &ForgetPlan) -> Result<(), Error> {
        let inventory = Inventory::from_listing(self.archive.store().list(names::TIMELINES)?);
        for PlannedRewrite { point, losses } in &plan.rewrites {
            if !self.undeletable.contains(&point.entry.name) {
                self.replace_base(&point.entry, losses, &inventory)?;
            }
        }
        // Rewrite segments before marking the originals: revisions after the newest base backup are
        // restore points too.
        for (timeline, segment) in &plan.segments {
            // A segment that an undeletable base backup needs is found again in every round.
            if self.rewritten.insert(segment.name.clone()) {
                self.eraser.rewrite_segment(*timeline, segment)?;
            }
        }
        let marked = plan.objects.iter().filter(|(name, _)| !self.needed.contains(*name));
        let (names, bytes): (Vec<_>, Vec<_>) =
            marked.map(|(name, found)| (name.clone(), found.bytes)).unzip();
        self.summary.marked += names.len();
        self.summary.marked_bytes += bytes.iter().sum::<u64>();
        if !names.is_empty() {
            marks::write_mark(self.archive, names, true, (self.request.now)())?;
        }
        Ok(())
    }

    /// Replaces a base backup with a rewritten one.
    fn replace_base(
        &mut self,
        entry: &BaseEntry,
        losses: &ErasureImpact,
        inventory: &Inventory,
    ) -> Result<(), Error> {
        let (old, name) = match self.eraser.rewrite_base(entry, losses, inventory)? {
            // The next round searches for its replacement.
            RewriteOutcome::OriginalMissing => return Ok(()),
            RewriteOutcome::Replaced { old, name } => (old, name),
        };
        let needs = dependencies::required_objects(&old.parts, inventory);
        marks::remove_void_marks(self.archive, &needs, (self.request.now)())?;
        self.archive.move_verified(&entry.name, name)?;
        let held = marks::remove(self.archive, &entry.name)?;
        self.archive.remove_verified(&BTreeSet::from([entry.name.clone()]))?;
        match held {
            None => self.summary.bases += 1,
            Some(refusal) => {
                self.summary.undeletable.push((entry.name.clone(), refusal.cause));
                self.undeletable.insert(entry.name.clone());
                self.needed.extend(needs);
            }
        }
        Ok(())
    }
}
