//! Archives in object stores.

use crate::harness::{done, failed};
use crate::restore::command::BUMP;
use crate::stores::command::{endpoint, endpoints_flag, with_bucket};
use crate::stores::standard_s3::{check_encrypted_archive, check_plain_snapshot};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::stores::{Azurite, Bucket, FakeGcs, Minio};
use serde_json::Value;
use std::process::Command;

fn archive(bucket: &Bucket, words: &[&str]) -> Command {
    let mut command = with_bucket(bucket);
    command.arg("archive").args(words).arg(endpoint(bucket));
    command
}

/// Saves, lists and restores base backups.
fn check(bucket: &Bucket) {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let scratch = tempfile::tempdir().unwrap();
    let url = bucket.url("clusters/one");
    let told = done(archive(bucket, &["init", "--unencrypted", &url]));
    assert!(told.contains(&format!("rekindle save {url}")), "{told}");
    let told = failed(4, archive(bucket, &["init", "--unencrypted", &url]));
    assert!(told.contains("archive already exists"), "{told}");
    let above = bucket.url("clusters");
    let told = failed(4, archive(bucket, &["init", "--unencrypted", &above]));
    assert!(told.contains("is not empty"), "{told}");
    let told = failed(6, archive(bucket, &["list", &bucket.url("nothing/here")]));
    assert!(told.contains("no archive found"), "{told}");

    for value in ["1", "2"] {
        cluster.etcdctl(["put", "a", value]);
        let mut save = with_bucket(bucket);
        save.arg("save").arg(&url).arg("--spool").arg(scratch.path().join("spool"));
        done(save.args([endpoint(bucket), endpoints_flag(&cluster)]));
    }
    let json = done(archive(bucket, &["list", "-w=json", &url]));
    let json: Value = serde_json::from_str(&json).unwrap();
    let points = json["restorePoints"].as_array().unwrap();
    let revisions: Vec<_> =
        points.iter().map(|point| point["revision"].as_i64().unwrap()).collect();
    assert_eq!(revisions, [2, 3]);

    let dir = scratch.path().join("restored");
    let mut restore = with_bucket(bucket);
    restore.arg("restore").arg(format!("{url}@2")).arg("--data-dir").arg(&dir);
    done(restore.args(["--allow-live-peers", &endpoint(bucket)]));
    let mut status = with_bucket(bucket);
    let json = done(status.arg("status").arg(dir.join("member/snap/db")).arg("-w=json"));
    let json: Value = serde_json::from_str(&json).unwrap();
    assert_eq!((json["revision"].as_i64(), json["sound"].as_bool()), (Some(BUMP + 2), Some(true)));

    done(archive(bucket, &["verify", "--level=proven", &url]));
    let copy = bucket.url("copies/one");
    done(archive(bucket, &["copy", &url, &copy]));
    done(archive(bucket, &["forget", &url, "a", "--yes"]));
    done(archive(bucket, &["prune", "--keep-last=1", "--pitr-window=0", "--yes", &url]));
    let exported = scratch.path().join("exported.db").display().to_string();
    let get = |place: &str| {
        let export = ["export", "--force", &format!("{place}@3"), &exported];
        done(archive(bucket, &export));
        let mut get = with_bucket(bucket);
        get.args(["get", &exported, "a"]);
        get
    };
    assert_eq!(done(get(&copy)).trim(), "2");
    failed(6, get(&url));
}

#[test]
fn archive_works_in_minio() {
    let minio = Minio::start();
    check(&minio.bucket("bucket"));
    assert_eq!(minio.unfinished_uploads(), 0);
}

#[test]
fn archive_works_in_google_cloud_storage() {
    let server = FakeGcs::start();
    let bucket = server.bucket("bucket");
    check(&bucket);
    check_encrypted_archive(&bucket, true);
    check_plain_snapshot(&bucket);
}

#[test]
fn archive_works_in_azurite() {
    let server = Azurite::start();
    let container = server.container("container");
    check(&container);
    check_encrypted_archive(&container, true);
    check_plain_snapshot(&container);
}

#[test]
fn probe_reports_its_findings() {
    let minio = Minio::start();
    let bucket = minio.bucket("bucket");
    let url = bucket.url("x");
    let table = done(archive(&bucket, &["probe", &url]));
    assert!(table.contains("create if absent"), "{table}");
    let json = done(archive(&bucket, &["probe", "-w=json", &url]));
    let json: Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json["good"], true);
    assert_eq!(json["findings"].as_array().unwrap().len(), 13);
    // The probe leaves nothing behind, so an archive can still be created there.
    done(archive(&bucket, &["init", "--unencrypted", &url]));
}

/// Each server has its own address and credentials.
#[test]
fn copies_archive_to_another_server_and_back() {
    let servers = (Minio::start(), Minio::start());
    let (here, there) = (servers.0.bucket("here"), servers.1.bucket("there"));
    let cluster = Cluster::start(Version::LATEST, Members(1));
    cluster.etcdctl(["put", "a", "1"]);
    let scratch = tempfile::tempdir().unwrap();
    let (from, to) = (here.url("one"), there.url("two"));
    done(archive(&here, &["init", "--unencrypted", &from]));
    let mut save = with_bucket(&here);
    save.arg("save").arg(&from).arg("--spool").arg(scratch.path().join("spool"));
    done(save.args([endpoint(&here), endpoints_flag(&cluster)]));
    let two = |words: &[&str], secret: Option<&str>| {
        let mut command = archive(&here, words);
        command.arg(format!("--other-endpoint-url={}", there.endpoint_url));
        for (name, value) in &there.variables {
            command.env(format!("REKINDLE_OTHER_{name}"), value);
        }
        if let Some(secret) = secret {
            command.env("REKINDLE_OTHER_AWS_SECRET_ACCESS_KEY", secret);
        }
        command
    };
    let told = failed(1, two(&["copy", &from, &to], Some("canary-wrong")));
    assert!(told.contains("s3://there"), "{told}");
    done(two(&["copy", &from, &to], None));
    done(archive(&there, &["verify", "--level", "proven", &to]));

    let verdict = |bucket: &Bucket, url: &str| {
        let json = done(archive(bucket, &["verify", "-w=json", url]));
        let json: Value = serde_json::from_str(&json).unwrap();
        json["verdict"].as_str().unwrap().to_owned()
    };
    assert_eq!(verdict(&here, &from), "OK");
    // MinIO keeps an object as a directory of that name.
    let packs = servers.0.folders("here", ".pack");
    std::fs::remove_dir_all(&packs[0]).unwrap();
    failed(3, archive(&here, &["verify", &from]));
    done(two(&["repair", &from, "--yes", "--from", &to], None));
    assert_eq!(verdict(&here, &from), "OK");
}
