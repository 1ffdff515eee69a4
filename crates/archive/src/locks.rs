//! Keeps every object that a restore point needs under object lock as long as the restore point
//! itself. The store skips objects whose lock it has already extended in the current step.

use crate::catalog::Archive;
use crate::error::Error;
use crate::format::TimelineId;
use crate::format::base::{Part, PartKind};
use crate::names;
use crate::plan::cover::{SegmentEntry, cover_from, superseded};
use crate::read::read_base;
use crate::store::ListedObject;
use rekindle_etcd::Revision;
use std::collections::BTreeSet;

impl Archive {
    /// Extends the locks of the objects that a new base backup with these parts needs.
    pub(crate) fn lock_base(&self, timeline: TimelineId, parts: &[Part]) -> Result<(), Error> {
        if !self.store().has_object_lock() {
            return Ok(());
        }
        let mut needed = self.objects_of_parts(parts)?;
        needed.insert(names::timeline(timeline));
        needed.extend(self.store().list(names::HISTORY_RECORDS)?.into_iter().map(|it| it.name));
        self.lock_with_keys(needed)
    }

    /// Extends the locks for the segments among the objects that a base backup wrote. Their
    /// revisions are restore points that need the preceding base backup.
    pub(crate) fn lock_new_segments(
        &self,
        timeline: TimelineId,
        written: &[String],
    ) -> Result<(), Error> {
        let segments = written.iter().filter_map(|name| names::parse_segment(name));
        match segments.map(|segment| segment.first).min() {
            Some(first) if self.store().has_object_lock() => {
                self.lock_log(timeline, first).map(drop)
            }
            _ => Ok(()),
        }
    }

    /// Extends the locks of the objects that the restore points from revision `first` to the end of
    /// the log need: their base backups, the parts of those, and the log in between. Returns false
    /// if the timeline has no base backup yet.
    pub(crate) fn lock_log(&self, timeline: TimelineId, first: Revision) -> Result<bool, Error> {
        let listed = self.store().list(&names::bases(timeline))?;
        let bases = self.read_base_headers(listed)?;
        let bases = match bases.unreadable.into_iter().find(|it| matches!(it, Error::Store(_))) {
            Some(error) => return Err(error),
            None => bases.bases,
        };
        let start = bases.iter().rposition(|base| base.header.facts.last < first);
        let bases = bases.get(start.unwrap_or_default()..).unwrap_or_default();
        let Some(oldest) = bases.first() else { return Ok(false) };
        let inventory = self.inventory(std::iter::once(timeline))?;
        let (log, after) = (inventory.log(timeline), oldest.header.facts.last);
        let mut needed = segment_names(log, |segment| segment.last > after);
        let tail = after.later(1).map(|next| cover_from(log, next)).unwrap_or_default();
        needed.extend(tail.iter().map(|slice| slice.segment.name.clone()));
        needed.extend(bases.iter().map(|base| base.name.clone()));
        let mut parts = Vec::new();
        for base in bases {
            match self.can_decrypt().then(|| read_base(self, base)) {
                Some(Ok(base)) => parts.extend(base.parts),
                // The list of parts is encrypted, so any pack or segment may be among them.
                _ => {
                    needed.extend(self.all_data(timeline)?);
                    break;
                }
            }
        }
        needed.extend(self.objects_of_parts(&parts)?);
        needed.insert(names::timeline(timeline));
        let claims = self.store().list(&names::claims(timeline))?.into_iter();
        let claims = claims.map(|ListedObject { name, .. }| name);
        needed.extend(claims.filter(|name| names::parse_claim(name).is_some()).max());
        self.lock_with_keys(needed)?;
        Ok(true)
    }

    /// The packs, segments and timeline files that these parts of base backups need.
    fn objects_of_parts(&self, parts: &[Part]) -> Result<BTreeSet<String>, Error> {
        let inventory = self.inventory(parts.iter().map(|part| part.timeline))?;
        let mut needed = BTreeSet::new();
        for part in parts {
            needed.insert(names::timeline(part.timeline));
            match part.kind {
                PartKind::Pack { id, .. } => _ = needed.insert(names::pack(part.timeline, id)),
                PartKind::Log { .. } => {
                    let overlapping: Vec<_> = inventory.overlapping(part).cloned().collect();
                    needed.extend(segment_names(&overlapping, |_| true));
                    let read = inventory.cover(part).unwrap_or_default();
                    needed.extend(read.iter().map(|slice| slice.segment.name.clone()));
                }
            }
        }
        Ok(needed)
    }

    /// The packs, segments and timeline files of a timeline and its ancestors. The first base
    /// backup of a timeline may share parts with the last one of its parent.
    fn all_data(&self, timeline: TimelineId) -> Result<BTreeSet<String>, Error> {
        let (mut lineage, mut next) = (BTreeSet::new(), Some(timeline));
        while let Some(timeline) = next.filter(|timeline| lineage.insert(*timeline)) {
            next = self.parent_of(timeline)?.map(|(parent, _)| parent);
        }
        let inventory = self.inventory(lineage.iter().copied())?;
        let mut data: BTreeSet<_> = inventory.packs.keys().cloned().collect();
        for timeline in lineage {
            data.insert(names::timeline(timeline));
            data.extend(segment_names(inventory.log(timeline), |_| true));
        }
        Ok(data)
    }
}

/// The names of the selected segments, except heartbeats and the inputs of merged segments.
fn segment_names(
    log: &[SegmentEntry],
    is_selected: impl Fn(&SegmentEntry) -> bool,
) -> BTreeSet<String> {
    let merged: BTreeSet<_> = superseded(log).into_iter().map(|(input, _)| &input.name).collect();
    let is_needed = |it: &&SegmentEntry| !it.is_empty() && !merged.contains(&it.name);
    log.iter().filter(is_needed).filter(|it| is_selected(it)).map(|it| it.name.clone()).collect()
}
