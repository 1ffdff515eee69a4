//! Giving up a loss makes the archive pass verification, and keeps every restorable revision.

use super::following::{Following, merge_due, segments};
use crate::keyspaces::{Saving, advance, now, now_is, revision, unwatched, verdict};
use rekindle_archive::{
    Archive, BaseRecords, Error, FindingKind, GiveUpPlan, LostKind, MergeScheduler, NamedPoint,
    Obstacle, PruneRequest, RetentionPolicy, Store, plan_give_up, plan_prune, read_base,
};
use rekindle_etcd::Records;
use rekindle_testkit::fault_store::{Fault, FaultStore, When};
use std::collections::{BTreeMap, BTreeSet};

type Objects = BTreeMap<String, Vec<u8>>;

fn objects(archive: &Archive) -> Objects {
    let store = archive.store();
    let folders = ["timelines", "names", "verified", "prune"];
    let listed = folders.into_iter().flat_map(|folder| store.list(folder).unwrap());
    let names = listed.map(|it| it.name).chain(["archive.json".to_owned()]);
    names.map(|name| (name.clone(), store.read(&name, 1 << 20).unwrap().to_vec())).collect()
}

fn archive_of(objects: &Objects, store: Store) -> Archive {
    objects.iter().for_each(|(name, bytes)| store.create(name, bytes.clone()).unwrap());
    Archive::open(store).unwrap()
}

/// The revisions whose records can be read from any base backup. Revision 20 stands for all before
/// the first base backup.
fn restorable(archive: &Archive) -> BTreeSet<i64> {
    let read = |entry: &rekindle_archive::BaseEntry, to| -> Option<()> {
        let base = read_base(archive, entry).ok()?;
        let records = if to < entry.revision() {
            let cut = archive.truncate_base(entry, base, to, None).ok()?;
            BaseRecords::new(archive, &cut.entry, &cut.base)
        } else if to > entry.revision() {
            let (base, tail) = archive.log_after(entry).ok()?.plan_restore(base, to).ok()?;
            BaseRecords::with_tail(archive, entry, &base, Some(&tail))
        } else {
            BaseRecords::new(archive, entry, &base)
        };
        let mut records = records.ok()?;
        while records.next_record().ok()?.is_some() {}
        Some(())
    };
    let bases = archive.list().unwrap().bases;
    (20..42).filter(|to| bases.iter().any(|base| read(base, revision(*to)).is_some())).collect()
}

fn flush(following: &mut Following, segments: usize) {
    for _ in 0..segments {
        following.write(2);
        following.follow();
    }
}

fn stop(following: &Following) {
    following.writer.claim_handle().release("here", now()).unwrap();
}

/// Three verified base backups, each followed by two segments. The second is named, and builds on
/// the first and on the log. The third is a full one, after a compaction.
fn history() -> Objects {
    let mut following = Following::new();
    let archive = following.saving.archive.clone();
    flush(&mut following, 2);
    let base = following.try_save(&following.keyspace, Some(&following.view())).unwrap().name;
    let name = NamedPoint { name: "second".to_owned(), base, expires: None, request: None };
    archive.add_name(&name, now()).unwrap();
    flush(&mut following, 2);
    following.keyspace.compact(following.end - 1);
    std::fs::remove_file(table(&following.saving)).unwrap();
    following.try_save(&following.keyspace, None).unwrap();
    flush(&mut following, 2);
    stop(&following);
    archive.save_verdict(&verdict(&archive, now()).unwrap(), now()).unwrap();
    objects(&archive)
}

fn table(saving: &Saving) -> std::path::PathBuf {
    let files = std::fs::read_dir(saving.spool.path()).unwrap().map(|it| it.unwrap().path());
    files.into_iter().find(|path| path.extension().is_some_and(|it| it == "table")).unwrap()
}

fn plan(archive: &Archive) -> GiveUpPlan {
    plan_give_up(archive, now_is(), unwatched()).unwrap()
}

