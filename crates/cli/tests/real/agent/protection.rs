//! The agent says "Restorable" only on evidence that it has read.

use crate::agent::harness::{Guarding, Place};
use crate::agent::told::listener;
use crate::harness::{DEADLINE, done, exits, rekindle};
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::stores::{Bucket, S3Server};
use rekindle_testkit::{Version, poll_again};
use serde_json::Value;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

pub(super) fn get(address: &str, path: &str) -> Value {
    let (mut stream, mut reply) = (TcpStream::connect(address).unwrap(), String::new());
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").unwrap();
    stream.read_to_string(&mut reply).unwrap();
    serde_json::from_str(reply.split_once("\r\n\r\n").unwrap().1).unwrap()
}

fn view(address: &str) -> Value {
    get(address, "/api/v1/clusters")[0].take()
}

#[track_caller]
pub fn wait_until(address: &str, holds: impl Fn(&Value) -> bool) -> Value {
    let deadline = Instant::now() + DEADLINE;
    loop {
        let view = view(address);
        let is_restorable = view["verdict"].as_str().unwrap_or_default().starts_with("Restorable");
        assert_eq!(view["protection"]["protected"] == true, is_restorable, "{view:#}");
        if holds(&view) {
            return view;
        }
        assert!(poll_again(deadline), "{view:#}");
    }
}

#[track_caller]
fn wait_for_state(address: &str, state: &str) -> Value {
    wait_until(address, |view| view["protection"]["state"] == state)
}

pub fn alert<'a>(view: &'a Value, name: &str) -> Option<&'a Value> {
    view["alarms"].as_array()?.iter().find(|alarm| alarm["name"] == name)
}

/// The files below `directory` with this extension, sorted by path.
fn files(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path, extension));
        } else if path.extension().is_some_and(|it| it == extension) {
            found.push(path);
        }
    }
    found.sort();
    found
}

fn zero(paths: &[PathBuf]) {
    for path in paths {
        let zeros = vec![0; fs::read(path).unwrap().len()];
        fs::remove_file(path).unwrap();
        fs::write(path, zeros).unwrap();
    }
}

fn start(config: &Path) -> (Guarding, String) {
    let mut agent = Guarding::start(config);
    let address = agent.address();
    (agent, address)
}

pub(super) fn in_bucket(bucket: &Bucket, words: &[&str]) -> Command {
    let mut command = rekindle(words);
    command.envs(bucket.variables.clone()).env("AWS_ENDPOINT_URL", &bucket.endpoint_url);
    command
}

/// Starts an agent, and waits until it is the writer or a standby.
fn start_in_bucket(bucket: &Bucket, config: &Path) -> (Guarding, String) {
    let mut agent =
        Guarding::run(in_bucket(bucket, &["agent", "--config", config.to_str().unwrap()]));
    let address = agent.address();
    agent.wait_for_any(&["saved base backup", "standing by"]);
    (agent, address)
}

/// Writes a key, and waits until the agent has seen it in the archive.
fn put_and_wait(cluster: &Cluster, address: &str, value: &str) {
    let reply: Value =
        serde_json::from_str(&cluster.etcdctl(["put", "k", value, "-w=json"])).unwrap();
    let revision = reply["header"]["revision"].as_i64();
    wait_until(address, |view| view["newest"]["revision"].as_i64() >= revision);
}

/// Restores the newest restore point, which must have this value.
fn check_restore(place: &Place, value: &str) {
    let archive = place.path("archive");
    assert!(done(["get", &archive, "k"]).contains(value));
    done(["drill", &archive, "--spool", &place.path("drill-spool")]);
}

