//! The backups of a cluster age out once a restore has provably replaced it, and only then.

use crate::keyspaces::{HOST, Keyspace, Saving, advance, cut, now, now_is, verdict};
use rekindle_archive::format::header::Moment;
use rekindle_archive::{
    Archive, EncryptionMode, Identity, Protection, PrunePlan, PruneRequest, RetentionPolicy,
    RetentionReason, Store, VerificationLevel, plan_prune,
};
use rekindle_etcd::ClusterId;
use std::collections::BTreeSet;

const DAY: i64 = 24 * 3_600_000;
/// Number of daily base backups of the original cluster.
const ORIGINAL_BASES: usize = 4;

fn policy() -> RetentionPolicy {
    RetentionPolicy { pitr_window: Some(3 * DAY), daily: 5, ..RetentionPolicy::default() }
}

/// An archive that is pruned once a day.
struct Scene {
    saving: Saving,
    policy: RetentionPolicy,
}

impl Scene {
    /// An archive with the daily backups of cluster 1, and that cluster.
    fn new() -> (Self, Keyspace) {
        Self::with(Saving::new())
    }

    fn with(saving: Saving) -> (Self, Keyspace) {
        let (scene, mut original) = (Self { saving, policy: policy() }, loaded("shop"));
        scene.run(&mut [&mut original], ORIGINAL_BASES);
        (scene, original)
    }

    fn plan_at(&self, now: Moment) -> PrunePlan {
        let request =
            PruneRequest { policy: self.policy.clone(), max_deletions: 99, grace_ms: 0, now };
        plan_prune(&self.saving.archive, &request).unwrap()
    }

    /// Each day, changes and backs up these clusters, and prunes.
    fn run(&self, clusters: &mut [&mut Keyspace], days: usize) {
        for _ in 0..days {
            advance(DAY);
            for cluster in clusters.iter_mut() {
                cluster.put("/busy");
                self.saving.save(cluster);
            }
            self.plan_at(now()).execute(&self.saving.archive).unwrap();
        }
    }

    /// The decisions for the base backups of a cluster, oldest first.
    fn reasons(&self, cluster: u64, now: Moment) -> Vec<RetentionReason> {
        let bases = self.plan_at(now).bases.into_iter();
        let own = bases.filter(|(base, _)| base.header.facts.cluster == ClusterId(cluster));
        own.map(|(_, reason)| reason).collect()
    }

    fn kept(&self, cluster: u64) -> usize {
        self.reasons(cluster, now_is()).iter().filter(|reason| reason.is_kept()).count()
    }
}

/// A cluster with some keys that never change.
fn loaded(name: &str) -> Keyspace {
    let mut keyspace = Keyspace::new();
    (0..20).for_each(|number| keyspace.put(&format!("/{name}/{number}")));
    keyspace
}

fn compact(keyspace: &mut Keyspace) {
    keyspace.compact(keyspace.revision);
    keyspace.finished = keyspace.revision;
}

#[test]
fn a_replaced_cluster_ages_out_after_a_full_window() {
    let (scene, original) = Scene::new();
    let mut restored = original.restored_as(2);
    scene.run(&mut [&mut restored], 3);
    assert_eq!(scene.kept(1), ORIGINAL_BASES, "the restore has run for two days");
    scene.run(&mut [&mut restored], 1);
    assert_eq!(scene.reasons(1, now_is()), [RetentionReason::Newest]);
    scene.run(&mut [&mut restored], 5);
    assert_eq!((scene.kept(1), scene.kept(2)), (1, 5), "the evidence is deleted too");
    let points = verdict(&scene.saving.archive, now_is()).unwrap().points;
    assert!(points.iter().all(|point| point.level == Some(VerificationLevel::HashVerified)));
}

