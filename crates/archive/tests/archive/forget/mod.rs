//! Erasure removes the records everywhere, leaves all others unchanged, and never presents the
//! result as complete.

mod again;
mod refused;

use crate::keyspaces::{
    Keyspace, Pairs, Saving, advance, all_of, forget, forget_in, now, now_is, read_back, verdict,
};
use rekindle_archive::{
    Archive, BaseComparison, EncryptionMode, FindingKind, ForgetRequest, ForgetSummary,
    GRACE_PERIOD_MS, Identity, KeySelector, Protection, PruneRequest, RetentionPolicy, Store,
    Transfer, VerificationLevel, VerifyProgress, VerifyRequest, plan_forget, plan_prune, read_base,
};
use rekindle_etcd::{KeyValue, Revision};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64};

const HOUR: i64 = 3_600_000;
/// A key that is stored verbatim, because its block is incompressible.
const CANARY: &str = "/secret/4711-a-canary";

/// Saves base backups of a keyspace with secrets. They include packs, log ranges, dead records and
/// small packs.
fn some_history(saving: &Saving) -> (Keyspace, BTreeMap<i64, Pairs>) {
    let (mut keyspace, mut points) = (Keyspace::new(), BTreeMap::new());
    for round in 0..9 {
        let before = keyspace.revision;
        for n in 0..20 {
            keyspace.write(&[(&format!("/key/{n}"), n == 7)], 300);
        }
        if round % 4 != 3 {
            keyspace.write(&[("/key/0", false), (CANARY, round == 6), ("/secret/2", false)], 50);
            keyspace.write(&[("/secretly", false)], 50);
        }
        if round % 3 == 2 {
            keyspace.compact(before);
        }
        saving.save(&keyspace);
        points.insert(keyspace.revision, keyspace.pairs());
        advance(HOUR);
    }
    (keyspace, points)
}

/// Checks that every restore point verifies, and has its original records except for the erased
/// ones.
fn check_points(archive: &Archive, points: &BTreeMap<i64, Pairs>, forgotten: &str) {
    let bases = archive.list().unwrap().bases;
    assert_eq!(bases.len(), points.len());
    for entry in &bases {
        let facts = &entry.header.facts;
        let whole = &points[&facts.last.get()];
        let mut want = whole.clone();
        forget_in(&mut want, forgotten);
        assert!(read_back(archive, entry).unwrap() == want, "revision {}", facts.last);
        let is_erased = |(_, value): &&(Vec<u8>, Vec<u8>)| {
            KeyValue::parse(value).unwrap().key.starts_with(forgotten.as_bytes())
        };
        let erased = whole.iter().filter(is_erased).count() as u64;
        assert_eq!(read_base(archive, entry).unwrap().erased, erased);
        assert_eq!(facts.has_erased, erased > 0);
        assert_eq!(facts.records, want.len() as u64);
        let bytes: usize = want.iter().map(|(_, value)| value.len()).sum();
        assert!(facts.logical_bytes >= bytes as u64);
    }
    let verdict = verdict(archive, now_is()).unwrap();
    let harmless =
        |word: &FindingKind| matches!(word, FindingKind::Uploading | FindingKind::Orphan);
    assert!(verdict.findings.iter().all(|it| harmless(&it.kind)), "{:?}", verdict.findings);
    let proven =
        |level: &Option<VerificationLevel>| *level == Some(VerificationLevel::HashVerified);
    assert!(verdict.points.iter().all(|point| proven(&point.level)), "{:?}", verdict.points);
}

/// Deletes all unneeded objects.
fn prune(archive: &Archive) {
    let policy = RetentionPolicy { last: 1000, ..RetentionPolicy::default() };
    let request = PruneRequest { policy, max_deletions: 1000, grace_ms: 0, now: now_is() };
    for _ in 0..2 {
        assert_eq!(
            plan_prune(archive, &request).unwrap().execute(archive).unwrap().undeletable,
            []
        );
    }
}

