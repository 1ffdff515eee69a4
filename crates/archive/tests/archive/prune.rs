//! Pruning deletes unneeded objects after the grace period, and never anything else.

use crate::keyspaces::{Keyspace, Saving, advance, now_is, read_back, unwatched};
use rekindle_archive::format::header::Moment;
use rekindle_archive::{
    Archive, BaseEntry, Finding, FindingKind, PointResult, RetentionReason, SkippedObject, Store,
    StoreErrorKind, Transfer, Verdict, Verification, VerifyRequest,
};
use rekindle_archive::{
    Error, GRACE_PERIOD_MS, PruneRequest, PruneSummary, RetentionPolicy, VerificationLevel,
    VerifyProgress, plan_prune,
};
use rekindle_testkit::fault_store::{Fault, FaultStore, When};
use std::sync::atomic::{AtomicBool, AtomicU64};

const HOUR: i64 = 3_600_000;

fn request(policy: RetentionPolicy) -> PruneRequest {
    // The store uses the system clock, so tests simulate elapsed time with a grace period of zero.
    PruneRequest { policy, max_deletions: 1000, grace_ms: 0, now: now_is() }
}

fn last(last: usize) -> RetentionPolicy {
    RetentionPolicy { last, ..RetentionPolicy::default() }
}

fn prune(saving: &Saving, request: &PruneRequest) -> PruneSummary {
    plan_prune(&saving.archive, request).unwrap().execute(&saving.archive).unwrap()
}

/// How many objects of that kind there are.
fn count(saving: &Saving, kind: &str) -> usize {
    let found = saving.archive.store().list("timelines").unwrap();
    found.iter().filter(|found| found.name.ends_with(kind)).count()
}

/// Checks that every base backup verifies. Returns the number of unreferenced packs.
fn check_sound(saving: &Saving) -> usize {
    let request =
        VerifyRequest { level: VerificationLevel::HashVerified, only: None, now: now_is() };
    let verification = Verification::begin(&saving.archive, &request).unwrap();
    let progress = VerifyProgress { done: &AtomicU64::new(0), stop: &AtomicBool::new(false) };
    let verdict = verification.run(progress).unwrap();
    assert!(
        verdict.points.iter().all(|point| point.level == Some(VerificationLevel::HashVerified)),
        "{verdict:?}"
    );
    let left = |word: &FindingKind| matches!(word, FindingKind::Uploading | FindingKind::Orphan);
    assert!(verdict.findings.iter().all(|found| left(&found.kind)), "{:?}", verdict.findings);
    verdict.findings.len()
}

/// Bases of a keyspace that changes all the time.
fn some_history(saving: &Saving, rounds: i64) -> Keyspace {
    let mut keyspace = Keyspace::new();
    for round in 0..rounds {
        let before = keyspace.revision;
        (0..30).for_each(|n| keyspace.write(&[(&format!("/key/{n}"), false)], 100));
        if round % 3 == 2 {
            keyspace.compact(before);
        }
        saving.save(&keyspace);
        advance(HOUR);
    }
    keyspace
}

#[test]
fn unneeded_objects_are_marked_then_deleted() {
    let saving = Saving::new();
    let mut keyspace = some_history(&saving, 12);
    let before = (count(&saving, ".pack"), count(&saving, ".seg"));
    let request = request(last(2));
    let plan = plan_prune(&saving.archive, &request).unwrap();
    assert_eq!((plan.bases_to_delete().count(), plan.collected.len()), (10, 0));
    assert!(!plan.marked.is_empty());
    let marked = plan.marked.len();
    let packs = plan.marked.iter().filter(|found| found.name.ends_with(".pack")).count();
    assert!(0 < packs && packs < marked, "segments, too");
    assert_eq!(count(&saving, ".base"), 12, "a plan touches nothing");

    // The grace period of one day has not ended, so the objects are only marked.
    let done = prune(&saving, &PruneRequest { grace_ms: GRACE_PERIOD_MS, ..request.clone() });
    let want = PruneSummary { bases: 10, marked, ..PruneSummary::default() };
    assert_eq!(done, want);
    assert_eq!((count(&saving, ".pack"), count(&saving, ".seg")), before);
    assert_eq!(check_sound(&saving), packs);
    let done = prune(&saving, &PruneRequest { grace_ms: GRACE_PERIOD_MS, ..request.clone() });
    assert_eq!(done, PruneSummary::default(), "nothing more to do");

    let done = prune(&saving, &request);
    assert_eq!((done.bases, done.marked, done.collected), (0, 0, marked));
    assert_eq!(check_sound(&saving), 0);
    assert!(saving.archive.store().list("prune").unwrap().is_empty(), "marks are gone, too");
    assert_eq!(prune(&saving, &request), PruneSummary::default());

    // The next base backup builds on what remains.
    keyspace.write(&[("/key/1", true)], 0);
    saving.save_agrees(&keyspace);
    check_sound(&saving);
}

