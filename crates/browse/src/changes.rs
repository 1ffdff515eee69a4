//! Field-by-field differences between two values.

use crate::value::Secrets;
use rekindle_k8s::Object;
use serde_json::Value;
use std::collections::BTreeMap;

/// A field that differs between two values.
#[derive(Clone, Debug, PartialEq)]
pub struct FieldChange {
    /// Path of the field, such as `spec.template.containers[app].image`.
    pub path: String,
    /// The old value, or `None` if the field did not exist.
    pub before: Option<Value>,
    /// The new value, or `None` if the field was removed.
    pub after: Option<Value>,
}

/// Returns the fields that differ, in order. List items are matched by name if all have one, as
/// Kubernetes containers do, and otherwise by index. Reordered named items are reported as a change
/// of the list, from one order of names to the other.
pub(crate) fn field_changes(before: &Value, after: &Value) -> Vec<FieldChange> {
    let mut found = Vec::new();
    compare("", Some(before), Some(after), &mut found);
    found
}

/// Fields that Kubernetes updates on every write, and that are therefore ignored.
const IGNORED_FIELDS: [&str; 2] = ["metadata.managedFields", "metadata.resourceVersion"];

/// Returns the fields that differ between two versions of an object, except those that change on
/// every write. If secrets are hidden, a changed secret field is reported without its values.
pub(crate) fn object_changes(
    before: &Object,
    after: &Object,
    secrets: Secrets,
) -> Vec<FieldChange> {
    let mut all = field_changes(&before.value, &after.value);
    all.retain(|it| !IGNORED_FIELDS.iter().any(|always| it.path.starts_with(always)));
    if secrets == Secrets::Shown {
        return all;
    }
    let masked = field_changes(&before.clone().masked().value, &after.clone().masked().value);
    let masked: BTreeMap<_, _> = masked.into_iter().map(|it| (it.path.clone(), it)).collect();
    let hidden = |value: Option<Value>| value.map(|_| Value::String("(hidden)".to_owned()));
    let shown = |it: FieldChange| match masked.get(&it.path) {
        Some(masked) => masked.clone(),
        None => FieldChange { path: it.path, before: hidden(it.before), after: hidden(it.after) },
    };
    all.into_iter().map(shown).collect()
}

/// Appends the differences to `found`. The parser bounds the recursion: serde_json allows 128
/// levels.
fn compare(
    path: &str,
    before: Option<&Value>,
    after: Option<&Value>,
    found: &mut Vec<FieldChange>,
) {
    if before == after {
        return;
    }
    match (before, after) {
        (Some(Value::Object(one)), Some(Value::Object(other))) => {
            for name in one.keys().chain(other.keys().filter(|name| !one.contains_key(*name))) {
                compare(&join_path(path, name), one.get(name), other.get(name), found);
            }
        }
        (Some(Value::Array(one)), Some(Value::Array(other))) => {
            match (index_by_name(one), index_by_name(other)) {
                (Some(ones), Some(others)) => {
                    let is_new = |name: &&str| !ones.contains_key(name);
                    let new = other.iter().filter_map(name_of).filter(is_new);
                    for name in one.iter().filter_map(name_of).chain(new) {
                        let (one, other) = (ones.get(name).copied(), others.get(name).copied());
                        compare(&format!("{path}[{name}]"), one, other, found);
                    }
                    // Order matters: containers start in order, and variables refer to earlier ones.
                    let (before, after) = (shared_names(one, &others), shared_names(other, &ones));
                    if before != after {
                        let (before, after) = (Some(before.into()), Some(after.into()));
                        found.push(FieldChange { path: path.to_owned(), before, after });
                    }
                }
                _ => {
                    for at in 0..one.len().max(other.len()) {
                        compare(&format!("{path}[{at}]"), one.get(at), other.get(at), found);
                    }
                }
            }
        }
        _ => found.push(FieldChange {
            path: path.to_owned(),
            before: before.cloned(),
            after: after.cloned(),
        }),
    }
}