/// Whether any object contains these bytes verbatim.
fn is_anywhere(archive: &Archive, bytes: &[u8]) -> bool {
    let store = archive.store();
    let found = store.list("timelines").unwrap();
    let mut objects = found.iter().map(|it| store.read(&it.name, it.bytes).unwrap());
    objects.any(|object| object.windows(bytes.len()).any(|window| window == bytes))
}

fn plan_points(archive: &Archive, what: &KeySelector) -> Vec<(i64, u64, u64)> {
    let progress = VerifyProgress { done: &AtomicU64::new(0), stop: &AtomicBool::new(false) };
    let plan =
        plan_forget(archive, &ForgetRequest { selector: what, now: &now, progress }).unwrap();
    let point = |it: &rekindle_archive::ForgetPoint| {
        (it.entry.header.facts.last.get(), it.records, it.keys)
    };
    plan.points().map(point).collect()
}

#[test]
fn erased_records_are_removed_everywhere() {
    let saving = Saving::new();
    let (mut keyspace, points) = some_history(&saving);
    assert!(is_anywhere(&saving.archive, CANARY.as_bytes()), "the test sees what is there");
    let what = all_of("/secret/");
    let done = forget(&saving.archive, &what, &now).unwrap();
    assert_eq!((done.bases, done.undeletable.len()), (9, 0));
    assert!(done.packs > 0 && done.marked > 4, "{done:?}");
    check_points(&saving.archive, &points, "/secret/");
    assert!(is_anywhere(&saving.archive, CANARY.as_bytes()), "until the grace is over");
    prune(&saving.archive);
    assert!(!is_anywhere(&saving.archive, CANARY.as_bytes()));
    check_points(&saving.archive, &points, "/secret/");
    assert_eq!(verdict(&saving.archive, now_is()).unwrap().findings, [], "nothing is left over");

    // A repeated erasure has nothing to do.
    assert_eq!(plan_points(&saving.archive, &what), []);
    assert_eq!(forget(&saving.archive, &what, &now).unwrap(), ForgetSummary::default());

    // The host's digest table refers to a deleted base backup. The next save stores the secrets
    // that the cluster still has.
    keyspace.write(&[("/late", false)], 10);
    let full = saving.save(&keyspace);
    assert!(matches!(full.comparison, BaseComparison::Unknown { .. }), "{:?}", full.comparison);
    assert!(saving.read(&full) == keyspace.pairs());
    keyspace.write(&[("/later", false)], 10);
    saving.save_agrees(&keyspace);
    assert_eq!(forget(&saving.archive, &what, &now).unwrap().bases, 2);
}

/// An erasure accepts and keeps the empty record that a revision bump leaves.
#[test]
fn revision_bump_record_is_kept() {
    let saving = Saving::new();
    let (mut keyspace, mut points) = (Keyspace::new(), BTreeMap::new());
    keyspace.write(&[("/key", false), (CANARY, false)], 50);
    keyspace.raise(1000);
    for _ in 0..2 {
        keyspace.write(&[("/key", false)], 50);
        saving.save(&keyspace);
        points.insert(keyspace.revision, keyspace.pairs());
        advance(HOUR);
    }
    forget(&saving.archive, &all_of(CANARY), &now).unwrap();
    check_points(&saving.archive, &points, CANARY);
}

/// A second erasure does not reintroduce records that the first one erased.
#[test]
fn repeated_erasure() {
    let saving = Saving::new();
    let (_, mut points) = some_history(&saving);
    for (prefix, objects) in [("/key/1", true), ("/secretly", true), ("/nothing", false)] {
        let done = forget(&saving.archive, &all_of(prefix), &now).unwrap();
        assert_eq!(done.packs > 0, objects, "{prefix}: {done:?}");
        points.values_mut().for_each(|pairs| forget_in(pairs, prefix));
    }
    for pruned in [false, true] {
        for entry in saving.archive.list().unwrap().bases {
            let want = &points[&entry.header.facts.last.get()];
            let read = read_back(&saving.archive, &entry).unwrap();
            assert!(read == *want, "revision {}, pruned {pruned}", entry.header.facts.last);
        }
        prune(&saving.archive);
    }
}

