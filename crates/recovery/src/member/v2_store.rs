//! Finds the v2 data on which etcd 3.6 does not start, as `etcdutl check v2store` does.
//!
//! Source: etcd 3.6 `server/etcdserver/apply_v2.go` and `api/membership/storev2.go`.

use super::data_dir::wal_directory;
use crate::health::{Finding, FindingKind};
use rekindle_datadir::{FileSource, Place};
use rekindle_etcd::raft::EntryKind;
use rekindle_etcd::wal::Record;
use rekindle_etcd::wire::Fields;
use rekindle_etcd::{Backend, Line, LogState, snap, v2};
use rekindle_ops::source::visit_wal;
use std::path::Path;

/// Size limit of a raft snapshot that is read, in bytes.
const SNAPSHOT_BYTES_MAX: u64 = 1 << 30;
/// How the JSON form of the v2 store introduces a user and a role.
const AUTH_NODES: [&[u8]; 2] = [b"\"Path\":\"/2/users/", b"\"Path\":\"/2/roles/"];

/// Warns if a running or stopped member cannot be upgraded to etcd 3.6.
pub(crate) fn check_upgrade(place: &Place) -> Option<Finding> {
    let database = FileSource::open(&place.data_dir.join("member/snap/db")).ok()?;
    let line = Backend::open(database).ok()?.facts().ok()?.marks.written_by();
    (line < Some(Line::V3_6) && has_custom_keys(place)).then(|| {
        let message = format!(
            "etcd 3.6 will not start on {}: its raft snapshot or WAL has data of the v2 API",
            place.data_dir.display()
        );
        Finding::new(FindingKind::V2BlocksUpgrade, message, crate::host::V2_REMEDY)
    })
}

/// Whether the newest raft snapshot, or the WAL after it, has v2 data other than the membership.
/// `false` if the files cannot be read.
pub(crate) fn has_custom_keys(place: &Place) -> bool {
    let mut state = LogState::default();
    let mut requests: Vec<u64> = Vec::new();
    let read = visit_wal(&wal_directory(place), |record| {
        state.add(record);
        if let Record::Entry(entry) = record {
            // An entry replaces all earlier entries from its index on.
            requests.truncate(requests.partition_point(|index| *index < entry.index.0));
            if entry.kind == EntryKind::Normal && is_custom_request(entry.data) {
                requests.push(entry.index.0);
            }
        }
    });
    if read.is_err() {
        return false;
    }
    let snapshot = state.snapshot();
    let file = snapshot.map(|mark| place.data_dir.join("member/snap").join(snap::file_name(mark)));
    requests.last().copied() > snapshot.map(|mark| mark.index.0)
        || file.is_some_and(|file| has_custom_nodes(&file))
}

fn has_custom_nodes(snapshot: &Path) -> bool {
    if snapshot.metadata().is_ok_and(|stats| stats.len() > SNAPSHOT_BYTES_MAX) {
        return false;
    }
    let file = std::fs::read(snapshot).unwrap_or_default();
    let Ok((_, store)) = snap::decode(&file) else { return false };
    v2::store_has_keys(store)
        || AUTH_NODES.iter().any(|node| store.windows(node.len()).any(|window| window == *node))
}

/// Whether a raft entry is a v2 request, other than one that sets a member's attributes or the
/// cluster version. etcd 3.6 panics even on a read.
fn is_custom_request(entry: &[u8]) -> bool {
    // Field 2 is the method of a plain v2 request, or a v2 request inside a v3 one.
    let Some(second) = bytes_field(entry, 2) else { return false };
    let request = if second.iter().all(u8::is_ascii_uppercase) { entry } else { second };
    let path = bytes_field(request, 3).unwrap_or_default();
    let is_attributes = path.starts_with(b"/0/members/") && path.ends_with(b"/attributes");
    let is_membership = is_attributes || path == b"/0/version";
    !(is_membership && matches!(bytes_field(request, 2), Some(b"PUT")))
}

fn bytes_field(message: &[u8], number: u32) -> Option<&[u8]> {
    Fields::of(message).map_while(Result::ok).find(|field| field.number == number)?.bytes().ok()
}
