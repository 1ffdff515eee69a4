//! A restore reproduces the captured changes.

use crate::capture::harness::{
    KvHash, Place, Terminal, archived_hash, hash, put, revision_of, transaction,
};
use crate::harness::{DEADLINE, done};
use rekindle_archive::{Archive, Store};
use rekindle_etcd::ClusterId;
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::{Version, poll_again};
use std::collections::BTreeMap;
use std::time::Instant;

/// Makes changes of every kind, and records the member hash of each resulting revision in `known`.
pub fn work(cluster: &Cluster, round: i64, known: &mut BTreeMap<i64, KvHash>) {
    let granted = cluster.etcdctl(["lease", "grant", "600"]);
    let lease = format!("--lease={}", granted.split(' ').nth(1).unwrap());
    transaction(cluster, &format!("put z {round}\ndel key-1\nput a {round}\nput key-9 x\n"));
    cluster.etcdctl(["put", &format!("key-{round}"), "leased", &lease]);
    cluster.etcdctl(["put", "empty", ""]);
    cluster.etcdctl(["put", "key-1", "anew"]);
    let many: String = (0..100).map(|n| format!("put many-{n} {round}\n")).collect();
    transaction(cluster, &many);
    let deleted = cluster.etcdctl_json(["del", "--prefix", "key-"]);
    let last = revision_of(&deleted);
    for revision in last - 5..=last {
        known.insert(revision, hash(cluster, revision));
    }
}

/// Capture resumes after repeated kills, without a new snapshot or a gap.
#[test]
fn killed_capture_resumes() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let mut known = BTreeMap::new();
    let mut first = place.capture(&cluster, "host", &[]);
    first.wait_for("writing to archive");
    // Capture has configured its allocator, in the process that was started.
    assert!(first.environment().contains("MIMALLOC_PURGE_DELAY=0"));
    work(&cluster, 0, &mut known);
    first.stop();
    for round in 1..5 {
        let mut capturing = place.capture(&cluster, "host", &[]);
        capturing.wait_for("writing to archive");
        work(&cluster, round, &mut known);
        capturing.kill();
    }
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("writing to archive");
    let printed = capturing.stop();
    assert!(!printed.iter().any(|line| line.contains("saved base backup")), "{printed:#?}");
    for (revision, hash) in &known {
        assert_eq!(archived_hash(&place.at(revision)), *hash, "{revision}");
    }
    // `--latest` also copies the change log, because the base backup can be hours older than the
    // newest point.
    let (archive, copied) = (place.archive(), place.path().join("copied"));
    let [from, to] = [&archive, &copied].map(|it| it.to_str().unwrap());
    done(["archive", "copy", from, to, "--latest"]);
    assert_eq!(archived_hash(&format!("{to}@latest")), *known.last_key_value().unwrap().1);
    let listed = done(["archive", "list", "-w=json", place.archive().to_str().unwrap()]);
    let listed: serde_json::Value = serde_json::from_str(&listed).unwrap();
    assert_eq!(listed["restorePoints"].as_array().unwrap().len(), 1, "{listed}");
}

/// On every etcd version, member hashes are stored with the change log and match it, before and
/// after a compaction.
#[test]
fn member_hashes_are_recorded_as_witnesses() {
    std::thread::scope(|threads| {
        for version in Version::ALL {
            threads.spawn(move || check_witnesses(version));
        }
    });
}

/// After a check, capture pauses for a multiple of the scan time, which is minutes on a busy machine.
/// Each check is therefore the first of its process.
fn check_witnesses(version: Version) {
    let cluster = Cluster::start(version, Members(3));
    let place = Place::new();
    let archive = Archive::open(Store::directory(&place.archive()).unwrap()).unwrap();
    let mut known = BTreeMap::new();
    for round in 0..2 {
        work(&cluster, round, &mut known);
        let last = *known.last_key_value().unwrap().0;
        let before = archive.witnesses().unwrap().len();
        let mut capturing = place.capture(&cluster, "host", &["--hash-check-interval=1s"]);
        capturing.wait_for("(members checked: 3)");
        let deadline = Instant::now() + DEADLINE;
        while archive.witnesses().unwrap().len() < before + 3 {
            assert!(poll_again(deadline), "{version}: the member hashes were not stored");
        }
        capturing.stop();
        cluster.etcdctl(["compact", "--physical", &last.to_string()]);
    }
    let location = place.archive().display().to_string();
    let report = done(["archive", "verify", "--level=proven", "-w=json", &location]);
    let report: serde_json::Value = serde_json::from_str(&report).unwrap();
    assert!(report["witnesses"].as_u64().unwrap() >= 3, "{version}: {report}");
    assert_eq!(report["verdict"], "OK", "{version}: {report}");
}

/// etcd 3.4 drops the deletes of the revision at which it is compacted. A watch that starts there
/// delivers half a transaction. Logging it would resurrect the deleted key.
#[test]
fn partial_transaction_is_not_logged() {
    let cluster = Cluster::start(Version::V3_4, Members(1));
    let place = Place::new();
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("writing to archive");
    let half = put(&cluster, "secret", "1") + 1;
    capturing.stop();
    transaction(&cluster, "del secret\nput other 1\n");
    cluster.etcdctl(["compact", "--physical", &half.to_string()]);
    // Block the first snapshot's file name, so that revisions are written between the start of the
    // watch and the base backup.
    let id = cluster.etcdctl_json(["get", "other"])["header"]["cluster_id"].as_u64().unwrap();
    let taken = place.path().join(format!("host/capture-{}.db.part", ClusterId(id)));
    std::fs::create_dir(&taken).unwrap();
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("cannot take a snapshot");
    let revisions = ["a", "b"].map(|key| put(&cluster, key, ""));
    std::fs::remove_dir(taken).unwrap();
    capturing.wait_for("saved base backup");
    capturing.stop();
    for revision in revisions {
        assert_eq!(archived_hash(&place.at(revision)), hash(&cluster, revision), "{revision}");
    }
}

#[test]
fn terminal_shows_progress() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let [archive, spool] =
        [place.archive(), place.path().join("spool")].map(|it| it.display().to_string());
    let endpoint = &cluster.client_urls()[0];
    let words = ["capture", "--archive", &archive, "--spool", &spool, "--endpoints", endpoint];
    let mut terminal = Terminal::run(&[&words[..], &["--flush-interval=1s"]].concat());
    terminal.wait_for("writing to archive");
    let revision = put(&cluster, "a", "1");
    terminal.wait_for(&format!("revision: {revision}; {archive} is at revision {revision} ("));
    let (code, screen) = terminal.answer("\x03");
    assert!(code == Some(0) && screen.contains("stopped: last received revision: 2"), "{screen}");
}
