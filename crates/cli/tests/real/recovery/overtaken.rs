//! Clients take a cluster that was emptied or set back past its archived revision. No command then takes
//! it for the right one.

use crate::harness::{Logged, done, exits, failed, rekindle};
use crate::recovery::forked_archive::{advice, finding, save_conflicting, set_back, take_images};
use crate::recovery::harness::pasted;
use crate::recovery::scene::Scene;
use crate::restore::command::KEEP_REVISION;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Host, Hosts, Members};
use std::process::Command;

fn scene(version: Version, members: usize) -> Scene {
    Scene::of(Hosts::with(version, Members(members)).supervised().start(), None)
}

fn on_first_host(scene: &Scene, words: &[&str]) -> Command {
    let mut command = rekindle(words);
    command.args(["--config", &scene.path("m0.yaml")]);
    command
}

/// Runs the command that doctor prints, and then the one in its refusal that restores the backup.
pub(super) fn restore_lost_writes(scene: &Scene) {
    let run = |line: &str| pasted(&format!("{line} --yes"), scene.path("").as_ref());
    let refusal = failed(4, run(&advice(&finding(scene, "WentBack").unwrap(), "rekindle recover")));
    let restore = refusal.split('`').find(|part| part.contains("--from=backup"));
    done(run(restore.unwrap_or_else(|| panic!("{refusal}"))));
}

/// Runs the command that doctor prints for keeping the cluster's data.
fn keep_current_data(scene: &Scene) {
    let keep = advice(&finding(scene, "WentBack").unwrap(), "rekindle save");
    done(pasted(&keep, scene.path("").as_ref()));
    assert_eq!(finding(scene, "WentBack"), None);
}

#[test]
fn a_member_does_not_join_it_until_the_user_has_decided() {
    let scene = scene(Version::V3_4, 3);
    scene.fill(0, 3);
    take_images(&scene);
    scene.fill(3, 6);
    scene.save();
    set_back(&scene);
    scene.fill(100, 106);
    scene.hosts.take_down(0, Host::lose);
    let replace = || on_first_host(&scene, &["replace", "--dry-run"]);
    let refusal = failed(4, replace());
    assert!(refusal.contains("has writes that are not in the running cluster"), "{refusal}");
    done(replace().arg("--accept-loss"));
    save_conflicting(&scene);
    failed(4, replace());
    keep_current_data(&scene);
    done(replace());
}

#[test]
fn an_emptied_cluster_with_another_id_is_not_a_new_one() {
    for is_kept in [false, true] {
        let scene = Scene::new(1);
        scene.fill(0, 4);
        scene.save();
        let host = scene.hosts.host(0);
        host.lose();
        let token = ("ETCD_INITIAL_CLUSTER_TOKEN", "another");
        host.begin_with(&[("ETCD_INITIAL_CLUSTER", &host.initial()), token]);
        scene.hosts.wait_until_they_serve();
        scene.fill(100, 110);
        assert!(finding(&scene, "NewCluster").is_none() && finding(&scene, "WentBack").is_some());
        scene.save();
        if is_kept {
            keep_current_data(&scene);
        } else {
            restore_lost_writes(&scene);
            scene.has(4);
        }
    }
}

#[test]
fn a_restored_cluster_that_was_set_back_is_not_a_repeated_restore() {
    for version in Version::OLDEST_AND_LATEST {
        let scene = scene(version, 1).with_later_writes();
        done(scene.go_back("r1"));
        scene.save();
        take_images(&scene);
        scene.fill(10, 13);
        scene.save();
        set_back(&scene);
        scene.fill(100, 106);
        save_conflicting(&scene);
        failed(4, scene.recover(&["--resume=r1", "--config", &scene.path("m0.yaml")]));
        restore_lost_writes(&scene);
        scene.has(8);
    }
}

#[test]
fn disks_from_before_a_recovery_lack_the_writes_of_the_recovered_cluster() {
    let scene = Scene::new(1).with_later_writes();
    done(scene.go_back("r1"));
    scene.save();
    take_images(&scene);
    scene.fill(10, 12);
    scene.save();
    done(scene.go_back("r2"));
    scene.fill(20, 23);
    scene.save();
    set_back(&scene);
    assert!(finding(&scene, "WentBack").is_some());
    scene.fill(100, 110);
    assert!(finding(&scene, "WentBack").is_some());
    save_conflicting(&scene);
    scene.hosts.etcdctl(&["compact", "--physical", &(scene.revision() - 2).to_string()]);
    restore_lost_writes(&scene);
    scene.has(10);
}

/// Only the creation revision and the version count of the surviving key show the fork.
#[test]
fn continuous_backup_finds_a_fork_whose_revisions_are_compacted() {
    for (hot_key, is_set_back) in [("/new", true), ("/0", true), ("/0", false)] {
        let scene = Scene::new(1);
        let capture = || {
            let mut command = rekindle(["capture", "--archive", &scene.path("archive")]);
            command.args(scene.reaching()).args(["--spool", &scene.path("spool")]);
            let mut capture = Logged::start(command);
            capture.wait_for("saved base backup");
            capture
        };
        scene.fill(0, 1);
        take_images(&scene);
        let first = capture();
        if hot_key == "/0" {
            scene.fill(0, 1);
        }
        scene.fill(1, 4);
        first.end("-TERM", 0);
        if is_set_back {
            set_back(&scene);
        }
        (0..10).for_each(|_| scene.hosts.put(hot_key, "later"));
        scene.hosts.etcdctl(&["compact", "--physical", "11"]);
        capture().end("-TERM", 0);
        assert_eq!(finding(&scene, "WentBack").is_some(), is_set_back, "{hot_key}");
        if is_set_back {
            restore_lost_writes(&scene);
            scene.has(4);
        }
    }
}

#[test]
fn a_replacement_states_that_a_left_out_member_has_later_writes() {
    let scene = Scene::new(3).with_later_writes();
    scene.hosts.wait_until_they_serve();
    scene.hosts.etcdctl(&["defrag"]);
    scene.hosts.take_down(0, Host::end);
    let point = scene.path("archive@latest");
    let mut recover = rekindle(["recover", &point, "--allow-healthy-cluster", "--yes"]);
    recover.args(scene.reaching()).args(scene.hosts_reached_by());
    // A running cluster can be compared only at revisions that it has not compacted.
    done(recover.args(["--host=m1", "--host=m2", "--exclude-member=m0", KEEP_REVISION]));
    for key in ["/a", "/b", "/c"] {
        scene.hosts.try_etcdctl_at(&scene.hosts.host(1).client_url, &["put", key, "v"]).unwrap();
    }
    let plan = exits(0, on_first_host(&scene, &["replace", "--dry-run"])).all();
    assert!(plan.contains("has writes that are not in the cluster"), "{plan}");
}

#[test]
fn a_member_without_a_quorum_has_not_gone_back() {
    let scene = Scene::of(Hosts::start(Version::LATEST, Members(2), false), None);
    take_images(&scene);
    scene.fill(0, 3);
    scene.save();
    set_back(&scene);
    assert!(finding(&scene, "WentBack").is_some());
    // Nothing that this member reports tells it from one that is cut off.
    scene.hosts.host(1).end();
    scene.hosts.wait_until_leaderless(0);
    assert_eq!(finding(&scene, "WentBack"), None);
}
