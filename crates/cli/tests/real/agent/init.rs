//! `rekindle init` sets up a working agent, overwrites nothing, and can be repeated.

use crate::agent::harness::Guarding;
use crate::harness::{BINARY, CleanEnv, DEADLINE, rekindle, told};
use rekindle_testkit::certs::{Ca, CertFiles, Leaf};
use rekindle_testkit::etcd::{Cluster, Member, Members, ROOT_PASSWORD, ROOT_USER};
use rekindle_testkit::stores::{Bucket, Minio, S3Server};
use rekindle_testkit::{Version, poll_again};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

/// A working directory that receives everything that `init` writes.
pub struct Host(tempfile::TempDir);

impl Host {
    pub fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub fn config(&self) -> PathBuf {
        self.path("etc/config.yaml")
    }

    pub fn command<const N: usize>(&self, words: [&str; N]) -> Command {
        let mut command = rekindle(words);
        command.current_dir(self.0.path());
        command
    }

    /// The paths are relative, and have characters that YAML must quote.
    pub fn init(&self, archive: &str) -> Command {
        let mut init = self.command(["init", archive, "--listen=127.0.0.1:0", "-w=json"]);
        init.args(["--write-config=etc/config.yaml", "--keys-dir=keys #1", "--state-dir=state: 1"]);
        init
    }

    /// Runs a command, checks its exit code, and returns its JSON output, if any.
    #[track_caller]
    pub fn expect(&self, code: i32, command: &mut Command) -> Value {
        let output = command.output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{}", told(&output));
        assert!(!told(&output).contains("AGE-SECRET-KEY"), "{}", told(&output));
        serde_json::from_slice(&output.stdout).unwrap_or_default()
    }

    /// Like [`Self::expect`], for a command that must change no file.
    #[track_caller]
    fn expect_unchanged(&self, code: i32, command: &mut Command) -> Value {
        let before = contents(self.0.path());
        let result = self.expect(code, command);
        let after = contents(self.0.path());
        assert!(before == after, "{:#?}\n{:#?}", before.keys(), after.keys());
        result
    }
}

fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    // Each verification replaces the stored result of the previous one.
    for path in paths.filter(|path| !path.ends_with("verified")) {
        if path.is_dir() {
            found.extend(contents(&path));
        }
        found.insert(path.clone(), fs::read(&path).unwrap_or_default());
    }
    found
}

/// etcd with client certificates and authentication, and MinIO with TLS.
pub struct Servers {
    pub cluster: Cluster,
    pub etcd_ca: Ca,
    client: CertFiles,
    _minio: Minio,
    pub store_ca: Ca,
    pub bucket: Bucket,
}

impl Servers {
    pub fn start() -> Self {
        let (etcd_ca, store_ca) = (Ca::new("etcd-ca"), Ca::new("minio-ca"));
        let server = etcd_ca.issue("server", &Leaf::server());
        let cluster = Cluster::with(Version::LATEST).mutual_tls(&etcd_ca, &server).auth().start();
        let minio = Minio::start_tls(&store_ca.issue("minio", &Leaf::server()));
        let (bucket, client) =
            (minio.bucket("backup"), etcd_ca.issue("backup", &Leaf::client("backup")));
        Self { cluster, etcd_ca, client, _minio: minio, store_ca, bucket }
    }

    /// `init` with all credentials in the environment.
    pub fn init(&self, host: &Host) -> Command {
        let mut init = host.init("s3://backup/etcd");
        init.args(["--endpoint-url", &self.bucket.endpoint_url])
            .envs(self.bucket.variables.clone())
            .env("AWS_CA_BUNDLE", self.store_ca.path())
            .env("AWS_UNRELATED_TOKEN", "unrelated")
            .env("ETCDCTL_ENDPOINTS", self.cluster.member(0).client_url())
            .env("ETCDCTL_CACERT", self.etcd_ca.path())
            .env("ETCDCTL_CERT", &self.client.cert)
            .env("ETCDCTL_KEY", &self.client.key)
            .env("ETCDCTL_USER", format!("{ROOT_USER}:{ROOT_PASSWORD}"));
        init
    }
}

