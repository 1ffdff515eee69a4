//! Indexes the listed packs and segments of an archive by their names.

use crate::error::Error;
use crate::format::TimelineId;
use crate::format::base::Part;
use crate::names;
use crate::plan::cover::{SegmentEntry, SegmentSlice, cover_earliest, superseded, superseding};
use crate::store::ListedObject;
use rekindle_etcd::Revision;
use std::collections::{BTreeMap, BTreeSet};

/// A listing of packs and segments.
#[derive(Clone, Debug, Default)]
pub(crate) struct Inventory {
    /// The size of each pack in bytes, by object name.
    pub packs: BTreeMap<String, u64>,
    logs: BTreeMap<TimelineId, Vec<SegmentEntry>>,
}

impl Inventory {
    /// Collects the packs and segments among listed objects.
    pub(crate) fn from_listing(listed: impl IntoIterator<Item = ListedObject>) -> Self {
        let mut inventory = Self::default();
        for ListedObject { name, bytes } in listed {
            if let Some(segment) = SegmentEntry::from_name(&name, bytes)
                && let Some(timeline) = names::timeline_of(&name)
            {
                inventory.logs.entry(timeline).or_default().push(segment);
            } else if name.ends_with(".pack") {
                inventory.packs.insert(name, bytes);
            }
        }
        inventory
    }

    /// The segments that overlap the revisions of a log range in a base backup.
    pub(crate) fn overlapping(&self, part: &Part) -> impl Iterator<Item = &SegmentEntry> {
        let (first, last) = (part.first.revision, part.last.revision);
        let log = self.log(part.timeline).iter().filter(|it| !it.is_empty());
        log.filter(move |it| it.first <= last && it.last >= first)
    }

    /// The segments of a timeline.
    pub(crate) fn log(&self, timeline: TimelineId) -> &[SegmentEntry] {
        self.logs.get(&timeline).map_or(&[], Vec::as_slice)
    }

    /// The timelines that have a change log.
    pub(crate) fn timelines(&self) -> impl Iterator<Item = TimelineId> {
        self.logs.keys().copied()
    }

    /// The segments of all timelines.
    pub(crate) fn segments(&self) -> impl Iterator<Item = &SegmentEntry> {
        self.logs.values().flatten()
    }

    /// The names of segments that are contained in an intact merged segment of the same epoch that
    /// is not being deleted.
    pub(crate) fn superseded(
        &self,
        is_marked: impl Fn(&str) -> bool,
        is_intact: impl Fn(&SegmentEntry) -> Result<bool, Error>,
    ) -> Result<BTreeSet<String>, Error> {
        let mut names = BTreeSet::new();
        for log in self.logs.values() {
            let mut staying: Vec<_> =
                log.iter().filter(|it| !is_marked(&it.name)).cloned().collect();
            // A corrupt merged segment replaces nothing, so repeat without it: other merged
            // segments may contain its inputs.
            let (mut whole, mut damaged) = (BTreeSet::new(), BTreeSet::new());
            loop {
                let before = damaged.len();
                for merged in superseding(&staying) {
                    if !whole.contains(&merged.name) {
                        let known = if is_intact(merged)? { &mut whole } else { &mut damaged };
                        known.insert(merged.name.clone());
                    }
                }
                if damaged.len() == before {
                    break;
                }
                staying.retain(|segment| !damaged.contains(&segment.name));
            }
            names.extend(superseded(&staying).into_iter().map(|(it, _)| it.name.clone()));
        }
        Ok(names)
    }

    /// The segments needed to read a log range of a base backup. Fails with the first missing
    /// revision.
    pub(crate) fn cover(&self, part: &Part) -> Result<Vec<SegmentSlice<'_>>, Revision> {
        let whole = self.log(part.timeline).iter().filter(|segment| !segment.is_redacted());
        cover_earliest(whole, part.first.revision, part.last.revision)
    }
}
