//! The effects of a corrupt object on restores, prunes and erasures.

use super::following::{Following, a_place, follow_and_merge, save, segments};
use crate::keyspaces::HOST;
use crate::keyspaces::{Keyspace, Pairs, a_spool, advance, all_of, forget, forget_in, now, now_is};
use crate::keyspaces::{cut, read_back, revision, unwatched};
use rekindle_archive::{
    Archive, BaseEntry, BaseRecords, Error, FindingKind, PruneRequest, RetentionPolicy, Store,
    Tail, Transfer, Verdict, Verification, VerificationLevel, VerifyProgress, VerifyRequest,
    plan_prune, read_base,
};
use rekindle_etcd::restore::Records;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64};

const HOUR: i64 = 3_600_000;
const SECRET: &str = "/secret";

fn planned(
    archive: &Archive,
    entry: &BaseEntry,
    number: i64,
) -> Result<(rekindle_archive::format::base::Base, Tail), Error> {
    archive.log_after(entry)?.plan_restore(read_base(archive, entry)?, revision(number))
}

/// The records restored from a base backup and the log at a revision.
fn at(archive: &Archive, entry: &BaseEntry, number: i64) -> Result<Pairs, Error> {
    let (base, tail) = planned(archive, entry, number)?;
    read(archive, entry, &base, &tail)
}

fn read(
    archive: &Archive,
    entry: &BaseEntry,
    base: &rekindle_archive::format::base::Base,
    tail: &Tail,
) -> Result<Pairs, Error> {
    let mut records = BaseRecords::with_tail(archive, entry, base, Some(tail))?;
    let mut pairs = Vec::new();
    while let Some(pair) = records.next_record().map_err(|_| Error::Panicked)? {
        pairs.push((pair.key.to_vec(), pair.value.to_vec()));
    }
    Ok(pairs)
}

/// Returns a base backup with a secret, a later log that deletes the secret, and the log's last
/// revision.
fn a_secret_that_was_deleted() -> (Following, BaseEntry, i64) {
    let mut following = Following::new();
    following.keyspace.write(&[(SECRET, false)], 40);
    following.follow();
    following.try_save(&following.keyspace, Some(&following.view())).unwrap();
    following.keyspace.write(&[(SECRET, true)], 40);
    following.keyspace.write(&[("/key/3", false)], 40);
    following.follow();
    let entry = following.saving.archive.list().unwrap().bases.pop().unwrap();
    let to = following.keyspace.revision;
    (following, entry, to)
}

/// Records are erased between the planning of a restore and its confirmation. The restore must not
/// combine the old base backup with the rewritten log, which lacks the deletion of the secret.
#[test]
fn tail_planned_before_erasure_is_not_read() {
    let (following, entry, to) = a_secret_that_was_deleted();
    let archive = &following.saving.archive;
    let (base, tail) = planned(archive, &entry, to).unwrap();
    assert!(archive.has_tail(&tail).unwrap());
    forget(archive, &all_of(SECRET), &now).unwrap();
    assert!(!archive.has_tail(&tail).unwrap());
    let refused = read(archive, &entry, &base, &tail).unwrap_err();
    assert!(matches!(refused, Error::LogMissing { .. }), "{refused}");
    let entry = archive.list().unwrap().bases.pop().unwrap();
    let mut want = following.keyspace.pairs();
    forget_in(&mut want, SECRET);
    let got = at(archive, &entry, to).unwrap();
    // If the secret is the base backup's last record, its empty placeholder is not restored among
    // the later records.
    assert!(got == want, "{} records, and {} are wanted", got.len(), want.len());
}

