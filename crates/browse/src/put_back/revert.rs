//! Reverts what changed in a period, and keeps later edits. A field returns only if it still has the
//! value that it had at the end of the period.

use super::managers::{FieldOwners, writers};
use super::{Controllers, comparable, remove_nulls};
use crate::changes::join_path;
use rekindle_k8s::{Object, ObjectKey};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};

/// The fields that identify the items of Kubernetes's lists, in order of preference.
const ITEM_KEYS: [&str; 5] = ["name", "mountPath", "containerPort", "port", "uid"];
/// A Node's list of taints has one manager, who is the last writer of any of them.
const TAINTS: &str = "spec.taints";
/// The prefixes of the taints with which controllers report the state of a Node.
const STATE_TAINTS: [&str; 5] = [
    "node.kubernetes.io/",
    "node.cloudprovider.kubernetes.io/",
    "ToBeDeletedByClusterAutoscaler",
    "DeletionCandidateOfClusterAutoscaler",
    "karpenter.sh/",
];

/// The end of a period whose changes are reverted.
#[derive(Clone, Debug, Default)]
pub struct Revert {
    /// Each changed object at the end of the period. `None` if it was deleted.
    pub changed: BTreeMap<ObjectKey, Option<Object>>,
    /// Revert only the fields of this manager. By default, those of controllers stay.
    pub manager: Option<String>,
}

/// A changed field that is not reverted, because it belongs to a controller or to another manager.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeptField {
    /// The path of the field.
    pub path: String,
    /// Its managers after the period, or before it if the field was removed.
    pub managers: BTreeSet<String>,
}

/// An object after the revert.
pub(super) struct Reverted {
    pub object: Object,
    /// The paths of the fields that stay, because they were changed again or their manager is unknown.
    pub conflicts: Vec<String>,
    pub kept: Vec<KeptField>,
}

impl Revert {
    /// Whether the change from `before` to `after` has a field of the selected manager. `None` if only the
    /// status has changed.
    pub fn concerns(&self, before: &Object, after: &Object) -> Option<bool> {
        let Reverted { object, conflicts, kept } =
            self.apply([before, after, after], &Controllers::default());
        let has_field = object != client_fields(after);
        (has_field || !conflicts.is_empty() || !kept.is_empty()).then_some(has_field)
    }

    /// Reverts the change from `before` to `after` in `live`.
    pub(super) fn apply(
        &self,
        [before, after, live]: [&Object; 3],
        controllers: &Controllers,
    ) -> Reverted {
        let controllers = controllers.with_those_of(after);
        let mut merge = Merge {
            manager: self.manager.as_deref(),
            writers: writers(before, after, &controllers),
            controllers,
            conflicts: Vec::new(),
            kept: Vec::new(),
        };
        let owners = [before, after].map(FieldOwners::of);
        let [before, after, live] = [before, after, live].map(client_fields);
        let values = [&before, &after, &live].map(|object| Some(&object.value));
        let value = merge.field(&Field { path: String::new(), values, owners, is_item: false });
        Reverted {
            object: Object { value: value.unwrap_or_default(), ..live },
            conflicts: merge.conflicts,
            kept: merge.kept,
        }
    }
}

/// The object without its status and the fields that the API server sets.
fn client_fields(object: &Object) -> Object {
    let mut object = comparable(object);
    object.value.as_object_mut().map(|fields| fields.remove("status"));
    object
}

/// One field before the period, after it, and now.
struct Field<'a> {
    path: String,
    values: [Option<&'a Value>; 3],
    /// Its managers before and after the period.
    owners: [FieldOwners<'a>; 2],
    is_item: bool,
}

impl Field<'_> {
    /// The managers after the period, or before it if the field was removed.
    fn last_owners(&self) -> &FieldOwners<'_> {
        let [earlier, later] = &self.owners;
        if self.values[1].is_some() { later } else { earlier }
    }
}

struct Merge<'a> {
    controllers: Controllers,
    manager: Option<&'a str>,
    /// The managers that are known to have written the object in the period.
    writers: BTreeSet<&'a str>,
    conflicts: Vec<String>,
    kept: Vec<KeptField>,
}

