//! What a Node that has registered again takes from the deleted one.

use rekindle_k8s::Object;
use serde_json::Value;

/// Returns `live` with the labels and the taints of `deleted` added. A taint that `live` has keeps its value.
pub(super) fn with_labels_and_taints(live: &Object, deleted: &Object) -> Object {
    let taints = |node: &Object| {
        node.value.pointer("/spec/taints").and_then(Value::as_array).cloned().unwrap_or_default()
    };
    let id = |taint: &Value| ["key", "effect"].map(|name| taint.get(name).cloned());
    let mut all = taints(live);
    let present = Vec::from_iter(all.iter().map(id));
    all.extend(taints(deleted).into_iter().filter(|taint| !present.contains(&id(taint))));
    let labels = live.labels().chain(deleted.labels()).collect();

    let mut node = live.clone();
    for (parent, name, value) in
        [("metadata", "labels", labels), ("spec", "taints", Value::from(all))]
    {
        if let Some(Value::Object(fields)) = node.value.get_mut(parent)
            && value != Value::Array(Vec::new())
        {
            fields.insert(name.to_owned(), value);
        }
    }
    node
}
