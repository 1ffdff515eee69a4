//! Summaries of the changes that a restore to an earlier revision would lose.

use super::following::Following;
use crate::keyspaces::now;
use crate::keyspaces::{revision, witness};
use rekindle_archive::{Change, SegmentBuilder};
use rekindle_etcd::KeyValue;

/// Appends a revision to the log. Each change is a key and its create revision, or 0 for a delete.
fn write(following: &mut Following, changes: &[(&str, i64)]) -> i64 {
    following.end += 1;
    let mod_revision = following.end;
    let mut cutter = SegmentBuilder::new(revision(mod_revision));
    let changes: Vec<_> = changes
        .iter()
        .map(|&(key, create_revision)| {
            let key = key.as_bytes();
            let kv = KeyValue { key, create_revision, mod_revision, ..KeyValue::default() };
            Change { kv, is_delete: create_revision == 0 }
        })
        .collect();
    cutter.add(&changes, now()).unwrap();
    following.writer.append(&cutter.take_segment(witness(), now()).unwrap(), now()).unwrap();
    following.end
}

/// Counts the keys created, deleted or updated after a revision. A key that was created and then
/// deleted is no loss to a restore.
#[test]
fn summarizes_changes_after_a_revision() {
    let mut following = Following::new();
    let next = following.end + 1;
    let then = write(&mut following, &[("/a", next), ("/there", next), ("/deleted", next)]);
    write(&mut following, &[("/b", next + 1), ("/short", next + 1), ("/there", next)]);
    write(&mut following, &[("/deleted", 0)]);
    write(&mut following, &[("/short", 0), ("/there", next)]);
    let archive = &following.saving.archive;
    let entry = archive.list().unwrap().bases.remove(0);
    let behind = archive.log_after(&entry).unwrap();
    let changed = behind.changes_after(revision(then), 1 << 20).unwrap().unwrap();
    assert_eq!(changed.to, revision(following.end));
    assert_eq!(changed.created, [b"/b".to_vec()]);
    assert_eq!(changed.deleted, [b"/deleted".to_vec()]);
    assert_eq!(changed.modified.len(), 1);
    // There are no changes after the last revision, and the read limit is respected.
    assert!(behind.changes_after(behind.last(), 1 << 20).unwrap().unwrap().is_empty());
    assert_eq!(behind.changes_after(revision(then), 10).unwrap(), None);
}
