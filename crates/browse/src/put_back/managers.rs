//! Finds the managers of an object's field from its `managedFields`.

use super::{Controllers, FIELD_MANAGER, managed_fields};
use crate::changes::{join_path, object_changes};
use crate::value::Secrets;
use rekindle_k8s::Object;
use serde_json::{Map, Value};
use std::collections::BTreeSet;

/// Returns the managers, other than Rekindle, of the field at `path` or of any field below it.
/// `path` has the format of a [`FieldChange`](crate::FieldChange).
pub fn field_managers(object: &Object, path: &str) -> BTreeSet<String> {
    let mut all = managed_fields(object);
    all.retain(|entry| entry.get("fieldsV1").is_some_and(|fields| covers_path(fields, "", path)));
    let names = all.iter().filter_map(|entry| entry.get("manager")?.as_str());
    names.filter(|name| *name != FIELD_MANAGER).map(str::to_owned).collect()
}

/// Whether the field set `fields`, rooted at `root`, covers `path`. Fields are `f:NAME`, list items
/// are `k:{"name":"app"}`, and an entry without children is owned entirely (structured-merge-diff,
/// `fieldpath/serialize-pe.go`).
fn covers_path(fields: &Value, root: &str, path: &str) -> bool {
    let below = fields.as_object().filter(|below| !below.is_empty());
    let Some(below) = below.filter(|_| root.is_empty() || !is_within(root, path)) else {
        return is_within(root, path) || is_within(path, root);
    };
    is_within(path, root)
        && below.iter().any(|(step, below)| match step.split_once(':') {
            Some(("f", name)) => covers_path(below, &join_path(root, name), path),
            Some(("k", key)) => match serde_json::from_str::<Value>(key) {
                Ok(Value::Object(key)) if key.len() == 1 && key.contains_key("name") => {
                    let name = key.get("name").and_then(Value::as_str).unwrap_or_default();
                    covers_path(below, &format!("{root}[{name}]"), path)
                }
                // The item's key is not its name, so assume that it matches.
                _ => true,
            },
            _ => false,
        })
}

/// Whether `path` equals `other` or is below it.
fn is_within(path: &str, other: &str) -> bool {
    let rest = path.strip_prefix(other);
    other.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}

pub(super) fn entries(object: &Value) -> &[Value] {
    object.pointer("/metadata/managedFields").and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

pub(super) fn name_of(entry: &Value) -> &str {
    entry["manager"].as_str().unwrap_or_default()
}

fn is_same_manager(one: &Value, other: &Value) -> bool {
    ["manager", "operation", "subresource"].iter().all(|name| one[name] == other[name])
}

/// The managers, other than controllers, whose entries show a write between two versions of an object.
pub(super) fn writers<'a>(
    before: &Object,
    after: &'a Object,
    controllers: &Controllers,
) -> BTreeSet<&'a str> {
    let is_old = |entry: &Value| {
        let fields = &entry["fieldsV1"];
        let mut earlier = entries(&before.value).iter().filter(|it| is_same_manager(it, entry));
        earlier.any(|it| {
            it["time"] == entry["time"] && shared(fields, &it["fieldsV1"]).as_ref() == Some(fields)
        })
    };
    entries(&after.value)
        .iter()
        .filter(|it| !controllers.has(it) && !is_old(it))
        .map(name_of)
        .collect()
}

/// The managers of the write that turned `before` into `after`.
pub(crate) fn writers_between(before: &Object, after: &Object) -> BTreeSet<String> {
    let mut names = writers(before, after, &Controllers::default());
    // An entry has whole seconds, so a second write to the same fields can leave it unchanged.
    if entries(&before.value) == entries(&after.value) {
        let changes = object_changes(before, after, Secrets::Hidden);
        let owners: BTreeSet<_> =
            changes.iter().flat_map(|it| field_managers(after, &it.path)).collect();
        let newest = entries(&after.value).iter().filter(|it| owners.contains(name_of(it)));
        names.extend(newest.max_by_key(|it| it["time"].as_str()).map(name_of));
    }
    names.into_iter().map(str::to_owned).collect()
}

/// The managers of one field of an object.
pub(super) struct FieldOwners<'a> {
    /// The entries that name the field, each with its field set below that.
    exact: Vec<(&'a Value, &'a Value)>,
    /// The entries that own an enclosing field as a whole.
    enclosing: Vec<&'a Value>,
}

impl<'a> FieldOwners<'a> {
    pub(super) fn of(object: &'a Object) -> Self {
        let exact =
            entries(&object.value).iter().map(|entry| (entry, &entry["fieldsV1"])).collect();
        Self { exact, enclosing: Vec::new() }
    }

    pub(super) fn of_field(&self, name: &str) -> Self {
        self.below(|fields| fields.get(format!("f:{name}")))
    }

