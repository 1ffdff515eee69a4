//! A cluster that answers is healthy only if it agrees with its archive, its settings and itself.

use crate::agent::harness::Guarding;
use crate::harness::DEADLINE;
use crate::harness::{done, exits, rekindle, told};
use crate::recovery::harness::pasted;
use crate::recovery::scene::Scene;
use rekindle_os::command::ShellCommand;
use rekindle_os::url::authority;
use rekindle_testkit::etcd::{Host, Hosts, Members, etcdutl};
use rekindle_testkit::poll_again;
use rekindle_testkit::{HeldPort, Version};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::process::Command;
use std::time::Instant;

pub(super) fn scene(version: Version, members: usize) -> Scene {
    let scene = Scene::of(Hosts::start(version, Members(members), false), None);
    // As from `init`, each configuration has only the local endpoint.
    for host in scene.hosts.iter() {
        let path = scene.path(&format!("{}.yaml", host.name));
        let text = fs::read_to_string(&path).unwrap();
        fs::write(path, text.replace(&scene.hosts.endpoints(), &host.client_url)).unwrap();
    }
    scene
}

/// The critical findings of a command on a host, which must agree with its exit code.
#[track_caller]
fn critical(scene: &Scene, host: usize, words: &[&str]) -> Vec<Value> {
    let mut command = rekindle(words);
    command.args(["-w=json", "--config", &scene.path(&format!("m{host}.yaml"))]);
    let output = command.output().unwrap();
    let report: Value =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", told(&output)));
    let mut findings = report["findings"].as_array().unwrap().clone();
    findings.retain(|it| it["severity"] == "urgent");
    assert!(findings.is_empty() || !output.status.success(), "{report:#}");
    // These tests run no continuous backup.
    findings.retain(|it| it["name"] != "Stale");
    findings
}

/// The one finding of this kind, which the agent's check must report too.
#[track_caller]
fn contradiction(scene: &Scene, host: usize, kind: &str) -> Value {
    let state = format!("--state={}", scene.path(&format!("m{host}.state")));
    let [_, _, of_doctor] = [&["check", &state][..], &["check"], &["doctor"]].map(|words| {
        let findings = critical(scene, host, words);
        let mut own = findings.iter().filter(|finding| finding["name"] == kind);
        let found = own.next().unwrap_or_else(|| panic!("{words:?} on m{host}: {findings:#?}"));
        assert_eq!(own.next(), None);
        found.clone()
    });
    of_doctor
}

#[track_caller]
fn assert_healthy(scene: &Scene, hosts: impl IntoIterator<Item = usize>) {
    for host in hosts {
        for command in ["doctor", "check"] {
            assert_eq!(critical(scene, host, &[command]), [Value::Null; 0], "{command} on m{host}");
        }
    }
}

/// The words of the suggestions of `finding`.
pub(super) fn suggestions(finding: &Value) -> Vec<Vec<String>> {
    let words = |suggestion: &Value| {
        let argv = suggestion["argv"].as_array().unwrap().iter();
        argv.map(|word| word.as_str().map_or_else(|| word.to_string(), str::to_owned)).collect()
    };
    finding["suggestions"].as_array().unwrap().iter().map(words).collect()
}

/// Runs the first suggestion that has `word`, with the flags that reach the test's hosts.
#[track_caller]
pub(super) fn follow(scene: &Scene, finding: &Value, word: &str) {
    let argv = suggestions(finding).into_iter().find(|argv| argv.iter().any(|it| it == word));
    let argv = argv.unwrap_or_else(|| panic!("{finding:#}"));
    let mut command = ShellCommand::new("rekindle").args(&argv[1..]);
    if argv[1] == "recover" {
        command = command.args(scene.hosts_reached_by()).arg("--yes");
    }
    done(pasted(&command.to_string(), scene.path("").as_ref()));
}

fn put(scene: &Scene, host: usize, key: &str) {
    scene.hosts.try_etcdctl_at(&scene.hosts.host(host).client_url, &["put", key, "v"]).unwrap();
}

fn save(scene: &Scene, host: usize) {
    let config = scene.path(&format!("m{host}.yaml"));
    done(["save", &scene.path("archive"), "--config", &config]);
}

fn keys(scene: &Scene) -> Vec<String> {
    let keys = scene.hosts.etcdctl(&["get", "--prefix", "/", "--keys-only"]);
    keys.split_whitespace().map(str::to_owned).collect()
}