impl Merge<'_> {
    /// Returns the value that the field will have.
    fn field(&mut self, field: &Field<'_>) -> Option<Value> {
        let [before, after, live] = field.values;
        if is_same(before, after) || is_same(before, live) {
            return live.cloned();
        }
        let merged = match live {
            Some(Value::Object(live)) if is_divisible(field) => Some(self.map(field, live)),
            Some(Value::Array(_)) | None if field.path == TAINTS => {
                self.list(field, &["key", "effect"])
            }
            Some(Value::Array(_)) => ITEM_KEYS.iter().find_map(|key| self.list(field, &[key])),
            _ => None,
        };
        if let Some(merged) = merged {
            let is_empty = merged == Value::from(Map::new()) || merged == Value::Array(Vec::new());
            return Some(merged).filter(|_| before.and(live).is_some() || !is_empty);
        }
        if self.returns(field, is_same(after, live)) { before } else { live }.cloned()
    }

    /// Whether a changed field gets its earlier value. Otherwise it is listed.
    fn returns(&mut self, field: &Field<'_>, has_bad_value: bool) -> bool {
        let path = field.path.clone();
        match self.is_meant(field) {
            Some(true) if has_bad_value => return true,
            Some(false) => {
                self.kept.push(KeptField { path, managers: field.last_owners().names() });
            }
            _ => self.conflicts.push(path),
        }
        false
    }

    fn is_by_controller(&self, field: &Field<'_>) -> bool {
        if let Some(taint) = field.path.strip_prefix(TAINTS).and_then(|rest| rest.strip_prefix('['))
        {
            return STATE_TAINTS.iter().any(|prefix| taint.starts_with(prefix));
        }
        // Kubernetes does not record who removes a field. The kubelet sets its labels only once.
        let is_removed_label =
            field.values[1].is_none() && field.path.starts_with("metadata.labels");
        !is_removed_label && field.last_owners().are_among(&self.controllers)
    }

    /// Whether the change of a field is to be reverted. `None` if its manager is unknown.
    fn is_meant(&self, field: &Field<'_>) -> Option<bool> {
        let Some(manager) = self.manager else { return Some(!self.is_by_controller(field)) };
        let Field { values: [_, after, _], owners: [earlier, later], .. } = field;
        if after.is_some() && !later.is_empty() {
            return Some(later.contains(manager));
        }
        // Kubernetes records no manager for a removal, a scale to zero, or data that came from `stringData`.
        let (has_written, had_it) = (self.writers.contains(manager), earlier.contains(manager));
        let have_others_written = self.writers.iter().any(|writer| *writer != manager);
        match (has_written, have_others_written) {
            (true, false) => Some(true),
            (false, true) => Some(false),
            _ => had_it.then_some(true),
        }
    }

    fn map(&mut self, field: &Field<'_>, live: &Map<String, Value>) -> Value {
        let mut merged = live.clone();
        let earlier = field.values.iter().take(2).flatten().filter_map(|value| value.as_object());
        for name in earlier.flat_map(Map::keys).collect::<BTreeSet<_>>() {
            let child = Field {
                path: join_path(&field.path, name),
                values: field.values.map(|value| value?.get(name)),
                owners: field.owners.each_ref().map(|owners| owners.of_field(name)),
                is_item: false,
            };
            match self.field(&child) {
                Some(value) => merged.insert(name.clone(), value),
                None => merged.remove(name),
            };
        }
        merged.into()
    }

    /// Merges a list item by item. `None` unless the fields `keys` identify each item in all versions.
    fn list(&mut self, field: &Field<'_>, keys: &[&str]) -> Option<Value> {
        let id = |item: &Value| {
            let text = |id: &Value| id.as_str().map_or_else(|| id.to_string(), str::to_owned);
            let parts: Option<Vec<_>> = keys.iter().map(|key| item.get(key).map(text)).collect();
            parts.map(|parts| parts.join(":"))
        };
        for list in field.values.iter().flatten() {
            let list = list.as_array()?;
            if list.iter().filter_map(id).collect::<BTreeSet<_>>().len() != list.len() {
                return None;
            }
        }
        let [before, after, live] = field.values.map(items);
        let position = |list: &[Value], item: &Value| {
            list.iter().position(|it| keys.iter().all(|key| it.get(key) == item.get(key)))
        };
        let mut merged = live.to_vec();
        let added = after.iter().filter(|item| position(before, item).is_none());
        for (index, item) in before.iter().chain(added).enumerate() {
            let values = field.values.map(|list| items(list).get(position(items(list), item)?));
            let [earlier, later] = &field.owners;
            let child = Field {
                path: format!("{}[{}]", field.path, id(item)?),
                owners: [earlier.of_item(item), later.of_item(values[1].unwrap_or(item))],
                values,
                is_item: true,
            };
            let present = position(&merged, item);
            present.map(|at| merged.remove(at));
            if let Some(value) = self.field(&child) {
                // A removed item returns behind its old predecessor.
                let mut earlier = before.iter().take(index).rev();
                let place =
                    present.or_else(|| earlier.find_map(|it| Some(position(&merged, it)? + 1)));
                merged.insert(place.unwrap_or_default(), value);
            }
        }
        // The order matters for containers and variables.
        let is_in_order =
            |list: &[Value]| list.iter().filter_map(|it| position(before, it)).is_sorted();
        let has_bad_order = live.iter().map(id).eq(after.iter().map(id));
        let has_old_items = merged.iter().all(|item| position(before, item).is_some());
        if !is_in_order(after)
            && !is_in_order(&merged)
            && self.returns(field, has_bad_order && has_old_items)
        {
            merged.sort_by_key(|item| position(before, item));
        }
        Some(merged.into())
    }
}

