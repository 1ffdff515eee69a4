//! Later base backups share unchanged data and detect contradictions.

use crate::keyspaces::{Keyspace, Saving, a_spool, now, verdict};
use rekindle_archive::format::header::Moment;
use rekindle_archive::{
    BaseComparison, BaseRequest, ContradictionKind, Error, SnapshotOrigin, WriteProgress,
    prepare_base, read_base,
};
use rekindle_etcd::{ClusterId, MemberId};
use rekindle_testkit::content::noise;
use std::sync::atomic::{AtomicBool, AtomicU64};

fn a_keyspace(records: usize) -> Keyspace {
    let mut keyspace = Keyspace::new();
    for number in 0..records {
        let name = format!("/registry/pods/{}", number % 40);
        keyspace.write(&[(&name, number % 11 == 10)], 50);
    }
    keyspace
}

#[test]
fn second_base_writes_only_new_records() {
    let saving = Saving::new();
    let mut keyspace = a_keyspace(1000);
    let first = saving.save(&keyspace);
    assert_eq!(first.comparison, BaseComparison::First);
    let same = saving.check_agrees(&keyspace, "1000 known, 0 new, 0 garbage, 0 unverified");
    assert_eq!((same.objects, same.facts.new_bytes), (0, 0));
    assert_eq!(same.facts.timeline, first.facts.timeline);

    keyspace.write(&[("/a", false), ("/b", false), ("/a", true)], 50);
    keyspace.write(&[("/c", false)], 50);
    let some = saving.check_agrees(&keyspace, "1000 known, 4 new, 0 garbage, 0 unverified");
    assert_eq!(some.objects, 1);
    assert!(some.facts.new_bytes * 10 < first.facts.new_bytes, "{}", some.facts.new_bytes);
    // The log now has consecutive ranges from two base backups.
    keyspace.write(&[("/c", true)], 50);
    saving.check_agrees(&keyspace, "1004 known, 1 new, 0 garbage, 0 unverified");
}

/// Later base backups stop depending on a corrupt pack, even if it has the right size.
#[test]
fn later_bases_do_not_depend_on_lost_objects() {
    let saving = Saving::new();
    let keyspace = a_keyspace(100);
    saving.save(&keyspace);
    let store = saving.archive.store();
    let found = store.list("timelines").unwrap();
    let pack = &found.iter().find(|found| found.name.ends_with(".pack")).unwrap().name;
    let mut bytes = store.read(pack, 1 << 30).unwrap().to_vec();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    store.remove(pack).unwrap();
    store.create(pack, bytes).unwrap();
    let good = || {
        let verdict = verdict(&saving.archive, now()).unwrap();
        verdict.points.iter().map(|point| point.level.is_some()).collect::<Vec<_>>()
    };
    saving.save_agrees(&keyspace);
    assert_eq!(good(), [false, false]);

    // A base backup that is taken during a verification is not in its result.
    let result = verdict(&saving.archive, now()).unwrap();
    let during = saving.save(&keyspace);
    saving.archive.save_verdict(&result, during.facts.ended_at).unwrap();
    let loss = saving.archive.verification_history().unwrap().loss.unwrap();
    assert!(loss.contains(pack) && loss.affects_base(&during.name, during.facts.state_at));
    saving.save(&keyspace);
    assert_eq!(good(), [false, false, false, true]);
}

#[test]
fn compacted_records_are_dead() {
    let saving = Saving::new();
    let mut keyspace = a_keyspace(1000);
    saving.save(&keyspace);
    let mut write = |n| keyspace.write(&[(&format!("/registry/pods/{n}"), false)], 50);
    (0..10).chain(40..80).for_each(&mut write);
    keyspace.compact(900);
    let living = keyspace.records.len();
    let want = format!("{} known, 50 new, 0 garbage, 0 unverified", living - 50);
    let written = saving.check_agrees(&keyspace, &want);
    assert_eq!(written.objects, 1);
    // The pack is now mostly dead, so its live records are rewritten.
    keyspace.compact(keyspace.revision);
    let living = keyspace.records.len();
    let want = format!("{living} known, 0 new, 0 garbage, 0 unverified");
    assert_eq!(saving.check_agrees(&keyspace, &want).objects, 1);
    assert_eq!(saving.check_agrees(&keyspace, &want).objects, 0);
}