/// m2 was recovered without m0 and m1, which are stopped, and has a write of its own.
fn recovered_alone(version: Version) -> Scene {
    let scene = scene(version, 3);
    put(&scene, 2, "/before");
    save(&scene, 2);
    // The agent remembers the old members.
    critical(&scene, 2, &["check", &format!("--state={}", scene.path("m2.state"))]);
    scene.hosts.iter().for_each(Host::end_cleanly);
    let mut recover = rekindle(["recover", "--yes", "--config", &scene.path("m2.yaml")]);
    done(recover.args(["--exclude-member=m0", "--exclude-member=m1"]));
    put(&scene, 2, "/recovered");
    save(&scene, 2);
    assert_healthy(&scene, [2]);
    scene
}

#[test]
fn a_returned_majority_is_stale_and_the_user_chooses() {
    for (version, from, kept) in
        [(Version::V3_4, "--from=m2", "/recovered"), (Version::LATEST, "--from=m0", "/stale")]
    {
        let scene = recovered_alone(version);
        scene.hosts.iter().take(2).for_each(Host::begin);
        scene.hosts.wait_until_serving(&["m0", "m1"]);
        put(&scene, 0, "/stale");
        // The backups of the returned hosts do not cancel the recovery.
        save(&scene, 0);
        let findings = [0, 2].map(|host| contradiction(&scene, host, "Split"));
        for finding in &findings {
            let all = suggestions(finding);
            let sources = all.iter().flatten().filter(|word| word.starts_with("--from="));
            assert_eq!(Vec::from_iter(sources), ["--from=m2", "--from=m0"], "{finding:#}");
            assert_eq!(all[0][1], "save");
        }
        let finding = &findings[usize::from(version == Version::V3_4)];
        for word in ["split-1.db", "split-2.db", "diff", from] {
            follow(&scene, finding, word);
        }
        scene.hosts.wait_until_they_serve();
        assert_eq!(keys(&scene), ["/before", kept]);
        assert_healthy(&scene, 0..3);
    }
}

#[test]
fn a_single_returned_member_joins_the_recovered_cluster() {
    let scene = recovered_alone(Version::LATEST);
    let returned = scene.hosts.host(0);
    returned.begin();
    returned.wait_until_it_has_data();
    // etcd serves its peers only after it has opened its data.
    let deadline = Instant::now() + DEADLINE;
    while critical(&scene, 2, &["doctor"]).is_empty() {
        assert!(poll_again(deadline));
    }
    contradiction(&scene, 0, "Split");
    returned.end();
    let finding = contradiction(&scene, 0, "Split");
    let [replace] = &suggestions(&finding)[..] else { panic!("{finding:#}") };
    done(rekindle(&replace[1..]).arg("--yes"));
    scene.hosts.wait_until_serving(&["m0", "m2"]);
    assert_healthy(&scene, [0, 2]);
}

#[test]
fn the_user_chooses_if_the_stale_side_has_lost_its_quorum_after_writes() {
    let scene = recovered_alone(Version::LATEST);
    scene.hosts.iter().take(2).for_each(Host::begin);
    scene.hosts.wait_until_serving(&["m0", "m1"]);
    (0..4).for_each(|number| put(&scene, 0, &format!("/stale/{number}")));
    scene.hosts.host(1).end();
    scene.hosts.wait_until_leaderless(0);
    let finding = contradiction(&scene, 2, "Split");
    let commands = suggestions(&finding);
    assert_eq!(
        Vec::from_iter(commands.iter().map(|argv| &*argv[1])),
        ["save", "save", "diff", "replace", "recover"]
    );
    for word in ["split-1.db", "split-2.db", "diff"] {
        follow(&scene, &finding, word);
    }
    scene.hosts.host(0).end();
    let finding = contradiction(&scene, 0, "Split");
    let replace = suggestions(&finding).into_iter().find(|argv| argv[1] == "replace").unwrap();
    done(rekindle(&replace[1..]).arg("--yes"));
    scene.hosts.wait_until_serving(&["m0", "m2"]);
    let keys = ["get", "--prefix", "/", "--keys-only"];
    let keys = scene.hosts.try_etcdctl_at(&scene.hosts.host(0).client_url, &keys).unwrap();
    assert_eq!(Vec::from_iter(keys.split_whitespace()), ["/before", "/recovered"]);
}