/// A prune must free space in a full store, so it cannot start by writing a deletion mark.
#[test]
fn a_store_that_is_full_is_pruned() {
    let faulty = FaultStore::in_memory();
    let store = Store::from_backend(faulty.clone(), "place").unwrap();
    let archive = Archive::init_unencrypted(store, now_is()).unwrap();
    let saving = Saving { archive, ..Saving::new() };
    some_history(&saving, 6);
    prune(&saving, &PruneRequest { grace_ms: GRACE_PERIOD_MS, ..request(last(3)) });
    let packs = count(&saving, ".pack");
    faulty.fail(Fault::Full, When::From(0));
    let carry_out = || {
        let plan = plan_prune(&saving.archive, &request(last(1))).unwrap();
        assert!(!plan.collected.is_empty());
        plan.execute(&saving.archive)
    };
    // The store still has no space for the new deletion mark.
    let Err(Error::Store(fault)) = carry_out() else { panic!("all was done") };
    assert_eq!(fault.kind, StoreErrorKind::Full);
    assert!(count(&saving, ".pack") < packs);
    faulty.heal();
    prune(&saving, &request(last(1)));
    check_sound(&saving);
}

/// A writer that stalled for days publishes its base backup just as a prune is about to delete its
/// objects. The prune checks again before it deletes anything.
#[test]
fn objects_of_last_moment_base_are_kept() {
    let saving = Saving::new();
    some_history(&saving, 6);
    let request = request(last(1));
    let store = saving.archive.store();
    let bases = saving.archive.list().unwrap().bases;
    let late = (bases[0].name.clone(), store.read(&bases[0].name, 1 << 20).unwrap());
    prune(&saving, &PruneRequest { grace_ms: GRACE_PERIOD_MS, ..request.clone() });
    let plan = plan_prune(&saving.archive, &request).unwrap();
    assert!(!plan.collected.is_empty());
    store.create(&late.0, late.1.to_vec()).unwrap();
    plan.execute(&saving.archive).unwrap();
    assert!(saving.archive.list().unwrap().bases.iter().any(|base| base.name == late.0));
    check_sound(&saving);
}

/// Host files are kept as long as a restore point may need them. The newest ones are always kept.
#[test]
fn host_files_are_pruned_with_restore_points() {
    let saving = Saving::new();
    let begun = now_is().0;
    some_history(&saving, 6);
    let store = saving.archive.store();
    let name = |host: &str, hours: i64| {
        let id = format!("{:032x}", hours.unsigned_abs());
        format!("host/{host}/{:020}-{id}.files", begun + hours * HOUR)
    };
    let kept = [name("a", 0), name("a", 2), name("a", 5), name("b", 1)];
    kept.iter().for_each(|name| store.create(name, b"sealed".to_vec()).unwrap());
    let there = || -> Vec<String> {
        store.list("host").unwrap().into_iter().map(|found| found.name).collect()
    };
    // The oldest restore point is of the fifth hour.
    let plan = plan_prune(&saving.archive, &request(last(2))).unwrap();
    let going: Vec<_> = plan.files.iter().map(|found| found.name.clone()).collect();
    assert_eq!(going, kept[..1]);
    assert_eq!(there().len(), 4, "a plan touches nothing");
    prune(&saving, &request(last(2)));
    assert_eq!(there(), kept[1..]);
    assert!(prune(&saving, &request(last(2))).undeletable.is_empty());
    assert_eq!(there(), kept[1..]);
}

fn copy(saving: &Saving, to: &Archive) -> Vec<SkippedObject> {
    let request = VerifyRequest { level: VerificationLevel::Listed, only: None, now: now_is() };
    let transfer = Transfer::copy(&saving.archive, to.store(), &request).unwrap();
    transfer.run(unwatched()).unwrap().skipped
}

