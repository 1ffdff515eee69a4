//! Sequential, concurrent and interrupted erasures lose no restore point, and delete only the
//! selected records.

use super::{CANARY, HOUR, check_sound, is_anywhere, names, plan_points, prune, some_history};
use crate::keyspaces::{
    Keyspace, Saving, advance, all_of, forget, now, now_is, read_back, verdict,
};
use rekindle_archive::format::header::Moment;
use rekindle_archive::{
    Archive, ForgetPlan, ForgetRequest, GRACE_PERIOD_MS, KeySelector, PruneRequest, PruneSummary,
    RetentionPolicy, VerifyProgress, plan_forget, plan_prune, read_base,
};
use rekindle_etcd::Revision;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// Simulates an erasure that is killed after creating the new base backup, so that the old one
/// remains. Returns both names.
fn cut_off(archive: &Archive, what: &KeySelector) -> (String, String) {
    let old = names(archive, ".base").remove(0);
    let bytes = archive.store().read(&old, 1 << 20).unwrap();
    forget(archive, what, &now).unwrap();
    let new = names(archive, ".base").remove(0);
    archive.store().create(&old, bytes.to_vec()).unwrap();
    (old, new)
}

/// The result of two concurrent erasures of one base backup. One erased `/a`, the other `/b`, and
/// the original is deleted.
fn of_two() -> Saving {
    let saving = Saving::new();
    let mut keyspace = Keyspace::new();
    keyspace.write(&[("/a", false), ("/b", false), ("/kept", false)], 40);
    saving.save(&keyspace);
    let store = saving.archive.store();
    let (_, of_a) = cut_off(&saving.archive, &all_of("/a"));
    let bytes = store.read(&of_a, 1 << 20).unwrap();
    store.remove(&of_a).unwrap();
    forget(&saving.archive, &all_of("/b"), &now).unwrap();
    store.create(&of_a, bytes.to_vec()).unwrap();
    saving
}

/// A base backup with `secrets` secrets and one other key.
fn saved(secrets: u64) -> Saving {
    let saving = Saving::new();
    let mut keyspace = Keyspace::new();
    for n in 0..secrets {
        keyspace.write(&[(&format!("/secret/{n}"), false), ("/secret/x", false)], 40);
    }
    keyspace.write(&[("/kept", false)], 40);
    saving.save(&keyspace);
    saving
}

/// How many records each restore point has.
fn records(archive: &Archive) -> Vec<usize> {
    let bases = archive.list().unwrap().bases;
    bases.iter().map(|it| read_back(archive, it).unwrap().len()).collect()
}

fn prune_after(archive: &Archive, grace: i64) -> PruneSummary {
    let policy = RetentionPolicy { last: 1, ..RetentionPolicy::default() };
    let request = PruneRequest { policy, max_deletions: 10, grace_ms: grace, now: now_is() };
    plan_prune(archive, &request).unwrap().execute(archive).unwrap()
}

/// The leftover of an interrupted erasure must not replace a base backup: it lacks other records.
#[test]
fn deletes_no_more_than_planned() {
    let key = |key: &str, to| KeySelector { key: key.into(), is_prefix: false, max_revision: to };
    for (what, planned, left) in [
        (key("/secret/4", None), (11, 1, 1), 18),
        (key("/secret/x", Revision::new(5)), (11, 4, 0), 15),
    ] {
        let saving = saved(9);
        cut_off(&saving.archive, &all_of("/secret/"));
        assert_eq!(plan_points(&saving.archive, &what), [planned]);
        forget(&saving.archive, &what, &now).unwrap();
        let mut records = records(&saving.archive);
        records.sort_unstable();
        assert_eq!(records, [1, left], "of one that was cut off, and of this one");
        check_sound(&saving.archive);
    }
}

/// If two erasures rewrite the same base backup, neither result counts as the other's replacement.
/// Otherwise both would be deleted.
#[test]
fn two_bases_do_not_replace_each_other() {
    let saving = of_two();
    let archive = &saving.archive;
    assert_eq!(records(archive), [2, 2]);
    let progress = VerifyProgress { done: &AtomicU64::new(0), stop: &AtomicBool::new(false) };
    let whats = [all_of("/a"), all_of("/b")];
    let requests =
        whats.each_ref().map(|what| ForgetRequest { selector: what, now: &now, progress });
    let plans: [ForgetPlan; 2] = requests.each_ref().map(|it| plan_forget(archive, it).unwrap());
    for (plan, request) in plans.into_iter().zip(&requests) {
        plan.execute(archive, request).unwrap();
    }
    check_sound(archive);
    assert!(records(archive).iter().all(|records| *records == 1), "{:?}", records(archive));
    prune_after(archive, 0);
    assert_eq!(records(archive), [1], "of those that are the same");
}

/// An intact base backup is not deleted in favour of a replacement that lacks a pack.
#[test]
fn incomplete_base_is_not_a_replacement() {
    let saving = saved(1);
    let before = names(&saving.archive, ".pack");
    cut_off(&saving.archive, &all_of("/secret/"));
    let mut packs = names(&saving.archive, ".pack");
    packs.retain(|pack| !before.contains(pack));
    saving.archive.store().remove(&packs[0]).unwrap();
    forget(&saving.archive, &all_of("/secret/"), &now).unwrap();
    let points = verdict(&saving.archive, now_is()).unwrap().points;
    assert_eq!(points.iter().filter(|point| point.level.is_some()).count(), 1);
}