/// The database of a restored etcd 3.4 keeps the raft term 1, so it looks like a repeated restore.
#[test]
fn an_old_data_directory_of_a_restored_cluster_has_lost_writes() {
    let scene = scene(Version::V3_4, 1).with_later_writes();
    let (host, old) = (scene.hosts.host(0), scene.path("m0.old"));
    done(scene.go_back("r1"));
    scene.save();
    host.end_cleanly();
    done(Command::new("cp").arg("-a").arg(&host.data_dir).arg(&old));
    host.begin();
    scene.hosts.wait_until_they_serve();
    scene.fill(100, 110);
    scene.save();

    host.lose();
    fs::rename(old, &host.data_dir).unwrap();
    host.begin();
    scene.hosts.wait_until_they_serve();
    put(&scene, 0, "/stale");
    crate::recovery::forked_archive::save_conflicting(&scene);
    contradiction(&scene, 0, "WentBack");
}

/// Restores a snapshot with etcdutl as a cluster of one, and keeps the old directory as `NAME.old`.
pub(super) fn restore_by_hand(scene: &Scene, host: &Host, token: &str) {
    host.end_cleanly();
    fs::rename(&host.data_dir, scene.path(&format!("{}.old", host.name))).unwrap();
    let words = ["snapshot", "restore", &scene.path("snapshot.db"), "--name", &host.name];
    let flags = [
        format!("--data-dir={}", host.data_dir.display()),
        format!("--initial-cluster={}", host.initial()),
        format!("--initial-advertise-peer-urls={}", host.peer_url),
        format!("--initial-cluster-token={token}"),
    ];
    etcdutl(Version::LATEST, words.map(str::to_owned).into_iter().chain(flags));
    host.begin();
    scene.hosts.wait_until_serving(&[&host.name]);
}

pub(super) fn take_snapshot(scene: &Scene) {
    scene.fill(0, 8);
    let (url, file) = (&scene.hosts.host(0).client_url, scene.path("snapshot.db"));
    scene.hosts.try_etcdctl_at(url, &["get", "/0"]).unwrap();
    scene.hosts.try_etcdctl_at(url, &["snapshot", "save", &file]).unwrap();
}

#[test]
fn a_data_directory_from_before_a_restore_by_hand_has_lost_writes() {
    // With etcd's own token, the restored cluster has the ID of the original.
    for (token, is_kept) in [("second", false), ("second", true), ("etcd-cluster", false)] {
        let scene = scene(Version::LATEST, 1);
        let host = scene.hosts.host(0);
        take_snapshot(&scene);
        save(&scene, 0);
        restore_by_hand(&scene, host, token);
        scene.fill(10, 14);
        crate::recovery::forked_archive::save_conflicting(&scene);
        assert_healthy(&scene, [0]);

        host.lose();
        fs::rename(scene.path("m0.old"), &host.data_dir).unwrap();
        host.begin();
        scene.hosts.wait_until_they_serve();
        contradiction(&scene, 0, "WentBack");
        scene.fill(20, 30);
        crate::recovery::forked_archive::save_conflicting(&scene);
        let finding = contradiction(&scene, 0, "WentBack");
        if is_kept {
            follow(&scene, &finding, "--allow-history-loss");
            assert_healthy(&scene, [0]);
        } else {
            crate::recovery::overtaken::restore_lost_writes(&scene);
            scene.has(12);
        }
    }
}

#[test]
fn a_member_that_was_restored_alone_is_not_taken_for_an_empty_start() {
    let scene = scene(Version::LATEST, 3);
    take_snapshot(&scene);
    save(&scene, 0);
    scene.hosts.move_leader(1);
    restore_by_hand(&scene, scene.hosts.host(0), "second");
    put(&scene, 0, "/restored");
    for host in [0, 1] {
        let all = suggestions(&contradiction(&scene, host, "Split"));
        assert_eq!(
            Vec::from_iter(all.iter().map(|argv| &*argv[1])),
            ["save", "save", "diff", "recover", "replace"]
        );
    }
}

/// Gives each host the settings of the three-member cluster, and names them in its configuration.
fn add_settings(scene: &Scene) {
    for host in scene.hosts.iter() {
        let [path, config] = ["env", "yaml"].map(|it| scene.path(&format!("{}.{it}", host.name)));
        let text = format!(
            "ETCD_NAME={}\nETCD_DATA_DIR={}\nETCD_INITIAL_ADVERTISE_PEER_URLS={}\n\
             ETCD_LISTEN_CLIENT_URLS={url}\nETCD_ADVERTISE_CLIENT_URLS={url}\nETCD_INITIAL_CLUSTER={}\n",
            host.name,
            host.data_dir.display(),
            host.peer_url,
            scene.hosts.initial_cluster(),
            url = host.client_url
        );
        fs::write(&path, text).unwrap();
        let settings = fs::read_to_string(&config).unwrap();
        fs::write(config, format!("{settings}  localEtcd: {path}\n")).unwrap();
    }
}