#[test]
fn uncaptured_compacted_records_are_counted() {
    let saving = Saving::new();
    let mut keyspace = a_keyspace(300);
    saving.save(&keyspace);
    let before = keyspace.clone();
    keyspace.write(&[("/registry/pods/3", true), ("/registry/pods/4", false)], 50);
    keyspace.write(&[("/new", false)], 50);
    keyspace.compact(keyspace.revision);
    keyspace.write(&[("/newer", false)], 50);
    let living = keyspace.records.len();
    let known = keyspace.records.keys().filter(|key| before.records.contains_key(key)).count();
    let new = living - known;
    let want = format!("{known} known, {new} new, 0 garbage, 1 unverified");
    // The records that survive from the gap are not stored as log.
    assert_eq!(saving.check_agrees(&keyspace, &want).objects, 2);
    let want = format!("{living} known, 0 new, 0 garbage, 0 unverified");
    saving.check_agrees(&keyspace, &want);
}

/// Members compact at their own pace, so one may still hold records that another has removed.
#[test]
fn partial_compaction_is_not_a_contradiction() {
    for seed in 0..30 {
        let saving = Saving::new();
        let mut keyspace = a_keyspace(200);
        // There is a delete at the compact revision. Whether its tombstone survives depends on the
        // etcd version.
        keyspace.write(&[("/registry/pods/7", true)], 0);
        // etcd removes records in revision order, and may have reached any point.
        let come = |seed: u64| move |revision: i64| revision < i64::from(noise(seed, 2)[1]) * 2;
        for step in 0..6_u64 {
            if step % 2 == 1 {
                let compact = keyspace.revision - i64::try_from(seed % 5 * 10).unwrap();
                keyspace.schedule(compact.max(keyspace.scheduled));
            }
            let mut member = keyspace.clone();
            if keyspace.scheduled > 0 {
                member.remove(seed % 2 == 0, come(seed * 100 + step));
            }
            let written = saving.save(&member);
            let agreed = matches!(written.comparison, BaseComparison::Agreed { .. });
            assert!(agreed || step == 0, "seed {seed}, step {step}: {:?}", written.comparison);
            // Garbage may be left out, and nothing else.
            let (mut want, mut got) = (member.clone(), saving.read(&written));
            want.remove(false, |_| true);
            let all = member.pairs();
            assert!(got.iter().all(|pair| all.contains(pair)));
            let kept = want.pairs();
            got.retain(|pair| kept.contains(pair));
            assert!(got == kept, "seed {seed}, step {step}");
            for n in 0..20 {
                let name = format!("/registry/pods/{}", (n * 7 + step) % 45);
                keyspace.write(&[(&name, n % 5 == 4), ("/lease", false)], 30);
            }
        }
    }
}

/// Any changed, dropped, added or moved record is a contradiction. The snapshot is still saved in
/// full, on a new timeline.
#[test]
fn one_differing_record_is_a_contradiction() {
    let mut keyspace = a_keyspace(60);
    keyspace.compact(30);
    let mut later = keyspace.clone();
    for n in 0..10 {
        later.write(&[(&format!("/registry/pods/{n}"), n == 3)], 50);
    }
    later.compact(50);
    let places: Vec<_> = later.records.keys().copied().collect();
    for place in &places {
        let mut changed = later.clone();
        let (name, value) = changed.records.get_mut(place).unwrap();
        if place.2 {
            name.push('x');
        } else {
            value.push(1);
        }
        let want = (place.0 <= keyspace.revision).then_some(ContradictionKind::Changed);
        check_alarm(&keyspace, &changed, place.0, want);

        let mut dropped = later.clone();
        dropped.records.remove(place);
        let newest = place.0 == later.revision;
        let want = match place.0 > keyspace.revision {
            // Dropping the last record only lowers the revision, so it does not count as missing.
            true => (!newest).then_some(ContradictionKind::Gap),
            false => Some(ContradictionKind::Missing),
        };
        check_alarm(&keyspace, &dropped, place.0, want);

        let mut moved = later.clone();
        let record = moved.records.remove(place).unwrap();
        moved.records.insert((place.0, place.1 + 1, place.2), record);
        let want = match place.0 > keyspace.revision {
            true => ContradictionKind::Gap,
            false if place.0 > 50 => ContradictionKind::Missing,
            // The moved record is a newer version of its key than the dropped one.
            false => ContradictionKind::Added,
        };
        check_alarm(&keyspace, &moved, place.0, Some(want));
    }
    for revision in 2..=keyspace.revision {
        let mut added = later.clone();
        added.records.insert((revision, 9, false), ("/strange".to_owned(), vec![7]));
        check_alarm(&keyspace, &added, revision, Some(ContradictionKind::Added));
    }
}

