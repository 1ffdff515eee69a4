//! A restore or an export uses every write that its source or its host has, or is refused.

use crate::harness::{Logged, done, exits, rekindle, shift_clock};
use crate::recovery::journal::{strand_writes, wait_until_journaled};
use crate::recovery::scene::Scene;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Host, Hosts, Members};
use rekindle_testkit::stores::S3Server;
use serde_json::json;
use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

/// A command with the configuration of a host.
fn on(scene: &Scene, host: usize, words: &[&str]) -> Command {
    let mut command = rekindle(["--config", &scene.path(&format!("m{host}.yaml"))]);
    command.args(words);
    command
}

/// Restores the member of a host by hand.
fn restore(scene: &Scene, number: usize, source: &str, more: &[&str]) -> Command {
    let host = scene.hosts.host(number);
    let members = scene.hosts.iter().map(Host::initial).collect::<Vec<_>>().join(",");
    let mut command = on(scene, number, &["restore", source, "--yes", "--name", &host.name]);
    command.args(["--initial-cluster", &members]).arg("--data-dir").arg(&host.data_dir).args(more);
    command
}

/// The `ARCHIVE@TIMELINE:REVISION` that a command has printed.
#[track_caller]
fn printed_point(scene: &Scene, text: &str) -> String {
    let prefix = format!("{}@", scene.path("archive"));
    let words = text.split_whitespace().map(|word| word.trim_matches([',', '\'', '`']));
    let mut points = words.filter(|word| word.starts_with(&prefix) && word.contains(':'));
    let point = points.find(|word| word.ends_with(|last: char| last.is_ascii_digit()));
    point.unwrap_or_else(|| panic!("{text}")).to_owned()
}

fn archive_has_last_write(scene: &Scene) -> bool {
    let mut get = rekindle(["get", &format!("{}@latest", scene.path("archive")), "/9"]);
    get.output().unwrap().status.success()
}

/// A lost cluster whose archive has 5 keys. The journal of `host` has 5 more.
fn lost_cluster(members: usize, host: &str) -> (Scene, String) {
    let scene = Scene::new(members);
    drop(strand_writes(&scene, &[host]));
    scene.hosts.iter().for_each(Host::lose);
    let latest = format!("{}@latest", scene.path("archive"));
    (scene, latest)
}

#[test]
fn restore_delivers_a_journal_and_names_the_point_for_every_host() {
    let (scene, latest) = lost_cluster(3, "m1");
    // The first host must not advise a point that lacks another host's journal.
    let first = done(restore(&scene, 0, &latest, &[]));
    assert!(!first.split("next:").nth(1).unwrap().contains('@'), "{first}");
    let point = printed_point(&scene, &exits(0, restore(&scene, 1, &latest, &[])).stderr);
    for host in [0, 2] {
        done(restore(&scene, host, &point, &[]));
    }
    scene.hosts.iter().for_each(Host::begin);
    scene.has(10);
}

#[test]
fn a_journal_counts_whatever_its_age() {
    let (scene, _) = lost_cluster(1, "m0");
    let mut recover = scene.recover(&[&scene.path("archive")]);
    shift_clock(&mut recover, 2);
    done(recover);
    scene.has(10);
}

/// The archive rejected writes before the capture had written anything to it.
#[test]
fn the_journal_of_a_new_capture_counts() {
    for has_gap in [false, true] {
        let scene = Scene::new(1);
        let archive = scene.path("archive");
        scene.fill(0, 5);
        scene.save();
        let timeline =
            fs::read_dir(format!("{archive}/timelines")).unwrap().next().unwrap().unwrap();
        // A file in place of a directory also stops root.
        let blocked = timeline.path().join("writers");
        fs::write(&blocked, "").unwrap();
        scene.fill(5, if has_gap { 8 } else { 5 });
        let capture = Logged::start(on(&scene, 0, &["capture", "--archive", &archive]));
        wait_until_journaled(&scene, "m0");
        scene.fill(5, 10);
        wait_until_journaled(&scene, "m0");
        capture.kill();
        scene.hosts.host(0).lose();
        fs::remove_file(blocked).unwrap();
        if has_gap {
            exits(4, restore(&scene, 0, &archive, &[]));
        } else {
            done(restore(&scene, 0, &archive, &[]));
            scene.hosts.host(0).begin();
            scene.has(10);
        }
    }
}

