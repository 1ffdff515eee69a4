//! The agents' DaemonSet and Deployments, with their volumes and security settings.

use crate::agent_config::{NODE_FILES_DIR, STATE_DIR};
use crate::nodes::{self, EXPORT_DIR, EXPORT_VAR, HOST_ROOT, NodeSettings};
use crate::settings::{AGENT, PORT, Settings, Volume};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The operator's name as field manager and in the `managed-by` label.
pub const MANAGER: &str = "rekindle-operator";
/// Mount path of the agent's Secret in its pod.
pub const SECRET_MOUNT_PATH: &str = "/etc/rekindle/given";

/// A set of host directories to mount.
pub(crate) type Volumes = BTreeSet<String>;

/// What the agents on control-plane nodes need of their node.
pub(crate) struct NodeMounts {
    /// The directories that backups are written to.
    pub storages: Volumes,
    /// The settings of each configuration.
    pub settings: Vec<NodeSettings>,
    pub has_host_files: bool,
}

/// Builds the metadata of an object that the operator manages.
pub fn metadata(name: &str, settings: &Settings) -> Value {
    json!({"name": name, "namespace": settings.namespace, "labels": labels(name)})
}

fn labels(name: &str) -> Value {
    json!({
        "app.kubernetes.io/name": AGENT, "app.kubernetes.io/instance": name,
        "app.kubernetes.io/managed-by": MANAGER,
    })
}

fn selector(name: &str) -> Value {
    json!({"matchLabels": {"app.kubernetes.io/name": AGENT, "app.kubernetes.io/instance": name}})
}

/// Builds the DaemonSet that runs an agent on each control-plane node.
///
/// The agent uses the host network, where etcd listens, and runs as root, which owns the backup
/// directories. It has no capabilities, and gets etcd's client certificate from the discovery
/// container.
pub(crate) fn control_plane_daemon_set(settings: &Settings, node: &NodeMounts) -> Value {
    let mut volumes = vec![
        secret_volume(crate::settings::CONTROL_PLANE),
        json!({"name": "state", "hostPath": {"path": STATE_DIR, "type": "DirectoryOrCreate"}}),
        json!({"name": "tmp", "emptyDir": {}}),
    ];
    let mut mounts = common_mounts();
    let discovery = discovery_container(settings, node, &mut volumes);
    mounts.push(json!({"name": "etcd", "mountPath": EXPORT_DIR, "readOnly": true}));
    if node.has_host_files {
        volumes.push(existing_directory("kubernetes", NODE_FILES_DIR));
        mounts.push(json!({"name": "kubernetes", "mountPath": NODE_FILES_DIR, "readOnly": true}));
    }
    for (number, path) in node.storages.iter().enumerate() {
        let name = format!("storage-{number}");
        // The directory is created if it is missing. Its type is not checked, because one wrong
        // path would keep the agent from starting and stop the backups of all configurations.
        volumes.push(json!({"name": name, "hostPath": {"path": path, "type": ""}}));
        mounts.push(json!({"name": name, "mountPath": path}));
    }
    let mut container = container(
        settings,
        mounts,
        &json!({"runAsUser": 0, "runAsGroup": 0, "runAsNonRoot": false}),
    );
    if let Some(env) = container["env"].as_array_mut() {
        env.push(json!({"name": EXPORT_VAR, "value": EXPORT_DIR}));
    }
    json!({
        "apiVersion": "apps/v1", "kind": "DaemonSet",
        "metadata": metadata(crate::settings::CONTROL_PLANE, settings),
        "spec": {
            "selector": selector(crate::settings::CONTROL_PLANE),
            "template": {
                "metadata": {"labels": labels(crate::settings::CONTROL_PLANE)},
                "spec": {
                    "automountServiceAccountToken": false,
                    "enableServiceLinks": false,
                    "hostNetwork": true,
                    "priorityClassName": "system-node-critical",
                    "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {
                        "nodeSelectorTerms": nodes::selector_terms(&node.settings),
                    }}},
                    // Back up a node's etcd regardless of the node's taints.
                    "tolerations": [{"operator": "Exists"}],
                    "containers": [container, discovery],
                    "volumes": volumes,
                },
            },
        },
    })
}

/// A volume for a directory of the node. Other types would create it where it is missing.
fn existing_directory(name: &str, path: &str) -> Value {
    json!({"name": name, "hostPath": {"path": path, "type": "Directory"}})
}

