//! `save` beside `capture` in an encrypted archive, with and without a rollback of etcd's disk.

use crate::capture::harness::{Place, hash, opened_hash, put};
use crate::harness::rekindle;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

/// Saves without a private key from the host of that name; returns the exit code and the JSON output.
fn save(place: &Place, cluster: &Cluster, host: &str) -> (Option<i32>, Value) {
    let mut save = rekindle(["save", "-w=json", "--endpoints", cluster.member(0).client_url()]);
    let output = save.arg(place.archive()).arg("--spool").arg(place.path().join(host)).output();
    let output = output.unwrap();
    (output.status.code(), serde_json::from_slice(&output.stdout).unwrap())
}

#[test]
fn a_save_starts_a_timeline_only_after_a_rollback() {
    let (cluster, keys) =
        (Cluster::start(Version::LATEST, Members(1)), tempfile::tempdir().unwrap());
    let identity = keys.path().join("identity").display().to_string();
    let place = Place::with(&["--generate-keys", &identity]);
    let (member, image) = (cluster.member(0), place.path().join("image"));
    let write = |value: &str, count| (0..count).map(|_| put(&cluster, "key", value)).max().unwrap();
    let capture_some = |value: &str| {
        let mut capturing = place.capture(&cluster, "host", &[]);
        capturing.wait_for("writing to archive");
        place.wait_until_it_has(write(value, 3));
        capturing
    };
    write("first", 1);

    // Another host has neither the journal nor a digest table.
    let capturing = capture_some("both");
    let (code, beside) = save(&place, &cluster, "other host");
    assert_eq!(code, Some(0));
    let timeline = beside["timeline"].as_str().unwrap();
    assert_eq!(fs::read_dir(place.archive().join("timelines")).unwrap().count(), 1);
    place.wait_until_it_has(write("both", 1));
    capturing.stop();

    // After a restart of etcd, the journal of the stopped capture confirms it.
    member.stop();
    copy(member.data_dir(), &image);
    member.start();
    let (code, restarted) = save(&place, &cluster, "host");
    assert_eq!((code, &restarted["timeline"]), (Some(0), &beside["timeline"]));
    assert_eq!(restarted["comparison"], "agreed");
    capture_some("old").stop();

    member.stop();
    fs::remove_dir_all(member.data_dir()).unwrap();
    fs::rename(&image, member.data_dir()).unwrap();
    member.start();
    let reused = write("new", 2);
    write("new", 8);
    let (code, forked) = save(&place, &cluster, "host");
    assert_eq!(code, Some(3));
    let new_timeline = forked["timeline"].as_str().unwrap();
    assert_ne!(new_timeline, timeline);
    let key = ["--identity", &identity];
    assert_eq!(place.plan(reused, &key).0, Some(4));
    let archived = opened_hash(&place.at(format!("{new_timeline}:{reused}")), &key);
    assert_eq!(archived, hash(&cluster, reused));
}

/// The archive's log ends at revision 25, the disk went back to 5, and the newest base backup is of 35.
#[test]
fn two_histories_that_the_released_version_joined_are_not_mixed_up() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/474910f/data");
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    copy(&golden.join("rolled-back"), &path("a"));
    copy(&golden.join("identity.txt"), &path("identity"));
    fs::set_permissions(path("identity"), fs::Permissions::from_mode(0o600)).unwrap();
    let run = |line: &str| {
        let mut command = rekindle(line.split(' '));
        command.env("REKINDLE_IDENTITY", "identity").current_dir(directory.path()).output().unwrap()
    };
    for (line, code) in [
        ("archive verify a --level proven", 3),
        ("archive verify a", 3),
        ("archive verify a@15", 3),
        ("archive verify a@4", 0),
        ("restore a --to-revision 15 --dry-run", 4),
        ("archive export a@15 exported.db", 4),
        ("get a@15 k", 4),
        ("history a@15 k", 4),
        ("history a k", 3),
        ("diff a@15 a", 4),
    ] {
        let output = run(line);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{line}: {stderr}");
    }

    // The expected values are etcd's own. The refusal names a point for each history.
    let hash = |point: &str| {
        let output = run(&format!("hashkv {point} -w json")).stdout;
        serde_json::from_slice::<Value>(&output).unwrap()["hash"].as_u64().unwrap()
    };
    assert_eq!([hash("a@4"), hash("a")], [2_599_755_711, 992_161_126]);
    let refusal = String::from_utf8(run("hashkv a@15").stderr).unwrap();
    let offered = refusal.split_whitespace().filter(|word| word.contains(".base:"));
    assert_eq!(offered.map(hash).collect::<Vec<_>>(), [3_730_763_962, 1_901_766_960]);
}

#[test]
fn changes_captured_after_an_unconfirmed_save_are_restored() {
    let (cluster, keys) =
        (Cluster::start(Version::LATEST, Members(1)), tempfile::tempdir().unwrap());
    let identity = keys.path().join("identity").display().to_string();
    let place = Place::with(&["--generate-keys", &identity]);
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("writing to archive");
    place.wait_until_it_has(put(&cluster, "key", "captured"));
    // After an election, and without a running capture, another host cannot confirm the timeline.
    capturing.freeze();
    cluster.member(0).stop();
    cluster.member(0).start();
    let saved = put(&cluster, "key", "saved");
    assert_eq!(save(&place, &cluster, "other host").0, Some(0));
    capturing.thaw();
    place.wait_until_it_has(saved);
    place.wait_until_it_has(put(&cluster, "key", "later"));
    capturing.stop();

    let key = ["--identity", &identity];
    for point in [jiff::Timestamp::now().to_string(), "latest".to_owned()] {
        assert_eq!(opened_hash(&place.at(&point), &key), hash(&cluster, saved + 1), "{point}");
    }
}
