//! Base backups are compared with the log, and refer to it only if it belongs to their timeline.

use super::following::{Following, again, agreed, save, save_as, save_plainly, segments};
use crate::keyspaces::{CLUSTER, cut, cut_at, now, revision, witness};
use crate::keyspaces::{Keyspace, Saving, a_spool, advance, now_is, verdict};
use rekindle_archive::format::header::Moment;
use rekindle_archive::points::Catalog;
use rekindle_archive::{
    Archive, BaseComparison, BaseRequest, EncryptionMode, FindingKind, Identity, Journal,
    PendingSegment, Protection, SegmentBuilder, SnapshotOrigin, SourceMember, Store,
    VerificationLevel, WriteProgress, prepare_base,
};
use rekindle_etcd::{ClusterId, RaftTerm};
use rekindle_testkit::seeds;

#[test]
fn seeded_base_verifies_and_reuses_captured_log() {
    for seed in seeds(20) {
        let mut following = Following::new();
        following.write(10 + seed.cast_signed() % 7);
        following.follow();
        following.write(9);
        following.follow();
        // The log may extend past the snapshot's revision.
        let at = following.keyspace.clone();
        following.write(5);
        following.follow();
        for (keyspace, compacted) in
            [(at, 0), (following.keyspace.clone(), seed.cast_signed() % 30)]
        {
            let mut keyspace = keyspace;
            if compacted > 0 {
                keyspace.compact(compacted + 5);
            }
            let base = following.try_save(&keyspace, Some(&following.view())).unwrap();
            let counts = agreed(&base);
            assert_eq!((counts.new, base.objects), (0, 0), "seed {seed}: all of it was there");
            let saved = following.saving.archive.list().unwrap().bases;
            let entry = saved.iter().find(|it| it.name == base.name).unwrap();
            let back = crate::keyspaces::read_back(&following.saving.archive, entry).unwrap();
            assert!(back == keyspace.pairs(), "seed {seed}");
        }
        let verdict = verdict(&following.saving.archive, now_is()).unwrap();
        assert!(verdict.findings.is_empty(), "{:?}", verdict.findings);
        assert!(
            verdict.points.iter().all(|point| point.level == Some(VerificationLevel::HashVerified))
        );
    }
}

/// If the snapshot is ahead of the log, the remaining revisions come from the snapshot.
#[test]
fn uncaptured_revisions_come_from_snapshot() {
    let mut following = Following::new();
    following.write(10);
    following.follow();
    following.write(4);
    let base = following.try_save(&following.keyspace, Some(&following.view())).unwrap();
    assert!(agreed(&base).new > 0);
    let entry = following.saving.archive.list().unwrap().bases.pop().unwrap();
    let back = crate::keyspaces::read_back(&following.saving.archive, &entry).unwrap();
    assert!(back == following.keyspace.pairs());
    // The next base backup builds on both.
    following.end = following.keyspace.revision;
    following.write(3);
    following.follow();
    let base = following.try_save(&following.keyspace, Some(&following.view())).unwrap();
    assert_eq!(agreed(&base).new, 0);
}

/// A log record that differs from the snapshot, or is missing from it, is a contradiction.
#[test]
fn log_that_differs_from_snapshot_is_a_contradiction() {
    let mut following = Following::new();
    following.write(12);
    following.follow();
    let whole = following.keyspace.clone();
    let places: Vec<_> = whole.records.keys().copied().filter(|key| key.0 > 21).collect();
    for place in places {
        let mut changed = whole.clone();
        let (name, mut value) = changed.records.remove(&place).unwrap();
        let is_last_of_all = *whole.records.keys().next_back().unwrap() == place;
        if !is_last_of_all {
            let base = following.try_save(&changed, Some(&following.view())).unwrap();
            let contradicted = matches!(base.comparison, BaseComparison::Contradicted { .. });
            assert!(contradicted, "{place:?} is gone: {:?}", base.comparison);
            following = again(&whole);
        }
        value.push(b'!');
        changed.records.insert(place, (name + "?", value));
        let base = following.try_save(&changed, Some(&following.view())).unwrap();
        let contradicted = matches!(base.comparison, BaseComparison::Contradicted { .. });
        assert!(contradicted, "{place:?} is changed: {:?}", base.comparison);
        following = again(&whole);
    }
}

