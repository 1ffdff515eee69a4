//! Summarises the key changes after a revision, which a restore to that revision would lose.

use super::log_tail::LogAfterBase;
use crate::error::Error;
use crate::format::FormatError;
use rekindle_etcd::{Changed, Changes, KeyValue, Revision};

impl LogAfterBase<'_> {
    /// Summarises the logged changes after `revision`, which must be in the log or be the base
    /// backup's revision. Returns `None` if more than `max_bytes` bytes of segments would have to
    /// be read.
    ///
    /// # Errors
    /// Fails if a segment cannot be read.
    pub fn changes_after(
        &self,
        revision: Revision,
        max_bytes: u64,
    ) -> Result<Option<Changed>, Error> {
        self.with_substitutes(|this| this.summarize_changes(revision, max_bytes))
    }

    fn summarize_changes(
        &self,
        revision: Revision,
        max_bytes: u64,
    ) -> Result<Option<Changed>, Error> {
        let segments: Vec<_> = self.segments().iter().filter(|it| it.last > revision).collect();
        let after = (revision.later(1).unwrap_or(revision), Revision::MAX);
        // Only a small part of the first segment may be needed, so it is measured by blocks below.
        let later =
            segments.iter().skip(1).map(|segment| segment.bytes).fold(0, u64::saturating_add);
        let Some(mut left) = max_bytes.checked_sub(later).map(Some) else { return Ok(None) };
        let mut changes = Changes::after(revision);
        for segment in segments {
            let opened = self.open(segment)?;
            if left
                .take()
                .is_some_and(|left| opened.run.select_blocks(after).1.stored_bytes() > left)
            {
                return Ok(None);
            }
            for (from, to) in opened.slices(after) {
                let slice = opened.slice((from, to))?;
                let mut records = slice.records_within(from, to);
                while let Some(key) = records.advance().map_err(|error| opened.corrupt(error))? {
                    let kv = KeyValue::parse(records.value()).map_err(|_| {
                        opened.corrupt(FormatError::Invalid { what: "a key version" })
                    })?;
                    changes.add(key, &kv);
                }
            }
        }
        Ok(Some(changes.finish(self.last())))
    }
}