fn give_up(archive: &Archive) -> Result<GiveUpPlan, Error> {
    plan_give_up(archive, now_is(), unwatched())?.execute(archive, now_is(), unwatched())
}

/// Checks that the archive passes verification, and that a prune leaves it so.
#[track_caller]
fn check_clean(archive: &Archive, case: &str) {
    let policy = RetentionPolicy { last: 1, ..RetentionPolicy::default() };
    let request = PruneRequest { policy, max_deletions: 100, grace_ms: 0, now: now_is() };
    for _ in 0..2 {
        let found = verdict(archive, now()).unwrap();
        let is_harmless = |kind| matches!(kind, FindingKind::Orphan | FindingKind::Uploading);
        assert!(found.findings.iter().all(|it| is_harmless(it.kind)), "{case}: {found:#?}");
        archive.save_verdict(&found, now()).unwrap();
        assert_eq!(archive.verification_history().unwrap().loss, None, "{case}");
        plan_prune(archive, &request).unwrap().execute(archive).unwrap();
    }
}

fn damage(objects: &mut Objects, name: &str, is_deleted: bool) {
    if is_deleted {
        objects.remove(name);
    } else if let Some(byte) = objects.get_mut(name).and_then(|bytes| bytes.iter_mut().nth_back(1))
    {
        *byte ^= 0x55;
    }
}

#[test]
fn any_two_lost_objects_are_given_up_and_nothing_else() {
    let whole = history();
    let is_data = |name: &&String| {
        [".base", ".pack", ".seg", "second.json"].iter().any(|end| name.ends_with(end))
    };
    let data: Vec<_> = whole.keys().filter(is_data).collect();
    let (mut kinds, mut new_bases, mut refusals) = (BTreeSet::new(), 0, 0);
    for (index, one) in data.iter().enumerate() {
        // Each object is corrupted alone, and deleted together with each other one.
        for (other, is_deleted) in data[index..].iter().map(|it| (it, true)).chain([(one, false)]) {
            let case = format!("{one} and {other}, deleted: {is_deleted}");
            let mut damaged = whole.clone();
            for name in BTreeSet::from([one, other]) {
                damage(&mut damaged, name, is_deleted);
            }
            let archive = archive_of(&damaged, Store::memory().unwrap());
            let (before, found) = (restorable(&archive), verdict(&archive, now()).unwrap());
            let done = give_up(&archive).unwrap();
            if found.points.iter().all(|point| point.level.is_none()) {
                assert_eq!(done.obstacle, Some(Obstacle::NothingIntact), "{case}");
                assert!(objects(&archive) == damaged, "{case}");
                refusals += 1;
                continue;
            }
            assert_eq!(done.obstacle, None, "{case}");
            let after = restorable(&archive);
            assert!(after.is_superset(&before), "{case}: {before:?} became {after:?}");
            for range in &done.revisions {
                assert_eq!(
                    after.range(range.first.get()..=range.last.get()).next(),
                    None,
                    "{case}"
                );
            }
            assert_eq!(
                done.newest.map(rekindle_etcd::Revision::get),
                after.last().copied(),
                "{case}"
            );
            kinds.extend(done.objects.iter().map(|object| object.kind));
            new_bases += done.new_bases().len();
            archive.save_verdict(&found, now()).unwrap();
            check_clean(&archive, &case);
        }
    }
    assert!(kinds.len() == 5 && new_bases > 0 && refusals > 0, "{kinds:?} {new_bases} {refusals}");
}

