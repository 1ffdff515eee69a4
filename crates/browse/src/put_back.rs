//! Plans the restore of objects into a running cluster, including the order of the writes.
//!
//! Nothing is ever deleted. Only the selected objects and their prerequisites ([`PutBack::needed`])
//! are written. Fields that the API server sets are neither compared nor written.

mod managers;
mod reason;

use crate::changes::{FieldChange, object_changes};
use crate::value::Secrets;
use rekindle_k8s::{Object, ObjectKey, Owner, Resource};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};

pub use managers::written_by;
pub use reason::{Reason, left_out};

/// Rekindle's field manager name, which the API server records for each field that it writes.
pub const MANAGER: &str = "rekindle";

/// A set of objects from a backup that are to be restored.
#[derive(Clone, Debug)]
pub struct PutBack<'a> {
    /// All known resource types, including custom ones, for resolving owner references.
    pub resources: &'a [Resource],
    /// The objects as stored in the backup.
    pub then: BTreeMap<ObjectKey, Object>,
    /// Whether transient objects are restored too.
    pub extent: Extent,
}

/// The part of a selection that is restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// Every object that can be restored. Used if the user named the objects or their types.
    All,
    /// Only objects that are still useful and that no controller recreates.
    Lasting,
}

/// The plan for one object.
#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    /// Identity of the object.
    pub key: ObjectKey,
    /// The object to write, without the fields that the API server sets.
    pub object: Object,
    /// The `managedFields` entries that the object should have afterwards.
    pub managers: Vec<Value>,
    /// The action to take.
    pub act: Act,
}

/// The action that a [`Step`] takes for its object.
#[derive(Clone, Debug, PartialEq)]
pub enum Act {
    /// Create the object, which is missing.
    Make,
    /// Update the object. The changes go from its current state to the state in the backup.
    Change(Vec<FieldChange>),
    /// Restore only the field managers, which an interrupted run left unfinished.
    Managers,
    /// Do nothing, because the object already matches the backup.
    Nothing,
    /// Skip the object.
    Leave(Reason),
}

/// Metadata fields that the API server sets.
const OF_SERVER: &[&str] = &[
    "uid",
    "resourceVersion",
    "creationTimestamp",
    "generation",
    "selfLink",
    "managedFields",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
];

/// Labels with which a Job selects its pods. They contain the Job's UID, which changes on restore.
const OF_JOB: &[&str] = &[
    "batch.kubernetes.io/controller-uid",
    "batch.kubernetes.io/job-name",
    "controller-uid",
    "job-name",
];

/// Resources that are restored first, in this order, because others depend on them. `LAST` lists
/// those that could block other writes.
const FIRST: &[&[&str]] = &[
    &["namespaces"],
    &["customresourcedefinitions"],
    &["priorityclasses", "storageclasses", "runtimeclasses", "persistentvolumes", "deviceclasses"],
    &[
        "serviceaccounts",
        "secrets",
        "configmaps",
        "persistentvolumeclaims",
        "limitranges",
        "roles",
        "clusterroles",
    ],
    &["services"],
];
const LAST: &[&str] = &[
    "resourcequotas",
    "apiservices",
    "validatingwebhookconfigurations",
    "mutatingwebhookconfigurations",
    "validatingadmissionpolicies",
    "validatingadmissionpolicybindings",
    "mutatingadmissionpolicies",
    "mutatingadmissionpolicybindings",
];

const STANDS_IN_THE_WAY: usize = FIRST.len() + 2;

/// Maximum depth to which chains of owners are followed.
const GENERATIONS_MAX: usize = 8;

