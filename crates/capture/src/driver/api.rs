//! The parameters, outcome and errors of a capture.

use crate::machine::events::CaptureSettings;
use crate::snapshot::MixedClusters;
use crate::status::CaptureStatus;
use rekindle_archive::Archive;
use rekindle_archive::format::header::Moment;
use rekindle_client::Client;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// Opens an archive, or returns the reason why it is unavailable. It is called again after each
/// failure, so one broken archive does not block the others.
pub type ArchiveOpener = Box<dyn FnMut() -> Result<Archive, String> + Send>;

/// Adds the private key to an archive if this host has it. It is used only to tell two histories apart.
pub type ArchiveUnlocker = Arc<dyn Fn(Archive) -> Archive + Send + Sync>;

/// The parameters of a continuous backup.
pub struct Capture {
    /// Client for the cluster. Other members that the cluster lists are used too.
    pub cluster: Arc<Client>,
    /// One opener for each archive.
    pub archives: Vec<ArchiveOpener>,
    /// Adds the private key to an opened archive.
    pub unlock: ArchiveUnlocker,
    /// The credential files that the openers read. The archives are reopened when one changes.
    pub credential_files: Vec<PathBuf>,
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