/// Old versions of a key can be erased while the current one is kept.
#[test]
fn erases_versions_up_to_a_revision() {
    let saving = Saving::new();
    let mut keyspace = Keyspace::new();
    for value in 0..4 {
        keyspace.write(&[("/password", false), ("/password2", false)], 40 + value);
        saving.save(&keyspace);
        advance(HOUR);
    }
    // There is one base backup for each of the revisions 2 to 5.
    let to = Revision::new(3);
    let what = KeySelector { key: b"/password".to_vec(), is_prefix: false, max_revision: to };
    assert_eq!(plan_points(&saving.archive, &what), [(2, 1, 1), (3, 2, 1), (4, 2, 0), (5, 2, 0)]);
    forget(&saving.archive, &what, &now).unwrap();
    let keys = |pairs: Pairs| -> Vec<(Vec<u8>, i64)> {
        let kv = |(_, value): &(Vec<u8>, Vec<u8>)| {
            let kv = KeyValue::parse(value).unwrap();
            (kv.key.to_vec(), kv.mod_revision)
        };
        pairs.iter().map(kv).collect()
    };
    let bases = saving.archive.list().unwrap().bases;
    let last = keys(read_back(&saving.archive, &bases[3]).unwrap());
    let want = [("/password2", 2), ("/password2", 3), ("/password", 4), ("/password2", 4)];
    let want = want.into_iter().chain([("/password", 5), ("/password2", 5)]);
    assert_eq!(last, want.map(|(key, at)| (key.into(), at)).collect::<Vec<_>>());
}

/// Without its last record, a restored etcd would start at an earlier revision.
#[test]
fn the_last_record_keeps_its_revision() {
    let saving = Saving::new();
    let mut keyspace = Keyspace::new();
    keyspace.write(&[("/kept", false)], 40);
    keyspace.write(&[("/kept", false), ("/secret/", false), ("/secret/", true)], 40);
    saving.save(&keyspace);
    let points = BTreeMap::from([(keyspace.revision, keyspace.pairs())]);
    forget(&saving.archive, &all_of("/secret/"), &now).unwrap();
    check_points(&saving.archive, &points, "/secret/");
    let entry = saving.archive.list().unwrap().bases.remove(0);
    let pairs = read_back(&saving.archive, &entry).unwrap();
    assert_eq!(pairs.last().unwrap(), &(points[&3].last().unwrap().0.clone(), Vec::new()));
    let base = read_base(&saving.archive, &entry).unwrap();
    assert!(!base.frame.windows(8).any(|window| window == b"/secret/"), "the frame has it, too");
}

/// Erases the entire keyspace.
#[test]
fn erasing_all_keys_leaves_only_the_last_record() {
    let saving = Saving::new();
    let (_, points) = some_history(&saving);
    forget(&saving.archive, &all_of("/"), &now).unwrap();
    prune(&saving.archive);
    check_points(&saving.archive, &points, "/");
}

#[test]
fn erases_from_concurrently_saved_base() {
    let saving = Saving::new();
    let (mut keyspace, _) = some_history(&saving);
    keyspace.write(&[("/late", false)], 10);
    let what = all_of("/secret/");
    // The new base backup shares data that is erased while it is being written. The objects still
    // exist, so it is complete.
    let late = saving.prepare_between(&keyspace, || drop(forget(&saving.archive, &what, &now)));
    let late = late.unwrap();
    assert!(saving.read(&late) == keyspace.pairs());
    // A prune keeps those objects even after the grace period.
    prune(&saving.archive);
    assert!(saving.read(&late) == keyspace.pairs());
    assert_eq!(forget(&saving.archive, &what, &now).unwrap().bases, 1);
    prune(&saving.archive);
    assert!(!is_anywhere(&saving.archive, CANARY.as_bytes()));
    assert_eq!(verdict(&saving.archive, now_is()).unwrap().findings, []);
}