#[test]
fn a_standby_reports_that_the_writer_and_the_storage_are_gone() {
    let (cluster, place, server) =
        (Cluster::start(Version::LATEST, Members(1)), Place::new(), S3Server::minio());
    let bucket = server.bucket("backup");
    done(in_bucket(&bucket, &["archive", "init", "s3://backup/etcd", "--unencrypted"]));
    // The standby's `capture` would look at the archive only after a minute.
    let fields = "  archives: [{url: 's3://backup/etcd'}]\n  capture: {flushInterval: FLUSH}\n";
    let (monitor, heartbeats) = listener();
    let more =
        format!("alerts: {{maxLag: 15s}}\nheartbeat: {{url: 'http://{monitor}/', interval: 1s}}\n");
    let start = |name, more: &str, flush| {
        let config = place.configure(name, &cluster, more, &fields.replace("FLUSH", flush));
        start_in_bucket(&bucket, &config)
    };
    let (writer, _) = start("a", "", "1s");
    let (standby, address) = start("b", &more, "10s");
    put_and_wait(&cluster, &address, "one");
    assert_eq!(wait_for_state(&address, "current")["destinations"][0]["standsBy"], true);

    server.proxy().reject(|_| Some((403, "AccessDenied")));
    writer.kill();
    let view = wait_until(&address, |view| alert(view, "ArchiveBehind").is_some());
    assert_eq!(view["protection"]["state"], "unknown", "{view:#}");
    assert!(Guarding::metrics(&address).contains("rekindle_protected{cluster=\"prod\"} 0"));

    heartbeats.try_iter().for_each(drop);
    server.proxy().reject(|_| None);
    heartbeats.recv_timeout(DEADLINE).unwrap();
    wait_until(&address, |view| {
        view["protection"]["state"] == "current" && alert(view, "ArchiveBehind").is_none()
    });
    standby.stop();
}

#[test]
fn a_writer_whose_uploads_fail_counts_the_changes_that_its_successor_stores() {
    let (cluster, place, server) =
        (Cluster::start(Version::LATEST, Members(1)), Place::new(), S3Server::minio());
    let bucket = server.bucket("backup");
    done(in_bucket(&bucket, &["archive", "init", "s3://backup/etcd", "--unencrypted"]));
    let fields = "  archives: [{url: 's3://backup/etcd'}]\n  capture: {flushInterval: 1s, baseBackupSchedule: '@yearly'}\n";
    let start = |name| {
        start_in_bucket(
            &bucket,
            &place.configure(name, &cluster, "alerts: {maxLag: 15s}\n", fields),
        )
    };
    let (_writer, first) = start("a");
    put_and_wait(&cluster, &first, "one");
    let (_successor, second) = start("b");

    // A segment's name starts with its writer's epoch.
    server.proxy().reject(|request| {
        let is_of_first = request.contains("/log/0/00000000000000000001-");
        (request.starts_with("PUT") && is_of_first).then_some((503, "SlowDown"))
    });
    put_and_wait(&cluster, &second, "two");
    // The takeover causes a listing, which can explain one change.
    put_and_wait(&cluster, &first, "three");
    put_and_wait(&cluster, &first, "four");
    wait_until(&first, |view| {
        view["protection"]["state"] == "current" && alert(view, "ArchiveBehind").is_none()
    });
}

#[test]
fn lost_data_is_not_restorable_and_one_agent_replaces_it_once_a_day() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let archive = PathBuf::from(place.path("archive"));
    let fields = "  archives: [{url: HERE/archive}]\n  capture: {flushInterval: 1s, baseBackupSchedule: '@yearly'}\n";
    let configs = ["a", "b"].map(|name| place.configure(name, &cluster, "", fields));
    let doctor = |code| -> Value {
        let config = format!("--config={}", configs[0].display());
        serde_json::from_str(&exits(code, ["doctor", "-w=json", &config]).stdout).unwrap()
    };
    cluster.etcdctl(["put", "k", "one"]);
    let (mut writer, first) = start(&configs[0]);
    writer.wait_for("saved base backup");
    let (standby, second) = start(&configs[1]);
    put_and_wait(&cluster, &second, "two");

    zero(&files(&archive, "pack"));
    exits(3, ["archive", "verify", &place.path("archive")]);
    writer.wait_for("taking a base backup now");
    for address in [&first, &second] {
        let view = wait_until(address, |view| {
            view["protection"]["state"] == "current"
                && alert(view, "BackupLost")
                    .is_some_and(|it| !it["summary"].as_str().unwrap().contains("and now"))
        });
        assert_eq!(view["protection"]["verification"], "failed");
    }
    assert_eq!(files(&archive, "base").len(), 2);
    check_restore(&place, "two");
    assert_eq!(doctor(10)["protection"]["state"], "current");

    zero(&files(&archive, "pack"));
    exits(3, ["archive", "verify", &place.path("archive")]);
    wait_for_state(&first, "nothing");
    assert_eq!(doctor(10)["protection"]["state"], "nothing");
    standby.stop();
    let (standby, second) = start(&configs[1]);
    put_and_wait_for_writer(&cluster, &first);
    for address in [&first, &second] {
        assert_eq!(wait_for_state(address, "nothing")["standing"], "lost");
    }
    assert_eq!(files(&archive, "base").len(), 2);

    // The next base backup is a full one, whoever asks for it.
    done(["agent", "backup-now", "--wait", &format!("--config={}", configs[1].display())]);
    wait_for_state(&second, "current");
    check_restore(&place, "three");
    standby.stop();
    writer.stop();
}

