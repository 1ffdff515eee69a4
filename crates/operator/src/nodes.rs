//! The nodes that run agents, and the directories in which their etcd is searched for.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Directory of the discovery container below which the node's directories are mounted.
pub const HOST_ROOT: &str = "/host";
/// Directory in which the discovery container passes etcd's settings to the agent.
pub const EXPORT_DIR: &str = "/run/rekindle-etcd";
/// The variable that gives [`EXPORT_DIR`] to the agent.
pub const EXPORT_VAR: &str = "REKINDLE_ETCD_EXPORT";
/// The field that every error of the discovery container names.
pub const HOST_PATHS_FIELD: &str = "spec.hostPaths";
/// The directory that is always searched.
const MANIFESTS_DIR: &str = "/etc/kubernetes/manifests";
/// The directory that is searched for a configuration without `hostPaths`.
const KUBEADM_CERTIFICATES_DIR: &str = "/etc/kubernetes/pki/etcd";
const CONTROL_PLANE_LABEL: &str = "node-role.kubernetes.io/control-plane";
/// Directories that a host path must not contain or be inside of.
const RESERVED_DIRS: [&str; 6] =
    [EXPORT_DIR, "/dev", "/proc", "/sys", "/var/lib/rekindle", "/var/lib/kubelet"];

/// The fields of one configuration that shape the DaemonSet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NodeSettings {
    pub host_paths: Vec<String>,
    pub node_selector: BTreeMap<String, String>,
}

impl NodeSettings {
    /// Returns the name of the first invalid field, and the reason.
    pub(crate) fn validate(&self) -> Result<(), (&'static str, String)> {
        for path in &self.host_paths {
            check_host_path(path)
                .map_err(|why| ("hostPaths", format!("invalid path {path:?}: {why}")))?;
        }
        match self.node_selector.iter().find(|(key, value)| !is_label(key, value)) {
            Some((key, value)) => {
                Err(("nodeSelector", format!("invalid label {key:?} with the value {value:?}")))
            }
            None => Ok(()),
        }
    }

    fn selector_term(&self) -> Value {
        let has_value = |(key, value)| json!({"key": key, "operator": "In", "values": [value]});
        let mut expressions: Vec<_> = self.node_selector.iter().map(has_value).collect();
        if expressions.is_empty() {
            expressions.push(json!({"key": CONTROL_PLANE_LABEL, "operator": "Exists"}));
        }
        json!({"matchExpressions": expressions})
    }
}

fn check_host_path(path: &str) -> Result<(), String> {
    let is_name = |part: &str| !["", ".", ".."].contains(&part) && !part.contains([':', '\0']);
    let below_root = path.strip_prefix('/').map(|rest| rest.strip_suffix('/').unwrap_or(rest));
    if !below_root.is_some_and(|rest| rest.split('/').all(is_name)) {
        return Err("expected an absolute path other than /, without . or .. components".to_owned());
    }
    let overlaps =
        |dir: &&&str| Path::new(dir).starts_with(path) || Path::new(path).starts_with(dir);
    RESERVED_DIRS.iter().find(overlaps).map_or(Ok(()), |dir| {
        Err(format!(
            "it overlaps {dir}. List only directories with etcd's settings or certificates"
        ))
    })
}

/// Whether the API server accepts this label. It would otherwise reject the whole DaemonSet.
fn is_label(key: &str, value: &str) -> bool {
    let is_word = |word: &str, length_max: usize, inner: &str| {
        let is_edge = |letter: char| letter.is_ascii_alphanumeric();
        word.len() <= length_max
            && word.starts_with(is_edge)
            && word.ends_with(is_edge)
            && word.chars().all(|letter| is_edge(letter) || inner.contains(letter))
    };
    let (prefix, name) = key.split_once('/').map_or((None, key), |(it, name)| (Some(it), name));
    let is_domain = |domain: &str| {
        domain.len() <= 253
            && domain == domain.to_lowercase()
            && domain.split('.').all(|part| is_word(part, 253, "-"))
    };
    prefix.is_none_or(is_domain)
        && is_word(name, 63, "-_.")
        && (value.is_empty() || is_word(value, 63, "-_."))
}

/// The node's directories to mount for all configurations. None is inside another.
pub(crate) fn searched_dirs(all: &[NodeSettings]) -> BTreeSet<&str> {
    let given = all.iter().flat_map(|it| &it.host_paths).map(|path| path.trim_end_matches('/'));
    let default = all.iter().any(|it| it.host_paths.is_empty()).then_some(KUBEADM_CERTIFICATES_DIR);
    let dirs: BTreeSet<_> = given.chain([MANIFESTS_DIR]).chain(default).collect();
    let is_inside = |dir: &str| dirs.iter().any(|it| *it != dir && Path::new(dir).starts_with(it));
    dirs.iter().copied().filter(|dir| !is_inside(dir)).collect()
}

/// Whether a directory is mounted by default. Its absence must not keep the agent from starting.
pub(crate) fn is_default_dir(path: &str) -> bool {
    [MANIFESTS_DIR, KUBEADM_CERTIFICATES_DIR].contains(&path)
}

/// The terms of a node affinity that selects the nodes of all configurations.
pub(crate) fn selector_terms(all: &[NodeSettings]) -> Vec<Value> {
    let mut terms: Vec<_> = all.iter().map(NodeSettings::selector_term).collect();
    terms.sort_by_key(Value::to_string);
    terms.dedup();
    terms
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_host_paths() {
        for path in ["/var/lib/rancher/k3s/server", "/opt/etcd/", "/etc/etcd", "/srv"] {
            assert_eq!(check_host_path(path), Ok(()), "{path}");
        }
        for path in
            ["", "/", "//", "opt", "/opt/../root", "/a/.", "/run", "/var/lib", "/proc/1/root"]
        {
            assert!(check_host_path(path).is_err(), "{path}");
        }
    }

    #[test]
    fn validates_labels() {
        assert!(is_label("node-role.kubernetes.io/etcd", "") && is_label("role", "a_b"));
        for (key, value) in [("", ""), ("a/b/c", ""), ("A.io/b", ""), ("a", "b c"), ("a", "-")] {
            assert!(!is_label(key, value), "{key}={value}");
        }
    }
}
