//! The input of a command: a snapshot, a db file, a stopped member's data directory, or a restore
//! point in an archive.

use crate::access::old_versions::explain_snapshot;
use crate::access::snapshots::SnapshotHistory;
use crate::runtime::context::{Context, OpenedSource};
use crate::runtime::error::{Failure, FailureKind, suggest};
use crate::runtime::options::{PointOptions, ReadKeyOptions, StorageOptions};
use crate::runtime::text::count;
use crate::runtime::time::format_time;
use crate::runtime::ui::STANDARD_STREAM;
use alternatives::{remedy_before_corruption, suggest_intact_point};
use bundle::{ExtractedDatabase, Strictness, Unpacker};
use download::fetch;
use foreign::objects::BrctlBackups;
use foreign::{TemporaryArchive, import_for_restore};
use point::{narrow, parse_source, selector_from_options};
use rekindle_archive::format::header::Moment;
use rekindle_archive::points::{Position, Selector};
use rekindle_archive::{BaseEntry, BaseRecords, Location};
use rekindle_bolt::{Piece, ReadAt};
use rekindle_datadir::{FileSource, SnapshotDigest};
use rekindle_etcd::digest::{self, DIGEST_BYTES, DigestFault, Sha256Digest};
use rekindle_etcd::{Backend, Crc32c, HashKv, HashRequest, Revision};
use rekindle_os::advice;
use rekindle_protocol::exit::Code;
use replay::ReplayedWal;
use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use tempfile::TempDir;

mod alternatives;
mod archive;
pub mod at_rest;
mod auth;
mod bundle;
pub mod choice;
pub mod completion;
mod conflicts;
mod corrupt;
mod disputes;
mod download;
pub(crate) mod folder;
pub mod foreign;
mod idle;
mod length;
mod omission;
pub mod point;
pub mod point_names;
mod position;
mod replay;
mod resolution;
mod staleness;
pub mod v2_keys;
mod visit;
mod wal;

pub use archive::ArchivePoint;
pub(crate) use archive::MAX_CHANGE_SCAN_BYTES;
pub use auth::AuthPolicy;
pub use bundle::split_entry;
pub use corrupt::{SALVAGED_FILE, salvage_command};
pub(crate) use length::LengthFault;
pub use omission::{LossOptions, Omission, Omissions};
pub use resolution::ambiguity_failure;
pub(crate) use resolution::resolve_point;
pub(crate) use visit::for_each_record;
pub(crate) use wal::read_required_wal;
pub use wal::{AppliedState, WalFault, WalSummary, newest_valid_snapshot, read_wal, visit_wal};

/// The name of standard input in messages. Unlike `-`, it can be followed by `#ENTRY`.
const STDIN_PATH: &str = "/dev/stdin";
/// Size of each read when computing a checksum, in bytes.
const DIGEST_CHUNK_BYTES: usize = 256 << 10;
/// Number of checksum reads that are prefetched.
const DIGEST_PREFETCH_CHUNKS: u64 = 2;

/// An opened source. Its [`ReadAt`] implementation reads the database file.
#[derive(Debug)]
pub struct Source {
    /// The path or URL as the user gave it.
    pub path: PathBuf,
    /// The kind of source, with its details.
    pub kind: SourceKind,
    /// The entry that was used, if the source is a tar or zip.
    pub bundle_entry: Option<String>,
    /// The time that a distribution's backup states for itself.
    pub taken_at: Option<Moment>,
    /// The entries of a data directory's WAL that have been applied, if that was requested.
    pub(crate) replayed: Option<ReplayedWal>,
    /// Whether the user asked for the newest backup, and not for a certain one.
    pub(crate) is_newest_wanted: bool,
    /// Whether an upload of this host's journal has moved the restore point.
    pub(crate) is_moved_by_journal: bool,
    /// The omissions that were found while the source was opened.
    pub(crate) omitted: Vec<Omission>,
    /// The cached result of [`Self::length_fault`].
    length_fault: OnceLock<Option<LengthFault>>,
    /// Whether the source was read from a file without a trailing SHA-256.
    lacks_hash: bool,
    bytes: SourceBytes,
    /// The directory of a temporary archive, which is removed on drop.
    _temporary: Option<TempDir>,
}

