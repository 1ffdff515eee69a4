//! Erases records from the log of a cluster that is being captured.

use super::following::{Following, merge_due, segments};
use crate::keyspaces::{Keyspace, Pairs, advance, all_of, forget, forget_in, now, now_is, verdict};
use crate::keyspaces::{Saving, a_spool, revision, unwatched};
use rekindle_archive::{
    Archive, BaseRecords, Error, FindingKind, MergeScheduler, PruneRequest, RetentionPolicy,
    SkippedObject, Store, Transfer, VerificationLevel, VerifyProgress, VerifyRequest, plan_prune,
    read_base,
};
use rekindle_etcd::restore::Records;
use rekindle_etcd::{KeyValue, RecordKey};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64};

const HOUR: i64 = 3_600_000;
const SECRET: &str = "/secret";

/// The records restored from the first base backup and the log at a revision.
fn at(archive: &Archive, number: i64) -> Pairs {
    let entry = archive.list().unwrap().bases.remove(0);
    let behind = archive.log_after(&entry).unwrap();
    let base = read_base(archive, &entry).unwrap();
    let (base, tail) = behind.plan_restore(base, revision(number)).unwrap();
    let mut records = BaseRecords::with_tail(archive, &entry, &base, Some(&tail)).unwrap();
    let mut pairs = Vec::new();
    while let Some(pair) = records.next_record().unwrap() {
        pairs.push((pair.key.to_vec(), pair.value.to_vec()));
    }
    pairs
}

fn prune(archive: &Archive) {
    let policy = RetentionPolicy {
        pitr_window: Some(30 * 24 * HOUR),
        last: 10,
        ..RetentionPolicy::default()
    };
    let request = PruneRequest { policy, max_deletions: 10, grace_ms: 0, now: now_is() };
    plan_prune(archive, &request).unwrap().execute(archive).unwrap();
}

/// An erasure keeps the segments that had erased records, so that later revisions stay restorable.
#[test]
fn erasure_preserves_log_restore_points() {
    let mut following = Following::new();
    let archive = following.saving.archive.clone();
    let mut states: Vec<Keyspace> = Vec::new();
    let mut write = |following: &mut Following, changes: &[(&str, bool)]| {
        following.keyspace.write(changes, 40);
        states.push(following.keyspace.clone());
    };
    for round in 0..4 {
        write(&mut following, &[("/key/1", false), (SECRET, false)]);
        // This revision changes only the secret.
        write(&mut following, &[(SECRET, round == 2)]);
        write(&mut following, &[(SECRET, false), ("/key/2", false)]);
        write(&mut following, &[("/key/3", false)]);
        following.follow();
    }
    let check = |archive: &Archive| {
        for keyspace in &states {
            let mut want = keyspace.pairs();
            forget_in(&mut want, SECRET);
            assert!(at(archive, keyspace.revision) == want, "revision {}", keyspace.revision);
        }
        let harmless =
            |word: &FindingKind| matches!(word, FindingKind::Uploading | FindingKind::Orphan);
        let found = verdict(archive, now_is()).unwrap().findings;
        assert!(found.iter().all(|it| harmless(&it.kind)), "{found:?}");
    };
    let ranges = archive.log_ranges().unwrap();
    let forgot = forget(&archive, &all_of(SECRET), &now).unwrap();
    assert_eq!((forgot.bases, forgot.segments, forgot.marked), (0, 4, 4));
    assert_eq!(archive.log_ranges().unwrap(), ranges);
    check(&archive);
    assert_eq!(forget(&archive, &all_of(SECRET), &now).unwrap().segments, 0, "once is enough");

    for _ in 0..2 {
        advance(2 * HOUR);
        prune(&archive);
    }
    check(&archive);
    let listed = archive.store().list("timelines").unwrap();
    assert!(!listed.iter().any(|it| it.name.contains("/log/0/")), "what was written anew is left");

    // Capture continues, and its next base backup includes none of the erased records.
    following.write(3);
    following.follow();
    let base = following.try_save(&following.keyspace, Some(&following.view())).unwrap();
    assert_eq!(base.facts.last, revision(following.end));
    check(&archive);
    assert_eq!(verdict(&archive, now_is()).unwrap().findings, []);
}

const SECRETS: [&str; 2] = ["/secret/1", "/secret/2"];

/// Secrets that were written and deleted a day later, in separate segments, of which the second was
/// merged. Also returns a copy made in between.
fn deleted_secrets() -> (Following, Archive) {
    let mut following = Following::new();
    let archive = following.saving.archive.clone();
    let (mut merging, mut copy) = (MergeScheduler::default(), None);
    let written = SECRETS.map(|secret| (secret, false));
    let deleted = SECRETS.map(|secret| (secret, true));
    for (changes, hours) in [(&written[..], 24), (&deleted, 1), (&[("/key/1", false)], 48)] {
        following.keyspace.write(changes, 40);
        let written = following.follow();
        merging.record_segment(following.journal.newest().unwrap().clone(), written);
        copy.get_or_insert_with(|| a_copy(&archive));
        advance(hours * HOUR);
    }
    merge_due(&following, &mut merging);
    (following, copy.unwrap())
}

