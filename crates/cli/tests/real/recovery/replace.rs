//! Tests of `rekindle replace` against real clusters.

use crate::harness::{DEADLINE, done, exits, rekindle, told};
use crate::recovery::harness::{interrupted_after, killed_after, member};
use rekindle_testkit::etcd::{Host, Hosts, Members};
use rekindle_testkit::{Version, poll_again};
use std::process::{Command, Output};
use std::time::Instant;

fn replace(hosts: &Hosts, host: &Host, more: &[&str]) -> Command {
    let mut command = rekindle(["replace", "--yes"]);
    command.args(member(hosts, host)).args(more);
    command
}

fn run(hosts: &Hosts, host: &Host, more: &[&str]) -> Output {
    replace(hosts, host, more).output().unwrap()
}

/// Asserts that all members are healthy voters with identical data and `keys` keys.
#[track_caller]
fn check_whole(hosts: &Hosts, keys: usize) {
    hosts.wait_until_they_serve();
    assert_eq!(hosts.voters(), hosts.iter().map(|host| host.name.clone()).collect::<Vec<_>>());
    for host in hosts.iter() {
        let hash =
            rekindle(["check", "--force-hash-scan", "-w=json", "--endpoints", &host.client_url])
                .output()
                .unwrap();
        assert!(hash.status.success(), "{}", told(&hash));
    }
    let found = hosts.etcdctl_json(&["get", "--prefix", "/"]);
    assert_eq!(found["count"], keys);
}

fn fill(hosts: &Hosts, from: usize, to: usize) {
    for number in from..to {
        hosts.etcdctl(&["put", &format!("/{number}"), "value"]);
    }
}

#[test]
fn a_member_whose_disk_is_gone_is_replaced() {
    let hosts = Hosts::start(Version::LATEST, Members(3), false);
    fill(&hosts, 0, 5);
    let host = hosts.host(1);
    // A healthy member is not replaced.
    let refused = run(&hosts, host, &[]);
    assert_eq!(refused.status.code(), Some(4), "{}", told(&refused));
    assert!(told(&refused).contains("m1 is healthy"), "{}", told(&refused));
    hosts.take_down(1, Host::lose);
    let planned = run(&hosts, host, &["--dry-run"]);
    assert!(
        planned.status.success() && told(&planned).contains("5. wait for the learner"),
        "{}",
        told(&planned)
    );
    assert!(!host.data_dir.exists());
    a_manifest_is_changed_as_the_plan_says(&hosts, host);
    let text = exits(0, replace(&hosts, host, &[])).all();
    assert!(text.contains("Replaced m1"), "{text}");
    fill(&hosts, 5, 8);
    check_whole(&hosts, 8);
}

/// etcd has started empty with the learner's ID, and has exited at the leader's first heartbeat. Its WAL
/// then looks like that of a learner that waits for its first start.
#[test]
fn a_learner_that_has_lost_its_data_gets_a_new_id_with_unchanged_settings() {
    let hosts =
        Hosts::with(Version::LATEST, Members(2)).flag("--strict-reconfig-check=false").start();
    let (voter, learner) = (hosts.host(0), hosts.host(1));
    let ask = |words: &[&str]| hosts.try_etcdctl_at(&voter.client_url, words).unwrap();
    hosts.move_leader(0);
    ask(&["member", "remove", &hosts.member_id(1)]);
    learner.lose();
    ask(&["member", "add", &learner.name, "--learner", "--peer-urls", &learner.peer_url]);
    let members = hosts.initial_cluster();
    learner.begin_as(&members, "existing");
    let deadline = Instant::now() + DEADLINE;
    while hosts.try_etcdctl_at(&learner.client_url, &["get", "/", "--consistency=s"]).is_err() {
        assert!(poll_again(deadline), "the learner has not caught up");
    }
    learner.lose();
    learner.begin_as(&members, "existing");
    learner.wait_for_exit();

    let replace = |flag| {
        // The variable hides the script, and with it the place of etcd's log.
        let start = "--start-command=ETCD_INITIAL_CLUSTER_STATE=new $START";
        let mut command = rekindle(["replace", "-w=json", start, flag]);
        command.args(member(&hosts, learner).iter().filter(|it| !it.starts_with("--start")));
        command.env("START", &learner.start);
        serde_json::from_str::<serde_json::Value>(&done(command)).unwrap()
    };
    let report = replace("--dry-run");
    assert_eq!(report["plan"]["steps"][1]["step"], "remove", "{report}");
    replace("--yes");
    fill(&hosts, 0, 2);
    check_whole(&hosts, 2);
}

