//! Commands request independent objects together, and read a small object once.

use super::expiry::Scene;
use crate::agent::harness::Guarding;
use crate::agent::protection::wait_until;
use crate::harness::done;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

#[test]
fn a_command_reads_each_small_object_once() {
    let scene = Scene::start();
    scene.cluster.etcdctl(["put", "/app/first", "value"]);
    scene.init("--yes");
    let mut agent = Guarding::run(scene.configured(&["agent"]));
    let address = agent.address();
    for number in 0..3 {
        scene.cluster.etcdctl(["put", &format!("/app/{number}"), "value"]);
        done(scene.configured(&["agent", "backup-now", "--wait"]));
    }
    let deleted = scene.cluster.etcdctl_json(["del", "/app/1"]);
    wait_until(&address, |view| view["newest"]["revision"] == deleted["header"]["revision"]);
    drop(agent);

    let requests = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&requests);
    scene.server.proxy().reject(move |head| {
        seen.lock().unwrap().extend(head.lines().next().map(str::to_owned));
        None
    });
    for words in [
        &["archive", "list"][..],
        &["archive", "verify"],
        &["get", "@latest", "/app/first"],
        &["history", "/app/first"],
        &["undo", "--prefix", "/app/", "--dry-run"],
        &["restore", "--data-dir=restored", "--allow-live-peers", "--yes"],
        &["doctor"],
    ] {
        done(scene.configured(words));
        let mut reads = std::mem::take(&mut *requests.lock().unwrap());
        reads.retain(|line| line.starts_with("GET ") && line.contains("/timelines/"));
        // A writer's claim is asked for to find out whether it exists by now.
        reads.retain(|line| !line.contains('?') && !line.contains("/writers/"));
        assert!(!reads.is_empty(), "{words:?}");
        assert_eq!(reads.len(), BTreeSet::from_iter(&reads).len(), "{words:?}: {reads:#?}");
    }
}