/// The store keeps a base backup that an erasure replaced. Combined with the rewritten log, it
/// would give a state that the cluster never had.
#[test]
fn replaced_base_is_not_combined_with_erased_log() {
    let (following, entry, to) = a_secret_that_was_deleted();
    let archive = &following.saving.archive;
    let bytes = archive.store().read(&entry.name, entry.bytes).unwrap().to_vec();
    forget(archive, &all_of(SECRET), &now).unwrap();
    archive.store().create(&entry.name, bytes).unwrap();
    let bases = archive.list().unwrap().bases;
    let held = bases.iter().find(|it| it.name == entry.name).unwrap();
    let refused = at(archive, held, to).unwrap_err();
    assert!(matches!(refused, Error::Replaced { .. }), "{refused}");
    let other = bases.iter().rev().find(|it| it.name != entry.name).unwrap();
    let mut want = following.keyspace.pairs();
    forget_in(&mut want, SECRET);
    assert!(at(archive, other, to).unwrap() == want);
}

/// Corrupts the body of every merged segment.
fn damage_merged(archive: &Archive, place: &Path) {
    for name in segments(archive).iter().filter(|name| !name.contains("/log/0/")) {
        let path = place.join(name);
        let mut bytes = std::fs::read(&path).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle..].fill(0);
        std::fs::write(&path, bytes).unwrap();
    }
}

/// An erasure rewrites the intact inputs of a corrupt merged segment, instead of deleting them with
/// it.
#[test]
fn inputs_of_corrupt_merged_segment_are_rewritten() {
    let (_directory, place, saving) = a_place();
    let mut following = Following::into(saving);
    let archive = following.saving.archive.clone();
    following.keyspace.write(&[(SECRET, false)], 40);
    follow_and_merge(&mut following, 1);
    let entry = archive.list().unwrap().bases.remove(0);
    let before = archive.log_ranges().unwrap();
    damage_merged(&archive, &place);
    forget(&archive, &all_of(SECRET), &now).unwrap();
    assert_eq!(archive.log_ranges().unwrap(), before);
    let mut want = following.keyspace.pairs();
    forget_in(&mut want, SECRET);
    assert!(at(&archive, &entry, following.end).unwrap() == want);
}

/// If the retained log has a gap, the base backup after the gap is kept: the later log cannot be
/// restored without it.
#[test]
fn base_after_gap_is_kept_with_retained_log() {
    let mut following = Following::new();
    let archive = following.saving.archive.clone();
    advance(HOUR);
    following.write(5);
    following.follow();
    advance(HOUR);
    // These revisions are compacted without being captured.
    following.write(20);
    following.keyspace.compact(following.keyspace.revision - 1);
    save(&archive, &following.keyspace, a_spool().path(), None).unwrap();
    let behind_gap = following.keyspace.revision;
    following.end = behind_gap;
    advance(HOUR);
    following.write(5);
    following.follow();
    let (to, want) = (following.end, following.keyspace.pairs());
    advance(HOUR);
    following.write(5);
    following.keyspace.compact(following.keyspace.revision - 1);
    following.follow();
    save(&archive, &following.keyspace, a_spool().path(), None).unwrap();
    let prune = |log| {
        let policy = RetentionPolicy { pitr_window: Some(log), ..RetentionPolicy::default() };
        let request = PruneRequest { policy, max_deletions: 10, grace_ms: 0, now: now_is() };
        plan_prune(&archive, &request).unwrap()
    };
    // A plan that would delete that base backup reports the loss of the log.
    let policy = RetentionPolicy { last: 1, ..RetentionPolicy::default() };
    let request = PruneRequest { policy, max_deletions: 10, grace_ms: 0, now: now_is() };
    let told = plan_prune(&archive, &request).unwrap().log;
    assert!(told.iter().any(|range| range.last.get() >= to), "{told:?}");
    let plan = prune(24 * HOUR);
    assert_eq!(plan.log, []);
    plan.execute(&archive).unwrap();
    let bases = archive.list().unwrap().bases;
    let entry = bases.iter().find(|it| it.header.facts.last.get() == behind_gap).unwrap();
    assert!(at(&archive, entry, to).unwrap() == want);
}

