//! Member hashes (witnesses) recorded in the archive.

use super::following::Following;
use crate::keyspaces::{CLUSTER, revision};
use crate::keyspaces::{Keyspace, advance, now, now_is, verdict};
use rekindle_archive::format::witness::WitnessBody;
use rekindle_archive::{Error, FindingKind, MemberHash, PruneRequest, RetentionPolicy, plan_prune};
use rekindle_etcd::{HashRequest, MemberId, RaftTerm, Revision};

/// A member's hash of the keyspace at revision `at`, compacted at `compact`.
fn member_hash(keyspace: &Keyspace, at: i64, compact: i64) -> MemberHash {
    let mut then = keyspace.clone();
    then.records.retain(|(it, ..), _| *it <= at);
    if compact > 0 {
        then.compact(compact);
    }
    let hash = then.backend().hash_kv(&HashRequest::default()).unwrap();
    assert_eq!(hash.revision.get(), at);
    MemberHash {
        cluster: CLUSTER,
        member: MemberId(2),
        term: RaftTerm(5),
        etcd_version: "3.6.16".to_owned(),
        revision: revision(at),
        compact: Revision::new(compact).filter(|it| it.get() > 0),
        at: now(),
        response: WitnessBody { hash: hash.hash, duration_ms: 3 },
    }
}

/// A member hash is compared with the archive at the same revision and compact revision, whether or
/// not the log is merged. A mismatch is a finding. A hash that cannot be compared is not.
#[test]
fn witnesses() {
    let mut following = Following::new();
    let archive = following.saving.archive.clone();
    let timeline = following.writer.timeline();
    for _ in 0..3 {
        following.write(5);
        following.follow();
    }
    let end = following.end;
    let keyspace = &following.keyspace;
    let prove = || verdict(&archive, now_is()).unwrap();
    for (at, compact) in [(end - 3, 0), (end - 3, end - 7), (end - 3, end - 3)] {
        archive.add_witness(timeline, &member_hash(keyspace, at, compact), now()).unwrap();
    }
    let proven = prove();
    assert!(proven.findings.is_empty(), "{:?}", proven.findings);
    assert_eq!(proven.matching_witnesses, 3);
    // A hash of a revision that the archive does not have is ignored.
    let late = MemberHash { revision: revision(end + 9), ..member_hash(keyspace, end, 0) };
    archive.add_witness(timeline, &late, now()).unwrap();
    let proven = prove();
    assert!(proven.findings.is_empty(), "{proven:?}");
    assert_eq!((proven.matching_witnesses, proven.incomparable_witnesses), (3, 1));
    let base = following.try_save(keyspace, Some(&following.view())).unwrap();
    assert_eq!(base.facts.last.get(), end);

    let other = WitnessBody { hash: 1, duration_ms: 3 };
    let wrong = MemberHash { response: other, ..member_hash(keyspace, end - 3, end - 7) };
    let name = archive.add_witness(timeline, &wrong, now()).unwrap();
    let proven = prove();
    let [found] = &proven.findings[..] else { panic!("{:?}", proven.findings) };
    assert_eq!((found.kind, &found.object), (FindingKind::HashMismatch, &name));
    assert_eq!(proven.matching_witnesses, 3, "the others agree still");

    // A change to any bit is detected.
    let entry = archive.witnesses().unwrap().into_iter().find(|it| it.name == name).unwrap();
    let bytes = archive.store().read(&name, entry.bytes).unwrap().to_vec();
    for at in 0..bytes.len() {
        archive.store().remove(&name).unwrap();
        let mut flipped = bytes.clone();
        flipped[at] ^= 1 << (at % 8);
        archive.store().create(&name, flipped).unwrap();
        let found = match verdict(&archive, now_is()) {
            Err(Error::Corrupt { fault, .. }) if fault.is_too_new() => continue,
            found => found.unwrap().findings,
        };
        let of_it = found.iter().filter(|it| it.object == name && it.kind == FindingKind::Lost);
        assert_eq!((of_it.count(), found.len()), (1, 1), "byte {at}: {found:?}");
    }
    archive.store().remove(&name).unwrap();

    // Member hashes are pruned with the last restore point that they refer to.
    let policy = RetentionPolicy { last: 1, ..RetentionPolicy::default() };
    for _ in 0..2 {
        let policy = policy.clone();
        let request = PruneRequest { policy, max_deletions: 10, grace_ms: 0, now: now_is() };
        plan_prune(&archive, &request).unwrap().execute(&archive).unwrap();
        advance(1);
    }
    let left: Vec<_> = archive.witnesses().unwrap().iter().map(|it| it.facts.last.get()).collect();
    assert_eq!(left, [end + 9]);
    assert!(prove().findings.is_empty());
}

/// The hash of a compaction is often older than the only base backup. It is compared and kept if
/// that backup has its history.
#[test]
fn witness_older_than_every_base_is_compared() {
    let mut following = Following::new();
    let archive = following.saving.archive.clone();
    let timeline = following.writer.timeline();
    following.write(15);
    following.follow();
    let end = following.end;
    let hash = member_hash(&following.keyspace, end - 3, end - 7);
    let other = WitnessBody { hash: 1, duration_ms: 3 };
    let compacted =
        MemberHash { response: other, ..member_hash(&following.keyspace, end - 3, end - 9) };
    following.keyspace.compact(end - 7);
    following.try_save(&following.keyspace, Some(&following.view())).unwrap();
    archive.add_new_witnesses(timeline, &[hash.clone(), compacted], now()).unwrap();
    archive.add_new_witnesses(timeline, std::slice::from_ref(&hash), now()).unwrap();
    assert_eq!(archive.witnesses().unwrap().len(), 2, "a revision is stored once");

    for _ in 0..2 {
        let policy = RetentionPolicy { last: 1, ..RetentionPolicy::default() };
        let request = PruneRequest { policy, max_deletions: 10, grace_ms: 0, now: now_is() };
        plan_prune(&archive, &request).unwrap().execute(&archive).unwrap();
        advance(1);
    }
    let proven = verdict(&archive, now_is()).unwrap();
    assert!(proven.points.len() == 1 && proven.findings.is_empty(), "{proven:?}");
    assert_eq!((proven.matching_witnesses, proven.incomparable_witnesses), (1, 1));

    archive.add_witness(timeline, &MemberHash { response: other, ..hash }, now()).unwrap();
    assert!(verdict(&archive, now_is()).unwrap().has(FindingKind::HashMismatch));
}
