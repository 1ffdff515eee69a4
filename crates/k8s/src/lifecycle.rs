//! How objects come and go in a cluster, and what that means for the undo of their deletion.

use crate::allocator::{MANAGER, MANAGER_LABEL};
use crate::{Object, ObjectKey, Owner};
use serde_json::Value;
use std::sync::LazyLock;

/// What an undo does with a deleted object. `resources/lifecycle.txt` has the rule of each resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UndoRule {
    Restore,
    Check,
    Controller,
    Never,
}

#[derive(Debug)]
struct Row {
    resource: &'static str,
    group: Option<&'static str>,
    rule: UndoRule,
    is_routine: bool,
}

const TABLE: &str = include_str!("resources/lifecycle.txt");

static ROWS: LazyLock<Vec<Row>> = LazyLock::new(|| TABLE.lines().filter_map(Row::parse).collect());

impl Row {
    fn parse(line: &'static str) -> Option<Self> {
        let mut words = line.split('#').next()?.split_whitespace();
        let mut name = words.next()?.splitn(2, '.');
        let rule = match words.next()? {
            "restore" => UndoRule::Restore,
            "check" => UndoRule::Check,
            "controller" => UndoRule::Controller,
            "never" => UndoRule::Never,
            _ => return None,
        };
        let is_routine = words.next() == Some("routine");
        Some(Self { resource: name.next()?, group: name.next(), rule, is_routine })
    }

    fn find(resource: &str, group: Option<&str>) -> Option<&'static Self> {
        ROWS.iter().find(|row| row.resource == resource && row.group == group)
    }
}

fn rule_of(name: &ObjectKey) -> UndoRule {
    Row::find(&name.resource, name.group.as_deref()).map_or(UndoRule::Restore, |row| row.rule)
}

/// Whether objects of this resource are deleted in normal operation.
pub fn is_routine(name: &ObjectKey) -> bool {
    Row::find(&name.resource, name.group.as_deref()).is_some_and(|row| row.is_routine)
}

/// Whether an object is short-lived, so that its deletion is never undone.
pub fn is_transient(name: &ObjectKey) -> bool {
    rule_of(name) == UndoRule::Never
}

/// Whether only its controller may write an object again. `object` is `None` if it is unreadable.
pub fn is_left_to_controller(name: &ObjectKey, object: Option<&Object>) -> bool {
    let is_managed = |object: &Object| match name.resource.as_str() {
        "pods" => object.owners().iter().any(|owner| owner.is_controller),
        "apiservices" | "endpoints" | "endpointslices" => is_derived(object),
        _ => false,
    };
    rule_of(name) == UndoRule::Controller || (!name.is_custom() && object.is_some_and(is_managed))
}

/// Whether Kubernetes creates `object` by itself if it is missing. Objects of other controllers do
/// not count, because they may hold data that cannot be recreated.
pub fn is_derived(object: &Object) -> bool {
    const MAKERS: &[&str] = &[
        "Deployment",
        "ReplicaSet",
        "StatefulSet",
        "DaemonSet",
        "Job",
        "CronJob",
        "ReplicationController",
        "Node",
        "Service",
        "Endpoints",
    ];
    const MADE: &[&str] = &["ReplicaSet", "Pod", "Job", "ControllerRevision", "EndpointSlice"];
    /// The fields in which a service account differs from the default one.
    const SETTINGS: [&str; 3] =
        ["/imagePullSecrets", "/automountServiceAccountToken", "/metadata/annotations"];
    let is_maker = |owner: &Owner| owner.is_controller && MAKERS.contains(&owner.kind.as_str());
    let annotation = |name: &str| object.value.pointer("/metadata/annotations")?.get(name);
    match (object.kind.as_str(), object.name()) {
        ("ServiceAccount", "default") => {
            SETTINGS.iter().all(|pointer| object.value.pointer(pointer).is_none())
        }
        ("ConfigMap", "kube-root-ca.crt") => true,
        ("Service" | "Endpoints" | "EndpointSlice", "kubernetes")
            if object.namespace() == Some("default") =>
        {
            true
        }
        ("Endpoints", _) => are_endpoints_derived(object),
        ("APIService", _) => object.label("kube-aggregator.kubernetes.io/automanaged").is_some(),
        ("IPAddress", _) => object.label(MANAGER_LABEL) == Some(MANAGER),
        ("FlowSchema" | "PriorityLevelConfiguration", _) => {
            annotation("apf.kubernetes.io/autoupdate-spec").is_some_and(|it| it == "true")
        }
        (kind, _) => MADE.contains(&kind) && object.owners().iter().any(is_maker),
    }
}

