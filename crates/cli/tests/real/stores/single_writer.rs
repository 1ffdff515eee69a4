//! Storage without conditional writes. `cargo xtask stores` runs the first test against Garage.

use crate::harness::{Background, done, exits, failed, wait_until_found};
use crate::stores::command::{endpoint, endpoints_flag, with_bucket};
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::stores::{Bucket, S3Server};
use rekindle_testkit::{Version, poll_again};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

fn command(bucket: &Bucket, words: &[&str]) -> Command {
    let mut command = with_bucket(bucket);
    command.args(words).arg(endpoint(bucket));
    command
}

/// Checks that `init` requires the flag, and that the probe says so.
fn check_init(bucket: &Bucket, archive: &str) {
    let output = command(bucket, &["archive", "probe", archive, "-w=json"]).output().unwrap();
    assert_eq!(output.status.code(), Some(4), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let modes = json!({ "archive": false, "single_writer_archive": true, "snapshots": true });
    assert_eq!(report["modes"], modes, "{report}");
    let mut init = command(bucket, &["archive", "init", archive, "--unencrypted"]);
    let refusal = failed(4, &mut init);
    assert!(refusal.contains("--single-writer") && refusal.contains("snapshot"), "{refusal}");
    done(init.arg("--single-writer"));
}

#[test]
fn one_capture_writes_and_can_move_to_another_host() {
    let server = S3Server::without_conditional_writes();
    let bucket = server.bucket("bucket");
    let (archive, directory) = (bucket.url("etcd"), tempfile::tempdir().unwrap());
    let path = |name: &str| directory.path().join(name).display().to_string();
    check_init(&bucket, &archive);

    let cluster = Cluster::start(Version::V3_5_16, Members(1));
    let capture = |host: &str| {
        let mut capture =
            command(&bucket, &["capture", "--archive", &archive, "--flush-interval=1s"]);
        capture.args(["--spool", &path(host), &endpoints_flag(&cluster)]).env_remove("RUST_LOG");
        Background(capture.stdout(Stdio::null()).spawn().unwrap())
    };
    let put = || cluster.etcdctl_json(["put", "key", "value"])["header"]["revision"].clone();
    let deadline = Instant::now() + Duration::from_secs(90);
    let archive_a_change = || {
        let point = format!("{archive}@{}", put());
        wait_until_found(|| command(&bucket, &["hashkv", &point]));
        point
    };
    let mut first = capture("first");
    archive_a_change();
    archive_a_change();
    let mut second = capture("second");
    let status = loop {
        put();
        match second.0.try_wait().unwrap() {
            Some(status) => break status,
            None => assert!(poll_again(deadline), "the second writer keeps running"),
        }
    };
    assert_eq!(status.code(), Some(4));
    // Taking over from a killed writer takes six flush intervals, so only the slow lane does it.
    if std::env::var_os("REKINDLE_TEST_S3").is_none() {
        kill_process(Pid::from_child(&first.0), Signal::TERM).unwrap();
        first.0.wait().unwrap();
    }
    drop(first);
    let moved = capture("third");
    let point = archive_a_change();
    drop(moved);
    done(command(&bucket, &["archive", "verify", &archive, "--level=proven"]));
    done(command(&bucket, &["restore", &point, "--data-dir", &path("restored")]));
}

#[test]
fn rejected_headers_are_avoided_and_copies_have_their_own_mode() {
    let server = S3Server::minio();
    let bucket = server.bucket("bucket");
    server.proxy().reject(|head| {
        let headers = ["\nif-none-match:", "\nif-match:", "\nx-amz-checksum-"];
        headers.iter().any(|header| head.contains(header)).then_some((501, "NotImplemented"))
    });
    let (archive, directory) = (bucket.url("etcd"), tempfile::tempdir().unwrap());
    check_init(&bucket, &archive);

    let local = directory.path().display().to_string();
    done(command(&bucket, &["archive", "copy", &archive, &local]));
    let file = std::fs::read_to_string(directory.path().join("archive.json")).unwrap();
    assert!(!file.contains("single_writer"), "{file}");
    let copy = || command(&bucket, &["archive", "copy", &local, &bucket.url("copy")]);
    assert!(failed(4, copy()).contains("--single-writer"));
    done(copy().arg("--single-writer"));
    done(copy());
}

#[test]
fn the_agents_check_notices_that_conditional_writes_have_ended() {
    let server = S3Server::minio();
    let bucket = server.bucket("bucket");
    let (archive, directory) = (bucket.url("etcd"), tempfile::tempdir().unwrap());
    done(command(&bucket, &["archive", "init", &archive, "--unencrypted"]));
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let config = directory.path().join("config.yaml");
    let archives = json!([{"url": archive, "storage": {"endpointUrl": bucket.endpoint_url}}]);
    let clusters = json!([{"name": "a", "endpoints": cluster.client_urls(), "archives": archives}]);
    let text = json!({"stateDir": directory.path(), "listen": "off", "clusters": clusters});
    std::fs::write(&config, text.to_string()).unwrap();
    let mut check = with_bucket(&bucket);
    check.args(["agent", "--check", "--strict", "--config"]).arg(&config);
    done(&mut check);
    server.proxy().ignore_if_none_match();
    let report = exits(1, &mut check).stdout;
    assert!(report.contains("conditional writes no longer work"), "{report}");
}
