//! Finds, downloads, decompresses and decrypts other tools' backups.

use crate::access::spool::{Spool, free_space};
use crate::runtime::context::Context;
use crate::runtime::error::{Failure, FailureKind};
use crate::runtime::options::StorageOptions;
use crate::runtime::text;
use crate::source::download::unnamed_file;
use rekindle_archive::{Location, ObjectReader, Store};
use rekindle_datadir::FileSource;
use rekindle_import::{
    DeltaChange, DeltaReader, MAX_UNPACKED_BYTES, SnapshotChain, SnapshotName, UnpackError,
    copy_snapshot,
};
use rekindle_os::advice;
use rekindle_protocol::exit::Code;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

/// Number of changes per batch sent by the reader thread. At most `MAX_QUEUED_BATCHES` batches are queued.
const BATCH_SIZE: usize = 256;
const MAX_QUEUED_BATCHES: usize = 8;
/// Bytes that must stay free on the staging directory's file system.
const SPACE_MARGIN: u64 = 64 << 20;

/// A location that contains etcdbrctl backups, with their parsed names.
#[derive(Debug)]
pub(crate) struct BrctlBackups {
    /// The location.
    pub store: Store,
    /// The full and delta snapshots.
    pub names: Vec<SnapshotName>,
    /// The objects that are named like snapshots, but have an unknown extension.
    pub unsupported: Vec<SnapshotName>,
}

impl BrctlBackups {
    /// Lists the etcdbrctl backups at `location`; `None` if there are none.
    pub(crate) fn find(
        context: &Context,
        location: &Location,
        store: &StorageOptions,
    ) -> Result<Option<Self>, Failure> {
        let is_candidate = match location {
            Location::Directory(path) => looks_like_brctl_directory(path),
            // A name with a file extension is a single snapshot.
            Location::Bucket { prefix, .. } => {
                !prefix.rsplit('/').next().is_some_and(|it| it.contains('.'))
            }
        };
        if !is_candidate {
            return Ok(None);
        }
        let store = store.clone().read_only().open(context, location)?;
        let listed = store.list("")?;
        let names: Vec<_> = listed.iter().filter_map(|it| SnapshotName::parse(&it.name)).collect();
        let others = listed.iter().filter(|object| SnapshotName::parse(&object.name).is_none());
        let unsupported = others.filter_map(|object| {
            let stem = object.name.rsplit('/').next()?.split('.').next()?;
            Some(SnapshotName { name: object.name.clone(), ..SnapshotName::parse(stem)? })
        });
        let unsupported = unsupported.collect();
        Ok((!names.is_empty()).then_some(Self { store, names, unsupported }))
    }

    /// Describes the revisions after the end of `chain` that cannot be read; `None` if the backups show none.
    pub(crate) fn describe_unreachable(&self, chain: &SnapshotChain) -> Option<String> {
        let end = chain.last_revision();
        let unsupported = || self.unsupported.iter().filter(|object| object.last > end);
        let last = chain.unreachable.iter().chain(unsupported()).map(|object| object.last).max()?;
        let next = end.later(1)?;
        let cause = match unsupported().min_by_key(|object| object.last) {
            Some(object) => format!("{} has an unknown extension", object.name),
            None => format!("the delta snapshot with revision {next} is missing"),
        };
        Some(format!("{cause}, so {} cannot be restored", text::revision_range(next, last)))
    }
}

/// Checks whether the top level of `path` looks like etcdbrctl's, so that a mistyped path does not
/// cause a recursive listing of a whole disk.
fn looks_like_brctl_directory(path: &Path) -> bool {
    let entries = std::fs::read_dir(path).into_iter().flatten().filter_map(Result::ok);
    entries.filter_map(|entry| entry.file_name().into_string().ok()).any(|name| {
        let is_folder = name == "v1" || name == "v2" || name.starts_with("Backup-");
        is_folder || SnapshotName::parse(&name).is_some()
    })
}

/// Adapts an object's downloaded chunks to [`Read`].
struct ChunkReader {
    reader: ObjectReader,
    chunk: io::Cursor<Vec<u8>>,
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.fill_buf()?.is_empty() {
            match self.reader.next() {
                Some(piece) => {
                    self.chunk = io::Cursor::new(piece.map_err(io::Error::other)?.into());
                }
                None => return Ok(0),
            }
        }
        self.chunk.read(buffer)
    }
}

