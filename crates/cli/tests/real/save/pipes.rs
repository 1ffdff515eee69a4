//! Snapshots on standard output and standard input.

use crate::harness::{bare, done, endpoints, failed};
use crate::save::command::Target;
use age::secrecy::ExposeSecret;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use serde_json::Value;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;

#[test]
fn a_snapshot_passes_through_a_pipe() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    cluster.etcdctl(["put", "key", "value"]);
    let target = Target::new();
    let command = |arguments: &[&str]| {
        let mut command = bare();
        command.current_dir(target.dir()).args(arguments).arg("--spool=spool");
        command
    };
    let save = || command(&["save", "-", "--endpoints", &endpoints(&cluster)]);
    let identity = age::x25519::Identity::generate();
    fs::write(target.dir().join("key.txt"), identity.to_string().expose_secret()).unwrap();
    fs::set_permissions(target.dir().join("key.txt"), Permissions::from_mode(0o600)).unwrap();
    let recipient = format!("--recipient={}", identity.to_public());

    for encryption in [None, Some(&recipient)] {
        let mut saving =
            save().args(encryption).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut status =
            command(&["status", "-", "--verify-hash", "--identity=key.txt", "-w=json"]);
        let report = done(status.stdin(saving.stdout.take().unwrap()));
        assert!(saving.wait_with_output().unwrap().status.success());
        let report: Value = serde_json::from_str(&report).unwrap();
        assert_eq!(report["revision"], 2);
        assert_eq!(report["sha256"], "good");
    }

    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    failed(1, save().stdout(writer));
    failed(3, command(&["status", "-"]).stdin(File::open("/dev/zero").unwrap()));
    failed(2, command(&["recover", "-"]));
}
