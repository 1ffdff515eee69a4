//! The parts of objects and keys that `put-back` does not restore.

use rekindle_browse::{ObjectAction, ObjectStep};
use rekindle_k8s::{Object, Resource};
use serde_json::Value;

/// A part of an object or key that is not restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Omission {
    /// The name in JSON output.
    pub id: &'static str,
    /// The name in text.
    pub name: &'static str,
    /// The consequence for the user.
    pub effect: &'static str,
}

const fn omission(id: &'static str, name: &'static str, effect: &'static str) -> Omission {
    Omission { id, name, effect }
}

const STATUS: Omission = omission("status", "status", "controllers will report the status again");
const CUSTOM_STATUS: Omission = omission(
    "customResourceStatus",
    "status of custom resources",
    "their operator must rebuild it. put-back writes the status only when it creates an object, \
     and the API server ignores it if the type has a status subresource",
);
const UID: Omission =
    omission("uid", "UIDs", "new UIDs are assigned, so references to the old ones break");
const CREATION_TIME: Omission =
    omission("creationTimestamp", "creation times", "an object's age starts again at zero");
const VERSION: Omission = omission(
    "resourceVersion",
    "resource versions and generations",
    "the API server assigns new ones",
);
const OWNERS: Omission = omission(
    "ownerReferences",
    "owner references",
    "a reference to a missing owner is removed. --as manifest removes all references",
);
const OWNER_UIDS: Omission = omission(
    "ownerUids",
    "UIDs in owner references",
    "these references will point to the owners' current UIDs",
);
const MANAGERS: Omission = omission(
    "managedFields",
    "managed fields",
    "the entries for subresources and ControllerRevisions are lost. --as manifest removes all entries",
);
const VOLUME_DATA: Omission = omission(
    "volumeData",
    "data on volumes",
    "an etcd backup has only the Kubernetes objects, not the files on volumes",
);
const BINDING: Omission =
    omission("volumeBinding", "volume bindings", "volumes and claims are bound again by name");
pub(super) const LEASE: Omission = omission("lease", "leases", "the keys will not expire");
pub(super) const REVISIONS: Omission = omission(
    "revisions",
    "revisions and versions",
    "each key is written at a new revision, without its earlier versions",
);

/// Fields that the plan removes or replaces in some objects.
const REPLACED_FIELDS: [(&str, Omission); 6] = [
    ("/spec/claimRef/uid", BINDING),
    ("/metadata/annotations/pv.kubernetes.io~1bind-completed", BINDING),
    ("/data/token", omission("token", "service account tokens", "Kubernetes issues new ones")),
    ("/spec/selector", omission("jobSelector", "selectors of Jobs", "they are generated again")),
    (
        "/spec/replicas",
        omission("replicas", "autoscaled replica counts", "the current counts are kept"),
    ),
    (
        "/metadata/deletionTimestamp",
        omission("deletionTimestamp", "pending deletions", "the namespace is not terminating"),
    ),
];

/// Returns what a step leaves out of `stored`, the object in the backup. `live` is the object in
/// the cluster.
pub(super) fn of_step(step: &ObjectStep, stored: &Object, live: Option<&Object>) -> Vec<Omission> {
    if matches!(step.action, ObjectAction::Skip(_)) || step.conflicts.is_some() {
        return Vec::new();
    }
    let differs = |pointer: &str, other: Option<&Object>| {
        let is_set = |value: &&Value| {
            !value.is_null() && value.as_object().is_none_or(|fields| !fields.is_empty())
        };
        let value = stored.value.pointer(pointer).filter(is_set);
        value.is_some() && value != other.and_then(|other| other.value.pointer(pointer))
    };
    let is_built_in = |resource: Resource| {
        resource.plural == step.key.resource && resource.group == step.key.group
    };
    let status = if Resource::built_in().any(is_built_in) { STATUS } else { CUSTOM_STATUS };
    let (is_written, is_new) = (step.action != ObjectAction::Unchanged, live.is_none());
    let owners = step.object.owners().len();
    let candidates = [
        (differs("/status", live), status),
        (differs("/metadata/uid", live), UID),
        (differs("/metadata/creationTimestamp", live), CREATION_TIME),
        (is_written, VERSION),
        (owners < stored.owners().len(), OWNERS),
        (is_written && owners > 0 && differs("/metadata/ownerReferences", live), OWNER_UIDS),
        (is_new && step.merged_managers.len() < count_managers(stored), MANAGERS),
        (is_new && stored.kind.starts_with("PersistentVolume"), VOLUME_DATA),
    ];
    let replaced = REPLACED_FIELDS.map(|(pointer, omission)| {
        (differs(pointer, Some(&step.object)) && differs(pointer, live), omission)
    });
    let all = candidates.into_iter().chain(replaced);
    all.filter_map(|(applies, omission)| applies.then_some(omission)).collect()
}

/// Returns what the manifest of a step leaves out of `stored`.
pub(super) fn of_manifest(step: &ObjectStep, stored: &Object) -> Vec<Omission> {
    let mut step = step.clone();
    step.merged_managers.clear();
    let metadata = step.object.value.get_mut("metadata").and_then(Value::as_object_mut);
    metadata.map(|fields| fields.remove("ownerReferences"));
    let mut omissions = of_step(&step, stored, None);
    for omission in omissions.iter_mut().filter(|omission| **omission == CUSTOM_STATUS) {
        omission.effect = "their operator must rebuild it";
    }
    omissions
}

fn count_managers(object: &Object) -> usize {
    object.value.pointer("/metadata/managedFields").and_then(Value::as_array).map_or(0, Vec::len)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_browse::{ObjectRestore, RestoreScope};
    use rekindle_k8s::ObjectKey;
    use serde_json::json;

    #[track_caller]
    fn check((key, kind): (&str, &str), stored: Value, live: Option<Value>, want: &[&str]) {
        let key = ObjectKey::parse(format!("/registry/{key}").as_bytes(), "/registry").unwrap();
        let object =
            |value| Object { api_version: "v1".into(), kind: kind.into(), value, is_whole: true };
        let (stored, live) = (object(stored), live.map(object));
        let backed_up = [(key.clone(), stored.clone())].into();
        let request = ObjectRestore {
            resources: &[],
            backed_up,
            scope: RestoreScope::All,
            revert: None,
            controllers: Default::default(),
        };
        let steps = request.plan(&live.iter().map(|live| (key.clone(), live.clone())).collect());
        let omissions = of_step(&steps[0], &stored, live.as_ref());
        assert_eq!(omissions.iter().map(|omission| omission.id).collect::<Vec<_>>(), want);
    }

    #[test]
    fn names_only_what_an_object_loses() {
        let widget = ("shop.example/widgets/shop/w", "Widget");
        let with_phase =
            |phase: &str| json!({"metadata": {"uid": "1"}, "status": {"phase": phase}});
        check(widget, with_phase("a"), None, &["customResourceStatus", "uid", "resourceVersion"]);
        check(widget, with_phase("a"), Some(with_phase("b")), &["customResourceStatus"]);
        check(widget, with_phase("a"), Some(with_phase("a")), &[]);
        let volume = json!({"spec": {"claimRef": {"uid": "1"}}, "status": {"phase": "Bound"}});
        let want = ["status", "resourceVersion", "volumeData", "volumeBinding"];
        check(("persistentvolumes/v", "PersistentVolume"), volume, None, &want);
    }
}
