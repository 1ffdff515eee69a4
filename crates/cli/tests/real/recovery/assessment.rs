//! The verdict is green only if every question has an answer, in `doctor`, `check` and the agent.

use super::contradictions::{follow, restore_by_hand, scene, suggestions, take_snapshot};
use crate::agent::harness::Guarding;
use crate::agent::protection::{alert, wait_until};
use crate::harness::{SteppedClock, done, exits, rekindle, shift_clock, told};
use crate::recovery::scene::Scene;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Host, Hosts, Members, etcdutl};
use rekindle_testkit::stores::S3Server;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const COMMANDS: [&str; 2] = ["check", "doctor"];

fn on_m0(scene: &Scene, words: &[&str]) -> Command {
    let mut command = rekindle(words);
    command.args(["--config", &scene.path("m0.yaml")]);
    command
}

/// The exit code and the report of a command on m0. It exits with 0 only if every answer is green.
#[track_caller]
fn assess(scene: &Scene, command: &str) -> (i32, Value) {
    let output = on_m0(scene, &[command, "-w=json"]).output().unwrap();
    let report: Value =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", told(&output)));
    let mut answers = report["assessment"].as_object().unwrap().values();
    let is_green = answers.all(|it| it["answer"] == "passed" || it["answer"] == "notApplicable");
    assert!(is_green || !output.status.success(), "{report:#}");
    (output.status.code().unwrap(), report)
}

/// Asserts the exit code of both commands and their answer to one question. Returns the report of `doctor`.
#[track_caller]
fn assert_answer(scene: &Scene, code: i32, question: &str, answer: &str) -> Value {
    let [_, of_doctor] = COMMANDS.map(|command| {
        let (got, report) = assess(scene, command);
        let got = (got, &report["assessment"][question]["answer"]);
        assert_eq!(got, (code, &json!(answer)), "{command}: {report:#}");
        report
    });
    of_doctor
}

/// Changes the configuration of m0. `top` is added at the top level, and `more` to the cluster.
fn configure(scene: &Scene, archive: Option<&Value>, top: &str, more: &str) {
    let config = scene.path("m0.yaml");
    let mut text = fs::read_to_string(&config).unwrap();
    if let Some(archive) = archive {
        text = text.replace(&format!("{{place: {}}}", scene.path("archive")), &archive.to_string());
    }
    fs::write(config, format!("{top}\n{text}  {more}\n")).unwrap();
}

/// A cluster with a backup in an encrypted bucket, whose private key is the file `key`.
fn in_bucket(members: usize, top: &str, more: &str) -> (Scene, S3Server, String) {
    let (scene, server) = (scene(Version::LATEST, members), S3Server::minio());
    let (bucket, key) = (server.bucket("bucket"), scene.path("key"));
    let variables: BTreeMap<_, _> = bucket.variables.iter().cloned().collect();
    let (url, storage) =
        (bucket.url("etcd"), json!({"endpointUrl": bucket.endpoint_url, "env": variables}));
    let mut init = rekindle(["archive", "init", &url, "--generate-keys", &key]);
    done(init.args(["--endpoint-url", &bucket.endpoint_url]).envs(variables));
    let archive = json!({"url": url, "storage": storage, "identityFiles": [key]});
    configure(&scene, Some(&archive), top, more);
    scene.fill(0, 5);
    done(on_m0(&scene, &["save", &url]));
    (scene, server, url)
}

fn start_agent(scene: &Scene) -> (Guarding, String) {
    let mut agent = Guarding::start(scene.path("m0.yaml").as_ref());
    let address = agent.address();
    (agent, address)
}

fn is_green(view: &Value) -> bool {
    view["standing"] == "well" || view["standing"] == "warned"
}