    pub(super) fn of_item(&self, item: &Value) -> Self {
        let is_its_key = |step: &str| {
            let key = step.strip_prefix("k:").map(serde_json::from_str::<Map<String, Value>>);
            key.and_then(Result::ok)
                .is_some_and(|key| key.iter().all(|(name, id)| item[name] == *id))
        };
        self.below(|fields| Some(fields.as_object()?.iter().find(|(step, _)| is_its_key(step))?.1))
    }

    fn below(&self, step: impl Fn(&'a Value) -> Option<&'a Value>) -> Self {
        let exact = self.exact.iter().filter_map(|(entry, fields)| Some((*entry, step(fields)?)));
        let whole =
            self.exact.iter().filter(|(_, fields)| fields.as_object().is_some_and(Map::is_empty));
        let enclosing = if self.exact.is_empty() {
            self.enclosing.clone()
        } else {
            whole.map(|it| it.0).collect()
        };
        Self { exact: exact.collect(), enclosing }
    }

    fn all(&self) -> impl Iterator<Item = &'a Value> {
        let enclosing = self.enclosing.iter().filter(|_| self.exact.is_empty());
        self.exact.iter().map(|(entry, _)| *entry).chain(enclosing.copied())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all().next().is_none()
    }

    pub(super) fn contains(&self, manager: &str) -> bool {
        self.all().any(|entry| name_of(entry) == manager)
    }

    /// Whether only controllers manage the field.
    pub(super) fn are_among(&self, controllers: &Controllers) -> bool {
        !self.is_empty() && self.all().all(|entry| controllers.has(entry))
    }

    pub(super) fn names(&self) -> BTreeSet<String> {
        self.all().map(|entry| name_of(entry).to_owned()).collect()
    }
}

/// The `managedFields` of `written`, in which Rekindle's fields belong to their `earlier` managers again.
/// `None` if Rekindle has no field.
pub(super) fn hand_back(written: &Object, earlier: &[Value]) -> Option<Vec<Value>> {
    let (ours, mut all): (Vec<_>, Vec<_>) =
        managed_fields(written).into_iter().partition(|entry| name_of(entry) == FIELD_MANAGER);
    let ours = ours.first()?.get("fieldsV1")?;
    for entry in earlier {
        let Some(fields) = shared(&entry["fieldsV1"], ours) else { continue };
        if let Some(present) = all.iter_mut().find(|it| is_same_manager(it, entry)) {
            present.get_mut("fieldsV1").into_iter().for_each(|own| add_fields(own, &fields));
        } else {
            let mut entry = entry.clone();
            entry.as_object_mut()?.insert("fieldsV1".to_owned(), fields);
            all.push(entry);
        }
    }
    Some(all)
}

/// The intersection of two field sets, unless it is empty.
fn shared(one: &Value, other: &Value) -> Option<Value> {
    let (one, other) = (one.as_object()?, other.as_object()?);
    let both = one
        .iter()
        .filter_map(|(step, below)| Some((step.clone(), shared(below, other.get(step)?)?)));
    let both: Map<_, _> = both.collect();
    (one.is_empty() || !both.is_empty()).then(|| both.into())
}

fn add_fields(fields: &mut Value, more: &Value) {
    let Some((fields, more)) = fields.as_object_mut().zip(more.as_object()) else { return };
    for (step, below) in more {
        add_fields(fields.entry(step).or_insert_with(|| Map::new().into()), below);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn finds_managers_of_a_field() {
        let container = json!({".": {}, "f:image": {}, "f:env": {".": {}, "k:{\"name\":\"A\"}": {"f:value": {}}}});
        let of_kubectl = json!({"f:spec": {"f:template": {"f:spec": {"f:containers": {"k:{\"name\":\"app\"}": container}}}}});
        let of_ci = json!({"f:metadata": {"f:labels": {"f:a.b/c": {}}}, "f:spec": {"f:ports": {"k:{\"port\":80}": {"f:port": {}}}}});
        let managed = json!([
            {"manager": "kubectl", "fieldsV1": of_kubectl},
            {"manager": "ci", "fieldsV1": of_ci},
            {"manager": FIELD_MANAGER, "fieldsV1": of_kubectl},
            {"manager": "nothing"},
        ]);
        let value = json!({"metadata": {"managedFields": managed}});
        let (api_version, kind) = ("v1".to_owned(), "Thing".to_owned());
        let object = Object { api_version, kind, value, is_whole: true };
        let check = |path: &str, want: &str| {
            assert_eq!(
                field_managers(&object, path).into_iter().collect::<Vec<_>>().join(" "),
                want,
                "{path}"
            );
        };
        check("spec.template.spec.containers[app].image", "kubectl");
        check("spec.template.spec.containers[app].env[A].value", "kubectl");
        check("spec.template.spec.containers[app].args", "");
        check("spec.template.spec.containers[other].image", "");
        check("spec", "ci kubectl");
        check("metadata.labels[\"a.b/c\"]", "ci");
        check("spec.ports[0].port", "ci");
        check("spec.portsOfCall", "");
    }
}