/// After a disk rollback, the journal holds different changes than the archive's log under the same
/// revisions. A base backup that was compared with the journal but refers to that log would not be
/// restorable.
#[test]
fn base_does_not_refer_to_foreign_log() {
    let owner = Identity::generate();
    let sealing = EncryptionMode::Recipients(vec![owner.public()]);
    let sealed = Protection { encryption: sealing, signers: Vec::new() };
    let open = Protection { encryption: EncryptionMode::Unencrypted, signers: Vec::new() };
    for (protection, followed) in [(&open, false), (&open, true), (&sealed, false), (&sealed, true)]
    {
        let mut saving = Saving::new();
        saving.archive = Archive::init(Store::memory().unwrap(), now_is(), protection).unwrap();
        let mut following = Following::into(saving);
        following.write(2);
        following.follow();
        let case =
            format!("sealed {}, followed {followed}", following.saving.archive.is_encrypted());
        // The base backup builds on the log that the journal fed, whether or not the archive is
        // encrypted.
        let (archive, spool) = (&following.saving.archive, following.saving.spool.path());
        let view = following.view();
        let base = save_as(archive, &following.keyspace, spool, (Some(&view), false)).unwrap();
        assert_eq!((agreed(&base).new, base.objects), (0, 0), "{case}");
        assert_eq!(base.facts.timeline, following.writer.timeline(), "{case}");
        let mut other = following.keyspace.clone();
        following.write(3);
        following.follow();
        let timeline = following.writer.timeline();
        // The other history has the same numbers of revisions and records.
        for (number, records) in [(0, 3), (1, 1), (2, 2)] {
            let names = ["a", "b", "c"].map(|name| format!("/new/{number}/{name}"));
            let changes: Vec<_> = names.iter().map(|name| (&**name, false)).collect();
            other.write(&changes[..records], 100);
        }
        let path = following.saving.spool.path().join("another");
        let mut journal = Journal::open(&path, 1 << 30).unwrap();
        let first = base.facts.last.get() + 1;
        journal.add(&cut(&other, first, other.revision)).unwrap();
        let view = journal.view(timeline, revision(other.revision));
        let (archive, spool) = (&following.saving.archive, following.saving.spool.path());
        let base = save_as(archive, &other, spool, (Some(&view), followed)).unwrap();
        let goes_on = archive.is_encrypted() && followed;
        assert_eq!(base.facts.timeline == timeline, goes_on, "{case}");
        let archive = archive.clone().with_identities(std::slice::from_ref(&owner)).unwrap();
        let entry = archive.list().unwrap().bases.into_iter().find(|it| it.name == base.name);
        let back = crate::keyspaces::read_back(&archive, &entry.unwrap()).unwrap();
        assert!(back == other.pairs(), "{case}");
        let found = verdict(&archive, now_is()).unwrap().findings;
        // A writer that wrongly claims to have watched the cluster cannot be stopped, but verification finds it out.
        let words: Vec<_> = found.iter().map(|finding| finding.kind).collect();
        assert_eq!(
            words,
            Vec::from_iter(goes_on.then_some(FindingKind::Forked)),
            "{case}: {found:?}"
        );
    }
}

/// The log extends past the snapshot. Either changes arrived while the snapshot was taken, or the
/// cluster was rolled back.
#[test]
fn snapshot_older_than_the_log() {
    for followed in [true, false] {
        let mut following = Following::new();
        following.write(1);
        let at = following.keyspace.clone();
        following.write(2);
        following.follow();
        let (archive, spool) = (&following.saving.archive, following.saving.spool.path());
        let view = following.view();
        let base = save_as(archive, &at, spool, (Some(&view), followed)).unwrap();
        assert_eq!(base.facts.timeline == following.writer.timeline(), followed);
        let entry = archive.list().unwrap().bases.into_iter().find(|it| it.name == base.name);
        assert!(crate::keyspaces::read_back(archive, &entry.unwrap()).unwrap() == at.pairs());
    }
}