impl PutBack<'_> {
    /// Returns the namespaces and CustomResourceDefinitions that the objects require and that are
    /// not selected.
    #[must_use]
    pub fn needed(&self) -> BTreeSet<ObjectKey> {
        let cluster_wide = |resource: &str, group: Option<&str>, name: String| ObjectKey {
            resource: resource.to_owned(),
            group: group.map(str::to_owned),
            namespace: None,
            name,
        };
        let of_object = |key: &ObjectKey| {
            let namespace =
                key.namespace.clone().map(|name| cluster_wide("namespaces", None, name));
            let is_built_in = |it: &Resource| it.plural == key.resource && it.group == key.group;
            let group =
                key.group.as_ref().filter(|_| !Resource::built_in().any(|it| is_built_in(&it)));
            let definition = group.map(|group| {
                let name = format!("{}.{group}", key.resource);
                cluster_wide("customresourcedefinitions", Some("apiextensions.k8s.io"), name)
            });
            namespace.into_iter().chain(definition)
        };
        let needed = self.then.keys().flat_map(of_object);
        needed.filter(|key| !self.then.contains_key(key)).collect()
    }

    /// Returns the objects whose current state the plan depends on, each with the API version to
    /// request.
    #[must_use]
    pub fn asks_for(&self) -> BTreeMap<ObjectKey, String> {
        let mut asked = BTreeMap::new();
        for object in self.then.values() {
            for owner in object.owners() {
                asked.extend(self.owner_key(&owner, object).map(|key| (key, owner.api_version)));
            }
        }
        asked.extend(
            self.then.iter().map(|(key, object)| (key.clone(), object.api_version.clone())),
        );
        asked
    }

    fn owner_key(&self, owner: &Owner, of: &Object) -> Option<ObjectKey> {
        let group = owner.api_version.split_once('/').map(|(group, _)| group);
        let mut resources = self.resources.iter();
        let resource =
            resources.find(|it| it.kind == owner.kind && it.group.as_deref() == group)?;
        Some(ObjectKey {
            resource: resource.plural.clone(),
            group: resource.group.clone(),
            namespace: of.namespace().filter(|_| resource.namespaced).map(str::to_owned),
            name: owner.name.clone(),
        })
    }

    /// Returns the steps in execution order. `now` holds the objects that the cluster currently
    /// has.
    #[must_use]
    pub fn plan(&self, now: &BTreeMap<ObjectKey, Object>) -> Vec<Step> {
        let left = |object: &Object| left_out(object, self.extent);
        let will_be = |key: &ObjectKey| {
            now.contains_key(key) || self.then.get(key).is_some_and(|object| left(object).is_none())
        };
        let step = |(key, then): (&ObjectKey, &Object)| {
            let mut object = written(then);
            self.keep_owners(&mut object, will_be);
            let live = now.get(key);
            live.into_iter().for_each(|live| keep_scale(&mut object, live));
            let act = match (left(then), live) {
                (Some(reason), _) => Act::Leave(reason),
                (None, None) => Act::Make,
                (None, Some(live)) => compared(&object, then, live),
            };
            Step { key: key.clone(), managers: managers(then, live), object, act }
        };
        let mut steps: Vec<Step> = self.then.iter().map(step).collect();
        let generations = self.generations();
        steps.sort_by_cached_key(|step| {
            let (rank, generation) = (rank(&step.key), generations.get(&step.key));
            // Resources that could block other writes come last, regardless of their owners.
            (rank == STANDS_IN_THE_WAY, generation.copied().unwrap_or_default(), rank)
        });
        steps
    }

    /// Removes references to owners that will not exist, because the garbage collector would delete
    /// the object.
    fn keep_owners(&self, object: &mut Object, will_be: impl Fn(&ObjectKey) -> bool) {
        let owners = object.owners();
        let keeps: Vec<bool> = owners
            .iter()
            .map(|owner| self.owner_key(owner, object).is_some_and(|key| will_be(&key)))
            .collect();
        let Some(metadata) = object.value.get_mut("metadata").and_then(Value::as_object_mut) else {
            return;
        };
        if let Some(Value::Array(references)) = metadata.get_mut("ownerReferences") {
            let mut keeps = keeps.into_iter();
            references.retain(|_| keeps.next().unwrap_or_default());
            if references.is_empty() {
                metadata.remove("ownerReferences");
            }
        }
    }

    /// Returns each object's depth in the ownership graph, so that owners are restored first.
    fn generations(&self) -> BTreeMap<&ObjectKey, usize> {
        let owners = |object: &Object| -> Vec<ObjectKey> {
            let all = object.owners().into_iter().filter_map(|it| self.owner_key(&it, object));
            all.filter(|owner| self.then.contains_key(owner)).collect()
        };
        let owned: Vec<_> = self.then.iter().map(|(key, object)| (key, owners(object))).collect();
        let mut generations: BTreeMap<&ObjectKey, usize> =
            self.then.keys().map(|key| (key, 0)).collect();
        for _ in 0..GENERATIONS_MAX {
            for (key, owners) in owned.iter().filter(|(_, owners)| !owners.is_empty()) {
                let before = owners.iter().filter_map(|owner| generations.get(owner)).max();
                // The cap keeps ownership cycles from growing the depth without bound.
                let own = before.map_or(0, |before| (before + 1).min(GENERATIONS_MAX));
                generations.insert(key, own);
            }
        }
        generations
    }

    /// Returns the step's object with the current UIDs of its owners, because a recreated owner has
    /// a new UID. References to missing owners are removed, or the garbage collector would delete
    /// the object.
    #[must_use]
    pub fn linked(&self, step: &Step, uids: &BTreeMap<ObjectKey, String>) -> Value {
        let mut value = step.object.value.clone();
        let references =
            value.pointer_mut("/metadata/ownerReferences").and_then(Value::as_array_mut);
        let Some(references) = references else { return value };
        let link = |(mut reference, owner): (Value, Owner)| {
            let uid = self.owner_key(&owner, &step.object).and_then(|key| uids.get(&key))?;
            reference.as_object_mut()?.insert("uid".to_owned(), uid.as_str().into());
            Some(reference)
        };
        let all = std::mem::take(references).into_iter().zip(step.object.owners());
        *references = all.filter_map(link).collect();
        if references.is_empty() {
            let metadata = value.get_mut("metadata").and_then(Value::as_object_mut);
            metadata.map(|fields| fields.remove("ownerReferences"));
        }
        value
    }

    /// Builds a JSON merge patch from `live` to the step's object. The patch fails if `live` has
    /// changed in the meantime.
    #[must_use]
    pub fn patch(&self, step: &Step, live: &Object, uids: &BTreeMap<ObjectKey, String>) -> Value {
        let mut wanted = self.linked(step, uids);
        let mut there = written(live).value;
        for value in [&mut wanted, &mut there] {
            value.as_object_mut().map(|fields| fields.remove("status"));
        }
        with_version(merge_patch(&there, &wanted), live)
    }
}

