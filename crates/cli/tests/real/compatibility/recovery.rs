//! The JSON of `recover` and `replace` on a cluster of three members, and that of kubeadm nodes.

use crate::compatibility::golden::{Release, for_each_release};
use crate::compatibility::sessions::{add_words, differences_of_output, differences_of_text};
use crate::harness::{bare, told};
use crate::recovery::scene::Scene;
use rekindle_testkit::etcd::Host;
use serde_json::Value;

/// Asserts that a report has the fields that `command` of 0.5.0 prints on kubeadm nodes. The tests
/// that have such nodes call it.
#[track_caller]
pub fn assert_kubeadm_report(command: &str, report: &Value) {
    let reports = Release::SEVENTH.list("kubeadm-reports.json");
    let recorded = reports.iter().find(|recorded| recorded["command"] == command).unwrap();
    assert_eq!(differences_of_text(recorded, &report.to_string()), [""; 0], "{report}");
}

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

for_each_release!([commit_05d75fd1: SEVENTH], recover_keeps_its_json, replace_keeps_its_json);
