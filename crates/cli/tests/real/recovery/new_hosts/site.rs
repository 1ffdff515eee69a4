//! A network of hosts with a shared archive, and the kubeadm cluster that they start with.

use super::host::{ETCD_PKI, Host};
use crate::harness::done;
use crate::recovery::deployments::host::etcd_flags;
use rekindle_testkit::node::{SEARCH_PATH, SshKey, manifest};
use serde_json::{Value, json};
use std::fs;
use std::process::Command;

pub const ARCHIVE: &str = "/var/backups/etcd";
pub const CONFIG: &str = "/etc/rekindle/config.yaml";
/// The diagnostics that `init` has printed on a host.
pub const INIT_LOG: &str = "/run/init.log";
/// The path of the recovery key on the workstation.
pub const RECOVERY_KEY: &str = "/var/home/recovery-key.txt";
/// The control plane endpoint of the first cluster, which is its first host.
pub const ENDPOINT: &str = "192.0.2.11:6443";
/// The prefix of the keys that only the tests write.
pub const DATA: &str = "/data/";
pub const NODES: &str = "/registry/minions/";
/// A label that an administrator has set on each control-plane Node, with the host's name as its value.
pub const RACK_LABEL: &str = "example.test/rack";

const ROLE_LABEL: &str = "node-role.kubernetes.io/control-plane";
const PKI: &str = "/etc/kubernetes/pki";
/// The group that only the first hosts' kubeadm gives to the administrator and to the kubelets' client.
const GROUP: &str = "kubeadm:cluster-admins";
const AGENT_KEY: &str = "/etc/rekindle/identity.txt";
/// Only the first hosts have this file of systemd-resolved.
const RESOLVER: &str = "/run/systemd/resolve/resolv.conf";

pub struct Site {
    /// The administrator's machine. It also has the bridge between the hosts.
    pub workstation: Host,
    key: SshKey,
    shared: tempfile::TempDir,
}

impl Site {
    pub fn new() -> Self {
        rekindle_testkit::require_root();
        let key = SshKey::generate();
        let shared = tempfile::tempdir().unwrap();
        let workstation = Host::boot("workstation", address(1), &key, shared.path());
        workstation
            .run(&format!("chmod 755 /var/backups; ip link add eth0 type bridge; {}", link_up(1)));
        Self { workstation, key, shared }
    }

    /// A freshly installed host, whose address ends in `number`.
    pub fn fresh_host(&self, name: &str, number: u8) -> Host {
        let host = self.connected_host(name, number);
        host.start_container_runtime();
        host
    }

    fn connected_host(&self, name: &str, number: u8) -> Host {
        let host = Host::boot(name, address(number), &self.key, self.shared.path());
        // Only the test's own process list has the owners of both namespaces.
        let mut ip = Command::new("nsenter");
        ip.env("PATH", SEARCH_PATH).arg(format!("--target={}", self.workstation.pid().unwrap()));
        ip.args(["--net", "ip", "link", "add", "name", name, "up", "master", "eth0"]);
        done(ip.args(["type", "veth", "peer", "eth0", "netns", &host.pid().unwrap().to_string()]));
        host.run(&link_up(number));
        host
    }

    /// Destroys a host. Its name and its address are free afterwards.
    pub fn lose(&self, host: Host) {
        self.workstation.run(&format!("ip link del {}", host.name));
    }

    /// Starts the control-plane hosts `cp1`, `cp2` and so on. The cluster also has the Node
    /// `worker`, a pod on each Node, and some keys below [`DATA`].
    pub fn cluster<const N: usize>(&self) -> [Host; N] {
        let hosts: [Host; N] = std::array::from_fn(|index| {
            self.connected_host(&format!("cp{}", index + 1), 11 + u8::try_from(index).unwrap())
        });
        let members = hosts.each_ref().map(|host| format!("{}={}", host.name, host.peer_url()));
        for host in &hosts {
            issue_certificates(host, &hosts[0]);
            write_settings(host, &members.join(","));
        }
        for host in &hosts {
            host.run("systemctl enable kubelet.service --now");
        }
        hosts.iter().for_each(Host::wait_until_healthy);
        for host in &hosts {
            host.wait_for(&format!("{} | grep -q bootID", kubectl("get", host)));
            let labels = json!({ROLE_LABEL: "", RACK_LABEL: host.name});
            patch_node(host, &json!({"metadata": {"labels": labels}}));
            add_pod(host, &host.name);
        }
        add_objects(&hosts[0]);
        hosts
    }

