//! Hosts laid out as by kubeadm. Each has its own files, processes, address and sshd.

use crate::harness::{BINARY, DEADLINE, done, told};
use crate::recovery::deployments::host::{etcd_flags, manifest};
use rekindle_testkit::certs::{Ca, Leaf};
use rekindle_testkit::content::program;
use rekindle_testkit::{Version, poll_again};
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

/// What the `.bashrc` of the second node prints.
pub const GREETING: &str = "Welcome to node2";

const VERSION: Version = Version::V3_6;
/// A range reserved for documentation (RFC 5737). The nodes have no route to any other.
const ADDRESSES: [&str; 3] = ["192.0.2.11", "192.0.2.12", "192.0.2.13"];
const SEARCH_PATH: &str = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const DATA_DIR: &str = "/var/lib/etcd";
const PKI: &str = "/etc/kubernetes/pki/etcd";
const PASSWD: &str = "root:*:0:0::/var/home:/bin/bash\nsshd:*:989:989::/run/sshd:/bin/false\n\
                      rekindle:*:990:990::/var/lib/rekindle:/bin/false\n";

pub struct Node {
    pub name: String,
    pub address: &'static str,
    /// The `unshare` process that owns the node's namespaces.
    owner: Child,
    kubelet: Option<Child>,
    root: tempfile::TempDir,
}

/// How the cluster was created, which determines what etcd does on an empty directory.
#[derive(Clone, Copy, PartialEq)]
pub enum Bootstrap {
    /// Every manifest lists all members.
    Static,
    /// As with `kubeadm join`, a manifest lists only its own member and the earlier ones.
    Joined,
}

/// Starts three nodes with one member each. Root on the first can log in to all of them.
pub fn cluster(bootstrap: Bootstrap) -> [Node; 3] {
    assert!(rustix::process::geteuid().is_root(), "sshd requires root");
    let keys = tempfile::tempdir().unwrap();
    let key_pair = |name: &str| {
        let path = keys.path().join(name);
        done(Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(&path));
        [path.clone(), path.with_extension("pub")].map(|path| fs::read_to_string(path).unwrap())
    };
    let [host_key, known_host] = key_pair("host");
    let [login_key, authorized] = key_pair("login");
    let mut nodes = [0, 1, 2].map(|index| Node::boot(index, &host_key, &authorized));
    let [first, second, _] = &nodes;
    first.write("/var/home/.ssh/id_ed25519", &login_key);
    first.write("/var/home/.ssh/known_hosts", &format!("* {known_host}"));
    second.write("/var/home/.bashrc", &format!("echo '{GREETING}'\n"));
    connect(&nodes);
    let ca = Ca::new("etcd-ca");
    let members = nodes.each_ref().map(|node| format!("{}={}", node.name, node.peer_url()));
    for (index, member) in members.iter().enumerate() {
        if bootstrap == Bootstrap::Static {
            nodes[index].start_kubelet(&ca, &members, "new");
            continue;
        }
        if index > 0 {
            nodes[0].etcdctl(&format!("member add {}", member.replacen('=', " --peer-urls=", 1)));
        }
        let state = if index > 0 { "existing" } else { "new" };
        nodes[index].start_kubelet(&ca, &members[..=index], state);
        nodes[..=index].iter().for_each(Node::wait_until_healthy);
    }
    nodes.iter().for_each(Node::wait_until_healthy);
    nodes
}

/// Joins the nodes with a bridge on the first one.
fn connect([first, others @ ..]: &[Node; 3]) {
    done(first.shell("ip link add eth0 type bridge"));
    for node in others {
        // Only the test's own process list has the other node's owner.
        let mut ip = Command::new("nsenter");
        ip.env("PATH", SEARCH_PATH).arg(format!("--target={}", first.owner.id()));
        ip.args(["--net", "ip", "link", "add", "name", &node.name, "up", "master", "eth0"]);
        done(ip.args(["type", "veth", "peer", "eth0", "netns", &node.owner.id().to_string()]));
    }
    for node in std::iter::once(first).chain(others) {
        done(node.shell(&format!("ip addr add {}/24 dev eth0; ip link set eth0 up", node.address)));
    }
}

impl Node {
    fn boot(index: usize, host_key: &str, authorized: &str) -> Self {
        let name = format!("node{}", index + 1);
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("etc/ssh")).unwrap();
        let sshd = "HostKey /etc/ssh/key\nAuthorizedKeysFile /etc/ssh/authorized\nStrictModes no\n";
        for (path, text) in [
            ("passwd", PASSWD),
            ("group", "root:x:0:\nrekindle:x:990:\n"),
            ("hosts", &format!("127.0.0.1 localhost\n{} {name}\n", ADDRESSES[index])),
            ("ssh/sshd_config", sshd),
            ("ssh/authorized", authorized),
            ("ssh/key", host_key),
        ] {
            fs::write(root.path().join("etc").join(path), text).unwrap();
        }
        let private = fs::Permissions::from_mode(0o600);
        fs::set_permissions(root.path().join("etc/ssh/key"), private).unwrap();
        let mut unshare = Command::new("unshare");
        unshare.env_clear().env("PATH", SEARCH_PATH);
        unshare.args(["--net", "--uts", "--mount", "--pid", "--fork", "--mount-proc"]);
        unshare.args(["--kill-child=KILL", "sh", "-c", include_str!("boot.sh"), "sh"]);
        unshare.arg(root.path()).args([&name, BINARY]).arg(VERSION.binary("etcd"));
        unshare.arg(VERSION.binary("etcdctl"));
        let mut owner = unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(owner.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let node = Self { name, address: ADDRESSES[index], owner, kubelet: None, root };
        assert_eq!(line, "ready\n", "this test needs namespaces, iproute2 and OpenSSH");
        node
    }

