//! Clusters grown through learners on etcd 3.5.16, whose database keeps promoted members as learners without names.

use crate::harness::{done, rekindle, told};
use crate::recovery::harness::member;
use crate::recovery::scene::Scene;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::Host;
use serde_json::Value;
use std::fs;
use std::process::Output;

fn snapshot(scene: &Scene) -> String {
    let path = scene.path("snapshot.db");
    done(rekindle(["save", &path, "--endpoints", &scene.hosts.endpoints()]));
    path
}

#[test]
fn the_first_member_is_not_recovered_beside_the_promoted_ones() {
    let scene = Scene::grown(Version::V3_5_16);
    scene.fill(0, 5);
    scene.save();
    let (snapshot, archive) = (snapshot(&scene), scene.path("archive"));
    let status = rekindle(["status", &snapshot, "-w=json"]).output().unwrap();
    let status: Value = serde_json::from_slice(&status.stdout).unwrap();
    let members = status["members"].as_array().unwrap();
    let learners: Vec<_> = members.iter().map(|member| &member["isLearner"]).collect();
    assert_eq!(learners, [false; 3]);

    // The first host reaches only itself, and the other two serve.
    let first = scene.hosts.host(0);
    let recover = |code: i32, more: &[&str]| {
        let mut command = rekindle(["recover", "--yes", "--endpoints", &first.client_url]);
        let output = command.args(&member(&scene.hosts, first)[1..]).args(more).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{more:?}: {}", told(&output));
    };
    scene.hosts.take_down(0, Host::end);
    // Its data names the others, so it is only started.
    recover(0, &["--dry-run"]);
    first.lose();
    recover(4, &[&snapshot]);
    recover(4, &[&archive]);
    assert!(!first.data_dir.exists());
    let without =
        [1, 2].map(|number| format!("--exclude-member={}", scene.hosts.host(number).peer_url));
    recover(0, &[&archive, "--dry-run", &without[0], &without[1]]);

    // Restarted on its empty disk, it is the only member of a cluster that has the old ID. It would crash on
    // the first message from the others.
    scene.hosts.iter().for_each(Host::end);
    first.begin_new();
    scene.hosts.wait_until_serving(&["m0"]);
    first.end();
    recover(4, &[&archive]);
}

/// `restore --from-manifest` on a host, whose manifest lists the members up to itself, as kubeadm writes it.
fn restore_from_manifest(scene: &Scene, number: usize, words: &[&str]) -> Output {
    let listed: Vec<_> = scene.hosts.iter().take(number + 1).map(Host::initial).collect();
    restore_from_manifest_listing(scene, scene.hosts.host(number), &listed, words)
}

fn restore_from_manifest_listing(
    scene: &Scene,
    host: &Host,
    listed: &[String],
    words: &[&str],
) -> Output {
    let command = serde_json::json!([
        "etcd",
        format!("--name={}", host.name),
        format!("--data-dir={}", host.data_dir.display()),
        format!("--initial-advertise-peer-urls={}", host.peer_url),
        format!("--initial-cluster={}", listed.join(",")),
    ]);
    let manifest = scene.path("etcd.yaml");
    fs::write(&manifest, format!("kind: Pod\nspec: {{containers: [{{command: {command}}}]}}"))
        .unwrap();
    rekindle(["restore", &format!("--from-manifest={manifest}")]).args(words).output().unwrap()
}

#[test]
fn kubeadm_manifests_restore_one_cluster_with_the_printed_member_list() {
    let scene = Scene::grown(Version::V3_5_16);
    scene.fill(0, 5);
    let snapshot = snapshot(&scene);
    scene.hosts.iter().for_each(Host::lose);
    // After a node was replaced, the other manifests list as many members, but one that is gone.
    let (first, gone) = (scene.hosts.host(0), "gone=http://127.0.0.1:1".to_owned());
    let stale = [first.initial(), scene.hosts.host(1).initial(), gone];
    let refused = restore_from_manifest_listing(&scene, first, &stale, &[&snapshot]);
    let text = told(&refused);
    assert_eq!(refused.status.code(), Some(4), "{text}");
    let flag = text.split(' ').find(|word| word.starts_with("--initial-cluster=")).unwrap();
    let planned =
        restore_from_manifest_listing(&scene, first, &stale, &[&snapshot, flag, "--dry-run"]);
    assert!(planned.status.success(), "{}", told(&planned));

    for number in [0, 1] {
        let refused = restore_from_manifest(&scene, number, &[&snapshot]);
        let text = told(&refused);
        assert_eq!(refused.status.code(), Some(4), "{text}");
        assert!(!scene.hosts.host(number).data_dir.exists());
        let flag = text.split(' ').find(|word| word.starts_with("--initial-cluster=")).unwrap();
        let restored = restore_from_manifest(&scene, number, &[&snapshot, flag]);
        assert!(restored.status.success(), "{}", told(&restored));
    }
    // The manifest of the last node lists all members.
    let restored = restore_from_manifest(&scene, 2, &[&snapshot]);
    assert!(restored.status.success(), "{}", told(&restored));
    scene.hosts.iter().for_each(Host::begin);
    scene.has(5);
    assert_eq!(scene.hosts.voters(), ["m0", "m1", "m2"]);
}
