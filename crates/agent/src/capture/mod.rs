//! Following a cluster into its archives, revision by revision.
//!
//! [`Machine`] decides; the driver does what it says: a task watches, a thread writes into each archive,
//! one takes snapshots, and one for each makes its bases. What has come is kept in a journal on this host
//! meanwhile.

mod bases;
mod change;
mod compactions;
mod driver;
mod events;
mod machine;
mod members;
mod roster;
mod state;
mod tail;
mod times;
mod told;
mod watcher;
mod witness;
mod writing;

pub use driver::journals_of;
pub use events::{Action, Event, From, Notice, Now, Said, Settings};
pub use machine::Machine;
pub use tail::{Recent, Tail};
pub use told::{ArchiveStatus, Status, Told};
pub use witness::Disagreement;

use crate::snapshot::Strangers;
use bases::Taken;
use rekindle_archive::format::header::Moment;
use rekindle_archive::format::segment::Auth;
use rekindle_archive::format::{ArchiveId, ObjectId, TimelineId};
use rekindle_archive::{Archive, BaseWritten, LogEnd};
use rekindle_client::Client;
use rekindle_etcd::{ClusterId, Revision};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::mpsc;

/// The cluster that is followed: whoever restores it makes it another one.
#[derive(Clone, Debug)]
struct Current(Arc<AtomicU64>);

impl Current {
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

/// Opens an archive. It is asked again whenever the archive cannot be used, so that what is wrong with one of them
/// keeps the cluster from none of the others. The error says why it cannot be had now.
pub type Reach = Box<dyn FnMut() -> Result<Archive, String> + Send>;

/// What is to be followed, and into what.
pub struct Capture {
    /// The cluster; members that it lists are asked, too.
    pub cluster: Arc<Client>,
    /// How the archives are come by.
    pub archives: Vec<Reach>,
    /// Where the journal and snapshots lie meanwhile; digest tables, too.
    pub spool: PathBuf,
    /// The most bytes of the journal.
    pub journal_max: u64,
    /// How it works.
    pub settings: Settings,
    /// This host, for people.
    pub host: String,
    /// The clock.
    pub now: fn() -> Moment,
}

/// What the outside wants of it.
#[derive(Clone, Copy, Debug)]
pub struct Signals<'a> {
    /// It is to end.
    pub stop: &'a AtomicBool,
    /// A base is to be made, once.
    pub base: &'a AtomicBool,
}

/// What the threads and tasks report.
enum Report {
    /// To the machine.
    Event(Event),
    /// An archive was reached, and has the cluster in that timeline now.
    Reached { archive: usize, is: Archive, current: Option<TimelineId> },
    /// Its log can be written; none: it needs a base first.
    Opened { archive: usize, log: Option<LogEnd> },
    /// Whether what came here goes on from its log, whoever has written that.
    Seen { archive: usize, goes_on: bool },
    /// Something is in its log for good.
    Stored {
        archive: usize,
        /// Bytes before compression.
        records: u64,
        /// Bytes in the store.
        bytes: u64,
    },
    /// A snapshot is there.
    Snapshot(Arc<Taken>),
    /// A base was made or not.
    Base { archive: usize, result: Result<Box<BaseWritten>, rekindle_archive::Error> },
    /// Members have said their HashKV, or why none has.
    Hashed(Result<witness::Said, String>),
    /// Users and roles were looked at.
    Auth(Auth),
    /// To whoever looks on.
    Told(Told),
}

type Reports = mpsc::UnboundedSender<Report>;

/// Why capture does not go on.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The cluster does not even say which one it is.
    #[error(transparent)]
    Cluster(#[from] rekindle_client::Error),
    /// The journal, or what came of the cluster.
    #[error(transparent)]
    Archive(#[from] rekindle_archive::Error),
    /// Endpoints of two clusters were given.
    #[error(transparent)]
    Strangers(#[from] Strangers),
    /// It was stopped before it followed anything.
    #[error("stopped before continuous backup had started")]
    Stopped,
    /// The machine gives no threads.
    #[error("cannot start a thread: {0}")]
    Threads(#[from] std::io::Error),
}

/// How it ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ended {
    /// How far it was.
    pub status: Status,
    /// The cluster has answered at last that this was all.
    pub complete: bool,
    /// Archives that this host writes into and that have not everything that came; the journal has it.
    pub lacking: Vec<usize>,
}

/// Histories that archives get more of before they go on with that in which the cluster is now.
type Histories = Arc<Mutex<BTreeMap<ArchiveId, First>>>;

/// One of them.
#[derive(Clone, Copy, Debug)]
struct First {
    timeline: TimelineId,
    /// That is all of it. Without that, whoever waits for it says when it is.
    until: Option<Revision>,
}

/// A way to an archive that is gone again.
type SharedReach = Arc<Mutex<Reach>>;

/// What follows clusters on this host, by the id that its claims have.
type WriterId = ObjectId;