/// Whether a controller writes these Endpoints. They have no owner, only Kubernetes 1.33 and later label them, and
/// the controller removes its annotation when a pod is deleted. A user's copy keeps both marks.
fn are_endpoints_derived(object: &Object) -> bool {
    /// The annotations of the controller, and of a leader election that uses the object as its lock.
    const MARKS: [&str; 2] = [
        "endpoints.kubernetes.io/last-change-trigger-time",
        "control-plane.alpha.kubernetes.io/leader",
    ];
    fn items<'a>(value: &'a Value, pointer: &str) -> &'a [Value] {
        value.pointer(pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
    }
    let managers = items(&object.value, "/metadata/managedFields");
    let writer = managers.iter().find(|entry| entry.pointer("/fieldsV1/f:subsets").is_some());
    let annotations = object.value.pointer("/metadata/annotations");
    let mut addresses = items(&object.value, "/subsets").iter().flat_map(|subset| {
        items(subset, "/addresses").iter().chain(items(subset, "/notReadyAddresses"))
    });
    match writer.or(managers.first()).and_then(|entry| entry["manager"].as_str()) {
        Some("kube-controller-manager") => true,
        Some(name) if name.starts_with("kubectl") => false,
        // A distribution can run the controller under its own name.
        _ => {
            object.label("endpoints.kubernetes.io/managed-by") == Some("endpoint-controller")
                || annotations.map_or_else(
                    || {
                        addresses.all(|address| {
                            address.pointer("/targetRef/kind").is_some_and(|kind| kind == "Pod")
                        })
                    },
                    |all| MARKS.iter().any(|mark| all.get(mark).is_some()),
                )
        }
    }
}

/// Whether a pod or a Job has run to its end.
pub fn has_finished(object: &Object) -> bool {
    let status = |name: &str| object.value.get("status").and_then(|status| status.get(name));
    match object.kind.as_str() {
        "Pod" => status("phase").is_some_and(|phase| phase == "Succeeded" || phase == "Failed"),
        "Job" => {
            let is_end = |it: &Value| {
                it["status"] == "True" && (it["type"] == "Complete" || it["type"] == "Failed")
            };
            status("conditions").and_then(Value::as_array).is_some_and(|all| all.iter().any(is_end))
        }
        _ => false,
    }
}