/// Raft entries that create no revision, and compaction, remove every sign of the restore from the
/// successor's later backups.
#[test]
fn the_evidence_is_kept_until_the_last_period_has_passed() {
    let (mut scene, original) = Scene::new();
    scene.policy.daily = 12;
    let mut restored = original.restored_as(2);
    scene.run(&mut [&mut restored], 1);
    (0..100).for_each(|_| compact(&mut restored));
    scene.run(&mut [&mut restored], 6);
    scene.policy = RetentionPolicy { daily: 1, ..policy() };
    assert_eq!(scene.reasons(1, now_is())[0], RetentionReason::NotRetained);
    assert_eq!(scene.reasons(2, now_is())[0], RetentionReason::ProvesRestore);
    scene.policy.max_age = Some(5 * DAY);
    assert_eq!(scene.reasons(2, now_is())[0], RetentionReason::TooOld);
    scene.policy = RetentionPolicy { daily: 12, ..policy() };
    assert_eq!(scene.kept(1), ORIGINAL_BASES);
    scene.run(&mut [&mut restored], 4);
    assert_eq!(scene.kept(1), 1);
}

#[test]
fn verified_backups_and_the_last_n_stay() {
    let (mut scene, mut original) = Scene::new();
    let archive = &scene.saving.archive;
    archive.save_verdict(&verdict(archive, now_is()).unwrap(), now_is()).unwrap();
    scene.run(&mut [&mut original], 3);
    scene.policy.last = 2;
    scene.run(&mut [&mut original.restored_as(2)], 12);
    let want =
        [RetentionReason::NewestHashVerified, RetentionReason::Last, RetentionReason::Newest];
    assert_eq!(scene.reasons(1, now_is()), want);
}

#[test]
fn a_restore_is_recognised_after_etcd_has_started_empty() {
    let (scene, original) = Scene::new();
    advance(1000);
    scene.saving.save(&Keyspace::new());
    scene.run(&mut [&mut original.restored_as(2)], 12);
    assert_eq!(
        scene.reasons(1, now_is()),
        [RetentionReason::HigherRevision, RetentionReason::Newest]
    );
}

#[test]
fn every_cluster_in_a_chain_of_restores_ages_out() {
    let (scene, original) = Scene::new();
    let mut first = original.restored_as(2);
    scene.run(&mut [&mut first], 2);
    // The second restore has none of the original's key versions.
    (0..20).for_each(|number| first.put(&format!("/shop/{number}")));
    compact(&mut first);
    scene.run(&mut [&mut first], 1);
    let mut second = first.restored_as(3);
    scene.run(&mut [&mut second], 3);
    assert_eq!((scene.kept(1), scene.kept(2)), (ORIGINAL_BASES, 3), "neither ran for the window");
    scene.run(&mut [&mut second], 4);
    assert_eq!((scene.kept(1), scene.kept(2)), (1, 1));
}

#[test]
fn an_empty_unrelated_or_unproven_successor_does_not_count() {
    type Successor = fn(&Keyspace) -> Keyspace;
    let cases: [(&str, Successor); 4] = [
        ("started empty", |_| Keyspace::new().with_id(2)),
        ("loaded with the same keys", |_| loaded("shop").with_id(2)),
        ("restored from another cluster", |_| loaded("bank").restored_as(2)),
        ("restored, but no key version is shared", |original| {
            let mut restored = original.restored_as(2);
            (0..20).for_each(|number| restored.put(&format!("/shop/{number}")));
            restored.put("/busy");
            compact(&mut restored);
            restored
        }),
    ];
    for (case, successor) in cases {
        let (scene, original) = Scene::new();
        scene.run(&mut [&mut successor(&original)], 12);
        assert_eq!(scene.kept(1), ORIGINAL_BASES, "{case}");
    }
}

#[test]
fn a_successor_that_was_emptied_does_not_count() {
    let (scene, original) = Scene::new();
    let mut restored = original.restored_as(2);
    scene.run(&mut [&mut restored], 1);
    scene.run(&mut [&mut Keyspace::new().with_id(2)], 12);
    assert_eq!(scene.kept(1), ORIGINAL_BASES, "it lost its data directory");

    let (scene, original) = Scene::new();
    let mut restored = original.restored_as(2);
    scene.run(&mut [&mut restored], 1);
    let keys: BTreeSet<_> = restored.records.values().map(|(key, _)| key.clone()).collect();
    keys.iter().for_each(|key| restored.write(&[(key, true)], 0));
    advance(12 * DAY);
    scene.saving.save(&restored);
    assert_eq!(scene.kept(1), ORIGINAL_BASES, "its keys were deleted");
}