    /// Follows the getting-started guide on each host, except that no agent is started.
    pub fn back_up(&self, hosts: &[Host]) {
        for host in hosts {
            copy(&hosts[0], host, AGENT_KEY);
            let report = done(host.shell(&format!(
                "rekindle init {ARCHIVE} --yes -w=json 2>{INIT_LOG} || {{ cat {INIT_LOG} >&2; false; }}"
            )));
            let report: Value = serde_json::from_str(&report).unwrap();
            let commands = report["systemdCommands"].as_array().unwrap().iter();
            for command in commands.filter_map(Value::as_str).filter(|it| !it.contains("--now")) {
                host.run(command);
            }
            if let Some(path) = report["recoveryKeyFile"].as_str() {
                fs::rename(host.path(path), self.workstation.path(RECOVERY_KEY)).unwrap();
            }
            // A rebuild watches the archive for two flush intervals.
            host.run(&format!(
                "sed -i 's/capture: {{/&flushInterval: 1s, /' {CONFIG}
                 rekindle save-files --config={CONFIG}"
            ));
        }
        // A restore point has the files that were saved before it.
        hosts[0].run(&format!("rekindle save --config={CONFIG} {ARCHIVE}"));
    }

    /// Starts a cluster of one host, lets `prepare` change it, backs it up and loses it. Returns a
    /// fresh host with another name and address.
    pub fn lose_only_host(&self, prepare: impl FnOnce(&Host)) -> Host {
        let [old] = self.cluster();
        prepare(&old);
        self.back_up(std::slice::from_ref(&old));
        self.lose(old);
        self.fresh_host("new1", 21)
    }
}

/// The arguments of a rebuild, in which each new host takes the place of the named one.
pub fn rebuild_args(hosts: &[(&str, &Host)]) -> String {
    let flags = hosts.iter().map(|(old, new)| format!(" --host={old}={}", new.address));
    let endpoint = &hosts[0].1.address;
    format!(
        "rebuild {ARCHIVE} --identity={RECOVERY_KEY} --control-plane-endpoint={endpoint}{}",
        String::from_iter(flags)
    )
}

/// Applies a merge patch to the host's own Node.
pub fn patch_node(host: &Host, patch: &Value) {
    host.run(&format!("{} --patch '{patch}'", kubectl("patch", host)));
}

/// Asserts that exactly these hosts are the voters of one cluster, that each has `data`, and that
/// the cluster accepts a write.
#[track_caller]
pub fn check_cluster(hosts: &[&Host], data: &[Value]) {
    assert!(!data.is_empty());
    let mut expected = Vec::from_iter(hosts.iter().map(|it| json!([it.name, [it.peer_url()]])));
    expected.sort_by_key(Value::to_string);
    let token = format!("{:?}", std::time::Instant::now());
    done(hosts[0].etcdctl(&["put", "/written", &token]));
    for host in hosts {
        let written = done(host.etcdctl(&["get", "/written", "--print-value-only"]));
        assert_eq!(written.trim(), token, "{}", host.name);
        assert_eq!(host.records(DATA), data, "{}", host.name);
        let members = host.members();
        assert!(members.iter().all(|member| member["isLearner"] != true), "{members:?}");
        let found = members.iter().map(|member| json!([member["name"], member["peerURLs"]]));
        assert_eq!(Vec::from_iter(found), expected, "{}", host.name);
    }
}

/// Asserts that `new` runs the whole control plane, with the labels of the Node `old` and the old rights.
#[track_caller]
pub fn check_successor(new: &Host, old: &str) {
    let node = new.object(&format!("minions/{}", new.name));
    let labels = json!({ROLE_LABEL: "", RACK_LABEL: old, "kubernetes.io/hostname": new.name});
    assert_eq!(node["metadata"]["labels"], labels);
    assert_eq!(node["status"]["nodeInfo"]["bootID"], new.run("cat /run/boot_id").trim());
    new.run(&format!("kubectl get --raw=/readyz --server=https://{}:6443", new.address));
    assert!(new.runs_controllers(), "{}", new.name);
    new.run("sed -n 's/.*client-certificate-data: //p' /etc/kubernetes/admin.conf | base64 -d >/run/admin.crt");
    for path in [format!("{PKI}/apiserver-kubelet-client.crt"), "/run/admin.crt".to_owned()] {
        let subject = new.run(&format!(
            "openssl verify -CAfile {PKI}/ca.crt {path} && openssl x509 -in {path} -noout -subject"
        ));
        assert!(subject.contains(GROUP), "{subject}");
    }
}

/// An address of a range that is reserved for documentation (RFC 5737). No host has another route.
fn address(number: u8) -> String {
    format!("192.0.2.{number}")
}

/// A host that takes over an address also gets its MAC address, so no neighbour's cache is stale.
fn link_up(number: u8) -> String {
    format!(
        "ip link set eth0 address 02:00:00:00:00:{number:02x} up; ip addr add {}/24 dev eth0",
        address(number)
    )
}

