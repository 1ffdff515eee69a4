//! The installation manifests: the CRDs, the operator and its RBAC rules.
//!
//! The operator has permissions only in its own namespace and in those that are opened for restores,
//! with no wildcards and no access to pod exec. Any user who can write resources in its namespace
//! can have backups written to control-plane nodes and etcd's data replaced, so restrict it to
//! administrators.

use crate::resources::{GROUP, definitions};
use crate::settings::{AGENT, PORT, RESTORE_SECRET, Settings, Volume};
use crate::workloads::MANAGER;
use serde_json::{Value, json};

/// Name of the Role and the RoleBinding that allow restores in another namespace.
const RESTORE_ROLE: &str = "rekindle-operator-restore";
const ALERT_RULES: &str = include_str!("../../../dist/prometheus/rekindle.rules.yaml");
const GRAFANA_DASHBOARD: &str = include_str!("../../../dist/grafana/rekindle.json");

/// Returns all installation manifests, in the order in which they must be applied.
pub fn manifests(settings: &Settings) -> Vec<Value> {
    let namespace = json!({
        "apiVersion": "v1", "kind": "Namespace",
        "metadata": {"name": settings.namespace, "labels": {
            // Agents on control-plane nodes need host directories and the host network.
            "pod-security.kubernetes.io/enforce": "privileged",
            "pod-security.kubernetes.io/warn": "privileged",
        }},
    });
    let definitions = definitions().map(|it| serde_json::to_value(it).unwrap_or_default());
    let account = json!({
        "apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata(settings, MANAGER),
    });
    let binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding",
        "metadata": metadata(settings, MANAGER),
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": MANAGER},
        "subjects": [{"kind": "ServiceAccount", "name": MANAGER, "namespace": settings.namespace}],
    });
    let rest = [account, role(settings), binding, deployment(settings), network_policy(settings)];
    std::iter::once(namespace).chain(definitions).chain(rest).chain(user_roles(settings)).collect()
}

/// Returns the ClusterRoles that add the custom resources to Kubernetes' roles `view`, `edit` and
/// `admin`. Their names have the namespace, so that several installations can coexist.
fn user_roles(settings: &Settings) -> [Value; 2] {
    let resources = ["etcdbackupconfigurations", "etcdbackups", "etcddrills", "etcdrestores"];
    let role = |(name, verbs): (&str, &[&str])| {
        let aggregate = format!("rbac.authorization.k8s.io/aggregate-to-{name}");
        json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole",
            "metadata": {
                "name": format!("rekindle-{name}-{}", settings.namespace),
                "labels": {"app.kubernetes.io/name": MANAGER, aggregate: "true"},
            },
            "rules": [rule(GROUP, &resources, verbs)],
        })
    };
    // `edit` includes `view`, and `admin` includes `edit`.
    [("view", &["get", "list", "watch"][..]), ("edit", &["create", "update", "patch", "delete"])]
        .map(role)
}

/// Returns the Role and the RoleBinding that let the operator restore StatefulSets in `namespace`.
///
/// The Role cannot read Secrets. It can create Jobs, however, and a Job can mount any Secret or
/// volume of its namespace.
pub fn restore_rights(settings: &Settings, namespace: &str) -> [Value; 2] {
    let mut metadata = metadata(settings, RESTORE_ROLE);
    metadata["namespace"] = namespace.into();
    let mut secret = rule("", &["secrets"], &["update", "delete"]);
    secret["resourceNames"] = json!([RESTORE_SECRET]);
    // RBAC cannot restrict `create` to a name.
    let rest = [rule("", &["pods"], &["list"]), rule("", &["secrets"], &["create"]), secret];
    let role = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role", "metadata": metadata,
        "rules": restore_rules().into_iter().chain(rest).collect::<Vec<_>>(),
    });
    let binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding", "metadata": metadata,
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": RESTORE_ROLE},
        "subjects": [{"kind": "ServiceAccount", "name": MANAGER, "namespace": settings.namespace}],
    });
    [role, binding]
}