/// Log older than the retention window connects the base backup to the retained log. Deleting it
/// would lose every restore point up to the next base backup.
#[test]
fn log_between_base_and_retained_log_is_kept() {
    let mut following = Following::new();
    let archive = following.saving.archive.clone();
    let mut states = Vec::new();
    for _ in 0..6 {
        advance(HOUR);
        following.write(3);
        following.follow();
        states.push((following.end, following.keyspace.pairs()));
    }
    advance(HOUR);
    save(&archive, &following.keyspace, a_spool().path(), Some(&following.view())).unwrap();
    let policy = RetentionPolicy { pitr_window: Some(3 * HOUR), ..RetentionPolicy::default() };
    let request = PruneRequest { policy, max_deletions: 10, grace_ms: 0, now: now_is() };
    for _ in 0..2 {
        plan_prune(&archive, &request).unwrap().execute(&archive).unwrap();
    }
    let entry = archive.list().unwrap().bases.remove(0);
    for (to, want) in &states[3..] {
        assert!(at(&archive, &entry, *to).unwrap() == *want, "revision {to}");
    }
}

/// A later base backup can still restore the revisions, but the plan must report that they can no
/// longer be selected by time.
#[test]
fn prune_reports_revisions_that_lose_timestamps() {
    let mut following = Following::new();
    let archive = following.saving.archive.clone();
    let first = following.end + 1;
    following.write(5);
    following.follow();
    save(&archive, &following.keyspace, a_spool().path(), None).unwrap();
    let plan = |last| {
        let policy = RetentionPolicy { last, ..RetentionPolicy::default() };
        let request = PruneRequest { policy, max_deletions: 10, grace_ms: 0, now: now_is() };
        plan_prune(&archive, &request).unwrap()
    };
    let told = plan(1);
    assert_eq!(told.log, []);
    let undated: Vec<_> = told.undated.iter().map(|it| (it.first.get(), it.last.get())).collect();
    assert_eq!(undated, [(first, following.end)]);
}

/// A long-abandoned timeline keeps a monthly base backup. Its log after a gap is pruned, and is not
/// reported as lost, which would block all pruning.
#[test]
fn abandoned_timeline_log_after_gap_is_pruned() {
    let mut following = Following::new();
    let archive = following.saving.archive.clone();
    let prune = |policy: RetentionPolicy| {
        let request = PruneRequest { policy, max_deletions: 10, grace_ms: 0, now: now_is() };
        for _ in 0..2 {
            plan_prune(&archive, &request).unwrap().execute(&archive).unwrap();
        }
    };
    advance(40 * 24 * HOUR);
    following.write(5);
    following.follow();
    save(&archive, &following.keyspace, a_spool().path(), None).unwrap();
    // Prune the log between the two base backups.
    prune(RetentionPolicy { last: 10, ..RetentionPolicy::default() });
    following.write(5);
    following.follow();
    assert_eq!(segments(&archive).len(), 1);
    let mut other = Keyspace::new();
    for _ in 0..following.end + 5 {
        other.write(&[("/other", false)], 30);
    }
    let spool = following.saving.spool.path();
    let left = save(&archive, &following.keyspace, spool, Some(&following.view())).unwrap();
    let fork = save(&archive, &other, spool, None).unwrap();
    assert_ne!(left.facts.timeline, fork.facts.timeline);
    advance(8 * 24 * HOUR);
    prune(RetentionPolicy { monthly: 2, ..RetentionPolicy::default() });
    let bases = archive.list().unwrap().bases;
    assert_eq!(bases.len(), 2, "the first one, and that of the new history");
    assert_eq!(segments(&archive), BTreeSet::new());
    assert_eq!(verdict_at(&archive, VerificationLevel::Listed).findings, []);
}