/// A machine is rolled back to an older disk, and saves before it reaches the end of an encrypted
/// archive's log. Its base backup starts a new timeline, so that the later log is not restored on
/// top of it.
#[test]
fn save_after_rollback_starts_new_timeline() {
    let owner = Identity::generate();
    let sealing = EncryptionMode::Recipients(vec![owner.public()]);
    for went_back in [true, false] {
        let protection = Protection { encryption: sealing.clone(), signers: Vec::new() };
        let mut saving = Saving::new();
        saving.archive = Archive::init(Store::memory().unwrap(), now_is(), &protection).unwrap();
        let mut following = Following::into(saving);
        following.write(2);
        following.follow();
        let mut now = following.keyspace.clone();
        following.write(5);
        following.follow();
        match went_back {
            true => now.write(&[("/other", false)], 100),
            false => now = following.keyspace.clone(),
        }
        let archive = &following.saving.archive;
        let base = save_plainly(archive, &now, a_spool().path()).unwrap();
        assert_eq!(base.facts.timeline != following.writer.timeline(), went_back);
    }
}

/// A writer that takes over on another host has no digest table. It compares the snapshot with the
/// data that it can read, and otherwise starts a new timeline.
#[test]
fn new_writer_compares_the_log() {
    let owner = Identity::generate();
    let sealing = EncryptionMode::Recipients(vec![owner.public()]);
    let sealed = Protection { encryption: sealing, signers: Vec::new() };
    let open = Protection { encryption: EncryptionMode::Unencrypted, signers: Vec::new() };
    for (protection, is_same) in [(&open, true), (&open, false), (&sealed, true), (&sealed, false)]
    {
        let mut saving = Saving::new();
        saving.archive = Archive::init(Store::memory().unwrap(), now_is(), protection).unwrap();
        let mut following = Following::into(saving);
        following.write(2);
        following.follow();
        let mut other = following.keyspace.clone();
        following.write(3);
        following.follow();
        let now = match is_same {
            true => {
                following.write(2);
                &mut following.keyspace
            }
            false => {
                // It differs in the last record only.
                other.records = following.keyspace.records.clone();
                let mut last = other.records.last_entry().unwrap();
                last.get_mut().1.push(b'!');
                other.revision = following.keyspace.revision;
                &mut other
            }
        };
        let (archive, elsewhere) = (&following.saving.archive, a_spool());
        for compacted in [0, following.end - 1, following.end] {
            if compacted > 0 {
                now.compact(compacted);
            }
            let before = archive.list().unwrap().bases.len();
            let base = save_as(archive, now, elsewhere.path(), (None, false)).unwrap();
            let goes_on = is_same && !archive.is_encrypted() && compacted < following.end;
            let timeline = following.writer.timeline();
            let case = format!("{}, {is_same}, {compacted}", archive.is_encrypted());
            assert_eq!(base.facts.timeline == timeline, goes_on, "{case}");
            assert_eq!(archive.list().unwrap().bases.len(), before + 1);
            archive.store().remove(&base.name).unwrap();
            std::fs::remove_dir_all(elsewhere.path()).unwrap();
        }
    }
}

/// Returns a log whose second revision differs from the cluster's, that revision, and the cluster's
/// keyspace.
fn a_log_with_a_lie() -> (Following, i64, Keyspace) {
    let mut following = Following::new();
    following.write(1);
    following.keyspace.write(&[("/told wrongly", false)], 40);
    let (wrong, mut cluster) = (following.keyspace.revision, following.keyspace.clone());
    cluster.records.last_entry().unwrap().get_mut().1.push(b'!');
    for keyspace in [&mut following.keyspace, &mut cluster] {
        keyspace.write(&[("/later", false)], 40);
    }
    following.follow();
    (following, wrong, cluster)
}

#[track_caller]
fn check_is_disputed(archive: &Archive, first: i64) {
    let disputes = Catalog::read(archive).unwrap().disputes().unwrap();
    assert_eq!(disputes.iter().map(|it| it.first.get()).collect::<Vec<_>>(), [first]);
}

/// A standby compares its first base backup with the log, even though it has no digest table.
/// Otherwise a wrong value would be restored silently.
#[test]
fn new_writer_detects_log_mismatch() {
    for is_compacted in [false, true] {
        let (following, wrong, mut cluster) = a_log_with_a_lie();
        if is_compacted {
            cluster.compact(cluster.revision);
        }
        let (archive, elsewhere) = (&following.saving.archive, a_spool());
        let journal = Journal::open(&elsewhere.path().join("journal"), 1 << 30).unwrap();
        let view = journal.view(following.writer.timeline(), revision(following.end));
        save_as(archive, &cluster, elsewhere.path(), (Some(&view), true)).unwrap();
        check_is_disputed(archive, wrong);
    }
}

