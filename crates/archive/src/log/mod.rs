//! The write path of the change log. Captured revisions are batched into cuts and buffered in a
//! local journal. The writer that holds an archive's claim writes them as segments.
//!
//! Invariants: a revision is never written in part, and a segment never counts as written if
//! another writer may have claimed the log before it appeared.

mod cut;
mod journal;
mod merge;
mod rows;
mod writer;

pub use cut::{Change, Cut, Cutter, Witness};
pub use journal::{Journal, Kept, LogView};
pub use merge::{Merge, Merger, Merging};
pub(crate) use rows::{LogFound, LogRange, LogRows, LogSource, Stored};
pub use writer::{Activity, Claim, LogEnd, LogWriter, Signs, Written};
