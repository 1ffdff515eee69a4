//! A recovery compares histories. The copy with the higher revision need not be the newer one.

use crate::harness::{done, exits, failed};
use crate::recovery::harness::pasted;
use crate::recovery::scene::Scene;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Host, Hosts, Members};
use serde_json::{Value, json};
use std::process::Command;

const ANYWAY: &str = "--allow-healthy-cluster";

/// The printed command that contains `flag`, ready to run.
pub(super) fn printed(scene: &Scene, text: &str, flag: &str) -> Command {
    let mut commands = text.split('`').filter(|it| it.starts_with("rekindle recover"));
    let command = commands.find(|it| it.contains(flag)).unwrap_or_else(|| panic!("{text}"));
    pasted(&format!("{command} --yes"), scene.path("").as_ref())
}

fn copy_disks(scene: &Scene, to_vm_snapshot: bool) {
    scene.hosts.iter().for_each(Host::end);
    for host in scene.hosts.iter() {
        let (disk, copy) = (host.data_dir.display().to_string(), scene.path(&host.name));
        let (from, to) = if to_vm_snapshot { (disk, copy) } else { (copy, disk) };
        let _ = std::fs::remove_dir_all(&to);
        assert!(Command::new("cp").args(["-a", &from, &to]).status().unwrap().success());
    }
    scene.hosts.iter().for_each(Host::begin);
    scene.hosts.wait_until_they_serve();
}

/// All share 3 keys. Only the archive has 4 more, and the cluster has written `later` others since.
fn set_back(version: Version, members: usize, later: usize) -> Scene {
    let scene = Scene::of(Hosts::with(version, Members(members)).supervised().start(), None);
    scene.fill(0, 3);
    copy_disks(&scene, true);
    scene.fill(3, 7);
    scene.save();
    copy_disks(&scene, false);
    scene.fill(100, 100 + later);
    scene
}

fn losses(mut command: Command) -> Value {
    command.args(["--dry-run", "-w=json"]);
    serde_json::from_str::<Value>(&done(command)).unwrap()["plan"]["losses"].clone()
}

#[test]
fn a_serving_cluster_that_has_passed_the_backup_on_another_history_is_not_called_newer() {
    for version in Version::OLDEST_AND_LATEST {
        let scene = set_back(version, 1, 6);
        let point = scene.path("archive@8");
        let refusal = failed(4, scene.recover(&[&point, "--unless-newer", ANYWAY]));
        assert!(refusal.contains("after revision 4"), "{refusal}");
        assert!(refusal.contains("6 new keys") && refusal.contains("4 new keys"), "{refusal}");
        assert!(!refusal.contains("stopped etcd"), "{refusal}");
        done(printed(&scene, &refusal, "--from=backup"));
        scene.has(7);
    }
}

#[test]
fn stopped_members_with_a_longer_fork_are_started_only_by_choice() {
    let scene = set_back(Version::LATEST, 3, 6);
    scene.hosts.iter().for_each(Host::end);
    let refusal = exits(4, scene.recover(&[&scene.path("archive")])).all();
    assert!(!refusal.contains("no data will be lost"), "{refusal}");
    done(printed(&scene, &refusal, "--from=start"));
    scene.has(9);
}

#[test]
fn a_restore_counts_the_writes_of_a_shorter_fork() {
    let scene = set_back(Version::LATEST, 1, 2);
    scene.hosts.iter().for_each(Host::end);
    let lost = &losses(scene.recover(&[&scene.path("archive")]))[0];
    assert_eq!([&lost["relation"], &lost["firstRevision"]], [&json!("forked"), &json!(5)]);
    assert_eq!(lost["keys"]["created"], 2);
}

#[test]
fn a_second_restore_and_a_rollback_count_from_the_fork() {
    let scene = Scene::new(1);
    scene.fill(0, 8);
    scene.save();
    let (early, late) = (scene.path("archive@3"), scene.path("archive@7"));
    let report: Value =
        serde_json::from_str(&done(scene.recover(&[&early, ANYWAY, "-w=json"]))).unwrap();
    scene.fill(100, 109);
    assert_eq!(losses(scene.recover(&[&late, ANYWAY]))[0]["keys"]["created"], 9);
    let resume = format!("--resume={}", report["id"].as_str().unwrap());
    assert_eq!(losses(scene.recover(&[&resume, "--rollback", ANYWAY]))[0]["keys"]["created"], 9);
}

#[test]
fn a_compacted_history_is_started_without_a_promise() {
    let scene = Scene::new(1);
    scene.hosts.put("/0", "old");
    scene.save();
    scene.fill(0, 3);
    scene.hosts.etcdctl(&["compact", "--physical", "5"]);
    scene.hosts.iter().for_each(Host::end);
    failed(4, scene.recover(&[&scene.path("archive@2"), "--unless-newer"]));
    let plan = exits(0, scene.recover(&[&scene.path("archive")])).all();
    assert!(
        plan.contains("could not be compared") && !plan.contains("no data will be lost"),
        "{plan}"
    );
    scene.has(3);
}
