//! What a rebuild knows about kubeadm's files and configuration. Pure.

use super::addresses::{Moves, is_ip, join_endpoint, split_endpoint};
use super::certificates::CertificateFile;
use super::old_site::is_static_pod;
use crate::member::rebuild::{Certificates, KUBELET_PKI, Placement, manifest_path};
use rekindle_ops::backup::host_files::{OldHost, Site};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

pub(super) const API_SERVER: &str = "kube-apiserver";
pub(super) const VERSION_COMMANDS: [&[&str]; 3] = [
    &["kubeadm", "version", "-o", "short"],
    &["kubelet", "--version"],
    &["kubectl", "version", "--client"],
];
/// The kubelet's flag and field that name its machine in a cloud.
pub(super) const PROVIDER_ID: [&str; 2] = ["--provider-id=", "providerID:"];
const DIRECTORY: &str = "/etc/kubernetes";
const KUBELET_CONFIG: &str = "/var/lib/kubelet/config.yaml";
/// The kubelet's settings, in its order of precedence.
const KUBELET_SETTINGS: [&str; 5] = [
    "/etc/default/kubelet",
    "/etc/sysconfig/kubelet",
    "/var/lib/kubelet/kubeadm-flags.env",
    "/var/lib/kubelet/instance-config.yaml",
    KUBELET_CONFIG,
];
const AUTHORITIES: [&str; 3] = ["ca", "front-proxy-ca", "etcd/ca"];
/// The certificates that belong to one host.
const OWN_PAIRS: [&str; 7] = [
    "apiserver",
    "apiserver-kubelet-client",
    "apiserver-etcd-client",
    "front-proxy-client",
    "etcd/server",
    "etcd/peer",
    "etcd/healthcheck-client",
];
const SUPER_ADMIN: &str = "super-admin.conf";
const KUBECONFIGS: [&str; 6] = [
    "admin.conf",
    SUPER_ADMIN,
    "kubelet.conf",
    "bootstrap-kubelet.conf",
    "controller-manager.conf",
    "scheduler.conf",
];
const ENDPOINT_FIELD: &str = "controlPlaneEndpoint";

/// A cluster's ClusterConfiguration.
#[derive(Clone, Debug)]
pub(super) struct Kubeadm {
    pub text: String,
    config: Value,
}

impl Kubeadm {
    /// `None` unless kubeadm has put etcd and an API server on each host.
    pub(super) fn of(site: &Site) -> Option<Self> {
        let is_stacked = |host: &OldHost| {
            is_static_pod(host) && host.manifest(&manifest_path(API_SERVER)).is_some()
        };
        Self::parse(
            site.objects.kubeadm_config.clone().filter(|_| site.hosts.iter().all(is_stacked))?,
        )
    }

    fn parse(text: String) -> Option<Self> {
        let config: Value = serde_saphyr::from_str(&text).ok()?;
        // Fields are added to these.
        let parts = [&config["apiServer"], &config["etcd"], &config["etcd"]["local"]];
        let is_valid =
            config.is_object() && parts.iter().all(|part| part.is_null() || part.is_object());
        (is_valid && config["etcd"]["external"].is_null()).then_some(Self { text, config })
    }

    /// This configuration with the hosts' new addresses, and with a new `endpoint`.
    pub(super) fn moved(&self, moves: &Moves, endpoint: Option<&str>) -> Option<Self> {
        let text = moves.apply(&self.text);
        let Some(endpoint) = endpoint else { return Self::parse(text) };
        let others = text.lines().filter(|line| !line.starts_with(ENDPOINT_FIELD));
        Self::parse(format!(
            "{}\n{ENDPOINT_FIELD}: '{endpoint}'\n",
            Vec::from_iter(others).join("\n")
        ))
    }

    pub(super) fn version(&self) -> &str {
        self.config["kubernetesVersion"].as_str().unwrap_or_default()
    }

    /// The `HOST:PORT` at which clients reach the cluster. Without an endpoint, that is the only API server, at `address`.
    pub(super) fn endpoint(&self, host: &OldHost, address: &str) -> String {
        let configured = self.config[ENDPOINT_FIELD].as_str().filter(|it| !it.is_empty());
        let (name, port) = split_endpoint(configured.unwrap_or(address));
        join_endpoint(name, port.map_or_else(|| api_port(host).to_string(), str::to_owned))
    }

    fn pki(&self, name: &str, extension: &str) -> PathBuf {
        let directory = self.config["certificatesDir"].as_str().unwrap_or("/etc/kubernetes/pki");
        Path::new(directory).join(format!("{name}.{extension}"))
    }

    pub(super) fn authorities(&self) -> [PathBuf; 3] {
        AUTHORITIES.map(|name| self.pki(name, "crt"))
    }

    /// The files that must exist. kubeadm would silently create a new CA or service account key.
    pub(super) fn required(&self) -> Vec<PathBuf> {
        let others = [self.pki("sa", "key"), self.pki("sa", "pub"), KUBELET_CONFIG.into()];
        [self.authorities(), AUTHORITIES.map(|name| self.pki(name, "key")), others].concat()
    }

