//! Server-side encryption, storage classes, key names and folder markers on MinIO.

use crate::harness::{done, failed};
use crate::stores::command::{endpoint, endpoints_flag, with_bucket};
use rekindle_archive::{Location, ObjectSettings, Store, StoreOptions};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::stores::{Bucket, Minio};
use std::process::Command;

struct Setup {
    minio: Minio,
    bucket: Bucket,
    cluster: Cluster,
    scratch: tempfile::TempDir,
}

impl Setup {
    fn command(&self, words: &[&str]) -> Command {
        let mut command = with_bucket(&self.bucket);
        command.args(words).arg(endpoint(&self.bucket));
        command.env("XDG_CACHE_HOME", self.scratch.path());
        command
    }

    fn save(&self, target: &str, flags: &[&str]) -> Command {
        let mut command = self.command(&["save", target, &endpoints_flag(&self.cluster)]);
        command.args(flags).arg("--spool").arg(self.scratch.path().join("spool"));
        command
    }

    fn keys(&self, prefix: &str) -> Vec<String> {
        let listing = self.minio.signed_request("GET", "/bucket?list-type=2", &[], "");
        let keys = listing.split("<Key>").skip(1).map(|rest| rest.split_once('<').unwrap().0);
        keys.filter(|key| key.starts_with(prefix)).map(str::to_owned).collect()
    }

    fn head(&self, key: &str) -> String {
        let path = format!("/bucket/{key}");
        let headers = [("range", "bytes=0-0")];
        self.minio.signed_request("GET", &path, &headers, "").to_ascii_lowercase()
    }
}

#[test]
fn settings_and_key_names_reach_the_bucket() {
    let minio = Minio::start();
    let (bucket, scratch) = (minio.bucket("bucket"), tempfile::tempdir().unwrap());
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let setup = Setup { minio, bucket, cluster, scratch };
    check_encryption_and_class(&setup);
    check_multipart_upload(&setup);
    check_folder_markers(&setup);
    check_legacy_archive(&setup);
    check_legacy_snapshots(&setup);
}

const SETTINGS: [&str; 3] =
    ["--sse=aws:kms", "--sse-kms-key-id=test-key", "--storage-class=REDUCED_REDUNDANCY"];

#[track_caller]
fn assert_has_settings(setup: &Setup, key: &str) {
    let head = setup.head(key);
    for want in ["encryption: aws:kms", "test-key", "storage-class: reduced_redundancy"] {
        assert!(head.contains(want), "{key}: {head}");
    }
}

fn check_encryption_and_class(setup: &Setup) {
    let (archive, copy) = ("s3://bucket/kms", "s3://bucket/copy");
    let init = || setup.command(&["archive", "init", archive, "--unencrypted"]);
    failed(2, init().arg("--storage-class=GLACIER"));
    done(init().args(SETTINGS));
    done(setup.save(archive, &SETTINGS));
    failed(2, setup.save(archive, &["--storage-class=DEEP_ARCHIVE"]));
    let file = setup.scratch.path().join("local.db");
    failed(2, setup.save(file.to_str().unwrap(), &SETTINGS));
    assert_has_settings(setup, "kms/archive.json");
    done(setup.command(&["archive", "copy", archive, copy, "--sse=AES256"]));
    assert!(setup.head("copy/archive.json").contains("encryption: aes256"));
    let listing = setup.minio.signed_request("GET", "/bucket?list-type=2&prefix=kms", &[], "");
    assert!(!listing.contains("<StorageClass>STANDARD"), "{listing}");
}

fn check_multipart_upload(setup: &Setup) {
    let options = StoreOptions {
        endpoint_url: Some(setup.bucket.endpoint_url.clone()),
        variables: setup.bucket.variables.iter().cloned().collect(),
        new_objects: ObjectSettings {
            sse: None,
            sse_kms_key_id: Some("test-key".to_owned()),
            storage_class: Some("REDUCED_REDUNDANCY".to_owned()),
        },
        ..StoreOptions::default()
    };
    let store = Store::open(&Location::parse("s3://bucket/parts").unwrap(), &options).unwrap();
    let (mut upload, size) = (store.upload("large"), (16 << 20) + 1);
    upload.write(vec![b'x'; size].into()).unwrap();
    upload.complete().unwrap();
    assert_has_settings(setup, "parts/large");
    // Reads after the first are conditional on the ETag.
    let read: usize = store.reader("large").unwrap().map(|chunk| chunk.unwrap().len()).sum();
    assert_eq!(read, size);
}

fn check_folder_markers(setup: &Setup) {
    for key in ["folder/", "folder/timelines/", "folder/keys_%24folder%24", "folder/a%01b"] {
        setup.minio.signed_request("PUT", &format!("/bucket/{key}"), &[], "");
    }
    done(setup.command(&["archive", "init", "s3://bucket/folder", "--unencrypted"]));
}

/// The encoded keys are those that commit 474910f wrote.
fn check_legacy_archive(setup: &Setup) {
    let (url, encoded) = ("s3://bucket/zürich~1/a[1]* c+d", "z%C3%BCrich%7E1/a%5B1%5D%2A c+d");
    done(setup.command(&["archive", "copy", "s3://bucket/kms", &format!("s3://bucket/{encoded}")]));
    let before = setup.keys(encoded).len();
    setup.cluster.etcdctl(["put", "a", "1"]);
    done(setup.save(url, &[]));
    assert!(before > 0 && setup.keys(encoded).len() > before);
    assert_eq!(setup.keys("zü"), [""; 0]);
    done(setup.command(&["archive", "verify", url]));
}

fn check_legacy_snapshots(setup: &Setup) {
    for (folder, encoded) in [("bern~1", "bern%7E1"), ("plain", "plain")] {
        let legacy = format!("{encoded}/%C3%A9%7E20200101.db");
        done(setup.save(&format!("s3://bucket/{}", legacy.replace('%', "%%")), &[]));
        assert_eq!(setup.keys(encoded), [legacy]);
        let mut status = setup.command(&["status", &format!("s3://bucket/{folder}/é~20200101.db")]);
        done(status.arg("--spool").arg(setup.scratch.path().join("spool")));
        done(setup.save(&format!("s3://bucket/{folder}/é~20210101.db"), &[]));
        let pattern = format!("s3://bucket/{folder}/é~%Y%m%d.db");
        done(setup.command(&["prune-snapshots", &pattern, "--keep-last=1", "--yes"]));
        assert_eq!(setup.keys(&folder[..4]), [format!("{folder}/é~20210101.db")]);
    }
}