#[test]
fn dry_runs_copies_and_exports_never_write_to_the_archive() {
    let (scene, latest) = lost_cluster(1, "m0");
    done(restore(&scene, 0, &latest, &["--dry-run"]));
    let copy = ["restore", &latest, "--copy", "--data-dir", &scene.path("copy")];
    exits(4, on(&scene, 0, &copy));
    let export = |source: &str, file: &str, more: &[&str]| {
        on(&scene, 0, &[&["archive", "export", source, &scene.path(file)], more].concat())
    };
    let point = printed_point(&scene, &exits(4, export(&latest, "refused.db", &[])).stderr);
    done(export(&point, "chosen.db", &[]));
    done(export(&latest, "accepted.db", &["--accept-loss"]));
    assert!(!archive_has_last_write(&scene));
    // A point that the user chose omits nothing after it.
    done(restore(&scene, 0, &point, &[]));
    assert!(!archive_has_last_write(&scene));
    scene.hosts.host(0).begin();
    scene.has(5);
}

#[test]
fn the_journal_of_a_running_cluster_is_no_omission() {
    let scene = Scene::new(1);
    let _captures = strand_writes(&scene, &["m0"]);
    let (archive, spool) = (scene.path("archive"), scene.path("state-m0/clusters/prod/spool"));
    done(on(&scene, 0, &["archive", "export", &archive, &scene.path("configured.db")]));
    done(["archive", "export", &archive, &scene.path("plain.db"), "--spool", &spool]);
    assert!(!archive_has_last_write(&scene));
}

/// A proxy or a load balancer accepts connections although the member behind it is gone.
#[test]
fn an_unknown_server_at_a_peer_url_is_not_the_running_cluster() {
    let (scene, latest) = lost_cluster(1, "m0");
    let peer = scene.hosts.host(0).peer_url.trim_start_matches("http://");
    let listener = TcpListener::bind(peer).unwrap();
    std::thread::spawn(move || listener.incoming().for_each(drop));
    let spool = scene.path("state-m0/clusters/prod/spool");
    exits(4, ["archive", "export", &latest, &scene.path("exported.db"), "--spool", &spool]);
}

#[test]
fn a_failed_upload_is_refused_with_the_archived_point() {
    let (scene, latest) = lost_cluster(1, "m0");
    // The next writer's claim cannot be created, even by root.
    let timeline = fs::read_dir(scene.path("archive/timelines")).unwrap().next().unwrap().unwrap();
    let writers = timeline.path().join("writers");
    fs::remove_dir_all(&writers).unwrap();
    fs::write(&writers, "").unwrap();
    let point = printed_point(&scene, &exits(4, restore(&scene, 0, &latest, &[])).stderr);
    done(restore(&scene, 0, &point, &[]));
    scene.hosts.host(0).begin();
    scene.has(5);
}

#[test]
fn a_journal_never_brings_back_an_erased_key() {
    let scene = Scene::new(1);
    scene.hosts.put("/9", "secret");
    scene.hosts.etcdctl(&["del", "/9"]);
    drop(strand_writes(&scene, &["m0"]));
    scene.hosts.host(0).lose();
    let archive = scene.path("archive");
    done(["archive", "forget", &archive, "/9", "--yes"]);
    for days in [0, 2] {
        let mut restore = restore(&scene, 0, &archive, &[]);
        shift_clock(&mut restore, days);
        exits(4, restore);
    }
    done(restore(&scene, 0, &archive, &["--accept-loss"]));
    assert!(!archive_has_last_write(&scene));
    scene.hosts.host(0).begin();
    scene.has(5);
}

