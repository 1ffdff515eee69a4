//! Finds out whether a new host's kubelet can run a pod with the old host's settings. Pure.

use super::checks::{Checks, minor_version};
use super::kubeadm::value_after;
use rekindle_ops::backup::host_files::{KUBELET_CONFIG, Kubeadm, OldHost};
use serde_json::Value;
use std::path::{Path, PathBuf};

/// The kubelet's flag and field that name its machine in a cloud.
pub(super) const PROVIDER_ID: [&str; 2] = ["--provider-id=", "providerID:"];
/// The list of name servers that kubeadm chooses on a host with systemd-resolved, and that on any other.
pub(super) const RESOLVERS: [&str; 2] = ["/run/systemd/resolve/resolv.conf", "/etc/resolv.conf"];
/// The files with the kubelet's flags, and then its configuration, in its order of precedence.
const FLAG_FILES: [&str; 3] =
    ["/etc/default/kubelet", "/etc/sysconfig/kubelet", "/var/lib/kubelet/kubeadm-flags.env"];
const CONFIG_FILES: [&str; 2] = ["/var/lib/kubelet/instance-config.yaml", KUBELET_CONFIG];
/// The first kubelet that refuses cgroup v1 by default.
const CGROUP_V2_VERSION: (u32, u32) = (1, 35);

/// One of the kubelet's settings, by the names of its flag and its field.
pub(super) fn setting(host: &OldHost, names: &[&str]) -> Option<String> {
    let mut texts = FLAG_FILES.iter().chain(&CONFIG_FILES).filter_map(|path| host.read(path));
    texts.find_map(|text| names.iter().find_map(|name| value_after(&text, name)))
}

pub(super) fn runtime_socket(host: &OldHost) -> PathBuf {
    let named = setting(host, &["--container-runtime-endpoint=", "containerRuntimeEndpoint:"]);
    named
        .as_deref()
        .unwrap_or("/run/containerd/containerd.sock")
        .trim_start_matches("unix://")
        .into()
}

/// The saved flags that have the form `--name=value`.
pub(super) fn flags(host: &OldHost) -> Vec<String> {
    let text = FLAG_FILES.iter().filter_map(|path| host.read(path)).collect::<Vec<_>>().join("\n");
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let values = lines.filter_map(|line| Some(line.split_once('=')?.1));
    let words = values.flat_map(|value| value.split([' ', '"', '\'']));
    words.filter(|word| word.starts_with("--") && word.contains('=')).map(str::to_owned).collect()
}

/// The files that the kubelet reads from the system or runs, and that were therefore not saved.
pub(super) fn unsaved_files(host: &OldHost) -> Vec<PathBuf> {
    let mut paths =
        Vec::from_iter(setting(host, &["--resolv-conf=", "resolvConf:"]).map(PathBuf::from));
    if let Some(directory) = setting(host, &["--image-credential-provider-bin-dir="]) {
        let text =
            setting(host, &["--image-credential-provider-config="]).and_then(|it| host.read(it));
        let config: Value =
            text.and_then(|it| serde_saphyr::from_str(&it).ok()).unwrap_or_default();
        let providers = config["providers"].as_array().into_iter().flatten();
        paths.extend(
            providers.filter_map(|it| Some(Path::new(&directory).join(it["name"].as_str()?))),
        );
    }
    paths.retain(|path| host.is_static_pod() && path.is_absolute() && !host.has(path));
    paths
}

impl Checks<'_> {
    fn lacked_files(self) -> impl Iterator<Item = PathBuf> {
        let named = unsaved_files(self.survey.old_host(self.new)).into_iter();
        named.filter(move |path| !self.new.facts.existing.contains(path))
    }

    /// Whether the old host has run systemd-resolved, and the new one does not.
    pub(super) fn lacks_resolver(self) -> bool {
        self.lacked_files().any(|path| path == Path::new(RESOLVERS[0]))
    }

    /// The version that the saved settings were written for.
    fn old_kubelet(self) -> Option<String> {
        let node = self.survey.old.node(&self.survey.old_host(self.new).node_name());
        let reported = node.and_then(|node| node["status"]["nodeInfo"]["kubeletVersion"].as_str());
        reported.or(self.survey.old.kubeadm.as_ref().map(Kubeadm::version)).map(str::to_owned)
    }

    fn new_kubelet(self) -> Option<(u32, u32)> {
        minor_version(self.new.facts.versions.get("kubelet")?)
    }

    /// A sentence for each reason why the kubelet would start no pod.
    pub(super) fn kubelet_faults(self) -> Vec<String> {
        let (old, facts) = (self.survey.old_host(self.new), &self.new.facts);
        let socket = runtime_socket(old);
        let socket = socket.display();
        let mut faults = Vec::new();
        if !facts.has_kubelet_unit {
            faults.push("the unit kubelet.service is not installed".to_owned());
        }
        if !facts.has_runtime {
            faults.push(format!("no container runtime answers at {socket}"));
        } else if facts.serves_cri == Some(false) {
            faults.push(format!(
                "the container runtime at {socket} does not serve Kubernetes (CRI). For \
                 containerd, remove `cri` from disabled_plugins in /etc/containerd/config.toml, \
                 and restart it"
            ));
        }
        let is_on = |names: &[&str]| setting(old, names).map(|value| value != "false");
        if facts.has_swap && is_on(&["--fail-swap-on=", "failSwapOn:"]).unwrap_or(true) {
            faults.push("swap is on, so the kubelet would not start".to_owned());
        }
        let by_default = self.new_kubelet() >= Some(CGROUP_V2_VERSION);
        if facts.has_cgroup_v1
            && is_on(&["--fail-cgroupv1=", "failCgroupV1:"]).unwrap_or(by_default)
        {
            faults.push("the host uses cgroup v1, so the kubelet would not start".to_owned());
        }
        if let Some(flag) = &facts.unknown_kubelet_flag {
            let wanted = self.old_kubelet().unwrap_or_else(|| "of the old host".to_owned());
            faults.push(format!(
                "the kubelet does not know the saved flag {flag}. Install version {wanted}"
            ));
        }
        for path in self.lacked_files().filter(|path| path != Path::new(RESOLVERS[0])) {
            faults.push(format!(
                "the kubelet's settings name {}. Provide it on the new host, at the same path",
                path.display()
            ));
        }
        faults
    }

    /// A sentence for each difference that the kubelet may tolerate.
    pub(super) fn kubelet_warnings(self) -> Vec<String> {
        let (old, name) = (self.survey.old_host(self.new), &self.place.name);
        let mut warnings = Vec::new();
        if self.new.facts.has_runtime && self.new.facts.serves_cri.is_none() {
            warnings.push(format!(
                "the container runtime on {name} did not answer a CRI request at {}",
                runtime_socket(old).display()
            ));
        }
        if let Some(((major, minor), wanted)) = self.new_kubelet().zip(self.old_kubelet())
            && minor_version(&wanted) > Some((major, minor))
        {
            warnings.push(format!(
                "the kubelet on {name} has version {major}.{minor}, and may reject the settings \
                 that were written for {wanted}"
            ));
        }
        if self.lacks_resolver() {
            warnings.push(format!(
                "{name} does not run systemd-resolved, so the kubelet's resolvConf will be {}",
                RESOLVERS[1]
            ));
        }
        warnings
    }
}