fn items(list: Option<&Value>) -> &[Value] {
    list.and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// Whether the fields of a map are reverted one by one. A structure that was added or removed is a unit,
/// because a part of it would be invalid. A map of strings, such as labels, is not.
fn is_divisible(field: &Field<'_>) -> bool {
    let mut maps = field.values.iter().flatten().map(|value| value.as_object());
    let is_everywhere = field.values.iter().all(Option::is_some);
    maps.all(|map| {
        map.is_some_and(|map| {
            is_everywhere || (!field.is_item && map.values().all(Value::is_string))
        })
    })
}

/// Compares two values without their null fields, on which API server versions disagree.
fn is_same(one: Option<&Value>, other: Option<&Value>) -> bool {
    let normalised = |value: Option<&Value>| {
        let mut value = value.cloned().unwrap_or_default();
        remove_nulls(&mut value);
        value
    };
    one == other || normalised(one) == normalised(other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn object(spec: &Value, managers: &[(&str, Value)]) -> Object {
        let entry = |(name, fields): &(&str, Value)| json!({"manager": name, "fieldsV1": {"f:spec": fields}});
        let metadata = json!({"managedFields": managers.iter().map(entry).collect::<Value>()});
        let value = json!({"metadata": metadata, "spec": spec, "status": {"seen": spec}});
        Object { api_version: "v1".into(), kind: "Thing".into(), value, is_whole: true }
    }

    #[track_caller]
    fn check([before, after, live, want]: [Value; 4], conflicts: &[&str]) {
        let [before, after, live] = [before, after, live].map(|spec| object(&spec, &[]));
        let reverted = Revert::default().apply([&before, &after, &live], &Controllers::default());
        assert_eq!(reverted.object.value["spec"], want);
        assert_eq!(reverted.conflicts, conflicts);
    }

    #[test]
    fn a_field_returns_only_if_it_still_has_the_bad_value() {
        let before = json!({"a": 1, "b": 1, "gone": 1, "own": 1});
        let after = json!({"a": 2, "b": 2, "new": 2, "own": 1, "labels": {"bad": "x"}});
        let live =
            json!({"a": 2, "b": 3, "new": 2, "own": 3, "labels": {"bad": "x", "later": "y"}});
        let want = json!({"a": 1, "b": 3, "gone": 1, "own": 3, "labels": {"later": "y"}});
        check([before, after, live, want], &["spec.b"]);
    }

    #[test]
    fn list_items_are_matched_by_their_keys() {
        let item =
            |name: &str, image: u8, cpu: u8| json!({"name": name, "image": image, "cpu": cpu});
        let before = json!([item("init", 1, 1), item("app", 1, 1)]);
        let after = json!([item("app", 2, 1), item("bad", 1, 1), item("tuned", 1, 1)]);
        let live =
            json!([item("app", 2, 5), item("bad", 1, 1), item("tuned", 1, 5), item("later", 1, 1)]);
        let want = json!([
            item("init", 1, 1),
            item("app", 1, 5),
            item("tuned", 1, 5),
            item("later", 1, 1)
        ]);
        check([before.clone(), after, live, want], &["spec[tuned]"]);
        let swapped = json!([item("app", 1, 1), item("init", 1, 1)]);
        check([before.clone(), swapped.clone(), swapped, before], &[]);
        check([json!(["a"]), json!(["b"]), json!(["b", "c"]), json!(["b", "c"])], &["spec"]);
    }

    #[test]
    fn an_order_that_cannot_return_is_a_conflict() {
        let list = |names: &str| names.chars().map(|name| json!({"name": name})).collect();
        check(["ab", "ba", "bac", "bac"].map(list), &["spec"]);
        check(["abc", "xac", "xac", "abc"].map(list), &[]);
    }

    #[test]
    fn a_node_loses_the_changes_of_users_and_lists_those_of_controllers() {
        let taint = |key: &str| json!({"key": key, "effect": "NoSchedule"});
        let node = |labels: Value, spec: Value| {
            let fields = json!({"f:metadata": {"f:labels": {"f:rack": {}}}, "f:spec": {"f:taints": {}, "f:podCIDR": {}}});
            let managed = json!([{"manager": "k3s", "fieldsV1": fields}, {"manager": "k3s", "subresource": "status"}]);
            let value =
                json!({"metadata": {"labels": labels, "managedFields": managed}, "spec": spec});
            Object { api_version: "v1".into(), kind: "Node".into(), value, is_whole: true }
        };
        let state = taint("node.kubernetes.io/not-ready");
        let before = node(json!({"rack": "7"}), json!({"taints": [taint("gpu")]}));
        let after = node(json!({}), json!({"taints": [taint("bad"), state], "podCIDR": "x"}));
        let revert = |before, after| {
            Revert::default().apply([before, after, after], &Controllers::default())
        };
        let Reverted { object, kept, .. } = revert(&before, &after);
        assert_eq!(object.value["metadata"]["labels"]["rack"], "7");
        assert_eq!(object.value["spec"], json!({"taints": [taint("gpu"), state], "podCIDR": "x"}));
        let paths = Vec::from_iter(kept.iter().map(|field| &field.path));
        assert_eq!(paths, ["spec.podCIDR", "spec.taints[node.kubernetes.io/not-ready:NoSchedule]"]);
        let ready = node(json!({}), json!({}));
        assert_eq!(revert(&after, &ready).object.value["spec"], json!({"taints": [taint("bad")]}));
    }

    #[test]
    fn only_the_fields_of_the_manager_return() {
        let field = |name: &str| json!({format!("f:{name}"): {}});
        let before =
            object(&json!({"a": 1, "b": 1, "c": 1, "gone": 1}), &[("helm", field("gone"))]);
        let managers = [
            ("script", field("a")),
            ("kubectl", field("b")),
            ("kube-controller-manager", field("c")),
        ];
        let after = object(&json!({"a": 2, "b": 2, "c": 2}), &managers);
        let revert = |manager: Option<&str>, after: &Object| {
            let revert = Revert { manager: manager.map(str::to_owned), ..Revert::default() };
            let Reverted { object, conflicts, .. } =
                revert.apply([&before, after, after], &Controllers::default());
            (object.value["spec"].clone(), conflicts.concat())
        };
        assert_eq!(
            revert(None, &after),
            (json!({"a": 1, "b": 1, "c": 2, "gone": 1}), String::new())
        );
        assert_eq!(
            revert(Some("script"), &after),
            (json!({"a": 1, "b": 2, "c": 2}), "spec.gone".into())
        );
        let alone = object(&json!({"a": 2, "b": 1, "c": 1}), &managers[..1]);
        assert_eq!(revert(Some("script"), &alone), (before.value["spec"].clone(), String::new()));
        assert_eq!(revert(Some("other"), &alone), (alone.value["spec"].clone(), String::new()));
        let unowned = object(&json!({"a": 1, "b": 0, "c": 1, "gone": 1}), &managers[..1]);
        assert_eq!(revert(Some("script"), &unowned), (before.value["spec"].clone(), String::new()));
        assert_eq!(revert(Some("script"), &object(&unowned.value["spec"], &[])).1, "spec.b");
    }
}