#[test]
fn recipients_can_erase_from_encrypted_archive() {
    let owner = Identity::generate();
    let protection = Protection {
        encryption: EncryptionMode::Recipients(vec![owner.public()]),
        signers: Vec::new(),
    };
    let archive = Archive::init(Store::memory().unwrap(), now_is(), &protection).unwrap();
    let mut saving = Saving::new();
    saving.archive = archive;
    let mut keyspace = Keyspace::new();
    keyspace.write(&[("/secret/1", false), ("/kept", false)], 100);
    saving.save(&keyspace);
    let what = all_of("/secret/");
    let progress = VerifyProgress { done: &AtomicU64::new(0), stop: &AtomicBool::new(false) };
    let request = ForgetRequest { selector: &what, now: &now, progress };
    let refused = plan_forget(&saving.archive, &request).unwrap_err();
    assert!(matches!(refused, rekindle_archive::Error::KeyUnavailable { .. }), "{refused}");
    let archive = saving.archive.clone().with_identities(&[owner]).unwrap();
    forget(&archive, &what, &now).unwrap();
    check_points(&archive, &BTreeMap::from([(2, keyspace.pairs())]), "/secret/");
}

/// A nightly copy does not reintroduce records that were erased at its destination.
#[test]
fn copy_does_not_reintroduce_erased_records() {
    let saving = Saving::new();
    let (mut keyspace, _) = some_history(&saving);
    let progress = VerifyProgress { done: &AtomicU64::new(0), stop: &AtomicBool::new(false) };
    let copied = saving.archive.open_or_init_copy(Store::memory().unwrap()).unwrap();
    let copy = || {
        let request = VerifyRequest { level: VerificationLevel::Listed, only: None, now: now_is() };
        let transfer = Transfer::copy(&saving.archive, copied.store(), &request).unwrap();
        transfer.run(progress).unwrap()
    };
    assert_eq!(copy().skipped, []);
    forget(&copied, &all_of("/secret/"), &now).unwrap();
    prune(&copied);
    let left = copy().skipped;
    assert_eq!(left.len(), 9, "{left:?}");
    assert!(left.iter().all(|it| it.reason.contains("erase them from the source")), "{left:?}");
    assert!(!is_anywhere(&copied, CANARY.as_bytes()));
    // New data is copied if it contains no erased records.
    forget(&saving.archive, &all_of("/secret/"), &now).unwrap();
    // A copy reports no skipped objects once both archives have erased the records.
    assert_eq!(copy().skipped, []);
    keyspace.records.retain(|_, (name, _)| !name.starts_with("/secret/"));
    keyspace.write(&[("/new", false)], 10);
    saving.save(&keyspace);
    let last = saving.archive.list().unwrap().bases.pop().unwrap();
    let done = copy();
    assert!(done.objects > 0, "{done:?}");
    assert!(copied.list().unwrap().bases.contains(&last));
    assert!(!is_anywhere(&copied, CANARY.as_bytes()));
}

fn names(archive: &Archive, end: &str) -> Vec<String> {
    let found = archive.store().list("timelines").unwrap();
    found.into_iter().map(|it| it.name).filter(|name| name.ends_with(end)).collect()
}

fn check_sound(archive: &Archive) {
    let verdict = verdict(archive, now_is()).unwrap();
    assert!(
        verdict.points.iter().all(|it| it.level == Some(VerificationLevel::HashVerified)),
        "{verdict:?}"
    );
    assert!(!verdict.has(FindingKind::Lost), "{verdict:?}");
}