#[test]
fn a_copy_that_ran_beside_the_original_does_not_count() {
    let (scene, mut original) = Scene::new();
    let mut copy = original.restored_as(2);
    scene.run(&mut [&mut copy, &mut original], 1);
    // The copy's first backups are pruned meanwhile.
    scene.run(&mut [&mut copy], 15);
    assert_eq!(scene.kept(1), ORIGINAL_BASES + 1);
}

#[test]
fn two_restores_side_by_side_do_not_count() {
    let (scene, original) = Scene::new();
    scene.run(&mut [&mut original.restored_as(2), &mut original.restored_as(3)], 12);
    assert_eq!(scene.kept(1), ORIGINAL_BASES);
}

#[test]
fn an_unrelated_cluster_in_the_same_archive_keeps_its_backups() {
    let (scene, mut original) = Scene::new();
    scene.run(&mut [&mut original, &mut loaded("bank").with_id(9)], 3);
    scene.run(&mut [&mut original.restored_as(2)], 12);
    assert_eq!((scene.kept(1), scene.kept(9)), (1, 3));
}

/// After the rollback, the original is seen only in its change log.
#[test]
fn a_restore_that_was_rolled_back_does_not_count() {
    let (scene, mut original) = Scene::new();
    let archive = &scene.saving.archive;
    let timeline = archive.list().unwrap().bases[0].header.facts.timeline;
    let mut restored = original.restored_as(2);
    scene.run(&mut [&mut restored], 2);
    original.write(&[("/back", false)], 10);
    let mut writer = archive.claim(timeline, HOST, "host", now_is()).unwrap();
    writer.append(&cut(&original, original.revision, original.revision), now()).unwrap();
    scene.run(&mut [&mut restored], 12);
    assert_eq!(scene.kept(1), ORIGINAL_BASES);
}

#[test]
fn wrong_clocks_do_not_complete_the_window() {
    let (scene, original) = Scene::new();
    let mut restored = original.restored_as(2);
    scene.run(&mut [&mut restored], 2);
    let next_year = Moment(now_is().0 + 365 * DAY);
    assert!(scene.reasons(1, next_year).iter().all(RetentionReason::is_kept), "the prune's clock");

    advance(365 * DAY);
    restored.put("/busy");
    scene.saving.save(&restored);
    advance(-360 * DAY);
    assert_eq!(scene.kept(1), ORIGINAL_BASES, "a backup from the future");
}

#[test]
fn backups_do_not_age_without_a_window_or_while_the_successor_is_not_backed_up() {
    let (mut scene, original) = Scene::new();
    scene.policy = RetentionPolicy { daily: 9, pitr_window: None, ..policy() };
    scene.run(&mut [&mut original.restored_as(2)], 7);
    assert_eq!(scene.kept(1), ORIGINAL_BASES);
    scene.policy.pitr_window = policy().pitr_window;
    assert_eq!(scene.kept(1), 2);
    advance(365 * DAY);
    assert_eq!(scene.kept(1), 2);
}

#[test]
fn an_encrypted_archive_is_not_pruned_without_its_key() {
    let owner = Identity::generate();
    let encryption = EncryptionMode::Recipients(vec![owner.public()]);
    let protection = Protection { encryption, signers: vec![] };
    let locked = Archive::init(Store::memory().unwrap(), now_is(), &protection).unwrap();
    let archive = locked.clone().with_identities(&[owner]).unwrap();
    let (scene, original) = Scene::with(Saving { archive, ..Saving::new() });
    scene.run(&mut [&mut original.restored_as(2)], 4);
    assert_eq!(scene.kept(1), 1);
    let request = PruneRequest { policy: policy(), max_deletions: 99, grace_ms: 0, now: now_is() };
    assert!(plan_prune(&locked, &request).is_err());
}
