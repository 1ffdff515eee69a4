//! Flattens JSON documents and JSON schemas into sets of lines, so that "nothing was removed" is a subset test.

use serde_json::Value;
use std::collections::BTreeSet;

/// Adds `PATH` and `PATH: TYPE` for every value in a document.
pub fn add_shape(value: &Value, path: &str, lines: &mut BTreeSet<String>) {
    lines.insert(path.to_owned());
    let kind = match value {
        Value::Null => return,
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(items) => {
            items.iter().for_each(|item| add_shape(item, &format!("{path}[]"), lines));
            "array"
        }
        Value::Object(fields) => {
            fields.iter().for_each(|(name, it)| add_shape(it, &format!("{path}.{name}"), lines));
            "object"
        }
    };
    lines.insert(format!("{path}: {kind}"));
}

/// The elements of an array, or a single value by itself.
pub fn elements(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(items) => items,
        single => std::slice::from_ref(single),
    }
}

/// The fields of an object.
pub fn fields(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// Adds the fields, types and enumerated values that a schema allows. References are resolved in `root`, so the names of
/// definitions do not matter.
pub fn add_schema(root: &Value, schema: &Value, path: &str, lines: &mut BTreeSet<String>) {
    // Recursive schemas have no end.
    if path.matches(['.', '[']).count() > 12 {
        return;
    }
    if let Some(reference) = schema["$ref"].as_str() {
        add_schema(root, root.pointer(&reference[1..]).unwrap(), path, lines);
    }
    for variant in ["anyOf", "oneOf", "allOf"].iter().flat_map(|name| elements(&schema[name])) {
        add_schema(root, variant, path, lines);
    }
    lines.insert(path.to_owned());
    let types = elements(&schema["type"]).iter().filter(|kind| *kind != "null");
    lines.extend(types.map(|kind| format!("{path}: {kind}")));
    let values = elements(&schema["enum"]).iter().chain(elements(&schema["const"]));
    lines.extend(values.map(|value| format!("{path} = {value}")));
    for (name, field) in fields(&schema["properties"]) {
        add_schema(root, field, &format!("{path}.{name}"), lines);
    }
    for (name, suffix) in [("items", "[]"), ("additionalProperties", ".*")] {
        if schema[name].is_object() {
            add_schema(root, &schema[name], &format!("{path}{suffix}"), lines);
        }
    }
}
