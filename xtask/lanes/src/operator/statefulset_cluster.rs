//! A three-member etcd StatefulSet on the test node.
//!
//! The node has no DNS and no storage provisioner. Each pod therefore has a Service with a fixed
//! address, which `hostAliases` gives a name, and a volume that is reserved for its claim.

use std::fs;
use std::os::unix::fs::chown;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::node::output_of;
use super::steps::{Trial, WITHIN, condition};

/// The namespace of the StatefulSets.
pub const NAMESPACE: &str = "db";
pub const MEMBERS: usize = 3;
/// The user and group that etcd runs as.
pub const USER: u32 = 1001;
/// The name of the data directory in a member's volume.
pub const DATA: &str = "data";
/// The etcd image that `up.sh` builds.
const IMAGE: &str = "registry.k8s.io/etcd:pinned";
const MOUNT_PATH: &str = "/var/lib/etcd";
/// The default rendering of Bitnami's chart for a release named `kv`.
pub const CHART: &str = include_str!("../../../../crates/operator/tests/charts/bitnami-12.yaml");
/// The password of the user root.
pub const PASSWORD: &str = "trial-password";

/// The kind of StatefulSet.
#[derive(Clone, Copy, PartialEq)]
pub enum Shape {
    /// A rendering of Bitnami's chart, such as [`CHART`], with a stand-in for its image.
    Bitnami(&'static str),
    /// A rendering of Kamaji's chart, which uses TLS.
    Kamaji(&'static str),
    /// Flags in the command, and this `podManagementPolicy`.
    Plain(&'static str),
}

/// An etcd StatefulSet with its Services and volumes.
#[derive(Clone, Copy)]
pub struct Cluster<'a> {
    pub trial: &'a Trial,
    pub name: &'static str,
    pub shape: Shape,
    /// The last byte of the first member's Service address.
    pub first_address: usize,
}

impl Cluster<'_> {
    /// Runs `kubectl` in the StatefulSet's namespace.
    pub fn kubectl(&self, words: &[&str]) -> Result<String> {
        self.trial.node.kubectl(&[&["-n", NAMESPACE], words].concat())
    }

    pub fn json(&self, words: &[&str]) -> Result<Value> {
        Ok(serde_json::from_str(&self.kubectl(&[words, &["-o", "json"]].concat())?)?)
    }

    /// Returns the items that `kubectl get` lists.
    pub fn list(&self, words: &[&str]) -> Result<Vec<Value>> {
        let list = self.json(&[&["get"], words].concat())?;
        list["items"].as_array().cloned().context("kubectl printed no list")
    }

    pub fn pods(&self) -> Result<Vec<Value>> {
        self.list(&["pods", "-l", &format!("app.kubernetes.io/instance={}", self.name)])
    }

    pub fn pod(&self, member: usize) -> String {
        format!("{}-{member}", self.name)
    }

    /// Returns the host name in a member's peer URL.
    pub fn host(&self, member: usize) -> String {
        match self.shape {
            Shape::Bitnami(_) => {
                format!("{}.{}-headless.{NAMESPACE}.svc.cluster.local", self.pod(member), self.name)
            }
            Shape::Kamaji(_) => {
                format!("{}.{}.{NAMESPACE}.svc.cluster.local", self.pod(member), self.name)
            }
            Shape::Plain(_) => format!("{}.{}.{NAMESPACE}.svc", self.pod(member), self.name),
        }
    }

    fn address(&self, member: usize) -> String {
        format!("10.96.0.{}", self.first_address + member)
    }

    /// Returns the client URL of a member's Service.
    pub fn endpoint(&self, member: usize) -> String {
        let scheme = if matches!(self.shape, Shape::Kamaji(_)) { "https" } else { "http" };
        format!("{scheme}://{}:2379", self.address(member))
    }

    /// Creates the Services, the volumes and the StatefulSet.
    pub fn create(&self, replicas: usize) -> Result<()> {
        for member in 0..MEMBERS {
            self.create_object(&self.service(member))?;
            self.offer_volume(member, &self.pod(member))?;
        }
        let mut set = match self.shape {
            Shape::Bitnami(chart) => self.chart(chart)?,
            Shape::Kamaji(chart) => self.tls_chart(chart)?,
            Shape::Plain(policy) => self.stateful_set(policy),
        };
        let aliases =
            (0..MEMBERS).map(|it| json!({"ip": self.address(it), "hostnames": [self.host(it)]}));
        set["spec"]["replicas"] = replicas.into();
        let pod = &mut set["spec"]["template"]["spec"];
        pod["hostAliases"] = aliases.collect();
        pod["terminationGracePeriodSeconds"] = 2.into();
        self.create_object(&set)
    }

    /// Deletes the StatefulSet. The node has room for the CPU requests of only two clusters.
    pub fn delete(&self) -> Result<()> {
        self.kubectl(&["delete", "statefulset", self.name, "--cascade=foreground"]).map(drop)
    }

    /// Creates the other objects of the chart, and returns its StatefulSet with faster probes.
    fn chart(&self, chart: &str) -> Result<Value> {
        let password = format!("--from-literal=etcd-root-password={PASSWORD}");
        let key = "--from-file=jwt-token.pem=/etc/kubernetes/pki/sa.key";
        let name = self.name;
        self.kubectl(&["create", "serviceaccount", name])?;
        self.kubectl(&["create", "secret", "generic", name, &password])?;
        self.kubectl(&["create", "secret", "generic", &format!("{name}-jwt-token"), key])?;
        let mut set: Value = serde_saphyr::from_str(&chart.replace("kv", name))?;
        let container = &mut set["spec"]["template"]["spec"]["containers"][0];
        container["image"] = super::image::BITNAMI.into();
        // Bitnami's image has this user, but the lane's image has none.
        container["securityContext"]["runAsUser"] = USER.into();
        // The node has room for the chart's requests only once, and logins exceed its CPU limit.
        let cpu = if chart == CHART { "250m" } else { "100m" };
        container["resources"] = json!({"requests": {"cpu": cpu}});
        for (field, value) in
            [("initialDelaySeconds", 0), ("periodSeconds", 3), ("failureThreshold", 2)]
        {
            container["readinessProbe"][field] = value.into();
        }
        Ok(set)
    }

    /// Creates one certificate for all members and clients, and returns the chart's StatefulSet.
    fn tls_chart(&self, chart: &str) -> Result<Value> {
        let [cert, key] = self.tls_files();
        // A peer must connect from an address that its certificate has.
        let pods = (1..255).map(|pod| format!("IP:10.244.0.{pod}"));
        let members =
            (0..MEMBERS).map(|it| format!("DNS:{},IP:{}", self.host(it), self.address(it)));
        let names = format!("subjectAltName={}", Vec::from_iter(pods.chain(members)).join(","));
        let mut openssl = Command::new("openssl");
        openssl.args(["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=etcd"]);
        output_of(openssl.args(["-addext", &names, "-out", &cert, "-keyout", &key]))?;
        let create =
            ["create", "secret", "generic", &format!("{}-certs", self.name)].map(String::from);
        let files = [
            ("ca.crt", &cert),
            ("server.pem", &cert),
            ("peer.pem", &cert),
            ("tls.crt", &cert),
            ("server-key.pem", &key),
            ("peer-key.pem", &key),
            ("tls.key", &key),
        ];
        let files = files.map(|(name, path)| format!("--from-file={name}={path}"));
        let words: Vec<_> = create.iter().chain(&files).map(String::as_str).collect();
        self.kubectl(&words)?;
        self.trial.kubectl(&words)?;
        let mut set: Value = serde_saphyr::from_str(&chart.replace("kv", self.name))?;
        let pod = &mut set["spec"]["template"]["spec"];
        pod["containers"][0]["image"] = IMAGE.into();
        pod["containers"][0]["resources"] = json!({"requests": {"cpu": "100m"}});
        pod["containers"][0]["command"][0] = "/usr/local/bin/etcd".into();
        Ok(set)
    }

    /// The paths of the certificate and the key of a cluster with TLS.
    fn tls_files(&self) -> [String; 2] {
        let path = |end| self.trial.node.path(&format!("{}.{end}", self.name));
        ["crt", "key"].map(|end| path(end).display().to_string())
    }

    /// Waits until exactly `count` pods are ready.
    pub fn until_ready(&self, count: usize) -> Result<()> {
        let is_ready = |pod: &&Value| condition(&pod["status"], "Ready")["status"] == "True";
        self.trial.interrupt.until(&format!("{count} pods are ready"), WITHIN, || {
            Ok((self.pods()?.iter().filter(is_ready).count() == count).then_some(()))
        })
    }

    pub fn create_object(&self, object: &Value) -> Result<()> {
        let path = self.trial.node.path("object.json");
        fs::write(&path, object.to_string())?;
        self.kubectl(&["create", "-f", &path.display().to_string()]).map(drop)
    }

    fn service(&self, member: usize) -> Value {
        json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": self.pod(member)},
            "spec": {
                "clusterIP": self.address(member),
                "publishNotReadyAddresses": true,
                "selector": {"statefulset.kubernetes.io/pod-name": self.pod(member)},
                "ports": [{"name": "client", "port": 2379}, {"name": "peer", "port": 2380}],
            },
        })
    }

    /// Creates an empty PersistentVolume that only the claim of `member` can bind.
    pub fn offer_volume(&self, member: usize, name: &str) -> Result<()> {
        let path = self.trial.node.path("volumes").join(name);
        fs::create_dir_all(&path)?;
        // The kubelet does not apply fsGroup to a hostPath volume.
        chown(&path, Some(USER), Some(USER))?;
        self.create_object(&json!({
            "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name},
            "spec": {
                "accessModes": ["ReadWriteOnce"],
                "capacity": {"storage": "100Gi"},
                "claimRef": {"namespace": NAMESPACE, "name": self.claim(member)},
                "hostPath": {"path": path, "type": "Directory"},
            },
        }))
    }

    pub fn claim(&self, member: usize) -> String {
        format!("data-{}", self.pod(member))
    }

    /// Returns the directory of the volume that a member's claim is bound to.
    pub fn volume(&self, member: usize) -> Result<PathBuf> {
        let claim = self.json(&["get", "pvc", &self.claim(member)])?;
        let name = claim["spec"]["volumeName"].as_str().context("the claim is not bound")?;
        Ok(self.trial.node.path("volumes").join(name))
    }

    fn stateful_set(&self, policy: &str) -> Value {
        let labels = json!({"app.kubernetes.io/instance": self.name});
        json!({
            "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": self.name},
            "spec": {
                "serviceName": self.name,
                "podManagementPolicy": policy,
                "selector": {"matchLabels": labels},
                "template": {
                    "metadata": {"labels": labels},
                    "spec": {
                        "automountServiceAccountToken": false,
                        // A Service named etcd-0 would set variables that start with ETCD_.
                        "enableServiceLinks": false,
                        "securityContext": {
                            "runAsNonRoot": true, "runAsUser": USER, "runAsGroup": USER,
                            "fsGroup": USER, "seccompProfile": {"type": "RuntimeDefault"},
                        },
                        "containers": [self.container()],
                    },
                },
                "volumeClaimTemplates": [{
                    "metadata": {"name": "data"},
                    "spec": {
                        "accessModes": ["ReadWriteOnce"],
                        "resources": {"requests": {"storage": "1Gi"}},
                    },
                }],
            },
        })
    }

    fn container(&self) -> Value {
        let name = self.name;
        let field = |name: &str, path: &str| {
            let source = json!({"fieldRef": {"fieldPath": path}});
            json!({"name": name, "valueFrom": source})
        };
        let peers: Vec<_> = (0..MEMBERS)
            .map(|member| format!("{}=http://{}:2380", self.pod(member), self.host(member)))
            .collect();
        json!({
            "name": "etcd",
            "image": IMAGE,
            "imagePullPolicy": "Never",
            "command": ["/usr/local/bin/etcd"],
            "args": [
                "--name=$(POD_NAME)",
                format!("--data-dir={MOUNT_PATH}/{DATA}"),
                "--listen-client-urls=http://0.0.0.0:2379",
                // The agent is in another namespace, and cannot resolve the aliases.
                "--advertise-client-urls=http://$(POD_IP):2379",
                "--listen-peer-urls=http://0.0.0.0:2380",
                format!("--initial-advertise-peer-urls=http://$(POD_NAME).{name}.{NAMESPACE}.svc:2380"),
                format!("--initial-cluster={}", peers.join(",")),
                format!("--initial-cluster-token={name}"),
                "--initial-cluster-state=new",
            ],
            "env": [field("POD_NAME", "metadata.name"), field("POD_IP", "status.podIP")],
            "readinessProbe": {"httpGet": {"path": "/readyz", "port": 2379}, "periodSeconds": 1},
            // A pod without requests gets no CPU time on a busy node.
            "resources": {"requests": {"cpu": "100m"}},
            "securityContext": {
                "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]},
            },
            "volumeMounts": [{"name": "data", "mountPath": MOUNT_PATH}],
        })
    }

    /// Runs `etcdctl` on the node against one member, and returns its JSON output.
    pub fn etcdctl(&self, member: usize, words: &[&str]) -> Result<Value> {
        Ok(serde_json::from_str(&output_of(&mut self.etcdctl_command(member, words))?)?)
    }

    pub fn etcdctl_command(&self, member: usize, words: &[&str]) -> Command {
        let endpoint = self.endpoint(member);
        let user = format!("--user=root:{PASSWORD}");
        let program =
            ["etcdctl", "--endpoints", &endpoint, &user, "--command-timeout=3s", "-w", "json"];
        let mut command = self.trial.node.enter([&program, words].concat());
        if let Shape::Kamaji(_) = self.shape {
            let [cert, key] = self.tls_files();
            command.args(["--cacert", &cert, "--cert", &cert, "--key", &key]);
        }
        command
    }

    /// Writes a key. The write is repeated if it fails, as it does during an election.
    pub fn put(&self, key: &str, value: &str) -> Result<()> {
        let what = format!("{} accepts a write", self.name);
        self.trial
            .interrupt
            .until(&what, WITHIN, || Ok(self.etcdctl(0, &["put", key, value]).ok().map(drop)))
    }

    /// Waits until a member has quorum. Returns all its keys, with their values and revisions.
    pub fn keys(&self, member: usize) -> Result<Vec<Value>> {
        let what = format!("{} has quorum", self.pod(member));
        let range = self
            .trial
            .interrupt
            .until(&what, WITHIN, || Ok(self.etcdctl(member, &["get", "", "--prefix"]).ok()))?;
        Ok(range["kvs"].as_array().cloned().unwrap_or_default())
    }

    /// Fails unless every member has exactly the keys in `expected`.
    pub fn ensure_keys(&self, expected: &[Value]) -> Result<()> {
        for member in 0..MEMBERS {
            let found = self.keys(member)?;
            let difference = found.iter().zip(expected).find(|(found, expected)| found != expected);
            ensure!(
                found == expected,
                "{} has {} keys, expected {}; first difference: {difference:?}",
                self.pod(member),
                found.len(),
                expected.len()
            );
        }
        Ok(())
    }

    /// Returns the cluster ID that a member reports.
    pub fn id(&self, member: usize) -> Result<u64> {
        let range = self.etcdctl(member, &["get", "any", "--consistency=s"])?;
        range["header"]["cluster_id"].as_u64().context("the response has no cluster ID")
    }
}
