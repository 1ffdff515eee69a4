//! Every command that reads a WAL reports the records after a hole in it, and loses them only with consent.

use crate::harness::{done, exits, rekindle};
use crate::recovery::harness::member;
use crate::recovery::scene::Scene;
use crate::restore::command::{database, restore_alone};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Host, Hosts, Members, Sites};
use serde_json::Value;
use std::fs;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const KEYS: usize = 30;
const SECTOR: u64 = 512;

/// Writes one key, saves `night.db`, and writes the other keys. Returns the snapshot's path.
fn write_keys(scene: &Scene) -> String {
    let put = |number| scene.hosts.put(&format!("/{number}"), &"v".repeat(600));
    put(0);
    let snapshot = scene.path("night.db");
    let mut save = rekindle(["save", &snapshot, "--spool", &scene.path("spool")]);
    done(save.args(scene.reaching()));
    (1..KEYS).for_each(put);
    snapshot
}

/// A stopped single member whose database is that of the snapshot, and the snapshot's path.
fn stopped_member(version: Version) -> (Scene, String) {
    let scene = Scene::of(Hosts::with(version, Members(1)).start(), None);
    let snapshot = write_keys(&scene);
    let host = scene.hosts.host(0);
    host.end();
    let mut bytes = fs::read(&snapshot).unwrap();
    bytes.truncate(bytes.len() - rekindle_etcd::digest::DIGEST_BYTES);
    fs::write(database(&host.data_dir), bytes).unwrap();
    (scene, snapshot)
}

fn segment(host: &Host) -> PathBuf {
    host.data_dir.join("member/wal/0000000000000000-0000000000000000.wal")
}

/// The offset of the frame with the put of this key.
fn frame_of(host: &Host, number: usize) -> u64 {
    let (bytes, key) = (fs::read(segment(host)).unwrap(), format!("/{number}\x12"));
    let mut start = 0;
    loop {
        let length = u32::from_le_bytes(*bytes[start..].first_chunk().unwrap()) as usize;
        let end = start + 8 + length.next_multiple_of(8);
        if bytes[start..end].windows(key.len()).any(|found| found == key.as_bytes()) {
            return start as u64;
        }
        start = end;
    }
}

/// Zeroes a part of the WAL, and returns what it held.
fn zero(host: &Host, range: Range<u64>) -> Vec<u8> {
    let file = fs::File::options().read(true).write(true).open(segment(host)).unwrap();
    let mut old = vec![0; (range.end - range.start) as usize];
    file.read_exact_at(&mut old, range.start).unwrap();
    file.write_all_at(&vec![0; old.len()], range.start).unwrap();
    old
}

/// Zeroes whole sectors from the put of this key on, so that etcd takes it for the end of the log.
fn zero_from(host: &Host, number: usize) {
    let start = frame_of(host, number);
    zero(host, start..start.next_multiple_of(SECTOR) + SECTOR);
}

#[track_caller]
fn reports_the_hole(text: &str) {
    let parts = ["readable only up to raft index", "although it has entries up to index"];
    assert!(parts.iter().all(|part| text.contains(part)), "{text}");
}

#[test]
fn salvage_reports_a_hole_wherever_it_is() {
    for version in Version::ALL {
        let (scene, snapshot) = stopped_member(version);
        let host = scene.hosts.host(0);
        let wal = host.data_dir.join("member/wal").display().to_string();
        let salvage = |code, output: &str, more: &[&str]| {
            let output = scene.path(output);
            let mut salvage = rekindle(["salvage", &snapshot, "--wal-dir", &wal, "-w=json"]);
            let printed = exits(code, salvage.args(["--output", &output]).args(more));
            assert_eq!(Path::new(&output).exists(), code == 0);
            serde_json::from_str::<Value>(&printed.stdout).unwrap()
        };
        assert_eq!(salvage(0, "intact.db", &[])["keys"], KEYS, "{version}");
        let (middle, late) = (frame_of(host, 10), frame_of(host, KEYS - 2));
        for hole in [0..4096, 3 * 4096..4 * 4096, middle..middle + 8, late..late + 2 * SECTOR] {
            let old = zero(host, hole.clone());
            let report = salvage(4, "refused.db", &[]);
            let index = |name| report["wal"][name].as_u64().unwrap();
            assert_eq!(report["hasLoss"], true, "{version}, {hole:?}");
            assert!(index("lastReadIndex") < index("lastSeenIndex"), "{version}: {report}");
            let file = fs::File::options().write(true).open(segment(host)).unwrap();
            file.write_all_at(&old, hole.start).unwrap();
        }
        zero_from(host, 10);
        assert_eq!(salvage(0, "accepted.db", &["--accept-loss"])["keys"], 10, "{version}");
    }
}

#[test]
fn doctor_reports_a_hole_and_restore_requires_consent() {
    let (scene, _) = stopped_member(Version::LATEST);
    let host = scene.hosts.host(0);
    zero_from(host, 10);

    let mut doctor = rekindle(["doctor", "-w=json", "--timeout=3s"]);
    let output = doctor.args(member(&scene.hosts, host)).output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["findings"][0]["name"], "Damaged", "{report}");
    reports_the_hole(&report["findings"][0].to_string());

    let data = host.data_dir.display().to_string();
    let export = rekindle(["archive", "export", &data, &scene.path("exported.db")]);
    reports_the_hole(&exits(4, export).all());

    let sites = Sites::new(Members(1));
    reports_the_hole(&exits(4, restore_alone(&host.data_dir, &sites, &[])).all());
    done(restore_alone(&host.data_dir, &sites, &["--allow-wal-loss"]));
    let cluster = Cluster::with(Version::LATEST).on(sites).start();
    assert_eq!(cluster.etcdctl(["get", "--prefix", "/", "--keys-only"]).matches('/').count(), 10);
    cluster.etcdctl(["put", "written", "after the restore"]);
}

/// The hole hides the first entry that the database lacks, so no readable entry is unapplied.
#[test]
fn recover_requires_consent_for_every_source() {
    let (scene, snapshot) = stopped_member(Version::LATEST);
    let host = scene.hosts.host(0);
    zero_from(host, 1);
    let copy = scene.path("copy");
    assert!(
        Command::new("cp").arg("-a").arg(&host.data_dir).arg(&copy).status().unwrap().success()
    );
    let etcd = format!("--etcd={}", Version::LATEST.binary("etcd").display());
    for source in [&[][..], &["--from=m0"], &[&snapshot], &[&copy], &[&copy, &etcd]] {
        reports_the_hole(&exits(4, scene.recover(source)).all());
        assert!(!host.runs());
    }
    done(scene.recover(&[&copy, &etcd, "--allow-wal-loss"]));
    scene.has(1);
}

#[test]
fn recover_does_not_silently_prefer_an_older_member() {
    let scene = Scene::of(Hosts::start(Version::LATEST, Members(3), false), None);
    scene.fill(0, 1);
    scene.hosts.take_down(0, Host::end);
    scene.fill(1, KEYS);
    scene.hosts.host(1).end();
    scene.hosts.host(2).lose();
    zero_from(scene.hosts.host(1), 10);
    let refused = exits(4, scene.recover(&[])).all();
    reports_the_hole(&refused);
    assert!(refused.contains("--allow-wal-loss"), "{refused}");
    done(scene.recover(&["--allow-wal-loss"]));
    scene.hosts.wait_until_they_serve();
    scene.hosts.put("written", "after the recovery");
}
