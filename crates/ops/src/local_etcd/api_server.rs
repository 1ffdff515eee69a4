//! Reads how the local kube-apiserver connects to etcd.

use super::host::Host;
use super::manifest::pod::Pod;
use super::settings::{SettingSource, Settings};
use super::static_pod::host_path;
use crate::runtime::error::Failure;
use rekindle_os::url::EtcdUrl;
use std::path::{Path, PathBuf};

/// Paths of the API server's manifest: kubeadm's, kOps's and RKE2's.
pub(super) const MANIFESTS: [&str; 3] = [
    "/etc/kubernetes/manifests/kube-apiserver.yaml",
    "/etc/kubernetes/manifests/kube-apiserver.manifest",
    "/var/lib/rancher/rke2/agent/pod-manifests/kube-apiserver.yaml",
];

/// The `--etcd-*` flags of an API server.
#[derive(Clone, Debug)]
pub(super) struct ApiServer {
    pub manifest: PathBuf,
    pub settings: Settings,
}

impl ApiServer {
    /// Reads a manifest. `None` if it is not that of an API server with `--etcd-servers`.
    pub(super) fn read(host: &Host, path: &Path) -> Result<Option<Self>, Failure> {
        let pod = Pod::parse(&host.read(path)?);
        let Some(container) = pod.and_then(|pod| pod.resolve_component("kube-apiserver")) else {
            return Ok(None);
        };
        let (source, mut settings) = (SettingSource::Manifest(path.into()), Settings::default());
        for (name, value) in container.command_flags() {
            let name = match name.as_str() {
                "etcd-cafile" => "ca-file",
                "etcd-certfile" => "cert-file",
                "etcd-keyfile" => "key-file",
                "etcd-servers" => "servers",
                "etcd-prefix" => "prefix",
                _ => continue,
            };
            settings.set(name, &value, &source, &|path| host_path(&container, path));
        }
        let found = Self { manifest: path.to_owned(), settings };
        Ok((!found.servers().is_empty()).then_some(found))
    }

    /// The API server on this host, if its manifest can be read.
    pub(super) fn find(host: &Host) -> Option<Self> {
        MANIFESTS.iter().find_map(|path| Self::read(host, Path::new(path)).ok()?)
    }

    pub(super) fn servers(&self) -> Vec<EtcdUrl<'_>> {
        self.settings.urls("servers")
    }

    /// The key prefix, with a slash at the start and none at the end.
    pub(super) fn prefix(&self) -> String {
        format!("/{}", self.settings.value("prefix").unwrap_or("registry").trim_matches('/'))
    }

    /// Whether the API server connects to the etcd with these settings.
    pub(super) fn uses(&self, etcd: &Settings) -> bool {
        let own = [etcd.urls("listen-client-urls"), etcd.urls("advertise-client-urls")].concat();
        let serves = |server: &EtcdUrl<'_>| {
            own.iter().any(|url| url.scheme == server.scheme && url.accepts(server))
        };
        self.servers().iter().any(serves)
    }
}
