//! `recover --compact` and the quota check.

use crate::harness::{done, failed, told};
use crate::recovery::scene::Scene;
use crate::restore::command::KEEP_REVISION;

#[test]
fn a_recovery_that_exceeds_the_quota_is_refused_and_fits_with_compact() {
    let scene = Scene::new(3);
    (0..12).for_each(|_| scene.hosts.put("/0", &"x".repeat(100_000)));
    scene.save();
    let archive = scene.path("archive");
    let words = [
        "--from=backup",
        "--allow-healthy-cluster",
        "--quota-backend-bytes=1000000",
        KEEP_REVISION,
        &archive,
    ];
    let compact = [&words[..], &["--compact"]].concat();

    let refused = scene.run(&words);
    assert_eq!(refused.status.code(), Some(4), "{}", told(&refused));
    assert!(scene.hosts.iter().all(rekindle_testkit::etcd::Host::runs));

    scene.hosts.etcdctl(&["get", "/0", "--rev=2"]);

    let recovered = scene.run(&compact);
    assert!(recovered.status.success(), "{}", told(&recovered));
    scene.has(1);
    assert!(scene.hosts.try_etcdctl(&["get", "/0", "--rev=12"]).unwrap_err().contains("compacted"));
}

#[test]
fn the_data_of_a_member_is_checked_against_the_quota_in_a_dry_run() {
    let scene = Scene::new(1);
    (0..12).for_each(|_| scene.hosts.put("/0", &"x".repeat(100_000)));
    // A snapshot makes etcd commit its database.
    scene.hosts.etcdctl(&["snapshot", "save", &scene.path("commit.db")]);
    let words = ["--from=m0", "--allow-healthy-cluster", "--quota-backend-bytes=1000000"];

    let refusal = failed(4, scene.recover(&words).args(["--dry-run", KEEP_REVISION]));
    assert!(refusal.contains("database space exceeded"), "{refusal}");
    // The default bump leaves out the old revisions.
    done(scene.recover(&words));
    scene.has(1);
}