/// A copy to a destination with stricter retention succeeds. It skips the objects that the
/// destination is about to prune.
#[test]
fn copy_skips_objects_about_to_be_pruned() {
    let saving = Saving::new();
    let mut keyspace = some_history(&saving, 6);
    let table = saving.table();
    let old = std::fs::read(&table).unwrap();
    std::fs::remove_file(&table).unwrap();
    saving.save(&keyspace);
    let to = saving.archive.open_or_init_copy(Store::memory().unwrap()).unwrap();
    assert_eq!(copy(&saving, &to), []);
    let prune_there = |grace| {
        let request = PruneRequest { grace_ms: grace, ..request(last(1)) };
        plan_prune(&to, &request).unwrap().execute(&to).unwrap()
    };
    assert_eq!(prune_there(GRACE_PERIOD_MS).bases, 6);
    advance(GRACE_PERIOD_MS);
    let left = copy(&saving, &to);
    assert_eq!(left.len(), 6);
    let is_told =
        |left: &SkippedObject| left.is_expected && left.reason.contains("rekindle archive prune");
    assert!(left.iter().all(is_told), "{left:?}");

    // The newest base backup, which another host built on an old one, is reported as not copied.
    std::fs::write(&table, old).unwrap();
    keyspace.write(&[("/late", false)], 10);
    let newest = saving.save(&keyspace).name;
    let missed: Vec<_> = copy(&saving, &to).into_iter().filter(|left| !left.is_expected).collect();
    assert!(matches!(&missed[..], [left] if left.name == newest), "{missed:?}");
    // Follow the advice in the error.
    prune_there(0);
    assert_eq!(copy(&saving, &to), []);
}

/// A corrupt segment that is marked for deletion is not reported as lost, because no repair could
/// clear that finding.
#[test]
fn corrupt_marked_object_is_not_reported_lost() {
    let saving = Saving::new();
    some_history(&saving, 6);
    let store = saving.archive.store();
    let plan = plan_prune(&saving.archive, &request(last(1))).unwrap();
    let marked: Vec<_> =
        plan.marked.iter().map(|it| &it.name).filter(|it| it.ends_with(".seg")).cloned().collect();
    plan.execute(&saving.archive).unwrap();
    let whole = store.read(&marked[0], 1 << 20).unwrap().to_vec();
    let mut flipped = whole.clone();
    flipped[whole.len() - 1] ^= 1;
    for (damaged, seen_from) in
        [(&flipped[..], VerificationLevel::Read), (&whole[..9], VerificationLevel::Listed)]
    {
        store.remove(&marked[0]).unwrap();
        store.create(&marked[0], damaged.to_vec()).unwrap();
        for level in
            [VerificationLevel::Listed, VerificationLevel::Read, VerificationLevel::HashVerified]
        {
            let request = VerifyRequest { level, only: None, now: now_is() };
            let verification = Verification::begin(&saving.archive, &request).unwrap();
            let verdict = verification.run(unwatched()).unwrap();
            assert!(!verdict.has(FindingKind::Lost), "{level:?}: {verdict:?}");
            let is_told = verdict.findings.iter().any(|found| found.object == marked[0]);
            assert_eq!(is_told, level >= seen_from);
        }
        let to = saving.archive.open_or_init_copy(Store::memory().unwrap()).unwrap();
        assert_eq!(copy(&saving, &to), []);
    }
}

/// The last base backup of an abandoned timeline is kept for a week, even after a later timeline
/// has passed its revision. That happens quickly if a small cluster is lost twice in one day.
#[test]
fn last_base_of_abandoned_timeline_is_kept_for_a_week() {
    let saving = Saving::new();
    let first = some_history(&saving, 3);
    advance(HOUR);
    let mut second = Keyspace::new();
    while second.revision <= first.revision {
        second.write(&[("/key", false)], 10);
    }
    saving.save(&second);
    let is_there = || {
        let bases = saving.archive.list().unwrap().bases;
        bases.iter().any(|base| base.header.facts.last.get() == first.revision)
    };
    let policy = RetentionPolicy { daily: 7, ..RetentionPolicy::default() };
    prune(&saving, &request(policy.clone()));
    assert!(is_there());
    advance(8 * 24 * HOUR);
    prune(&saving, &request(policy));
    assert!(!is_there());
}

