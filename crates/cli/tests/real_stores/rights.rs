//! What the policy in `docs/security.md` allows and denies to a host.

use crate::command::{done, endpoint, endpoints, failed, rekindle};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::poll_again;
use rekindle_testkit::stores::{Bucket, Minio};
use std::io::{BufRead, BufReader};
use std::process::Stdio;

/// The policy, for an archive at `bucket/one`.
fn policy() -> String {
    let page = include_str!("../../../../docs/security.md");
    let (_, rest) = page.split_once("```json\n").expect("it has a policy");
    let policy = rest.split("```").next().unwrap();
    policy.replace("BUCKET", "bucket").replace("PREFIX", "one")
}

#[test]
fn saving_host_can_neither_read_nor_delete() {
    let minio = Minio::start();
    let owner = minio.bucket("bucket");
    let host = minio.limited(&owner, &policy());
    let cluster = Cluster::start(Version::LATEST, Members(1));
    cluster.etcdctl(["put", "a", "1"]);
    let scratch = tempfile::tempdir().unwrap();
    let path = |name: &str| scratch.path().join(name).display().to_string();
    let (url, identity) = (owner.url("one"), path("identity"));
    let command = |bucket: &Bucket, words: &[&str]| {
        let mut command = rekindle(bucket);
        command.args(words).arg(endpoint(bucket));
        command
    };
    done(&mut command(&owner, &["archive", "init", &url, "--generate-keys", &identity]));
    let spool = path("spool");
    let own = endpoints(&cluster);
    for value in ["2", "3"] {
        done(&mut command(&host, &["save", &url, "--spool", &spool, &own]));
        cluster.etcdctl(["put", "a", value]);
    }
    // The policy also permits continuous backup.
    let mut capture = command(
        &host,
        &["capture", "--archive", &url, "--spool", &spool, &own, "--flush-interval=1s"],
    );
    let mut capture = capture.stderr(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    let mut said = BufReader::new(capture.stderr.take().unwrap()).lines().map_while(Result::ok);
    let heard: Vec<_> =
        said.by_ref().take_while(|line| !line.contains("continuous backup started")).collect();
    cluster.etcdctl(["put", "a", "4"]);
    let identity = format!("--identity={identity}");
    let points = || {
        let mut hashkv = command(&owner, &["hashkv", &format!("{url}@5"), &identity]);
        hashkv.output().unwrap().status.success()
    };
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);
    while !points() {
        assert!(poll_again(deadline), "{heard:?}");
    }
    capture.kill().unwrap();
    capture.wait().unwrap();
    done(&mut command(&owner, &["archive", "verify", &url, "--level=proven", &identity]));
    // The host cannot read or delete data, even with a private key.
    let told = failed(1, &mut command(&host, &["hashkv", &url, &identity]));
    assert!(told.contains("ccess"), "{told}");
    // The probe is refused, because it must delete what it writes.
    let told = failed(4, &mut command(&host, &["archive", "probe", &url]));
    assert!(told.contains("remov") || told.contains("delet"), "{told}");
    done(&mut command(&owner, &["archive", "verify", &url, "--level=proven", &identity]));
}
