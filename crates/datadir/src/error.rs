//! Errors of operations on data directories and snapshot files.

use rekindle_etcd::restore::RebuildError;
use std::io;
use std::path::{Path, PathBuf};

/// Why an operation on a data directory or a snapshot file failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A file system operation failed.
    #[error("{action} {}: {error}", path.display())]
    Io {
        /// The operation, such as "creating".
        action: &'static str,
        /// The path that the operation was applied to.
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
    /// Another Rekindle process is using the same directory or file.
    #[error("another Rekindle process is using {}", path.display())]
    AtWork {
        /// The path that the other process has locked.
        path: PathBuf,
    },
    /// A restore was interrupted while it exchanged the directories.
    #[error("an earlier restore was interrupted and is unfinished; its progress is recorded in {}", journal.display())]
    Unfinished {
        /// The data directory.
        data_dir: PathBuf,
        /// The path of the restore journal.
        journal: PathBuf,
    },
    /// The directory is not empty, but has no `member` subdirectory.
    #[error("{} is not an etcd data directory: it contains {holds}, but no \"member\" subdirectory", path.display())]
    NotADataDir {
        /// The directory.
        path: PathBuf,
        /// The first name in the directory.
        holds: String,
    },
    /// A member's WAL is outside its data directory, and no WAL directory was given.
    #[error("the member in {} has a separate WAL directory, and its location is unknown", path.display())]
    LogElsewhere {
        /// The data directory, or a previous one that was renamed.
        path: PathBuf,
    },
    /// A file system is mounted inside a directory that would be renamed.
    #[error(
        "cannot move the old data aside, because it contains the mount point {}. After a reboot, \
         that file system would be mounted at the same path, and etcd would use its old files",
        mount_point.display()
    )]
    MountInside {
        /// The mount point.
        mount_point: PathBuf,
    },
    /// There is nothing to resume or to roll back.
    #[error("nothing to {verb} in {}: {reason}", target.display())]
    NothingTo {
        /// The requested action: "resume", "roll back" or "install".
        verb: &'static str,
        /// The data directory.
        target: PathBuf,
        /// Why the action is not possible.
        reason: &'static str,
    },
    /// The journal of a restore cannot be read.
    #[error("invalid restore journal {}: {reason}", journal.display())]
    Journal {
        /// The path of the journal.
        journal: PathBuf,
        /// Why the journal is invalid.
        reason: String,
    },
    /// A path that the restore needs already exists, and the restore did not create it.
    #[error("{} already exists, and was not created by an unfinished restore", path.display())]
    InTheWay {
        /// The existing path.
        path: PathBuf,
    },
    /// A path that must be a directory is another kind of file.
    #[error("{} is not a directory", path.display())]
    NotADirectory {
        /// The path that is not a directory.
        path: PathBuf,
    },
    /// A path that must be a file is a directory.
    #[error("{} is a directory, but a file is required", path.display())]
    NotAFile {
        /// The path of the directory.
        path: PathBuf,
    },
    /// Exchanging the directories failed, and so did undoing it.
    #[error("{error}; the rollback also failed: {undo}")]
    Stuck {
        /// The data directory.
        data_dir: PathBuf,
        /// The error of the exchange.
        error: Box<Error>,
        /// The error of the rollback.
        undo: Box<Error>,
    },
    /// A fence ID is invalid.
    #[error("invalid fence ID \"{id}\": expected 1 to 64 letters, digits or hyphens")]
    FenceId {
        /// The invalid ID.
        id: String,
    },
    /// Another operation has fenced the directory.
    #[error("etcd cannot start on {}, because an unfinished Rekindle operation (ID \"{id}\") has \
         blocked it", path.display())]
    FencedBy {
        /// The fenced path.
        path: PathBuf,
        /// The ID of the other operation's fence.
        id: String,
    },
    /// The fence was removed, or was never created.
    #[error("{} is not fenced by operation {id}: the fence was removed or never created", path.display())]
    NotFenced {
        /// The path that should be fenced.
        path: PathBuf,
        /// The ID of the expected fence.
        id: String,
    },
    /// The operation was canceled on request.
    #[error("interrupted")]
    Interrupted,
}

/// Adds the operation and the path to an [`io::Error`].
pub(crate) trait At<T> {
    fn at(self, action: &'static str, path: &Path) -> Result<T, Error>;
}

impl<T> At<T> for io::Result<T> {
    fn at(self, action: &'static str, path: &Path) -> Result<T, Error> {
        self.map_err(|error| Error::Io { action, path: path.to_owned(), error })
    }
}
