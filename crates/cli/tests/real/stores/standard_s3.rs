//! Archives and snapshots on an S3 server without vendor headers. `cargo xtask stores` runs these tests against
//! SeaweedFS and Ceph.

use crate::harness::{Background, done, failed, wait_until_found};
use crate::restore::command::KEEP_REVISION;
use crate::stores::command::{endpoint, endpoints_flag, with_bucket};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::stores::{Bucket, S3Server};
use serde_json::Value;
use std::process::{Command, Stdio};

fn json(command: &mut Command) -> Value {
    serde_json::from_str(&done(command.arg("-w=json"))).unwrap()
}

/// Takes an encrypted archive through init, save, capture, verify, prune and restore.
pub fn check_encrypted_archive(bucket: &Bucket, signed: bool) {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let scratch = tempfile::tempdir().unwrap();
    let path = |name: &str| scratch.path().join(name).display().to_string();
    let url = bucket.url(if signed { "signed" } else { "encrypted" });
    let (identity, signing_key, spool) = (path("identity"), path("signing-key"), path("spool"));
    let command = |words: &[&str]| {
        let mut command = with_bucket(bucket);
        command.args(words).arg(endpoint(bucket));
        command.envs(signed.then_some(("REKINDLE_SIGNING_KEY", &signing_key)));
        command
    };
    let writer = |words: &[&str]| {
        let mut command = command(words);
        command.args(["--spool", &spool, &endpoints_flag(&cluster)]);
        command
    };
    let reader = |words: &[&str]| {
        let mut command = command(words);
        command.args(["--identity", &identity]);
        command
    };
    let mut init = command(&["archive", "init", &url, "--generate-keys", &identity]);
    done(init.args(signed.then(|| format!("--generate-signing-key={signing_key}"))));
    for value in ["2", "3"] {
        cluster.etcdctl(["put", "a", value]);
        done(writer(&["save", &url]));
    }

    let mut capture = writer(&["capture", "--archive", &url, "--flush-interval=1s"]);
    let capture = Background(capture.stdout(Stdio::null()).spawn().unwrap());
    // Capture may store the first of these in a base backup. The second one is in the change log.
    for revision in ["4", "5"] {
        cluster.etcdctl(["put", "a", revision]);
        wait_until_found(|| reader(&["hashkv", &format!("{url}@{revision}")]));
    }
    drop(capture);
    let live_hash = cluster.etcdctl_json(["endpoint", "hashkv"])[0]["HashKV"]["hash"].clone();
    let check_restore = |name: &str| {
        let verified = json(&mut reader(&["archive", "verify", &url, "--level=proven"]));
        assert_eq!(verified["verdict"], "OK");
        let mut restore = reader(&["restore", &format!("{url}@5"), "--allow-live-peers"]);
        done(restore.args(["--data-dir", &path(name), "--spool", &spool, KEEP_REVISION]));
        assert_eq!(json(&mut command(&["hashkv", &path(name)]))["hash"], live_hash);
    };
    check_restore("from-log");

    done(writer(&["save", &url]));
    let oldest_base =
        || json(&mut command(&["archive", "list", &url]))["restorePoints"][0]["revision"].as_i64();
    assert_eq!(oldest_base(), Some(2));
    done(reader(&["archive", "prune", &url, "--keep-last=1", "--pitr-window=0", "--yes"]));
    assert!(oldest_base() > Some(2));
    check_restore("after-prune");
}

#[test]
fn encrypted_archive() {
    check_encrypted_archive(&S3Server::start().bucket("bucket"), false);
}

#[test]
fn signed_archive() {
    check_encrypted_archive(&S3Server::start().bucket("bucket"), true);
}

#[test]
fn plain_snapshot() {
    let server = S3Server::start();
    check_plain_snapshot(&server.bucket("bucket"));
}

/// Saves a snapshot twice under one name, and reads it back.
pub fn check_plain_snapshot(bucket: &Bucket) {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let scratch = tempfile::tempdir().unwrap();
    let url = bucket.url("snapshots/latest.db");
    let command = |name: &str| {
        let mut command = with_bucket(bucket);
        command.args([name, &url, &endpoint(bucket), "--spool"]).arg(scratch.path());
        command
    };
    failed(6, command("status"));
    for revision in [2, 3] {
        cluster.etcdctl(["put", "a", "1"]);
        done(command("save").arg(endpoints_flag(&cluster)));
        assert_eq!(json(command("status").arg("--verify-hash"))["revision"], revision);
    }
}
