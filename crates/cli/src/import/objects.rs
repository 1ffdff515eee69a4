//! Finds, downloads, decompresses and decrypts other tools' backups.

use crate::archive::identities;
use crate::args::StoreArgs;
use crate::failure::{Code, Failure};
use crate::fetch::unnamed;
use crate::output;
use crate::restore::free_space;
use crate::snapshots::configured_identities;
use crate::source::Access;
use crate::spool::Spool;
use rekindle_archive::{Place, Reader, Store, open_sealed};
use rekindle_bolt::ReadAt;
use rekindle_datadir::FileSource;
use rekindle_import::{Change, Changes, SetName};
use std::io::{self, BufRead, BufReader, Read, Seek};
use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

/// Number of changes per batch sent by the reader thread. At most `WAITING` batches are queued.
const BATCH: usize = 256;
const WAITING: usize = 8;
/// Bytes that must stay free on the spool's file system.
const SPACE_MARGIN: u64 = 64 << 20;

/// A location that contains etcdbrctl backups, with their parsed names.
#[derive(Debug)]
pub(crate) struct Objects {
    pub store: Store,
    pub names: Vec<SetName>,
}

impl Objects {
    /// Lists the etcdbrctl backups at `place`; `None` if there are none.
    pub(crate) fn find(place: &Place, store: &StoreArgs) -> Result<Option<Self>, Failure> {
        let may_be_one = match place {
            Place::Directory(path) => may_hold_some(path),
            // A name with a file extension is a single snapshot.
            Place::Bucket { prefix, .. } => {
                !prefix.rsplit('/').next().is_some_and(|it| it.contains('.'))
            }
        };
        if !may_be_one {
            return Ok(None);
        }
        let store = store.clone().read_only().open(place)?;
        let listed = store.list("")?;
        let names: Vec<_> = listed.iter().filter_map(|it| SetName::parse(&it.name)).collect();
        Ok((!names.is_empty()).then_some(Self { store, names }))
    }
}

/// Checks whether the top level of `path` looks like etcdbrctl's, so that a mistyped path does not
/// cause a recursive listing of a whole disk.
fn may_hold_some(path: &Path) -> bool {
    let entries = std::fs::read_dir(path).into_iter().flatten().filter_map(Result::ok);
    entries.filter_map(|entry| entry.file_name().into_string().ok()).any(|name| {
        let is_folder = name == "v1" || name == "v2" || name.starts_with("Backup-");
        is_folder || SetName::parse(&name).is_some()
    })
}

/// Adapts an object's downloaded chunks to [`Read`].
struct Pieces {
    reader: Reader,
    piece: io::Cursor<Vec<u8>>,
}

impl Read for Pieces {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.piece.fill_buf()?.is_empty() {
            match self.reader.next() {
                Some(piece) => {
                    self.piece = io::Cursor::new(piece.map_err(io::Error::other)?.into());
                }
                None => return Ok(0),
            }
        }
        self.piece.read(buffer)
    }
}

fn open(store: &Store, object: &SetName) -> Result<Box<dyn Read + Send>, Failure> {
    let reader = store.reader(&object.name)?;
    let pieces = BufReader::new(Pieces { reader, piece: io::Cursor::default() });
    object.packing.open(pieces).map_err(|error| bad(store, object, &error.to_string()))
}

fn bad(store: &Store, object: &SetName, fault: &str) -> Failure {
    let what = format!("{}: {fault}", store.full_name(&object.name));
    Failure::new(Code::BadData, what).remedy("set --to-revision to a revision before this snapshot")
}