/// The only known peer is a follower, and in etcd 3.5.16 only the leader promotes with authentication on.
#[test]
fn the_other_members_are_found_and_the_leader_promotes() {
    let hosts = Hosts::start(Version::V3_5_16, Members(3), false);
    fill(&hosts, 0, 2);
    let host = hosts.host(0);
    hosts.take_down(0, Host::lose);
    let is_follower = |other: &&Host| {
        let mut status = Command::new(Version::V3_5_16.binary("etcdctl"));
        status.env_clear().args([
            "endpoint",
            "status",
            "-w=json",
            "--endpoints",
            &other.client_url,
        ]);
        let json: serde_json::Value =
            serde_json::from_slice(&status.output().unwrap().stdout).unwrap();
        json[0]["Status"]["leader"] != json[0]["Status"]["header"]["member_id"]
    };
    let follower = hosts.iter().skip(1).find(is_follower).unwrap();
    hosts.enable_users();
    let directory = tempfile::tempdir().unwrap();
    let manifest = directory.path().join("etcd.yaml");
    let replace_knowing = |members: &str| {
        let flags =
            format!("'--listen-client-urls={}', '--initial-cluster={members}'", host.client_url);
        let pod = format!("kind: Pod\nspec: {{containers: [{{command: [etcd, {flags}]}}]}}");
        std::fs::write(&manifest, pod).unwrap();
        let mut command =
            rekindle(["replace", "--yes", "--user=root:right", "--catch-up-timeout=30s"]);
        command.arg(format!("--from-manifest={}", manifest.display()));
        command.args(member(&hosts, host).iter().filter(|flag| !flag.starts_with("--endpoints")));
        command
    };
    let alone = replace_knowing(&host.initial()).output().unwrap();
    assert!(!alone.status.success() && told(&alone).contains("--endpoints"), "{}", told(&alone));
    done(replace_knowing(&format!("{},{}", host.initial(), follower.initial())));
    hosts.etcdctl(&["--user=root:right", "auth", "disable"]);
    check_whole(&hosts, 2);
}

/// Plans the same replacement for a static pod.
fn a_manifest_is_changed_as_the_plan_says(hosts: &Hosts, host: &Host) {
    let directory = tempfile::tempdir().unwrap();
    let manifest = directory.path().join("manifests/etcd.yaml");
    std::fs::create_dir(manifest.parent().unwrap()).unwrap();
    let own = host.initial();
    let text = format!(
        "kind: Pod\nspec:\n  containers:\n  - name: etcd\n    command:\n    - etcd\n    - --name={}\n    - --data-dir={}\n    \
         - --initial-advertise-peer-urls={}\n    - --initial-cluster={own}\n",
        host.name,
        host.data_dir.display(),
        host.peer_url
    );
    std::fs::write(&manifest, &text).unwrap();
    let of_manifest = format!("--from-manifest={}", manifest.display());
    let endpoints = hosts.endpoints();
    let planned =
        exits(0, rekindle(["replace", "--dry-run", "--endpoints", &endpoints, &of_manifest])).all();
    for line in [
        &*format!("- - --initial-cluster={own}\n"),
        "+ - --initial-cluster=m",
        "+ - --initial-cluster-state=existing\n",
    ] {
        assert!(planned.contains(line), "{line} is missing: {planned}");
    }
    assert_eq!(std::fs::read_to_string(&manifest).unwrap(), text);
}

/// The old data is moved aside, not deleted. Nothing is changed unless the other members have a
/// quorum.
#[test]
fn keeps_the_old_data_and_the_quorum() {
    let hosts = Hosts::start(Version::LATEST, Members(3), true);
    fill(&hosts, 0, 5);
    let (host, other) = (hosts.host(2), hosts.host(0));
    other.end();
    host.end();
    let refused = run(&hosts, host, &["--command-timeout=2s"]);
    assert!(!refused.status.success() && told(&refused).contains("quorum"), "{}", told(&refused));
    assert!(host.data_dir.join("member").is_dir());
    other.begin();
    host.begin();
    hosts.wait_until_they_serve();
    hosts.take_down(2, Host::end);
    done(replace(&hosts, host, &[]));
    check_whole(&hosts, 5);
    let aside = std::fs::read_dir(host.data_dir.parent().unwrap()).unwrap();
    let aside: Vec<_> = aside.map(|it| it.unwrap().file_name().into_string().unwrap()).collect();
    assert!(aside.iter().any(|name| name.starts_with("data.fenced-replace-")), "{aside:?}");
}

/// The command is killed at each step in turn, and resumes when run again.
#[test]
fn killed_replacement_resumes() {
    let hosts = Hosts::start(Version::LATEST, Members(3), true);
    fill(&hosts, 0, 5);
    let host = hosts.host(1);
    // An early interruption can be rolled back.
    hosts.take_down(1, Host::end);
    let (code, printed) = interrupted_after(replace(&hosts, host, &[]), 1);
    assert_eq!(code, Some(130), "{printed}");
    assert!(
        printed.contains("interrupted\nlast step started: stop etcd")
            && printed.contains("--rollback"),
        "{printed}"
    );
    let fence = std::fs::read_to_string(&host.data_dir).unwrap();
    assert!(fence.contains("replace --rollback") && fence.contains("recover /"), "{fence}");
    done(replace(&hosts, host, &["--rollback"]));
    check_whole(&hosts, 5);
    assert_eq!(run(&hosts, host, &["--rollback"]).status.code(), Some(6));
    for step in 1..=5 {
        hosts.take_down(1, Host::lose);
        assert!(killed_after(replace(&hosts, host, &[]), step), "it has ended before step {step}");
        let again = run(&hosts, host, &[]);
        // The command may have been killed after its last step.
        let is_done = again.status.success() || told(&again).contains("m1 is healthy");
        assert!(is_done, "{step}: {}", told(&again));
        check_whole(&hosts, 5);
    }
}