/// The storage behind a source's database.
#[derive(Debug)]
enum SourceBytes {
    File(FileSource),
    /// A base backup's frame: its database without the key versions.
    Memory(Vec<u8>),
}

/// The kinds of source.
#[derive(Debug)]
pub enum SourceKind {
    /// A snapshot with this trailing SHA-256, which is not yet verified.
    Snapshot(Sha256Digest),
    /// A database without a SHA-256: a db file copied from a data directory, or a truncated
    /// snapshot.
    Database,
    /// A stopped member's directory. The lock keeps etcd from starting while it is read.
    DataDir(Box<WalSummary>),
    /// A restore point in an archive.
    Base(Box<ArchivePoint>),
}

/// The options for opening a source that is remote, encrypted, or in an archive.
#[derive(Clone, Copy, Debug)]
pub struct SourceOptions<'a> {
    /// Settings for object storage.
    pub store: &'a StorageOptions,
    /// The staging directory for downloaded or unpacked snapshots.
    pub spool: Option<&'a Path>,
    /// The keys that decrypt an archive or a snapshot.
    pub keys: &'a ReadKeyOptions,
    /// The restore point flags, an alternative to `ARCHIVE@POINT`.
    pub point: Option<&'a PointOptions>,
    /// How to handle users and roles that changed after the restore point.
    pub auth_policy: AuthPolicy,
}

impl SourceOptions<'_> {
    /// The restore point that the options select, if any.
    fn selected_point(&self, context: &Context) -> Result<Option<Selector>, Failure> {
        self.point.map_or(Ok(None), |point| selector_from_options(point, context.started_at()))
    }
}

impl Source {
    /// Opens any kind of source: a local path, a URL, `ARCHIVE[@POINT]`, or `-` for standard input.
    pub fn open_any(
        context: &Context,
        path: &Path,
        wal_dir: Option<&Path>,
        options: &SourceOptions<'_>,
    ) -> Result<Self, Failure> {
        let source = Self::open_with(context, path, wal_dir, options, Strictness::Strict);
        context.record_source(match &source {
            Ok(source) if source.is_salvageable() => {
                OpenedSource { path: source.path.clone(), is_salvageable: true }
            }
            _ => OpenedSource { path: path.to_owned(), is_salvageable: false },
        });
        // A command that only reads the source loses nothing.
        if let (Ok(source), false) =
            (&source, matches!(options.auth_policy, AuthPolicy::Enforce(_)))
        {
            source.omitted.iter().for_each(|omission| context.warn(&omission.description));
        }
        source
    }

    /// Like [`Self::open_any`], for an input of a salvage; see [`Strictness::Lenient`].
    pub(crate) fn open_lenient(
        context: &Context,
        path: &Path,
        wal_dir: Option<&Path>,
        options: &SourceOptions<'_>,
    ) -> Result<Self, Failure> {
        Self::open_with(context, path, wal_dir, options, Strictness::Lenient)
    }

    fn open_with(
        context: &Context,
        path: &Path,
        wal_dir: Option<&Path>,
        options: &SourceOptions<'_>,
        strictness: Strictness,
    ) -> Result<Self, Failure> {
        let Some(text) = path.to_str() else { return Self::open(path, wal_dir) };
        let refuse_wal_dir = || wal_dir.map_or(Ok(()), |_| Err(wal_dir_error()));
        if text == STANDARD_STREAM {
            refuse_wal_dir()?;
            let path = Path::new(STDIN_PATH);
            refuse_archive_flags(context, path, options)?;
            let unpacker = Unpacker { context, path, entry: None, options, strictness };
            return Self::from_unpacked(path, unpacker.unpack_pipe(context.binary_input()?)?);
        }
        if let Some((archive, point)) = parse_source(context, text, options.store)? {
            refuse_wal_dir()?;
            let point = merge_point(context, text, point, options)?;
            let opened =
                ArchivePoint::open(context, archive, options.keys, &point, options.auth_policy);
            // A command may have two sources, so name the one that is ambiguous.
            let opened = opened.map_err(|failure| match failure.kind {
                FailureKind::Ambiguous => Failure { path: Some(path.to_owned()), ..failure },
                _ => failure,
            })?;
            return Ok(Self::from_archive(path, opened));
        }
        let (text, entry) = split_entry(text);
        let (path, location) = (Path::new(text), Location::parse(text)?);
        if let Location::Directory(path) = &location {
            // Report a mistyped path as not found, before any error about flags.
            std::fs::metadata(path).map_err(|error| Failure::io("opening", path, &error))?;
        }
        if entry.is_none()
            && let Some(objects) = BrctlBackups::find(context, &location, options.store)?
        {
            refuse_wal_dir()?;
            return Self::from_brctl(context, path, &objects, options);
        }
        refuse_archive_flags(context, path, options)?;
        let unpacker = Unpacker { context, path, entry, options, strictness };
        match (&location, wal_dir) {
            (_, None) => Self::from_location(&unpacker, &location),
            (Location::Directory(path), Some(_)) if entry.is_none() => {
                strictness.refuse_keys(path, options.keys)?;
                Self::open(path, wal_dir)
            }
            (Location::Directory(_), Some(_)) => {
                Err(Failure::usage("a WAL directory cannot be used with a tar or zip file"))
            }
            (Location::Bucket { .. }, Some(_)) => Err(wal_dir_error()),
        }
    }

