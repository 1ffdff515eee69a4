//! Writer claims on the log, and what the claim holder writes.

use super::following::{Following, a_place, save, save_first, segments};
use crate::keyspaces::{CLUSTER, HOST, cut, cut_at, revision, witness};
use crate::keyspaces::{Keyspace, a_spool, advance, now, now_is, verdict};
use object_store::memory::InMemory;
use rekindle_archive::StoreErrorKind;
use rekindle_archive::format::ObjectId;
use rekindle_archive::format::header::Moment;
use rekindle_archive::format::segment::LeaseGrant;
use rekindle_archive::{
    Archive, Change, Error, MergeScheduler, PruneRequest, RetentionPolicy, SegmentBuilder, Store,
    plan_prune, read_base,
};
use rekindle_etcd::{KeyValue, Lease};
use rekindle_testkit::fault_store::{Fault, FaultStore, When};
use std::sync::Arc;

#[test]
fn one_writer_holds_the_claim_at_a_time() {
    let mut following = Following::new();
    let archive = following.saving.archive.clone();
    let timeline = following.writer.timeline();
    let seen = archive.activity(timeline).unwrap();
    assert_eq!(seen.claim.as_ref().unwrap().host, "here");
    following.write(3);
    let first = cut(&following.keyspace, following.end + 1, following.end + 2);
    following.writer.append(&first, now()).unwrap();
    let later = archive.activity(timeline).unwrap();
    assert_ne!(later, seen, "who writes is not silent");
    assert_eq!(archive.activity(timeline).unwrap(), later);
    assert_eq!(archive.activity_since(&seen).unwrap(), later);
    assert_eq!(archive.activity_since(&later).unwrap(), later);

    // Another writer claims the log while this one has a write in flight.
    let other = ObjectId([8; 16]);
    let mut theirs = archive.claim(timeline, other, "there", now()).unwrap();
    let second = cut(&following.keyspace, following.end + 3, following.end + 3);
    for _ in 0..2 {
        let refused = following.writer.append(&second, now()).unwrap_err();
        assert!(
            matches!(&refused, Error::WriterSuperseded { host, .. } if host == "there"),
            "{refused}"
        );
    }
    let end = archive.log_end(CLUSTER).unwrap().unwrap();
    assert!(end.last.get() >= following.end + 2, "what was called written is there");
    theirs.append(&second, now()).unwrap();
    assert_eq!(archive.log_end(CLUSTER).unwrap().unwrap().last.get(), following.end + 3);
    let claim = archive.activity(timeline).unwrap().claim.unwrap();
    assert_eq!((claim.writer, claim.epoch.0), (other, 2));
    let verdict = verdict(&archive, now_is()).unwrap();
    assert!(verdict.findings.is_empty(), "claims are no rubbish: {:?}", verdict.findings);
}

/// Two agents start at once. The first writes its base backup and log while the second takes its
/// snapshot. The second must not start a separate timeline.
#[test]
fn concurrent_first_writers_start_one_timeline() {
    let mut following = Following::new();
    let archive = following.saving.archive.clone();
    let mut theirs = following.keyspace.clone();
    theirs.write(&[("/key/1", false)], 200);
    following.keyspace = theirs.clone();
    following.write(5);
    following.follow();
    let tables = a_spool();
    let refused = save_first(&archive, &theirs, tables.path()).unwrap_err();
    assert!(
        matches!(&refused, Error::WriterSuperseded { host, .. } if host == "here"),
        "{refused}"
    );
    let timelines = archive.store().list("timelines").unwrap();
    let timelines = timelines.iter().filter(|it| it.name.ends_with("/timeline.json"));
    assert_eq!(timelines.count(), 1);
    // In an empty archive, the same save starts the timeline.
    let empty = Archive::init_unencrypted(Store::memory().unwrap(), now()).unwrap();
    save_first(&empty, &theirs, tables.path()).unwrap();
}

#[test]
fn released_claim_is_taken_by_one_standby() {
    let following = Following::new();
    let (archive, timeline) = (&following.saving.archive, following.writer.timeline());
    let held = archive.activity(timeline).unwrap();
    assert!(!archive.has_claim_ended(&held).unwrap());
    following.writer.claim_handle().release("here", now()).unwrap();
    assert!(archive.has_claim_ended(&held).unwrap());
    following.writer.check_claim().unwrap_err();
    let released = archive.activity_since(&held).unwrap();
    assert!(released.claim.as_ref().unwrap().is_released);
    assert_eq!(verdict(archive, now_is()).unwrap().findings, []);
    let take = |id| {
        archive.claim_after(timeline, Some(released.epoch()), ObjectId([id; 16]), "there", now())
    };
    let next = take(8).unwrap();
    assert!(matches!(take(9), Err(Error::WriterSuperseded { .. })));
    // A writer that was replaced cannot release its successor's claim.
    following.writer.claim_handle().release("here", now()).unwrap_err();
    next.check_claim().unwrap();
}

