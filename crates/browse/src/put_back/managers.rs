//! Finds the managers of an object's field from its `managedFields`.

use super::{FIELD_MANAGER, managed_fields};
use crate::changes::join_path;
use rekindle_k8s::Object;
use serde_json::Value;
use std::collections::BTreeSet;

/// Returns the managers, other than Rekindle, of the field at `path` or of any field below it.
/// `path` has the format of a [`FieldChange`](crate::FieldChange).
#[must_use]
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
