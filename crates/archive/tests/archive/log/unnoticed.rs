//! Problems that must be reported, and not silently accepted or skipped.

use super::following::{Following, a_place, follow_and_merge, segments};
use crate::keyspaces::{HOST, cut, now, now_is, read_back, read_up_to, revision, unwatched};
use rekindle_archive::points::Catalog;
use rekindle_archive::{
    Archive, Error, FindingKind, HistoryReader, PruneRequest, RetentionPolicy, Store, Transfer,
    Verdict, Verification, VerificationLevel, VerifyRequest, plan_prune, read_base,
};
use std::path::Path;

fn verdict_at(archive: &Archive, level: VerificationLevel) -> Verdict {
    let request = VerifyRequest { level, only: None, now: now_is() };
    Verification::begin(archive, &request).unwrap().run(unwatched()).unwrap()
}

/// A prune that keeps the newest base backup and `log` milliseconds of the log.
fn keeping_one(log: Option<i64>) -> PruneRequest {
    let policy = RetentionPolicy { pitr_window: log, last: 1, ..RetentionPolicy::default() };
    PruneRequest { policy, max_deletions: 10, grace_ms: 0, now: now_is() }
}

fn flip(path: &Path, at: impl Fn(usize) -> usize) {
    let mut bytes = std::fs::read(path).unwrap();
    let at = at(bytes.len());
    bytes[at] ^= 1;
    std::fs::write(path, bytes).unwrap();
}

/// A second base backup that depends on a segment, and a later writer's conflicting version of that
/// segment. Also returns the path of the original segment.
fn a_fork() -> (tempfile::TempDir, std::path::PathBuf, Following) {
    let (directory, place, saving) = a_place();
    let mut following = Following::into(saving);
    let (start, mut theirs) = (following.end, following.keyspace.clone());
    following.write(6);
    following.follow();
    following.try_save(&following.keyspace, Some(&following.view())).unwrap();
    (0..10).for_each(|_| theirs.write(&[("/other", false)], 50));
    let archive = &following.saving.archive;
    let mut writer = archive.claim(following.writer.timeline(), HOST, "there", now()).unwrap();
    writer.append(&cut(&theirs, start + 1, start + 10), now()).unwrap();
    let own = place.join(segments(archive).into_iter().next().unwrap());
    (directory, own, following)
}

/// A read-level verification rejects a base backup whose own segment is corrupt or missing, even if
/// a later fork has those revisions. Key lookups do not show the fork's values.
#[test]
fn forked_segment_is_not_a_substitute() {
    for is_gone in [false, true] {
        let (_directory, own, following) = a_fork();
        let archive = &following.saving.archive;
        let entry = archive.list().unwrap().bases.pop().unwrap();
        match is_gone {
            true => std::fs::remove_file(own).unwrap(),
            false => flip(&own, |len| len / 2),
        }
        assert!(read_back(archive, &entry).is_err());
        for level in [VerificationLevel::Read, VerificationLevel::HashVerified] {
            let found = verdict_at(archive, level);
            let point = found.points.iter().find(|point| point.entry == entry).unwrap();
            assert!(point.level.is_none() && found.has(FindingKind::Lost), "{level:?}: {found:?}");
            archive.save_verdict(&found, now()).unwrap();
        }
        let (base, keys) = (read_base(archive, &entry).unwrap(), [b"/other".to_vec()].into());
        let found = archive.find_keys(&entry, &base, None, &keys);
        assert!(matches!(found, Err(Error::LogMismatch { .. })), "{found:?}");
    }
}

/// After a segment is substituted, every other base backup that needs it must still be hashed.
/// Otherwise a prune could keep an unrestorable backup instead of a restorable one.
#[test]
fn every_base_reported_hash_verified_was_hashed() {
    let (_directory, place, saving) = a_place();
    let mut following = Following::into(saving);
    let archive = following.saving.archive.clone();
    let start = following.end;
    following.write(6);
    following.follow();
    let middle = following.end;
    following.try_save(&following.keyspace, Some(&following.view())).unwrap();
    let mut theirs = following.keyspace.clone();
    following.write(6);
    following.follow();
    following.try_save(&following.keyspace, Some(&following.view())).unwrap();
    let own = segments(&archive);
    (0..10).for_each(|_| theirs.write(&[("/other", false)], 50));
    let mut writer = archive.claim(following.writer.timeline(), HOST, "there", now()).unwrap();
    writer.append(&cut(&theirs, start + 1, middle + 10), now()).unwrap();
    own.iter().for_each(|name| flip(&place.join(name), |len| len / 2));
    for level in [VerificationLevel::Read, VerificationLevel::HashVerified] {
        let found = verdict_at(&archive, level);
        for point in &found.points {
            let is_there = read_back(&archive, &point.entry).is_ok();
            assert_eq!(point.level, is_there.then_some(level), "{}", point.entry.name);
        }
        assert_eq!(found.points.iter().filter(|point| point.level.is_some()).count(), 2);
        archive.save_verdict(&found, now()).unwrap();
    }
    let request = keeping_one(None);
    (0..2).for_each(|_| drop(plan_prune(&archive, &request).unwrap().execute(&archive).unwrap()));
    let left = archive.list().unwrap().bases;
    assert!(left.iter().any(|base| read_back(&archive, base).is_ok()));
}