#[test]
fn the_agent_runs_from_the_written_configuration_with_an_empty_environment() {
    let servers = Servers::start();
    let host = Host::new();
    let init = || {
        let mut init = servers.init(&host);
        init.arg("--yes");
        init
    };
    // Wrong credentials must not be saved, because the next run would refuse to replace them.
    host.expect_unchanged(1, init().env("ETCDCTL_USER", format!("{ROOT_USER}:wrong")));
    host.expect_unchanged(1, init().env("AWS_SECRET_ACCESS_KEY", "wrong-secret"));
    let revision = servers.cluster.etcdctl_json(["put", "a", "1"])["header"]["revision"].clone();
    let result = host.expect(0, &mut init());
    assert_eq!((&result["revision"], &result["verified"]), (&revision, &Value::Bool(true)));

    let config = fs::read_to_string(host.config()).unwrap();
    assert!(!config.contains("UNRELATED"), "{config}");
    for name in ["etcd-password", "aws-secret-access-key", "identity.txt", "recovery-key.txt"] {
        let path = host.path("keys #1").join(name);
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600, "{name}");
    }
    assert!(
        config.contains("password: \"file:/") && config.contains("AWS_SECRET_ACCESS_KEY: \"file:/")
    );

    let mut agent = Guarding::start(&host.config());
    agent.wait_for("recovery-key.txt");
    fs::rename(host.path("keys #1/recovery-key.txt"), host.path("moved.txt")).unwrap();
    servers.cluster.etcdctl(["put", "a", "written later"]);
    let mut get = host.command(["get", "s3://backup/etcd", "a", "--identity=moved.txt"]);
    get.arg("--config").arg(host.config());
    let deadline = Instant::now() + DEADLINE;
    while !told(&get.output().unwrap()).contains("written later") {
        assert!(poll_again(deadline), "{}", told(&get.output().unwrap()));
    }
    agent.stop();

    // The harness has changed the schedules, and `init` refuses a file that differs from its own.
    fs::write(host.config(), config).unwrap();
    let again = host.expect_unchanged(0, &mut servers.init(&host));
    assert_eq!(again["fingerprint"], result["fingerprint"]);
}

#[test]
fn nothing_is_overwritten_and_every_step_can_be_repeated() {
    let (cluster, host) = (Cluster::start(Version::LATEST, Members(1)), Host::new());
    let unconfirmed = |archive: &str| {
        let mut init = host.init(archive);
        init.args(["--endpoints", cluster.member(0).client_url()]);
        init
    };
    let init = |archive: &str| {
        let mut init = unconfirmed(archive);
        init.arg("--yes");
        init
    };
    assert_eq!(host.expect_unchanged(0, init("archive").arg("--dry-run"))["dryRun"], true);
    host.expect_unchanged(4, &mut unconfirmed("archive"));
    host.expect_unchanged(2, &mut init("keys #1"));
    host.expect_unchanged(2, init("archive").arg("--cluster-name=Not Valid"));
    host.expect_unchanged(2, init("archive").arg("--insecure-skip-tls-verify"));
    host.expect(
        0,
        &mut host.command(["archive", "init", "foreign", "--generate-keys=foreign.txt"]),
    );
    host.expect(0, &mut host.command(["archive", "init", "plain", "--unencrypted"]));
    for archive in ["foreign", "plain", "foreign/keys"] {
        host.expect_unchanged(4, &mut init(archive));
    }

    let first = host.expect(0, &mut init("archive/"));
    host.expect_unchanged(0, &mut init("./archive"));
    // This would add a second archive.
    host.expect_unchanged(4, &mut unconfirmed("elsewhere"));
    fs::rename(host.path("archive"), host.path("unmounted")).unwrap();
    host.expect_unchanged(4, &mut init("archive"));
    fs::rename(host.path("unmounted"), host.path("archive")).unwrap();
    fs::remove_file(host.config()).unwrap();
    host.expect_unchanged(4, &mut init("foreign"));

    // Each row is what a run lacks if it is killed: before the backup, the configuration, the archive, the second key.
    let identity = fs::read(host.path("keys #1/identity.txt")).unwrap();
    let steps = ["state: 1", "archive/timelines", "etc", "archive", "keys #1/recovery-key.txt"];
    for lacking in 2..=steps.len() {
        for path in steps[..lacking].iter().map(|name| host.path(name)) {
            fs::remove_dir_all(&path).or_else(|_| fs::remove_file(&path)).unwrap();
        }
        let result = host.expect(0, &mut init("archive"));
        assert_eq!(result["revision"], 1);
        assert_eq!(result["fingerprint"] == first["fingerprint"], lacking < 4);
        assert_eq!(fs::read(host.path("keys #1/identity.txt")).unwrap(), identity);
    }
}