/// A slow erasure may withdraw its base backup until the grace period ends. Until then, no prune
/// deletes the duplicate.
#[test]
fn duplicate_base_is_pruned_later() {
    let saving = saved(3);
    cut_off(&saving.archive, &all_of("/secret/"));
    forget(&saving.archive, &all_of("/secret/"), &now).unwrap();
    assert_eq!(records(&saving.archive), [1, 1]);
    assert_eq!(prune_after(&saving.archive, GRACE_PERIOD_MS).bases, 0);
    // The grace period has ended by the test's clock, but not by the store's, which is the system
    // clock.
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    let minutes = |count: i64| count * 60_000;
    let request = PruneRequest {
        policy: RetentionPolicy { last: 1, ..RetentionPolicy::default() },
        max_deletions: 10,
        grace_ms: minutes(30),
        now: Moment(i64::try_from(now.as_millis()).unwrap() + minutes(45)),
    };
    let plan = plan_prune(&saving.archive, &request).unwrap();
    assert_eq!(plan.bases_to_delete().count(), 1);
    assert_eq!(plan.execute(&saving.archive).unwrap().bases, 0);
    assert_eq!(prune_after(&saving.archive, 0).bases, 1);
    assert_eq!(records(&saving.archive), [1]);
    check_sound(&saving.archive);
}

/// The base backups have the same time, size, and record and key counts, but different data.
#[test]
fn base_with_equal_header_but_other_data_is_kept() {
    let saving = of_two();
    assert_eq!(prune_after(&saving.archive, 0).bases, 0);
    assert_eq!(records(&saving.archive), [2, 2]);
}

/// A slow save needs one object of an erasure's mark. The rewritten mark must keep the erased flag,
/// or log retention would keep the other objects.
#[test]
fn erasure_marks_keep_their_flag() {
    let saving = Saving::new();
    let mut keyspace = Keyspace::new();
    let key = |n: u64| format!("/key/{n}");
    (0..20).for_each(|n| keyspace.write(&[(&key(n), false), ("/secret/0", false)], 100));
    saving.save(&keyspace);
    advance(HOUR);
    (0..4).for_each(|_| keyspace.write(&[("/key/1", false), (CANARY, false)], 200));
    saving.save_agrees(&keyspace);
    advance(HOUR);
    keyspace.write(&[(CANARY, true)], 0);
    keyspace.write(&[("/key/1", false)], 200);
    keyspace.compact(keyspace.revision);
    let late = saving.prepare_between(&keyspace, || {
        forget(&saving.archive, &all_of("/secret/"), &now).unwrap();
    });
    late.unwrap();
    let policy = RetentionPolicy {
        pitr_window: Some(30 * 24 * HOUR),
        last: 1,
        ..RetentionPolicy::default()
    };
    for _ in 0..3 {
        advance(25 * HOUR);
        let request =
            PruneRequest { policy: policy.clone(), max_deletions: 10, grace_ms: 0, now: now_is() };
        plan_prune(&saving.archive, &request).unwrap().execute(&saving.archive).unwrap();
    }
    assert!(!is_anywhere(&saving.archive, CANARY.as_bytes()), "three days later it is in the log");
    check_sound(&saving.archive);
}

/// A base backup's count of erased records accumulates over several erasures.
#[test]
fn erased_counts_accumulate() {
    let saving = Saving::new();
    let (_, points) = some_history(&saving);
    let prefixes = ["/key/1", "/secretly", "/secret/"];
    prefixes.iter().for_each(|prefix| drop(forget(&saving.archive, &all_of(prefix), &now)));
    for entry in saving.archive.list().unwrap().bases {
        let whole = &points[&entry.header.facts.last.get()];
        let erased = whole.iter().filter(|(_, value)| {
            let key = rekindle_etcd::KeyValue::parse(value).unwrap().key;
            prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
        });
        assert_eq!(read_base(&saving.archive, &entry).unwrap().erased, erased.count() as u64);
    }
    prune(&saving.archive);
    check_sound(&saving.archive);
}

/// Packs written for one restore point are reused for the next, but only for a limited time. Later,
/// a prune that sees no reference to them may have started to delete them.
#[test]
fn slow_erasure_does_not_reuse_old_packs() {
    let packs = |pause: i64| {
        let saving = Saving::new();
        let mut keyspace = Keyspace::new();
        keyspace.write(&[("/a", false), ("/kept", false)], 40);
        saving.save(&keyspace);
        keyspace.write(&[("/new", false)], 40);
        saving.save(&keyspace);
        let slow = || {
            advance(pause);
            now_is()
        };
        let before = names(&saving.archive, ".pack").len();
        forget(&saving.archive, &all_of("/a"), &slow).unwrap();
        names(&saving.archive, ".pack").len() - before
    };
    assert_eq!([packs(1000), packs(2 * HOUR)], [1, 2]);
}
