//! The state and messages that the driver shares with its threads and tasks.

use super::api::ArchiveOpener;
use super::bases::SpooledSnapshot;
use super::witness::{HashCheckResult, NoHashes};
use crate::machine::events::Event;
use crate::status::CaptureEvent;
use parking_lot::Mutex;
use rekindle_archive::format::segment::AuthState;
use rekindle_archive::format::{ArchiveId, ObjectId, TimelineId};
use rekindle_archive::{Archive, ClaimHandle, JournalEntry, LogEnd, PublishedBase};
use rekindle_etcd::{ClusterId, Revision};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::mpsc;

/// Shared ID of the captured cluster. A restore can change it.
#[derive(Clone, Debug)]
pub(super) struct SharedClusterId(Arc<AtomicU64>);

impl SharedClusterId {
    pub(super) fn new(cluster: ClusterId) -> Self {
        Self(Arc::new(AtomicU64::new(cluster.0)))
    }

    pub(super) fn get(&self) -> ClusterId {
        ClusterId(self.0.load(Ordering::SeqCst))
    }

    pub(super) fn set(&self, cluster: ClusterId) {
        self.0.store(cluster.0, Ordering::SeqCst);
    }
}

/// A message from a thread or task to the driver.
pub(super) enum WorkerReport {
    /// An event to pass to the state machine.
    Event(Event),
    /// An archive was reached. `current` is the cluster's timeline in it.
    Reached { archive: usize, handle: Archive, current: Option<TimelineId> },
    /// An archive is ready for writing. `log` is `None` if it needs a base backup first.
    Opened { archive: usize, log: Option<LogEnd>, claim: Option<ClaimHandle> },
    /// An archive must not be used by this process, which therefore has to stop.
    Refused(rekindle_archive::Error),
    /// Another host wrote to an archive last, and has released its claim.
    ClaimReleased { archive: usize },
    /// A standby has read how far the change log of the cluster's timeline reaches.
    Seen { archive: usize, last: Option<Revision> },
    /// Result of checking whether the journal continues an archive's change log, which another host
    /// may have written.
    LogCompared { archive: usize, is_continued: bool },
    /// A segment was durably stored in an archive.
    Stored {
        archive: usize,
        /// The journal entry that the segment has, and its timeline. `None` for a heartbeat.
        entry: Option<(TimelineId, JournalEntry)>,
        /// The size of the segment's records before compression, and the bytes written to storage.
        bytes: (u64, u64),
    },
    /// A snapshot was received.
    Snapshot(Arc<SpooledSnapshot>),
    /// A base backup finished or failed.
    Base { archive: usize, result: Result<Box<PublishedBase>, rekindle_archive::Error> },
    /// The member hashes, or the reason why there are none.
    Hashed(Result<HashCheckResult, NoHashes>),
    /// The cluster's authentication status was polled.
    Auth(AuthState),
    /// A poll of the cluster has ended.
    Polled {
        /// A description of the members and their version, unless they are unknown or have just changed.
        members: Option<String>,
        /// Whether the cluster answers, but has never reported its authentication status.
        is_auth_unseen: bool,
    },
    /// A message to pass to the caller.
    Emit(CaptureEvent),
}

pub(super) type ReportSender = mpsc::UnboundedSender<WorkerReport>;

/// For each archive, the timeline that this host has seen the cluster leave.
pub(super) type AbandonedTimelines = Arc<Mutex<BTreeMap<ArchiveId, TimelineId>>>;

/// An archive opener that is shared between threads.
pub(super) type SharedOpener = Arc<Mutex<ArchiveOpener>>;

/// ID with which this host's capture claims a timeline.
pub(super) type WriterId = ObjectId;