/// A fork between two writers is still detected after unrelated records are erased from one branch.
#[test]
fn fork_is_detected_after_erasure() {
    let mut following = Following::new();
    let (start, before) = (following.end, following.keyspace.clone());
    let begin = |following: &mut Following, len| {
        following.keyspace.write(&[(SECRET, false)], 30);
        following.write(1);
        following.keyspace.write(&[("/key/2", false)], len);
    };
    begin(&mut following, 300);
    following.follow();
    let ours: Keyspace = std::mem::replace(&mut following.keyspace, before);
    begin(&mut following, 301);
    following.write(1);
    let theirs = std::mem::replace(&mut following.keyspace, ours);
    let archive = following.saving.archive.clone();
    let timeline = following.writer.timeline();
    let mut writer = archive.claim(timeline, HOST, "there", now()).unwrap();
    writer.append(&cut(&theirs, start + 1, start + 4), now()).unwrap();
    let entry = archive.list().unwrap().bases.remove(0);
    let is_forked = |number| matches!(at(&archive, &entry, number), Err(Error::Forked { .. }));
    assert!(is_forked(start + 3) && !is_forked(start + 2));
    forget(&archive, &all_of(SECRET), &now).unwrap();
    assert!(is_forked(start + 3), "one of both was picked");
    assert!(!is_forked(start + 2), "what was erased is no difference");
}

/// A time before a corrupt segment can still be resolved.
#[test]
fn resolves_time_before_corrupt_segment() {
    let (_directory, place, saving) = a_place();
    let mut following = Following::into(saving);
    let archive = following.saving.archive.clone();
    let mut ends = Vec::new();
    for _ in 0..4 {
        advance(60_000);
        following.write(2);
        following.follow();
        ends.push((now_is(), following.end));
    }
    let entry = archive.list().unwrap().bases.remove(0);
    let mut all: Vec<_> = segments(&archive).into_iter().collect();
    all.sort();
    let time = |place: usize| archive.log_after(&entry).unwrap().revision_at(ends[place].0);
    let (first, last) = (place.join(&all[0]), place.join(all.last().unwrap()));
    let bytes = std::fs::read(&last).unwrap();
    std::fs::write(&last, b"x").unwrap();
    assert_eq!(time(0).unwrap().certain.unwrap().revision.get(), ends[0].1);
    assert_eq!(time(1).unwrap().certain.unwrap().revision.get(), ends[1].1);
    assert!(time(3).is_err(), "it may be in the one that is damaged");
    // A much older corrupt segment does not affect the lookup.
    std::fs::write(&last, bytes).unwrap();
    std::fs::write(&first, b"x").unwrap();
    assert_eq!(time(2).unwrap().certain.unwrap().revision.get(), ends[2].1);
    assert!(time(0).is_err());
}

/// The inputs of a merged segment exist until a prune, and are kept if the merged segment is
/// corrupt. Restores must fall back to them.
#[test]
fn inputs_substitute_for_corrupt_merged_segment() {
    let damages: [fn(&mut Vec<u8>); 3] = [
        |bytes| bytes.truncate(bytes.len() - 1),
        |bytes| bytes.fill(0),
        |bytes| {
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
        },
    ];
    for damage in damages {
        let (_directory, place, saving) = a_place();
        let mut following = Following::into(saving);
        let archive = following.saving.archive.clone();
        let came = follow_and_merge(&mut following, 2);
        let first = archive.list().unwrap().bases.remove(0);
        following.try_save(&following.keyspace, Some(&following.view())).unwrap();
        let merged: Vec<_> =
            segments(&archive).into_iter().filter(|it| !it.contains("/log/0/")).collect();
        assert!(merged.len() > 10);
        for name in &merged {
            let mut bytes = std::fs::read(place.join(name)).unwrap();
            damage(&mut bytes);
            std::fs::write(place.join(name), bytes).unwrap();
        }
        for (number, moment) in came.iter().step_by(17).chain(came.last_key_value()) {
            let mut then = following.keyspace.clone();
            then.records.retain(|(revision, ..), _| revision <= number);
            assert!(at(&archive, &first, *number).unwrap() == then.pairs(), "{number}");
            let found =
                archive.log_after(&first).unwrap().revision_at(*moment).unwrap().certain.unwrap();
            assert_eq!(found.revision.get(), *number);
        }
        // The later base backup refers to the log, both for its own revision and for earlier ones.
        let later = archive.list().unwrap().bases.pop().unwrap();
        assert!(read_back(&archive, &later).unwrap() == following.keyspace.pairs());
        let before = revision(following.end - 7);
        let base = read_base(&archive, &later).unwrap();
        let earlier = archive.truncate_base(&later, base, before, Some(&first)).unwrap();
        assert_eq!(earlier.entry.header.facts.last, before);
        for level in
            [VerificationLevel::Listed, VerificationLevel::Read, VerificationLevel::HashVerified]
        {
            let verdict = verdict_at(&archive, level);
            assert!(verdict.points.iter().all(|point| point.level == Some(level)), "{level:?}");
            let found = &verdict.findings;
            assert!(
                found.iter().all(|it| it.kind == FindingKind::Lost && it.affected_bases.is_empty())
            );
            let names: BTreeSet<_> = found.iter().map(|it| it.object.clone()).collect();
            let is_seen = names.len() == merged.len() && merged.iter().all(|it| names.contains(it));
            assert!(
                is_seen || level == VerificationLevel::Listed,
                "{} of {}",
                names.len(),
                merged.len()
            );
        }
        // Without the inputs the data is lost, and the restore fails instead of returning something
        // else.
        for name in segments(&archive).iter().filter(|it| it.contains("/log/0/")) {
            std::fs::remove_file(place.join(name)).unwrap();
        }
        assert!(at(&archive, &first, following.end).is_err());
        assert!(read_back(&archive, &later).is_err());
    }
}

