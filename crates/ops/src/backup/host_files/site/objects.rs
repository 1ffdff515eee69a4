//! The Kubernetes objects of a restore point that concern its control-plane hosts.

use super::{OldHost, at_rest_keys};
use crate::runtime::error::Failure;
use crate::source::{Source, for_each_record};
use rekindle_etcd::read_record;
use rekindle_k8s::{Decoder, Keys};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The ConfigMaps with kubeadm's configuration and with the kubelet's, each with its field.
pub(in super::super) const KUBEADM_MAPS: [(&str, &str); 2] = [
    ("configmaps/kube-system/kubeadm-config", "ClusterConfiguration"),
    ("configmaps/kube-system/kubelet-config", "kubelet"),
];

/// Objects as the API returns them.
#[derive(Debug, Default)]
pub struct SiteObjects {
    /// kubeadm's ClusterConfiguration, as YAML.
    pub kubeadm_config: Option<String>,
    /// The KubeletConfiguration that kubeadm gives to a new node, as YAML.
    pub kubelet_config: Option<String>,
    /// All Nodes.
    pub nodes: Vec<Value>,
    /// The pods that no controller would create again.
    pub bare_pods: Vec<Value>,
    /// The PersistentVolumes that only some nodes can use.
    pub local_volumes: Vec<Value>,
    /// Whether the cluster has resources of Rekindle's operator.
    pub has_operator: bool,
}

impl SiteObjects {
    /// Reads all records of `source`. Also returns the values of the keys `wanted`.
    pub(super) fn read(
        source: &Source,
        hosts: &[OldHost],
        wanted: &BTreeSet<String>,
    ) -> Result<(Self, BTreeMap<String, Vec<u8>>), Failure> {
        let prefix =
            format!("{}/", hosts.iter().find_map(OldHost::etcd_prefix).unwrap_or_default());
        let mut keys = Keys::default();
        hosts.iter().for_each(|host| keys.extend(at_rest_keys(&host.files)));
        let decoder = Decoder::default().with_keys(keys);
        let mut values = BTreeMap::new();
        let mut found = BTreeMap::new();
        for_each_record(source, |pair| {
            let Ok((record, kv)) = read_record(pair) else { return Ok(()) };
            let key = String::from_utf8_lossy(kv.key);
            if record.tombstone {
                values.remove(&*key);
            } else if wanted.contains(&*key) {
                values.insert(key.to_string(), kv.value.to_vec());
            }
            let Some(path) = key.strip_prefix(&prefix) else { return Ok(()) };
            let decode = || Some(decoder.decode(kv.key, kv.value, 0).ok()?.value);
            let object = match path.split('/').next().unwrap_or_default() {
                _ if record.tombstone => None,
                "pods" => decode().filter(is_bare),
                "persistentvolumes" => decode().filter(|it| !it["spec"]["nodeAffinity"].is_null()),
                "minions" => decode(),
                "rekindle.dev" => Some(Value::Null),
                _ if KUBEADM_MAPS.iter().any(|(name, _)| path == *name) => decode(),
                _ => return Ok(()),
            };
            match object {
                Some(object) => found.insert(path.to_owned(), object),
                None => found.remove(path),
            };
            Ok(())
        })?;
        let [kubeadm_config, kubelet_config] = KUBEADM_MAPS
            .map(|(name, field)| Some(found.get(name)?["data"][field].as_str()?.to_owned()));
        let mut objects = Self { kubeadm_config, kubelet_config, ..Self::default() };
        for (path, object) in found {
            match path.split('/').next().unwrap_or_default() {
                "pods" => objects.bare_pods.push(object),
                "persistentvolumes" => objects.local_volumes.push(object),
                "minions" => objects.nodes.push(object),
                "rekindle.dev" => objects.has_operator = true,
                _ => {}
            }
        }
        Ok((objects, values))
    }
}

/// The Node owns the mirror of a static pod.
fn is_bare(pod: &Value) -> bool {
    let has_ended = matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
    pod["metadata"]["ownerReferences"][0].is_null() && !has_ended
}
