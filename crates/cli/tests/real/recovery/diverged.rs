//! Members that answer, but have different data or belong to different clusters.

use crate::agent::harness::Guarding;
use crate::harness::{exits, rekindle};
use crate::recovery::harness::while_busy;
use crate::recovery::scene::Scene;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Host, Hosts, Members};
use serde_json::Value;
use std::fs;

/// Makes m2 skip the write of `/lost`: its database says that the entry was applied.
fn skip_a_write(hosts: &Hosts) {
    hosts.put("/before", "v");
    hosts.move_leader(0);
    hosts.take_down(2, Host::end);
    hosts.put("/lost", "v");
    let first = format!("--endpoints={}", hosts.host(0).client_url);
    let report = rekindle(["check", "-w=json", &first]).output().unwrap().stdout;
    let report: Value = serde_json::from_slice(&report).unwrap();
    let index = report["members"][0]["appliedIndex"].as_u64().unwrap().to_be_bytes();
    let (database, key) = (hosts.host(2).data_dir.join("member/snap/db"), b"consistent_index");
    let mut bytes = fs::read(&database).unwrap();
    let ends = bytes.windows(key.len()).enumerate().filter(|(_, it)| it == key);
    for end in ends.map(|(at, _)| at + key.len()).collect::<Vec<_>>() {
        bytes[end..end + index.len()].copy_from_slice(&index);
    }
    fs::write(&database, bytes).unwrap();
    hosts.put("/after", "v");
    hosts.host(2).begin();
    hosts.wait_until_they_serve();
}

/// Moves the leadership between m1 and m2 until raft's term is 6, whatever the first election took.
fn raise_term(hosts: &Hosts) {
    let both = format!("{},{}", hosts.host(1).client_url, hosts.host(2).client_url);
    let all = format!("{both},{}", hosts.host(0).client_url);
    loop {
        let json = hosts.try_etcdctl_at(&both, &["endpoint", "status", "-w=json"]).unwrap();
        let statuses: Value = serde_json::from_str(&json).unwrap();
        let status = |at: usize| &statuses[at]["Status"];
        if (0..2).any(|at| status(at)["raftTerm"].as_u64().unwrap() >= 6) {
            return;
        }
        let leads = |at| status(at)["header"]["member_id"] == status(at)["leader"];
        let next =
            format!("{:x}", status(usize::from(leads(0)))["header"]["member_id"].as_u64().unwrap());
        let endpoints = if hosts.host(0).runs() { &all } else { &both };
        hosts.try_etcdctl_at(endpoints, &["move-leader", &next]).unwrap();
        hosts.wait_until_serving(&["m1", "m2"]);
    }
}

/// The finding of this kind, from `doctor` with a host's configuration and that host's endpoint.
#[track_caller]
fn critical(scene: &Scene, host: usize, kind: &str) -> String {
    let host = scene.hosts.host(host);
    let config = scene.path(&format!("{}.yaml", host.name));
    let mut doctor = rekindle(["doctor", "--config", &config, "--endpoints", &host.client_url]);
    doctor.env("PATH", "/nonexistent");
    let text = exits(10, doctor).all();
    assert!(text.starts_with("Critical") && text.contains(kind), "{text}");
    text
}

#[test]
fn a_skipped_write_is_critical_and_fails_a_backup() {
    for version in [Version::V3_4, Version::LATEST] {
        let scene = Scene::of(Hosts::start(version, Members(3), false), None);
        let endpoint = format!("--endpoints={}", scene.hosts.host(2).client_url);
        let finds_divergence = || {
            let report = rekindle(["check", "-w=json", &endpoint]).output().unwrap().stdout;
            String::from_utf8(report).unwrap().contains("Diverged")
        };
        while_busy(&scene.hosts.host(0).client_url, || {
            assert!(!(0..10).any(|_| finds_divergence()));
        });
        skip_a_write(&scene.hosts);
        let text = exits(10, rekindle(["check", &endpoint])).all();
        assert!(text.contains("m0, m1 have revision") && text.contains("; m2 has"), "{text}");
        let text = exits(3, rekindle(["save", &scene.path("archive"), &endpoint])).all();
        assert!(text.contains("the members have diverged"), "{text}");
        // The archive has m2's data, which does not make m2 right.
        let text = critical(&scene, 2, "Diverged");
        assert!(text.contains("do not replace any member yet"), "{text}");
        while_busy(&scene.hosts.host(0).client_url, || {
            assert!((0..10).any(|_| finds_divergence()));
        });
    }
}

#[test]
fn the_archive_confirms_the_member_that_an_emptied_majority_contradicts() {
    let scene = Scene::of(Hosts::start(Version::LATEST, Members(3), false), None);
    let hosts = &scene.hosts;
    raise_term(hosts);
    scene.fill(0, 5);
    scene.save();
    hosts.host(0).end();
    hosts.iter().skip(1).for_each(Host::lose);
    let all = Vec::from_iter(hosts.iter().map(Host::initial)).join(",");
    hosts.iter().skip(1).for_each(|host| host.begin_as(&all, "new"));
    hosts.wait_until_serving(&["m1", "m2"]);
    // In the same term, the leader takes m0's old log for the start of its own, longer one.
    raise_term(hosts);
    scene.fill(10, 30);
    hosts.host(0).begin();
    hosts.wait_until_they_serve();
    let text = critical(&scene, 1, "Diverged");
    assert!(
        text.contains("m0 has backed-up keys that are missing on m1, m2")
            && text.contains("--from=m0"),
        "{text}"
    );
}

#[test]
fn a_removed_member_that_founds_a_cluster_is_critical_on_both_sides() {
    let scene = Scene::of(Hosts::start(Version::LATEST, Members(3), false), None);
    let (hosts, first) = (&scene.hosts, scene.hosts.host(0));
    scene.save();
    hosts.move_leader(1);
    let id = hosts.member_id(0);
    hosts.take_down(0, Host::end);
    hosts.etcdctl(&["member", "remove", &id]);
    let aside = first.data_dir.with_extension("old");
    fs::rename(&first.data_dir, &aside).unwrap();
    first.begin_new();
    hosts.wait_until_they_serve();
    assert!(critical(&scene, 1, "Split").contains(&first.peer_url));
    // Either source is enough.
    let (archive, away) = (scene.path("archive"), scene.path("away"));
    fs::rename(&archive, &away).unwrap();
    critical(&scene, 1, "Split");
    critical(&scene, 0, "Split");
    fs::rename(&away, &archive).unwrap();
    fs::remove_dir_all(aside).unwrap();
    assert!(critical(&scene, 0, "Split").contains(&hosts.host(1).client_url));
}

#[test]
fn the_agent_alerts_about_a_base_backup_of_diverged_members() {
    let scene = Scene::of(Hosts::start(Version::LATEST, Members(3), false), None);
    skip_a_write(&scene.hosts);
    let host = scene.hosts.host(2);
    scene.configure(host, &host.stop, "  check: {enabled: false}\nlisten: 'off'\n");
    let mut agent = Guarding::start(scene.path("m2.yaml").as_ref());
    agent.wait_for_all(&[
        "it may have wrong data",
        "prod: Members have different data (MembersDiffer /",
    ]);
    agent.stop();
}