/// Adds the UID and resource version of `live` to `patch` as preconditions.
fn with_version(mut patch: Value, live: &Object) -> Value {
    let version = live.value.pointer("/metadata/resourceVersion").cloned().unwrap_or_default();
    let uid = live.uid().unwrap_or_default().into();
    if let Some(fields) = patch.as_object_mut() {
        let metadata = fields.entry("metadata").or_insert_with(|| Map::new().into());
        if let Some(metadata) = metadata.as_object_mut() {
            metadata.extend([("resourceVersion".to_owned(), version), ("uid".to_owned(), uid)]);
        }
    }
    patch
}

/// Builds a patch that restores the object's original field managers. Returns `None` if they are
/// unknown.
#[must_use]
pub fn managers_patch(step: &Step, live: &Object) -> Option<Value> {
    let patch = serde_json::json!({"metadata": {"managedFields": step.managers}});
    (!step.managers.is_empty()).then(|| with_version(patch, live))
}

/// Computes a JSON merge patch (RFC 7386) from `from` to `to`. Removed fields become null, and
/// lists are replaced entirely.
fn merge_patch(from: &Value, to: &Value) -> Value {
    let (Value::Object(from), Value::Object(to)) = (from, to) else { return to.clone() };
    let gone =
        from.keys().filter(|name| !to.contains_key(*name)).map(|name| (name.clone(), Value::Null));
    let differs = |(name, value): &(&String, &Value)| from.get(*name) != Some(*value);
    let changed = to.iter().filter(differs).map(|(name, value)| {
        let before = from.get(name).unwrap_or(&Value::Null);
        (name.clone(), merge_patch(before, value))
    });
    gone.chain(changed).collect::<Map<_, _>>().into()
}