fn name_of(item: &Value) -> Option<&str> {
    item.get("name")?.as_str()
}

/// Indexes a list by name, if every item has a unique name.
fn index_by_name(list: &[Value]) -> Option<BTreeMap<&str, &Value>> {
    let all: Option<BTreeMap<_, _>> = list.iter().map(|it| Some((name_of(it)?, it))).collect();
    all.filter(|all| all.len() == list.len())
}

/// Returns the names in `list` that are also in `other`, in the order of `list`.
fn shared_names<'a>(list: &'a [Value], other: &BTreeMap<&str, &Value>) -> Vec<&'a str> {
    list.iter().filter_map(name_of).filter(|name| other.contains_key(name)).collect()
}

pub(crate) fn join_path(path: &str, name: &str) -> String {
    let is_plain =
        !name.is_empty() && name.chars().all(|it| it.is_alphanumeric() || "-_".contains(it));
    match (path, is_plain) {
        ("", true) => name.to_owned(),
        (_, true) => format!("{path}.{name}"),
        (_, false) => format!("{path}[{name:?}]"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn check(before: &Value, after: &Value, want: &[&str]) {
        let text = |value: &Option<Value>| value.as_ref().map_or("-".to_owned(), Value::to_string);
        let shown =
            |it: &FieldChange| format!("{} {} {}", it.path, text(&it.before), text(&it.after));
        assert_eq!(field_changes(before, after).iter().map(shown).collect::<Vec<_>>(), want);
    }

    #[test]
    fn reports_changed_fields() {
        let a =
            json!({"spec": {"c": [{"image": "a:1", "name": "app"}], "gone": true, "replicas": 3}});
        let b = json!({"spec": {"c": [{"name": "new"}, {"image": "a:2", "name": "app"}], "replicas": 5},
            "x/y": null});
        let want = [
            "spec.c[app].image \"a:1\" \"a:2\"",
            "spec.c[new] - {\"name\":\"new\"}",
            "spec.gone true -",
            "spec.replicas 3 5",
            "[\"x/y\"] - null",
        ];
        check(&a, &b, &want);
        check(&a, &a, &[]);
        check(&json!([1, 2]), &json!([1, 3, 4]), &["[1] 2 3", "[2] - 4"]);
        let (one, other) = (json!({"name": "a"}), json!({"name": "b"}));
        let swapped = [json!({"init": [one, other]}), json!({"init": [other, one]})];
        check(&swapped[0], &swapped[1], &["init [\"a\",\"b\"] [\"b\",\"a\"]"]);
        check(&json!(1), &json!("1"), &[" 1 \"1\""]);
    }

    #[test]
    fn hides_changed_secret_values() {
        let secret = |password: &str, more: &str| Object {
            api_version: "v1".to_owned(),
            kind: "Secret".to_owned(),
            value: json!({"data": {"password": password}, "metadata": {"resourceVersion": password,
                "annotations": {"kubectl.kubernetes.io/last-applied-configuration": password, "more": more}}}),
            is_whole: true,
        };
        let found = object_changes(&secret("b25l", "1"), &secret("dHdv", "2"), Secrets::Hidden);
        let text = format!("{found:?}");
        assert!(!text.contains("b25l") && !text.contains("dHdv"), "{text}");
        let paths: Vec<_> = found.iter().map(|it| it.path.as_str()).collect();
        let applied = "metadata.annotations[\"kubectl.kubernetes.io/last-applied-configuration\"]";
        assert_eq!(paths, ["data.password", applied, "metadata.annotations.more"]);
        let without = Object { value: json!({"metadata": {}}), ..secret("", "") };
        let text = format!("{:?}", object_changes(&without, &secret("b25l", "1"), Secrets::Hidden));
        assert!(!text.contains("b25l"), "{text}");
    }
}