/// A copy must not report success if a restore point is unrestorable at the destination.
#[test]
fn copy_reports_skipped_base_with_missing_log() {
    let (_directory, place, saving) = a_place();
    let mut following = Following::into(saving);
    let archive = following.saving.archive.clone();
    following.write(6);
    following.follow();
    let base = following.try_save(&following.keyspace, Some(&following.view())).unwrap();
    segments(&archive).iter().for_each(|name| std::fs::remove_file(place.join(name)).unwrap());
    let copy = archive.open_or_init_copy(Store::memory().unwrap()).unwrap();
    let request = VerifyRequest { level: VerificationLevel::Listed, only: None, now: now_is() };
    let transfer = Transfer::copy(&archive, copy.store(), &request).unwrap();
    let left = transfer.run(unwatched()).unwrap().skipped;
    assert!(left.iter().any(|left| left.name == base.name && !left.is_expected), "{left:?}");
    let there = copy.list().unwrap().bases;
    assert!(!there.is_empty() && there.iter().all(|base| read_back(&copy, base).is_ok()));
}

/// One corrupt segment header does not fail a prune that retains log, if other segments have the
/// same revisions.
#[test]
fn corrupt_header_does_not_fail_prune() {
    let (_directory, place, saving) = a_place();
    let mut following = Following::into(saving);
    let archive = following.saving.archive.clone();
    follow_and_merge(&mut following, 1);
    let damaged = segments(&archive).into_iter().find(|it| it.contains("/log/0/")).unwrap();
    flip(&place.join(&damaged), |_| 70);
    plan_prune(&archive, &keeping_one(Some(7 * 24 * 3_600_000))).unwrap();
}

/// A key lookup can read everything that a restore can.
#[test]
fn key_lookup_uses_substitute_segments() {
    let (_directory, place, saving) = a_place();
    let mut following = Following::into(saving);
    let archive = following.saving.archive.clone();
    follow_and_merge(&mut following, 1);
    let entry = archive.list().unwrap().bases.pop().unwrap();
    let (timeline, end) = (entry.header.facts.timeline, revision(following.end));
    let keys = [b"/always".to_vec(), b"/key/1".to_vec()].into();
    let look = || {
        let base = read_base(&archive, &entry).unwrap();
        let (base, tail) = archive.log_after(&entry).unwrap().plan_restore(base, end).unwrap();
        let found = archive.find_keys(&entry, &base, Some(&tail), &keys).unwrap();
        let mut between = Vec::new();
        let show = |key, value: &[u8]| {
            between.push((key, value.to_vec()));
            Ok::<_, Error>(())
        };
        let catalog = Catalog::read(&archive).unwrap();
        let history = HistoryReader::new(&catalog).unwrap();
        assert!(history.for_each_change(timeline, entry.header.facts.last, end, show).unwrap());
        (found, between)
    };
    let before = look();
    assert!(!before.0.is_empty() && !before.1.is_empty());
    let merged = segments(&archive).into_iter().filter(|name| !name.contains("/log/0/"));
    merged.for_each(|name| flip(&place.join(name), |len| len / 2));
    read_up_to(&archive, &entry, following.end).unwrap();
    assert_eq!(look(), before);
}

/// A gap between the log and a later base backup is reported, like a gap between two ranges of the
/// log.
#[test]
fn gap_between_log_and_base_is_reported() {
    let mut following = Following::new();
    let archive = following.saving.archive.clone();
    let mut check = |is_followed: bool| {
        following.keyspace.write(&[(if is_followed { "/key/1" } else { "/key/2" }, true)], 0);
        (0..3).for_each(|_| following.keyspace.write(&[("/other", false)], 9));
        if is_followed {
            following.follow();
        }
        following.keyspace.compact(following.keyspace.revision - 1);
        let base = following.try_save(&following.keyspace, Some(&following.view())).unwrap();
        assert_eq!(base.comparison.is_fully_verified(), is_followed, "{:?}", base.comparison);
        let gaps = Catalog::read(&archive).unwrap().gaps().unwrap().into_iter();
        gaps.map(|it| [it.first, it.last].map(|end| end.get() - following.end)).collect::<Vec<_>>()
    };
    assert!(check(true).is_empty());
    assert_eq!(check(false), [[1, 2]]);
}