/// After etcd restarts on an empty directory, a prune keeps the earlier timeline with the higher
/// revision.
#[test]
fn timeline_with_higher_revision_is_kept() {
    let saving = Saving::new();
    let before = some_history(&saving, 3);
    let mut anew = Keyspace::new();
    saving.save(&anew);
    let is_there = |keyspace: &Keyspace| {
        let bases = saving.archive.list().unwrap().bases;
        bases.iter().any(|base| base.header.facts.last.get() == keyspace.revision)
    };
    advance(40 * 24 * HOUR);
    let policy = RetentionPolicy { max_age: Some(24 * HOUR), ..last(1) };
    let plan = plan_prune(&saving.archive, &request(policy.clone())).unwrap();
    let reasons: Vec<_> = plan.bases.iter().map(|(_, reason)| reason.clone()).collect();
    assert_eq!(
        reasons.iter().filter(|it| **it == RetentionReason::HigherRevision).count(),
        1,
        "{reasons:?}"
    );
    prune(&saving, &request(policy.clone()));
    assert!(is_there(&before) && is_there(&anew));
    // The old timeline is kept until the new one has passed its revision.
    while anew.revision <= before.revision {
        anew.write(&[("/key", false)], 10);
    }
    saving.save(&anew);
    prune(&saving, &request(policy));
    assert!(!is_there(&before) && is_there(&anew));
}

#[test]
fn reused_marked_objects_are_kept() {
    let saving = Saving::new();
    let mut keyspace = some_history(&saving, 4);
    let table = saving.table();
    let old = std::fs::read(&table).unwrap();
    // Bases that share nothing with the older ones.
    for _ in 0..2 {
        std::fs::remove_file(&table).unwrap();
        saving.save(&keyspace);
    }
    let with_grace = PruneRequest { grace_ms: GRACE_PERIOD_MS, ..request(last(1)) };
    // A writer lists the archive before the prune, and publishes after it.
    std::fs::write(&table, old).unwrap();
    keyspace.write(&[("/late", false)], 10);
    let prepared = saving.prepare_between(&keyspace, || drop(prune(&saving, &with_grace)));
    assert!(prepared.is_ok(), "its data are there: {:?}", prepared.err());
    check_sound(&saving);
    // The mark is past its grace period, but a base backup needs the objects that it lists.
    prune(&saving, &request(last(5)));
    check_sound(&saving);
}

#[test]
fn newest_and_unreadable_bases_are_kept() {
    let saving = Saving::new();
    some_history(&saving, 3);
    let none =
        RetentionPolicy { max_bases: Some(0), max_age: Some(0), ..RetentionPolicy::default() };
    prune(&saving, &request(none));
    assert_eq!(count(&saving, ".base"), 1);
    check_sound(&saving);

    let name = saving.archive.list().unwrap().bases[0].name.clone();
    let unreadable = name.replace("-", "-1");
    saving.archive.store().create(&unreadable, b"rekindle".to_vec()).unwrap();
    let refused = plan_prune(&saving.archive, &request(last(1))).unwrap_err();
    assert!(refused.to_string().contains("end of data in the object header"), "{refused}");
}

/// Saves a full base backup, then deletes one of its packs, or truncates it if `is_cut`.
fn save_broken(saving: &Saving, keyspace: &Keyspace, is_cut: bool) {
    std::fs::remove_file(saving.table()).unwrap();
    let store = saving.archive.store();
    let packs = || -> Vec<String> {
        let found = store.list("timelines").unwrap().into_iter().map(|found| found.name);
        found.filter(|name| name.ends_with(".pack")).collect()
    };
    let before = packs();
    saving.save(keyspace);
    let lost = packs().into_iter().find(|name| !before.contains(name)).unwrap();
    let bytes = store.read(&lost, 1 << 30).unwrap();
    store.remove(&lost).unwrap();
    if is_cut {
        store.create(&lost, bytes[..bytes.len() - 1].to_vec()).unwrap();
    }
}

/// If the newest base backup lacks a pack, retention keeps the last complete one, so that something
/// stays restorable.
#[test]
fn last_complete_base_is_kept_despite_newer_broken_one() {
    for is_cut in [false, true] {
        let saving = Saving::new();
        let keyspace = some_history(&saving, 3);
        save_broken(&saving, &keyspace, is_cut);
        let none =
            RetentionPolicy { max_bases: Some(0), max_age: Some(0), ..RetentionPolicy::default() };
        (0..2).for_each(|_| _ = prune(&saving, &request(none.clone())));
        let left = plan_prune(&saving.archive, &request(none)).unwrap().bases;
        let reasons: Vec<_> = left.iter().map(|(_, reason)| reason.clone()).collect();
        assert_eq!(reasons, [RetentionReason::NewestComplete, RetentionReason::Newest]);
        assert!(read_back(&saving.archive, &left[0].0).unwrap() == keyspace.pairs());
    }
}