    fn issued(&self) -> Vec<PathBuf> {
        let pairs = OWN_PAIRS.iter().flat_map(|name| ["crt", "key"].map(|it| self.pki(name, it)));
        pairs.chain(KUBECONFIGS.map(|name| Path::new(DIRECTORY).join(name))).collect()
    }

    /// Whether kubeadm or the kubelet writes `path` again, or it is a leftover of an upgrade.
    pub(super) fn replaces(&self, host: &OldHost, path: &Path) -> bool {
        let mut own = self.issued();
        own.push(Path::new(DIRECTORY).join("tmp"));
        let in_directory = |path: &Path| {
            host.real_path(path.with_file_name("")).join(path.file_name().unwrap_or_default())
        };
        let path = in_directory(path);
        let of_kubelet = host.real_path(KUBELET_PKI).join("kubelet-");
        path.to_string_lossy().starts_with(&*of_kubelet.to_string_lossy())
            || own.iter().any(|it| path.starts_with(in_directory(it)))
    }

    /// What kubeadm issues on the new host. Names that were added to the old certificates stay, unless they are `gone`.
    pub(super) fn certificates(
        &self,
        host: &OldHost,
        place: &Placement,
        gone: &BTreeSet<String>,
    ) -> Certificates {
        let mut cluster = self.config.clone();
        let keep_names = |field: &mut Value, certificate: &str| {
            let saved =
                host.read(self.pki(certificate, "crt")).and_then(|it| CertificateFile::parse(&it));
            let listed =
                field.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned);
            let names =
                saved.into_iter().flat_map(|it| it.names).filter(|name| !gone.contains(name));
            *field =
                json!(BTreeSet::from_iter(listed.chain(names.map(|name| name.to_lowercase()))));
        };
        keep_names(&mut cluster["apiServer"]["certSANs"], "apiserver");
        keep_names(&mut cluster["etcd"]["local"]["serverCertSANs"], "etcd/server");
        keep_names(&mut cluster["etcd"]["local"]["peerCertSANs"], "etcd/peer");
        let init = json!({
            "apiVersion": cluster["apiVersion"],
            "kind": "InitConfiguration",
            "localAPIEndpoint": {"advertiseAddress": place.address, "bindPort": api_port(host)},
            "nodeRegistration": {"name": place.name, "criSocket": format!("unix://{}", runtime_socket(host).display())},
        });
        let super_admin = Path::new(DIRECTORY).join(SUPER_ADMIN);
        Certificates {
            kubeadm_config: format!("{init}\n---\n{cluster}\n"),
            paths: self.issued(),
            unwanted: Vec::from_iter((!host.has(&super_admin)).then_some(super_admin)),
            server: server(host, place),
        }
    }
}

/// The URL of the API server on a new host.
pub(super) fn server(host: &OldHost, place: &Placement) -> String {
    format!("https://{}", join_endpoint(&place.address, api_port(host)))
}

/// The word after the first `name` that is not in a comment.
pub(super) fn value_after(text: &str, name: &str) -> Option<String> {
    let mut lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let (_, rest) = lines.find_map(|line| line.split_once(name))?;
    rest.split([' ', '"', '\'']).find(|word| !word.is_empty()).map(str::to_owned)
}

fn flag(host: &OldHost, component: &str, name: &str) -> Option<String> {
    value_after(&host.manifest(&manifest_path(component))?, &format!("--{name}="))
}

/// One of the kubelet's settings, by the names of its flag and its field.
pub(super) fn kubelet_setting(host: &OldHost, names: &[&str]) -> Option<String> {
    let mut texts = KUBELET_SETTINGS.iter().filter_map(|path| host.read(path));
    texts.find_map(|text| names.iter().find_map(|name| value_after(&text, name)))
}

pub(super) fn runtime_socket(host: &OldHost) -> PathBuf {
    let named =
        kubelet_setting(host, &["--container-runtime-endpoint=", "containerRuntimeEndpoint:"]);
    named
        .as_deref()
        .unwrap_or("/run/containerd/containerd.sock")
        .trim_start_matches("unix://")
        .into()
}

/// The API server's address first, and then those of the Node.
pub(super) fn node_addresses(host: &OldHost) -> Vec<String> {
    let lists =
        [flag(host, API_SERVER, "advertise-address"), kubelet_setting(host, &["--node-ip="])];
    let all = lists.iter().flatten().flat_map(|list| list.split(','));
    all.filter(|it| is_ip(it) && !["0.0.0.0", "::"].contains(it)).map(str::to_owned).collect()
}

fn api_port(host: &OldHost) -> u16 {
    flag(host, API_SERVER, "secure-port").and_then(|port| port.parse().ok()).unwrap_or(6443)
}

/// The ports of the control plane's components.
pub(super) fn ports(host: &OldHost) -> impl Iterator<Item = u16> {
    let defaults =
        [(API_SERVER, 6443), ("kube-controller-manager", 10257), ("kube-scheduler", 10259)];
    let present =
        defaults.into_iter().filter(|(name, _)| host.manifest(&manifest_path(name)).is_some());
    present.map(|(name, default)| {
        flag(host, name, "secure-port").and_then(|it| it.parse().ok()).unwrap_or(default)
    })
}