/// The log before the newest base backup does not count as compared if the host that saved that
/// backup compared nothing.
#[test]
fn save_by_another_host_does_not_hide_log_mismatch() {
    let (mut following, wrong, mut cluster) = a_log_with_a_lie();
    save_plainly(&following.saving.archive, &cluster, a_spool().path()).unwrap();
    for keyspace in [&mut following.keyspace, &mut cluster] {
        keyspace.write(&[("/last", false)], 40);
    }
    following.follow();
    following.try_save(&cluster, Some(&following.view())).unwrap();
    check_is_disputed(&following.saving.archive, wrong);
}

/// A save on the capture's host may take a later snapshot and finish first. The capture's older
/// base backup then does not blame a healthy member.
#[test]
fn concurrent_older_base_is_not_a_contradiction() {
    let mut following = Following::new();
    following.write(2);
    let (earlier, state) = (following.keyspace.clone(), now());
    following.write(2);
    following.follow();
    let (archive, tables) = (&following.saving.archive, following.saving.spool.path());
    save_plainly(archive, &following.keyspace, tables).unwrap();
    let (member, etcd) = (witness().member, "3.6.16".to_owned());
    let origin = SnapshotOrigin {
        cluster: CLUSTER,
        member,
        etcd_version: etcd,
        state_at: state,
        is_linearizable: true,
    };
    let progress = WriteProgress { bytes_done: &0.into(), stop: &false.into() };
    let (view, at) = (following.view(), now());
    let clock = move || at;
    let plain = BaseRequest::new(archive, &origin, &clock, progress);
    let request =
        BaseRequest { table_dir: Some(tables), journal: Some(&view), allows_fork: false, ..plain };
    let base = prepare_base(&request, &earlier.backend()).unwrap().publish(now()).unwrap();
    assert_eq!(base.facts.timeline, following.writer.timeline());
}

/// Unreadable parts of the log are reported, and the base backup does not depend on them.
#[test]
fn corrupt_log_does_not_fail_base_backup() {
    let mut following = Following::new();
    following.write(4);
    following.follow();
    let archive = following.saving.archive.clone();
    let [name] = &segments(&archive).into_iter().collect::<Vec<_>>()[..] else { panic!() };
    let mut bytes = archive.store().read(name, 1 << 20).unwrap().to_vec();
    let last = bytes.len() - 1;
    bytes[last - 40] ^= 1;
    archive.store().remove(name).unwrap();
    archive.store().create(name, bytes).unwrap();
    for view in [None, Some(following.view())] {
        following.write(1);
        let base = following.try_save(&following.keyspace, view.as_ref()).unwrap();
        let entry = archive.list().unwrap().bases.into_iter().find(|it| it.name == base.name);
        let back = crate::keyspaces::read_back(&archive, &entry.unwrap());
        match view {
            None => assert!(back.unwrap() == following.keyspace.pairs()),
            // The log that the journal is linked to was not inspected.
            Some(_) => _ = back,
        }
    }
}

/// The newest timeline stays current even if the host that started it had a slow clock.
#[test]
fn clock_set_back_does_not_revive_old_timeline() {
    let following = Following::new();
    let (archive, spool) = (following.saving.archive.clone(), following.saving.spool.path());
    let first = following.writer.timeline();
    advance(-3_600_000);
    let mut other = following.keyspace.clone();
    other.records.last_entry().unwrap().get_mut().1.push(b'!');
    other.write(&[("/a", false)], 10);
    let second = save(&archive, &other, spool, None).unwrap().facts.timeline;
    assert_ne!(second, first);
    assert_eq!(archive.log_end(CLUSTER).unwrap().unwrap().timeline, second);
    other.write(&[("/a", false)], 10);
    let third = save(&archive, &other, spool, None).unwrap();
    assert_eq!(third.facts.timeline, second, "{:?}", third.comparison);
}

fn sealed_for(owner: &Identity) -> Following {
    let sealing = EncryptionMode::Recipients(vec![owner.public()]);
    let sealed = Protection { encryption: sealing, signers: Vec::new() };
    let mut saving = Saving::new();
    saving.archive = Archive::init(Store::memory().unwrap(), now_is(), &sealed).unwrap();
    Following::into(saving)
}