/// The log after the last complete base backup leads to the newest data. It must be kept although
/// no restorable backup refers to it.
#[test]
fn log_after_last_complete_base_is_kept() {
    let saving = Saving::new();
    let mut keyspace = some_history(&saving, 1);
    keyspace.write(&[("/late", false)], 10);
    let between = saving.save_agrees(&keyspace);
    save_broken(&saving, &keyspace, false);
    saving.archive.store().remove(&between.name).unwrap();
    (0..2).for_each(|_| _ = prune(&saving, &request(last(1))));
    let bases = saving.archive.list().unwrap().bases;
    let last = saving.archive.log_after(&bases[0]).unwrap().last();
    assert_eq!((bases.len(), last.get()), (2, keyspace.revision));
}

/// Checks that `--keep-last 1` keeps the base backup at the keyspace's revision.
fn check_last_is(saving: &Saving, keyspace: &Keyspace) {
    prune(saving, &request(last(1)));
    let bases = saving.archive.list().unwrap().bases;
    let left: Vec<_> = bases.iter().map(|base| base.header.facts.last.get()).collect();
    assert_eq!(left, [keyspace.revision]);
}

/// The newest base backup comes from a host whose clock is an hour behind the previous host's.
#[test]
fn newest_base_is_kept_despite_slow_clock() {
    let saving = Saving::new();
    let mut keyspace = some_history(&saving, 2);
    advance(-2 * HOUR);
    keyspace.write(&[("/late", false)], 10);
    saving.save(&keyspace);
    advance(2 * HOUR);
    check_last_is(&saving, &keyspace);
}

/// A base backup that was saved with a wrong clock does not count as newer than those saved after
/// it, even after the cluster is restored.
#[test]
fn future_dated_base_does_not_displace_newer_bases() {
    for is_restored in [false, true] {
        let saving = Saving::new();
        let mut keyspace = some_history(&saving, 2);
        let years = 4 * 365 * 24 * HOUR;
        advance(years);
        keyspace.write(&[("/ahead", false)], 10);
        saving.save(&keyspace);
        advance(HOUR - years);
        if is_restored {
            let before = std::mem::replace(&mut keyspace, Keyspace::new()).revision;
            (0..before).for_each(|_| keyspace.write(&[("/anew", false)], 10));
        }
        keyspace.write(&[("/late", false)], 10);
        saving.save(&keyspace);
        check_last_is(&saving, &keyspace);
    }
}

/// Verifies these base backups and records the result.
fn verify(saving: &Saving, only: &[&BaseEntry], level: VerificationLevel) {
    let names = only.iter().map(|base| base.name.clone()).collect();
    let request = VerifyRequest { level, only: Some(names), now: now_is() };
    let verification = Verification::begin(&saving.archive, &request).unwrap();
    let progress = VerifyProgress { done: &AtomicU64::new(0), stop: &AtomicBool::new(false) };
    let verdict = verification.run(progress).unwrap();
    saving.archive.save_verdict(&verdict, now_is()).unwrap();
}

