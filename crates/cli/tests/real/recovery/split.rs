//! Copies of one cluster have the same IDs. Their answers show the split, and those of one cluster
//! never do.

use crate::harness::{Background, DEADLINE, done, endpoints, exits, rekindle};
use crate::recovery::harness::{pasted, while_busy};
use crate::recovery::scene::Scene;
use rekindle_testkit::etcd::{Cluster, Host, Hosts, Member, Members, Site, Sites, etcdutl};
use rekindle_testkit::proxy::{Fault, Proxy};
use rekindle_testkit::{HeldPort, Version, poll_again};
use serde_json::Value;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// The findings of `check`, whatever its exit code.
fn findings(endpoints: &str) -> Vec<Value> {
    let output = rekindle(["check", "-w=json", "--endpoints", endpoints]).output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    report["findings"].as_array().unwrap().clone()
}

/// The description of the split, which must be the only finding.
#[track_caller]
fn split(endpoints: &str) -> String {
    let found = findings(endpoints);
    assert!(found.len() == 1 && found[0]["name"] == "Split", "{found:#?}");
    assert_eq!(found[0]["severity"], "urgent");
    found[0]["what"].as_str().unwrap().to_owned()
}

#[test]
fn copies_of_one_restore_are_critical_and_the_advice_joins_them() {
    let scene = Scene::of(Hosts::start(Version::LATEST, Members(3), false), None);
    let (hosts, snapshot) = (&scene.hosts, scene.path("snapshot.db"));
    hosts.put("/old", "v");
    hosts.try_etcdctl_at(&hosts.host(0).client_url, &["get", "/old"]).unwrap();
    hosts.try_etcdctl_at(&hosts.host(0).client_url, &["snapshot", "save", &snapshot]).unwrap();
    hosts.iter().for_each(Host::lose);
    let original = format!("http://127.0.0.1:{}", HeldPort::new().number());
    for host in hosts.iter() {
        let restore = ["snapshot", "restore", &snapshot, "--data-dir"].map(str::to_owned);
        let member = [
            host.data_dir.display().to_string(),
            format!("--initial-cluster=default={original}"),
            format!("--initial-advertise-peer-urls={original}"),
        ];
        etcdutl(Version::LATEST, restore.into_iter().chain(member));
        host.begin_new();
    }
    hosts.wait_until_they_serve();
    for host in hosts.iter() {
        hosts.try_etcdctl_at(&host.client_url, &["put", &format!("/{}", host.name), "v"]).unwrap();
    }
    let what = split(&hosts.endpoints());
    assert!(hosts.iter().all(|host| what.contains(&host.client_url)), "{what}");
    exits(10, ["check", "--endpoints", &hosts.endpoints()]);

    let doctor = exits(10, ["doctor", "--config", &scene.path("m0.yaml"), "-w=json"]).stdout;
    let doctor: Value = serde_json::from_str(&doctor).unwrap();
    assert!(doctor["verdict"].as_str().unwrap().starts_with("Critical: the cluster is split"));
    let mut all = doctor["findings"].as_array().unwrap().iter();
    let remedy =
        all.find(|finding| finding["name"] == "Split").unwrap()["remedy"].as_str().unwrap();
    let [save, diff, recover] = Vec::from_iter(remedy.split('`').skip(1).step_by(2))[..] else {
        panic!("{remedy}")
    };
    let run = |line: &str| done(pasted(line, scene.path("").as_ref()));
    run(save);
    assert!(run(diff).contains("/m1"));
    let [ssh, remote] = scene.hosts_reached_by();
    run(&format!("{} --yes '{ssh}' '{remote}'", recover.replace("=MEMBER", "=m1")));
    scene.has(2);
    assert_eq!(hosts.etcdctl(&["get", "/m1", "--print-value-only"]), "v\n");
    assert_eq!(hosts.voters(), ["m0", "m1", "m2"]);
}

#[test]
fn copies_with_the_same_name_urls_and_revision_are_a_split() {
    for version in Version::OLDEST_AND_LATEST {
        let original = Sites::new(Members(1));
        let site = original.iter().next().unwrap();
        let copies = [(); 2].map(|()| {
            Cluster::with(version)
                .flag(format!("--initial-cluster={}", original.initial_cluster()))
                .flag(format!("--initial-advertise-peer-urls={}", site.peer_url()))
                .flag(format!("--advertise-client-urls={}", site.client_url()))
                .start()
        });
        let both = copies.each_ref().map(endpoints).join(",");
        let what = split(&both);
        assert!(what.contains("different processes"), "{what}");
        copies[0].etcdctl(["put", "k", "one"]);
        copies[1].etcdctl(["put", "k", "two"]);
        let what = split(&both);
        assert!(what.contains("different data at revision 2"), "{what}");
        while_busy(&endpoints(&copies[0]), || drop(split(&both)));
    }
}

