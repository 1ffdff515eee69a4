//! Summarises the key changes after a revision, which a restore to that revision would lose.

use crate::error::Error;
use crate::format::FormatFault;
use crate::tail::Following;
use rekindle_etcd::{Changed, Changes, KeyValue, Revision};

impl Following<'_> {
    /// Summarises the logged changes after `revision`, which must be in the log or be the base
    /// backup's revision. Returns `None` if more than `bytes_max` bytes of segments would have to
    /// be read.
    ///
    /// # Errors
    /// Fails if a segment cannot be read.
    pub fn changed_behind(
        &self,
        revision: Revision,
        bytes_max: u64,
    ) -> Result<Option<Changed>, Error> {
        self.sparing(|this| this.find_changed(revision, bytes_max))
    }

    fn find_changed(&self, revision: Revision, bytes_max: u64) -> Result<Option<Changed>, Error> {
        let segments: Vec<_> = self.segments().iter().filter(|it| it.last > revision).collect();
        let behind = (revision.later(1).unwrap_or(revision), Revision::MAX);
        // Only a small part of the first segment may be needed, so it is measured by blocks below.
        let later =
            segments.iter().skip(1).map(|segment| segment.bytes).fold(0, u64::saturating_add);
        let Some(mut left) = bytes_max.checked_sub(later).map(Some) else { return Ok(None) };
        let mut changes = Changes::behind(revision);
        for segment in segments {
            let opened = self.open(segment)?;
            if left.take().is_some_and(|left| opened.run.part(behind).1.stored_bytes() > left) {
                return Ok(None);
            }
            for (from, to) in opened.slices(behind) {
                let slice = opened.slice((from, to))?;
                let mut records = slice.within(from, to);
                while let Some(key) = records.advance().map_err(|fault| opened.damaged(fault))? {
                    let kv = KeyValue::parse(records.value()).map_err(|_| {
                        opened.damaged(FormatFault::Senseless { what: "a key version" })
                    })?;
                    changes.add(key, &kv);
                }
            }
        }
        Ok(Some(changes.finish(self.last())))
    }
}