    /// Opens a file, an object, a pipe, a backup folder or a data directory.
    fn from_location(unpacker: &Unpacker<'_>, location: &Location) -> Result<Self, Failure> {
        let Unpacker { context, options, .. } = *unpacker;
        let open = |backup: &str| {
            let path = Path::new(backup);
            Self::from_single(&Unpacker { path, ..*unpacker }, &Location::parse(backup)?)
        };
        let unpack = |backup: &str| Ok(SnapshotHistory::read(&open(backup)?.backend()?, None)?);
        let (store, policy) = (options.store, options.auth_policy);
        let newest = || folder::newest_backup(context, location, store, policy, Some(&unpack));
        let backup = match location {
            Location::Directory(path) if path.is_dir() => match newest()? {
                Some(backup) => backup,
                None => {
                    unpacker.strictness.refuse_keys(path, options.keys)?;
                    return Self::open(path, None);
                }
            },
            Location::Directory(_) => return Self::from_single(unpacker, location),
            // Only a failed download tells a folder from an object.
            Location::Bucket { .. } => match Self::from_single(unpacker, location) {
                Err(failure) if failure.code == Code::NotFound => match newest() {
                    Ok(Some(backup)) => backup,
                    Err(failure) if matches!(failure.code, Code::Refused | Code::Interrupted) => {
                        return Err(failure);
                    }
                    _ => return Err(explain_snapshot(context, location, options.store, failure)),
                },
                opened => return opened,
            },
        };
        let mut source = Self { is_newest_wanted: true, ..open(&backup.location)? };
        source.omitted.extend(backup.omission);
        Ok(source)
    }

    /// Opens a file, an object or a pipe, decrypting and unpacking it first if necessary.
    fn from_single(unpacker: &Unpacker<'_>, location: &Location) -> Result<Self, Failure> {
        let Unpacker { context, options, .. } = *unpacker;
        let (path, file) = match location {
            Location::Directory(path)
                if path.metadata().is_ok_and(|it| it.file_type().is_fifo()) =>
            {
                let pipe =
                    File::open(path).map_err(|error| Failure::io("opening", path, &error))?;
                return Self::from_unpacked(path, unpacker.unpack_pipe(pipe)?);
            }
            Location::Directory(path) => (path.as_path(), open_file(path)?),
            Location::Bucket { .. } => (unpacker.path, fetch(context, location, options)?),
        };
        let source = match unpacker.unpack_file(file.file()) {
            Ok(Some(unpacked)) => Self::from_unpacked(path, unpacked)?,
            Err(failure) if !unpacker.is_corrupt_database(&file) => return Err(failure),
            _ => Self::from_file(path, file)?,
        };
        source.ensure_unlocked()?;
        let taken_at = folder::backup_time(context, &path.to_string_lossy(), options.store);
        Ok(Self { taken_at, ..source })
    }

