//! Members whose start commands cannot pass settings to etcd, as with an existing container.

use crate::harness::{done, rekindle, told};
use crate::recovery::scene::Scene;
use rekindle_testkit::etcd::Host;
use std::fs;
use std::process::Command;

/// Three members with five keys and a backup. The first has lost its data, and `start` starts it.
fn with_lost_member(start: impl Fn(&Host) -> String) -> Scene {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    scene.save();
    scene.hosts.take_down(0, Host::lose);
    let host = scene.hosts.host(0);
    let script = scene.script("start", &start(host));
    let config = scene.path("m0.yaml");
    fs::write(&config, fs::read_to_string(&config).unwrap().replace(&host.start, &script)).unwrap();
    scene
}

#[track_caller]
fn fails_with(code: i32, mut command: Command) -> String {
    let output = command.output().unwrap();
    let text = told(&output);
    assert_eq!(output.status.code(), Some(code), "{text}");
    text
}

fn replace(scene: &Scene) -> Command {
    rekindle(["replace", "--yes", "--config", &scene.path("m0.yaml")])
}

fn members(scene: &Scene) -> serde_json::Value {
    scene.hosts.etcdctl_json(&["member", "list"])["members"].clone()
}

fn restore_all(scene: &Scene) {
    let snapshot = scene.path("snapshot.db");
    done(rekindle(["save", &snapshot, "--config", &scene.path("m0.yaml")]));
    done(scene.recover(&[&snapshot, "--all-members", "--allow-healthy-cluster"]));
    scene.has(5);
    assert_eq!(members(scene).as_array().unwrap().len(), 3);
}

#[test]
fn visibly_fixed_settings_are_refused_before_any_change() {
    let scene =
        with_lost_member(|host| format!("etcd={}\nenv -i PATH=\"$PATH\" $etcd", host.start));
    let before = members(&scene);
    for command in [replace(&scene), scene.recover(&["--all-members"])] {
        let text = fails_with(4, command);
        assert!(text.contains("env -i cannot pass"), "{text}");
        assert_eq!(members(&scene), before);
    }
    restore_all(&scene);
}

#[test]
fn a_restore_takes_over_from_a_replacement_with_hidden_fixed_settings() {
    let scene = with_lost_member(|host| {
        format!(
            "ETCD_INITIAL_CLUSTER={} ETCD_INITIAL_CLUSTER_STATE=new {}",
            host.initial(),
            host.start
        )
    });
    let text = fails_with(1, replace(&scene));
    assert!(text.contains("restore all members"), "{text}");
    restore_all(&scene);
}