/// The newest base backup is not known to be restorable until it is verified.
#[test]
fn last_hash_verified_base_is_kept() {
    let saving = Saving::new();
    some_history(&saving, 8);
    let bases = saving.archive.list().unwrap().bases;
    let notes = || saving.archive.store().list("verified").unwrap();
    let kept = || {
        let policy =
            RetentionPolicy { max_age: Some(0), max_bases: Some(1), ..RetentionPolicy::default() };
        let plan = plan_prune(&saving.archive, &request(policy)).unwrap();
        let kept = plan
            .bases
            .into_iter()
            .filter(|(_, reason)| *reason == RetentionReason::NewestHashVerified);
        kept.map(|(base, _)| base.name).collect::<Vec<_>>()
    };
    let name = |place: usize| bases[place].name.clone();
    verify(&saving, &[&bases[3]], VerificationLevel::Listed);
    assert!(notes().is_empty(), "that is what any listing says");
    verify(&saving, &[&bases[1], &bases[3]], VerificationLevel::HashVerified);
    verify(&saving, &[&bases[5]], VerificationLevel::Read);
    assert_eq!((kept(), notes().len()), (vec![name(3)], 1));
    // Neither a read-level verification nor an unreachable store revokes the earlier result.
    advance(HOUR);
    verify(&saving, &[&bases[3]], VerificationLevel::Read);
    let mut verdict = Verdict::default();
    verdict.points.push(PointResult { entry: bases[3].clone(), level: None });
    saving.archive.save_verdict(&verdict, now_is()).unwrap();
    assert_eq!(kept(), [name(3)]);
    // A finding that the backup is lost takes effect, even if another verification record is
    // corrupt.
    saving.archive.store().create("verified/x.json", b"{".to_vec()).unwrap();
    let (word, object, takes) = (FindingKind::Lost, name(3), vec![name(3)]);
    let reason = "it is gone".to_owned();
    verdict.findings.push(Finding {
        kind: word,
        object,
        reason,
        revisions: None,
        affected_bases: takes,
        is_gap: false,
    });
    saving.archive.save_verdict(&verdict, now_is()).unwrap();
    assert_eq!((kept(), notes().len()), (vec![name(1)], 1));
    prune(&saving, &request(last(1)));
    let left = saving.archive.list().unwrap().bases.into_iter().map(|base| base.name);
    assert_eq!(left.collect::<Vec<_>>(), [name(1), name(5), name(7)], "one was read");
    verify(&saving, &[&bases[7]], VerificationLevel::HashVerified);
    assert!(kept().is_empty(), "it is the newest");
    prune(&saving, &request(last(1)));
    assert_eq!(saving.archive.verified().unwrap().into_keys().collect::<Vec<_>>(), [name(7)]);
}

/// A lost base backup does not count for any rule or limit, whether a verification or only the
/// listing shows the loss.
#[test]
fn lost_base_takes_no_place_of_an_intact_one() {
    let none = RetentionPolicy::default;
    let policies = [
        last(2),
        RetentionPolicy { hourly: 2, ..none() },
        RetentionPolicy { max_bases: Some(2), ..none() },
    ];
    for is_verified in [false, true] {
        let (saving, mut keyspace) = (Saving::new(), Keyspace::new());
        let store = saving.archive.store();
        let mut packs = Vec::new();
        for _ in 0..4 {
            keyspace.write(&[("/key", false)], 100);
            let before = store.list("timelines").unwrap();
            saving.try_save(&keyspace, None).unwrap();
            packs = store.list("timelines").unwrap();
            packs.retain(|it| it.name.ends_with(".pack") && !before.contains(it));
            advance(HOUR);
        }
        store.remove(&packs[0].name).unwrap();
        if is_verified {
            store.create(&packs[0].name, vec![0; packs[0].bytes as usize]).unwrap();
            let bases = saving.archive.list().unwrap().bases;
            verify(&saving, &[&bases[3]], VerificationLevel::Read);
        }
        for policy in policies.clone() {
            let plan = plan_prune(&saving.archive, &request(policy)).unwrap();
            let kept: Vec<_> = plan.bases.iter().map(|(_, reason)| reason.is_kept()).collect();
            assert_eq!((kept, plan.kept_lost), (vec![false, true, true, true], 1), "{plan:?}");
        }
    }
}

/// A base backup that was deleted other than by a prune is reported as missing.
#[test]
fn missing_base_is_reported_unless_pruned() {
    let saving = Saving::new();
    some_history(&saving, 5);
    let bases = saving.archive.list().unwrap().bases;
    verify(&saving, &bases.iter().collect::<Vec<_>>(), VerificationLevel::Read);
    let found = || {
        let request = VerifyRequest { level: VerificationLevel::Listed, only: None, now: now_is() };
        let progress = VerifyProgress { done: &AtomicU64::new(0), stop: &AtomicBool::new(false) };
        let verdict = Verification::begin(&saving.archive, &request).unwrap().run(progress);
        let lost = verdict.unwrap().findings.into_iter().filter(|it| it.kind == FindingKind::Lost);
        lost.map(|found| found.object).collect::<Vec<_>>()
    };
    prune(&saving, &request(last(3)));
    assert!(found().is_empty());
    let (name, store) = (&bases[3].name, saving.archive.store());
    let bytes = store.read(name, 1 << 20).unwrap();
    store.remove(name).unwrap();
    for _ in 0..2 {
        assert_eq!(found(), std::slice::from_ref(name));
        verify(&saving, &[&bases[4]], VerificationLevel::Read);
    }
    store.create(name, bytes.to_vec()).unwrap();
    assert!(found().is_empty());
}

