//! Continuous backup: writes every revision of a cluster to its archives.
//!
//! [`Machine`] makes the decisions and the driver executes them. One task watches the cluster and
//! one thread takes snapshots. Each archive has a thread for its change log and another for its
//! base backups. Received changes are buffered in a local journal.

mod driver;
mod machine;
pub mod snapshot;
mod status;

pub use driver::archive_journals;
pub use driver::witness::Disagreement;
pub use machine::Machine;
pub use machine::continuity::{RecentDigests, Tail};
pub use machine::events::{
    Action, CaptureSettings, Event, EventTime, Notice, WatchStart, WatchUpdate,
};
pub use status::{ArchiveStatus, CaptureEvent, CaptureStatus};

use driver::bases::SpooledSnapshot;
use rekindle_archive::format::header::Moment;
use rekindle_archive::format::segment::AuthState;
use rekindle_archive::format::{ArchiveId, ObjectId, TimelineId};
use rekindle_archive::{Archive, LogEnd, PublishedBase};
use rekindle_client::Client;
use rekindle_etcd::{ClusterId, Revision};
use snapshot::MixedClusters;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::mpsc;

/// Shared ID of the captured cluster. A restore can change it.
#[derive(Clone, Debug)]
struct SharedClusterId(Arc<AtomicU64>);

impl SharedClusterId {
    fn new(cluster: ClusterId) -> Self {
        Self(Arc::new(AtomicU64::new(cluster.0)))
    }

    fn get(&self) -> ClusterId {
        ClusterId(self.0.load(Ordering::SeqCst))
    }

    fn set(&self, cluster: ClusterId) {
        self.0.store(cluster.0, Ordering::SeqCst);
    }
}

/// Opens an archive, or returns the reason why it is unavailable. It is called again after each
/// failure, so one broken archive does not block the others.
pub type ArchiveOpener = Box<dyn FnMut() -> Result<Archive, String> + Send>;

/// The parameters of a continuous backup.
pub struct Capture {
    /// Client for the cluster. Other members that the cluster lists are used too.
    pub cluster: Arc<Client>,
    /// One opener for each archive.
    pub archives: Vec<ArchiveOpener>,
    /// Directory for the journal, snapshots and digest tables.
    pub spool: PathBuf,
    /// Maximum size of the journal in bytes.
    pub journal_max: u64,
    /// Intervals and limits of the backup.
    pub settings: CaptureSettings,
    /// This host's name, shown to standby hosts.
    pub host: String,
    /// Returns the current wall-clock time.
    pub now: fn() -> Moment,
}

/// Flags with which the caller controls a running capture.
#[derive(Clone, Copy, Debug)]
pub struct CaptureSignals<'a> {
    /// Set to request shutdown.
    pub stop: &'a AtomicBool,
    /// Set to request one base backup. Capture clears the flag.
    pub base: &'a AtomicBool,
}

/// A message from a thread or task to the driver.
enum WorkerReport {
    /// An event to pass to the state machine.
    Event(Event),
    /// An archive was reached. `current` is the cluster's timeline in it.
    Reached { archive: usize, handle: Archive, current: Option<TimelineId> },
    /// An archive is ready for writing. `log` is `None` if it needs a base backup first.
    Opened { archive: usize, log: Option<LogEnd> },
    /// Result of checking whether the journal continues an archive's change log, which another host
    /// may have written.
    LogCompared { archive: usize, is_continued: bool },
    /// A segment was durably stored in an archive.
    Stored {
        archive: usize,
        /// Bytes before compression.
        records: u64,
        /// Bytes written to storage.
        bytes: u64,
    },
    /// A snapshot was received.
    Snapshot(Arc<SpooledSnapshot>),
    /// A base backup finished or failed.
    Base { archive: usize, result: Result<Box<PublishedBase>, rekindle_archive::Error> },
    /// The member hashes, or the reason why there are none.
    Hashed(Result<driver::witness::HashCheckResult, String>),
    /// The cluster's authentication status was polled.
    Auth(AuthState),
    /// A message to pass to the caller.
    Emit(CaptureEvent),
}

type ReportSender = mpsc::UnboundedSender<WorkerReport>;

/// A fatal error of continuous backup.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The cluster's ID could not be determined.
    #[error(transparent)]
    Cluster(#[from] rekindle_client::Error),
    /// The journal failed, or the received changes could not be stored.
    #[error(transparent)]
    Archive(#[from] rekindle_archive::Error),
    /// The given endpoints belong to different clusters.
    #[error(transparent)]
    MixedClusters(#[from] MixedClusters),
    /// Shutdown was requested before the watch had started.
    #[error("stopped before continuous backup had started")]
    Stopped,
    /// The operating system could not start a thread.
    #[error("cannot start a thread: {0}")]
    Threads(#[from] std::io::Error),
}

/// The final state of a capture.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CaptureOutcome {
    /// Progress at the time of exit.
    pub status: CaptureStatus,
    /// Whether the cluster confirmed that all changes up to the shutdown were received.
    pub is_complete: bool,
    /// Indexes of the archives that this host writes to and that are missing received changes. The
    /// journal still has those changes.
    pub incomplete_archives: Vec<usize>,
}

/// For each archive, an earlier timeline that must be completed before the current timeline is
/// written.
type PriorTimelines = Arc<Mutex<BTreeMap<ArchiveId, PriorTimeline>>>;

/// An earlier timeline that an archive must complete first.
#[derive(Clone, Copy, Debug)]
struct PriorTimeline {
    timeline: TimelineId,
    /// Last revision to write to the timeline. If `None`, the driver decides when the timeline is
    /// complete.
    until: Option<Revision>,
}

/// An archive opener that is shared between threads.
type SharedOpener = Arc<Mutex<ArchiveOpener>>;

/// ID with which this host's capture claims a timeline.
type WriterId = ObjectId;