/// Returns the manifests for the Prometheus operator and Grafana's sidecar: a scrape of the
/// operator's merged metrics, the alert rules and the dashboard.
pub fn monitoring(settings: &Settings) -> Vec<Value> {
    // The rules are compiled in, and tests check that they parse.
    let rules: Value = serde_saphyr::from_str(ALERT_RULES).unwrap_or_default();
    let labels = json!({"app.kubernetes.io/name": MANAGER});
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": metadata(settings, MANAGER),
        "spec": {"selector": labels, "ports": [{"name": "api", "port": PORT, "targetPort": "api"}]},
    });
    let of_prometheus = |kind: &str, spec: Value| {
        json!({
            "apiVersion": "monitoring.coreos.com/v1", "kind": kind,
            "metadata": metadata(settings, MANAGER), "spec": spec,
        })
    };
    let monitor = json!({
        "selector": {"matchLabels": labels},
        // The metrics page sets `instance` to the agent that each sample came from.
        "endpoints": [{"port": "api", "interval": "30s", "honorLabels": true}],
    });
    let mut charts = metadata(settings, "rekindle-dashboard");
    charts["labels"]["grafana_dashboard"] = "1".into();
    let charts = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": charts,
        "data": {"rekindle.json": GRAFANA_DASHBOARD},
    });
    let monitor = of_prometheus("ServiceMonitor", monitor);
    vec![service, charts, monitor, of_prometheus("PrometheusRule", rules)]
}

fn metadata(settings: &Settings, name: &str) -> Value {
    json!({
        "name": name, "namespace": settings.namespace, "labels": {"app.kubernetes.io/name": MANAGER},
    })
}

fn rule(group: &str, resources: &[&str], verbs: &[&str]) -> Value {
    json!({"apiGroups": [group], "resources": resources, "verbs": verbs})
}

/// Returns the rules that a restore needs in any namespace, apart from reading pods and
/// writing Secrets.
fn restore_rules() -> [Value; 8] {
    [
        rule("apps", &["statefulsets"], &["get"]),
        rule("apps", &["statefulsets/scale"], &["patch"]),
        rule("batch", &["jobs"], &["list", "create", "delete"]),
        rule("", &["persistentvolumeclaims"], &["list", "create"]),
        rule("", &["configmaps"], &["get"]),
        // For dry runs of the Jobs' pods, and for members that an ordered StatefulSet leaves waiting.
        rule("", &["pods"], &["create", "delete"]),
        rule("", &["serviceaccounts"], &["get"]),
        // Only an event tells why a Job's pod was rejected or its volume cannot be mounted.
        rule("", &["events"], &["list"]),
    ]
}

fn role(settings: &Settings) -> Value {
    let made = ["list", "watch", "create", "patch", "delete"];
    let mut lease = rule("coordination.k8s.io", &["leases"], &["get", "update"]);
    lease["resourceNames"] = json!([MANAGER]);
    let mut configurations = vec!["list", "watch", "patch"];
    if settings.creates_default {
        configurations.push("create");
    }
    let claims = rule("", &["persistentvolumeclaims"], &["create", "patch"]);
    let claims = settings.volume.iter().map(|_| claims.clone());
    let mut restore_secret = rule("", &["secrets"], &["update"]);
    restore_secret["resourceNames"] = json!([RESTORE_SECRET]);
    let statuses = ["etcdbackupconfigurations/status", "etcdbackups/status", "etcddrills/status"];
    let rules = [
        rule(GROUP, &["etcdbackupconfigurations"], &configurations),
        rule(GROUP, &["etcdbackups"], &["list", "watch", "create", "delete"]),
        rule(GROUP, &["etcddrills"], &["list", "watch", "delete"]),
        rule(GROUP, &statuses, &["patch"]),
        rule("apps", &["daemonsets", "deployments"], &made),
        rule("", &["secrets"], &[&["get"][..], &made].concat()),
        rule("", &["pods"], &["list", "watch"]),
        rule("events.k8s.io", &["events"], &["create", "patch"]),
        rule("coordination.k8s.io", &["leases"], &["create"]),
        lease,
        rule(GROUP, &["etcdrestores"], &["list", "watch", "patch"]),
        rule(GROUP, &["etcdrestores/status"], &["update"]),
        restore_secret,
    ];
    json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role",
        "metadata": metadata(settings, MANAGER),
        "rules": rules.into_iter().chain(restore_rules()).chain(claims).collect::<Vec<_>>(),
    })
}