/// An unreadable claim must not block all future writers of the log.
#[test]
fn handles_unreadable_claim() {
    let following = Following::new();
    let (archive, timeline) = (&following.saving.archive, following.writer.timeline());
    let name = format!("timelines/{timeline}/writers/{:020}.json", 2);
    archive.store().create(&name, b"{}".to_vec()).unwrap();
    // The claim counts although its owner is unknown.
    let refused = following.writer.check_claim().unwrap_err();
    assert!(matches!(refused, Error::WriterSuperseded { .. }), "{refused}");
    let claim = archive.activity(timeline).unwrap().claim.unwrap();
    assert_ne!(claim.writer, HOST);
    let writer = archive.claim(timeline, HOST, "here", now()).unwrap();
    writer.check_claim().unwrap();
}

/// Heartbeats, which record that nothing changed, are retained with the log and do not interfere
/// with it.
#[test]
fn heartbeats() {
    let mut following = Following::new();
    following.write(5);
    following.follow();
    let archive = following.saving.archive.clone();
    let mut idle = SegmentBuilder::new(revision(following.end + 1));
    for _ in 0..3 {
        let beat = idle.take_segment(witness(), now()).unwrap();
        following.writer.append(&beat, now()).unwrap();
    }
    let end = archive.log_end(CLUSTER).unwrap().unwrap();
    assert_eq!(end.last.get(), following.end);
    let verdict = verdict(&archive, now_is()).unwrap();
    assert!(verdict.findings.is_empty(), "{:?}", verdict.findings);
    let segments = |archive: &Archive| {
        let listed = archive.store().list("timelines").unwrap();
        listed.into_iter().filter(|it| it.name.ends_with(".seg")).count()
    };
    assert_eq!(segments(&archive), 2, "only the last one says anything");
    let grace = 1000;
    let prune = |log| {
        let policy =
            RetentionPolicy { pitr_window: Some(log), last: 1, ..RetentionPolicy::default() };
        let request = PruneRequest { policy, max_deletions: 10, grace_ms: grace, now: now_is() };
        plan_prune(&archive, &request).unwrap().execute(&archive).unwrap()
    };
    prune(3_600_000);
    assert_eq!(segments(&archive), 2, "the log is kept");
    following.try_save(&following.keyspace, Some(&following.view())).unwrap();
    advance(7_200_000);
    assert_eq!(prune(3_600_000).marked, 1, "the base needs what has records");
}

#[test]
fn a_cursor_follows_the_log_across_writers_up_to_a_gap() {
    let mut following = Following::new();
    let archive = following.saving.archive.clone();
    let base = archive.list().unwrap().bases.remove(0);
    let mut cursor = archive.survey(None).unwrap().cursor_after(&base.name).unwrap();
    for _ in 0..2 {
        assert_eq!(archive.advance(&mut cursor).unwrap(), None);
        following.write(3);
        following.follow();
        let (last, at) = archive.advance(&mut cursor).unwrap().unwrap();
        let survey = archive.survey(None).unwrap();
        let ranges = survey.log_ranges();
        assert_eq!((last.get(), &ranges), (following.end, &archive.log_ranges().unwrap()));
        assert_eq!(survey.log_end_time(&ranges[0]), Some(at));
        assert_eq!(survey.cursor_after(&base.name), Some(cursor));
        following = following.restart();
    }
    following.write(3);
    following.end += 1;
    following.follow();
    assert_eq!(archive.advance(&mut cursor).unwrap(), None);
}

#[test]
fn steady_writes_are_told_from_an_idle_cluster() {
    let mut following = Following::new();
    let archive = following.saving.archive.clone();
    let base = archive.list().unwrap().bases.remove(0);
    let is_busy =
        |flushes, since| archive.log_after(&base).unwrap().ends_with_writes(flushes, since);
    for _ in 0..3 {
        following.write(1);
        following.follow();
    }
    assert!(is_busy(3, Moment(0)));
    assert!(!is_busy(4, Moment(0)));
    assert!(!is_busy(3, Moment(i64::MAX)));
    let beat = SegmentBuilder::new(revision(following.end + 1)).take_segment(witness(), now());
    following.writer.append(&beat.unwrap(), now()).unwrap();
    assert!(!is_busy(3, Moment(0)));
}