#[test]
fn no_input_that_fails_hangs_or_is_unreadable_gives_a_green_verdict() {
    let (scene, server, _) = in_bucket(1, "", "");
    let assert_not_green = |fault: &str, commands: &[&str]| {
        for command in commands {
            let (code, report) = assess(&scene, command);
            assert_ne!(code, 0, "{command} with {fault}: {report:#}");
        }
    };
    // The storage: each request of a green check.
    let requests = Arc::new(Mutex::new(BTreeSet::new()));
    let seen = Arc::clone(&requests);
    server.proxy().reject(move |request| {
        seen.lock().unwrap().insert(request.lines().next().unwrap().to_owned());
        None
    });
    assert_eq!(assess(&scene, "check").0, 0);
    let requests = requests.lock().unwrap().clone();
    assert!(requests.len() > 5, "{requests:?}");
    let mut dropped = Vec::new();
    for line in &requests {
        let rejected = line.clone();
        server
            .proxy()
            .reject(move |it| it.starts_with(&rejected).then_some((400, "InvalidRequest")));
        dropped.extend(
            COMMANDS.into_iter().filter(|it| assess(&scene, it).0 == 0).map(|it| (it, line)),
        );
    }

    // No answer depends on the copies of the small files while the originals exist.
    let listing = requests.iter().find(|line| line.contains("copies")).unwrap();
    assert_eq!(dropped, COMMANDS.map(|command| (command, listing)));
    server.proxy().reject(|it| it.contains("copies").then_some((400, "InvalidRequest")));
    done(on_m0(&scene, &["restore", "@latest", "--data-dir", &scene.path("restored")]));

    // Without an original, the answer depends on that listing.
    let missing =
        |request: &str| request.contains("/etcd/archive.json").then_some((404, "NoSuchKey"));
    server.proxy().reject(missing);
    assert_eq!(assess(&scene, "check").1["assessment"]["readable"]["answer"], "passed");
    server
        .proxy()
        .reject(move |it| missing(it).or(it.contains("copies").then_some((400, "InvalidRequest"))));
    assert_not_green("a missing original and no listing of its copies", &COMMANDS);

    // The storage hangs.
    server.proxy().reject(|_| None);
    server.proxy().delay(Duration::from_secs(30));
    assert_eq!(assess(&scene, "check").0, 5);
    server.proxy().delay(Duration::ZERO);

    // The private key.
    let (key, away) = (scene.path("key"), scene.path("away"));
    fs::rename(&key, &away).unwrap();
    assert_not_green("a missing key", &COMMANDS);
    fs::write(&key, "not a key").unwrap();
    assert_not_green("an unreadable key", &COMMANDS);
    fs::rename(&away, &key).unwrap();
    assert_answer(&scene, 0, "hasArchivedWrites", "passed");

    // The member.
    scene.hosts.host(0).signal(Signal::STOP);
    assert_not_green("a member that hangs", &COMMANDS);
    scene.hosts.host(0).signal(Signal::CONT);
    scene.hosts.host(0).end();
    assert_not_green("a member that is down", &COMMANDS);
}

#[test]
fn a_corrupt_archive_is_not_green_and_no_archive_is_no_question() {
    let scene = scene(Version::LATEST, 1);
    scene.fill(0, 5);
    scene.save();
    let find = |name| done(Command::new("find").args([&scene.path("archive"), "-name", name]));
    for path in [scene.path("archive"), find("*.pack").trim().to_owned()] {
        fs::rename(&path, scene.path("away")).unwrap();
        let (code, report) = assess(&scene, "check");
        assert_eq!(
            (code, &report["findings"][0]["severity"]),
            (10, &json!("urgent")),
            "{report:#}"
        );
        assert_answer(&scene, 10, "readable", "failed");
        fs::rename(scene.path("away"), &path).unwrap();
    }
    let found = find("*.base");
    let mut bytes = fs::read(found.trim()).unwrap();
    let end = bytes.len() - 20;
    bytes[end] ^= 1;
    fs::write(found.trim(), bytes).unwrap();
    assert_answer(&scene, 10, "readable", "failed");

    let report = done(rekindle(["check", "-w=json"]).args(scene.reaching()));
    let report: Value = serde_json::from_str(&report).unwrap();
    assert_eq!(report["assessment"]["backedUp"]["answer"], "notApplicable");
}

