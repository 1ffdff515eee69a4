//! Continuous backup: writes every revision of a cluster to its archives.
//!
//! [`Machine`] makes the decisions and the driver executes them. One task watches the cluster and
//! one thread takes snapshots. Each archive has a thread for its change log and another for its
//! base backups. Received changes are buffered in a local journal.

mod driver;
pub mod hashes;
mod known_clusters;
mod machine;
pub mod snapshot;
mod status;

pub use driver::api::{
    ArchiveOpener, ArchiveUnlocker, Capture, CaptureOutcome, CaptureSignals, Error,
};
pub use driver::journals_in;
pub use known_clusters::KnownClusters;
pub use machine::Machine;
pub use machine::continuity::Tail;
pub use machine::events::{
    Action, CaptureSettings, Event, EventTime, HashSource, WatchStart, WatchUpdate,
};
pub use status::{
    ArchiveStatus, CaptureEvent, CaptureStatus, Disagreement, FirstDelete, MassDeletion, Notice,
    WriteActivity,
};
