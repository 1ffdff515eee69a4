//! A member with intact data whose etcd exits with an unknown line is removed only by the user's `replace`.

use crate::harness::{done, exits, rekindle};
use crate::recovery::scene::Scene;
use rekindle_testkit::Version;
use rekindle_testkit::content::program;
use rekindle_testkit::etcd::{Host, Hosts, Members};
use serde_json::Value;
use std::fs;
use std::path::Path;

#[test]
fn only_replace_removes_a_member_that_exits_for_an_unknown_reason() {
    let scene = Scene::of(Hosts::start(Version::V3_6, Members(3), false), None);
    let (hosts, host) = (&scene.hosts, scene.hosts.host(2));
    scene.fill(0, 3);
    let id = hosts.member_id(2);
    hosts.take_down(2, Host::end);
    // etcd opens its data, and then exits.
    let script = Path::new(&host.start).with_file_name("run");
    let correct = fs::read_to_string(&script).unwrap();
    let mistake = "--auth-token=jwt,pub-key=/missing,priv-key=/missing,sign-method=RS256 --name";
    program(&script, &correct.replace("--name", mistake));

    let error = exits(1, scene.recover(&["--all-members", "-w=json"])).stderr;
    let failure: Value = error.lines().find_map(|line| serde_json::from_str(line).ok()).unwrap();
    let suggestions = failure["suggestions"].as_array().unwrap();
    let position =
        |word: &str| suggestions.iter().position(|it| it["argv"].to_string().contains(word));
    assert_eq!((position("\"recover\""), position("replace")), (Some(0), Some(1)), "{error}");
    assert!(failure["message"].as_str().unwrap().contains("invalid auth options"), "{error}");

    // The agent executes the step that `check` recommends.
    let config = format!("--config={}", scene.path("m2.yaml"));
    let state = format!("--state={}", scene.path("state.json"));
    let check = exits(10, rekindle(["check", &config, &state, "--failure-threshold=1", "-w=json"]));
    let report: Value = serde_json::from_str(&check.stdout).unwrap();
    assert_eq!(report["next"]["step"], "restart", "{report}");

    program(&script, &correct);
    done(scene.recover(&["--all-members"]));
    assert_eq!(hosts.member_id(2), id);

    hosts.take_down(2, Host::end);
    program(&script, &correct.replace("--name", mistake));
    exits(1, scene.recover(&["--all-members"]));
    program(&script, &correct);
    done(rekindle(["replace", "--yes", &config]));
    scene.has(3);
    assert_ne!(hosts.member_id(2), id);
}
