//! What can go wrong with a data directory.

use rekindle_etcd::restore::RebuildError;
use std::io;
use std::path::{Path, PathBuf};

/// Why something was not done.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The file system has failed.
    #[error("{action} {}: {error}", path.display())]
    Io {
        /// What was tried, such as "creating".
        action: &'static str,
        /// With which path.
        path: PathBuf,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// The database could not be rebuilt.
    #[error(transparent)]
    Rebuild(#[from] RebuildError),
    /// An etcd is running on the directory.
    #[error("{} is locked: etcd is running on this data directory", database.display())]
    InUse {
        /// The database that is locked.
        database: PathBuf,
    },
    /// Another run is at work on the same directory or file.
    #[error("another Rekindle process is using {}", path.display())]
    AtWork {
        /// What it is building, or has put in place.
        path: PathBuf,
    },
    /// A restore was interrupted while it exchanged the directories.
    #[error("an earlier restore was interrupted and is unfinished; its progress is recorded in {}", journal.display())]
    Unfinished {
        /// The data directory.
        data_dir: PathBuf,
        /// Its journal.
        journal: PathBuf,
    },
    /// Something is in the directory, and no member of a cluster.
    #[error("{} is not an etcd data directory: it contains {holds}, but no \"member\" subdirectory", path.display())]
    NotADataDir {
        /// The directory.
        path: PathBuf,
        /// The first of what is there instead.
        holds: String,
    },
    /// A member's WAL is outside its data directory, and no WAL directory was given.
    #[error("the member in {} has a separate WAL directory, and its location is unknown", path.display())]
    LogElsewhere {
        /// The data directory, or a previous one that was renamed.
        path: PathBuf,
    },
    /// There is nothing to resume or to roll back.
    #[error("nothing to {verb} in {}: {reason}", target.display())]
    NothingTo {
        /// "resume" or "roll back".
        verb: &'static str,
        /// The data directory.
        target: PathBuf,
        /// What is missing.
        reason: &'static str,
    },
    /// The journal of a restore cannot be read.
    #[error("invalid restore journal {}: {reason}", journal.display())]
    Journal {
        /// Its path.
        journal: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// Something that this program did not make stands where it would build.
    #[error("{} already exists, and was not created by an unfinished restore", path.display())]
    InTheWay {
        /// What it is.
        path: PathBuf,
    },
    /// Something else than a directory stands where etcd's should.
    #[error("{} is not a directory", path.display())]
    NotADirectory {
        /// What it is.
        path: PathBuf,
    },
    /// A directory stands where a file should go.
    #[error("{} is a directory, but a file is required", path.display())]
    NotAFile {
        /// What it is.
        path: PathBuf,
    },
    /// Exchanging the directories failed, and so did undoing it.
    #[error("{error}; the rollback also failed: {undo}")]
    Stuck {
        /// The data directory.
        data_dir: PathBuf,
        /// What failed first.
        error: Box<Error>,
        /// What failed then.
        undo: Box<Error>,
    },
    /// No id of a fence.
    #[error("invalid fence ID \"{id}\": expected 1 to 64 letters, digits or hyphens")]
    FenceId {
        /// What it is.
        id: String,
    },
    /// Another fence stands there.
    #[error("{} is fenced by operation {id}, so etcd cannot start on this directory", path.display())]
    FencedBy {
        /// What is fenced.
        path: PathBuf,
        /// By which fence.
        id: String,
    },
    /// A fence does not stand there any more, or not yet.
    #[error("{} is not fenced by operation {id}: the fence was removed or never created", path.display())]
    NotFenced {
        /// What should be fenced.
        path: PathBuf,
        /// By which fence.
        id: String,
    },
    /// The operation was canceled on request.
    #[error("interrupted")]
    Interrupted,
}

/// Says of an [`io::Error`] what was being done with which path.
pub(crate) trait At<T> {
    fn at(self, action: &'static str, path: &Path) -> Result<T, Error>;
}

impl<T> At<T> for io::Result<T> {
    fn at(self, action: &'static str, path: &Path) -> Result<T, Error> {
        self.map_err(|error| Error::Io { action, path: path.to_owned(), error })
    }
}
