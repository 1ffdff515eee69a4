//! An archive with two histories of one cluster never chooses between them by their length.

use crate::harness::{done, exits, failed, rekindle, told};
use crate::recovery::all_members::recover;
use crate::recovery::auto_recovery::shut_down;
use crate::recovery::harness::{member, pasted};
use crate::recovery::scene::Scene;
use serde_json::Value;
use std::fs;
use std::process::Command;

const ANYWAY: &str = "--allow-healthy-cluster";

/// Stops the cluster, runs `copy` for the data directory and the image of each host, and starts it.
fn with_images(scene: &Scene, copy: impl Fn(&str, &str)) {
    shut_down(scene);
    for host in scene.hosts.iter() {
        copy(&host.data_dir.display().to_string(), &scene.path(&format!("{}.image", host.name)));
        host.begin();
    }
    scene.hosts.wait_until_they_serve();
}

pub(super) fn take_images(scene: &Scene) {
    with_images(scene, |data, image| _ = done(Command::new("cp").args(["-a", data, image])));
}

pub(super) fn set_back(scene: &Scene) {
    with_images(scene, |data, image| {
        fs::remove_dir_all(data).unwrap();
        done(Command::new("cp").args(["-a", image, data]));
    });
}

/// The archive reaches revision 9. The cluster was set back to revision 4, and is at revision 14.
fn overtaken() -> Scene {
    let scene = Scene::new(1);
    scene.fill(0, 3);
    take_images(&scene);
    scene.fill(3, 8);
    scene.save();
    set_back(&scene);
    scene.fill(100, 110);
    scene
}

/// Takes a backup, which reports a conflict with the archive if it can compare the two.
pub(super) fn save_conflicting(scene: &Scene) {
    let output =
        rekindle(["save", &scene.path("archive")]).args(scene.reaching()).output().unwrap();
    assert!(matches!(output.status.code(), Some(0 | 3)), "{}", told(&output));
}

pub(super) fn finding(scene: &Scene, name: &str) -> Option<Value> {
    let mut doctor =
        rekindle(["doctor", "-w=json", "--timeout=30s", "--config", &scene.path("m0.yaml")]);
    let report: Value = serde_json::from_slice(&doctor.output().unwrap().stdout).unwrap();
    report["findings"].as_array().unwrap().iter().find(|it| it["name"] == name).cloned()
}

/// The command in the remedy of `finding` that contains this text.
pub(super) fn advice(finding: &Value, containing: &str) -> String {
    let mut commands = finding["remedy"].as_str().unwrap().split('`').skip(1).step_by(2);
    commands.find(|it| it.contains(containing)).unwrap_or_else(|| panic!("{finding}")).to_owned()
}

fn keys_of(source: &str) -> usize {
    done(rekindle(["keys", source, "-w=simple"])).lines().filter(|it| it.contains('/')).count()
}

#[test]
fn lost_writes_are_reported_after_the_cluster_has_passed_their_revision() {
    let scene = overtaken();
    let archive = scene.path("archive");
    for is_backed_up in [false, true] {
        if is_backed_up {
            save_conflicting(&scene);
        }
        let went_back = finding(&scene, "WentBack").unwrap();
        let what = went_back["what"].as_str().unwrap();
        assert!(what.contains("revision 9") && what.contains("revision 14"), "{what}");
        // Both histories have revision 9, so the command must name one.
        let command = advice(&went_back, "rekindle recover");
        let point = command.split(' ').find(|word| word.contains('@')).unwrap().trim_matches('\'');
        assert!(done(rekindle(["keys", point, "-w=simple"])).contains("/7"), "{command}");
    }
    failed(4, rekindle(["restore", &archive, "--dry-run", "--allow-live-peers"]));
    let refusal = failed(4, recover(&scene, &[&archive, ANYWAY]));
    let recommended = refusal.lines().find(|line| line.contains("(recommended)")).unwrap();
    assert!(recommended.contains("last revision 9"), "{refusal}");

    let earlier = recommended.split_whitespace().next().unwrap();
    done(recover(&scene, &[earlier, "--from=backup", ANYWAY]));
    scene.has(8);
    scene.save();
    assert_eq!(finding(&scene, "WentBack"), None);
}

#[test]
fn lost_deletions_are_reported_after_the_cluster_has_passed_their_revision() {
    let scene = Scene::new(1);
    scene.fill(0, 40);
    take_images(&scene);
    (0..40).for_each(|number| _ = scene.hosts.etcdctl(&["del", &format!("/{number}")]));
    scene.save();
    assert_eq!(finding(&scene, "WentBack"), None);
    set_back(&scene);
    scene.fill(100, 145);
    assert!(finding(&scene, "WentBack").is_some());
}