#[test]
fn unusable_locations_and_a_busy_port_are_refused_before_anything_is_written() {
    let (cluster, host) = (Cluster::start(Version::LATEST, Members(1)), Host::new());
    let init = |archive: &str, keys: &str, state: &str, listen: &str| {
        let mut init = host.command(["init", archive, "--yes", "--write-config=etc/config.yaml"]);
        init.args(["--keys-dir", keys, "--state-dir", state, "--listen", listen]);
        init.args(["--endpoints", cluster.member(0).client_url()]);
        init
    };
    for directory in ["var/spool", "var/log", "data/member/snap"] {
        fs::create_dir_all(host.path(directory)).unwrap();
    }
    fs::write(host.path("data/member/snap/db"), "").unwrap();
    for (code, archive, keys, state) in [
        (4, "archive", "keys", "var"),
        (2, "archive", "state/keys", "state"),
        (2, "archive", "keys", "etc"),
        (4, "data/archive", "keys", "state"),
        (4, "archive", "data/keys", "state"),
        (4, "archive", "keys", "data/state"),
    ] {
        host.expect_unchanged(code, &mut init(archive, keys, state, "off"));
    }
    let busy = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = busy.local_addr().unwrap().to_string();
    host.expect_unchanged(1, &mut init("state/archive", "keys", "state", &address));
    let output = init("state/archive", "keys", "state", "off").output().unwrap();
    assert!(output.status.success(), "{}", told(&output));
    host.expect_unchanged(0, &mut init("state/archive", "keys", "state", "off"));
}

/// A member counts once, however many endpoints reach it, and also if none does.
#[test]
fn the_plan_counts_members_and_not_endpoints() {
    let (cluster, host) = (Cluster::start(Version::LATEST, Members(3)), Host::new());
    let second_address = cluster.member(0).client_url().replace("127.0.0.1", "localhost");
    let plan = || {
        let mut init = host.command(["init", "archive", "--dry-run", "--listen=off"]);
        init.args(["--write-config=config.yaml", "--state-dir=state"]);
        told(&init.args(["--endpoints", &second_address]).output().unwrap())
    };
    let all = plan();
    assert!(all.contains("reachable members: 3 of 3"), "{all}");
    cluster.take_down(2, Member::kill);
    let degraded = plan();
    assert!(degraded.contains("reachable members: 2 of 3"), "{degraded}");
}

#[test]
fn a_manifest_supplies_the_connection_and_a_recipient_replaces_the_recovery_key() {
    let (ca, host) = (Ca::new("etcd-ca"), Host::new());
    let server = ca.issue("server", &Leaf::server());
    // The oldest version also covers the permission check on a server without newer calls.
    let cluster = Cluster::with(Version::V3_4).mutual_tls(&ca, &server).start();
    let manifest = format!(
        "kind: Pod
spec:
  containers:
  - name: etcd
    command: [etcd, '--listen-client-urls={}', --trusted-ca-file=/pki/ca.crt, --cert-file=/pki/server.crt, --key-file=/pki/server.key]
    volumeMounts: [{{mountPath: /pki, name: pki}}]
  volumes: [{{name: pki, hostPath: {{path: {}}}}}]
",
        cluster.member(0).client_url(),
        ca.path().parent().unwrap().display()
    );
    fs::write(host.path("etcd.yaml"), manifest).unwrap();
    host.expect(0, &mut host.command(["archive", "init", "other", "--generate-keys=own.txt"]));
    let own = fs::read_to_string(host.path("own.txt")).unwrap();
    let own = own.split_whitespace().find(|word| word.starts_with("age1")).unwrap();

    let result = host.expect(
        0,
        host.init("archive").args(["--from-manifest=etcd.yaml", "--yes", "--recipient", own]),
    );
    assert!(result["recoveryKeyFile"].is_null() && !host.path("keys #1/recovery-key.txt").exists());
    let config = fs::read_to_string(host.config()).unwrap();
    assert!(
        config.contains(&format!("manifest: {}", host.path("etcd.yaml").display())),
        "{config}"
    );
    assert!(!config.contains("endpoints:") && !config.contains("cacert:"), "{config}");
    host.expect(0, &mut host.command(["archive", "verify", "archive", "--identity=own.txt"]));
}

fn init_in_bucket(host: &Host, cluster: &Cluster, bucket: &Bucket) -> Command {
    let mut init = host.init(&bucket.url("etcd"));
    init.args(["--yes", "--endpoints", cluster.member(0).client_url()]);
    init.args(["--endpoint-url", &bucket.endpoint_url]).envs(bucket.variables.clone());
    init
}