fn check_alarm(
    before: &Keyspace,
    after: &Keyspace,
    revision: i64,
    want: Option<ContradictionKind>,
) {
    let saving = Saving::new();
    let first = saving.save(before);
    let written = saving.save(after);
    let got = match written.comparison {
        BaseComparison::Contradicted { contradiction, .. } => Some(contradiction.kind),
        _ => None,
    };
    assert_eq!(got, want, "revision {revision}");
    if got.is_some() {
        assert_ne!(written.facts.timeline, first.facts.timeline);
    }
    assert!(saving.read(&written) == after.pairs());
    // The next base backup continues from this one.
    let BaseComparison::Agreed { .. } = saving.save(after).comparison else { panic!("{revision}") };
}

#[test]
fn without_its_table_a_base_is_written_in_full() {
    let saving = Saving::new();
    let keyspace = a_keyspace(300);
    let first = saving.save(&keyspace);
    let table = saving.table();
    let whole = std::fs::read(&table).unwrap();
    let check = |why: &str| {
        let written = saving.save(&keyspace);
        let BaseComparison::Unknown { reason } = &written.comparison else { panic!("{why}") };
        assert!(reason.contains(why), "{reason}");
        assert_eq!(written.facts.new_bytes, first.facts.new_bytes);
        assert_eq!(written.facts.timeline, first.facts.timeline);
        assert!(saving.read(&written) == keyspace.pairs());
    };
    std::fs::remove_file(&table).unwrap();
    check("knows no earlier backup of this cluster");
    std::fs::write(&table, &whole[1..]).unwrap();
    check("checksum mismatch in the digest table");
    // If the digest table's base backup is deleted, the next save shares nothing with it.
    saving.archive.store().remove(&first.name).unwrap();
    std::fs::write(&table, &whole).unwrap();
    check("is not in the archive");
}

#[test]
fn lost_objects_are_rewritten() {
    let saving = Saving::new();
    let mut keyspace = a_keyspace(300);
    saving.save(&keyspace);
    keyspace.write(&[("/a", false)], 50);
    saving.save(&keyspace);
    let store = saving.archive.store().clone();
    for kind in [".seg", ".pack"] {
        let found = store.list("timelines").unwrap();
        found.iter().filter(|found| found.name.ends_with(kind)).for_each(|found| {
            store.remove(&found.name).unwrap();
        });
        let written = saving.save(&keyspace);
        let BaseComparison::Unknown { reason } = &written.comparison else { panic!("{kind}") };
        assert!(reason.contains("missing or incomplete"), "{reason}");
        assert!(saving.read(&written) == keyspace.pairs());
        keyspace.write(&[("/a", false)], 50);
        saving.save(&keyspace);
    }
}

/// Corruption shows only when an object is read. Once it has been found, later base backups rewrite
/// the object instead of depending on it.
#[test]
fn objects_found_corrupt_are_rewritten() {
    let saving = Saving::new();
    let mut keyspace = a_keyspace(300);
    saving.save(&keyspace);
    let store = saving.archive.store();
    let pack = store.list("timelines").unwrap().into_iter().find(|it| it.name.ends_with(".pack"));
    let pack = pack.unwrap();
    let mut bytes = store.read(&pack.name, pack.bytes).unwrap().to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    store.remove(&pack.name).unwrap();
    store.create(&pack.name, bytes).unwrap();
    keyspace.write(&[("/a", false)], 50);
    let written = saving.save(&keyspace);
    assert!(matches!(written.comparison, BaseComparison::Agreed { .. }));
    saving.archive.save_verdict(&verdict(&saving.archive, now()).unwrap(), now()).unwrap();
    let written = saving.save(&keyspace);
    let BaseComparison::Unknown { reason } = &written.comparison else { panic!("it shares it") };
    assert!(reason.contains("corrupt"), "{reason}");
    assert!(saving.read(&written) == keyspace.pairs());
}