/// Builds the container that finds the node's etcd, and adds its volumes to `volumes`.
fn discovery_container(settings: &Settings, node: &NodeMounts, volumes: &mut Vec<Value>) -> Value {
    volumes.push(json!({"name": "etcd", "emptyDir": {"medium": "Memory"}}));
    let mut mounts = vec![json!({"name": "etcd", "mountPath": EXPORT_DIR})];
    for (number, path) in nodes::searched_dirs(&node.settings).into_iter().enumerate() {
        let name = format!("searched-{number}");
        let kind = if nodes::is_default_dir(path) { "DirectoryOrCreate" } else { "Directory" };
        let mount_path = format!("{HOST_ROOT}{path}");
        volumes.push(json!({"name": name, "hostPath": {"path": path, "type": kind}}));
        mounts.push(json!({"name": name, "mountPath": mount_path, "readOnly": true}));
    }
    json!({
        "name": "discovery",
        "image": settings.image,
        "imagePullPolicy": "IfNotPresent",
        "args": ["operator", "discovery"],
        "resources": {"requests": {"cpu": "5m", "memory": "16Mi"}, "limits": {"memory": "128Mi"}},
        "securityContext": {
            "allowPrivilegeEscalation": false,
            // DAC_OVERRIDE reads keys that belong to the user etcd. DAC_READ_SEARCH would also
            // allow opening files outside the mounts by their handles.
            "capabilities": {"drop": ["ALL"], "add": ["DAC_OVERRIDE"]},
            "readOnlyRootFilesystem": true,
            "seccompProfile": {"type": "RuntimeDefault"},
            "runAsUser": 0, "runAsGroup": 0, "runAsNonRoot": false,
        },
        "volumeMounts": mounts,
    })
}

/// Builds the PersistentVolumeClaim for an agent of external clusters. The volume holds changes
/// that no archive has yet, and the state for incremental base backups. The operator never deletes
/// it.
pub(crate) fn volume_claim(name: &str, volume: &Volume, settings: &Settings) -> Value {
    let mut spec = json!({
        "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": volume.size}},
    });
    if let Some(class) = &volume.class {
        spec["storageClassName"] = json!(class);
    }
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": metadata(&claim_name(name), settings), "spec": spec,
    })
}

fn claim_name(name: &str) -> String {
    format!("{name}-state")
}

/// Builds the Deployment of an agent for external clusters.
pub(crate) fn fleet_deployment(name: &str, settings: &Settings) -> Value {
    let state = match settings.volume {
        Some(_) => {
            json!({"name": "state", "persistentVolumeClaim": {"claimName": claim_name(name)}})
        }
        None => json!({"name": "state", "emptyDir": {}}),
    };
    let volumes = [secret_volume(name), state, json!({"name": "tmp", "emptyDir": {}})];
    // The user is set for the pod, so that a pod template can replace it.
    let owner = json!({"runAsUser": 65532, "runAsGroup": 65532, "fsGroup": 65532});
    let user = json!({"runAsNonRoot": true});
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": metadata(name, settings),
        "spec": {
            "replicas": 1,
            // Overlapping pods would not duplicate work, but the new pod would start without the
            // old pod's state.
            "strategy": {"type": "Recreate"},
            "selector": selector(name),
            "template": {
                "metadata": {"labels": labels(name)},
                "spec": {
                    "automountServiceAccountToken": false,
                    "enableServiceLinks": false,
                    "securityContext": owner,
                    "containers": [container(settings, common_mounts(), &user)],
                    "volumes": volumes,
                },
            },
        },
    })
}

fn secret_volume(secret: &str) -> Value {
    // Only the agent's container mounts it, whose user and groups a pod template may choose.
    json!({"name": "given", "secret": {"secretName": secret, "defaultMode": 0o444}})
}

fn common_mounts() -> Vec<Value> {
    vec![
        json!({"name": "given", "mountPath": SECRET_MOUNT_PATH, "readOnly": true}),
        json!({"name": "state", "mountPath": STATE_DIR}),
        json!({"name": "tmp", "mountPath": "/tmp"}),
    ]
}

fn container(settings: &Settings, mounts: Vec<Value>, user: &Value) -> Value {
    let of_pod = |name: &str, path: &str| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}});
    let mut security = json!({
        "allowPrivilegeEscalation": false,
        "capabilities": {"drop": ["ALL"]},
        "readOnlyRootFilesystem": true,
        "seccompProfile": {"type": "RuntimeDefault"},
    });
    for (name, value) in user.as_object().into_iter().flatten() {
        security[name] = value.clone();
    }
    json!({
        "name": "agent",
        "image": settings.image,
        "imagePullPolicy": "IfNotPresent",
        "args": ["operator", "pod"],
        "env": [of_pod("NODE_IP", "status.hostIP"), of_pod("POD_IP", "status.podIP")],
        "ports": [{"name": "api", "containerPort": PORT}],
        "readinessProbe": {
            "httpGet": {
                "path": "/healthz", "port": PORT, "scheme": "HTTPS",
                "httpHeaders": [{"name": "Host", "value": AGENT}],
            },
        },
        "resources": {
            "requests": {"cpu": "50m", "memory": "128Mi"},
            "limits": {"memory": "1Gi"},
        },
        "securityContext": security,
        "volumeMounts": mounts,
    })
}
