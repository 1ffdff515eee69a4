//! Tests of the kubelets' restart after a rollback, which lowers the revision that they watch from.

use crate::harness::{done, exits, failed};
use crate::recovery::scene::Scene;
use rekindle_testkit::Version;
use std::fs;
use std::process::Command;

/// Gives the hosts a systemctl that logs each restart as `HOST UNIT`.
fn with_systemctl(scene: &Scene, mut command: Command) -> Command {
    let log = scene.path("restarts");
    scene.script("systemctl", &format!("[ \"$1\" = try-restart ] && echo \"$NAME $2\" >>{log}"));
    fs::write(log, "").unwrap();
    command.env("PATH", format!("{}:{}", scene.path(""), std::env::var("PATH").unwrap()));
    command
}

fn restarts(scene: &Scene) -> Vec<String> {
    let log = fs::read_to_string(scene.path("restarts")).unwrap();
    let mut lines: Vec<_> = log.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

fn revision(scene: &Scene) -> u64 {
    scene.hosts.etcdctl_json(&["get", "/"])["header"]["revision"].as_u64().unwrap()
}

#[test]
fn only_a_rollback_of_kubernetes_data_restarts_the_kubelets() {
    let scene = Scene::new(2).with_later_writes();
    let rollback = |id| {
        let words = ["--resume", id, "--rollback", "--allow-healthy-cluster"];
        with_systemctl(&scene, scene.recover(&words))
    };
    done(scene.go_back("r1"));
    let text = done(rollback("r1"));
    let result = text.split_once("Rolled back r1").unwrap().1;
    assert!(result.contains("restart") && !text.contains("kubelet"), "{text}");
    assert_eq!(restarts(&scene), [""; 0]);

    scene.hosts.put("/registry/namespaces/default", "value");
    scene.save();
    let before = revision(&scene);
    let text = done(scene.go_back("r2"));
    assert!(text.contains("The API servers were not checked"), "{text}");
    let plan = done(rollback("r2").arg("--dry-run"));
    assert!(plan.contains("will restart the kubelet") && plan.contains("m0, m1"), "{plan}");
    assert_eq!(restarts(&scene), [""; 0]);

    let text = done(rollback("r2"));
    assert_eq!(restarts(&scene), ["m0 kubelet.service", "m1 kubelet.service"]);
    assert!(text.split_once("Rolled back r2").unwrap().1.contains("kube-proxy"), "{text}");
    assert_eq!(revision(&scene), before);

    done(scene.go_back("r3"));
    scene.instead("m1", "restart-kubelet", "exit 1");
    exits(1, rollback("r3"));
    assert_eq!(revision(&scene), before);
}

#[test]
fn the_automatic_rollback_of_data_that_has_served_restarts_the_kubelets() {
    let scene = Scene::new(1);
    scene.hosts.put("/registry/namespaces/default", "value");
    scene.save();
    let (etcdctl, endpoints) = (Version::LATEST.binary("etcdctl"), scene.hosts.endpoints());
    let etcdctl = format!("{} --endpoints={endpoints}", etcdctl.display());
    // A snapshot makes etcd commit what it has applied.
    let serve_and_fail = format!(
        "/bin/sh -c \"$1\"; until {etcdctl} get / && {etcdctl} snapshot save {}; do sleep 0.1; done; {}; exit 1",
        scene.path("commit.db"),
        scene.hosts.host(0).stop
    );
    scene.instead("m0", "open", &serve_and_fail);
    let error = failed(1, with_systemctl(&scene, scene.go_back("r1")));
    assert!(
        error.contains("all hosts were rolled back") && error.contains("kube-proxy"),
        "{error}"
    );
    assert_eq!(restarts(&scene), ["m0 kubelet.service"]);
}