#[test]
fn a_member_whose_own_writes_are_deletions_is_not_replaced() {
    let scene = Scene::new(3);
    let hosts = &scene.hosts;
    scene.fill(0, 3);
    take_images(&scene);
    hosts.etcdctl(&["del", "--prefix", "/"]);
    hosts.try_etcdctl_at(&hosts.host(2).client_url, &["get", "/0"]).unwrap();
    shut_down(&scene);
    for host in hosts.iter().take(2) {
        fs::remove_dir_all(&host.data_dir).unwrap();
        fs::rename(scene.path(&format!("{}.image", host.name)), &host.data_dir).unwrap();
        host.begin();
    }
    hosts.wait_until_serving(&["m0", "m1"]);
    scene.fill(100, 105);
    let refusal = failed(4, rekindle(["replace", "--yes"]).args(member(hosts, hosts.host(2))));
    assert!(refusal.contains("--accept-loss"), "{refusal}");
}

#[test]
fn the_advised_backup_keeps_the_current_data() {
    for is_backed_up in [false, true] {
        let scene = overtaken();
        if is_backed_up {
            save_conflicting(&scene);
        }
        let keep = advice(&finding(&scene, "WentBack").unwrap(), "rekindle save");
        done(pasted(&keep, scene.path("").as_ref()));
        assert_eq!((finding(&scene, "WentBack"), finding(&scene, "AmbiguousLatest")), (None, None));
        done(rekindle(["restore", &scene.path("archive"), "--dry-run", "--allow-live-peers"]));
        assert_eq!(keys_of(&scene.path("archive")), 13);

        // The decision does not cover the next accident.
        set_back(&scene);
        scene.fill(200, 220);
        save_conflicting(&scene);
        let went_back = finding(&scene, "WentBack").unwrap();
        assert!(went_back["what"].as_str().unwrap().contains("revision 14"), "{went_back}");
    }
}

#[test]
fn a_fork_is_reported_without_the_private_key() {
    let scene = Scene::new(1);
    let archive = scene.path("archive");
    fs::remove_dir_all(&archive).unwrap();
    done(rekindle(["archive", "init", &archive, "--generate-keys", &scene.path("key")]));
    scene.fill(0, 3);
    take_images(&scene);
    scene.fill(3, 20);
    scene.save();
    scene.fill(20, 21);
    scene.save();
    assert_eq!(finding(&scene, "WentBack"), None);
    set_back(&scene);
    save_conflicting(&scene);
    scene.fill(100, 130);
    scene.save();
    let keep = advice(&finding(&scene, "WentBack").unwrap(), "rekindle save");
    done(pasted(&keep, scene.path("").as_ref()));
    assert_eq!(finding(&scene, "WentBack"), None);
}

#[test]
fn a_corrupt_record_leaves_the_choice_of_a_history_to_the_user() {
    for has_two_histories in [true, false] {
        let scene = Scene::new(1);
        let archive = scene.path("archive");
        scene.fill(0, 4);
        scene.save();
        done(recover(&scene, &[&scene.path("archive@3"), ANYWAY, "--resume=r1"]));
        if has_two_histories {
            scene.fill(100, 110);
            scene.save();
        }
        done(recover(&scene, &["--resume=r1", "--rollback", ANYWAY]));
        let now = rekindle_ops::runtime::time::format_time(rekindle_ops::runtime::time::now());
        for record in fs::read_dir(scene.path("archive/records/_history")).unwrap() {
            let path = record.unwrap().path();
            let text = fs::read_to_string(&path).unwrap();
            fs::write(path, text.replace("rollback", "rollbacK")).unwrap();
        }
        if !has_two_histories {
            done(rekindle(["keys", &archive]));
            continue;
        }
        for point in ["latest", &now] {
            let refusal = failed(4, rekindle(["keys", &format!("{archive}@{point}")]));
            let choices = refusal.lines().filter(|line| line.contains(", last revision "));
            let sources = choices.map(|line| line.split_whitespace().next().unwrap());
            let keys: Vec<_> = sources.map(|source| keys_of(source.trim_matches('\''))).collect();
            assert_eq!(keys, [4, 12], "{refusal}");
        }
        assert!(finding(&scene, "AmbiguousLatest").is_some());
        let verified = exits(3, rekindle(["archive", "verify", &archive])).all();
        assert!(verified.contains("which history is restored"), "{verified}");
    }
}
