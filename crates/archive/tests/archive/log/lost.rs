//! Verification reports a lost log, and erased records that have reappeared in it.

use super::following::{Following, segments};
use crate::keyspaces::{all_of, forget, now, now_is, revision, verdict, witness};
use rekindle_archive::{Archive, FindingKind, SegmentBuilder};

/// The names of the objects that verification reports as lost.
fn lost(archive: &Archive) -> Vec<String> {
    let found = verdict(archive, now_is()).unwrap().findings.into_iter();
    found.filter(|it| it.kind == FindingKind::Lost).map(|it| it.object).collect()
}

/// Verification fails if the newest restore points are missing.
#[test]
fn missing_segment_after_last_base_is_reported() {
    let mut following = Following::new();
    for _ in 0..3 {
        following.write(3);
        following.follow();
    }
    let archive = following.saving.archive.clone();
    assert_eq!(lost(&archive), [""; 0]);
    let middle = segments(&archive).into_iter().nth(1).unwrap();
    archive.store().remove(&middle).unwrap();
    let found = lost(&archive);
    assert!(found.len() == 1 && found[0].ends_with("/log"), "{found:?}");
    // A new base backup covers the later revisions.
    following.try_save(&following.keyspace, None).unwrap();
    assert_eq!(lost(&archive), [""; 0]);
}

#[test]
fn a_heartbeat_shows_that_the_last_segment_is_gone() {
    let mut following = Following::new();
    following.write(3);
    following.follow();
    let archive = following.saving.archive.clone();
    let last = segments(&archive).pop_first().unwrap();
    let beat =
        SegmentBuilder::new(revision(following.end + 1)).take_segment(witness(), now()).unwrap();
    following.writer.append(&beat, now()).unwrap();
    assert_eq!(lost(&archive), [""; 0]);
    archive.store().remove(&last).unwrap();
    assert_eq!(lost(&archive).len(), 1);
    let base = archive.list().unwrap().bases.remove(0);
    let had = archive.lost_revision_after(&base, base.header.facts.last).unwrap();
    assert_eq!(had, Some(revision(following.end)));
}

/// `restore --latest` reports no corruption if capture flushes between two listings.
#[test]
fn segments_flushed_after_planning_are_not_missing() {
    let mut following = Following::new();
    following.write(3);
    following.follow();
    let chosen = revision(following.end);
    following.write(3);
    following.follow();
    let archive = &following.saving.archive;
    let base = archive.list().unwrap().bases.remove(0);
    assert_eq!(archive.lost_revision_after(&base, chosen).unwrap(), None);
}

/// A corrupt deletion mark is reported. It neither hides the whole log nor revives the records that
/// it marks as erased.
#[test]
fn corrupt_deletion_mark_is_reported() {
    let mut following = Following::new();
    following.keyspace.write(&[("/secret", false)], 40);
    following.follow();
    let archive = following.saving.archive.clone();
    forget(&archive, &all_of("/secret"), &now).unwrap();
    assert_eq!(lost(&archive), [""; 0]);
    let store = archive.store();
    let mark = store.list("prune").unwrap().remove(0).name;
    let text = String::from_utf8(store.read(&mark, 1 << 20).unwrap().to_vec()).unwrap();
    for damaged in [text.replace("erased", "erasee"), text[1..].to_owned()] {
        store.remove(&mark).unwrap();
        store.create(&mark, damaged.into_bytes()).unwrap();
        assert_eq!(lost(&archive), std::slice::from_ref(&mark));
        let entry = archive.list().unwrap().bases.remove(0);
        assert_eq!(archive.log_after(&entry).unwrap().last(), entry.header.facts.last);
    }
}