/// One host's segment overlaps another's. A base backup refers to a part of that segment that does
/// not contain the secret.
#[test]
fn erases_from_overlapping_segments() {
    let (saving, other) = (Saving::new(), crate::keyspaces::a_spool());
    let mut keyspace = Keyspace::new();
    keyspace.write(&[("/key", false)], 50);
    for spool in [saving.spool.path(), other.path()] {
        saving.try_save(&keyspace, Some(spool)).unwrap();
        advance(HOUR);
    }
    for changes in [&[(CANARY, false)][..], &[(CANARY, true)]] {
        keyspace.write(changes, 200);
        (0..3).for_each(|_| keyspace.write(&[("/key", false)], 50));
        saving.save(&keyspace);
        advance(HOUR);
    }
    saving.try_save(&keyspace, Some(other.path())).unwrap();
    advance(HOUR);
    keyspace.compact(keyspace.revision - 1);
    keyspace.write(&[("/key", false)], 50);
    saving.save(&keyspace);
    advance(HOUR);
    let done = forget(&saving.archive, &all_of("/secret/"), &now).unwrap();
    assert!(done.undeletable.is_empty());
    check_sound(&saving.archive);
    prune(&saving.archive);
    check_sound(&saving.archive);
    assert!(!is_anywhere(&saving.archive, CANARY.as_bytes()));
    assert_eq!(
        forget(&saving.archive, &all_of("/secret/"), &now).unwrap(),
        ForgetSummary::default()
    );
}

/// A log range spans several segments, and each has the secret at both ends.
#[test]
fn erases_from_range_of_several_segments() {
    let saving = Saving::new();
    let mut keyspace = Keyspace::new();
    keyspace.write(&[("/key", false)], 50);
    saving.save(&keyspace);
    advance(HOUR);
    for n in 0..40 {
        let names = [format!("/secret/{n}"), format!("/key/{}", n % 7)];
        keyspace.write(&[(&names[0], n % 9 == 8), (&names[1], false)], 1 << 19);
    }
    saving.save_agrees(&keyspace);
    assert!(names(&saving.archive, ".seg").len() > 2);
    let before = keyspace.pairs();
    advance(HOUR);
    keyspace.compact(20);
    saving.save_agrees(&keyspace);
    let points = [(before.len(), before), (keyspace.pairs().len(), keyspace.pairs())];
    forget(&saving.archive, &all_of("/secret/"), &now).unwrap();
    prune(&saving.archive);
    check_sound(&saving.archive);
    let bases = saving.archive.list().unwrap().bases;
    for (entry, (_, mut want)) in bases[1..].iter().zip(points) {
        forget_in(&mut want, "/secret/");
        assert!(read_back(&saving.archive, entry).unwrap() == want);
        // The logical size excludes the erased records, which were half of the data.
        let bytes: usize = want.iter().map(|(_, value)| value.len()).sum();
        let logical = entry.header.facts.logical_bytes;
        assert!(
            (bytes as u64..bytes as u64 + (1 << 17)).contains(&logical),
            "{logical} of {bytes}"
        );
    }
    assert_eq!(names(&saving.archive, ".seg"), Vec::<String>::new());
}

/// A late writer needs a marked object, so the object's grace period restarts.
#[test]
fn grace_period_restarts_when_marked_object_was_reused() {
    let saving = Saving::new();
    let mut keyspace = Keyspace::new();
    (0..20).for_each(|n| keyspace.write(&[(&*format!("/key/{n}"), false), (CANARY, false)], 100));
    saving.save(&keyspace);
    advance(HOUR);
    keyspace.write(&[("/late", false)], 10);
    let what = all_of("/secret/");
    let late = saving.prepare_between(&keyspace, || {
        drop(forget(&saving.archive, &what, &now));
        advance(HOUR);
    });
    advance(22 * HOUR);
    assert!(saving.read(&late.unwrap()) == keyspace.pairs());
    forget(&saving.archive, &what, &now).unwrap();
    advance(2 * HOUR);
    let policy = RetentionPolicy { last: 1000, ..RetentionPolicy::default() };
    let request =
        PruneRequest { policy, max_deletions: 1000, grace_ms: GRACE_PERIOD_MS, now: now_is() };
    let plan = plan_prune(&saving.archive, &request).unwrap();
    assert_eq!(plan.collected, [], "two hours after a base needed it");
    advance(23 * HOUR);
    let request = PruneRequest { now: now_is(), ..request };
    assert!(!plan_prune(&saving.archive, &request).unwrap().collected.is_empty());
}

