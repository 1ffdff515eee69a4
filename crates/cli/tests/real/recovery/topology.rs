//! Endpoints that are not ordinary voters: learners, proxies and shared URLs. Also the warnings that
//! need etcd's HTTP endpoints.

use crate::harness::{done, rekindle, told};
use rekindle_testkit::etcd::{Cluster, Members, Sites};
use rekindle_testkit::{HeldPort, Version, poll_again};
use serde_json::Value;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Runs a command in `directory`, asserts its exit code, and returns its output.
#[track_caller]
fn run(directory: &Path, endpoint: &str, words: &[&str], code: i32) -> String {
    let mut command = rekindle(words);
    let output = command.args(["--endpoints", endpoint]).current_dir(directory).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{words:?}: {}", told(&output));
    told(&output)
}

/// The JSON result of `check`, and the names of its findings.
#[track_caller]
fn check(endpoint: &str, code: i32) -> (Value, Vec<String>) {
    let output = rekindle(["check", "-w=json", "--endpoints", endpoint]).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{}", told(&output));
    let json: Value = serde_json::from_slice(&output.stdout).unwrap();
    let findings = json["findings"].as_array().unwrap().iter();
    let names = findings.map(|finding| finding["name"].as_str().unwrap().to_owned()).collect();
    (json, names)
}

fn directory_with_archive() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let mut init = rekindle(["archive", "init", "archive", "--unencrypted"]);
    init.current_dir(directory.path());
    done(init);
    directory
}

const CAPTURE: &[&str] = &["capture", "--archive=archive", "--spool=spool"];

#[test]
fn a_learner_supplies_snapshots_and_other_commands_fail_for_good() {
    let cluster = Cluster::with(Version::V3_6).flag("--strict-reconfig-check=false").start();
    let sites = Sites::new(Members(1));
    let peer_url = sites.iter().next().unwrap().peer_url();
    cluster.etcdctl(["member", "add", "new", "--learner", &format!("--peer-urls={peer_url}")]);
    let learner = Cluster::with(Version::V3_6)
        .flag("--name=new")
        .flag("--initial-cluster-state=existing")
        .flag(format!("--initial-cluster=m0={},new={peer_url}", cluster.member(0).peer_url()))
        .on(sites)
        .start();
    let directory = directory_with_archive();
    let (path, url) = (directory.path(), learner.member(0).client_url());
    for target in ["snapshot.db", "archive"] {
        run(path, url, &["save", target, "--spool=spool"], 4);
        run(path, url, &["save", target, "--spool=spool", "--allow-no-quorum"], 0);
    }
    let both = format!("{url},{}", cluster.member(0).client_url());
    assert!(run(path, &both, &["save", "voter.db", "--spool=spool"], 0).contains("(leader,"));
    run(path, url, CAPTURE, 1);
    assert_eq!(check(url, 10).1, ["Unlisted", "Learner"]);
    run(path, &both, &["check", "--deep"], 0);
}

/// A running `etcd grpc-proxy`.
struct GrpcProxy(Child);

impl Drop for GrpcProxy {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn grpc_proxy_serves_save_and_check_and_is_refused_otherwise() {
    let cluster = Cluster::start(Version::V3_6, Members(1));
    for (lists_itself, findings) in [(true, &["Proxy"][..]), (false, &[])] {
        let directory = directory_with_archive();
        let (path, port) = (directory.path(), HeldPort::new());
        let address = format!("127.0.0.1:{}", port.number());
        let mut command = Command::new(Version::V3_6.binary("etcd"));
        command.args(["grpc-proxy", "start", "--namespace=app/", "--listen-addr", &address]);
        command.args(["--endpoints", &cluster.member(0).client_address()]);
        command.args(["--advertise-client-url", if lists_itself { &address } else { "" }]);
        port.release();
        let _proxy = GrpcProxy(command.current_dir(path).stderr(Stdio::null()).spawn().unwrap());
        let deadline = Instant::now() + Duration::from_secs(60);
        while !rekindle(["check", "--endpoints", &address]).output().unwrap().status.success() {
            assert!(poll_again(deadline), "the proxy does not serve");
        }
        assert_eq!(check(&address, 0).1, findings);
        let first_line = if lists_itself { "not checked: the members behind" } else { "+-" };
        assert!(done(["check", "--endpoints", &address]).starts_with(first_line));
        run(path, &address, &["save", "archive", "--spool=spool"], 0);
        for words in [CAPTURE, &["defragment"]] {
            assert!(run(path, &address, words, 4).contains("is a gRPC proxy"));
        }
    }
}

#[test]
fn etcd_3_5_reports_its_quota_and_v2_keys() {
    let setup = Cluster::with(Version::V3_5).flag("--enable-v2");
    let cluster = setup.flag("--quota-backend-bytes=16777216").start();
    let url = cluster.member(0).client_url();
    let (json, findings) = check(url, 0);
    assert_eq!(json["members"][0]["dbSizeQuota"], 16_777_216);
    assert!(findings.is_empty(), "{findings:?}");

    let mut stream = TcpStream::connect(cluster.member(0).client_address()).unwrap();
    let request = "PUT /v2/keys/a?value=1 HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    stream.write_all(request.as_bytes()).unwrap();
    stream.read_to_end(&mut Vec::new()).unwrap();
    assert_eq!(check(url, 0).1, ["V2Keys"]);
    let directory = tempfile::tempdir().unwrap();
    let saved = run(directory.path(), url, &["save", "snapshot.db", "--spool=spool"], 0);
    assert!(saved.contains("keys that were written with the v2 API"), "{saved}");
}