fn verdict_at(archive: &Archive, level: VerificationLevel) -> Verdict {
    let (done, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    let request = VerifyRequest { level, only: None, now: now_is() };
    let verification = Verification::begin(archive, &request).unwrap();
    verification.run(VerifyProgress { done: &done, stop: &stop }).unwrap()
}

/// A destination was unreachable or lost part of its log, and is repaired from a copy. Pruned and
/// erased data is not reintroduced.
#[test]
fn a_log_that_lacks_what_a_copy_has_is_repaired() {
    let mut following = Following::new();
    let archive = following.saving.archive.clone();
    let mut parts = Vec::new();
    for round in 0..9 {
        advance(HOUR);
        following.keyspace.write(&[(SECRET, false)], 30);
        following.write(3);
        following.follow();
        parts.push(segments(&archive));
        if round == 5 {
            save(&archive, &following.keyspace, a_spool().path(), Some(&following.view())).unwrap();
        }
    }
    let copy = archive.open_or_init_copy(Store::memory().unwrap()).unwrap();
    let everything =
        || VerifyRequest { level: VerificationLevel::Listed, only: None, now: now_is() };
    let carry_out = |transfer: Transfer<'_>| {
        let (done, stop) = (AtomicU64::new(0), AtomicBool::new(false));
        transfer.run(VerifyProgress { done: &done, stop: &stop }).unwrap()
    };
    carry_out(Transfer::copy(&archive, copy.store(), &everything()).unwrap());
    let repair = || {
        let verdict = verdict_at(&archive, VerificationLevel::Read);
        Transfer::repair(&archive, &verdict, &copy, &everything(), unwatched()).unwrap()
    };
    assert_eq!(repair().items(), []);
    let part = |round: usize| parts[round].difference(&parts[round - 1]).next().unwrap().clone();
    let whole = segments(&archive);
    // Lose a segment before the last base backup, one after it, and the last one.
    for lost in [&[part(2)][..], &[part(7)], &[part(8)], &[part(7), part(8)]] {
        lost.iter().for_each(|name| archive.store().remove(name).unwrap());
        let brought: Vec<_> = repair().items().iter().map(|item| item.name.clone()).collect();
        assert_eq!(brought, lost);
        assert_eq!(carry_out(repair()).skipped, []);
        assert_eq!(segments(&archive), whole);
    }
    // Retention keeps the last base backup and the last hours of the log. Older segments do not
    // count as lost.
    for _ in 0..2 {
        let policy =
            RetentionPolicy { pitr_window: Some(2 * HOUR), last: 1, ..RetentionPolicy::default() };
        let request = PruneRequest { policy, max_deletions: 10, grace_ms: 0, now: now_is() };
        plan_prune(&archive, &request).unwrap().execute(&archive).unwrap();
        advance(1000);
    }
    let left = segments(&archive);
    assert!(left.len() < whole.len(), "{}", left.len());
    assert_eq!(repair().items(), []);
    archive.store().remove(&part(8)).unwrap();
    assert_eq!(repair().items().len(), 1);
    carry_out(repair());
    assert_eq!(segments(&archive), left);
    forget(&archive, &all_of(SECRET), &now).unwrap();
    let anew = segments(&archive).into_iter().filter(|name| name.contains("/log/255/"));
    anew.for_each(|name| archive.store().remove(&name).unwrap());
    let transfer = repair();
    assert_eq!(transfer.items(), [], "the secret would come back");
    assert!(
        !transfer.skipped().is_empty() && transfer.skipped().iter().all(|left| left.is_expected)
    );
    // The skipped objects are copied only if the user confirms that the source was erased too.
    let (left, told) = (transfer.skipped().len(), transfer.assume_source_erased());
    assert_eq!((told.items().len(), told.skipped().len()), (left, 0));
}

