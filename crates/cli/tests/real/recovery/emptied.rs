//! `check --state` with one endpoint, whose member loses its data or is changed on purpose.

use crate::harness::{done, rekindle, told};
use crate::recovery::harness::{member, pasted};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Host, Hosts, Members, etcdutl};
use serde_json::Value;
use tempfile::TempDir;

/// Checks the first member. Returns the exit code and the critical findings.
fn check(hosts: &Hosts, state: &TempDir) -> (i32, Vec<Value>) {
    let mut command = rekindle(["check", "-w=json", "--endpoints", &hosts.host(0).client_url]);
    let output = command.arg("--state").arg(state.path().join("state.json")).output().unwrap();
    let report: Value =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", told(&output)));
    let findings = report["findings"].as_array().unwrap().iter();
    let critical = findings.filter(|finding| finding["severity"] == "urgent");
    (output.status.code().unwrap(), critical.cloned().collect())
}

fn cluster_id(host: &Host) -> Value {
    let output = rekindle(["check", "-w=json", "--endpoints", &host.client_url]).output().unwrap();
    serde_json::from_slice::<Value>(&output.stdout).unwrap()["cluster"].clone()
}

/// Starts an emptied founder with its old IDs. The others would take it back if they reached its peer URL.
fn start_cut_off(founder: &Host, version: Version) -> Cluster {
    let setup = Cluster::with(version).also_listen(&founder.client_url);
    let setup = setup.flag(format!("--name={}", founder.name));
    let setup = setup.flag(format!("--initial-advertise-peer-urls={}", founder.peer_url));
    let setup = setup.flag("--initial-cluster-token=etcd-cluster");
    setup.flag(format!("--initial-cluster={}", founder.initial())).start()
}

#[test]
fn a_member_with_its_own_cluster_is_reported_until_it_is_replaced() {
    // The member that founded a cluster gets the same cluster ID again.
    for has_same_id in [false, true] {
        let setup = Hosts::with(Version::LATEST, Members(3));
        let hosts = if has_same_id { setup.through_learners() } else { setup }.start();
        let (state, first) = (tempfile::tempdir().unwrap(), hosts.host(0));
        hosts.put("/a", "precious");
        assert_eq!(check(&hosts, &state), (0, vec![]));
        first.lose();

        let cut_off = has_same_id.then(|| start_cut_off(first, Version::LATEST));
        if cut_off.is_none() {
            first.begin_new();
        }
        hosts.wait_until_they_serve();
        assert_eq!(cluster_id(first) == cluster_id(hosts.host(1)), has_same_id);
        // The new cluster's revision is no evidence once clients have written enough.
        for _ in 0..3 {
            let put = format!("etcdctl --endpoints={} put /b 1", first.client_url);
            done(pasted(&put, state.path()));
        }
        let [_, (code, findings)] = [check(&hosts, &state), check(&hosts, &state)];
        assert_eq!((code, &findings[0]["name"]), (10, &Value::from("Split")), "{findings:?}");

        drop(cut_off);
        first.end();
        let line = findings[0]["remedy"].as_str().unwrap().split('`').nth(1).unwrap();
        let own = member(&hosts, first)[1..].join(" ");
        done(pasted(&format!("{line} {own} --yes"), state.path()));
        hosts.wait_until_they_serve();
        assert_eq!(check(&hosts, &state), (0, vec![]));
    }
}

/// A member without a quorum accepts no login, so it cannot tell that it has a higher revision.
#[test]
fn an_emptied_founder_does_not_hide_a_member_that_requires_a_login() {
    let hosts = Hosts::with(Version::V3_4, Members(2)).through_learners().start();
    hosts.enable_users();
    let first = hosts.host(0);
    first.lose();
    let _founder = start_cut_off(first, Version::V3_4);

    let mut check = rekindle(["check", "--user=root:right", "--endpoints", &hosts.endpoints()]);
    let report = told(&check.output().unwrap());
    assert!(report.contains("of 2 voting members"), "{report}");
    assert!(!report.contains("no member of the cluster has this address"), "{report}");
}

#[test]
fn a_removed_member_is_no_split() {
    let hosts = Hosts::start(Version::LATEST, Members(3), false);
    let state = tempfile::tempdir().unwrap();
    assert_eq!(check(&hosts, &state), (0, vec![]));
    hosts.take_down(2, Host::end);
    hosts.etcdctl(&["member", "remove", &hosts.member_id(2)]);
    assert_eq!(check(&hosts, &state), (0, vec![]));
}

#[test]
fn an_emptied_single_member_is_reported_until_it_is_restored() {
    let hosts = Hosts::start(Version::LATEST, Members(1), false);
    let (state, host) = (tempfile::tempdir().unwrap(), hosts.host(0));
    let snapshot = state.path().join("older.db").display().to_string();
    (0..5).for_each(|_| hosts.put("/a", "saved"));
    hosts.etcdctl(&["snapshot", "save", &snapshot]);
    hosts.put("/a", "later");
    assert_eq!(check(&hosts, &state), (0, vec![]));
    host.lose();
    host.begin_new();
    hosts.wait_until_they_serve();
    let [_, (code, findings)] = [check(&hosts, &state), check(&hosts, &state)];
    assert_eq!((code, &findings[0]["name"]), (10, &Value::from("WentBack")), "{findings:?}");

    host.lose();
    let (data_dir, initial) = (host.data_dir.display().to_string(), host.initial());
    let words = ["snapshot", "restore", &snapshot, "--data-dir", &data_dir, "--name", &host.name];
    let cluster = ["--initial-advertise-peer-urls", &host.peer_url, "--initial-cluster", &initial];
    etcdutl(Version::LATEST, words.into_iter().chain(cluster));
    host.begin();
    hosts.wait_until_they_serve();
    assert_eq!(check(&hosts, &state), (0, vec![]));
}

/// A rollback returns from the bumped revision on purpose, and its marker in the archive says so.
#[test]
fn the_rollback_of_a_recovery_is_no_loss() {
    let scene = crate::recovery::scene::Scene::new(1).with_later_writes();
    let (config, state) = (scene.path("m0.yaml"), scene.path("check.json"));
    let check = || {
        let words =
            ["check", "-w=json", "--config", &config, "--state", &state, "--failure-threshold=1"];
        let output = rekindle(words).output().unwrap();
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(report["findings"], serde_json::json!([]));
        // No agent runs, so nothing shows that the newest writes are backed up.
        let mut open = report["assessment"].as_object().unwrap().clone();
        open.retain(|_, it| it["answer"] != "passed");
        assert_eq!(Vec::from_iter(open.keys()), ["backedUp"], "{report:#}");
        assert_eq!(output.status.code(), Some(5));
    };
    done(scene.go_back("r1"));
    check();
    let rollback = ["--resume=r1", "--rollback", "--allow-healthy-cluster", "--config", &config];
    done(scene.recover(&rollback));
    check();
    scene.has(7);
}