#[test]
fn a_deleted_pack_is_not_green_without_the_private_key() {
    let scene = scene(Version::LATEST, 1);
    let (url, key) = (scene.path("encrypted"), scene.path("key"));
    done(["archive", "init", &url, "--generate-keys", &key]);
    configure(&scene, Some(&json!({"url": url})), "", "");
    scene.fill(0, 5);
    done(on_m0(&scene, &["save", &url]));
    assert_answer(&scene, 0, "readable", "passed");
    done(Command::new("find").args([&url, "-name", "*.pack", "-delete"]));
    assert_answer(&scene, 10, "readable", "failed");
}

#[test]
fn a_step_of_the_clock_raises_no_alert_about_the_backups() {
    let scene = scene(Version::LATEST, 1);
    configure(&scene, None, "listen: 127.0.0.1:0", "capture: {flushInterval: 1s}");
    let mut command = on_m0(&scene, &["agent"]);
    let clock = SteppedClock::of(&mut command, 0);
    let mut agent = Guarding::run(command);
    let address = agent.address();
    wait_until(&address, is_green);
    for seconds in [1200, 0, -1200, 0] {
        clock.set_offset(seconds);
        scene.hosts.put("/step", &seconds.to_string());
        let revision = scene.revision();
        wait_until(&address, |view| {
            assert!(is_green(view), "{seconds}: {view:#}");
            view["newest"]["revision"] == revision
        });
    }
}

#[test]
fn only_a_revision_in_the_archive_shows_that_the_writes_are_backed_up() {
    let scene = scene(Version::LATEST, 1);
    configure(&scene, None, "listen: 127.0.0.1:0", "capture: {flushInterval: 1s}");
    scene.fill(0, 5);
    // Whatever the time of the backup says, an idle cluster is backed up and a changed one is not.
    for (days, code, answer) in [(-1, 10, "failed"), (0, 5, "unknown"), (1, 5, "unknown")] {
        let mut save = on_m0(&scene, &["save", &scene.path("archive")]);
        shift_clock(&mut save, days);
        done(save);
        assert_answer(&scene, 0, "backedUp", "passed");
        scene.hosts.put("/unsaved", "v");
        let report = assert_answer(&scene, code, "backedUp", answer);
        assert_eq!(report["protection"]["protected"], false);
    }
    let (_agent, address) = start_agent(&scene);
    wait_until(&address, is_green);
    scene.hosts.put("/saved", "v");
    assert_answer(&scene, 0, "backedUp", "passed");
}

#[test]
fn a_distant_bucket_is_green_and_shows_lost_writes() {
    let more = "healthCheck: {interval: 1s}\n  capture: {flushInterval: 1s}";
    let (scene, server, url) = in_bucket(1, "listen: 127.0.0.1:0", more);
    let (host, old) = (scene.hosts.host(0), scene.path("m0.old"));
    host.end_cleanly();
    done(Command::new("cp").arg("-a").arg(&host.data_dir).arg(&old));
    host.begin();
    scene.hosts.wait_until_they_serve();
    scene.fill(5, 10);
    done(on_m0(&scene, &["save", &url]));
    server.proxy().delay(Duration::from_millis(150));
    let (agent, address) = start_agent(&scene);
    wait_until(&address, is_green);
    agent.stop();

    host.lose();
    fs::rename(old, &host.data_dir).unwrap();
    host.begin();
    scene.hosts.wait_until_they_serve();
    scene.fill(20, 30);
    let (code, report) = assess(&scene, "check");
    assert_eq!(
        (code, &report["assessment"]["hasArchivedWrites"]["answer"]),
        (10, &json!("failed"))
    );
    let (_agent, address) = start_agent(&scene);
    wait_until(&address, |view| {
        assert!(!is_green(view), "{view:#}");
        alert(view, "ClusterUnwell").is_some_and(|it| it["subject"] == "WentBack")
    });
}

