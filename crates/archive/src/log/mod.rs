//! The write path of the change log. Captured revisions are batched and buffered in a
//! local journal. The writer that holds an archive's claim writes them as segments.
//!
//! Invariants: a revision is never written in part, and a segment never counts as written if
//! another writer may have claimed the log before it appeared. A journal extends a timeline only if
//! it is known to continue the timeline's present end.

mod activity;
mod backlog;
mod branch;
mod continuation;
pub(crate) mod digest_row;
mod end_guard;
mod journal;
mod journal_entry;
mod journal_link;
mod journal_view;
mod merge;
mod merged_segment;
mod rows;
mod segment_builder;
mod writer;

pub use activity::WriterActivity;
pub use backlog::Backlog;
pub use journal::{Journal, JournalContents};
pub use journal_entry::JournalEntry;
pub use journal_link::{ArchiveLink, WriterLink};
pub use journal_view::{JournalView, WatchedPeriod};
pub use merge::{MergeJob, MergeScheduler, Merger};
pub(crate) use rows::{LogRows, LogSource, LogSummary, ReadableLogRange, StoredSegment};
pub use segment_builder::{Change, PendingSegment, SegmentBuilder, SourceMember};
pub use writer::{
    Claim, ClaimHandle, IDLE_HEARTBEAT_INTERVAL, LivenessWriter, LogEnd, LogWriter, WrittenSegment,
};