/// If verification has found the newest base backup corrupt, retention keeps the newest one that is
/// not known to be corrupt.
#[test]
fn newest_base_not_known_corrupt_is_kept() {
    let saving = Saving::new();
    some_history(&saving, 4);
    let bases = saving.archive.list().unwrap().bases;
    let mut verdict = Verdict::default();
    for base in &bases[2..] {
        verdict.points.push(PointResult { entry: base.clone(), level: None });
        let (object, takes) = ("a pack".to_owned(), vec![base.name.clone()]);
        let (word, reason) = (FindingKind::Lost, "it was changed".to_owned());
        let found = Finding {
            kind: word,
            object,
            reason,
            revisions: None,
            affected_bases: takes,
            is_gap: false,
        };
        verdict.findings.push(found);
    }
    saving.archive.save_verdict(&verdict, now_is()).unwrap();
    prune(&saving, &request(last(1)));
    let left = saving.archive.list().unwrap().bases;
    assert_eq!(left, [&bases[1..2], &bases[3..]].concat());
}

/// Only the pruning host's clock makes all base backups look older than the limit.
#[test]
fn a_prune_whose_clock_is_ahead_removes_nothing() {
    let saving = Saving::new();
    some_history(&saving, 6);
    let ttl = RetentionPolicy { max_age: Some(24 * HOUR), ..RetentionPolicy::default() };
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    let now = i64::try_from(now.as_millis()).unwrap();
    let at = |now| PruneRequest { now: Moment(now), ..request(ttl.clone()) };
    let refused = plan_prune(&saving.archive, &at(now + 2 * HOUR)).unwrap();
    assert_eq!(refused.bases_to_delete().count(), 5);
    let refused = refused.execute(&saving.archive).unwrap_err();
    assert!(matches!(refused, Error::ClockAhead { .. }), "{refused}");
    assert_eq!(
        (count(&saving, ".base"), saving.archive.store().list("prune").unwrap().len()),
        (6, 0)
    );
    assert_eq!(prune(&saving, &at(now)).bases, 5);
}

/// The plan does not report the revisions of a pruned base backup as lost if a later backup
/// contains them.
#[test]
fn revisions_in_later_base_stay_restorable() {
    let saving = Saving::new();
    let mut keyspace = some_history(&saving, 2);
    for _ in 0..20 {
        keyspace.write(&[("/key/1", false)], 10);
    }
    let compact = keyspace.revision - 5;
    saving.save(&keyspace);
    (0..2).for_each(|_| keyspace.write(&[("/key/1", false)], 10));
    saving.save(&keyspace);
    assert_eq!(plan_prune(&saving.archive, &request(last(1))).unwrap().log, []);
    keyspace.compact(compact);
    saving.save(&keyspace);
    let [range] = &plan_prune(&saving.archive, &request(last(1))).unwrap().log[..] else {
        panic!("one range goes")
    };
    assert_eq!(range.last.get(), compact - 1);
}

#[test]
fn respects_deletion_limit() {
    let saving = Saving::new();
    some_history(&saving, 6);
    let request = PruneRequest { max_deletions: 2, ..request(last(1)) };
    let plan = plan_prune(&saving.archive, &request).unwrap();
    assert_eq!((plan.bases_to_delete().count(), plan.postponed), (2, 3));
    let oldest: Vec<_> = plan.bases_to_delete().map(|base| base.header.facts.last.get()).collect();
    assert_eq!(oldest, [31, 61]);
    plan.execute(&saving.archive).unwrap();
    assert_eq!(count(&saving, ".base"), 4);
    check_sound(&saving);
}

#[test]
fn log_in_pitr_window_is_kept() {
    let saving = Saving::new();
    some_history(&saving, 12);
    let segments = count(&saving, ".seg");
    let policy =
        RetentionPolicy { pitr_window: Some(6 * HOUR), last: 1, ..RetentionPolicy::default() };
    for _ in 0..2 {
        prune(&saving, &request(policy.clone()));
    }
    // Kept: the newest base backup, the one that the log starts from, and the last one of the
    // previous day.
    assert_eq!(count(&saving, ".base"), 3);
    assert!((5..segments).contains(&count(&saving, ".seg")), "{segments}");
    check_sound(&saving);
}