/// Returns `object` as a client would submit it, without the fields that the API server and
/// controllers set.
#[must_use]
pub fn written(object: &Object) -> Object {
    let mut object = object.clone();
    if let Some(metadata) = object.value.get_mut("metadata").and_then(Value::as_object_mut) {
        OF_SERVER.iter().for_each(|name| _ = metadata.remove(*name));
    }
    for (pointer, name) in of_controllers(&object) {
        let fields = object.value.pointer_mut(pointer).and_then(Value::as_object_mut);
        fields.map(|fields| fields.remove(*name));
    }
    if object.kind == "Job" && object.value.pointer("/spec/manualSelector") != Some(&true.into()) {
        forget_pods(&mut object.value);
    }
    object
}

/// Type of a Secret that holds a service account token.
const TOKEN: &str = "kubernetes.io/service-account-token";

/// Returns the fields in which controllers refer to other objects by UID. Stale UIDs are dangerous:
/// a volume whose claim has another UID is released and its disk may be deleted, and a token for
/// another account is removed.
fn of_controllers(object: &Object) -> &'static [(&'static str, &'static str)] {
    match object.kind.as_str() {
        "PersistentVolume" => &[("/spec/claimRef", "uid"), ("/spec/claimRef", "resourceVersion")],
        "PersistentVolumeClaim" => &[
            ("/metadata/annotations", "pv.kubernetes.io/bind-completed"),
            ("/metadata/annotations", "pv.kubernetes.io/bound-by-controller"),
        ],
        "Secret" if object.value.get("type").is_some_and(|it| it == TOKEN) => {
            &[("/metadata/annotations", "kubernetes.io/service-account.uid"), ("/data", "token")]
        }
        _ => &[],
    }
}

/// Removes a Job's generated selector and labels, which the API server generates again.
fn forget_pods(job: &mut Value) {
    let spec = job.get_mut("spec").and_then(Value::as_object_mut);
    spec.map(|fields| fields.remove("selector"));
    for path in ["/metadata", "/spec/template/metadata"] {
        let Some(metadata) = job.pointer_mut(path).and_then(Value::as_object_mut) else { continue };
        let Some(Value::Object(mut labels)) = metadata.remove("labels") else { continue };
        labels.retain(|name, _| !OF_JOB.contains(&name.as_str()));
        if !labels.is_empty() {
            metadata.insert("labels".to_owned(), labels.into());
        }
    }
}

/// Chooses the action for an object that exists in the cluster.
fn compared(object: &Object, then: &Object, live: &Object) -> Act {
    if live.value.pointer("/metadata/deletionTimestamp").is_some() {
        return Act::Leave(Reason::IsGoing);
    }
    // Secrets are compared in full, and their values are masked in the result.
    let differ =
        object_changes(&comparable(written(live)), &comparable(object.clone()), Secrets::Hidden);
    if !differ.is_empty() {
        return Act::Change(differ);
    }
    let is_ours = |entry: &Value| entry.get("manager").is_some_and(|name| name == MANAGER);
    let is_ours = |object: &Object| managed(object).iter().any(is_ours);
    let is_known = !managed(then).is_empty() && !is_ours(then);
    if is_ours(live) && is_known { Act::Managers } else { Act::Nothing }
}