/// Sixty base backups, with a compaction after every fifth. Dead records are dropped, and few small
/// objects remain.
#[test]
fn many_bases_stay_small() {
    let saving = Saving::new();
    let mut keyspace = Keyspace::new();
    for n in 0..200 {
        keyspace.write(&[(&format!("/registry/leases/{n}"), false)], 100);
    }
    saving.save(&keyspace);
    for round in 0..60 {
        let before = keyspace.revision;
        for n in 0..200 {
            keyspace.write(&[(&format!("/registry/leases/{n}"), false)], 100);
        }
        if round % 5 == 4 {
            keyspace.compact(before);
        }
        let written = saving.save(&keyspace);
        assert!(matches!(written.comparison, BaseComparison::Agreed { .. }));
        assert!(saving.read(&written) == keyspace.pairs(), "round {round}");
        let listing = saving.archive.list().unwrap();
        let entry = listing.bases.iter().find(|entry| entry.name == written.name).unwrap();
        let base = read_base(&saving.archive, entry).unwrap();
        assert!(base.parts.len() <= 20, "round {round}: {} parts", base.parts.len());
        let stored: u64 = base.parts.iter().map(|part| part.records).sum();
        assert!(stored <= 3 * written.facts.records, "round {round}: {stored}");
    }
}

fn a_member() -> SnapshotOrigin {
    let (cluster, member) = (ClusterId(1), MemberId(2));
    SnapshotOrigin {
        cluster,
        member,
        etcd_version: String::new(),
        state_at: now(),
        is_linearizable: true,
    }
}

/// An interrupted save must not report the records that it has not read yet as a contradiction.
#[test]
fn interrupted_walk_is_not_a_contradiction() {
    let saving = Saving::new();
    let mut keyspace = a_keyspace(1000);
    saving.save(&keyspace);
    keyspace.write(&[("/new", false)], 50);
    let origin = a_member();
    let progress = WriteProgress { bytes_done: &AtomicU64::new(0), stop: &AtomicBool::new(true) };
    let (archive, tables, now) = (&saving.archive, Some(saving.spool.path()), now());
    let now = || now;
    let request =
        BaseRequest { table_dir: tables, ..BaseRequest::new(archive, &origin, &now, progress) };
    let stopped = prepare_base(&request, &keyspace.backend()).err().expect("it was stopped");
    assert!(matches!(stopped, Error::Interrupted), "{stopped}");
    let found = archive.store().list("timelines").unwrap();
    let timelines = found.iter().filter(|it| it.name.ends_with("timeline.json")).count();
    assert_eq!(timelines, 1, "{found:?}");
    saving.save_agrees(&keyspace);
}

/// A host's first save has no digest table to compare with. If the cluster was restored with the
/// same IDs, its data must not join the old timeline, or a revision would be ambiguous.
#[test]
fn first_save_from_a_host_detects_different_history() {
    let mut saving = Saving::new();
    let mut keyspace = a_keyspace(50);
    let first = saving.save(&keyspace);
    keyspace.write(&[("/same", false)], 50);
    saving.spool = a_spool();
    let second = saving.save(&keyspace);
    assert_eq!(first.facts.timeline, second.facts.timeline);
    let mut restored = a_keyspace(50);
    (0..9).for_each(|_| restored.write(&[("/other", false)], 50));
    saving.spool = a_spool();
    let other = saving.save(&restored);
    assert_ne!(first.facts.timeline, other.facts.timeline);
}