    /// Opens a restore point in etcdbrctl's backups through a temporary archive.
    fn from_brctl(
        context: &Context,
        path: &Path,
        objects: &BrctlBackups,
        options: &SourceOptions<'_>,
    ) -> Result<Self, Failure> {
        let point = options.selected_point(context)?.unwrap_or_default();
        let TemporaryArchive { archive, directory, lacks_hash, omission } =
            import_for_restore(context, objects, &point, options.spool)?;
        let base = ArchivePoint::open(
            context,
            archive,
            &ReadKeyOptions::default(),
            &point,
            options.auth_policy,
        )?;
        let mut source =
            Self { lacks_hash, _temporary: Some(directory), ..Self::from_archive(path, base) };
        source.omitted.extend(omission);
        Ok(source)
    }

    /// Whether the source is a temporary archive that was built for this command.
    pub(crate) fn is_temporary(&self) -> bool {
        self._temporary.is_some()
    }

    fn from_unpacked(path: &Path, unpacked: ExtractedDatabase) -> Result<Self, Failure> {
        let ExtractedDatabase { file, entry, omitted } = unpacked;
        let Some(entry) = entry else { return Self::from_file(path, file) };
        let path = PathBuf::from(format!("{}#{entry}", path.display()));
        Ok(Self { bundle_entry: Some(entry), omitted, ..Self::from_file(&path, file)? })
    }

    /// Opens an uncompressed file as a snapshot or, if it has no SHA-256, as a db file.
    pub(crate) fn from_file(path: &Path, file: FileSource) -> Result<Self, Failure> {
        let digest = stored_digest(&file).map_err(|error| Failure::io("reading", path, &error))?;
        let kind = digest.map_or(SourceKind::Database, SourceKind::Snapshot);
        Ok(Self::new(path, kind, SourceBytes::File(file)))
    }

    /// The source that reads an opened restore point.
    pub fn of_point(point: &ArchivePoint) -> Self {
        Self::from_archive(point.exact_argument().as_ref(), point.clone())
    }

    pub(crate) fn from_archive(path: &Path, base: ArchivePoint) -> Self {
        let bytes = SourceBytes::Memory(base.base.frame.clone());
        let (is_newest_wanted, omitted) =
            (base.selector.at == Position::Latest, base.omitted.clone());
        Self {
            is_newest_wanted,
            omitted,
            ..Self::new(path, SourceKind::Base(Box::new(base)), bytes)
        }
    }

    fn new(path: &Path, kind: SourceKind, bytes: SourceBytes) -> Self {
        let lacks_hash = matches!(kind, SourceKind::Database);
        Self {
            path: path.to_owned(),
            kind,
            bundle_entry: None,
            taken_at: None,
            replayed: None,
            is_newest_wanted: false,
            is_moved_by_journal: false,
            omitted: Vec::new(),
            length_fault: OnceLock::new(),
            lacks_hash,
            bytes,
            _temporary: None,
        }
    }

    /// Fails if the source was read from a file without a SHA-256, so that nothing shows whether it is intact.
    pub fn require_hash(&self) -> Result<(), Failure> {
        if !self.lacks_hash {
            return Ok(());
        }
        self.backend()?;
        Err(self.missing_hash_error())
    }

    /// The failure for a database that does not end with a SHA-256.
    pub(crate) fn missing_hash_error(&self) -> Failure {
        self.extra_bytes_error().unwrap_or_else(|| {
            let reason = match self.length_fault() {
                Some(fault) => fault.to_string(),
                None => "it is a db file or a truncated snapshot".to_owned(),
            };
            let message = format!("{} has no SHA-256 checksum: {reason}", self.path.display());
            let failure = Failure::new(Code::BadData, message).about(&self.path);
            let remedy = "do one of these:\n  - If the file is a snapshot, fetch the snapshot again.\
             \n  - If it is a db file copied from a stopped member, add --skip-hash-check";
            match self.length_fault() {
                Some(LengthFault::Truncated { .. }) => failure
                    .of_kind(FailureKind::CorruptDatabase)
                    .remedy(format!("{remedy}\n  - Otherwise, use another backup")),
                _ => failure
                    .remedy(remedy)
                    .or_again_with(["--skip-hash-check"], "accept a db file without a checksum"),
            }
        })
    }

    /// Whether the source's base backup, or a change log segment that it needs, has since been
    /// removed from the archive.
    pub(crate) fn is_removed_from_archive(&self) -> bool {
        let SourceKind::Base(base) = &self.kind else { return false };
        let is_same = |other: &BaseEntry| other.name == base.entry.name;
        let is_gone = base.archive.uncached().list().is_ok_and(|it| !it.bases.iter().any(is_same));
        let lacks = |tail| base.archive.has_tail(tail).is_ok_and(|has| !has);
        is_gone || base.tail.as_ref().is_some_and(lacks)
    }

