//! Surveys an archive for periodic monitoring with few requests. A day's change log fills about 20
//! pages of a listing, and object storage charges for each.

use super::log_tail::{BaseRevisions, ErasedObjects, last_current_time};
use crate::catalog::Archive;
use crate::catalog::inventory::Inventory;
use crate::catalog::loss::Loss;
use crate::error::Error;
use crate::format::TimelineId;
use crate::format::header::Moment;
use crate::names::{self, Epoch};
use crate::plan::cover::{LogRange, SegmentEntry, cover_from};
use crate::plan::entry::BaseEntry;
use crate::store::ListedObject;
use rekindle_etcd::Revision;

/// One listing of all timelines.
#[derive(Debug)]
pub struct Survey<'a> {
    archive: &'a Archive,
    /// The objects of all timelines, sorted by name.
    pub objects: Vec<ListedObject>,
    /// The packs and segments that are neither erased nor lost.
    inventory: Inventory,
}

/// A position in a timeline's change log, from which only later segments need to be listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogCursor {
    timeline: TimelineId,
    /// The last revision that is known to be restorable.
    last: Revision,
    /// The epoch and first revision of the newest unmerged segment seen.
    newest: (Epoch, Revision),
}

impl Archive {
    /// Lists all timelines once. The segments in `loss` do not count as part of the change log.
    pub fn survey(&self, loss: Option<&Loss>) -> Result<Survey<'_>, Error> {
        let erased = ErasedObjects::read_to_compare(self)?;
        let objects = self.store().without_copies().list(names::TIMELINES)?;
        let is_lost = |name: &str| loss.is_some_and(|loss| loss.contains(name));
        let live = objects.iter().filter(|it| !erased.contains(&it.name) && !is_lost(&it.name));
        let inventory = Inventory::from_listing(live.cloned());
        Ok(Survey { archive: self, objects, inventory })
    }

    /// Moves `cursor` over the segments that continue it without a gap. Returns the last revision
    /// and the latest time at which it was current, or `None` if there is no later revision.
    pub fn advance(&self, cursor: &mut LogCursor) -> Result<Option<(Revision, Moment)>, Error> {
        let LogCursor { timeline, last, newest: (epoch, first) } = *cursor;
        let after = names::unmerged_list_start(timeline, epoch, first);
        let listed = self.store().list_after(&names::unmerged_dir(timeline), &after)?;
        let inventory = Inventory::from_listing(listed);
        let log = inventory.log(timeline);
        let reached = last.later(1).map(|next| cover_from(log, next)).unwrap_or_default();
        let Some(last) = reached.last().map(|slice| slice.to) else { return Ok(None) };
        *cursor = LogCursor { timeline, last, newest: newest_unmerged(log) };
        Ok(last_current_time(self, log, last).map(|at| (last, at)))
    }
}

impl Survey<'_> {
    /// Whether something has deleted an object of `loss`, as opposed to corrupted it.
    pub fn lacks_object_of(&self, loss: &Loss) -> bool {
        let is_listed =
            |name: &str| self.objects.binary_search_by(|it| (*it.name).cmp(name)).is_ok();
        loss.objects().any(|name| names::timeline_of(name).is_some() && !is_listed(name))
    }

    /// Whether a segment has `revision`, or a base backup has it or a later one.
    pub fn reaches(&self, revision: i64) -> bool {
        let revision = Revision::new(revision).unwrap_or_default();
        self.objects.iter().any(|object| match names::parse_segment(&object.name) {
            Some(segment) => (segment.first..=segment.last).contains(&revision),
            None => names::parse_base(&object.name) >= Some(revision),
        })
    }

    /// The names of the objects that only a prune deletes.
    pub fn lasting_objects(&self) -> impl Iterator<Item = &str> {
        let is_lasting = |name: &&str| match names::parse_segment(name) {
            Some(segment) => segment.first <= segment.last,
            None => names::parse_liveness_marker(name).is_none(),
        };
        self.objects.iter().map(|object| &*object.name).filter(is_lasting)
    }

    /// The timelines that have a base backup or a segment.
    pub fn timelines(&self) -> std::collections::BTreeSet<TimelineId> {
        let bases = self.objects.iter().filter(|it| names::parse_base(&it.name).is_some());
        bases
            .filter_map(|it| names::timeline_of(&it.name))
            .chain(self.inventory.timelines())
            .collect()
    }

    /// As [`Archive::log_ranges`], without a request.
    pub fn log_ranges(&self) -> Vec<LogRange> {
        super::log_tail::ranges_of(&self.inventory)
    }

    /// The parts of [`Self::log_ranges`] that one of `bases` leads to.
    pub(crate) fn restorable_ranges(&self, bases: &[BaseRevisions]) -> Vec<LogRange> {
        super::log_tail::restorable_ranges_of(&self.inventory, bases)
    }

    /// The latest time at which the range's last revision is known to have been current.
    pub fn log_end_time(&self, range: &LogRange) -> Option<Moment> {
        last_current_time(self.archive, self.inventory.log(range.timeline), range.last)
    }

    /// The highest revision that the named base backup's timeline has reached, whether or not it can
    /// be restored.
    pub fn highest_revision(&self, base: &str) -> Option<Revision> {
        let timeline = names::timeline_of(base)?;
        let own = self.objects.iter().filter(|it| names::timeline_of(&it.name) == Some(timeline));
        let segments = own.filter_map(|object| SegmentEntry::from_name(&object.name, object.bytes));
        segments.map(|segment| segment.last).chain(names::parse_base(base)).max()
    }

    /// The last revision that can be restored from `base` and the change log, and the latest time at
    /// which it is known to have been current.
    pub fn end_after(&self, base: &BaseEntry) -> (Revision, Moment) {
        let last = self.cursor_after(&base.name).map_or(base.revision(), |cursor| cursor.last);
        let time = last_current_time(self.archive, self.inventory.log(base.timeline()), last);
        (last, time.map_or(base.time(), |time| time.max(base.time())))
    }

    /// A cursor at the end of the change log that follows the named base backup.
    pub fn cursor_after(&self, base: &str) -> Option<LogCursor> {
        let (timeline, revision) = (names::timeline_of(base)?, names::parse_base(base)?);
        let log = self.inventory.log(timeline);
        let last = cover_from(log, revision.later(1)?).last().map_or(revision, |slice| slice.to);
        Some(LogCursor { timeline, last, newest: newest_unmerged(log) })
    }
}

impl LogCursor {
    /// The last revision that is known to be restorable.
    pub fn last(&self) -> Revision {
        self.last
    }
}

fn newest_unmerged(log: &[SegmentEntry]) -> (Epoch, Revision) {
    let unmerged = log.iter().filter(|segment| segment.level == 0);
    unmerged.map(|segment| (segment.epoch, segment.first)).max().unwrap_or_default()
}
