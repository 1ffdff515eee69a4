//! Warns about keys of the v2 API (etcd 3.4 and 3.5), which a restored member does not have.

use crate::local_etcd::LocalEtcd;
use crate::source::{Source, SourceKind, find_database, read_wal};
use rekindle_datadir::{Place, Target};
use rekindle_etcd::{snap, v2};
use std::path::Path;

/// Maximum size of a raft snapshot that is searched for keys, in bytes.
const MAX_SNAP_BYTES: u64 = 256 << 20;

/// A warning if the source or a replaced data directory has v2 keys, or if etcd serves the v2 API.
pub(super) fn warning(
    source: &Source,
    targets: &[Target],
    local: Option<&LocalEtcd>,
) -> Option<String> {
    let in_source = matches!(&source.kind, SourceKind::DataDir(log)
        if log.state.has_v2_writes || snapshot_has_keys(&source.path));
    let mut places = targets.iter().map(|target| &target.place);
    let holder = match in_source {
        true => Some(&source.path),
        false => places.find(|place| member_has_keys(place)).map(|place| &place.data_dir),
    };
    let finding = match holder {
        Some(path) => format!("keys were written to {} through the v2 API", path.display()),
        None => format!("{} enables the v2 API", local.filter(|it| enables_v2(it))?.description()),
    };
    Some(format!(
        "{finding}. v2 keys will not be restored, because snapshots do not contain them. To keep \
         them, export them from the old member (GET /v2/keys/?recursive=true). After the restore, \
         write them again"
    ))
}

fn enables_v2(local: &LocalEtcd) -> bool {
    matches!(local.flag("enable-v2"), Some("1" | "t" | "T" | "true" | "True" | "TRUE"))
}

fn member_has_keys(place: &Place) -> bool {
    let default_wal_dir = place.data_dir.join("member/wal");
    let wal_dir = place.wal.as_ref().map_or(&default_wal_dir, |wal| &wal.wal_dir);
    snapshot_has_keys(&place.data_dir) || read_wal(wal_dir).is_ok_and(|log| log.state.has_v2_writes)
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