#[test]
fn the_agent_alerts_on_an_unknown_answer_and_still_restarts_its_member() {
    let top = "listen: 127.0.0.1:0\nalerts: {maxLag: 10s}";
    let more = "healthCheck: {interval: 1s, repair: true}\n  capture: {flushInterval: 1s}";
    let (scene, server, _) = in_bucket(3, top, more);
    scene.hosts.move_leader(0);
    let (_agent, address) = start_agent(&scene);
    wait_until(&address, is_green);
    server.proxy().delay(Duration::from_secs(600));
    // The election outdates the comparison, and the next one hangs.
    scene.hosts.host(0).end();
    scene.hosts.wait_until_they_serve();
    let view = wait_until(&address, |view| alert(view, "NotChecked").is_some());
    assert_eq!(view["assessment"]["quorum"]["answer"], "passed", "{view:#}");
    assert_eq!(view["assessment"]["hasArchivedWrites"]["answer"], "unknown", "{view:#}");
}

#[test]
fn the_writes_are_compared_through_another_member_if_the_own_one_is_down() {
    let scene = scene(Version::LATEST, 3);
    scene.fill(0, 5);
    scene.save();
    let state = format!("--state={}", scene.path("check.json"));
    let words = ["check", "-w=json", &state, "--failure-threshold=1"];
    done(on_m0(&scene, &words));
    scene.hosts.move_leader(0);
    scene.hosts.take_down(0, Host::end);
    let report: Value = serde_json::from_str(&exits(10, on_m0(&scene, &words)).stdout).unwrap();
    assert_eq!(report["assessment"]["hasArchivedWrites"]["answer"], "passed", "{report:#}");
}

#[test]
fn a_restore_by_hand_that_lost_writes_fails_until_the_user_decides() {
    // With etcd's own token, the restored cluster has the ID of the original.
    let choices = [("--allow-history-loss", 8), ("recover", 12)];
    for (token, (choice, keys)) in
        ["second", "etcd-cluster"].into_iter().flat_map(|token| choices.map(|it| (token, it)))
    {
        let scene = scene(Version::LATEST, 1);
        take_snapshot(&scene);
        scene.fill(8, 12);
        scene.save();
        restore_by_hand(&scene, scene.hosts.host(0), token);
        assert_answer(&scene, 10, "hasArchivedWrites", "failed");
        // Neither its own backups nor a higher revision decide.
        scene.save();
        let early = assert_answer(&scene, 10, "hasArchivedWrites", "failed");
        (0..9).for_each(|_| scene.hosts.put("/0", "later"));
        // Neither side is newer, and the command must not succeed without restoring.
        let mut words = suggestions(&early["findings"][0]).into_iter().flatten();
        let point = words.find(|word| word.contains("archive@")).unwrap();
        exits(4, scene.recover(&[&point, "--unless-newer", "--allow-healthy-cluster"]));
        scene.save();
        let report = assert_answer(&scene, 10, "hasArchivedWrites", "failed");
        let finding = &report["findings"][0];
        follow(&scene, finding, choice);
        scene.has(keys);
        scene.save();
        assert_answer(&scene, 0, "hasArchivedWrites", "passed");
    }
}

#[test]
fn a_wrong_clock_does_not_hide_a_restore_by_hand() {
    let scene = scene(Version::LATEST, 1);
    take_snapshot(&scene);
    scene.fill(8, 12);
    scene.save();
    restore_by_hand(&scene, scene.hosts.host(0), "second");
    let mut save = on_m0(&scene, &["save", &scene.path("archive")]);
    shift_clock(&mut save, -1);
    done(save);
    (0..9).for_each(|_| scene.hosts.put("/0", "later"));
    scene.save();
    let report = assert_answer(&scene, 10, "hasArchivedWrites", "failed");
    follow(&scene, &report["findings"][0], "--allow-history-loss");
    assert_answer(&scene, 0, "hasArchivedWrites", "passed");
}

