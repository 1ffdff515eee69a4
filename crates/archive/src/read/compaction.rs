//! The cluster's compact revision at a restore point, as the change log has recorded it.

use super::log_tail::ErasedObjects;
use crate::catalog::Archive;
use crate::catalog::index::read_segment_metas;
use crate::catalog::inventory::Inventory;
use crate::error::Error;
use crate::format::TimelineId;
use crate::names;
use crate::plan::cover::SegmentEntry;
use crate::store::{ListedObject, StoreErrorKind};
use rekindle_etcd::Revision;

/// Maximum number of times that the log is listed if segments disappear meanwhile: capture replaces
/// its heartbeat regularly.
const MAX_LIST_ATTEMPTS: usize = 3;

impl Archive {
    /// The highest compact revision that was observed while the cluster was at `revision` or below.
    /// `None` if the log has recorded no compaction.
    ///
    /// A corrupt segment is skipped here. The restore reports it if it needs that segment's records.
    pub fn compact_revision_at(
        &self,
        timeline: TimelineId,
        revision: Revision,
    ) -> Result<Option<Revision>, Error> {
        let (mut highest, mut archive) = (None, self.clone());
        for _ in 0..MAX_LIST_ATTEMPTS {
            let mut has_vanished = false;
            for meta in read_segment_metas(self, archive.segments_around(timeline, revision)?) {
                match meta {
                    Ok(meta) => highest = highest.max(meta.compact_revision_at(revision)),
                    Err(Error::Store(fault)) if fault.kind == StoreErrorKind::NotFound => {
                        has_vanished = true;
                    }
                    Err(error) if error.is_corrupt_or_missing() || error.is_cold() => {}
                    Err(error) => return Err(error),
                }
            }
            if !has_vanished {
                break;
            }
            archive = self.uncached();
        }
        Ok(highest)
    }

    /// The segments that contain `revision` or start right after it, including heartbeats. The
    /// latter record a compaction that happened while the cluster stayed at `revision`.
    fn segments_around(
        &self,
        timeline: TimelineId,
        revision: Revision,
    ) -> Result<Vec<ListedObject>, Error> {
        let erased = ErasedObjects::listed(self)?;
        let listed = self.list_condensed(&names::log(timeline), Some(revision))?;
        let log = erased.live_segments(&Inventory::from_listing(listed), timeline);
        let next = revision.later(1).unwrap_or(revision);
        let is_around = |segment: &SegmentEntry| segment.first <= next && segment.last >= revision;
        let listed =
            |segment: SegmentEntry| ListedObject { name: segment.name, bytes: segment.bytes };
        Ok(log.into_iter().filter(is_around).map(listed).collect())
    }
}
