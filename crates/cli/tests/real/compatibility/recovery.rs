//! The JSON of `recover` and `replace` on a cluster of three members.

use crate::compatibility::golden::{Release, for_each_release};
use crate::compatibility::sessions::{add_words, differences_of_output};
use crate::harness::{bare, told};
use crate::recovery::scene::Scene;
use rekindle_testkit::etcd::Host;
use serde_json::Value;

fn replay(release: Release, session: &str) {
    let scene = Scene::new(3);
    let directory = scene.path(".");
    let endpoints = scene.hosts.endpoints();
    let [ssh, remote_command] = scene.hosts_reached_by();
    let mut id = String::new();
    for step in release.list(&format!("sessions/{session}.json")) {
        let member = |field: &str| step[field].as_u64().map(|at| usize::try_from(at).unwrap());
        if let Some(key) = step["put"].as_str() {
            scene.hosts.put(key, "value");
        } else if let Some(number) = member("lose") {
            scene.hosts.take_down(number, Host::lose);
        } else if let Some(number) = member("stop") {
            scene.hosts.host(number).end();
        } else {
            let line = step["run"].as_str().unwrap();
            let placeholders = [
                ("{endpoints}", &*endpoints),
                ("{ssh}", &*ssh),
                ("{remote-command}", &*remote_command),
                ("{id}", &*id),
            ];
            let mut command = bare();
            add_words(command.current_dir(&directory), line, &placeholders);
            let output = command.output().unwrap();
            let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
            let found = differences_of_output(&step, &output);
            assert!(found.is_empty(), "{line}: {found:#?}\n{}", told(&output));
            if let Some(reported) = report["id"].as_str() {
                reported.clone_into(&mut id);
            }
        }
    }
}

fn recover_keeps_its_json(release: Release) {
    replay(release, "recover");
}

fn replace_keeps_its_json(release: Release) {
    replay(release, "replace");
}

for_each_release!([commit_72829c65: SIXTH], recover_keeps_its_json, replace_keeps_its_json);