/// Keeps the current replica count if an autoscaler set it, because that reflects the current load.
fn keep_scale(object: &mut Object, live: &Object) {
    let is_autoscalers =
        |it: &Value| it["subresource"] == "scale" && it["manager"] == "kube-controller-manager";
    let wanted = object.value.pointer_mut("/spec/replicas");
    if let Some((wanted, now)) = wanted.zip(live.value.pointer("/spec/replicas"))
        && managed(live).iter().any(is_autoscalers)
    {
        wanted.clone_from(now);
    }
}

/// Normalises an object for comparison by removing its status, its owners' UIDs and null fields, on
/// which API server versions disagree.
fn comparable(mut object: Object) -> Object {
    remove_nulls(&mut object.value);
    if let Some(fields) = object.value.as_object_mut() {
        fields.remove("status");
    }
    let owners =
        object.value.pointer_mut("/metadata/ownerReferences").and_then(Value::as_array_mut);
    owners
        .into_iter()
        .flatten()
        .filter_map(Value::as_object_mut)
        .for_each(|owner| _ = owner.remove("uid"));
    object
}

fn remove_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            fields.values_mut().for_each(remove_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}

fn managed(object: &Object) -> Vec<Value> {
    // The API server rejects changes to a ControllerRevision's field managers.
    if object.kind == "ControllerRevision" {
        return Vec::new();
    }
    let fields = object.value.pointer("/metadata/managedFields").and_then(Value::as_array);
    fields.cloned().unwrap_or_default()
}

/// Returns the field managers from the backup, combined with the current managers of subresources
/// such as the status.
fn managers(then: &Object, live: Option<&Object>) -> Vec<Value> {
    let is_of_part = |entry: &Value| entry.get("subresource").is_some_and(|name| name != "");
    let mut all = managed(then);
    all.retain(|entry| !is_of_part(entry));
    all.extend(live.map(managed).unwrap_or_default().into_iter().filter(is_of_part));
    all
}

