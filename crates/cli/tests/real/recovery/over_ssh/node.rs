//! Hosts laid out as by kubeadm. Each has its own files, processes, address and sshd.

use crate::harness::{BINARY, done};
use crate::recovery::deployments::host::etcd_flags;
use rekindle_testkit::Version;
use rekindle_testkit::certs::{Ca, Leaf};
use rekindle_testkit::node::{self, MANIFEST, SEARCH_PATH, SshKey, manifest};
use std::fs;
use std::process::Command;

/// What the `.bashrc` of the second node prints.
pub const GREETING: &str = "Welcome to node2";

const VERSION: Version = Version::V3_6;
/// A range reserved for documentation (RFC 5737). The nodes have no route to any other.
const ADDRESSES: [&str; 3] = ["192.0.2.11", "192.0.2.12", "192.0.2.13"];
const DATA_DIR: &str = "/var/lib/etcd";
const PKI: &str = "/etc/kubernetes/pki/etcd";

pub struct Node {
    pub address: &'static str,
    host: node::Node,
}

impl std::ops::Deref for Node {
    type Target = node::Node;

    fn deref(&self) -> &node::Node {
        &self.host
    }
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
    rekindle_testkit::require_root();
    let key = SshKey::generate();
    let nodes = [0, 1, 2].map(|index| Node::boot(index, &key));
    let [first, second, _] = &nodes;
    first.allow_logins_to(&key);
    second.write("/var/home/.bashrc", &format!("echo '{GREETING}'\n"));
    connect(&nodes);
    let ca = Ca::new("etcd-ca");
    let members = nodes.each_ref().map(|node| format!("{}={}", node.name, node.peer_url()));
    for (index, member) in members.iter().enumerate() {
        if bootstrap == Bootstrap::Static {
            nodes[index].start_member(&ca, &members, "new");
            continue;
        }
        if index > 0 {
            nodes[0].etcdctl(&format!("member add {}", member.replacen('=', " --peer-urls=", 1)));
        }
        let state = if index > 0 { "existing" } else { "new" };
        nodes[index].start_member(&ca, &members[..=index], state);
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
        ip.env("PATH", SEARCH_PATH).arg(format!("--target={}", first.pid().unwrap()));
        ip.args(["--net", "ip", "link", "add", "name", &node.name, "up", "master", "eth0"]);
        done(ip.args(["type", "veth", "peer", "eth0", "netns", &node.pid().unwrap().to_string()]));
    }
    for node in std::iter::once(first).chain(others) {
        done(node.shell(&format!("ip addr add {}/24 dev eth0; ip link set eth0 up", node.address)));
    }
}

impl Node {
    fn boot(index: usize, key: &SshKey) -> Self {
        let mounts = vec![
            (BINARY.into(), "/usr/local/bin/rekindle"),
            (VERSION.binary("etcd"), "/var/lib/pod/etcd"),
            (VERSION.binary("etcdctl"), "/var/lib/pod/etcdctl"),
        ];
        let host = node::Node::new(&format!("node{}", index + 1), key, mounts);
        let names = format!("127.0.0.1 localhost\n{} {}\n", ADDRESSES[index], host.name);
        fs::write(host.path("/etc/hosts"), names).unwrap();
        host.power_on();
        Self { address: ADDRESSES[index], host }
    }

    fn peer_url(&self) -> String {
        format!("https://{}:2380", self.address)
    }

    fn start_member(&self, ca: &Ca, members: &[String], state: &str) {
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
        self.write(MANIFEST, &pod);
        self.start_kubelet();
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

    #[track_caller]
    pub fn wait_until_without_leader(&self) {
        self.wait_for(&etcdctl("endpoint status | grep -q 'no leader'"));
    }

    /// Kills etcd and deletes its data. The kubelet backs off, as after repeated crashes.
    pub fn lose_disk(&self) {
        self.kill_etcd();
        fs::remove_dir_all(self.path(DATA_DIR)).unwrap();
    }
}

fn etcdctl(args: &str) -> String {
    format!(
        "/var/lib/pod/etcdctl --endpoints=https://127.0.0.1:2379 --cacert={PKI}/ca.crt \
         --cert={PKI}/server.crt --key={PKI}/server.key {args}"
    )
}