/// Sets the peer URLs of each member.
fn move_peers(cluster: &Cluster, urls: &[String]) {
    let list = cluster.etcdctl_json(["member", "list"]);
    for (member, urls) in cluster.members().iter().zip(urls) {
        let mut listed = list["members"].as_array().unwrap().iter();
        let id = listed.find(|it| it["name"] == member.name()).unwrap()["ID"].as_u64().unwrap();
        cluster.etcdctl(["member", "update", &format!("{id:x}"), "--peer-urls", urls]);
        cluster.wait_until_they_serve();
    }
}

fn start_again(cluster: &Cluster) {
    cluster.members().iter().for_each(Member::start_unready);
    cluster.wait_until_they_serve();
}

#[test]
fn a_copy_of_three_members_is_a_split() {
    let (original, sites) = (Cluster::start(Version::LATEST, Members(3)), Sites::new(Members(3)));
    let [old, new] =
        [original.sites(), &sites].map(|sites| Vec::from_iter(sites.iter().map(Site::peer_url)));
    // On one host, the copies need their own peer URLs. Each gives up the other's while it runs alone.
    let both: Vec<_> = old.iter().zip(&new).map(|(old, new)| format!("{old},{new}")).collect();
    move_peers(&original, &both);
    original.members().iter().for_each(Member::kill);
    for (from, to) in original.members().iter().zip(sites.iter()) {
        done(Command::new("cp").arg("-a").args([from.data_dir(), to.data_dir()]));
    }
    start_again(&original);
    move_peers(&original, &old);
    original.members().iter().for_each(Member::kill);
    let copy = Cluster::with(Version::LATEST).on(sites).start();
    move_peers(&copy, &new);
    start_again(&original);

    let mixed = format!("{},{}", original.member(0).client_url(), copy.member(1).client_url());
    split(&mixed);
    split(&format!("{},{}", endpoints(&original), endpoints(&copy)));
    done(["check", "--endpoints", &endpoints(&copy)]);
}

/// Starts `etcd grpc-proxy` or `etcd gateway` for all members, and returns it with its address.
fn start_proxy(cluster: &Cluster, words: &[&str]) -> (Background, String) {
    let port = HeldPort::new();
    let address = format!("127.0.0.1:{}", port.number());
    let members = Vec::from_iter(cluster.members().iter().map(Member::client_address)).join(",");
    let mut command = Command::new(cluster.version().binary("etcd"));
    command.args(words).args(["--listen-addr", &address, "--endpoints", &members]);
    port.release();
    let proxy = Background(command.env_clear().stderr(Stdio::null()).spawn().unwrap());
    let deadline = Instant::now() + DEADLINE;
    while !rekindle(["check", "--endpoints", &address]).output().unwrap().status.success() {
        assert!(poll_again(deadline), "{words:?} does not serve");
    }
    (proxy, address)
}

#[test]
fn proxies_second_urls_writes_and_restarts_are_no_split() {
    for version in Version::OLDEST_AND_LATEST {
        let cluster = Cluster::start(version, Members(3));
        let first = cluster.member(0).client_url();
        let (_gateway, gateway) = start_proxy(&cluster, &["gateway", "start"]);
        let (_proxy, proxy) =
            start_proxy(&cluster, &["grpc-proxy", "start", "--advertise-client-url="]);
        let distant = Proxy::start(first, Fault::Latency(Duration::from_millis(10)));
        let second = cluster.member(2).client_url().replace("127.0.0.1", "localhost");
        let all = [endpoints(&cluster), gateway, proxy, distant.url(), second].join(",");
        let check = || {
            let found = findings(&all);
            assert!(found.iter().all(|finding| finding["name"] != "Split"), "{found:#?}");
        };
        done(["check", "--endpoints", &all]);
        while_busy(first, || {
            (0..3).for_each(|_| check());
            std::thread::scope(|threads| {
                let restart = threads.spawn(|| {
                    cluster.member(2).kill();
                    cluster.member(2).start();
                });
                while !restart.is_finished() {
                    check();
                }
            });
            check();
        });
    }
}
