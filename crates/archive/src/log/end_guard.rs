//! Keeps a running writer from extending a change log whose end it does not know.
//!
//! A host may be reverted with its memory, or be frozen while another one writes. The writer then
//! still believes that the log ends with its last segment. A listing before each segment would
//! double the cost of object storage, so the storage's time decides when one is needed.

use super::segment_builder::PendingSegment;
use super::writer::WriterTenure;
use crate::error::Error;
use crate::names;
use crate::store::StorageTime;
use jiff::SignedDuration;
use rekindle_etcd::Revision;

/// What a writer knows about the end of its change log.
#[derive(Clone, Debug)]
pub(super) struct EndGuard {
    /// The highest revision that the writer has tried to write.
    reached: Option<Revision>,
    /// The storage's time after the last segment.
    written_at: Option<StorageTime>,
    /// The longest time between two segments for which a bucket is not listed.
    pub max_pause: SignedDuration,
}

impl Default for EndGuard {
    fn default() -> Self {
        Self { reached: None, written_at: None, max_pause: SignedDuration::from_secs(30) }
    }
}

impl EndGuard {
    /// Whether the log has no revisions that this writer does not know of, so that `pending` may be
    /// written. A server must have answered a request just before.
    pub(super) fn admits(
        &mut self,
        tenure: &WriterTenure,
        pending: &PendingSegment,
    ) -> Result<bool, Error> {
        let before = Revision::new(pending.first.get() - 1).unwrap_or_default();
        let reached = self.reached.unwrap_or(before);
        let (store, folder) = (tenure.archive.store(), names::unmerged_dir(tenure.timeline));
        let times = store.time_of(&folder).zip(self.written_at);
        if !times.is_some_and(|(now, written_at)| now.is_close_to(written_at, self.max_pause)) {
            // Another writer may have written only a base backup.
            tenure.check_next_claim()?;
            let start = names::unmerged_list_start(tenure.timeline, tenure.epoch, reached);
            let listed = store.list_after(&folder, &start)?;
            let mut segments = listed.iter().filter_map(|it| names::parse_segment(&it.name));
            if segments.any(|segment| segment.last > reached) {
                return Ok(false);
            }
        }
        self.reached = Some(reached.max(pending.last));
        Ok(true)
    }

    /// Records that the writer has finished its changes to the log.
    pub(super) fn on_written(&mut self, tenure: &WriterTenure) {
        self.written_at = tenure.archive.store().time_of(&names::unmerged_dir(tenure.timeline));
    }
}