fn unlocked(archive: Archive, owner: &Identity) -> Archive {
    archive.with_identities(std::slice::from_ref(owner)).unwrap()
}

/// A host that takes over continues the timeline if its journal has the same revisions with the same
/// timestamps, and if it can compare them. Without the private key, it starts a timeline.
#[test]
fn host_with_same_observations_continues_timeline() {
    let check = |case: &str,
                 want: bool,
                 step: i64,
                 change: fn(PendingSegment, usize) -> PendingSegment,
                 shift: i64| {
        let owner = Identity::generate();
        let mut following = sealed_for(&owner);
        let first = following.end + 1;
        following.write(6);
        let began = now_is().0;
        let at = |ahead: i64| move |number: i64| Moment(began + ahead + number * step);
        for from in [first, first + 2, first + 4] {
            let cut = cut_at(&following.keyspace, from, from + 1, at(0));
            following.writer.append(&cut, now()).unwrap();
        }
        following.write(3);
        let timeline = following.writer.timeline();
        let elsewhere = a_spool();
        let mut journal = Journal::open(&elsewhere.path().join("journal"), 1 << 30).unwrap();
        // The other host's journal has different segment boundaries, and begins later.
        for (number, (from, to)) in
            [(first + 1, first + 2), (first + 3, first + 7)].iter().enumerate()
        {
            let cut = cut_at(&following.keyspace, *from, *to, at(shift));
            journal.add(&change(cut, number)).unwrap();
        }
        let view = journal.view(timeline, revision(first + 5));
        let (archive, known) = (&following.saving.archive, (Some(&view), false));
        let found = archive.has_observed_log_end(&view, &|it| unlocked(it, &owner));
        assert_eq!(found.unwrap(), want, "{case}");
        let base = save_as(archive, &following.keyspace, elsewhere.path(), known).unwrap();
        assert!(base.facts.timeline != timeline && base.is_unconfirmed, "{case}");
        let opened = unlocked(archive.clone(), &owner);
        let found = verdict(&opened, now_is()).unwrap().findings;
        assert!(found.is_empty(), "{case}: {found:?}");
    };
    let same = |cut, _| cut;
    check("told of together", true, 3000, same, 400);
    check("clocks apart", true, 3000, same, -1900);
    check("told of later", false, 3000, same, 2100);
    check("all within a blink", false, 400, same, 0);
    let term = |cut: PendingSegment, number| match number {
        0 => cut,
        _ => PendingSegment { source: SourceMember { term: RaftTerm(6), ..witness() }, ..cut },
    };
    // Repeated failovers stay on the same timeline.
    check("one has cut before an election, the other behind it", true, 3000, term, 0);
    let restarted = |cut: PendingSegment, _| PendingSegment {
        source: SourceMember { term: RaftTerm(6), ..witness() },
        ..cut
    };
    check("after an election that the timeline lacks", false, 3000, restarted, 0);
    let cluster = |cut: PendingSegment, _| PendingSegment {
        source: SourceMember { cluster: ClusterId(7), ..witness() },
        ..cut
    };
    check("of another cluster", false, 3000, cluster, 0);
}

/// A standby continues the timeline after an idle period, so that the changes that only its journal
/// has are kept.
#[test]
fn standby_continues_timeline_after_idle_period() {
    let check = |quiet_until: i64, went_on: i64, want| {
        let mut following = Following::new();
        let (first, began) = (following.end + 1, now_is().0);
        following.write(2);
        let burst = cut_at(&following.keyspace, first, first, |_| Moment(began));
        let beat = SegmentBuilder::new(revision(first + 1))
            .take_segment(witness(), Moment(began + quiet_until));
        let later = cut_at(&following.keyspace, first + 1, first + 1, |_| Moment(began + went_on));
        following.writer.append(&burst, now()).unwrap();
        following.writer.append(&beat.unwrap(), now()).unwrap();
        let elsewhere = a_spool();
        let mut journal = Journal::open(&elsewhere.path().join("journal"), 1 << 30).unwrap();
        journal.add(&burst).unwrap();
        journal.add(&later).unwrap();
        // A base backup views the journal up to the archive's end. A takeover views all of it.
        for last in [first, first + 1] {
            let view = journal.view(following.writer.timeline(), revision(last));
            assert_eq!(
                following.saving.archive.has_observed_log_end(&view, &|it| it).unwrap(),
                want,
                "{went_on}"
            );
        }
    };
    check(10_000, 12_000, true);
    check(10_000, 5_000, false);
    check(1_000, 1_500, false);
}