    /// Computes the source's HashKV as etcd would report it.
    pub fn hash_kv(&self, request: &HashRequest) -> Result<HashKv, Failure> {
        let backend = self.backend()?;
        let hash = match self.records()? {
            Some(mut records) => backend.hash_kv_of(&mut records, request).map_err(Failure::from),
            None => backend.hash_kv(request).map_err(Failure::from),
        };
        hash.map_err(|failure| failure.with_path(&self.path))
    }

    /// If `failure` is due to corrupt archive data, adds a remedy that names an intact restore
    /// point.
    pub(crate) fn suggest_intact_point(&self, context: &Context, failure: Failure) -> Failure {
        match &self.kind {
            SourceKind::Base(base) => {
                match remedy_before_corruption(context, &failure, &base.archive, &base.entry) {
                    Some(remedy) => failure.remedy(remedy),
                    None => suggest_intact_point(context, failure, &base.archive, &base.entry),
                }
            }
            _ => failure,
        }
    }

    /// Opens a local file or data directory.
    pub fn open(path: &Path, wal_dir: Option<&Path>) -> Result<Self, Failure> {
        let found =
            std::fs::metadata(path).map_err(|error| Failure::io("opening", path, &error))?;
        if found.is_dir() {
            return Self::open_directory(path, wal_dir);
        }
        let source = Self::from_file(path, open_file(path)?)?;
        source.ensure_unlocked()?;
        Ok(source)
    }

    fn ensure_unlocked(&self) -> Result<(), Failure> {
        match (&self.kind, &self.bytes) {
            (SourceKind::Database, SourceBytes::File(file)) => {
                ensure_unlocked(file.file(), &self.path)
            }
            _ => Ok(()),
        }
    }

    fn open_directory(path: &Path, wal_dir: Option<&Path>) -> Result<Self, Failure> {
        let database = find_database(path)?;
        let file = open_file(&database)?;
        lock_shared(file.file(), path)?;
        Self::from_directory(path, wal_dir, &database, file)
    }

    /// Opens a data directory without locking it, while etcd may be running. Concurrent writes can
    /// look like corruption.
    pub fn open_unlocked(path: &Path, wal_dir: Option<&Path>) -> Result<Self, Failure> {
        let database = find_database(path)?;
        let file = open_file(&database)?;
        Self::from_directory(path, wal_dir, &database, file)
    }

    fn from_directory(
        path: &Path,
        wal_dir: Option<&Path>,
        database: &Path,
        file: FileSource,
    ) -> Result<Self, Failure> {
        let beside = database.parent().and_then(Path::parent).map(|member| member.join("wal"));
        let log = match (wal_dir, beside) {
            (Some(directory), _) => read_required_wal(directory)?,
            (None, Some(beside)) if path_exists(&beside)? => read_wal(&beside)?,
            _ => WalSummary::default(),
        };
        let (kind, bytes) = (SourceKind::DataDir(Box::new(log)), SourceBytes::File(file));
        Ok(Self::new(path, kind, bytes))
    }

    /// Enables prefetching on a second thread, for commands that do no other work in parallel.
    pub fn with_read_ahead(self) -> Self {
        let bytes = match self.bytes {
            SourceBytes::File(file) => SourceBytes::File(file.reading_ahead()),
            memory => memory,
        };
        Self { bytes, ..self }
    }

    /// The database file, after any download or unpacking; `None` for an archive.
    pub fn file(&self) -> Option<&File> {
        match &self.bytes {
            SourceBytes::File(file) => Some(file.file()),
            SourceBytes::Memory(_) => None,
        }
    }

    /// Opens the source as an etcd backend database.
    pub fn backend(&self) -> Result<Backend<&Self>, Failure> {
        Backend::open(self)
            .map_err(|error| self.leading_bytes_error().unwrap_or_else(|| self.open_failure(error)))
    }

    /// A reader for an archive's key versions; `None` if they are in the database file itself.
    pub fn records(&self) -> Result<Option<BaseRecords>, Failure> {
        let SourceKind::Base(base) = &self.kind else { return Ok(None) };
        let ArchivePoint { archive, entry, base, tail, .. } = &**base;
        Ok(Some(BaseRecords::with_tail(archive, entry, base, tail.as_ref())?))
    }