fn rank(key: &ObjectKey) -> usize {
    let is_it = |names: &&[&str]| names.contains(&key.resource.as_str());
    match FIRST.iter().position(is_it) {
        Some(place) => place,
        None if is_it(&LAST) => STANDS_IN_THE_WAY,
        // Pods come after the objects that may select or limit them.
        None => FIRST.len() + usize::from(key.resource == "pods"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn an_object(version: &str, kind: &str, value: Value) -> Object {
        Object { api_version: version.to_owned(), kind: kind.to_owned(), value, is_whole: true }
    }

    fn key(text: &str) -> ObjectKey {
        ObjectKey::parse(format!("/registry/{text}").as_bytes(), "/registry").unwrap()
    }

    fn put_back(
        resources: &[Resource],
        then: impl IntoIterator<Item = (&'static str, Object)>,
    ) -> PutBack<'_> {
        let then = then.into_iter().map(|(text, object)| (key(text), object)).collect();
        PutBack { resources, then, extent: Extent::Lasting }
    }

    fn a_map(uid: &str, value: &str) -> Object {
        let managers = json!([{"manager": "kubectl", "operation": "Update"}]);
        an_object(
            "v1",
            "ConfigMap",
            json!({
                "data": {"a": value},
                "metadata": {"name": "m", "namespace": "shop", "uid": uid, "resourceVersion": uid, "managedFields": managers},
            }),
        )
    }

    fn check_act(then: &Object, now: Option<Object>, want: &str) {
        let put_back = put_back(&[], [("configmaps/shop/m", then.clone())]);
        let now = now.map(|now| (key("configmaps/shop/m"), now)).into_iter().collect();
        let act = format!("{:?}", put_back.plan(&now)[0].act);
        assert!(act.starts_with(want), "{act}, not {want}");
    }

    #[test]
    fn only_what_somebody_wrote_is_compared() {
        let then = a_map("1", "x");
        check_act(&then, None, "Make");
        check_act(&then, Some(a_map("2", "x")), "Nothing");
        check_act(
            &then,
            Some(a_map("2", "y")),
            "Change([FieldChange { path: \"data.a\", before: Some(String(\"y\"))",
        );
        let mut cut_off = a_map("2", "x");
        cut_off.value["metadata"]["managedFields"] = json!([{"manager": MANAGER}]);
        check_act(&then, Some(cut_off.clone()), "Managers");
        let revision =
            |object: &Object| Object { kind: "ControllerRevision".to_owned(), ..object.clone() };
        check_act(&revision(&then), Some(revision(&cut_off)), "Nothing");
        let mut going = a_map("2", "y");
        going.value["metadata"]["deletionTimestamp"] = json!("2026-11-20T10:00:00Z");
        check_act(&then, Some(going.clone()), "Leave(IsGoing)");
        check_act(&going, None, "Leave(WasGoing)");
        check_act(&Object { is_whole: false, ..then }, None, "Leave(Unreadable)");
    }

    /// Restoring a claim's old UID would release the volume and delete its disk.
    #[test]
    fn what_controllers_note_of_others_is_not_brought_back() {
        let check = |kind: &str, then: Value, now: Value, gone: &[&str]| {
            let [then, now] = [then, now].map(|value| an_object("v1", kind, value));
            let put_back = put_back(&[], [("persistentvolumes/x", then.clone())]);
            let step = &put_back.plan(&BTreeMap::from([(key("persistentvolumes/x"), now)]))[0];
            assert_eq!(step.act, Act::Nothing, "{kind}");
            gone.iter().for_each(|gone| assert_eq!(step.object.value.pointer(gone), None));
        };
        let volume = |uid: &str| json!({"metadata": {"name": "x"}, "spec": {"claimRef": {"name": "c", "uid": uid, "resourceVersion": uid}}});
        check("PersistentVolume", volume("1"), volume("2"), &["/spec/claimRef/uid"]);
        let token = |uid: &str| {
            let annotations = json!({"kubernetes.io/service-account.uid": uid});
            let metadata = json!({"name": "x", "annotations": annotations});
            json!({"type": "kubernetes.io/service-account-token", "metadata": metadata, "data": {"token": uid}})
        };
        check("Secret", token("1"), token("2"), &["/data/token"]);
        let template = |time: Option<Value>| {
            let metadata: Map<_, _> =
                time.map(|it| ("creationTimestamp".to_owned(), it)).into_iter().collect();
            json!({"metadata": {"name": "x"}, "spec": {"template": {"metadata": metadata}}})
        };
        check("Deployment", template(Some(Value::Null)), template(None), &[]);
    }

    #[test]
    fn who_has_scaled_is_an_autoscaler_or_somebody_who_may_have_erred() {
        let scaled = |replicas: u32, manager: &str| {
            let by = json!([{"manager": manager, "subresource": "scale", "fieldsV1": {"f:spec": {"f:replicas": {}}}}]);
            an_object(
                "apps/v1",
                "Deployment",
                json!({"metadata": {"managedFields": by}, "spec": {"replicas": replicas}}),
            )
        };
        for (manager, stays) in [("kube-controller-manager", true), ("kubectl", false)] {
            let (then, live) = (scaled(3, "kubectl"), scaled(10, manager));
            let put_back = put_back(&[], [("deployments/shop/web", then)]);
            let now = BTreeMap::from([(key("deployments/shop/web"), live.clone())]);
            assert_eq!(put_back.plan(&now)[0].act == Act::Nothing, stays, "{manager}");
            let by = written_by(&live, "spec.replicas");
            assert_eq!(by.into_iter().collect::<Vec<_>>(), [manager]);
        }
    }

    #[test]
    fn owners_in_a_circle_take_no_time() {
        let all: Vec<Resource> = Resource::built_in().collect();
        let names = ["a", "b", "c", "d", "e", "f", "g", "h"];
        let owners = names
            .map(|name| json!({"apiVersion": "v1", "kind": "ConfigMap", "name": name, "uid": "1"}));
        let value = |name| json!({"metadata": {"name": name, "namespace": "shop", "ownerReferences": owners}});
        let then = names.map(|name| {
            let text = format!("configmaps/shop/{name}");
            (key(&text), an_object("v1", "ConfigMap", value(name)))
        });
        let put_back = PutBack { resources: &all, then: then.into(), extent: Extent::All };
        assert_eq!(put_back.plan(&BTreeMap::new()).len(), names.len());
    }

    #[test]
    fn a_patch_has_what_differs() {
        let check = |from: Value, to: Value, want: Value| assert_eq!(merge_patch(&from, &to), want);
        check(
            json!({"a": 1, "b": {"c": 1, "d": 2}}),
            json!({"b": {"c": 1, "e": [3]}}),
            json!({"a": null, "b": {"d": null, "e": [3]}}),
        );
        check(json!({"a": [1, 2]}), json!({"a": [1]}), json!({"a": [1]}));
        check(json!({"a": 1}), json!({"a": {"b": {}}}), json!({"a": {"b": {}}}));
        check(json!({"a": 1}), json!({"a": 1}), json!({}));
        let put_back = put_back(&[], [("configmaps/shop/m", a_map("1", "x"))]);
        let live = a_map("2", "y");
        let step = &put_back.plan(&BTreeMap::from([(key("configmaps/shop/m"), live.clone())]))[0];
        let guard = json!({"resourceVersion": "2", "uid": "2"});
        let patch = put_back.patch(step, &live, &BTreeMap::new());
        assert_eq!(patch, json!({"data": {"a": "x"}, "metadata": guard}));
    }

    #[test]
    fn owners_come_first_and_are_known_by_their_new_ids() {
        let owned = |name: &str, kind: &str, uid: &str| {
            json!({"metadata": {"name": name, "namespace": "shop", "ownerReferences": [
                {"apiVersion": "apps/v1", "kind": kind, "name": "web", "uid": uid},
                {"apiVersion": "apps/v1", "kind": kind, "name": "gone", "uid": "9"},
            ]}})
        };
        let resources: Vec<Resource> = Resource::built_in().collect();
        let web = json!({"metadata": {"name": "web", "namespace": "shop", "uid": "old"}});
        let put_back = put_back(
            &resources,
            [
                (
                    "configmaps/shop/of-web",
                    an_object("v1", "ConfigMap", owned("of-web", "Deployment", "old")),
                ),
                ("deployments/shop/web", an_object("apps/v1", "Deployment", web)),
                (
                    "resourcequotas/shop/q",
                    an_object("v1", "ResourceQuota", json!({"metadata": {}})),
                ),
                ("pods/shop/p", an_object("v1", "Pod", json!({"metadata": {}}))),
                ("secrets/shop/s", an_object("v1", "Secret", json!({"metadata": {}}))),
            ],
        );
        let steps = put_back.plan(&BTreeMap::new());
        let order: Vec<&str> = steps.iter().map(|step| step.key.name.as_str()).collect();
        assert_eq!(order, ["s", "web", "p", "of-web", "q"]);
        let uids = BTreeMap::from([(key("deployments/shop/web"), "new".to_owned())]);
        let linked = put_back.linked(&steps[3], &uids);
        let owners = linked["metadata"]["ownerReferences"].as_array().unwrap();
        assert_eq!((owners.len(), &owners[0]["uid"]), (1, &json!("new")));
        // The server rejected the owner. With the old UID, the object would be garbage-collected.
        let orphan = put_back.linked(&steps[3], &BTreeMap::new());
        assert_eq!(orphan["metadata"].get("ownerReferences"), None);
        assert_eq!(put_back.needed().into_iter().collect::<Vec<_>>(), [key("namespaces/shop")]);
    }
}