/// Objects that await pruning, and leftovers of a killed save, may also contain the records.
#[test]
fn unreferenced_objects_are_searched() {
    let saving = Saving::new();
    let mut keyspace = Keyspace::new();
    (0..20).for_each(|n| keyspace.write(&[(&*format!("/key/{n}"), false), (CANARY, false)], 100));
    saving.save(&keyspace);
    advance(HOUR);
    let mut other = Keyspace::new();
    (0..50).for_each(|n| other.write(&[(&format!("/key/{n}"), false)], 100));
    saving.try_save(&other, None).unwrap();
    // The abandoned timeline keeps its last base backup for a week.
    advance(8 * 24 * HOUR);
    let policy = RetentionPolicy { last: 1, ..RetentionPolicy::default() };
    let request =
        PruneRequest { policy, max_deletions: 1000, grace_ms: GRACE_PERIOD_MS, now: now_is() };
    plan_prune(&saving.archive, &request).unwrap().execute(&saving.archive).unwrap();
    let truncated = names(&saving.archive, ".pack")[0].replace(".pack", "0.pack");
    saving.archive.store().create(&truncated, b"rekindle".to_vec()).unwrap();
    let done = forget(&saving.archive, &all_of("/secret/"), &now).unwrap();
    assert_eq!((done.bases, done.marked), (0, 2), "{done:?}");
    prune(&saving.archive);
    assert!(!is_anywhere(&saving.archive, CANARY.as_bytes()));
    check_sound(&saving.archive);
}

/// A base backup whose HashKV does not match its records must not become valid through an erasure.
#[test]
fn erasure_does_not_mask_corruption() {
    use rekindle_archive::format::{DigestDomain, header};
    let saving = Saving::new();
    let mut keyspace = Keyspace::new();
    keyspace.write(&[("/key", false), (CANARY, false)], 50);
    keyspace.write(&[("/key", false)], 50);
    saving.save(&keyspace);
    let entry = saving.archive.list().unwrap().bases.remove(0);
    let mut base = read_base(&saving.archive, &entry).unwrap();
    base.hash ^= 1;
    let (facts, generation) = (&entry.header.facts, entry.header.generation);
    let body = [&facts.digest(0, generation)[..], &base.encode().unwrap()].concat();
    let digest = DigestDomain::Body.digest(&[&body]);
    let mut bytes = header::encode(facts, 0, generation, body.len() as u64, &digest);
    bytes.extend_from_slice(&body);
    saving.archive.store().remove(&entry.name).unwrap();
    saving.archive.store().create(&entry.name, bytes).unwrap();
    let refused = forget(&saving.archive, &all_of("/secret/"), &now).unwrap_err();
    assert!(refused.to_string().contains(&entry.name), "{refused}");
    assert_eq!(names(&saving.archive, ".base"), [entry.name]);
    assert!(verdict(&saving.archive, now_is()).unwrap().has(FindingKind::Lost));
}

/// After two concurrent erasures, the records of both are gone and all others remain.
#[test]
fn concurrent_erasures() {
    let saving = Saving::new();
    let (_, points) = some_history(&saving);
    let calls = std::cell::Cell::new(0);
    let meanwhile = || {
        calls.set(calls.get() + 1);
        if calls.get() == 4 {
            forget(&saving.archive, &all_of("/key/1"), &now).unwrap();
        }
        now()
    };
    // The first erasure may find that objects it needs were deleted. It reports that, and resumes
    // when run again.
    let first = forget(&saving.archive, &all_of("/secret/"), &meanwhile);
    assert!(calls.get() >= 4);
    if first.is_err() {
        check_sound(&saving.archive);
        forget(&saving.archive, &all_of("/secret/"), &now).unwrap();
    }
    check_sound(&saving.archive);
    for entry in saving.archive.list().unwrap().bases {
        let mut want = points[&entry.header.facts.last.get()].clone();
        forget_in(&mut want, "/secret/");
        forget_in(&mut want, "/key/1");
        assert!(read_back(&saving.archive, &entry).unwrap() == want);
    }
    prune(&saving.archive);
    assert!(!is_anywhere(&saving.archive, CANARY.as_bytes()));
}

