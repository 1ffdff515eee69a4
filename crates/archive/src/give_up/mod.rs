//! Gives up the lost restore points of an archive, so that it passes verification again.
//!
//! Invariants:
//!
//! - Only a fresh verification decides what is lost, and the execution checks it a second time.
//! - Nothing is deleted while an object cannot be read, or if no base backup is intact.
//! - A revision that was restorable stays restorable.
//! - No pack and no object version is deleted, and no deletion mark is written. An undelete
//!   therefore recovers the same objects afterwards.
//! - An interrupted execution leaves a loss that the next plan finds.

mod planner;
mod prefix;
mod slices;

use crate::catalog::{Archive, marks};
use crate::error::Error;
use crate::format::header::Moment;
use crate::names;
use crate::plan::cover::{LogRange, SegmentEntry};
use crate::plan::verdict::Finding;
use crate::verify::VerifyProgress;
use prefix::IntactPrefix;
use rekindle_etcd::Revision;
use std::collections::BTreeSet;

/// Why an object is given up. Objects are deleted in the order of these kinds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LostKind {
    /// A base backup that is corrupt, or needs a missing or corrupt object.
    Base,
    /// A verified base backup that no longer exists. Only its verification result is deleted.
    MissingBase,
    /// A name that is corrupt, or refers to a lost base backup.
    Name,
    /// An intact segment after a gap in the change log, which no base backup follows.
    StrandedSegment,
    /// A corrupt segment.
    Segment,
    /// A corrupt member hash.
    MemberHash,
    /// A corrupt backup of host files.
    HostFiles,
    /// A corrupt history marker.
    HistoryMarker,
}

/// An object that is given up.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LostObject {
    /// Why the object is given up.
    pub kind: LostKind,
    /// The object name, relative to the archive.
    pub name: String,
}

/// The reason why nothing may be given up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The storage did not return an object, which may be intact.
    Unreadable(Finding),
    /// A deletion mark is corrupt, so the usable segments are unknown.
    CorruptMark(Finding),
    /// No base backup is intact.
    NothingIntact,
    /// Continuous backup on this host is still extending a change log that cannot be restored.
    ActiveWriter(String),
    /// More was lost since the plan was made.
    Outdated,
}

/// What giving up the lost restore points will change.
#[derive(Clone, Debug, Default)]
pub struct GiveUpPlan {
    /// The reason why the plan cannot be executed, if any.
    pub obstacle: Option<Obstacle>,
    /// The objects that are given up.
    pub objects: Vec<LostObject>,
    /// The revisions that their timeline had, and cannot restore.
    pub revisions: Vec<LogRange>,
    /// The missing and corrupt objects that stay, because intact restore points use them.
    pub left: Vec<Finding>,
    /// The number of intact base backups.
    pub intact_bases: usize,
    /// The revision of the newest restore point that remains.
    pub newest: Option<Revision>,
    prefixes: Vec<IntactPrefix>,
    /// The intact ranges of large corrupt segments, which become segments of their own.
    slices: Vec<SegmentEntry>,
    /// The segments that are marked for deletion, but that the newest restore point of a timeline
    /// needs once its lost base backups are gone.
    needed_again: BTreeSet<String>,
    /// The names of the missing and corrupt objects.
    lacking: BTreeSet<String>,
    /// The needed revisions that no intact segment has.
    holes: Vec<LogRange>,
    /// The objects and base backups that failed verification.
    suspects: BTreeSet<String>,
}

/// Verifies the whole archive by HashKV, and plans to give up what is lost. Changes nothing.
///
/// # Errors
/// [`Error::KeyUnavailable`] if an object cannot be decrypted; the errors of a verification.
pub fn plan_give_up(
    archive: &Archive,
    now: Moment,
    progress: VerifyProgress<'_>,
) -> Result<GiveUpPlan, Error> {
    planner::plan(archive, None, now, progress)
}

impl GiveUpPlan {
    /// The revisions of the base backups that will be written from the intact start of lost ones.
    pub fn new_bases(&self) -> Vec<Revision> {
        self.prefixes.iter().map(|prefix| prefix.entry.revision()).collect()
    }

    /// Whether the execution stores the intact part of a lost object, which may need a signing key.
    pub fn writes_objects(&self) -> bool {
        !self.prefixes.is_empty() || !self.slices.is_empty()
    }

    /// Whether an intact object with this name, from a copy or an old version, would restore lost
    /// data.
    pub fn lacks(&self, name: &str) -> bool {
        let fills = |hole: &LogRange| {
            names::timeline_of(name) == Some(hole.timeline)
                && names::parse_segment(name).is_some_and(|segment| {
                    segment.first.max(hole.first) <= segment.last.min(hole.last)
                })
        };
        self.lacking.contains(name) || self.holes.iter().any(fills)
    }

    /// The number of objects in `copy` that this archive [lacks](Self::lacks). None is read.
    pub fn count_in(&self, copy: &Archive) -> Result<usize, Error> {
        let listed = crate::verify::list_sizes(copy.store(), &crate::verify::FOLDERS)?;
        Ok(listed.keys().filter(|name| self.lacks(name)).count())
    }

    /// Checks the lost objects again, and gives up those that are still lost. Returns the plan for
    /// these objects. If that plan has an obstacle, nothing was changed.
    ///
    /// # Errors
    /// [`Error::Store`], also if a deletion is refused; [`Error::NoSigningKey`]; the errors of [`plan_give_up`].
    pub fn execute(
        self,
        archive: &Archive,
        now: Moment,
        progress: VerifyProgress<'_>,
    ) -> Result<Self, Error> {
        if self.obstacle.is_some() || self.objects.is_empty() && self.needed_again.is_empty() {
            return Ok(self);
        }
        let mut current = planner::plan(archive, Some(&self.suspects), now, progress)?;
        let confirmed: BTreeSet<_> = self.objects.iter().map(|object| &object.name).collect();
        if current.objects.iter().any(|object| !confirmed.contains(&object.name)) {
            current.obstacle.get_or_insert(Obstacle::Outdated);
        }
        if current.obstacle.is_none() {
            current.apply(archive, now, progress)?;
        }
        Ok(current)
    }

    fn apply(
        &self,
        archive: &Archive,
        now: Moment,
        progress: VerifyProgress<'_>,
    ) -> Result<(), Error> {
        self.slices.iter().try_for_each(|slice| slices::publish(archive, slice))?;
        self.prefixes.iter().try_for_each(|prefix| prefix.publish(archive))?;
        marks::remove_void_marks(archive, &self.needed_again, now)?;
        let names_of = |kind| {
            let objects = self.objects.iter().filter(move |object| object.kind == kind);
            objects.map(|object| object.name.clone())
        };
        // As in a prune, the results go first, so that no agent reports these deletions as a loss.
        archive.remove_verified(&names_of(LostKind::Base).collect())?;
        for object in self.objects.iter().filter(|object| object.kind != LostKind::MissingBase) {
            progress.check_stop()?;
            archive.store().remove(&object.name)?;
        }
        let gone = names_of(LostKind::Base).chain(names_of(LostKind::MissingBase));
        archive.remove_verified(&gone.collect()).map(drop)
    }
}