/// A failed request, at any point, costs no restore point, and the next run finishes the work.
#[test]
fn failed_request_is_no_loss() {
    let mut damaged = history();
    let names: Vec<_> = damaged.keys().cloned().collect();
    let mut log = names.iter().filter(|name| name.ends_with(".seg"));
    damage(&mut damaged, names.iter().find(|name| name.ends_with(".base")).unwrap(), true);
    damage(&mut damaged, log.nth(1).unwrap(), false);
    damage(&mut damaged, log.nth_back(1).unwrap(), true);
    let before = restorable(&archive_of(&damaged, Store::memory().unwrap()));
    for fault in [Fault::Denied, Fault::NotFound] {
        for request in 0.. {
            let faulty = FaultStore::in_memory();
            let archive =
                archive_of(&damaged, Store::from_backend(faulty.clone(), "place").unwrap());
            let failing = faulty.operations() + request;
            faulty.fail(fault, When::Once(failing));
            drop(give_up(&archive));
            if faulty.operations() <= failing {
                break;
            }
            faulty.heal();
            let case = format!("{fault:?} at {request}");
            assert_eq!(give_up(&archive).unwrap().obstacle, None, "{case}");
            assert!(restorable(&archive).is_superset(&before), "{case}");
            check_clean(&archive, &case);
        }
    }
}

#[test]
fn only_a_fresh_verification_decides() {
    let whole = history();
    let pack = whole.keys().find(|name| name.ends_with(".pack")).unwrap();
    let archive = archive_of(&whole, Store::memory().unwrap());
    archive.store().remove(pack).unwrap();
    archive.save_verdict(&verdict(&archive, now()).unwrap(), now()).unwrap();
    let outdated = plan(&archive);
    assert!(outdated.lacks(pack) && !outdated.objects.is_empty());
    archive.store().create(pack, whole[pack].clone()).unwrap();
    let repaired = objects(&archive);
    assert_eq!(plan(&archive).objects, []);
    assert_eq!(outdated.execute(&archive, now(), unwatched()).unwrap().objects, []);
    assert!(objects(&archive) == repaired);
}

/// The next segment of a running writer would open the gap again.
#[test]
fn log_of_a_running_writer_is_not_cut() {
    let mut following = Following::new();
    flush(&mut following, 3);
    let archive = following.saving.archive.clone();
    archive.store().remove(segments(&archive).iter().nth(1).unwrap()).unwrap();
    assert_eq!(give_up(&archive).unwrap().obstacle, Some(Obstacle::ActiveWriter("here".into())));
    assert_eq!(segments(&archive).len(), 2);
    // The writer was killed.
    advance(10 * 60_000);
    let kinds: Vec<_> = give_up(&archive).unwrap().objects.iter().map(|it| it.kind).collect();
    assert_eq!(kinds, [LostKind::StrandedSegment]);
    check_clean(&archive, "killed");
}

/// The inputs of a corrupt merged segment replace it, even if a prune has marked them.
#[test]
fn marked_inputs_of_a_corrupt_merged_segment_stay() {
    let (mut following, mut merging) = (Following::new(), MergeScheduler::default());
    merging.load_unmerged(&following.writer.merger(), &following.view()).unwrap();
    for _ in 0..20 {
        following.write(1);
        let written = following.follow();
        merging.record_segment(following.journal.newest().unwrap().clone(), written);
        advance(60_000);
        merge_due(&following, &mut merging);
    }
    let archive = &following.saving.archive;
    let policy = RetentionPolicy::default();
    let request = PruneRequest { policy, max_deletions: 100, grace_ms: i64::MAX, now: now_is() };
    assert!(plan_prune(archive, &request).unwrap().execute(archive).unwrap().marked > 0);
    let mut damaged = objects(archive);
    damage(
        &mut damaged,
        segments(archive).iter().find(|it| it.contains("/log/1/")).unwrap(),
        false,
    );
    let archive = archive_of(&damaged, Store::memory().unwrap());
    let done = give_up(&archive).unwrap();
    assert_eq!((done.obstacle, done.objects.len(), done.revisions), (None, 1, Vec::new()));
    check_clean(&archive, "merged");
    assert_eq!(restorable(&archive).last(), Some(&following.end));
}