/// Two writers stored the revisions that a base backup needs. If either one's segment is corrupt,
/// the other's is used.
#[test]
fn base_is_read_from_any_epoch_with_its_records() {
    let (_directory, place, saving) = a_place();
    let mut following = Following::into(saving);
    let archive = following.saving.archive.clone();
    following.write(3);
    following.follow();
    let start = following.end;
    following.write(3);
    following.follow();
    following.try_save(&following.keyspace, Some(&following.view())).unwrap();
    let (entry, want) = (archive.list().unwrap().bases.pop().unwrap(), following.keyspace.pairs());
    following.write(4);
    // The new writer listed the log before the previous writer's last segment arrived.
    let mut writer = archive.claim(following.writer.timeline(), HOST, "there", now()).unwrap();
    let cut = cut(&following.keyspace, start + 1, following.keyspace.revision);
    writer.append(&cut, now()).unwrap();
    for name in segments(&archive).iter().skip(1) {
        let path = place.join(name);
        let whole = std::fs::read(&path).unwrap();
        let mut bytes = whole.clone();
        bytes[whole.len() / 2] ^= 1;
        std::fs::write(&path, bytes).unwrap();
        assert!(read_back(&archive, &entry).unwrap() == want, "{name}");
        for level in [VerificationLevel::Read, VerificationLevel::HashVerified] {
            let found = verdict_at(&archive, level).findings;
            assert_eq!(found.len(), 1, "{found:?}");
            assert!(found[0].object == *name && found[0].affected_bases.is_empty(), "{found:?}");
        }
        std::fs::write(&path, whole).unwrap();
    }
}

/// A restore point that is restorable in the source is also restorable in a copy, even if a merged
/// segment is corrupt.
#[test]
fn copy_includes_inputs_of_corrupt_merged_segment() {
    let (_directory, place, saving) = a_place();
    let mut following = Following::into(saving);
    let archive = following.saving.archive.clone();
    follow_and_merge(&mut following, 1);
    let base = following.try_save(&following.keyspace, Some(&following.view())).unwrap();
    damage_merged(&archive, &place);
    let copy = archive.open_or_init_copy(Store::memory().unwrap()).unwrap();
    let request = VerifyRequest { level: VerificationLevel::Listed, only: None, now: now_is() };
    let transfer = Transfer::copy(&archive, copy.store(), &request).unwrap();
    assert!(!transfer.run(unwatched()).unwrap().skipped.is_empty());
    let entry = copy.list().unwrap().bases.into_iter().find(|it| it.name == base.name).unwrap();
    assert!(read_back(&copy, &entry).unwrap() == following.keyspace.pairs());
}
