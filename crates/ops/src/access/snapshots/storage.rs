//! Operations on stored snapshots that work alike for files and objects.

use super::Encryption;
use crate::runtime::error::Failure;
use bytes::Bytes;
use jiff::Timestamp;
use rekindle_archive::ancestry::has_restored_revisions;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{EncryptedHeader, Recipient, Store, StoreErrorKind};
use rekindle_bolt::ReadAt;
use rekindle_config::units::KEPT_INFIX;
use rekindle_datadir::FileSource;
use rekindle_etcd::{Backend, Facts, Lineage};
use rekindle_os::directory::{Directory, split};
use rekindle_os::fs::{Durability, write_atomic};
use rekindle_protocol::exit::Code;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

/// Content of the marker file that flags a snapshot as the last one before a rollback. Only the
/// file's modification time is read.
const MARKER_TEXT: &str = "The cluster was rolled back after the snapshot of this name was taken.\nrekindle \
     prune-snapshots uses this file to keep that snapshot.\n";

/// Raft entries with which one member starts: one adds it, and one publishes its client URLs.
const MEMBER_ENTRIES: u64 = 2;

/// Where snapshots are stored. A name is a path for files, and is relative to the store for objects.
#[derive(Clone)]
#[expect(clippy::large_enum_variant, reason = "a command holds only a few of these")]
pub(crate) enum Storage {
    /// The local file system.
    Files,
    /// A folder in an object store.
    Objects(Store),
}

/// The properties of a stored snapshot that are readable without a private key.
pub(crate) struct SnapshotMetadata {
    /// When the file or object was written.
    pub modified: Moment,
    /// Whether the snapshot is encrypted with age.
    pub is_encrypted: bool,
    /// The snapshot's lineage, a summary that identifies its history. `None` if the snapshot is
    /// corrupt, compressed, or was encrypted by another program.
    pub lineage: Option<Lineage>,
    /// As in [`SnapshotHistory`].
    pub is_restored: bool,
}

/// What a snapshot shows about the history of its cluster.
pub(crate) struct SnapshotHistory {
    /// The summary by which snapshots are compared.
    pub lineage: Lineage,
    /// Whether the snapshot proves that its cluster began with a restore.
    pub is_restored: bool,
}

impl SnapshotHistory {
    /// Reads the history of a database; `earlier` is as for [`Lineage::of`].
    pub(crate) fn read<S: ReadAt>(
        backend: &Backend<S>,
        earlier: Option<&Lineage>,
    ) -> Result<Self, rekindle_etcd::Error> {
        Ok(Self::of_database(Lineage::of(backend, earlier)?, &backend.facts()?))
    }

    /// The history of a database with this lineage and these facts.
    pub(crate) fn of_database(lineage: Lineage, facts: &Facts) -> Self {
        // etcd 3.4, whose database has no term, may add a member without saving the index.
        if facts.term.is_none() {
            return Self::of_lineage(lineage);
        }
        let started = facts.members.iter().filter(|member| !member.client_urls.is_empty());
        Self::new(lineage, (facts.members.len() + started.count()) as u64)
    }

    /// The history of a snapshot whose members are unknown.
    pub(super) fn of_lineage(lineage: Lineage) -> Self {
        Self::new(lineage, MEMBER_ENTRIES)
    }

    fn new(lineage: Lineage, member_entries: u64) -> Self {
        let (revision, index) = (lineage.revision().get(), lineage.raft_index());
        Self { is_restored: has_restored_revisions(revision, index, member_entries), lineage }
    }
}

impl Storage {
    /// The path or URL of a name.
    pub(crate) fn location(&self, name: &str) -> String {
        match self {
            Self::Files => name.to_owned(),
            Self::Objects(store) => store.full_name(name),
        }
    }

    /// Reads a snapshot's metadata and history summary (lineage); `earlier` is as for
    /// [`Lineage::of`]. Returns `None` if there is no such snapshot.
    pub(crate) fn inspect(
        &self,
        name: &str,
        earlier: Option<&Lineage>,
    ) -> Result<Option<SnapshotMetadata>, Failure> {
        let path = Path::new(name);
        let Self::Objects(store) = self else {
            let Some(modified) = self.modified(name)? else { return Ok(None) };
            return match FileSource::open(path) {
                Ok(file) => read_metadata(&file, path, modified, earlier).map(Some),
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
                Err(error) => Err(Failure::io("opening", path, &error)),
            };
        };
        let Some(object) = store.open_ranged(name)? else { return Ok(None) };
        let stored = read_metadata(&object, path, object.modified(), earlier);
        match object.take_error() {
            Some(error) if error.kind == StoreErrorKind::NotFound => Ok(None),
            Some(error) => Err(error.into()),
            None => stored.map(Some),
        }
    }

