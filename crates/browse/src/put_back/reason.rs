//! Rules for the objects that a restore skips.

use super::RestoreScope;
use rekindle_k8s::{Object, Owner};
use serde_json::{Map, Value};

/// The reason why an object is skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SkipReason {
    /// A controller recreates the object.
    Recreated,
    /// The pod or job had finished.
    Finished,
    /// The object is short-lived, such as an Event or a Lease.
    Transient,
    /// The object was being deleted at the restore point.
    WasTerminating,
    /// The object is being deleted now. It can be restored after the deletion.
    IsTerminating,
    /// The object cannot be fully decoded.
    Unreadable,
}

/// Returns the reason to skip `object`, or `None` if it should be restored.
#[must_use]
pub fn skip_reason(object: &Object, extent: RestoreScope) -> Option<SkipReason> {
    if !object.is_whole {
        return Some(SkipReason::Unreadable);
    }
    // A terminating Namespace is still restored, because its objects need it.
    if object.is_terminating() && object.kind != "Namespace" {
        return Some(SkipReason::WasTerminating);
    }
    if extent == RestoreScope::All {
        return None;
    }
    if ["Event", "Lease", "LeaseCandidate"].contains(&object.kind.as_str()) {
        return Some(SkipReason::Transient);
    }
    if has_finished(object) {
        return Some(SkipReason::Finished);
    }
    is_recreated(object).then_some(SkipReason::Recreated)
}

pub(crate) fn has_finished(object: &Object) -> bool {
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

/// Whether a built-in controller recreates `object`. Objects of third-party controllers are
/// restored, because they may hold data that cannot be recreated.
fn is_recreated(object: &Object) -> bool {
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
    let is_made = |owner: &Owner| owner.is_controller && MAKERS.contains(&owner.kind.as_str());
    let annotated = |name: &str| {
        let annotations = object.value.pointer("/metadata/annotations").and_then(Value::as_object);
        annotations.is_some_and(|all: &Map<String, Value>| all.contains_key(name))
    };
    match (object.kind.as_str(), object.name()) {
        ("ServiceAccount", "default") => !has_custom_settings(object),
        ("ConfigMap", "kube-root-ca.crt") => true,
        ("Endpoints", _) => annotated("endpoints.kubernetes.io/last-change-trigger-time"),
        (kind, _) => MADE.contains(&kind) && object.owners().iter().any(is_made),
    }
}

/// Whether a ServiceAccount has any settings beyond the defaults.
fn has_custom_settings(account: &Object) -> bool {
    const OWN: [&str; 3] =
        ["/imagePullSecrets", "/automountServiceAccountToken", "/metadata/annotations"];
    OWN.iter().any(|pointer| account.value.pointer(pointer).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn skips_recreated_objects_unless_named() {
        let of = |kind: &str, controller: bool| json!({"ownerReferences": [{"kind": kind, "name": "o", "controller": controller}]});
        let annotated = |name: &str| json!({"annotations": {name: "x"}});
        let check = |kind: &str, metadata: Value, status: Value, want: Option<SkipReason>| {
            let object = Object {
                api_version: "v1".to_owned(),
                kind: kind.to_owned(),
                value: json!({"metadata": metadata, "status": status}),
                is_whole: true,
            };
            assert_eq!(skip_reason(&object, RestoreScope::Durable), want, "{object:?}");
            assert_eq!(skip_reason(&object, RestoreScope::All), None);
        };
        check("Event", json!({}), json!({}), Some(SkipReason::Transient));
        check("Namespace", json!({"deletionTimestamp": "2026-11-20T10:00:00Z"}), json!({}), None);
        check("Pod", json!({}), json!({"phase": "Succeeded"}), Some(SkipReason::Finished));
        check(
            "Job",
            json!({}),
            json!({"conditions": [{"type": "Complete", "status": "True"}]}),
            Some(SkipReason::Finished),
        );
        check(
            "Pod",
            of("ReplicaSet", true),
            json!({"phase": "Running"}),
            Some(SkipReason::Recreated),
        );
        check("Pod", of("ReplicaSet", false), json!({}), None);
        check("StatefulSet", of("Database", true), json!({}), None);
        let default = json!({"name": "default"});
        check("ServiceAccount", default, json!({}), Some(SkipReason::Recreated));
        let with_role =
            json!({"name": "default", "annotations": {"eks.amazonaws.com/role-arn": "x"}});
        check("ServiceAccount", with_role, json!({}), None);
        let token = annotated("kubernetes.io/service-account.uid");
        check("Secret", token, json!({}), None);
    }
}
