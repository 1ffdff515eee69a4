//! A log that is merged while it is written, as capture does.

use crate::Failure;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{
    Archive, Journal, LogWriter, MergeScheduler, PendingSegment, PruneRequest, RetentionPolicy,
    plan_prune,
};
use std::path::Path;

pub(crate) const DAY: i64 = 24 * 60 * 60_000;

pub(crate) struct Merged {
    pub(crate) journal: Journal,
    merging: MergeScheduler,
}

impl Merged {
    pub(crate) fn new(spool: &Path) -> Result<Self, Failure> {
        Ok(Self { journal: Journal::open(spool, 1 << 30)?, merging: MergeScheduler::default() })
    }

    /// Writes a segment and runs the merges that are due. Returns the segment's size in bytes.
    pub(crate) fn append(
        &mut self,
        writer: &mut LogWriter,
        segment: &PendingSegment,
        now: Moment,
    ) -> Result<u64, Failure> {
        self.journal.add(segment)?;
        let written = writer.append(segment, now)?;
        let bytes = written.bytes;
        self.merging.record_segment(
            self.journal.newest().ok_or("the journal has no segment")?.clone(),
            written,
        );
        self.merge(writer, now).map(|()| bytes)
    }

    /// The log's size in bytes and its number of objects some days later, after the merge inputs
    /// are pruned.
    pub(crate) fn finish(
        mut self,
        archive: &Archive,
        writer: &LogWriter,
    ) -> Result<(u64, usize), Failure> {
        let end = self.journal.newest().ok_or("nothing was written")?.state_at;
        for days in 1..=3 {
            let now = Moment(end.0 + days * DAY);
            self.merge(writer, now)?;
            let policy = RetentionPolicy {
                pitr_window: Some(1000 * DAY),
                last: 1,
                ..RetentionPolicy::default()
            };
            let request = PruneRequest { policy, max_deletions: 10, grace_ms: 1, now };
            plan_prune(archive, &request)?.execute(archive)?;
        }
        let listed = archive.store().list("timelines")?;
        let segments: Vec<_> = listed.iter().filter(|it| it.name.ends_with(".seg")).collect();
        Ok((segments.iter().map(|found| found.bytes).sum(), segments.len()))
    }

    fn merge(&mut self, writer: &LogWriter, now: Moment) -> Result<(), Failure> {
        while let Some(merge) = self.merging.next_due(now) {
            let merged = writer.merger().merge(&merge, || now)?;
            self.merging.record_result(&merge, Ok(merged), now);
        }
        Ok(())
    }
}
