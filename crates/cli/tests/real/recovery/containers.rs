//! Members whose start commands cannot pass settings to etcd, as with an existing container.

use crate::harness::{Logged, done, exits, rekindle};
use crate::recovery::scene::Scene;
use rekindle_testkit::etcd::{Host, Hosts, Members};
use rekindle_testkit::{HeldPort, Version, poll_again};
use rustix::process::Signal;
use serde_json::Value;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

const ROOT: &str = "--user=root:right";
const DEADLINE: Duration = Duration::from_secs(90);

/// Makes `script` the start command of the first member.
fn start_with(scene: &Scene, script: &str) {
    let host = scene.hosts.host(0);
    scene.configure(host, &host.stop, "");
    let script = scene.script("start", script);
    let config = scene.path("m0.yaml");
    fs::write(&config, fs::read_to_string(&config).unwrap().replace(&host.start, &script)).unwrap();
}

/// A command that starts the first member with the settings of a new cluster, whatever it is given.
fn fixed_start(scene: &Scene, more: &str) -> String {
    let (members, start) = (scene.hosts.initial_cluster(), &scene.hosts.host(0).start);
    format!(
        "env -i PATH=\"$PATH\" {more} ETCD_INITIAL_CLUSTER={members} ETCD_INITIAL_CLUSTER_STATE=new {start}"
    )
}

/// Like [`fixed_start`], in a file that Rekindle does not read.
fn hidden_start(scene: &Scene, more: &str) -> String {
    fs::write(scene.path("container"), fixed_start(scene, more)).unwrap();
    format!("cat {} | sh", scene.path("container"))
}

fn with_lost_member() -> Scene {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    scene.hosts.take_down(0, Host::lose);
    scene
}

fn replace(scene: &Scene, more: &[&str]) -> Command {
    let mut command = rekindle(["replace", "--yes", "--config", &scene.path("m0.yaml")]);
    command.args(more);
    command
}

#[track_caller]
fn is_whole(scene: &Scene, keys: usize) {
    scene.has(keys);
    assert_eq!(scene.hosts.voters(), ["m0", "m1", "m2"]);
}

#[test]
fn a_corrupt_member_with_fixed_settings_is_replaced() {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    let host = scene.hosts.host(0);
    scene.hosts.take_down(0, Host::end);
    let database = fs::File::options().write(true).open(host.data_dir.join("member/snap/db"));
    database.unwrap().set_len(5000).unwrap();
    start_with(&scene, &fixed_start(&scene, ""));
    let plan: Value =
        serde_json::from_str(&done(replace(&scene, &["--dry-run", "-w=json"]))).unwrap();
    assert!(!plan["plan"]["warnings"].as_array().unwrap().is_empty(), "{plan}");
    done(replace(&scene, &[]));
    is_whole(&scene, 5);
}

#[test]
fn recover_replaces_a_member_whose_settings_it_cannot_see() {
    let scene = with_lost_member();
    start_with(&scene, &hidden_start(&scene, ""));
    done(scene.recover(&["--all-members"]));
    is_whole(&scene, 5);
}

/// The command seems to pass the settings on, so only the first attempt shows that etcd ignores them.
#[test]
fn the_second_attempt_does_not_rely_on_settings_that_etcd_has_ignored() {
    let scene = with_lost_member();
    start_with(&scene, &format!(": $ETCD_INITIAL_CLUSTER_STATE\n{}", hidden_start(&scene, "")));
    exits(1, replace(&scene, &[]));
    done(replace(&scene, &[]));
    is_whole(&scene, 5);
}

/// A visible flag is refused before any change. With a hidden one, etcd is stopped and fenced again.
#[test]
fn force_new_cluster_leaves_no_second_cluster() {
    const FORCED: &str = "ETCD_FORCE_NEW_CLUSTER=true";
    let scene = with_lost_member();
    let (host, old) = (scene.hosts.host(0), scene.hosts.member_id(0));
    start_with(&scene, &fixed_start(&scene, FORCED));
    exits(4, replace(&scene, &[]));
    assert_eq!(scene.hosts.member_id(0), old);
    start_with(&scene, &hidden_start(&scene, FORCED));
    exits(1, replace(&scene, &[]));
    assert!(host.data_dir.is_file() && !host.runs());
    start_with(&scene, &hidden_start(&scene, ""));
    done(replace(&scene, &[]));
    is_whole(&scene, 5);
}

