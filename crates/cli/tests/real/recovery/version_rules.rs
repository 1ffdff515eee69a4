//! A data directory is judged by the rules of the etcd version that runs on it.

use crate::harness::{done, rekindle};
use crate::recovery::harness::member;
use crate::recovery::scene::Scene;
use crate::restore::command::restore_alone;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Host, Hosts, Members, Sites};
use serde_json::Value;
use std::fs;
use std::process::Command;

const FIRST_SEGMENT: &str = "member/wal/0000000000000000-0000000000000000.wal";

/// Whether `doctor` reports one of these findings on the first host.
fn reports(hosts: &Hosts, names: &[&str]) -> bool {
    let mut doctor = rekindle(["doctor", "-w=json"]);
    let output = doctor.args(member(hosts, hosts.host(0))).output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let findings = report["findings"].as_array().unwrap();
    findings.iter().any(|finding| names.iter().any(|name| finding["name"] == *name))
}

fn cluster_id(hosts: &Hosts) -> u64 {
    hosts.etcdctl_json(&["get", "/0"])["header"]["cluster_id"].as_u64().unwrap()
}

#[test]
fn a_member_without_snap_files_is_started_since_3_7() {
    let hosts = Hosts::with(Version::V3_7, Members(1)).flag("--snapshot-count=2");
    let scene = Scene::of(hosts.flag("--max-request-bytes=9000000").start(), None);
    let host = scene.hosts.host(0);
    // Requests that etcd rejects fill the first WAL file of 64 MB, but not the database.
    fs::write(scene.path("value"), "v".repeat(2_000_000)).unwrap();
    for _ in 0..34 {
        let mut put = Command::new(Version::V3_7.binary("etcdctl"));
        put.args(["--endpoints", &host.client_url, "--command-timeout=60s"]);
        put.args(["put", "--lease=1", "large"]);
        put.stdin(fs::File::open(scene.path("value")).unwrap()).output().unwrap();
    }
    scene.hosts.wait_for_storage_version(0);
    scene.fill(0, 10);
    let before = cluster_id(&scene.hosts);
    host.end_cleanly();
    fs::remove_file(host.data_dir.join(FIRST_SEGMENT)).unwrap();
    for entry in fs::read_dir(host.data_dir.join("member/snap")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "snap") {
            fs::remove_file(path).unwrap();
        }
    }
    assert!(!reports(&scene.hosts, &["Damaged", "RaftSnapshot"]));
    done(scene.recover(&[]));
    scene.has(10);
    assert_eq!(cluster_id(&scene.hosts), before);
}

/// A stopped cluster with five keys, of which the first member's WAL lacks the last two.
fn with_database_ahead(version: Version, members: usize) -> Scene {
    let scene = Scene::of(Hosts::with(version, Members(members)).start(), None);
    let host = scene.hosts.host(0);
    let segment = host.data_dir.join(FIRST_SEGMENT);
    scene.hosts.wait_for_storage_version(0);
    scene.fill(0, 3);
    host.end_cleanly();
    fs::copy(&segment, scene.path("earlier.wal")).unwrap();
    host.begin();
    scene.hosts.wait_until_they_serve();
    scene.fill(3, 5);
    // A member that answers a linearizable read has applied the writes.
    scene.hosts.wait_until_they_serve();
    host.end_cleanly();
    scene.hosts.iter().for_each(Host::end);
    fs::copy(scene.path("earlier.wal"), &segment).unwrap();
    scene
}

#[test]
fn a_follower_ahead_of_its_wal_is_started_since_3_6() {
    let scene = with_database_ahead(Version::V3_6, 3);
    let data_dir = &scene.hosts.host(0).data_dir;
    let data = data_dir.display().to_string();
    assert!(!reports(&scene.hosts, &["Damaged"]));
    assert!(!done(rekindle(["status", &data])).contains("truncated"));
    done(restore_alone(data_dir, &Sites::new(Members(1)), &["--dry-run"]));
    done(rekindle(["salvage", &data, "--output", &scene.path("salvaged.db")]));
    let id = rekindle_ops::source::read_wal(&data_dir.join("member/wal")).unwrap().state.metadata;
    done(scene.recover(&[]));
    scene.has(5);
    assert_eq!(u64::from_str_radix(&scene.hosts.member_id(0), 16).unwrap(), id.unwrap().member.0);
}

#[test]
fn a_single_member_ahead_of_its_wal_is_corrupt() {
    let scene = with_database_ahead(Version::LATEST, 1);
    assert!(reports(&scene.hosts, &["Damaged"]));
}

#[test]
fn doctor_warns_of_v2_data_until_3_6_can_start() {
    let hosts = Hosts::with(Version::V3_5, Members(1)).start();
    let host = hosts.host(0);
    let warns = || reports(&hosts, &["V2BlocksUpgrade"]);
    let restart = |env: &[(&str, &str)]| {
        host.end_cleanly();
        host.begin_with(env);
        hosts.wait_until_they_serve();
        hosts.put("written", "after the start");
    };
    let etcdctl_v2 = |words: [&str; 3]| {
        let mut etcdctl = Command::new(Version::V3_5.binary("etcdctl"));
        etcdctl.env("ETCDCTL_API", "2").args(["--timeout=60s", "--total-timeout=60s"]);
        done(etcdctl.args(["--endpoints", &host.client_url]).args(words));
    };
    assert!(!warns());

    restart(&[("ETCD_ENABLE_V2", "true")]);
    etcdctl_v2(["set", "/old/key", "1"]);
    assert!(warns(), "the key is in the WAL of a running member");
    restart(&[("ETCD_SNAPSHOT_COUNT", "1")]);
    host.end_cleanly();
    assert!(warns(), "the key is in the raft snapshot of a stopped member");

    restart(&[("ETCD_ENABLE_V2", "true")]);
    etcdctl_v2(["rm", "-r", "/old"]);
    assert!(warns(), "no raft snapshot has the deletion");
    restart(&[("ETCD_SNAPSHOT_COUNT", "1")]);
    host.end_cleanly();
    assert!(!warns());

    let binary = |version: Version| version.binary("etcd").display().to_string();
    host.edit_start(&binary(Version::V3_5), &binary(Version::V3_6));
    restart(&[]);
}
