//! Puts the new hosts in the place of the old ones in Kubernetes's data, and then starts its controllers.

use super::kubectl::ADMIN_CONF;
use super::{Api, CONTROLLERS, NodeState, Retire, manifest_path, run, waiting_path};
use rekindle_ops::runtime::error::Failure;
use serde_json::{Map, Value, json};
use std::path::Path;
use std::time::Duration;

const SYSTEM: &str = "kube-system";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// A network plugin may need the load balancer, so the rebuild does not depend on a ready Node.
const NODE_READY_TIMEOUT: Duration = Duration::from_secs(30);
/// Parts of the keys that describe one machine. The kubelet, the cloud or the network plugin sets them again.
const MACHINE_KEYS: [&str; 13] = [
    "kubernetes.io/instance-type",
    "kubernetes.io/region",
    "kubernetes.io/zone",
    "kubernetes.io/provided-node-ip",
    "kubernetes.io/nodeid",
    "topology.",
    "cluster.x-k8s.io/",
    "k8s.ovn.org/",
    "antrea",
    "calico",
    "cilium",
    "flannel",
    "kube-vip.io/",
];

/// See [`Request::AdoptNode`](super::Request::AdoptNode).
pub(super) fn adopt(api: &Api, old_name: &str) -> Result<(), Failure> {
    // A Node of the same name has the old host's status until this kubelet reports.
    let boot = std::fs::read_to_string(BOOT_ID)
        .map_err(|error| Failure::io("reading", Path::new(BOOT_ID), &error))?;
    let node = format!("node/{}", api.node);
    let is_own = |node: &Value| node["status"]["nodeInfo"]["bootID"] == boot.trim();
    let new = api.wait_for("the kubelet to register its Node", (SYSTEM, &node), is_own)?;
    if old_name == api.node {
        return Ok(());
    }
    api.patch(SYSTEM, &node, &inherited(&api.get(SYSTEM, &format!("node/{old_name}"))?, &new))
}

/// The patch that gives `new` what administrators and kubeadm have set on `old`.
fn inherited(old: &Value, new: &Value) -> Value {
    let is_lasting = |key: &str| !MACHINE_KEYS.iter().any(|part| key.contains(part));
    let added = |field: &str| -> Map<_, _> {
        let pairs = old["metadata"][field].as_object().into_iter().flatten();
        let pairs =
            pairs.filter(|(key, _)| is_lasting(key) && new["metadata"][field][key].is_null());
        pairs.map(|(key, value)| (key.clone(), value.clone())).collect()
    };
    let mut taints = new["spec"]["taints"].as_array().cloned().unwrap_or_default();
    for taint in old["spec"]["taints"].as_array().into_iter().flatten() {
        let key = taint["key"].as_str().unwrap_or_default();
        let is_state = key.starts_with("node.") && key.contains("kubernetes.io/");
        let is_set = taints.iter().any(|it| it["key"] == key && it["effect"] == taint["effect"]);
        if is_lasting(key) && !is_state && !is_set {
            taints.push(taint.clone());
        }
    }
    json!({
        "metadata": {"labels": added("labels"), "annotations": added("annotations")},
        "spec": {"taints": taints, "unschedulable": old["spec"]["unschedulable"]},
    })
}