#[test]
fn leases_are_restored_from_log() {
    let mut following = Following::new();
    following.write(2);
    let mut cutter = SegmentBuilder::new(revision(following.end + 1));
    let kv = KeyValue { key: b"leased", lease: 77, ..KeyValue::default() };
    cutter.add(&[Change { kv, is_delete: false }], now()).unwrap();
    cutter.add_lease(LeaseGrant { id: 77, ttl_s: 600 });
    let mut merging = MergeScheduler::default();
    let archive = following.saving.archive.clone();
    for cut in [cutter.take_segment(witness(), now()).unwrap(), {
        let kv = KeyValue { key: b"leased", lease: 77, ..KeyValue::default() };
        cutter.add(&[Change { kv, is_delete: false }], now()).unwrap();
        cutter.take_segment(witness(), now()).unwrap()
    }] {
        following.journal.add(&cut).unwrap();
        let written = following.writer.append(&cut, now()).unwrap();
        merging.record_segment(following.journal.newest().unwrap().clone(), written);
    }
    let check = |archive: &Archive| {
        let entry = archive.list().unwrap().bases.pop().unwrap();
        let base = read_base(archive, &entry).unwrap();
        let behind = archive.log_after(&entry).unwrap();
        let (_, tail) = behind.plan_restore(base, revision(following.end + 1)).unwrap();
        let lease = Lease { id: 77, ttl_s: 600 };
        assert_eq!(tail.leases.get(lease.key().as_slice()), Some(&lease.to_bytes()));
    };
    check(&archive);
    advance(600_000);
    let merge = merging.next_due(now_is()).unwrap();
    following.writer.merger().merge(&merge, now).unwrap();
    let small: Vec<_> = segments(&archive).into_iter().filter(|it| it.contains("/0/")).collect();
    assert_eq!(small.len(), 2);
    small.iter().for_each(|name| archive.store().remove(name).unwrap());
    check(&archive);
}

/// The storage fails from each request of an append on. If the segment was created, the retry must
/// reuse it instead of creating a second one.
#[test]
fn retried_append_does_not_duplicate_segment() {
    let failed_appends = (1..).take_while(|request| retry_append_that_fails_at(*request)).count();
    assert!(failed_appends > 1);
}

/// Returns whether the append has made that many requests.
fn retry_append_that_fails_at(request: u64) -> bool {
    let mut following = Following::new();
    let faulty = FaultStore::new(Arc::new(InMemory::new()));
    let store = Store::from_backend(faulty.clone(), "place").unwrap();
    following.saving.archive = Archive::init_unencrypted(store, now()).unwrap();
    let base = following.saving.save(&following.keyspace);
    let archive = following.saving.archive.clone();
    let mut writer = archive.claim(base.facts.timeline, HOST, "here", now()).unwrap();
    following.write(1);
    let cut = cut(&following.keyspace, following.end + 1, following.end + 1);
    faulty.fail(Fault::Error, When::From(faulty.operations() + request));
    if writer.append(&cut, now()).is_ok() {
        return false;
    }
    faulty.heal();
    writer.append(&cut, now()).unwrap();
    let listed = archive.store().list("timelines").unwrap();
    assert_eq!(listed.iter().filter(|it| it.name.ends_with(".seg")).count(), 1, "{listed:?}");
    true
}

/// A segment was written to another directory at the archive's path while the archive was
/// unmounted. It must not count as written once the archive is mounted again.
#[test]
fn segment_written_to_other_storage_is_an_error() {
    let directory = a_spool();
    let place = directory.path().join("archive");
    std::fs::create_dir(&place).unwrap();
    let store = Store::directory(&place).unwrap();
    let archive = Archive::init_unencrypted(store, now()).unwrap();
    let mut keyspace = Keyspace::new();
    (0..9).for_each(|_| keyspace.write(&[("k", false)], 10));
    let base = save(&archive, &keyspace, directory.path(), None).unwrap();
    let mut writer = archive.claim(base.facts.timeline, HOST, "here", now()).unwrap();
    let away = directory.path().join("away");
    std::fs::rename(&place, &away).unwrap();
    keyspace.write(&[("k", false)], 10);
    let cut = cut(&keyspace, 11, 11);
    let refused = writer.append(&cut, now()).unwrap_err();
    let is_unmounted =
        matches!(&refused, Error::Store(fault) if fault.kind == StoreErrorKind::Unmounted);
    assert!(is_unmounted && !place.exists(), "{refused}");
    // An empty directory now has the archive's path.
    std::fs::create_dir(&place).unwrap();
    writer.append(&cut, now()).unwrap_err();
    assert_eq!(std::fs::read_dir(&place).unwrap().count(), 0);
    std::fs::remove_dir(&place).unwrap();
    std::fs::rename(&away, &place).unwrap();
    writer.append(&cut, now()).unwrap();
    assert_eq!(archive.log_end(CLUSTER).unwrap().unwrap().last.get(), 11);
}