/// The response to a request for `/readyz`, if the port is open. It is empty if the handler has panicked.
fn probe(port: u16) -> Option<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    stream.set_read_timeout(Some(Duration::from_millis(500))).ok()?;
    stream.write_all(b"GET /readyz?exclude=linearizable_read HTTP/1.0\r\n\r\n").ok()?;
    let mut response = String::new();
    let _ = stream.read_to_string(&mut response);
    Some(response)
}

#[track_caller]
fn wait_until(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + DEADLINE;
    while !condition() {
        assert!(poll_again(deadline), "the condition was not met in time");
    }
}

/// The learner first listens at a wrong port, so that no entry reaches it. It is probed and killed in
/// that state, and another member becomes the leader. It is probed until it has joined.
fn joins_with_fixed_settings(version: Version) {
    let scene = Scene::of(Hosts::start(version, Members(3), false), None);
    scene.fill(0, 5);
    let (hosts, host) = (&scene.hosts, scene.hosts.host(0));
    let others = [1, 2].map(|number| hosts.member_id(number));
    hosts.move_leader(1);
    hosts.enable_users();
    host.lose();
    let (metrics, wrong) = (HeldPort::new().number(), HeldPort::new().number());
    let listener = |url: &str| format!("--listen-peer-urls {url} ");
    let (right, wrong) = (listener(&host.peer_url), listener(&format!("http://127.0.0.1:{wrong}")));
    host.edit_start(&right, &format!("{wrong}--listen-metrics-urls http://127.0.0.1:{metrics} "));
    start_with(&scene, &fixed_start(&scene, ""));

    let mut first = Logged::start(replace(&scene, &[ROOT]));
    first.wait_for("start etcd");
    wait_until(|| probe(metrics).is_some());
    assert!(probe(metrics).is_some() && host.runs());
    host.signal(Signal::KILL);
    first.kill();
    host.end();

    let leader = &hosts.host(1).client_url;
    hosts.try_etcdctl_at(leader, &[ROOT, "move-leader", &others[1]]).unwrap();
    host.edit_start(&wrong, &right);
    std::thread::scope(|threads| {
        let second = threads.spawn(|| done(replace(&scene, &[ROOT])));
        wait_until(|| {
            probe(metrics);
            second.is_finished()
        });
    });
    hosts.try_etcdctl_at(&host.client_url, &["get", "/0"]).unwrap_err();
    hosts.try_etcdctl_at(&host.client_url, &[ROOT, "auth", "disable"]).unwrap();
    is_whole(&scene, 5);
    hosts.take_down(0, Host::end);
    host.begin_as(&hosts.initial_cluster(), "new");
    is_whole(&scene, 5);
}

#[test]
fn etcd_3_4_joins_with_fixed_settings() {
    joins_with_fixed_settings(Version::V3_4);
}

#[test]
fn etcd_3_5_joins_with_fixed_settings() {
    joins_with_fixed_settings(Version::V3_5);
}

#[test]
fn etcd_3_6_joins_with_fixed_settings() {
    joins_with_fixed_settings(Version::V3_6);
}

#[test]
fn etcd_3_7_joins_with_fixed_settings() {
    joins_with_fixed_settings(Version::V3_7);
}

/// A restarted member has only the entries after its last raft snapshot, so the leader must send a snapshot.
#[test]
fn a_member_with_fixed_settings_joins_from_a_snapshot() {
    for version in Version::OLDEST_AND_LATEST {
        let hosts = Hosts::with(version, Members(3)).flag("--snapshot-count=5").start();
        let scene = Scene::of(hosts, None);
        scene.fill(0, 20);
        for number in [1, 2] {
            scene.hosts.take_down(number, Host::end_cleanly);
            scene.hosts.host(number).begin();
            scene.hosts.wait_until_they_serve();
        }
        scene.hosts.take_down(0, Host::lose);
        start_with(&scene, &fixed_start(&scene, ""));
        done(replace(&scene, &[]));
        is_whole(&scene, 20);
        let log = Path::new(&scene.hosts.host(0).start).with_file_name("log");
        let log = fs::read_to_string(log).unwrap();
        assert!(log.contains("received and saved database snapshot"), "{version:?}");
    }
}