#[test]
fn the_discovered_region_is_saved_and_settings_are_not_taken_for_secrets() {
    let (cluster, host) = (Cluster::start(Version::LATEST, Members(1)), Host::new());
    let minio = Minio::start_in_region("eu-west-1");
    let mut init = init_in_bucket(&host, &cluster, &minio.bucket("backup"));
    let output = init.env_remove("AWS_REGION").output().unwrap();
    assert!(output.status.success() && !told(&output).contains("secrets"), "{}", told(&output));
    let config = fs::read_to_string(host.config()).unwrap();
    let region = "      region: \"eu-west-1\"\n";
    assert!(config.contains(region) && config.contains("AWS_EC2_METADATA_DISABLED"), "{config}");
    host.expect_unchanged(0, &mut init);
    // Earlier releases wrote no region.
    fs::write(host.config(), config.replace(region, "")).unwrap();
    host.expect_unchanged(0, &mut init);
}

#[test]
fn storage_without_conditional_writes_requires_single_writer_mode() {
    let (cluster, host) = (Cluster::start(Version::LATEST, Members(1)), Host::new());
    let server = S3Server::without_conditional_writes();
    let mut init = init_in_bucket(&host, &cluster, &server.bucket("backup"));
    host.expect(4, &mut init);
    assert_eq!(host.expect(0, init.arg("--single-writer"))["verified"], true);
}

/// Runs a shell script as root of a namespace that has its own `/etc` and `/var/lib`.
fn run_as_root(host: &Host, cluster: &Cluster, script: &str) -> String {
    let script = format!("mount -t tmpfs tmpfs /etc; mount -t tmpfs tmpfs /var/lib; {script}");
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-ec", &script]).current_dir(host.path(""));
    command.clean_env().env("PATH", "/usr/bin:/bin").env("REKINDLE_LOCAL_ETCD", "none");
    command.env("rekindle", BINARY);
    let output = command.env("ETCDCTL_ENDPOINTS", cluster.member(0).client_url()).output().unwrap();
    assert!(output.status.success(), "{}", told(&output));
    told(&output)
}

#[test]
fn the_files_of_an_etcd_host_are_saved() {
    let (cluster, host) = (Cluster::start(Version::LATEST, Members(1)), Host::new());
    let script = "echo ETCD_NAME=one >/etc/etcd.env
        $rekindle init archive --yes --listen=off
        $rekindle restore-files archive --identity /etc/rekindle/identity.txt --host $(uname -n) --to restored
        grep CAP_DAC_READ_SEARCH /etc/rekindle/systemd-drop-in.conf";
    run_as_root(&host, &cluster, script);
    assert_eq!(fs::read_to_string(host.path("restored/etc/etcd.env")).unwrap(), "ETCD_NAME=one\n");
}

#[test]
fn a_compaction_without_the_configuration_first_fills_the_archive_of_the_default_agent() {
    let cluster = Cluster::with(Version::LATEST).flag("--quota-backend-bytes=2097152").start();
    let host = Host::new();
    let etcdctl = Version::LATEST.binary("etcdctl");
    let script = format!(
        "$rekindle init archive --yes --listen=off
        while head -c 100000 /dev/zero | {} put large; do :; done
        $rekindle defragment --clear-nospace --yes
        $rekindle hashkv archive@3 --identity /etc/rekindle/identity.txt",
        etcdctl.display()
    );
    run_as_root(&host, &cluster, &script);
}

#[test]
fn a_command_without_the_configuration_shares_the_pin_of_the_default_agent() {
    let (cluster, host) = (Cluster::start(Version::LATEST, Members(1)), Host::new());
    // The configuration is hidden during the rekey, as if that ran on another host.
    let script = "$rekindle init archive --yes --listen=off
        mv /etc/rekindle/config.yaml .
        old=$(grep -o 'age1.*' /etc/rekindle/recovery-key.txt)
        $rekindle archive rekey archive --identity /etc/rekindle/identity.txt --remove $old --yes >rekey.txt
        mv config.yaml /etc/rekindle/
        $rekindle save archive && exit 1
        $rekindle $(sed -n 's/.*run `rekindle \\(.*\\)`.*/\\1/p' rekey.txt)
        $rekindle agent --check --strict";
    run_as_root(&host, &cluster, script);
}

#[test]
fn the_advice_about_secrets_leaves_the_configuration_readable_for_the_service() {
    let (cluster, host) = (Cluster::start(Version::LATEST, Members(1)), Host::new());
    let script = "echo rekindle:x:990:991::/:/bin/false >/etc/passwd
        $rekindle init archive --yes --listen=off
        echo 'http: {access: [{name: a, token: 0123456789abcdef}]}' >>/etc/rekindle/config.yaml
        $rekindle agent --check";
    let printed = run_as_root(&host, &cluster, script);
    let advice = "chgrp 991 /etc/rekindle/config.yaml && chmod g=r,o= /etc/rekindle/config.yaml";
    assert!(printed.contains(advice), "{printed}");
}