#[test]
fn the_newest_backup_does_not_replace_newer_data_unasked() {
    let scene = Scene::new(1).with_later_writes();
    scene.hosts.host(0).end();
    let refused = exits(4, restore(&scene, 0, &scene.path("archive"), &[])).stderr;
    done(restore(&scene, 0, &printed_point(&scene, &refused), &[]));
    // A bump is no write, so the restore can be repeated.
    done(restore(&scene, 0, &scene.path("archive"), &[]));
    scene.hosts.host(0).begin();
    scene.has(5);
}

/// The archive shows the revisions of an earlier restore, which neither the file nor the empty disk does.
#[test]
fn a_snapshot_is_bumped_above_the_revisions_of_the_configured_archive() {
    let scene = Scene::new(1);
    let (host, snapshot) = (scene.hosts.host(0), scene.path("snapshot.db"));
    let revision =
        || scene.hosts.etcdctl_json(&["get", "/"])["header"]["revision"].as_i64().unwrap();
    scene.fill(0, 5);
    scene.hosts.etcdctl(&["snapshot", "save", &snapshot]);
    let mut seen = revision();
    for is_by_hand in [true, true, false] {
        host.lose();
        if is_by_hand {
            done(restore(&scene, 0, &snapshot, &[]));
            host.begin();
        } else {
            done(scene.recover(&[&snapshot, "--config", &scene.path("m0.yaml")]));
        }
        scene.hosts.wait_until_they_serve();
        assert!(revision() > seen);
        scene.has(5);
        seen = revision();
        done(on(&scene, 0, &["save", &scene.path("archive"), "--allow-history-loss"]));
    }
}

#[test]
fn a_slow_archive_still_raises_the_bump_of_a_snapshot() {
    let (scene, server) = (Scene::new(1), S3Server::minio());
    let (bucket, snapshot) = (server.bucket("bucket"), scene.path("snapshot.db"));
    let variables: BTreeMap<_, _> = bucket.variables.iter().cloned().collect();
    let storage = json!({"endpointUrl": bucket.endpoint_url, "env": variables});
    let (config, archive) = (scene.path("m0.yaml"), bucket.url("etcd"));
    let text = fs::read_to_string(&config).unwrap();
    let local = format!("{{place: {}}}", scene.path("archive"));
    fs::write(
        &config,
        text.replace(&local, &json!({"url": archive, "storage": storage}).to_string()),
    )
    .unwrap();
    done(on(&scene, 0, &["archive", "init", &archive, "--unencrypted"]));
    scene.fill(0, 5);
    scene.hosts.etcdctl(&["snapshot", "save", &snapshot]);
    let restore_snapshot = || {
        scene.hosts.host(0).lose();
        done(restore(&scene, 0, &snapshot, &[]));
        scene.hosts.host(0).begin();
        scene.has(5);
        scene.revision()
    };
    let seen = restore_snapshot();
    done(on(&scene, 0, &["save", &archive]));
    server.proxy().reject(|request| {
        if request.lines().next().unwrap().contains("timelines") {
            std::thread::park_timeout(Duration::from_secs(11));
        }
        None
    });
    assert!(restore_snapshot() > seen + 1_000_000);
}

#[test]
fn v2_keys_are_an_omission() {
    let hosts = Hosts::with(Version::V3_5, Members(1)).flag("--enable-v2").start();
    let scene = Scene::of(hosts, None).with_later_writes();
    let host = scene.hosts.host(0);
    let mut stream = TcpStream::connect(host.client_url.trim_start_matches("http://")).unwrap();
    let request = "PUT /v2/keys/a?value=1 HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    stream.write_all(request.as_bytes()).unwrap();
    stream.read_to_end(&mut Vec::new()).unwrap();
    host.end();
    let (data, point) =
        (host.data_dir.display().to_string(), format!("{}@6", scene.path("archive")));
    exits(4, ["archive", "export", &data, &scene.path("exported.db")]);
    exits(4, restore(&scene, 0, &point, &[]));
    exits(4, scene.recover(&[&point]));
    done(scene.recover(&[&point, "--accept-loss"]));
    scene.has(5);
}