    /// The first revision whose keys may be attached to leases that the backup does not record.
    pub(crate) fn unknown_leases_from(&self) -> Option<Revision> {
        match &self.kind {
            SourceKind::Base(base) => base.unknown_leases_from,
            _ => None,
        }
    }

    /// The leases that the change log and the next base backup have recorded.
    pub(crate) fn later_leases(&self) -> Option<&rekindle_etcd::restore::KnownLeases> {
        let SourceKind::Base(base) = &self.kind else { return None };
        base.tail.as_ref().map(|tail| &tail.leases)
    }

    /// Describes the source for display.
    pub fn describe(&self) -> String {
        if let Some(LengthFault::ExtraBytes { extra, .. }) = self.length_fault() {
            return format!("snapshot followed by {}", count(extra, "extra byte"));
        }
        let taken = self.taken_at.map(|time| format!(" from {}", format_time(time)));
        let taken = taken.unwrap_or_default();
        let base = match &self.kind {
            SourceKind::Snapshot(_) => return format!("snapshot{taken}"),
            SourceKind::Database => return format!("db file{taken} without a SHA-256 checksum"),
            SourceKind::DataDir(_) => return "data directory of a stopped member".to_owned(),
            SourceKind::Base(base) => base,
        };
        let facts = &base.entry.header.facts;
        let name = base.entry.file_name();
        let (revision, when) = (base.revision(), base.describe_time());
        let extent = match (base.base_revision, &base.tail) {
            (Some(own), _) => {
                format!("at revision {own},\n  rolled back to revision {revision} ({when})")
            }
            (None, Some(_)) => format!(
                "at revision {} ({}),\n  plus the change log up to revision {revision} ({when})",
                facts.last,
                format_time(facts.state_at)
            ),
            (None, None) => format!("at revision {revision} ({when})"),
        };
        format!("base backup in an archive\n  {name}\n  of cluster {} {extent}", facts.cluster)
    }

    /// The `source` value of `status -w json` and `-w fields`. Scripts may match this text, so it
    /// must not change; [`Self::describe`] is the text for people.
    pub(crate) fn status_field(&self) -> String {
        match &self.kind {
            SourceKind::Snapshot(_) => "snapshot".to_owned(),
            SourceKind::Database => "db file without a SHA-256 at its end".to_owned(),
            SourceKind::DataDir(_) => "data directory of a stopped member".to_owned(),
            SourceKind::Base(base) => {
                let facts = &base.entry.header.facts;
                let name = base.entry.file_name();
                let (cluster, time) = (facts.cluster, format_time(facts.state_at));
                if let Some(own) = base.base_revision {
                    return format!(
                        "base of an archive\n  {name}\n  of cluster {cluster}, which has revision {own} and \
                         those before,\n  taken up to revision {} of {}",
                        facts.last,
                        base.describe_time()
                    );
                }
                let Some(tail) = &base.tail else {
                    return format!(
                        "base of an archive\n  {name}\n  of cluster {cluster}, as of {time}"
                    );
                };
                format!(
                    "base of an archive and its log\n  {name}\n  of cluster {cluster}, revision {} of \
                     {time},\n  and the log from there to revision {} of {}",
                    facts.last,
                    tail.to,
                    base.describe_time()
                )
            }
        }
    }

    /// Verifies a snapshot's SHA-256. Setting `stop` interrupts the verification.
    pub(crate) fn verify_digest(&self, stop: &AtomicBool) -> Result<Sha256Digest, Failure> {
        let mut digest = SnapshotDigest::new();
        self.read_all(stop, |bytes| digest.update(bytes))?;
        digest.finish().map_err(|error| {
            self.extra_bytes_error().unwrap_or_else(|| digest_failure(&error).with_path(&self.path))
        })
    }

    /// Reads all of the source's data, and verifies the checksums that it has. An interrupt does not end this.
    pub fn read_through(&self) -> Result<(), Failure> {
        match self.kind {
            SourceKind::Snapshot(_) => self.verify_digest(&AtomicBool::new(false)).map(drop),
            _ => self.hash_kv(&HashRequest::default()).map(drop),
        }
    }