/// An erasure has written a replacement base backup but not yet deleted the original. A prune that
/// keeps one backup must not delete the replacement in favour of the original.
#[test]
fn prune_keeps_replacement_base() {
    // In one case only the last record is erased, which leaves a placeholder.
    for prefix in ["/secret/2", "/secret/4"] {
        let saving = Saving::new();
        let mut keyspace = Keyspace::new();
        keyspace.write(&[("/key", false), (CANARY, false), ("/secret/2", false)], 50);
        saving.save(&keyspace);
        let store = saving.archive.store();
        let old = names(&saving.archive, ".base").remove(0);
        let bytes = store.read(&old, 1 << 20).unwrap();
        forget(&saving.archive, &all_of(prefix), &now).unwrap();
        let erased = names(&saving.archive, ".base");
        store.create(&old, bytes.to_vec()).unwrap();
        let prune = |archive: &Archive| {
            let policy = RetentionPolicy { last: 1, ..RetentionPolicy::default() };
            let request = PruneRequest {
                policy,
                max_deletions: 10,
                grace_ms: GRACE_PERIOD_MS,
                now: now_is(),
            };
            plan_prune(archive, &request).unwrap().execute(archive).unwrap().bases
        };
        // The prune must also keep the old base backup, because the erasure may still withdraw the
        // new one.
        assert_eq!(prune(&saving.archive), 0);
        assert_eq!(names(&saving.archive, ".base").len(), 2);
        forget(&saving.archive, &all_of(prefix), &now).unwrap();
        assert!(!names(&saving.archive, ".base").contains(&old));
        assert!(names(&saving.archive, ".base").contains(&erased[0]));
        check_sound(&saving.archive);
        self::prune(&saving.archive);
        assert_eq!(names(&saving.archive, ".base").len(), 1, "the same twice");
        check_sound(&saving.archive);
    }
}

/// One key has versions in several blocks of a pack, and only the old ones are erased. The key
/// filters of the blocks that lost the key must no longer match it.
#[test]
fn erases_some_versions_in_multi_block_pack() {
    use rekindle_archive::format::filter::{KeyHash, may_contain};
    use rekindle_archive::format::{DIGEST_LEN, Header, run::RunIndex};
    let saving = Saving::new();
    let mut keyspace = Keyspace::new();
    for n in 0..12 {
        keyspace.write(&[("/password", false), (&format!("/key/{n}"), false)], 1 << 18);
    }
    keyspace.write(&[("/last", false)], 10);
    saving.save(&keyspace);
    let mut want = keyspace.pairs();
    let to = Revision::new(8);
    forget(
        &saving.archive,
        &KeySelector { key: b"/password".to_vec(), is_prefix: false, max_revision: to },
        &now,
    )
    .unwrap();
    want.retain(|(_, value)| {
        let kv = KeyValue::parse(value).unwrap();
        kv.key != b"/password" || kv.mod_revision > 8
    });
    let entry = saving.archive.list().unwrap().bases.remove(0);
    assert!(read_back(&saving.archive, &entry).unwrap() == want);
    prune(&saving.archive);

    let name = names(&saving.archive, ".pack").remove(0);
    let bytes = saving.archive.store().read(&name, 64 << 20).unwrap();
    let header = Header::parse(&bytes).unwrap();
    let content = &header.body(&bytes).unwrap()[DIGEST_LEN..];
    let run = RunIndex::parse(content, &header.facts).unwrap();
    let last = |entry: &rekindle_archive::format::block::BlockEntry| entry.last.revision.get();
    let holds = |entry: &rekindle_archive::format::block::BlockEntry| {
        may_contain(&entry.filter, KeyHash::of(b"/password"))
    };
    let blocks: Vec<_> = run.blocks().map(|(_, entry)| (last(entry), holds(entry))).collect();
    assert!(blocks.len() > 4, "{blocks:?}");
    assert!(blocks.iter().any(|(last, holds)| *last <= 8 && !holds), "{blocks:?}");
    assert!(blocks.iter().all(|(last, holds)| *last > 8 || !holds), "{blocks:?}");
}
