//! Tests that a member which does not answer is not taken for one that is down.

use crate::harness::{done, exits, failed, protocol, rekindle};
use crate::recovery::harness::member;
use crate::recovery::preconditions::suggested;
use crate::recovery::scene::Scene;
use rekindle_testkit::content::program;
use rekindle_testkit::etcd::{Host, Hosts, Members};
use rekindle_testkit::{Version, poll_again};
use rustix::process::Signal;
use serde_json::Value;
use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

const DEADLINE: Duration = Duration::from_secs(90);

fn on_host(hosts: &Hosts, number: usize, words: &[&str]) -> Command {
    let mut command = rekindle(words);
    command.args(member(hosts, hosts.host(number)));
    command
}

/// The proof that a host reports about its running member.
fn proof(scene: &Scene, number: usize) -> Value {
    let config = scene.path(&format!("m{number}.yaml"));
    let report = done(["--config", &config, "on-host", "look", &protocol(), "--id=test"]);
    let report: Value = serde_json::from_str(&report).unwrap();
    assert_eq!(report["isRunning"], true, "{report}");
    report["proof"].clone()
}

/// Waits until etcd has started far enough, or has noticed the loss of its leader.
#[track_caller]
fn wait_for_proof(scene: &Scene, number: usize, want: &str) {
    let deadline = Instant::now() + DEADLINE;
    while !scene.hosts.host(number).runs() || proof(scene, number) != want {
        assert!(poll_again(deadline), "m{number} is not {want}");
    }
}

#[test]
fn the_quorum_is_lost_only_if_that_is_proven() {
    let hosts = Hosts::start(Version::LATEST, Members(3), false);
    let others = [hosts.host(1), hosts.host(2)];
    others.iter().for_each(|host| host.signal(Signal::STOP));
    hosts.wait_until_leaderless(0);
    let check = || exits(11, ["check", "--endpoints", &hosts.endpoints()]).all();
    let doctor = || exits(10, on_host(&hosts, 0, &["doctor"])).stdout;

    let diagnosis = doctor();
    for text in [&check(), &diagnosis] {
        assert!(text.contains("is unknown, because m1, m2 do not answer"), "{text}");
        for wrong in ["quorum is lost", "--allow-healthy-cluster", "--exclude-member"] {
            assert!(!text.contains(wrong), "{text}");
        }
    }
    suggested(&diagnosis, "recover --all-members");

    others[0].signal(Signal::KILL);
    others[0].wait_for_exit();
    for text in [check(), doctor()] {
        assert!(text.contains("the quorum is lost"), "{text}");
    }
    others[1].signal(Signal::CONT);
}

#[test]
fn a_member_that_restarts_without_a_quorum_is_told_from_a_stalled_one() {
    let scene = Scene::of(Hosts::start(Version::LATEST, Members(2), false), None);
    let host = scene.hosts.host(0);
    assert_eq!(proof(&scene, 0), Value::Null);
    scene.hosts.iter().for_each(|host| host.signal(Signal::STOP));
    assert_eq!(proof(&scene, 0), Value::Null);
    scene.hosts.iter().for_each(|host| host.signal(Signal::CONT));
    scene.hosts.iter().for_each(Host::end);
    host.begin();
    wait_for_proof(&scene, 0, "starting");
}

/// A login needs a quorum, so the member tells neither its status nor the member list.
#[test]
fn a_member_reports_no_leader_without_a_login() {
    let scene = Scene::of(Hosts::start(Version::LATEST, Members(2), false), None);
    scene.hosts.enable_users();
    let host = scene.hosts.host(0);
    scene.configure(host, &host.stop, "  user: root\n  password: right\n");
    scene.hosts.host(1).lose();
    wait_for_proof(&scene, 0, "noLeader");
}

#[test]
fn a_stalled_member_is_replaced_only_if_its_data_is_lost() {
    let scene = Scene::new(3);
    let (hosts, host) = (&scene.hosts, scene.hosts.host(2));
    scene.fill(0, 5);
    let id = hosts.member_id(2);
    hosts.take_down(2, |host| host.signal(Signal::STOP));
    let replace = || on_host(hosts, 2, &["replace", "--yes"]);

    let refusal = failed(4, replace().arg("--accept-loss"));
    assert!(refusal.contains("m2 may be healthy"), "{refusal}");
    assert!(host.runs() && hosts.member_id(2) == id);

    fs::remove_dir_all(&host.data_dir).unwrap();
    done(replace());
    scene.has(5);
}

#[test]
fn a_denied_read_does_not_show_that_the_cluster_has_a_members_writes() {
    let hosts = Hosts::start(Version::V3_4, Members(3), false);
    hosts.put("/a", "1");
    hosts.etcdctl(&["user", "add", "guest:right"]);
    hosts.enable_users();
    hosts.host(2).end();
    let deadline = Instant::now() + DEADLINE;
    while hosts.try_etcdctl(&["--user=root:right", "get", "/a"]).is_err() {
        assert!(poll_again(deadline), "no leader was elected");
    }
    let plan = |user| on_host(&hosts, 2, &["replace", "--dry-run", user]);

    let refusal = failed(4, plan("--user=guest:right"));
    assert!(refusal.contains("cannot compare the data of m2"), "{refusal}");
    done(plan("--user=root:right"));
}

/// Makes connections to `url` time out, as those to a host that is switched off or cut off do. The kernel
/// drops them while the listener's queue is full.
fn black_hole(url: &str) -> impl Sized + use<> {
    let address: SocketAddr = url.trim_start_matches("http://").parse().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap();
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(address).unwrap();
    let listener = runtime.block_on(async { socket.listen(0)?.into_std() }).unwrap();
    (listener, TcpStream::connect(address).unwrap())
}

#[test]
fn a_disk_at_a_new_address_may_be_a_clone_while_the_old_address_is_silent() {
    let scene = Scene::new(1);
    scene.fill(0, 5);
    let host = scene.hosts.host(0);
    host.end();
    let new_url = host.peer_url.replace("127.0.0.1", "127.0.0.2");
    let moved = |path: &Path| fs::read_to_string(path).unwrap().replace(&host.peer_url, &new_url);
    let run = Path::new(&host.start).with_file_name("run");
    program(&run, &moved(&run));
    let config = scene.path("m0.yaml");
    fs::write(&config, moved(config.as_ref())).unwrap();
    let _old_host = black_hole(&host.peer_url);

    let refusal = failed(4, scene.recover(&["--from=m0"]));
    assert!(refusal.contains("--exclude-member m0") && !host.runs(), "{refusal}");
    done(scene.recover(&["--from=m0", "--exclude-member=m0"]));
    scene.has(5);
}
