//! Progress bars and the debug log during transfers.

use crate::harness::{BINARY, CleanEnv, done};
use crate::stores::command::{endpoint, endpoints_flag, with_bucket};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::stores::{Bucket, Minio};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

/// Runs `rekindle` on a pseudo-terminal at a limited rate, and returns the screen output.
fn slowly(bucket: &Bucket, directory: &Path, words: &str) -> String {
    let (program, endpoint) = (BINARY, endpoint(bucket));
    let command = format!("stty cols 160 rows 40; {program} {words} {endpoint} --bandwidth 800000");
    let mut script = Command::new("script");
    script.args(["--quiet", "--return", "--command", &command, "/dev/null"]).clean_env();
    script.envs(with_bucket(bucket).get_envs().filter_map(|(name, value)| Some((name, value?))));
    script.env("PATH", std::env::var_os("PATH").unwrap()).env("TERM", "xterm");
    let output = script.current_dir(directory).stdin(Stdio::null()).output().unwrap();
    let screen = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{words}: {screen}");
    screen
}

/// All data fits into one object, so a bar that counts complete objects would stand still.
#[test]
fn progress_moves_while_one_object_is_transferred() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let minio = Minio::start();
    let bucket = minio.bucket("bucket");
    let scratch = tempfile::tempdir().unwrap();
    let value = scratch.path().join("value");
    let incompressible = (0..45_000_u32).flat_map(|number| Sha256::digest(number.to_be_bytes()));
    fs::write(&value, incompressible.collect::<Vec<_>>()).unwrap();
    let mut put = cluster.etcdctl_command();
    put.args(["put", "key"]).stdin(fs::File::open(&value).unwrap());
    assert!(put.output().unwrap().status.success());
    let (archive, object) = (bucket.url("archive"), bucket.url("snapshot.db"));
    done(with_bucket(&bucket).args([
        "archive",
        "init",
        &archive,
        "--unencrypted",
        &endpoint(&bucket),
    ]));
    let endpoints = endpoints_flag(&cluster);
    for (words, verb) in [
        (format!("save {object} {endpoints} --spool spool"), " uploaded"),
        (format!("save {archive} {endpoints} --spool spool"), " uploaded"),
        (format!("status {object} --spool spool"), " downloaded"),
        (format!("archive verify {archive}"), " downloaded"),
        (format!("archive export {archive} exported.db"), " downloaded"),
        (format!("archive copy {archive} copy"), " downloaded"),
        (format!("restore {archive} --data-dir data --allow-live-peers"), " downloaded"),
    ] {
        let screen = slowly(&bucket, scratch.path(), &words);
        let amounts = screen.split(verb).filter_map(|before| before.rsplit_once(", "));
        // The HTTP client delivers chunks of any size, so only a few steps are certain.
        let amounts = amounts.map(|(_, amount)| amount).filter(|amount| amount.ends_with('B'));
        assert!(amounts.collect::<BTreeSet<_>>().len() >= 3, "{words}: {screen:?}");
    }
}

#[test]
fn the_debug_log_has_requests_but_no_credentials() {
    let minio = Minio::start();
    let bucket = minio.bucket("bucket");
    let mut init = with_bucket(&bucket);
    init.args(["archive", "init", &bucket.url("archive"), "--unencrypted", &endpoint(&bucket)]);
    let output = init.arg("--log-level=trace").output().unwrap();
    let log = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{log}");
    let is_put = |line: &str| line.contains("PUT") && line.contains("/bucket/archive/archive.json");
    assert!(log.lines().any(is_put), "{log}");
    // A query can hold a signature, and only dependencies log headers.
    assert!(!log.contains('?') && !log.to_lowercase().contains("authorization"), "{log}");
    let secrets = bucket.variables.iter().filter(|(name, _)| name.contains("KEY"));
    let secrets: Vec<_> = secrets.map(|(_, value)| value).collect();
    assert!(!secrets.is_empty() && secrets.iter().all(|secret| !log.contains(*secret)), "{log}");
}
