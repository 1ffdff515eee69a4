//! A host with its own `/etc`, `/var/lib`, loopback network and process list.

use crate::harness::{BINARY, DEADLINE, told};
use rekindle_testkit::certs::{Ca, CertFiles, Leaf};
pub use rekindle_testkit::node::manifest;
use rekindle_testkit::{Version, poll_again};
use serde_json::Value;
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Instant;

/// The host's name and address. Other hosts have the addresses that follow.
pub const NAME: &str = "node1";
pub const ADDRESS: &str = "127.0.0.11";
pub const ADDRESSES: [&str; 3] = [ADDRESS, "127.0.0.12", "127.0.0.13"];
/// The snapshot and the archive that [`Host::check_works_without_flags`] creates.
pub const SNAPSHOT: &str = "/var/lib/snapshot.db";
pub const ARCHIVE: &str = "/var/lib/archive";

const BOOT: &str = r#"ip link set lo up; hostname "$2"
    mount --bind "$1/etc" /etc; mount --bind "$1/var/lib" /var/lib; mount -t tmpfs tmpfs /run
    echo ready; exec sleep infinity"#;

pub struct Host {
    root: tempfile::TempDir,
    version: Version,
    ca: Ca,
    admin: CertFiles,
    /// The owner of the namespaces first, then every process that was started in them.
    children: Vec<Child>,
}

impl Host {
    pub fn new(version: Version) -> Self {
        let root = tempfile::tempdir().unwrap();
        for directory in ["etc", "var/lib"] {
            fs::create_dir_all(root.path().join(directory)).unwrap();
        }
        let mut unshare = Command::new("unshare");
        unshare.args(["--map-root-user", "--net", "--uts", "--mount", "--pid", "--fork"]);
        unshare.args(["--mount-proc", "--kill-child=KILL", "sh", "-ec", BOOT, "sh"]);
        unshare.arg(root.path()).arg(NAME).env("PATH", search_path(version));
        let mut owner = unshare.stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(owner.stdout.take().unwrap()).read_line(&mut line).unwrap();
        assert_eq!(line, "ready\n", "this test needs user namespaces and iproute2");
        let ca = Ca::new("etcd-ca");
        let admin = ca.issue("admin", &Leaf::client("admin"));
        let host = Self { root, version, ca, admin, children: vec![owner] };
        host.write("/etc/hosts", &format!("127.0.0.1 localhost\n{ADDRESS} {NAME}\n"));
        host.write("/etc/passwd", "root:x:0:0::/var/lib:/bin/sh\n");
        host
    }

    /// Where the test sees a path below the host's `/etc` or `/var/lib`.
    pub fn path(&self, inside: &str) -> PathBuf {
        self.root.path().join(inside.trim_start_matches('/'))
    }

    pub fn write(&self, inside: &str, text: &str) {
        let path = self.path(inside);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        self.make_private(inside);
    }

    pub fn make_private(&self, inside: &str) {
        fs::set_permissions(self.path(inside), fs::Permissions::from_mode(0o700)).unwrap();
    }

    pub fn install_ca(&self, inside: &str) {
        self.write(inside, &fs::read_to_string(self.ca.path()).unwrap());
    }

    /// Writes `STEM.crt` and `STEM.key` for a server at any of the addresses.
    pub fn install_server(&self, stem: &str) {
        self.install(stem, &Leaf::server().at(ADDRESSES.into_iter().chain(["127.0.0.1"])));
    }

    /// Writes `STEM.crt` and `STEM.key` for a client.
    pub fn install_client(&self, stem: &str) {
        self.install(stem, &Leaf::client("client").for_clients_alone());
    }

    fn install(&self, stem: &str, leaf: &Leaf) {
        let files = self.ca.issue("issued", &leaf.clone().valid_for_a_year());
        for (from, extension) in [(files.cert, "crt"), (files.key, "key")] {
            self.write(&format!("{stem}.{extension}"), &fs::read_to_string(from).unwrap());
        }
    }

    fn enter(&self, is_local: bool, program: &str) -> Command {
        let owner = self.children[0].id();
        let mut command = Command::new("nsenter");
        command.env_clear().env("PATH", search_path(self.version)).stdin(Stdio::null());
        command.arg(format!("--target={owner}"));
        command.args(["--user", "--preserve-credentials", "--net", "--uts", "--mount"]);
        command.args(is_local.then(|| format!("--pid=/proc/{owner}/ns/pid_for_children")));
        command.arg(program);
        command
    }

    /// Starts a process on this host.
    pub fn start(&mut self, program: &str, args: &[String]) {
        self.spawn(self.enter(true, program), args);
    }

    /// Starts an etcd that this host can reach, but whose process it cannot see.
    pub fn start_remote_etcd(&mut self, args: &[String]) {
        self.spawn(self.enter(false, "etcd"), args);
    }

    fn spawn(&mut self, mut command: Command, args: &[String]) {
        let log = fs::File::options().create(true).append(true).open(self.path("log")).unwrap();
        let command = command.args(args).stdout(log.try_clone().unwrap()).stderr(log);
        self.children.push(command.spawn().unwrap());
    }

    pub fn try_etcdctl(&self, endpoint: &str, args: &[&str]) -> Output {
        let mut etcdctl = self.enter(true, "etcdctl");
        etcdctl.arg(format!("--endpoints=https://{endpoint}")).arg("--cacert").arg(self.ca.path());
        etcdctl.arg("--cert").arg(&self.admin.cert).arg("--key").arg(&self.admin.key);
        etcdctl.args(args).output().unwrap()
    }