/// The cluster has been idle since the standby started, so its journal has nothing to compare.
#[test]
fn heartbeat_during_the_watch_shows_one_history() {
    let mut following = Following::new();
    following.write(1);
    following.follow();
    let (end, heartbeat) = (following.end, now_is().0 + 60_000);
    let beat = SegmentBuilder::new(revision(end + 1)).take_segment(witness(), Moment(heartbeat));
    following.writer.append(&beat.unwrap(), now()).unwrap();
    following.write(1);
    // Times are relative to the heartbeat. `next` is when the standby received the next revision.
    let check = |case: &str, start: i64, (since, until): (i64, i64), next: Option<i64>, want| {
        let spool = a_spool();
        let mut journal = Journal::open(&spool.path().join("journal"), 1 << 30).unwrap();
        if let Some(next) = next {
            let at = |_| Moment(heartbeat + next);
            journal.add(&cut_at(&following.keyspace, end + 1, end + 1, at)).unwrap();
        }
        let watched = rekindle_archive::WatchedPeriod {
            cluster: witness().cluster,
            revision: revision(start),
            since: Moment(heartbeat + since),
            until: Moment(heartbeat + until),
        };
        let view = journal.view(following.writer.timeline(), revision(end));
        let found = following
            .saving
            .archive
            .has_observed_log_end(&view.with_watched(Some(watched)), &|it| it);
        assert_eq!(found.unwrap(), want, "{case}");
    };
    check("idle throughout", end, (-5000, 1000), None, true);
    check("changed after the writer failed", end, (-5000, 40_000), Some(9000), true);
    check("may have been rolled back before the watch", end, (1000, 40_000), None, false);
    check("within the clocks' tolerance", end, (-3000, 40_000), None, false);
    check("the watch had ended", end, (-20_000, -5000), None, false);
    check("had left the revision by then", end, (-20_000, 1000), Some(-5000), false);
    check("never reached the revision", end - 1, (-5000, 1000), None, false);
    check("started at a later revision", end + 1, (-5000, 1000), None, false);
}

/// The other host has the same revisions at the same times, but a different number of records.
#[test]
fn host_with_other_observations_starts_new_timeline() {
    let owner = Identity::generate();
    let mut following = sealed_for(&owner);
    let (first, mut other) = (following.end + 1, following.keyspace.clone());
    let began = now_is().0;
    let at = |number: i64| Moment(began + number * 3000);
    for number in 0..4 {
        following.keyspace.write(&[("/a", false)], 10);
        let two = [("/a", false), ("/b", false)];
        other.write(if number == 2 { &two } else { &two[..1] }, 10);
        let at_once = cut_at(&following.keyspace, first + number, first + number, at);
        following.writer.append(&at_once, now()).unwrap();
    }
    let elsewhere = a_spool();
    let mut journal = Journal::open(&elsewhere.path().join("journal"), 1 << 30).unwrap();
    journal.add(&cut_at(&other, first, first + 3, at)).unwrap();
    let timeline = following.writer.timeline();
    let view = journal.view(timeline, revision(first + 3));
    let archive = &following.saving.archive;
    let base = save_as(archive, &other, elsewhere.path(), (Some(&view), false)).unwrap();
    assert_ne!(base.facts.timeline, timeline);
}

/// A published base backup is reported as written even if its digest table cannot be saved.
/// Otherwise another one would be written.
#[test]
fn base_succeeds_if_digest_table_cannot_be_saved() {
    let (saving, mut keyspace) = (Saving::new(), Keyspace::new());
    keyspace.write(&[("/a", false)], 10);
    let spool = saving.spool.path().to_owned();
    let lose = || std::fs::remove_dir_all(&spool).unwrap();
    let written = saving.prepare_between(&keyspace, lose).unwrap();
    assert_eq!(saving.archive.list().unwrap().bases[0].name, written.name);
    std::fs::create_dir(&spool).unwrap();
    keyspace.write(&[("/b", false)], 10);
    saving.prepare_between(&keyspace, || {}).unwrap();
    assert_eq!(verdict(&saving.archive, now_is()).unwrap().findings, []);
}