    /// When a file or object was written. Returns `None` if it does not exist.
    fn modified(&self, name: &str) -> Result<Option<Moment>, Failure> {
        if let Self::Objects(store) = self {
            return Ok(store.open_ranged(name)?.map(|object| object.modified()));
        }
        match fs::metadata(name).and_then(|found| found.modified()) {
            Ok(time) => {
                Ok(Some(Moment(Timestamp::try_from(time).unwrap_or_default().as_millisecond())))
            }
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                Ok(None)
            }
            Err(error) => Err(Failure::io("inspecting", Path::new(name), &error)),
        }
    }

    /// The time at which a snapshot was marked as the last one before a rollback.
    pub(crate) fn marked_at(&self, name: &str) -> Result<Option<Moment>, Failure> {
        self.modified(&marker_name(name))
    }

    /// Marks a snapshot as the last one before a rollback. The marker is needed because only later
    /// snapshots show the rollback, and they may be pruned.
    pub(crate) fn mark(&self, name: &str) -> Result<(), Failure> {
        if self.marked_at(name)?.is_some() {
            return Ok(());
        }
        let marker = marker_name(name);
        let Self::Objects(store) = self else {
            let path = Path::new(&marker);
            let written = write_atomic(path, MARKER_TEXT, 0o666, Durability::Synced);
            return written.map_err(|error| Failure::io("writing", path, &error));
        };
        let mut upload = store.upload(&marker);
        upload.write(Bytes::from_static(MARKER_TEXT.as_bytes()))?;
        Ok(upload.complete()?)
    }

    /// Removes the marker file that flags a snapshot as the last one before a rollback.
    pub(crate) fn unmark(&self, name: &str) -> Result<(), String> {
        self.remove(&marker_name(name)).map(drop)
    }

    /// Removes a file or object. One that does not exist counts as removed. Returns `false` if a
    /// retention policy or hold protects the object.
    pub(crate) fn remove(&self, name: &str) -> Result<bool, String> {
        match self {
            Self::Files => {
                let removed = split(name.as_ref()).and_then(|(directory, file)| {
                    Directory::open_trusted(directory)?.remove_file(file)
                });
                match removed {
                    Err(error) if error.kind() != ErrorKind::NotFound => Err(error.to_string()),
                    _ => Ok(true),
                }
            }
            Self::Objects(store) => {
                store.remove_unless_retained(name).map_err(|error| error.to_string())
            }
        }
    }

    /// Keeps a snapshot that is about to be replaced under a second name, and returns that name. The name depends only on
    /// `stored`, so a retry or another host makes no further copy. With `recipients`, no plaintext is uploaded.
    pub(crate) fn preserve(
        &self,
        name: &str,
        stored: &SnapshotMetadata,
        recipients: &[Recipient],
    ) -> Result<String, Failure> {
        let time = Timestamp::from_millisecond(stored.modified.0).unwrap_or_default();
        let revision = stored.lineage.as_ref().map(|lineage| format!("-r{}", lineage.revision()));
        let time = time.strftime("%Y%m%dT%H%M%SZ");
        let copy = format!("{name}{KEPT_INFIX}{time}{}", revision.unwrap_or_default());
        // A copy that cannot be detected is written again, with the same contents.
        let is_concealed = matches!(self, Self::Objects(store) if store.is_concealed(&copy));
        if !is_concealed && self.modified(&copy)?.is_some() {
            return Ok(copy);
        }
        let Self::Objects(store) = self else {
            // Some network file systems have no hard links.
            let linked = fs::hard_link(name, &copy).or_else(|_| fs::rename(name, &copy));
            let synced = linked.and_then(|()| sync_parent(Path::new(name)));
            synced.map_err(|error| Failure::io("creating", Path::new(&copy), &error))?;
            return Ok(copy);
        };
        let mut pieces = store.reader(name)?.map(|piece| piece.map_err(Failure::from));
        let mut upload = store.upload(&copy);
        let mut write = |bytes| upload.write(bytes).map_err(Failure::from);
        match &stored.lineage {
            Some(lineage) if !stored.is_encrypted && !recipients.is_empty() => {
                Encryption { recipients, lineage }.encrypt(pieces, write)?;
            }
            _ => pieces.try_for_each(|piece| write(piece?))?,
        }
        upload.complete()?;
        Ok(copy)
    }
}

/// The name of the marker that flags a snapshot as the last one before a rollback. It is a hidden
/// file, so that a script that looks for the newest snapshot does not find it.
fn marker_name(name: &str) -> String {
    match name.rsplit_once('/') {
        Some((folder, file)) => format!("{folder}/.{file}.keep"),
        None => format!(".{name}.keep"),
    }
}

/// The snapshot that the marker file `name` flags, if it is such a file.
pub(super) fn marked_name(name: &str) -> Option<String> {
    let (folder, file) = name.split_at(name.rfind('/').map_or(0, |slash| slash + 1));
    Some(format!("{folder}{}", file.strip_prefix('.')?.strip_suffix(".keep")?))
}

fn sync_parent(path: &Path) -> io::Result<()> {
    Directory::open_trusted(split(path)?.0)?.sync()
}

fn read_metadata(
    source: &impl ReadAt,
    path: &Path,
    modified: Moment,
    earlier: Option<&Lineage>,
) -> Result<SnapshotMetadata, Failure> {
    let size = usize::try_from(source.size()).unwrap_or(usize::MAX);
    let mut start = vec![0; size.min(EncryptedHeader::BYTES)];
    source.read_exact_at(&mut start, 0).map_err(|error| Failure::io("reading", path, &error))?;
    let header = EncryptedHeader::parse(&start);
    let is_encrypted = header.is_some();
    let history = match header {
        Some(header) => header.lineage.map(SnapshotHistory::of_lineage),
        None => {
            let read = Backend::open(source).and_then(|it| SnapshotHistory::read(&it, earlier));
            match read.map_err(Failure::from) {
                Ok(history) => Some(history),
                Err(failure) if failure.code == Code::BadData => None,
                Err(failure) => return Err(failure.with_path(path)),
            }
        }
    };
    let is_restored = history.as_ref().is_some_and(|history| history.is_restored);
    let lineage = history.map(|history| history.lineage);
    Ok(SnapshotMetadata { modified, is_encrypted, lineage, is_restored })
}