    /// Runs etcdctl against the etcd at `endpoint`, once that etcd is healthy.
    #[track_caller]
    pub fn etcdctl(&self, endpoint: &str, args: &[&str]) -> String {
        let deadline = Instant::now() + DEADLINE;
        while !self.try_etcdctl(endpoint, &["endpoint", "health"]).status.success() {
            assert!(poll_again(deadline), "{endpoint} is not healthy");
        }
        let output = self.try_etcdctl(endpoint, args);
        assert!(output.status.success(), "{}", told(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Waits until no etcd process is left on this host.
    pub fn wait_until_etcd_has_exited(&self) {
        let deadline = Instant::now() + DEADLINE;
        let mut grep = self.enter(true, "sh");
        grep.args(["-c", "grep -qsx etcd /proc/[0-9]*/comm"]);
        while grep.status().unwrap().success() {
            assert!(poll_again(deadline), "etcd is still running");
        }
    }

    #[track_caller]
    pub fn rekindle(&self, code: i32, args: &[&str]) -> Output {
        let output = self.enter(true, BINARY).args(args).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{args:?}: {}", told(&output));
        output
    }

    /// Runs a printed line in `/var/lib`, with `rekindle` in the `PATH`.
    #[track_caller]
    pub fn paste(&self, line: &str) {
        let own = Path::new(BINARY).parent().unwrap().display();
        let mut shell = self.enter(true, "sh");
        shell.env("PATH", format!("{own}:{}", search_path(self.version)));
        let output = shell.args(["-ec", &format!("cd /var/lib; {line}")]).output().unwrap();
        assert!(output.status.success(), "{line}: {}", told(&output));
    }

    /// Checks that `save`, `check`, `doctor` and `init` find the etcd at `endpoint`, and that the
    /// configuration from `init` reaches it too. Returns the output of `doctor`.
    #[track_caller]
    pub fn check_works_without_flags(&self, endpoint: &str) -> String {
        self.etcdctl(endpoint, &["put", "/registry/saved", "in-the-backup"]);
        self.rekindle(0, &["save", SNAPSHOT]);
        self.rekindle(0, &["check"]);
        let doctor = told(&self.rekindle(0, &["doctor"]));
        let json: Value =
            serde_json::from_slice(&self.rekindle(0, &["doctor", "-w=json"]).stdout).unwrap();
        // The test's disk may be slow, and backups are not set up yet.
        for finding in json["findings"].as_array().unwrap() {
            let name = finding["name"].as_str().unwrap();
            assert!(["SlowDisk", "Slow", "NoKnownBackup"].contains(&name), "{doctor}");
        }
        self.rekindle(0, &["init", ARCHIVE, "--yes", "--listen=off"]);
        self.rekindle(0, &["check", "--config=/etc/rekindle/config.yaml"]);
        for source in [SNAPSHOT, ARCHIVE] {
            let get = ["get", source, "/registry/saved", "--config=/etc/rekindle/config.yaml"];
            assert!(told(&self.rekindle(0, &get)).contains("in-the-backup"), "{source}");
        }
        doctor
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        for child in &mut self.children {
            let _ = child.kill();
        }
        for child in &mut self.children {
            let _ = child.wait();
        }
        if std::thread::panicking() {
            let log = fs::read_to_string(self.path("log")).unwrap_or_default();
            let lines: Vec<_> = log.lines().filter(|line| !line.contains("\"info\"")).collect();
            eprintln!("{}", lines[lines.len().saturating_sub(10)..].join("\n"));
        }
    }
}

fn search_path(version: Version) -> String {
    let etcd = version.binary("etcd");
    let directory = etcd.parent().unwrap_or(Path::new("/")).display();
    format!("{directory}:/usr/sbin:/usr/bin:/sbin:/bin")
}

/// The flags of a member that requires client certificates from clients and peers. `server` is
/// the stem of its certificate and key.
pub fn etcd_flags(
    name: &str,
    data_dir: &str,
    urls: [&str; 2],
    ca: &str,
    server: &str,
) -> Vec<String> {
    let [client, peer] = urls;
    let mut flags = vec![
        format!("--name={name}"),
        format!("--data-dir={data_dir}"),
        format!("--listen-client-urls={client}"),
        format!("--advertise-client-urls={}", client.rsplit(',').next().unwrap()),
        format!("--listen-peer-urls={peer}"),
        format!("--initial-advertise-peer-urls={peer}"),
    ];
    for side in ["", "peer-"] {
        flags.push(format!("--{side}client-cert-auth=true"));
        flags.push(format!("--{side}trusted-ca-file={ca}"));
        flags.push(format!("--{side}cert-file={server}.crt"));
        flags.push(format!("--{side}key-file={server}.key"));
    }
    flags
}

/// The manifest of an API server that uses these etcd servers. `client` is the stem of its
/// certificate and key.
pub fn api_server_manifest(servers: &str, ca: &str, client: &str) -> String {
    let command = [
        "kube-apiserver".to_owned(),
        format!("--etcd-servers={servers}"),
        format!("--etcd-cafile={ca}"),
        format!("--etcd-certfile={client}.crt"),
        format!("--etcd-keyfile={client}.key"),
    ];
    manifest("kube-apiserver", &command, &[("/etc/kubernetes", "/etc/kubernetes")])
}