/// A base backup that goes to the directory under a mount point after an unmount is not reported as
/// written.
#[test]
fn base_written_to_other_storage_is_an_error() {
    let (directory, place, saving) = a_place();
    let mut following = Following::into(saving);
    let away = directory.path().join("away");
    std::fs::rename(&place, &away).unwrap();
    following.write(3);
    let archive = following.saving.archive.clone();
    for _ in 0..2 {
        let refused = following.try_save(&following.keyspace, None).unwrap_err();
        assert!(matches!(refused, Error::NoArchive { .. }), "{refused}");
        assert!(matches!(archive.log_end(CLUSTER), Err(Error::NoArchive { .. })));
        let timeline = following.writer.timeline();
        assert!(matches!(
            archive.claim(timeline, HOST, "here", now()),
            Err(Error::NoArchive { .. })
        ));
        assert!(matches!(following.writer.check_claim(), Err(Error::ClaimMissing { .. })));
        std::fs::create_dir_all(&place).unwrap();
    }
    // Another archive at that path is also refused.
    let _ = std::fs::remove_dir_all(&place);
    std::fs::create_dir(&place).unwrap();
    Archive::init_unencrypted(Store::directory(&place).unwrap(), now()).unwrap();
    let refused = following.try_save(&following.keyspace, None).unwrap_err();
    assert!(matches!(refused, Error::Misplaced { .. }), "{refused}");
    std::fs::remove_dir_all(&place).unwrap();
    std::fs::rename(&away, &place).unwrap();
    following.writer.check_claim().unwrap();
    following.try_save(&following.keyspace, None).unwrap();
}

/// An idle writer that holds the claim is not considered dead, and its liveness markers do not
/// accumulate.
#[test]
fn liveness_markers() {
    let following = Following::new();
    let (archive, timeline) = (following.saving.archive.clone(), following.writer.timeline());
    let (mut signs, mut seen) =
        (following.writer.liveness_writer(), archive.activity(timeline).unwrap());
    for _ in 0..3 {
        signs.write_marker().unwrap();
        let now = archive.activity_since(&seen).unwrap();
        assert_ne!(now, seen);
        seen = now;
    }
    let listed = archive.store().list("timelines").unwrap().into_iter();
    assert_eq!(listed.filter(|it| it.name.ends_with(".alive")).count(), 1);
    let verdict = verdict(&archive, now_is()).unwrap();
    assert!(verdict.findings.is_empty(), "{:?}", verdict.findings);
    archive.claim(timeline, ObjectId([8; 16]), "there", now()).unwrap();
    assert!(matches!(signs.write_marker(), Err(Error::WriterSuperseded { .. })));
}

/// The claims of earlier starts of capture are deleted, so that a claim check does not list more
/// and more of them.
#[test]
fn old_claims_are_deleted() {
    let mut following = Following::new();
    for _ in 0..50 {
        following = following.restart();
    }
    let store = following.saving.archive.store();
    let listed = store.list("timelines").unwrap().into_iter();
    assert_eq!(listed.filter(|it| it.name.contains("/writers/")).count(), 16);
    following.write(1);
    following.follow();
}

/// A writer whose member had stood still wrote one late segment without times, after a stand-by had written the same revisions
/// with them. A restore by time went back to before the stall.
#[test]
fn a_late_segment_of_a_replaced_writer_hides_no_times() {
    let mut following = Following::new();
    let (first, began) = (following.end + 1, now().0);
    following.write(6);
    let keyspace = &following.keyspace;
    let mut late = SegmentBuilder::new(revision(first));
    for number in first..first + 6 {
        let records = keyspace.records.range((number, 0, false)..(number + 1, 0, false));
        let changes: Vec<_> = records
            .map(|(&(.., is_delete), (key, value))| {
                let kv = KeyValue {
                    key: key.as_bytes(),
                    value,
                    mod_revision: number,
                    ..KeyValue::default()
                };
                Change { kv, is_delete }
            })
            .collect();
        late.add(&changes, Moment(began + 60_000)).unwrap();
        late.mark_last_unobserved();
    }
    following.writer.append(&late.take_segment(witness(), now()).unwrap(), now()).unwrap();
    let archive = &following.saving.archive;
    let mut next =
        archive.claim(following.writer.timeline(), ObjectId([9; 16]), "next", now()).unwrap();
    for from in [first, first + 2, first + 4] {
        let seen =
            cut_at(keyspace, from, from + 1, |number| Moment(began + (number - first) * 1000));
        next.append(&seen, now()).unwrap();
    }
    let base = archive.list().unwrap().bases.remove(0);
    let found = archive.log_after(&base).unwrap().revision_at(Moment(began + 4500)).unwrap();
    assert_eq!(
        (found.certain.map(|it| it.revision), found.possible),
        (Some(revision(first + 4)), None)
    );
}