/// A bump compacts the history, and a key that clients keep writing proves nothing.
#[test]
fn a_bumped_restore_by_hand_fails_until_the_user_decides() {
    let choices = [
        ("etcd-cluster", "--allow-history-loss"),
        ("etcd-cluster", "recover"),
        ("second", "recover"),
    ];
    for (token, choice) in choices {
        let scene = scene(Version::LATEST, 1);
        take_snapshot(&scene);
        scene.fill(8, 12);
        (0..40).for_each(|_| scene.hosts.put("/0", "lease"));
        scene.save();
        restore_bumped(&scene, token);
        scene.hosts.put("/0", "lease");
        scene.save();
        let report = assert_answer(&scene, 10, "hasArchivedWrites", "failed");
        follow(&scene, &report["findings"][0], choice);
        scene.has(if choice == "recover" { 12 } else { 8 });
        scene.save();
        assert_answer(&scene, 0, "hasArchivedWrites", "passed");
    }
}

fn restore_bumped(scene: &Scene, token: &str) {
    let host = scene.hosts.host(0);
    host.lose();
    let words =
        ["snapshot", "restore", &scene.path("snapshot.db"), "--name=m0", "--mark-compacted"];
    let flags = [
        format!("--data-dir={}", host.data_dir.display()),
        format!("--initial-cluster={}", host.initial()),
        format!("--initial-advertise-peer-urls={}", host.peer_url),
        format!("--initial-cluster-token={token}"),
        "--bump-revision=1000000".to_owned(),
    ];
    etcdutl(Version::LATEST, words.map(str::to_owned).into_iter().chain(flags));
    host.begin();
    scene.hosts.wait_until_they_serve();
}

#[test]
fn a_restore_by_hand_that_lost_nothing_is_green() {
    for (token, is_bumped) in
        ["second", "etcd-cluster"].into_iter().flat_map(|token| [(token, false), (token, true)])
    {
        let scene = scene(Version::LATEST, 1);
        take_snapshot(&scene);
        scene.save();
        if is_bumped {
            restore_bumped(&scene, token);
        } else {
            restore_by_hand(&scene, scene.hosts.host(0), token);
        }
        scene.save();
        assert_answer(&scene, 0, "hasArchivedWrites", "passed");
    }
}

#[test]
fn a_member_that_was_restored_with_the_defaults_of_etcdutl_is_a_second_cluster() {
    let scene = scene(Version::LATEST, 3);
    take_snapshot(&scene);
    scene.save();
    let host = scene.hosts.host(0);
    scene.hosts.take_down(0, Host::lose);
    let data_dir = format!("--data-dir={}", host.data_dir.display());
    etcdutl(Version::LATEST, ["snapshot", "restore", &scene.path("snapshot.db"), &data_dir]);
    host.begin();
    scene.hosts.wait_until_serving(&["m0"]);
    assert_answer(&scene, 10, "onlyCluster", "failed");
}

#[test]
fn doctor_shows_the_open_alerts_of_the_agent() {
    let scene = scene(Version::LATEST, 1);
    let port = rekindle_testkit::HeldPort::new();
    configure(&scene, None, &format!("listen: 127.0.0.1:{}", port.number()), "");
    port.release();
    let (_agent, address) = start_agent(&scene);
    done(on_m0(&scene, &["agent", "pause", "--reason=test"]));
    wait_until(&address, |view| alert(view, "Paused").is_some());
    let (_, report) = assess(&scene, "doctor");
    let mut findings = report["findings"].as_array().unwrap().iter();
    let is_shown = |it: &Value| it["what"].as_str().unwrap().contains("Paused");
    assert!(findings.any(|it| it["name"] == "AgentAlert" && is_shown(it)), "{report:#}");
}

#[test]
fn the_first_advice_for_a_silent_host_beside_a_quorum_is_a_new_host() {
    let scene = scene(Version::LATEST, 3);
    scene.save();
    configure(
        &scene,
        Some(&json!({"url": scene.path("archive"), "hostFiles": {"paths": [scene.path("ssh")]}})),
        "",
        "",
    );
    let is_new_host =
        |argv: &Vec<String>| argv[1] == "replace" && argv.contains(&"--name=m2".to_owned());
    scene.hosts.take_down(2, |host| host.signal(Signal::STOP));
    let of_doctor = assess(&scene, "doctor").1;
    assert!(is_new_host(&suggestions(&of_doctor)[0]), "{of_doctor:#}");
    let state = format!("--state={}", scene.path("check.json"));
    let of_check = exits(10, on_m0(&scene, &["check", "-w=json", &state, "--failure-threshold=1"]));
    let of_check: Value = serde_json::from_str(&of_check.stdout).unwrap();
    assert!(is_new_host(&suggestions(&of_check["next"])[0]), "{of_check:#}");

    // A host that refuses connections is not lost.
    scene.hosts.host(2).signal(Signal::CONT);
    scene.hosts.host(2).end();
    assert_eq!(suggestions(&assess(&scene, "doctor").1)[0][1], "recover");
}