/// Another disk may be mounted at the archive's path during a save. The base backup written there
/// is not a restore point of either archive.
#[test]
fn base_written_to_another_archive_is_not_published() {
    let (saving, other) = (Saving::new(), Saving::new());
    let (origin, store) = (a_member(), saving.archive.store());
    let progress = WriteProgress { bytes_done: &AtomicU64::new(0), stop: &AtomicBool::new(false) };
    let request = BaseRequest::new(&saving.archive, &origin, &now, progress);
    let prepared = prepare_base(&request, &a_keyspace(10).backend()).unwrap();
    let file = "archive.json";
    let theirs = other.archive.store().read(file, 1 << 20).unwrap();
    store.remove(file).unwrap();
    store.create(file, theirs.to_vec()).unwrap();
    let refused = prepared.publish(now()).unwrap_err();
    assert!(matches!(refused, Error::Misplaced { .. }), "{refused}");
}

/// A prune cannot see a base backup in progress, so the shared objects may be gone at publication.
/// A save that took long enough for a whole prune to run must not publish at all.
#[test]
fn publish_requires_shared_objects_and_time_limit() {
    let saving = Saving::new();
    let mut keyspace = a_keyspace(300);
    saving.save(&keyspace);
    keyspace.write(&[("/new", false)], 50);
    let origin = a_member();
    let progress = WriteProgress { bytes_done: &AtomicU64::new(0), stop: &AtomicBool::new(false) };
    let (archive, tables, began) = (&saving.archive, Some(saving.spool.path()), now());
    let clock = || began;
    let request =
        BaseRequest { table_dir: tables, ..BaseRequest::new(archive, &origin, &clock, progress) };
    let bases = || archive.list().unwrap().bases.len();

    let prepared = prepare_base(&request, &keyspace.backend()).unwrap();
    let late = Moment(began.0 + 12 * 60 * 60 * 1000 + 1);
    let late = prepared.publish(late).unwrap_err();
    assert!(matches!(late, Error::TimeLimitExceeded), "{late}");
    assert_eq!(bases(), 1);

    let prepared = prepare_base(&request, &keyspace.backend()).unwrap();
    let packs = archive.store().list("timelines").unwrap().into_iter();
    let pack = packs.map(|found| found.name).find(|name| name.ends_with(".pack")).unwrap();
    archive.store().remove(&pack).unwrap();
    let vanished = prepared.publish(now()).unwrap_err();
    assert!(matches!(vanished, Error::Vanished { .. }), "{vanished}");
    assert_eq!(bases(), 1, "it is withdrawn");
}

/// Corrupt base backups do not prevent a save, and the new backup does not depend on their missing
/// objects.
#[test]
fn corrupt_archive_gets_complete_bases() {
    let saving = Saving::new();
    let mut keyspace = a_keyspace(300);
    saving.save(&keyspace);
    keyspace.write(&[("/new", false)], 50);
    saving.save_agrees(&keyspace);
    let store = saving.archive.store().clone();
    let bases = saving.archive.list().unwrap().bases;
    store.remove(&bases[0].name).unwrap();
    store.create(&bases[0].name, b"rekindle".to_vec()).unwrap();
    keyspace.write(&[("/newer", false)], 50);
    // The save does not depend on the oldest base backup.
    let written = saving.save(&keyspace);
    assert!(
        matches!(written.comparison, BaseComparison::Agreed { .. }),
        "{:?}",
        written.comparison
    );
    assert!(saving.read(&written) == keyspace.pairs());
    let segments: Vec<_> = store.list("timelines").unwrap();
    let segment = segments.iter().find(|it| it.name.ends_with(".seg")).unwrap();
    let bytes = store.read(&segment.name, segment.bytes).unwrap();
    let table = std::fs::read(saving.table()).unwrap();
    for changed in [bytes.slice(..bytes.len() - 1).to_vec(), [&bytes[..], b"x"].concat()] {
        std::fs::write(saving.table(), &table).unwrap();
        store.remove(&segment.name).unwrap();
        store.create(&segment.name, changed).unwrap();
        let written = saving.save(&keyspace);
        let BaseComparison::Unknown { reason } = &written.comparison else {
            panic!("{:?}", written.comparison)
        };
        assert!(reason.contains(&segment.name), "{reason}");
        assert!(saving.read(&written) == keyspace.pairs());
    }
}