    /// Verifies the file's CRC-32C against `want`, which was computed when the file was written.
    pub(crate) fn verify_crc(&self, want: u32, stop: &AtomicBool) -> Result<(), Failure> {
        let mut crc = Crc32c::new();
        self.read_all(stop, |bytes| crc.update(bytes))?;
        match crc.value() == want {
            true => Ok(()),
            false => {
                let message = format!(
                    "checksum mismatch in {}: the data read back differs from the data written",
                    self.path.display()
                );
                Err(Failure::new(Code::BadData, message).remedy(advice::alternative(
                    "use --spool to choose a directory on another disk, and check this host's \
                     disk and memory for faults",
                )))
            }
        }
    }

    /// Reads the whole file sequentially, and passes each chunk to `each`.
    pub(crate) fn read_all(
        &self,
        stop: &AtomicBool,
        mut each: impl FnMut(&[u8]),
    ) -> Result<(), Failure> {
        let SourceBytes::File(file) = &self.bytes else {
            return Err(Failure::usage(
                "cannot verify a snapshot SHA-256: the source is a base backup in an archive, and \
                 it has none",
            ));
        };
        // Hashing is the slowest part of a restore, so prefetch to keep it from waiting on reads.
        let file = file.shared().reading_ahead();
        let _ = rustix::fs::fadvise(file.file(), 0, None, rustix::fs::Advice::Sequential);
        let mut buffer = Vec::new();
        let piece = |number: u64| {
            let offset = number.saturating_mul(DIGEST_CHUNK_BYTES as u64);
            let left = usize::try_from(file.size().saturating_sub(offset)).unwrap_or(usize::MAX);
            [Piece { offset, len: left.min(DIGEST_CHUNK_BYTES) }]
        };
        for number in 0..file.size().div_ceil(DIGEST_CHUNK_BYTES as u64) {
            if stop.load(Ordering::Relaxed) {
                return Err(Failure::interrupted());
            }
            file.will_read(&piece(number + DIGEST_PREFETCH_CHUNKS));
            file.read_pieces(&mut buffer, &piece(number))
                .map_err(|error| Failure::io("reading", &self.path, &error))?;
            each(&buffer);
        }
        Ok(())
    }
}

/// Combines the restore point in `argument` with the one that the options select.
fn merge_point(
    context: &Context,
    argument: &str,
    point: Selector,
    options: &SourceOptions<'_>,
) -> Result<Selector, Failure> {
    let Some(selected) = options.selected_point(context)? else { return Ok(point) };
    if point::names_latest(argument) || point.at != Position::Latest {
        let message = format!("the restore point is specified twice: in {argument} and by a flag");
        return Err(Failure::usage(message).remedy("remove either the @POINT suffix or the flag"));
    }
    narrow(point, selected)
}

fn wal_dir_error() -> Failure {
    Failure::usage(
        "a WAL directory can be used only with a data directory, not with an archive or object \
         storage, or with standard input",
    )
}

/// Rejects the flags that apply only to an archive, for a source that is not one.
fn refuse_archive_flags(
    context: &Context,
    path: &Path,
    options: &SourceOptions<'_>,
) -> Result<(), Failure> {
    if options.selected_point(context)?.is_some() {
        let message =
            format!("cannot select a restore point in {}: it is not an archive", path.display());
        return Err(Failure::usage(message)
            .remedy("remove --to-revision, --to-time, --latest and --timeline"));
    }
    if let AuthPolicy::Enforce(Some(_)) = options.auth_policy {
        let message = format!(
            "--accept-auth-from requires an archive, but {} is not an archive",
            path.display()
        );
        return Err(Failure::usage(message).remedy("remove --accept-auth-from"));
    }
    Ok(())
}

fn digest_failure(error: &DigestFault) -> Failure {
    Failure::new(Code::BadData, error.to_string()).of_kind(FailureKind::CorruptDatabase).remedy(
        "use another copy of the snapshot, or use another backup. This file differs from \
            the one that was saved",
    )
}

impl ReadAt for Source {
    fn size(&self) -> u64 {
        match &self.bytes {
            SourceBytes::File(file) => file.size(),
            SourceBytes::Memory(bytes) => bytes.size(),
        }
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        match &self.bytes {
            SourceBytes::File(file) => file.read_exact_at(buf, offset),
            SourceBytes::Memory(bytes) => bytes.read_exact_at(buf, offset),
        }
    }