/// Records the new endpoint, and deletes the old Nodes. No controller may run yet.
pub(super) fn retire(retire: &Retire) -> Result<(), Failure> {
    let api = &retire.api;
    if let Some(config) = &retire.kubeadm_config {
        api.patch(
            SYSTEM,
            "configmap/kubeadm-config",
            &json!({"data": {"ClusterConfiguration": config}}),
        )?;
    }
    if let Some(endpoint) = &retire.endpoint {
        for (namespace, name, field) in [
            ("kube-public", "configmap/cluster-info", "kubeconfig"),
            (SYSTEM, "configmap/kube-proxy", "kubeconfig.conf"),
        ] {
            if let Some(kubeconfig) = api.get(namespace, name)?["data"][field].as_str() {
                api.patch(
                    namespace,
                    name,
                    &json!({"data": {field: with_server(kubeconfig, endpoint)}}),
                )?;
            }
        }
        // A pod on a Node that has kept its name has already started with the old endpoint.
        api.kubectl(&[
            "delete",
            "pods",
            "--namespace",
            SYSTEM,
            "--selector=k8s-app=kube-proxy",
            "--wait=false",
        ])?;
    }
    for name in &retire.nodes {
        // kubeadm finds etcd's members through the mirror pods.
        let on_node = format!("--field-selector=spec.nodeName={name}");
        api.kubectl(&["delete", "pods", "--all-namespaces", &on_node, "--force", "--wait=false"])?;
        api.kubectl(&["delete", &format!("node/{name}"), "--ignore-not-found", "--wait=false"])?;
    }
    // The new controllers would wait for these leases to expire.
    let flags = ["--namespace", SYSTEM, "--ignore-not-found", "--wait=false"];
    api.kubectl(&[&["delete", "lease"], &CONTROLLERS[..], &flags].concat()).map(drop)
}

fn with_server(kubeconfig: &str, endpoint: &str) -> String {
    let change = |line: &str| match line.split_once("server: https://") {
        Some((indent, _)) => format!("{indent}server: https://{endpoint}\n"),
        None => format!("{line}\n"),
    };
    kubeconfig.lines().map(change).collect()
}

pub(super) fn start_controllers() -> Result<(), Failure> {
    for name in CONTROLLERS.into_iter().filter(|name| waiting_path(name).exists()) {
        let path = waiting_path(name);
        std::fs::rename(&path, manifest_path(name))
            .map_err(|error| Failure::io("moving", &path, &error))?;
    }
    Ok(())
}

/// Fails unless each controller has a leader. [`retire`] has deleted the old leases.
pub(super) fn check(api: &Api) -> Result<NodeState, Failure> {
    let is_elected = |name: &&str| {
        std::fs::read_to_string(manifest_path(name)).is_ok_and(|text| {
            !text.contains("--leader-elect=false") && !text.contains("--leader-elect-resource-")
        })
    };
    for name in CONTROLLERS.into_iter().filter(is_elected) {
        let what = format!("{name} to elect a leader");
        api.wait_for(&what, (SYSTEM, &format!("lease/{name}")), |lease| !lease.is_null())?;
    }
    let is_ready = |node: &Value| {
        let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
        conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
    };
    let briefly = Api { timeout: NODE_READY_TIMEOUT, ..api.clone() };
    Ok(NodeState {
        is_ready: briefly
            .wait_for("the Node", (SYSTEM, &format!("node/{}", api.node)), is_ready)
            .is_ok(),
        reaches_endpoint: run(
            "kubectl",
            &["get", "--raw=/readyz", ADMIN_CONF, "--request-timeout=10s"],
        )
        .is_ok(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_inherits_its_roles_but_not_the_state_of_the_old_machine() {
        let taint = |key| json!({"key": key, "effect": "NoSchedule"});
        let role = "node-role.kubernetes.io/control-plane";
        let old = json!({
            "metadata": {
                "labels": {role: "", "kubernetes.io/hostname": "a", "topology.kubernetes.io/zone": "z"},
                "annotations": {"team": "x", "projectcalico.org/IPv4Address": "10.0.0.1"},
            },
            "spec": {"taints": [taint(role), taint("node.kubernetes.io/unreachable")]},
        });
        let not_ready = taint("node.kubernetes.io/not-ready");
        let new = json!({"metadata": {"labels": {"kubernetes.io/hostname": "b"}}, "spec": {"taints": [not_ready]}});
        let patch = inherited(&old, &new);
        assert_eq!(patch["metadata"], json!({"labels": {role: ""}, "annotations": {"team": "x"}}));
        assert_eq!(patch["spec"]["taints"], json!([not_ready, taint(role)]));
    }
}