#[test]
fn a_replaced_host_that_has_returned_must_be_turned_off() {
    let scene = Scene::new(3);
    let (returned, successor) = (scene.hosts.host(0), scene.hosts.host(2));
    let id = scene.hosts.member_id(0);
    scene.hosts.take_down(0, Host::end_cleanly);
    scene.hosts.etcdctl(&["member", "remove", &id]);
    // etcd publishes its name at each start.
    successor.end_cleanly();
    successor.edit_start("--name m2", "--name m0");
    successor.begin_as(&format!("m0={}", successor.peer_url), "existing");
    scene.hosts.wait_until_serving(&["m1", "m2"]);
    let (code, report) = assess(&scene, "doctor");
    assert_eq!((code, suggestions(&report)), (10, Vec::new()), "{report:#}");
    for words in [&["replace", "--yes"][..], &["recover", "--yes", "--all-members"]] {
        let mut command = on_m0(&scene, words);
        command.args(scene.hosts_reached_by().iter().filter(|_| words[0] == "recover"));
        exits(4, command);
    }
    assert!(scene.hosts.voters().len() == 2 && !returned.runs());
}

/// etcdctl 3.4 leaves the earlier members in the database, and etcd 3.6 reads the membership there.
#[test]
fn replace_refuses_beside_stale_member_entries_and_a_recovery_removes_them() {
    let scene = Scene::of(Hosts::start(Version::V3_4, Members(3), false), None);
    let binary = |version: Version| version.binary("etcd").display().to_string();
    take_snapshot(&scene);
    for host in scene.hosts.iter() {
        host.lose();
        let words = ["snapshot", "restore", &scene.path("snapshot.db"), "--name", &host.name];
        let flags = [
            format!("--data-dir={}", host.data_dir.display()),
            format!("--initial-cluster={}", scene.hosts.initial_cluster()),
            format!("--initial-advertise-peer-urls={}", host.peer_url),
            "--initial-cluster-token=second".to_owned(),
        ];
        etcdutl(Version::V3_4, words.map(str::to_owned).into_iter().chain(flags));
        host.edit_start(&binary(Version::V3_4), &binary(Version::V3_5_16));
    }
    scene.hosts.iter().for_each(Host::begin);
    scene.hosts.wait_until_they_serve();
    for host in scene.hosts.iter() {
        scene.hosts.put("/upgrade", &host.name);
        host.end_cleanly();
        host.edit_start(&binary(Version::V3_5_16), &binary(Version::V3_6));
        host.begin();
        scene.hosts.wait_until_they_serve();
    }
    assert_eq!(scene.hosts.etcdctl(&["member", "list"]).lines().count(), 6);
    scene.hosts.take_down(0, Host::lose);
    let refusal = exits(4, on_m0(&scene, &["replace", "--yes", "-w=json"])).stderr;
    let refusal: Value = refusal.lines().find_map(|it| serde_json::from_str(it).ok()).unwrap();
    let report = assess(&scene, "doctor").1;
    // The refusal also suggests `check`, for the diagnosis that `doctor` has already given.
    let mut repairs = suggestions(&refusal);
    repairs.retain(|argv| argv[1] != "check");
    assert_eq!(repairs, suggestions(&report), "{refusal:#} {report:#}");
    follow(&scene, &report, "recover");
    assert_eq!(scene.hosts.voters().len(), 3);
    assert_eq!(scene.hosts.etcdctl(&["get", "/upgrade", "--print-value-only"]).trim(), "m2");
}