    fn read_pieces(&self, buf: &mut Vec<u8>, pieces: &[Piece]) -> io::Result<()> {
        match &self.bytes {
            SourceBytes::File(file) => file.read_pieces(buf, pieces),
            SourceBytes::Memory(bytes) => bytes.read_pieces(buf, pieces),
        }
    }

    fn will_read(&self, pieces: &[Piece]) {
        if let SourceBytes::File(file) = &self.bytes {
            file.will_read(pieces);
        }
    }
}

/// The path of the db file under `path`, which is a data directory or its `member` subdirectory.
pub fn find_database(path: &Path) -> Result<PathBuf, Failure> {
    for below in ["member/snap/db", "snap/db"] {
        let database = path.join(below);
        if path_exists(&database)? {
            return Ok(database);
        }
    }
    let message = format!("no etcd data in {}: the file member/snap/db is missing", path.display());
    let remedy = match path.join("member/wal").is_dir() {
        true => corrupt::lost_database_remedy(path),
        false => "specify a snapshot file, a db file, an etcd data directory or an archive".into(),
    };
    Err(Failure::new(Code::NotFound, message).remedy(remedy))
}

/// Whether `path` exists. Other errors, such as a denied permission, are failures.
fn path_exists(path: &Path) -> Result<bool, Failure> {
    match std::fs::metadata(path) {
        Ok(_) => Ok(true),
        Err(error)
            if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) =>
        {
            Ok(false)
        }
        Err(error) => Err(Failure::io("opening", path, &error)),
    }
}

fn open_file(path: &Path) -> Result<FileSource, Failure> {
    FileSource::open(path).map_err(|error| Failure::io("opening", path, &error))
}

fn stored_digest(file: &FileSource) -> io::Result<Option<Sha256Digest>> {
    if !digest::has_digest(file.size()) {
        return Ok(None);
    }
    let mut bytes = [0; DIGEST_BYTES];
    file.read_exact_at(&mut bytes, file.size() - DIGEST_BYTES as u64)?;
    Ok(Some(Sha256Digest(bytes)))
}

/// Refuses a db file that a running etcd has locked. The lock is released again, because the
/// restore may move aside the directory that contains the file. Lock errors are ignored, because
/// some file systems have no locks.
fn ensure_unlocked(file: &File, path: &Path) -> Result<(), Failure> {
    match file.try_lock_shared() {
        Ok(()) => file.unlock().map_err(|error| Failure::io("unlocking", path, &error)),
        Err(TryLockError::WouldBlock) => {
            let message = format!(
                "{} is locked by a running process, and could change while it is read",
                path.display()
            );
            Err(Failure::refused(message).remedy(advice!(
                "take a snapshot of the running member with ",
                suggest::save_snapshot(),
                ", or stop the member first"
            )))
        }
        Err(TryLockError::Error(_)) => Ok(()),
    }
}

/// Takes a shared lock that keeps etcd from starting on the data directory. Fails if etcd is
/// running.
fn lock_shared(file: &File, path: &Path) -> Result<(), Failure> {
    match file.try_lock_shared() {
        Ok(()) => Ok(()),
        Err(TryLockError::WouldBlock) => {
            let message = format!("{}: etcd is running on this data directory", path.display());
            Err(Failure::refused(message).remedy(advice!(
                "take a snapshot of the running member with ",
                suggest::save_snapshot(),
                ", or stop the member first"
            )))
        }
        Err(TryLockError::Error(error)) => Err(Failure::io("locking", path, &error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_not_found_only_for_missing_paths() {
        let directory = tempfile::tempdir().unwrap();
        let open = || Source::open(directory.path(), None).unwrap_err();
        let failure = open();
        assert_eq!(failure.code, Code::NotFound);
        assert!(failure.message.ends_with("member/snap/db is missing"), "{failure}");
        // A symlink loop stands in for a permission error, which root cannot get.
        std::os::unix::fs::symlink("member", directory.path().join("member")).unwrap();
        let failure = open();
        assert_eq!(failure.code, Code::Failed);
        assert!(failure.message.starts_with("opening "), "{failure}");
    }
}