fn open_object(store: &Store, object: &SnapshotName) -> Result<Box<dyn Read>, Failure> {
    let reader = store.reader(&object.name)?;
    let pieces = BufReader::new(ChunkReader { reader, chunk: io::Cursor::default() });
    object
        .codec
        .decompress(pieces)
        .map_err(|error| bad_object_error(store, object, &error.to_string()))
}

fn bad_object_error(store: &Store, object: &SnapshotName, error: &str) -> Failure {
    let message = format!(
        "cannot unpack the backup file {}. Details: {error}",
        store.full_name(&object.name)
    );
    Failure::new(Code::BadData, message).remedy(
        "to restore the data from before this snapshot, add --to-revision with an earlier \
             revision",
    )
}

/// Downloads and decompresses a full snapshot into an unnamed spool file, which disappears when it
/// is closed.
pub(crate) fn fetch_full_snapshot(
    store: &Store,
    object: &SnapshotName,
    spool: &Spool,
) -> Result<FileSource, Failure> {
    let mut file = unnamed_file(spool)?;
    let max_bytes = available_space(spool)?;
    copy_snapshot(open_object(store, object)?, &mut file, max_bytes).map_err(
        |error| match error {
            UnpackError::TooLarge { most } => too_large_error(&store.full_name(&object.name), most),
            error => bad_object_error(store, object, &error.to_string()),
        },
    )?;
    FileSource::of(file).map_err(|error| Failure::io("opening", &spool.file, &error))
}

/// Bytes that an unpacked snapshot may take in the staging directory.
pub(crate) fn available_space(spool: &Spool) -> Result<u64, Failure> {
    Ok(free_space(spool.directory())?.saturating_sub(SPACE_MARGIN).min(MAX_UNPACKED_BYTES))
}

/// The refusal for a file that needs more than `max_bytes` in the staging directory when
/// decompressed.
pub(crate) fn too_large_error(name: &str, max_bytes: u64) -> Failure {
    if max_bytes == MAX_UNPACKED_BYTES {
        let limit = text::format_bytes(MAX_UNPACKED_BYTES);
        return Failure::refused(format!("{name} is larger than {limit} when unpacked"))
            .remedy("unpack the snapshot into a file, and specify that file");
    }
    let message = format!(
        "not enough free space in the staging directory: {name} needs more than the available {} \
         when decompressed",
        text::format_bytes(max_bytes)
    );
    Failure::refused(message).of_kind(FailureKind::NoSpace).remedy(advice::alternative(
        "use --spool to choose a staging directory with more free space",
    ))
}

/// Reads delta snapshots on a separate thread and sends their changes in batches. An empty batch
/// marks the end of each delta snapshot.
pub(crate) fn stream_changes(
    store: &Store,
    objects: &[SnapshotName],
) -> Receiver<Result<Vec<DeltaChange>, Failure>> {
    let (to, changes) = sync_channel(MAX_QUEUED_BATCHES);
    let (store, objects) = (store.clone(), objects.to_vec());
    std::thread::spawn(move || {
        for object in &objects {
            if let Err(failure) = read_delta(&store, object, &to) {
                // A send error only means that the receiver has stopped.
                let _ = to.send(Err(failure));
                return;
            }
        }
    });
    changes
}

fn read_delta(
    store: &Store,
    object: &SnapshotName,
    to: &SyncSender<Result<Vec<DeltaChange>, Failure>>,
) -> Result<(), Failure> {
    let mut changes = DeltaReader::new(open_object(store, object)?);
    let mut batch = Vec::with_capacity(BATCH_SIZE);
    loop {
        let change =
            changes.next_change().map_err(|it| bad_object_error(store, object, &it.to_string()))?;
        let is_end = change.is_none();
        batch.extend(change);
        let is_full = is_end && !batch.is_empty() || batch.len() == BATCH_SIZE;
        if is_full && to.send(Ok(std::mem::take(&mut batch))).is_err() {
            return Ok(());
        }
        if is_end {
            // A send error only means that the receiver has stopped.
            let _ = to.send(Ok(batch));
            return Ok(());
        }
    }
}