fn kubectl(verb: &str, host: &Host) -> String {
    format!("kubectl {verb} node/{} --server=https://127.0.0.1:6443", host.name)
}

/// Copies a file, if it exists.
fn copy(from: &Host, to: &Host, path: &str) {
    if let Ok(text) = fs::read_to_string(from.path(path)) {
        to.write(path, &text);
    }
}

/// The first host creates the CAs, and each later one gets a copy.
fn issue_certificates(host: &Host, first: &Host) {
    for stem in ["ca", "front-proxy-ca", "etcd/ca", "sa"] {
        for extension in ["crt", "key", "pub"] {
            copy(first, host, &format!("{PKI}/{stem}.{extension}"));
        }
    }
    let config = json!({
        "name": host.name, "advertiseAddress": host.address, "controlPlaneEndpoint": ENDPOINT,
        "certificatesDir": PKI,
    });
    host.write("/run/kubeadm.json", &config.to_string());
    for phase in ["certs", "kubeconfig"] {
        host.run(&format!(
            "OLD_GROUP={GROUP} kubeadm init phase {phase} all --config=/run/kubeadm.json"
        ));
    }
}

/// Writes the kubelet's configuration and the manifests.
fn write_settings(host: &Host, members: &str) {
    host.write(RESOLVER, "");
    host.write(
        "/var/lib/kubelet/config.yaml",
        &format!(
            "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\n\
             failSwapOn: false\nresolvConf: {RESOLVER}\n"
        ),
    );
    let client = format!("https://127.0.0.1:2379,https://{}:2379", host.address);
    let [ca, server] = ["ca.crt", "server"].map(|name| format!("{ETCD_PKI}/{name}"));
    let mut etcd =
        etcd_flags(&host.name, "/var/lib/etcd", [&client, &host.peer_url()], &ca, &server);
    etcd.push(format!("--initial-cluster={members}"));
    // The strict check accepts a change of the membership only five seconds after the previous one.
    etcd.push("--strict-reconfig-check=false".to_owned());
    let api_server = vec![
        "/var/lib/pod/kube-apiserver.mjs".to_owned(),
        format!("--advertise-address={}", host.address),
        "--secure-port=6443".to_owned(),
        "--etcd-servers=https://127.0.0.1:2379".to_owned(),
        format!("--etcd-cafile={ca}"),
        format!("--etcd-certfile={PKI}/apiserver-etcd-client.crt"),
        format!("--etcd-keyfile={PKI}/apiserver-etcd-client.key"),
    ];
    for (name, args, mounts) in [
        ("etcd", etcd, &[("/var/lib/etcd", "/var/lib/etcd"), (ETCD_PKI, ETCD_PKI)][..]),
        ("kube-apiserver", api_server, &[(PKI, PKI)]),
        ("kube-controller-manager", Vec::new(), &[(PKI, PKI)]),
        ("kube-scheduler", Vec::new(), &[(PKI, PKI)]),
    ] {
        let command = [vec![name.to_owned()], args].concat();
        let path = format!("/etc/kubernetes/manifests/{name}.yaml");
        host.write(&path, &manifest(name, &command, mounts));
    }
}

/// Adds the pod `default/on-NODE`.
fn add_pod(host: &Host, node: &str) {
    let name = format!("on-{node}");
    let metadata = json!({"name": name, "namespace": "default"});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"nodeName": node}});
    host.put_object(&format!("pods/default/{name}"), &pod);
}

fn add_objects(host: &Host) {
    let kubeadm = format!(
        "apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\n\
         kubernetesVersion: v1.34.3\ncontrolPlaneEndpoint: {ENDPOINT}\n"
    );
    let ca = fs::read_to_string(host.path(&format!("{PKI}/ca.crt"))).unwrap();
    for (namespace, name, field, text) in [
        ("kube-system", "kubeadm-config", "ClusterConfiguration", kubeadm),
        ("kube-system", "kube-root-ca.crt", "ca.crt", ca),
        ("kube-public", "cluster-info", "kubeconfig", format!("server: https://{ENDPOINT}\n")),
    ] {
        let metadata = json!({"name": name, "namespace": namespace});
        let map = json!({
            "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {field: text},
        });
        host.put_object(&format!("configmaps/{namespace}/{name}"), &map);
    }
    let worker = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "worker"}});
    host.put_object("minions/worker", &worker);
    add_pod(host, "worker");
    for (name, value) in [("a", "first"), ("b", "only"), ("a", "second")] {
        done(host.etcdctl(&["put", &format!("{DATA}{name}"), value]));
    }
}