/// Downloads and decompresses a full snapshot into an unnamed spool file, which disappears when it
/// is closed.
pub(crate) fn fetch_full(
    store: &Store,
    object: &SetName,
    spool: &Spool,
) -> Result<FileSource, Failure> {
    let mut file = unnamed(spool)?;
    let most = room(spool)?;
    let mut input = open(store, object)?.take(most.saturating_add(1));
    let copied = io::copy(&mut input, &mut file);
    let copied = copied.map_err(|error| bad(store, object, &error.to_string()))?;
    if copied > most {
        return Err(too_large(&store.full_name(&object.name), most));
    }
    FileSource::of(file).map_err(|error| Failure::io("opening", &spool.file, &error))
}

pub(crate) fn room(spool: &Spool) -> Result<u64, Failure> {
    Ok(free_space(spool.directory())?.saturating_sub(SPACE_MARGIN))
}

pub(crate) fn too_large(name: &str, most: u64) -> Failure {
    let what = format!(
        "not enough free space in the staging directory: {name} needs more than the available {} \
         when decompressed",
        output::bytes(most)
    );
    Failure::refused(what).remedy("use --spool to choose a staging directory with more free space")
}

/// The magic bytes at the start of an age-encrypted file.
const SEALED: &[u8; 21] = b"age-encryption.org/v1";

/// Decrypts an age-encrypted file, such as talos-backup writes, into the spool. Returns `None` if
/// the file is not encrypted.
pub(crate) fn unsealed(
    sealed: &FileSource,
    path: &Path,
    access: &Access<'_>,
) -> Result<Option<FileSource>, Failure> {
    let mut head = [0; SEALED.len()];
    if sealed.read_exact_at(&mut head, 0).is_err() || head != *SEALED {
        return Ok(None);
    }
    let name = path.display().to_string();
    if access.keys.fingerprint.is_some() {
        let what = format!("--fingerprint requires an archive, but {name} is not an archive");
        return Err(Failure::usage(what).remedy("remove --fingerprint"));
    }
    let identities = identities(&name, access.keys, configured_identities())?;
    let failed = |fault: &str| {
        Failure::new(Code::BadData, format!("{name}: {fault}")).remedy(
            "set --identity to the private key that this snapshot was encrypted for, or use \
             another copy of the snapshot",
        )
    };
    let mut input = sealed.file();
    input.rewind().map_err(|error| Failure::io("reading", path, &error))?;
    let opened = open_sealed(&identities, BufReader::new(input)).map_err(failed)?;
    let spool = Spool::new(access.spool, &format!("unseal-{}.db", std::process::id()))?;
    spool.check_space(sealed.size())?;
    let mut file = unnamed(&spool)?;
    io::copy(&mut BufReader::new(opened), &mut file).map_err(|error| match error.kind() {
        io::ErrorKind::StorageFull => Failure::io("writing to", spool.directory(), &error),
        _ => failed(&error.to_string()),
    })?;
    let file = FileSource::of(file);
    file.map(Some).map_err(|error| Failure::io("opening", &spool.file, &error))
}

/// Reads delta snapshots on a separate thread and sends their changes in batches. An empty batch
/// marks the end of each delta snapshot.
pub(crate) fn changes(
    store: &Store,
    objects: &[SetName],
) -> Receiver<Result<Vec<Change>, Failure>> {
    let (to, changes) = sync_channel(WAITING);
    let (store, objects) = (store.clone(), objects.to_vec());
    std::thread::spawn(move || {
        for object in &objects {
            if let Err(failure) = read(&store, object, &to) {
                // A send error only means that the receiver has stopped.
                let _ = to.send(Err(failure));
                return;
            }
        }
    });
    changes
}

fn read(
    store: &Store,
    object: &SetName,
    to: &SyncSender<Result<Vec<Change>, Failure>>,
) -> Result<(), Failure> {
    let mut changes = Changes::new(open(store, object)?);
    let mut batch = Vec::with_capacity(BATCH);
    loop {
        let change = changes.next_change().map_err(|it| bad(store, object, &it.to_string()))?;
        let is_end = change.is_none();
        batch.extend(change);
        let is_full = is_end && !batch.is_empty() || batch.len() == BATCH;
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
