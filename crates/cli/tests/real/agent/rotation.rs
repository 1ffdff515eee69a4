//! Continuous backup keeps running when passwords, storage credentials and the archive's keys change.

use crate::agent::harness::Guarding;
use crate::agent::init::{Host, Servers};
use crate::harness::{DEADLINE, told};
use rekindle_testkit::etcd::{Cluster, Members, ROOT_PASSWORD, ROOT_USER};
use rekindle_testkit::stores::Minio;
use rekindle_testkit::{Version, poll_again};
use std::fs;
use std::process::Command;
use std::time::Instant;

/// Writes a key, and waits until continuous backup has stored it.
fn back_up(host: &Host, cluster: &Cluster, value: &str) {
    cluster.etcdctl(["put", "key", value]);
    let mut get = host.command(["get", "@latest", "key", "--config=etc/config.yaml"]);
    let deadline = Instant::now() + DEADLINE;
    while !told(&get.output().unwrap()).contains(value) {
        assert!(poll_again(deadline), "{}", told(&get.output().unwrap()));
    }
}

/// Starts the agent of a host with a short flush interval.
fn start_agent(host: &Host) -> Guarding {
    let config = fs::read_to_string(host.config()).unwrap();
    let config = config.replace("  capture: {", "  capture: {flushInterval: 1s, ");
    fs::write(host.config(), config).unwrap();
    Guarding::start(&host.config())
}

fn init(host: &Host, archive: &str, cluster: &Cluster) -> Command {
    let mut init = host.init(archive);
    init.args(["--yes", "--endpoints", cluster.member(0).client_url()]);
    init
}

/// The `archive rekey` command that removes the recovery key.
fn remove_recovery_key(host: &Host, archive: &str) -> Command {
    let key = fs::read_to_string(host.path("keys #1/recovery-key.txt")).unwrap();
    let key = key.split_whitespace().find(|word| word.starts_with("age1")).unwrap();
    host.command(["archive", "rekey", archive, "--yes", "--remove", key])
}

#[test]
fn the_agent_on_the_host_of_a_rekey_accepts_the_new_keys() {
    let (cluster, host) = (Cluster::start(Version::LATEST, Members(1)), Host::new());
    host.expect(0, &mut init(&host, "archive", &cluster));
    let agent = start_agent(&host);
    back_up(&host, &cluster, "before");
    host.expect(0, remove_recovery_key(&host, "archive").arg("--config=etc/config.yaml"));
    back_up(&host, &cluster, "after");
    agent.stop();
}

#[test]
fn a_fingerprint_is_confirmed_for_the_agent_whichever_spool_the_command_uses() {
    let (cluster, host) = (Cluster::start(Version::LATEST, Members(1)), Host::new());
    host.expect(0, &mut init(&host, "archive", &cluster));
    let mut agent = start_agent(&host);
    back_up(&host, &cluster, "before");
    // Without the configuration, this is a rekey on another host.
    host.expect(0, remove_recovery_key(&host, "archive").arg("--identity=keys #1/identity.txt"));
    cluster.etcdctl(["put", "key", "refused"]);
    agent.wait_for("cannot write to archive");

    let flags = ["--config=etc/config.yaml", "--spool=own"];
    host.expect(4, host.command(["save-files", "archive", "etc"]).args(flags));
    let refusal = told(&host.command(["save"]).args(flags).output().unwrap());
    let advice = refusal.split_once("run `rekindle ").expect(&refusal).1.split('`').next().unwrap();
    host.expect(0, host.command([]).args(advice.split(' ')).arg("--spool=own"));
    back_up(&host, &cluster, "after");
    agent.stop();
}

#[test]
fn a_running_capture_logs_in_with_the_changed_password() {
    let (servers, host) = (Servers::start(), Host::new());
    let cluster = &servers.cluster;
    let add_user = |password: &str| {
        cluster.etcdctl(["user", "add", &format!("agent:{password}")]);
        cluster.etcdctl(["user", "grant-role", "agent", "root"]);
    };
    add_user("first");
    host.expect(0, servers.init(&host).arg("--yes").env("ETCDCTL_USER", "agent:first"));
    let agent = start_agent(&host);
    back_up(&host, cluster, "before");
    cluster.etcdctl(["user", "delete", "agent"]);
    add_user("second");
    fs::write(host.path("keys #1/etcd-password"), "second\n").unwrap();
    // The watch has to be opened again, which requires a login.
    cluster.member(0).kill();
    cluster.member(0).start();
    back_up(&host, cluster, "after");
    let log = agent.stop();
    assert!(!log.iter().any(|line| line.contains("continuous backup is not running")), "{log:#?}");
}

#[test]
fn a_running_capture_reopens_the_archive_when_a_credential_file_changes() {
    let (cluster, host) = (Cluster::start(Version::LATEST, Members(1)), Host::new());
    let minio = Minio::start();
    let bucket = minio.bucket("backup");
    let mut init = init(&host, "s3://backup/etcd", &cluster);
    init.args(["--endpoint-url", &bucket.endpoint_url]).envs(bucket.variables.clone());
    host.expect(0, &mut init);
    let mut agent = start_agent(&host);
    back_up(&host, &cluster, "before");

    // The server still accepts the old secret, so only a capture that reads the file can fail.
    let path = host.path("keys #1/aws-secret-access-key");
    let secret = fs::read(&path).unwrap();
    fs::write(&path, "a-wrong-secret").unwrap();
    cluster.etcdctl(["put", "key", "buffered"]);
    agent.wait_for("cannot write to archive");
    fs::write(&path, secret).unwrap();
    back_up(&host, &cluster, "after");
    agent.stop();
}

#[test]
fn a_drill_of_a_point_with_an_older_password_checks_the_files() {
    let (cluster, host) = (Cluster::with(Version::LATEST).auth().start(), Host::new());
    let login = format!("{ROOT_USER}:{ROOT_PASSWORD}");
    host.expect(0, init(&host, "archive", &cluster).env("ETCDCTL_USER", login));
    let drill = || {
        let mut drill = host.command(["drill", "--config=etc/config.yaml", "-w=json"]);
        drill.arg("--etcd").arg(Version::LATEST.binary("etcd"));
        drill
    };
    assert_eq!(host.expect(0, &mut drill())["booted"], true);
    fs::write(host.path("keys #1/etcd-password"), "changed later").unwrap();
    assert_eq!(host.expect(0, &mut drill())["booted"], false);
    assert_eq!(host.expect(3, drill().arg("--probe=key"))["verdict"], "FAILED");
    host.expect(1, drill().arg("--user=root:wrong"));
}