fn deployment(settings: &Settings) -> Value {
    let labels = json!({"app.kubernetes.io/name": MANAGER});
    let of_pod = |name: &str, path: &str| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}});
    let mut args = vec!["operator".to_owned(), format!("--listen=0.0.0.0:{PORT}")];
    if settings.creates_default {
        args.push("--first-configuration".to_owned());
    }
    if let Some(Volume { size, class }) = &settings.volume {
        args.push(format!("--agent-volume={size}"));
        args.extend(class.iter().map(|class| format!("--agent-storage-class={class}")));
    }
    let probe = json!({"httpGet": {"path": "/healthz", "port": "api"}, "timeoutSeconds": 5});
    let container = json!({
        "name": "operator",
        "image": settings.image,
        "imagePullPolicy": "IfNotPresent",
        "args": args,
        "ports": [{"name": "api", "containerPort": PORT}],
        "env": [
            of_pod("POD_NAME", "metadata.name"),
            of_pod("POD_NAMESPACE", "metadata.namespace"),
            {"name": "REKINDLE_IMAGE", "value": settings.image},
        ],
        "readinessProbe": probe,
        "livenessProbe": probe,
        "resources": {
            "requests": {"cpu": "20m", "memory": "64Mi"}, "limits": {"memory": "128Mi"},
        },
        "securityContext": {
            "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]},
            "readOnlyRootFilesystem": true,
        },
    });
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata(settings, MANAGER),
        "spec": {
            "replicas": 1,
            "selector": {"matchLabels": labels},
            "template": {
                "metadata": {"labels": labels},
                "spec": {
                    "serviceAccountName": MANAGER,
                    "enableServiceLinks": false,
                    "securityContext": {
                        "runAsNonRoot": true, "runAsUser": 65532, "runAsGroup": 65532,
                        "seccompProfile": {"type": "RuntimeDefault"},
                    },
                    "tolerations": [{
                        "key": "node-role.kubernetes.io/control-plane", "operator": "Exists",
                        "effect": "NoSchedule",
                    }],
                    "containers": [container],
                },
            },
        },
    })
}

/// Builds the NetworkPolicy that blocks cloud metadata services for agents of external clusters.
/// DNS stays allowed, because a name server may be link-local. So do the endpoints of EKS and GKE
/// that return only the pod's own identity.
fn network_policy(settings: &Settings) -> Value {
    let dns = [json!({"protocol": "UDP", "port": 53}), json!({"protocol": "TCP", "port": 53})];
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": metadata(settings, AGENT),
        "spec": {
            "podSelector": {"matchLabels": {"app.kubernetes.io/name": AGENT}},
            "policyTypes": ["Ingress", "Egress"],
            "ingress": [{"from": [{"namespaceSelector": {}}], "ports": [{"protocol": "TCP", "port": PORT}]}],
            "egress": [
                {"to": [
                    {"namespaceSelector": {}},
                    {"ipBlock": {"cidr": "0.0.0.0/0", "except": ["100.100.100.200/32", "169.254.0.0/16"]}},
                    {"ipBlock": {"cidr": "::/0", "except": ["fd00:ec2::/32", "fe80::/10"]}},
                ]},
                {"to": [{"ipBlock": {"cidr": "169.254.0.0/16"}}], "ports": dns},
                {
                    "to": [{"ipBlock": {"cidr": "169.254.170.23/32"}}, {"ipBlock": {"cidr": "fd00:ec2::23/128"}}],
                    "ports": [{"protocol": "TCP", "port": 80}],
                },
                {"to": [{"ipBlock": {"cidr": "169.254.169.252/32"}}], "ports": [{"protocol": "TCP", "port": 988}]},
            ],
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_rights_cannot_read_secrets_or_edit_stateful_sets() {
        let (namespace, image) = ("rekindle".to_owned(), String::new());
        let settings = Settings { namespace, image, creates_default: false, volume: None };
        let [role, binding] = restore_rights(&settings, "db");
        assert_eq!(binding["metadata"]["namespace"], "db");
        assert_eq!(binding["subjects"][0]["namespace"], "rekindle");
        let rules_for = |resource: &str| -> Value {
            let rules = role["rules"].as_array().unwrap().iter();
            let rules = rules.filter(|rule| rule["resources"] == json!([resource]));
            rules.map(|rule| json!([rule["verbs"], rule["resourceNames"]])).collect()
        };
        let want = json!([[["create"], null], [["update", "delete"], [RESTORE_SECRET]]]);
        assert_eq!(rules_for("secrets"), want);
        assert_eq!(rules_for("statefulsets"), json!([[["get"], null]]));
        assert!(!role.to_string().contains('*') && !role.to_string().contains("exec"));
    }
}