/// Writes a key, and waits until the storage has acknowledged its segment.
fn put_and_wait_for_writer(cluster: &Cluster, address: &str) {
    let reply: Value =
        serde_json::from_str(&cluster.etcdctl(["put", "k", "three", "-w=json"])).unwrap();
    let deadline = Instant::now() + DEADLINE;
    let end = format!("}} {}", reply["header"]["revision"]);
    let is_written =
        |line: &str| line.starts_with("rekindle_archive_revision") && line.ends_with(&end);
    while !Guarding::metrics(address).lines().any(is_written) {
        assert!(poll_again(deadline));
    }
}

#[test]
fn a_corrupt_change_log_is_restorable_only_up_to_the_damage() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    // A pause keeps the agent from replacing the lost data.
    let fields =
        "  archives: [{url: HERE/archive}]\n  capture: {flushInterval: 1s}\n  paused: test\n";
    let (agent, address) = start(&place.configure("a", &cluster, "alerts: {maxLag: 5s}\n", fields));
    wait_for_state(&address, "current");
    put_and_wait(&cluster, &address, "one");
    let archive = PathBuf::from(place.path("archive"));
    put_and_wait(&cluster, &address, "two");
    let mut segments = files(&archive, "seg");
    segments.retain(|path| path.to_string_lossy().contains(&format!("-{0:020}-{0:020}-", 3)));
    let contents: Vec<_> = segments.iter().map(|path| fs::read(path).unwrap()).collect();
    put_and_wait(&cluster, &address, "three");

    segments.iter().for_each(|path| fs::remove_file(path).unwrap());
    let doctor = rekindle(["doctor", "--config", &place.path("a.yaml")]).output().unwrap();
    let doctor = String::from_utf8(doctor.stdout).unwrap();
    assert!(doctor.contains("BackupLost") && !doctor.contains("Not restorable"), "{doctor}");
    segments.iter().for_each(|path| fs::write(path, "corrupt").unwrap());
    exits(3, ["archive", "verify", &place.path("archive")]);
    // On a slow host, the archive is behind before the agent has read the verification.
    let view = wait_until(&address, |view| {
        let alerts = alert(view, "ArchiveBehind").zip(alert(view, "BackupLost"));
        view["protection"]["state"] == "until"
            && alerts.is_some_and(|(behind, lost)| behind["cause"] == lost["cause"])
    });
    assert_eq!(view["newest"]["revision"], 2, "{view:#}");

    for (path, bytes) in segments.iter().zip(contents) {
        fs::write(path, bytes).unwrap();
    }
    done(["archive", "verify", &place.path("archive")]);
    wait_until(&address, |view| {
        view["protection"]["state"] == "current" && alert(view, "BackupLost").is_none()
    });
    check_restore(&place, "three");
    agent.stop();
}

