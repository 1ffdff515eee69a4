//! Merges the segments of one archive in the background.

use super::memory;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{
    Error, JournalEntry, JournalView, LogWriter, MergeJob, MergeScheduler, WrittenSegment,
};
use rekindle_os::priority::lower_priority;
use std::thread::JoinHandle;

/// Merges segments on a separate thread, so that new changes do not wait.
pub(super) struct BackgroundMerger {
    merging: MergeScheduler,
    /// The journal's contents when the archive was opened. Cleared once its unmerged segments have
    /// been found.
    pub initial_journal: Option<JournalView>,
    running: Option<(MergeJob, JoinHandle<Result<WrittenSegment, Error>>)>,
    now: fn() -> Moment,
}

impl BackgroundMerger {
    pub(super) fn new(now: fn() -> Moment) -> Self {
        Self { merging: MergeScheduler::default(), initial_journal: None, running: None, now }
    }

    pub(super) fn on_written(&mut self, entry: Option<JournalEntry>, written: WrittenSegment) {
        if let Some(entry) = entry {
            self.merging.record_segment(entry, written);
        }
    }

    /// Collects the last merge's result, and starts the next merge if one is due. A failed merge is
    /// harmless, because it affects only the number of objects. `until` is the time up to which the
    /// change log is written.
    pub(super) fn poll(&mut self, writer: &LogWriter, until: Moment) {
        if let Some((merge, thread)) = self.running.take_if(|(_, thread)| thread.is_finished()) {
            let result = thread.join().unwrap_or(Err(Error::Panicked));
            self.merging.record_result(&merge, result, (self.now)());
        }
        if let Some(log) = self.initial_journal.take()
            && self.merging.load_unmerged(&writer.merger(), &log).is_err()
        {
            self.initial_journal = Some(log);
        }
        if self.running.is_none()
            && let Some(merge) = self.merging.next_due(until)
        {
            let (merger, now, theirs) = (writer.merger(), self.now, merge.clone());
            let thread = std::thread::Builder::new().name("merge".to_owned());
            let thread = thread.spawn(move || {
                lower_priority();
                let _turn = theirs.is_large().then(memory::merge_turn);
                rekindle_os::panics::catch(|| merger.merge(&theirs, now))
                    .unwrap_or(Err(Error::Panicked))
            });
            self.running = thread.ok().map(|thread| (merge, thread));
        }
    }
}