/// A prune keeps a base backup from which the retained log can later start. Otherwise the first
/// base backup and the entire log would be kept forever.
#[test]
fn retained_log_size_is_bounded() {
    let saving = Saving::new();
    let mut keyspace = Keyspace::new();
    for _ in 0..12 {
        for _ in 0..4 {
            (0..5).for_each(|n| keyspace.write(&[(&format!("/key/{n}"), false)], 100));
            saving.save(&keyspace);
            advance(6 * HOUR);
        }
        let policy =
            RetentionPolicy { pitr_window: Some(3 * 24 * HOUR), ..RetentionPolicy::default() };
        prune(&saving, &request(policy));
    }
    let oldest = saving.archive.list().unwrap().bases[0].header.facts.state_at.0;
    let days = (now_is().0 - oldest) / (24 * HOUR);
    assert!((3..=5).contains(&days), "{days} days");
    check_sound(&saving);
}

/// A killed process leaves unfinished files that are not objects.
#[test]
fn unfinished_files_are_deleted_after_grace() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::directory(directory.path()).unwrap();
    let archive = Archive::init_unencrypted(store, now_is()).unwrap();
    let saving = Saving { archive, ..Saving::new() };
    some_history(&saving, 1);
    let packs = directory.path().join("timelines");
    let packs = packs.read_dir().unwrap().next().unwrap().unwrap().path().join("packs");
    let begun = ["old.pack#1", "young.pack#2"].map(|name| packs.join(name));
    begun.iter().for_each(|path| std::fs::write(path, "half of it").unwrap());
    let hours =
        |hours: u64| std::time::SystemTime::now() - std::time::Duration::from_secs(hours * 3600);
    std::fs::File::open(&begun[0]).unwrap().set_modified(hours(25)).unwrap();
    std::fs::File::open(&begun[1]).unwrap().set_modified(hours(23)).unwrap();
    let request = PruneRequest { grace_ms: GRACE_PERIOD_MS, ..request(last(1)) };
    let plan = plan_prune(&saving.archive, &request).unwrap();
    assert_eq!((plan.staged, plan.is_empty()), (1, false));
    let done = plan.execute(&saving.archive).unwrap();
    assert_eq!(done, PruneSummary { staged: 1, ..PruneSummary::default() });
    assert_eq!(begun.map(|path| path.exists()), [false, true]);
    check_sound(&saving);
}

/// Nothing is deleted if the grace period has ended by only one of the two clocks: the pruning
/// host's or the store's.
#[test]
fn grace_must_expire_by_both_clocks() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::directory(directory.path()).unwrap();
    let archive = Archive::init_unencrypted(store, now_is()).unwrap();
    let saving = Saving { archive, ..Saving::new() };
    some_history(&saving, 12);
    let with_grace = |now| PruneRequest { grace_ms: GRACE_PERIOD_MS, now, ..request(last(1)) };
    let marked = prune(&saving, &with_grace(now_is())).marked;
    assert!(marked > 0);
    let later = Moment(now_is().0 + 2 * GRACE_PERIOD_MS);
    // The mark's file was only just written.
    assert_eq!(prune(&saving, &with_grace(later)).collected, 0, "by the store's clock");
    let mark = directory.path().join("prune").read_dir().unwrap().next().unwrap().unwrap().path();
    let days = std::time::Duration::from_millis(2 * GRACE_PERIOD_MS.unsigned_abs());
    let old = std::time::SystemTime::now() - days;
    std::fs::File::open(&mark).unwrap().set_modified(old).unwrap();
    assert_eq!(prune(&saving, &with_grace(now_is())).collected, 0, "by our own clock");
    assert_eq!(prune(&saving, &with_grace(later)).collected, marked);
    check_sound(&saving);
}

/// A forged mark can delete only data objects of this archive.
#[test]
fn mark_may_list_only_data_objects() {
    let saving = Saving::new();
    some_history(&saving, 2);
    let store = saving.archive.store();
    for name in ["keys/1.pack", "other/1.seg", "timelines/x/1.txt"] {
        store.create(name, b"theirs".to_vec()).unwrap();
    }
    let mark = r#"{"format": 1, "requires": [], "marked": "2001-01-01T00:00:00Z", "objects":
        ["archive.json", "keys/1.pack", "other/1.seg", "timelines/x/1.txt", "timelines/../keys/1.pack"]}"#;
    store.create("prune/11111111111111111111111111111111.json", mark.into()).unwrap();
    prune(&saving, &request(last(1000)));
    for name in ["archive.json", "keys/1.pack", "other/1.seg", "timelines/x/1.txt"] {
        assert!(store.read(name, 1 << 20).is_ok(), "{name} is gone");
    }
}
