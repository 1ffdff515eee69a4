//! kubeadm's configuration, and the files that it needs and writes. Pure.

use super::OldHost;
use rekindle_config::static_pod::KUBEADM_PATH;
use serde_json::Value;
use std::path::{Path, PathBuf};

/// The kubelet's configuration file.
pub const KUBELET_CONFIG: &str = "/var/lib/kubelet/config.yaml";
/// The directory of the kubelet's certificates.
pub const KUBELET_PKI: &str = "/var/lib/kubelet/pki";
/// The kubeconfig that only the first control-plane node has.
pub const SUPER_ADMIN_CONF: &str = "/etc/kubernetes/super-admin.conf";
const DIRECTORY: &str = "/etc/kubernetes";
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
const KUBECONFIGS: [&str; 6] = [
    "admin.conf",
    "super-admin.conf",
    "kubelet.conf",
    "bootstrap-kubelet.conf",
    "controller-manager.conf",
    "scheduler.conf",
];

/// A cluster's ClusterConfiguration.
#[derive(Clone, Debug)]
pub struct Kubeadm {
    /// The configuration as YAML.
    pub text: String,
    /// The parsed configuration.
    pub config: Value,
}

impl Kubeadm {
    /// `None` unless kubeadm has stored the configuration `text`, and has put etcd and an API server on each host.
    pub fn of(hosts: &[OldHost], text: Option<String>) -> Option<Self> {
        let api_server = Path::new(KUBEADM_PATH).with_file_name("kube-apiserver.yaml");
        let is_stacked =
            |host: &OldHost| host.is_static_pod() && host.manifest(&api_server).is_some();
        Self::parse(text.filter(|_| hosts.iter().all(is_stacked))?)
    }

    /// `None` if the configuration is invalid, or has an external etcd.
    pub fn parse(text: String) -> Option<Self> {
        let config: Value = serde_saphyr::from_str(&text).ok()?;
        // Fields are added to these.
        let parts = [&config["apiServer"], &config["etcd"], &config["etcd"]["local"]];
        let is_valid =
            config.is_object() && parts.iter().all(|part| part.is_null() || part.is_object());
        (is_valid && config["etcd"]["external"].is_null()).then_some(Self { text, config })
    }

    /// The version of the control plane.
    pub fn version(&self) -> &str {
        self.config["kubernetesVersion"].as_str().unwrap_or_default()
    }

    /// The path of a certificate or key.
    pub fn pki(&self, name: &str, extension: &str) -> PathBuf {
        let directory = self.config["certificatesDir"].as_str().unwrap_or("/etc/kubernetes/pki");
        Path::new(directory).join(format!("{name}.{extension}"))
    }

    pub(super) fn authorities(&self) -> [PathBuf; 3] {
        AUTHORITIES.map(|name| self.pki(name, "crt"))
    }

    /// The files that must exist. kubeadm would silently create a new CA or service account key.
    pub fn required(&self) -> Vec<PathBuf> {
        let others = [self.pki("sa", "key"), self.pki("sa", "pub"), KUBELET_CONFIG.into()];
        [self.authorities(), AUTHORITIES.map(|name| self.pki(name, "key")), others].concat()
    }

    /// The files that kubeadm writes for each host.
    pub fn issued(&self) -> Vec<PathBuf> {
        let pairs = OWN_PAIRS.iter().flat_map(|name| ["crt", "key"].map(|it| self.pki(name, it)));
        pairs.chain(KUBECONFIGS.map(|name| Path::new(DIRECTORY).join(name))).collect()
    }

    /// Whether kubeadm or the kubelet writes `path` again, or it is a leftover of an upgrade.
    pub fn replaces(&self, host: &OldHost, path: &Path) -> bool {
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
}