#[test]
fn a_missing_archive_or_snapshot_is_reported_and_not_created_again() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let more = "alerts: {maxLag: 5s}\n";
    let of_archive = place.configure("a", &cluster, more, "  archives: [{url: HERE/archive}]\n");
    let fields = "  snapshots: [{name: s, schedule: '@yearly', destinations: [HERE/s.db]}]\n";
    let of_snapshot = place.configure("b", &cluster, more, fields);
    let agents = [
        (of_archive, "archive", "nothing", "ArchiveBehind"),
        (of_snapshot, "s.db", "unknown", "BackupUnavailable"),
    ];
    let agents = agents.map(|(config, name, state, alert)| {
        let (agent, address) = start(&config);
        if name == "s.db" {
            done(["agent", "backup-now", "--wait", &format!("--config={}", config.display())]);
        }
        wait_until(&address, |view| view["protection"]["protected"] == true);
        fs::rename(place.path(name), place.path(&format!("{name}.moved"))).unwrap();
        (agent, address, name, state, alert)
    });
    cluster.etcdctl(["put", "k", "one"]);
    for (_, address, name, state, alert_name) in &agents {
        wait_until(address, |view| {
            view["protection"]["state"] == *state && alert(view, alert_name).is_some()
        });
        assert!(!Path::new(&place.path(name)).exists());
        fs::rename(place.path(&format!("{name}.moved")), place.path(name)).unwrap();
    }
    for (agent, address, _, _, alert_name) in agents {
        wait_until(&address, |view| {
            view["protection"]["protected"] == true && alert(view, alert_name).is_none()
        });
        agent.stop();
    }
}

#[test]
fn a_job_that_failed_during_an_outage_runs_again_when_it_ends() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let fields = "  archives: [{url: HERE/archive}]\n  capture: {enabled: false, baseBackupSchedule: '@yearly'}\n";
    let config = place.configure("a", &cluster, "", fields);
    let backup = ["agent", "backup-now", "--wait", &format!("--config={}", config.display())];
    let (agent, address) = start(&config);
    done(backup);
    fs::rename(place.path("archive"), place.path("moved")).unwrap();
    assert!(!rekindle(backup).output().unwrap().status.success());
    wait_until(&address, |view| {
        view["protection"]["state"] == "nothing" && alert(view, "JobFailed").is_some()
    });
    fs::rename(place.path("moved"), place.path("archive")).unwrap();
    wait_until(&address, |view| {
        view["protection"]["protected"] == true && alert(view, "JobFailed").is_none()
    });
    assert_eq!(files(Path::new(&place.path("archive")), "base").len(), 2);
    agent.stop();
}

#[test]
fn lost_keys_and_emptied_files_are_not_restorable() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let (key, spare) = (place.path("key.txt"), place.path("spare.txt"));
    done([
        "archive",
        "init",
        &place.path("sealed"),
        "--generate-keys",
        &key,
        "--generate-keys",
        &spare,
    ]);
    let fields = "  archives: [{url: HERE/sealed, identityFiles: [HERE/key.txt]}]\n";
    let of_archive = place.configure("a", &cluster, "", fields);
    let fields = "  snapshots: [{name: s, schedule: '@yearly', destinations: [HERE/s.db]}]\n";
    let of_snapshot = place.configure("b", &cluster, "", fields);
    let (agent, address) = start(&of_archive);
    let (saver, other) = start(&of_snapshot);
    done(["agent", "backup-now", "--wait", &format!("--config={}", of_snapshot.display())]);
    wait_for_state(&address, "current");
    wait_for_state(&other, "until");

    fs::write(place.path("s.db"), "").unwrap();
    fs::remove_dir_all(place.path("sealed/copies")).unwrap();
    fs::rename(place.path("sealed/keys"), place.path("keys")).unwrap();
    wait_for_state(&address, "unknown");
    wait_for_state(&other, "unknown");
    let doctor = exits(10, ["doctor", "-w=json", &format!("--config={}", of_archive.display())]);
    assert_eq!(
        serde_json::from_str::<Value>(&doctor.stdout).unwrap()["protection"]["state"],
        "unknown"
    );
    fs::rename(place.path("keys"), place.path("sealed/keys")).unwrap();
    wait_for_state(&address, "current");
    agent.stop();
    saver.stop();
}
