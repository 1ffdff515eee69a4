//! Two writers that stored the same revisions.

use super::following::{Following, agreed, save_as};
use crate::keyspaces::{HOST, cut, revision};
use crate::keyspaces::{Keyspace, now, now_is, read_back, verdict};
use rekindle_archive::{Error, FindingKind, VerificationLevel, read_base};

/// A log with two writers. The first wrote revisions 1 to 3 after the start, and the second 2 to 4.
/// They agree except for the changes `third` at revision 3. Also returns the second writer's
/// keyspace and the start revision.
fn written_twice(third: &[(&str, bool)], bytes: usize) -> (Following, Keyspace, i64) {
    let mut following = Following::new();
    let (start, before) = (following.end, following.keyspace.clone());
    following.write(2);
    following.keyspace.write(&[("/key/2", false)], 300);
    following.follow();
    let ours = std::mem::replace(&mut following.keyspace, before);
    following.write(2);
    following.keyspace.write(third, bytes);
    following.write(1);
    let theirs = std::mem::replace(&mut following.keyspace, ours);
    let timeline = following.writer.timeline();
    let mut writer = following.saving.archive.claim(timeline, HOST, "there", now()).unwrap();
    writer.append(&cut(&theirs, start + 2, start + 4), now()).unwrap();
    (following, theirs, start)
}

#[test]
fn identical_overlapping_segments_are_not_a_fork() {
    let (following, _, start) = written_twice(&[("/key/2", false)], 300);
    let archive = &following.saving.archive;
    let found = verdict(archive, now_is()).unwrap().findings;
    assert_eq!(found, []);
    let entry = archive.list().unwrap().bases.remove(0);
    let behind = archive.log_after(&entry).unwrap();
    assert_eq!(behind.last(), revision(start + 4));
    behind.plan_restore(read_base(archive, &entry).unwrap(), behind.last()).unwrap();
}

/// The comparison with a snapshot accepts overlapping segments of two writers. Records that both
/// wrote do not count as missing from the cluster, and start no new timeline.
#[test]
fn base_after_segments_of_two_writers() {
    let (following, theirs, start) = written_twice(&[("/key/2", false)], 300);
    let (archive, spool) = (&following.saving.archive, following.saving.spool.path());
    let base = save_as(archive, &theirs, spool, (None, true)).unwrap();
    agreed(&base);
    assert_eq!(base.facts.last, revision(start + 4));
    assert_eq!(base.facts.timeline, following.writer.timeline());
    assert_eq!(verdict(archive, now_is()).unwrap().findings, []);
}

/// Readers report a fork, instead of using one writer's segments and ignoring the other's.
#[test]
fn fork_is_reported_and_not_restored() {
    let check = |what: &str, third: &[(&str, bool)], bytes: usize| {
        let (following, _, start) = written_twice(third, bytes);
        let archive = &following.saving.archive;
        let found = verdict(archive, now_is()).unwrap().findings;
        let parted = revision(start + 3);
        assert_eq!(found.len(), 1, "{what}: {found:?}");
        let (word, revisions) = (found[0].kind, found[0].revisions);
        assert_eq!((word, revisions), (FindingKind::Forked, Some((parted, parted))), "{what}");

        let entry = archive.list().unwrap().bases.remove(0);
        let behind = archive.log_after(&entry).unwrap();
        let base = || read_base(archive, &entry).unwrap();
        behind.plan_restore(base(), revision(start + 2)).unwrap();
        for to in [parted, behind.last()] {
            let refused = behind.plan_restore(base(), to).unwrap_err();
            let Error::Forked { revision, .. } = refused else { panic!("{what}: {refused}") };
            assert_eq!(revision, parted, "{what}");
        }
    };
    check("another value", &[("/key/2", false)], 301);
    check("a key more", &[("/key/2", false), ("/more", false)], 300);
    check("a delete", &[("/key/2", true)], 300);
}

/// A key's history must report that another writer stored different changes, instead of using the
/// first segment that it reads.
#[test]
fn key_history_reports_fork() {
    let check = |third: &[(&str, bool)], bytes: usize, parted: bool| {
        let (following, _, start) = written_twice(third, bytes);
        let archive = &following.saving.archive;
        let timeline = following.writer.timeline();
        let versions = |to: i64| archive.versions(&[(timeline, revision(to))], b"/key/2").unwrap();
        assert!(!versions(start + 4).found.is_empty());
        let named: Vec<_> = versions(start + 4).warnings.iter().map(ToString::to_string).collect();
        assert_eq!(named.len(), usize::from(parted), "{named:?}");
        assert!(versions(start + 2).warnings.is_empty(), "they part behind it");
    };
    check(&[("/key/2", false)], 300, false);
    check(&[("/key/2", false)], 301, true);
    check(&[("/other", false)], 300, true);
}

/// A base backup is not read from a longer segment in which a later writer stored different data.
#[test]
fn later_fork_does_not_invalidate_base() {
    let mut following = Following::new();
    let (start, mut theirs) = (following.end, following.keyspace.clone());
    following.write(6);
    following.follow();
    let base = following.try_save(&following.keyspace, Some(&following.view())).unwrap();
    agreed(&base);
    (0..10).for_each(|_| theirs.write(&[("/other", false)], 50));
    let archive = &following.saving.archive;
    let mut writer = archive.claim(following.writer.timeline(), HOST, "there", now()).unwrap();
    writer.append(&cut(&theirs, start + 1, start + 10), now()).unwrap();
    let entry = archive.list().unwrap().bases.pop().unwrap();
    assert!(read_back(archive, &entry).unwrap() == following.keyspace.pairs());
    let found = verdict(archive, now_is()).unwrap();
    assert!(found.points.iter().all(|point| point.level == Some(VerificationLevel::HashVerified)));
    assert!(
        found.has(FindingKind::Forked) && !found.has(FindingKind::Lost),
        "{:?}",
        found.findings
    );
}
