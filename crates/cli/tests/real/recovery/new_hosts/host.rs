//! A host with the programs of a kubeadm control-plane node.

use crate::harness::{BINARY, done, exits};
use rekindle_testkit::Version;
use rekindle_testkit::content::program;
use rekindle_testkit::node::{AS_SERVICE_USER, Node, SshKey};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The directory that all hosts of a site share.
pub const SHARED: &str = "/var/backups";
pub const ETCD_PKI: &str = "/etc/kubernetes/pki/etcd";
/// While this file exists, the kubelet starts no pod.
pub const REGISTRY_IS_DOWN: &str = "/run/registry-is-down";
/// While this file exists, the container runtime does not serve CRI.
pub const CRI_IS_DISABLED: &str = "/run/cri-is-disabled";

const SHELL_STAND_INS: [(&str, &str); 4] = [
    ("journalctl", include_str!("stand_ins/journalctl.sh")),
    ("kubeadm", include_str!("stand_ins/kubeadm.sh")),
    ("kubelet", include_str!("stand_ins/kubelet.sh")),
    ("systemctl", include_str!("stand_ins/systemctl.sh")),
];
const NODE_STAND_INS: [(&str, &str); 3] = [
    ("containerd", include_str!("stand_ins/containerd.mjs")),
    ("kube-apiserver", include_str!("stand_ins/kube-apiserver.mjs")),
    ("kubectl", include_str!("stand_ins/kubectl.mjs")),
];
/// Namespaces share the machine's boot ID, by which a rebuild recognises the new kubelet's Node.
const BOOT: &str = "cat /proc/sys/kernel/random/uuid >/run/boot_id
    mount --no-mtab --bind /run/boot_id /proc/sys/kernel/random/boot_id
    install -m 755 /var/lib/pod/bin/* /usr/local/bin
    touch /etc/resolv.conf
    setsid -f kubelet >>/var/log/kubelet 2>&1";

pub struct Host {
    pub address: String,
    node: Node,
}

impl std::ops::Deref for Host {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl Host {
    /// Boots a freshly installed host, without a network link. It sees `shared` as [`SHARED`].
    pub fn boot(name: &str, address: String, key: &SshKey, shared: &Path) -> Self {
        let mounts = vec![
            (BINARY.into(), "/usr/local/bin/rekindle"),
            (Version::LATEST.binary("etcd"), "/var/lib/pod/etcd"),
            (Version::LATEST.binary("etcdctl"), "/var/lib/pod/etcdctl"),
            (node_js(), "/var/lib/pod/node"),
            (shared.to_owned(), SHARED),
        ];
        let node = Node::new(name, key, mounts);
        node.allow_logins_to(key);
        node.write("/var/lib/pod/as-service-user", AS_SERVICE_USER);
        for (name, text) in SHELL_STAND_INS {
            node.write(&format!("/var/lib/pod/bin/{name}"), text);
        }
        for (name, text) in NODE_STAND_INS {
            node.write(&format!("/var/lib/pod/{name}.mjs"), text);
        }
        let kubectl = "exec /var/lib/pod/node /var/lib/pod/kubectl.mjs \"$@\"";
        program(&node.path("/var/lib/pod/bin/kubectl"), kubectl);
        node.power_on();
        node.run(BOOT);
        Self { address, node }
    }

    pub fn start_container_runtime(&self) {
        self.run("setsid -f /var/lib/pod/node /var/lib/pod/containerd.mjs >/var/log/cri 2>&1");
        self.wait_for("test -S /run/containerd/containerd.sock");
    }

    pub fn peer_url(&self) -> String {
        format!("https://{}:2380", self.address)
    }

    /// Runs `rekindle`, which must exit with `code`, and returns its JSON report.
    #[track_caller]
    pub fn report(&self, code: i32, args: &str) -> Value {
        let printed = exits(code, self.shell(&format!("rekindle {args} -w=json")));
        // The test harness shows this if any later check fails.
        eprintln!("rekindle {args}\n{}{}", printed.stderr, printed.stdout);
        serde_json::from_str(&printed.stdout).unwrap()
    }

    /// An etcdctl command for this host's member.
    pub fn etcdctl(&self, args: &[&str]) -> Command {
        let mut command = self.shell(&format!("exec {} \"$@\"", etcdctl()));
        command.arg("sh").args(args);
        command
    }

    #[track_caller]
    fn etcdctl_json(&self, args: &[&str]) -> Value {
        serde_json::from_str(&done(self.etcdctl(args).arg("-w=json"))).unwrap()
    }

    #[track_caller]
    pub fn wait_until_healthy(&self) {
        self.wait_for(&format!("{} endpoint health", etcdctl()));
    }

    /// The keys with a prefix, with their values, versions and revisions.
    #[track_caller]
    pub fn records(&self, prefix: &str) -> Vec<Value> {
        let reply = self.etcdctl_json(&["get", "--prefix", prefix]);
        reply["kvs"].as_array().cloned().unwrap_or_default()
    }

    /// The names below a prefix.
    #[track_caller]
    pub fn names(&self, prefix: &str) -> Vec<String> {
        let keys = done(self.etcdctl(&["get", "--prefix", prefix, "--keys-only"]));
        keys.split_whitespace().map(|key| key[prefix.len()..].to_owned()).collect()
    }

    /// The Kubernetes object at a path below `/registry`, or null.
    #[track_caller]
    pub fn object(&self, path: &str) -> Value {
        let text = done(self.etcdctl(&["get", &format!("/registry/{path}"), "--print-value-only"]));
        if text.is_empty() { Value::Null } else { serde_json::from_str(&text).unwrap() }
    }

    #[track_caller]
    pub fn put_object(&self, path: &str, object: &Value) {
        done(self.etcdctl(&["put", &format!("/registry/{path}"), &object.to_string()]));
    }

    /// The cluster's members in the order of their names, as this host's member knows them.
    #[track_caller]
    pub fn members(&self) -> Vec<Value> {
        let reply = self.etcdctl_json(&["member", "list", "--consistency=s"]);
        let mut members = reply["members"].as_array().unwrap().clone();
        members.sort_by_key(|member| member["name"].to_string());
        members
    }

    /// The ID of the last etcd process that the kubelet has started.
    pub fn etcd_pid(&self) -> String {
        std::fs::read_to_string(self.path("/run/etcd.pid")).unwrap()
    }

    /// Whether the kubelet has the manifests of the controller manager and the scheduler.
    pub fn runs_controllers(&self) -> bool {
        ["kube-controller-manager", "kube-scheduler"]
            .iter()
            .all(|name| self.path(&format!("/etc/kubernetes/manifests/{name}.yaml")).exists())
    }

    /// Whether no command has installed anything here.
    pub fn is_fresh(&self) -> bool {
        ["/etc/kubernetes", "/etc/rekindle", "/var/lib/etcd", "/var/lib/rekindle-rebuild.json"]
            .iter()
            .all(|path| !self.path(path).exists())
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for log in ["/var/log/kubelet", "/var/log/kube-apiserver", "/var/log/rekindle"] {
                eprintln!("{}", self.log_tail(log, 6));
            }
        }
    }
}

fn etcdctl() -> String {
    format!(
        "/var/lib/pod/etcdctl --endpoints=https://127.0.0.1:2379 --cacert={ETCD_PKI}/ca.crt \
         --cert={ETCD_PKI}/healthcheck-client.crt --key={ETCD_PKI}/healthcheck-client.key"
    )
}

/// The binary of Node.js. The `node` in `PATH` may be the script of a version manager.
fn node_js() -> PathBuf {
    done(Command::new("node").args(["--print", "process.execPath"])).trim().into()
}
