//! Finds keys of the v2 API (etcd 3.4 and 3.5), which a restored member does not have.

use super::{Omission, Source, SourceKind, find_database, read_wal};
use rekindle_datadir::Place;
use rekindle_etcd::{snap, v2};
use std::fmt::Display;
use std::path::Path;

/// Maximum size of a raft snapshot that is searched for keys, in bytes.
const MAX_SNAP_BYTES: u64 = 256 << 20;

/// The omission of the v2 keys in `holder`, which is a data directory or a member.
pub fn omission(holder: impl Display) -> Omission {
    Omission::new(
        format!("{holder} has keys that were written with the v2 API, which no restore keeps"),
        "To keep the v2 keys, export them from the old member (GET /v2/keys/?recursive=true), and \
         write them again after the restore",
    )
}

/// Whether the source is a data directory with v2 keys.
pub fn is_in(source: &Source) -> bool {
    matches!(&source.kind, SourceKind::DataDir(log)
        if log.state.has_v2_writes || snapshot_has_keys(&source.path))
}

pub(super) fn of_source(source: &Source) -> Option<Omission> {
    is_in(source).then(|| omission(source.path.display()))
}

/// The v2 keys of a data directory that a restore replaces.
pub(crate) fn of_place(place: &Place) -> Option<Omission> {
    let default_wal_dir = place.data_dir.join("member/wal");
    let wal_dir = place.wal.as_ref().map_or(&default_wal_dir, |wal| &wal.wal_dir);
    let has_keys = snapshot_has_keys(&place.data_dir)
        || read_wal(wal_dir).is_ok_and(|log| log.state.has_v2_writes);
    has_keys.then(|| omission(place.data_dir.display()))
}

/// Whether the newest raft snapshot of a data directory has keys; `false` if it is unreadable.
fn snapshot_has_keys(data_dir: &Path) -> bool {
    let read_newest = || {
        let entries = std::fs::read_dir(find_database(data_dir).ok()?.parent()?).ok()?;
        let paths = entries.flatten().map(|entry| entry.path());
        let newest = paths.filter(|path| path.extension().is_some_and(|it| it == "snap")).max()?;
        let found = newest.metadata().ok()?;
        (found.is_file() && found.len() <= MAX_SNAP_BYTES).then(|| std::fs::read(newest).ok())?
    };
    read_newest()
        .is_some_and(|file| snap::decode(&file).is_ok_and(|(_, store)| v2::store_has_keys(store)))
}