/// Whether the member's metrics count a request to log in.
fn has_seen_login(host: &Host) -> bool {
    let mut stream = TcpStream::connect(authority(&host.client_url)).unwrap();
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    std::io::read_to_string(stream).unwrap().lines().any(|line| {
        line.starts_with(r#"grpc_server_started_total{grpc_method="Authenticate""#)
            && !line.ends_with(" 0")
    })
}

#[test]
fn hosts_that_started_before_they_had_their_settings_are_a_split() {
    for version in Version::OLDEST_AND_LATEST {
        let scene = scene(version, 3);
        let default = format!("http://localhost:{}", HeldPort::new().number());
        scene.hosts.iter().for_each(Host::lose);
        for host in scene.hosts.iter() {
            let [own, first] =
                [&host.peer_url, &default].map(|url| format!("advertise-peer-urls {url}"));
            host.edit_start(&own, &first);
            host.begin_as(&format!("{}={default}", host.name), "new");
            scene.hosts.wait_until_serving(&[&host.name]);
            host.end_cleanly();
            host.edit_start(&first, &own);
            host.begin();
        }
        scene.hosts.wait_until_they_serve();
        (0..3).for_each(|host| put(&scene, host, &format!("/m{host}")));
        add_settings(&scene);
        assert_eq!(critical(&scene, 0, &["check"])[0]["name"], "Split");
        let findings = critical(&scene, 0, &["doctor", "--user=root:secret"]);
        assert!(
            findings.iter().any(|it| it["name"] == "Split") && has_seen_login(scene.hosts.host(0))
        );
        assert!(!scene.hosts.iter().skip(1).any(has_seen_login));
        let findings = critical(&scene, 0, &["doctor"]);
        let mut finding = findings.into_iter().find(|it| it["name"] == "Split").unwrap();
        for word in ["split-1.db", "split-2.db", "split-3.db", "diff"] {
            follow(&scene, &finding, word);
        }
        let recover = finding["suggestions"].as_array_mut().unwrap().last_mut().unwrap();
        let mut words = recover["argv"].as_array_mut().unwrap().iter_mut();
        *words.find(|word| word["input"] == "MEMBER").unwrap() = "--from=m1".into();
        follow(&scene, &finding, "--from=m1");
        scene.hosts.wait_until_they_serve();
        assert_eq!((keys(&scene), scene.hosts.voters().len()), (vec!["/m1".to_owned()], 3));
    }
}

#[test]
fn outdated_settings_and_a_reused_address_are_normal() {
    let scene = scene(Version::LATEST, 3);
    put(&scene, 0, "/a");
    save(&scene, 0);
    let former = scene.hosts.host(2);
    scene.hosts.take_down(2, Host::lose);
    scene.hosts.etcdctl(&["member", "remove", &scene.hosts.member_id(2)]);
    former.edit_start("--name m2", "--name other");
    former.begin_as(&format!("other={}", former.peer_url), "new");
    scene.hosts.wait_until_they_serve();
    add_settings(&scene);
    assert_eq!(critical(&scene, 0, &["doctor"]), [Value::Null; 0]);
}

#[test]
fn a_grown_cluster_and_a_rolled_back_recovery_are_healthy() {
    let scene = Scene::grown(Version::LATEST).with_later_writes();
    assert_healthy(&scene, [0, 2]);
    done(scene.go_back("r1"));
    scene.save();
    assert_healthy(&scene, [0, 2]);
    let config = format!("--config={}", scene.path("m0.yaml"));
    done(scene.recover(&["--resume=r1", "--rollback", "--allow-healthy-cluster", &config]));
    scene.hosts.wait_until_they_serve();
    assert_healthy(&scene, [0, 2]);
    scene.save();
    assert_healthy(&scene, [0, 2]);
}

#[test]
fn a_shrunk_cluster_and_a_copy_of_it_are_healthy() {
    let (production, staging) = (scene(Version::LATEST, 3), scene(Version::LATEST, 1));
    put(&production, 0, "/a");
    save(&production, 0);
    let removed = production.hosts.member_id(2);
    production.hosts.take_down(2, Host::end_cleanly);
    production.hosts.etcdctl(&["member", "remove", &removed]);
    assert_healthy(&production, [0, 1]);

    let archive = production.path("archive");
    done(staging.recover(&[&archive, "--copy", "--allow-healthy-cluster"]));
    // The copy is compared with its source's archive, and gets ahead of the source.
    let config = staging.path("m0.yaml");
    let text = fs::read_to_string(&config).unwrap();
    fs::write(&config, text.replace(&staging.path("archive"), &archive)).unwrap();
    assert_healthy(&staging, [0]);
    staging.fill(0, 8);
    done(["save", &archive, "--config", &config]);
    assert_healthy(&staging, [0]);
    assert_healthy(&production, [0, 1]);
}

#[test]
fn the_agent_of_a_returned_member_raises_one_alert_and_repairs_nothing() {
    let scene = recovered_alone(Version::LATEST);
    scene.hosts.iter().take(2).for_each(Host::begin);
    scene.hosts.wait_until_serving(&["m0", "m1"]);
    let config = scene.path("m0.yaml");
    let text = fs::read_to_string(&config).unwrap();
    let check = "  check: {every: 1s, failsAfter: 2, repair: true}\n";
    fs::write(&config, format!("listen: 127.0.0.1:0\n{text}{check}")).unwrap();
    let mut agent = Guarding::start(config.as_ref());
    let address = agent.address();
    let alert =
        r#"rekindle_alarm{name="ClusterUnwell",severity="critical",cluster="prod",subject="Split""#;
    Guarding::wait_for_metric(&address, alert);
    let samples = |name: &str| -> Vec<_> {
        let page = Guarding::metrics(&address);
        page.lines().filter(|line| line.starts_with(name)).map(str::to_owned).collect()
    };
    // A repair would start after two checks.
    let (mut checks, deadline) = (BTreeSet::new(), Instant::now() + DEADLINE);
    while checks.len() < 5 {
        checks.insert(samples("rekindle_check_time_seconds"));
        assert_eq!(samples(alert).len(), 1);
        assert!(poll_again(deadline));
    }
    let records = done(["records", &scene.path("archive"), "-w=json"]);
    let records: Value = serde_json::from_str(&records).unwrap();
    assert!(records["records"].as_array().unwrap().iter().all(|it| it["job"] != "repair"));
    assert!(scene.hosts.iter().all(Host::runs));
    // The agent's backups of the stale side do not replace the recovered history.
    Guarding::wait_for_metric(&address, "rekindle_archive_revision{");
    exits(4, ["keys", &scene.path("archive@latest")]);
}

#[test]
fn the_agent_notices_a_reverted_disk_that_repeats_a_raft_term() {
    let scene = scene(Version::LATEST, 1);
    let (host, old, config) = (scene.hosts.host(0), scene.path("m0.old"), scene.path("m0.yaml"));
    let text = fs::read_to_string(&config).unwrap();
    fs::write(&config, format!("listen: 127.0.0.1:0\n{text}  check: {{every: 1s}}\n")).unwrap();
    let wait_for = |metric| {
        let mut agent = Guarding::start(config.as_ref());
        Guarding::wait_for_metric(&agent.address(), metric);
    };
    put(&scene, 0, "/a");
    host.end_cleanly();
    done(Command::new("cp").arg("-a").arg(&host.data_dir).arg(&old));
    host.begin();
    scene.hosts.wait_until_they_serve();
    save(&scene, 0);
    wait_for("rekindle_check_time_seconds{");
    scene.fill(0, 5);
    save(&scene, 0);

    host.lose();
    fs::rename(old, &host.data_dir).unwrap();
    host.begin();
    scene.hosts.wait_until_they_serve();
    wait_for(
        r#"rekindle_alarm{name="ClusterUnwell",severity="critical",cluster="prod",subject="WentBack""#,
    );
}

#[test]
fn closed_peer_ports_are_named_and_stop_a_recovery() {
    for version in Version::OLDEST_AND_LATEST {
        let scene = scene(version, 3);
        put(&scene, 0, "/a");
        save(&scene, 0);
        scene.hosts.iter().for_each(Host::end_cleanly);
        for host in scene.hosts.iter() {
            let elsewhere =
                format!("listen-peer-urls http://127.0.0.1:{}", HeldPort::new().number());
            host.edit_start(&format!("listen-peer-urls {}", host.peer_url), &elsewhere);
            host.begin();
        }
        let deadline = Instant::now() + DEADLINE;
        let listens = |host: &Host| TcpStream::connect(authority(&host.client_url)).is_ok();
        while !scene.hosts.iter().all(listens) {
            assert!(poll_again(deadline));
        }
        let finding = contradiction(&scene, 0, "PeerBlocked");
        assert!(
            finding["what"].as_str().unwrap().contains(authority(&scene.hosts.host(1).peer_url))
        );

        add_settings(&scene);
        exits(4, scene.recover(&["--config", &scene.path("m0.yaml")]));
        assert!(scene.hosts.iter().all(Host::runs));
    }
}