fn request() -> VerifyRequest {
    VerifyRequest { level: VerificationLevel::Listed, only: None, now: now_is() }
}

fn carry_out(transfer: Transfer<'_>) -> Vec<SkippedObject> {
    let (done, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    transfer.run(VerifyProgress { done: &done, stop: &stop }).unwrap().skipped
}

fn a_copy(archive: &Archive) -> Archive {
    let copy = archive.open_or_init_copy(Store::memory().unwrap()).unwrap();
    carry_out(Transfer::copy(archive, copy.store(), &request()).unwrap());
    copy
}

#[track_caller]
fn check_deleted(archive: &Archive, end: i64) {
    let records = at(archive, end);
    let newest = records.iter().map(|(key, value)| {
        let is_deleted = RecordKey::parse(key).unwrap().tombstone;
        (KeyValue::parse(value).unwrap().key, is_deleted)
    });
    let newest: BTreeMap<_, _> = newest.collect();
    let living = SECRETS.iter().filter(|secret| newest.get(secret.as_bytes()) == Some(&false));
    assert_eq!(living.count(), 0);
}

/// A restore never combines a put from the log before an erasure with the emptied delete from the
/// log after it. Both logs can exist in an updated copy, and during an erasure.
#[test]
fn erasure_does_not_revive_deleted_secret() {
    let (following, early) = deleted_secrets();
    let archive = &following.saving.archive;
    let copies = [early, a_copy(archive)];
    for secret in SECRETS {
        forget(archive, &all_of(secret), &now).unwrap();
        for copy in &copies {
            carry_out(Transfer::copy(archive, copy.store(), &request()).unwrap());
            check_deleted(copy, following.end);
        }
    }
    // Simulate a killed erasure. The marks are written last.
    for mark in archive.store().list("prune").unwrap() {
        archive.store().remove(&mark.name).unwrap();
        check_deleted(archive, following.end);
    }
}

/// A repair does not revive a deleted secret by replacing a lost segment with the copy's erased
/// version, which lacks the secret's delete.
#[test]
fn repair_does_not_reintroduce_erased_records() {
    let (following, _) = deleted_secrets();
    let archive = &following.saving.archive;
    let copy = a_copy(archive);
    forget(&copy, &all_of("/secret"), &now).unwrap();
    for name in segments(archive).iter().skip(1) {
        archive.store().remove(name).unwrap();
    }
    let repair = || {
        let found = verdict(archive, now_is()).unwrap();
        Transfer::repair(archive, &found, &copy, &request(), unwatched()).unwrap()
    };
    let refused = repair();
    assert_eq!(refused.items(), []);
    assert!(!refused.skipped().is_empty() && refused.skipped().iter().all(|left| left.is_expected));
    forget(archive, &all_of("/secret"), &now).unwrap();
    carry_out(repair());
    check_deleted(archive, following.end);
}

/// A copy does not reintroduce records that were erased from the log after the last base backup,
/// even though no base backup records that erasure.
#[test]
fn copy_does_not_reintroduce_erased_log() {
    let (following, _) = deleted_secrets();
    let archive = &following.saving.archive;
    let copy = a_copy(archive);
    forget(&copy, &all_of("/secret"), &now).unwrap();
    for _ in 0..2 {
        advance(25 * HOUR);
        prune(&copy);
    }
    let before = segments(&copy);
    assert!(segments(archive).iter().any(|name| !before.contains(name)), "nothing was erased");
    let left = carry_out(Transfer::copy(archive, copy.store(), &request()).unwrap());
    assert!(!left.is_empty() && left.iter().all(|left| left.is_expected), "{left:?}");
    assert_eq!(segments(&copy), before);
    // Later changes are copied.
    forget(archive, &all_of("/secret"), &now).unwrap();
    assert_eq!(carry_out(Transfer::copy(archive, copy.store(), &request()).unwrap()), []);
    check_deleted(&copy, following.end);
}

/// A base backup of an older snapshot is withdrawn if its secret was deleted and erased in the
/// meantime. Otherwise a restore would revive the secret.
#[test]
fn base_is_withdrawn_if_later_log_was_erased() {
    let mut following = Following::new();
    let archive = following.saving.archive.clone();
    following.keyspace.write(&[(SECRET, false)], 40);
    following.write(2);
    following.follow();
    let snapshot = following.keyspace.clone();
    let saving = Saving { archive: archive.clone(), spool: a_spool() };
    let written = saving.prepare_between(&snapshot, || {
        following.keyspace.write(&[(SECRET, true)], 0);
        following.write(2);
        following.follow();
        forget(&archive, &all_of(SECRET), &now).unwrap();
    });
    assert!(matches!(written, Err(Error::Vanished { .. })), "{written:?}");
    assert_eq!(archive.list().unwrap().bases.len(), 1);
    saving.prepare_between(&following.keyspace, || {}).unwrap();
}