/// The addresses, volumes or devices that an object holds, and that no other object of its resource
/// may get.
pub fn allocations(name: &ObjectKey, object: &Object) -> Vec<String> {
    let field = |pointer: &str| object.value.pointer(pointer);
    let list = |pointer: &str| field(pointer).and_then(Value::as_array).into_iter().flatten();
    let joined = |value: &Value, names: &[&str]| {
        let parts: Option<Vec<_>> = names.iter().map(|name| value.get(name)?.as_str()).collect();
        parts.map(|parts| parts.join("/"))
    };
    if rule_of(name) != UndoRule::Check || has_finished(object) {
        return Vec::new();
    }
    let values: Vec<&Value> = match name.resource.as_str() {
        "services" => (list("/spec/clusterIPs").chain(field("/spec/clusterIP")))
            .chain(list("/spec/ports").filter_map(|port| port.get("nodePort")))
            .chain(field("/spec/healthCheckNodePort"))
            .collect(),
        "nodes" => list("/spec/podCIDRs").chain(field("/spec/podCIDR")).collect(),
        "pods" if field("/spec/hostNetwork") != Some(&Value::Bool(true)) => {
            let addresses = list("/status/podIPs").filter_map(|address| address.get("ip"));
            addresses.chain(field("/status/podIP")).collect()
        }
        "persistentvolumeclaims" => field("/spec/volumeName").into_iter().collect(),
        "persistentvolumes" => {
            let handle =
                field("/spec/csi").and_then(|csi| joined(csi, &["driver", "volumeHandle"]));
            return handle.into_iter().collect();
        }
        "resourceclaims" => {
            let is_exclusive = |it: &&Value| it["adminAccess"] != true && it["shareID"].is_null();
            let devices = list("/status/allocation/devices/results").filter(is_exclusive);
            return devices.filter_map(|it| joined(it, &["driver", "pool", "device"])).collect();
        }
        _ => Vec::new(),
    };
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    values.into_iter().map(text).filter(|it| !["", "0", "None", "null"].contains(&&**it)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Resource;
    use serde_json::json;

    fn name(path: &str) -> ObjectKey {
        ObjectKey::parse(format!("/registry/{path}").as_bytes(), "/registry").unwrap()
    }

    #[test]
    fn every_built_in_resource_has_a_rule() {
        for resource in Resource::built_in() {
            assert!(
                Row::find(&resource.plural, resource.group.as_deref()).is_some(),
                "{resource:?}"
            );
        }
        let rows = TABLE.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        assert_eq!(rows.count(), ROWS.len());
    }

    #[test]
    fn a_custom_resource_does_not_get_the_rule_of_its_namesake() {
        assert!(is_left_to_controller(&name("volumeattachments/a"), None));
        assert!(!is_left_to_controller(&name("longhorn.io/volumeattachments/n/a"), None));
        assert!(is_routine(&name("jobs/n/a")) && !is_routine(&name("batch.volcano.sh/jobs/n/a")));
    }

    #[test]
    fn endpoints_are_derived_unless_a_user_wrote_them() {
        let (pod, outside) = (json!({"targetRef": {"kind": "Pod"}}), json!({"ip": "192.0.2.1"}));
        let label =
            json!({"labels": {"endpoints.kubernetes.io/managed-by": "endpoint-controller"}});
        let annotated = |name: &str| json!({"annotations": {name: "x"}});
        for (manager, mut metadata, address, expected) in [
            ("kube-controller-manager", annotated("note"), &pod, true),
            ("k3s", json!({}), &pod, true),
            ("k3s", label.clone(), &outside, true),
            ("k3s", json!({"name": "kubernetes", "namespace": "default"}), &outside, true),
            ("nfs", annotated("control-plane.alpha.kubernetes.io/leader"), &outside, true),
            ("kubectl-edit", label, &outside, false),
            ("terraform", json!({}), &outside, false),
            ("Patroni", annotated("leader"), &pod, false),
        ] {
            metadata["managedFields"] =
                json!([{"manager": manager, "fieldsV1": {"f:subsets": {}}}]);
            let value = json!({"metadata": metadata, "subsets": [{"addresses": [address]}]});
            let object = Object {
                api_version: "v1".into(),
                kind: "Endpoints".into(),
                value,
                is_whole: true,
            };
            assert_eq!(is_derived(&object), expected, "{object:?}");
        }
    }

    #[test]
    fn every_checked_resource_has_allocations() {
        let device = |name: &str, is_admin: bool| json!({"driver": "d", "pool": "p", "device": name, "adminAccess": is_admin});
        let value = json!({
            "spec": {
                "clusterIP": "None", "ports": [{"nodePort": 30001}, {"nodePort": 0}], "podCIDR": "10.1.0.0/24",
                "volumeName": "v", "csi": {"driver": "d", "volumeHandle": "h"},
            },
            "status": {"podIP": "10.1.0.2", "allocation": {"devices": {"results": [device("a", false), device("b", true)]}}},
        });
        let object =
            Object { api_version: "v1".into(), kind: String::new(), value, is_whole: true };
        let held = ROWS.iter().filter(|row| row.rule == UndoRule::Check).map(|row| {
            let (resource, group) = (row.resource.to_owned(), row.group.map(str::to_owned));
            allocations(&ObjectKey { resource, group, ..name("pods/n/a") }, &object).concat()
        });
        assert_eq!(Vec::from_iter(held), ["10.1.0.0/24", "v", "d/h", "10.1.0.2", "d/p/a", "30001"]);
    }
}