    fn peer_url(&self) -> String {
        format!("https://{}:2380", self.address)
    }

    fn start_kubelet(&mut self, ca: &Ca, members: &[String], state: &str) {
        let leaf = Leaf::server().at([self.address, "127.0.0.1"]).valid_for_a_year();
        let own = ca.issue(&self.name, &leaf);
        for (from, to) in [(ca.path(), "ca.crt"), (own.cert, "server.crt"), (own.key, "server.key")]
        {
            self.write(&format!("{PKI}/{to}"), &fs::read_to_string(from).unwrap());
        }
        let client = format!("https://127.0.0.1:2379,https://{}:2379", self.address);
        let [ca, server] = ["ca.crt", "server"].map(|name| format!("{PKI}/{name}"));
        let mut command = vec!["etcd".to_owned()];
        command.extend(etcd_flags(&self.name, DATA_DIR, [&client, &self.peer_url()], &ca, &server));
        command.push(format!("--initial-cluster={}", members.join(",")));
        command.push(format!("--initial-cluster-state={state}"));
        // The strict check accepts a new member only five seconds after the previous one.
        command.push("--strict-reconfig-check=false".to_owned());
        let pod = manifest("etcd", &command, &[(DATA_DIR, DATA_DIR), (PKI, PKI)]);
        self.write("/etc/kubernetes/manifests/etcd.yaml", &pod);
        program(&self.path("/var/lib/pod/kubelet"), include_str!("kubelet.sh"));
        self.kubelet =
            Some(self.shell("/var/lib/pod/kubelet >/var/log/etcd 2>&1").spawn().unwrap());
    }

    /// Where the test sees one of the node's files.
    pub fn path(&self, inside: &str) -> PathBuf {
        self.root.path().join(inside.trim_start_matches('/'))
    }

    /// Creates a file that only root can read.
    pub fn write(&self, inside: &str, text: &str) {
        let path = self.path(inside);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
    }

    /// Root's shell on this node, which runs `script` and stops at the first failure.
    pub fn shell(&self, script: &str) -> Command {
        let owner = self.owner.id();
        let mut command = Command::new("nsenter");
        command.env_clear().env("PATH", SEARCH_PATH).env("HOME", "/var/home").stdin(Stdio::null());
        command.arg(format!("--target={owner}")).args(["--net", "--uts", "--mount"]);
        command.arg(format!("--pid=/proc/{owner}/ns/pid_for_children"));
        command.args(["sh", "-ec", script]);
        command
    }

    /// Waits until `script` succeeds on this node.
    #[track_caller]
    pub fn wait_for(&self, script: &str) {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let output = self.shell(script).output().unwrap();
            if output.status.success() {
                return;
            }
            assert!(poll_again(deadline), "{}: {script}: {}", self.name, told(&output));
        }
    }

    /// Runs etcdctl against this node's member.
    #[track_caller]
    pub fn etcdctl(&self, args: &str) -> String {
        done(self.shell(&etcdctl(args)))
    }

    #[track_caller]
    pub fn wait_until_healthy(&self) {
        self.wait_for(&etcdctl("endpoint health"));
    }

    /// Kills etcd and deletes its data. The kubelet backs off, as after repeated crashes.
    pub fn lose_disk(&self) {
        done(self.shell(
            "stat -c %z /etc/kubernetes/manifests/etcd.yaml >/run/back-off
             kill -KILL $(cat /run/etcd.pid)",
        ));
        self.wait_for("! test -e /proc/$(cat /run/etcd.pid)");
        fs::remove_dir_all(self.path(DATA_DIR)).unwrap();
    }

    /// Ends the back-off of the kubelet, which then starts etcd on whatever data there is.
    pub fn end_back_off(&self) {
        fs::remove_file(self.path("/run/back-off")).unwrap();
    }
}

fn etcdctl(args: &str) -> String {
    format!(
        "/var/lib/pod/etcdctl --endpoints=https://127.0.0.1:2379 --cacert={PKI}/ca.crt \
         --cert={PKI}/server.crt --key={PKI}/server.key {args}"
    )
}

impl Drop for Node {
    fn drop(&mut self) {
        // Process 1 exits when its input is closed, and the kernel then ends all other processes.
        drop(self.owner.stdin.take());
        for child in self.kubelet.iter_mut().chain([&mut self.owner]) {
            let _ = child.wait();
        }
        if std::thread::panicking() {
            for log in ["/var/log/sshd", "/var/log/etcd"] {
                let text = fs::read_to_string(self.path(log)).unwrap_or_default();
                let lines: Vec<_> = text.lines().filter(|it| !it.contains("\"info\"")).collect();
                let last = lines[lines.len().saturating_sub(4)..].join("\n");
                eprintln!("--- {}: {log}\n{last}", self.name);
            }
        }
    }
}
