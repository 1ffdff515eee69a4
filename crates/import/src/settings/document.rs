//! Reads a YAML document and records which of its values were used, so that the rest is reported.

use super::{Note, list_note};
use serde_json::Value;
use std::cell::RefCell;
use std::collections::BTreeSet;

/// A document whose values are addressed by JSON pointers.
pub(super) struct Document {
    root: Value,
    /// Pointers of the values and subtrees that need no report.
    used: RefCell<BTreeSet<String>>,
}

impl Document {
    pub fn new(root: Value) -> Self {
        let no_settings = ["/apiVersion", "/kind", "/metadata", "/status"];
        Self { root, used: RefCell::new(no_settings.map(str::to_owned).into()) }
    }

    /// Returns a value, or null, without counting it as converted.
    pub fn peek(&self, pointer: &str) -> &Value {
        self.root.pointer(pointer).unwrap_or(&Value::Null)
    }

    /// Counts a value, with everything in it, as converted.
    pub fn mark(&self, pointer: &str) {
        self.used.borrow_mut().insert(pointer.to_owned());
    }

    /// Returns a scalar as text if `parse` accepts it. Only then does it count as converted.
    pub fn parsed<T>(&self, pointer: &str, parse: impl FnOnce(&str) -> Option<T>) -> Option<T> {
        let parsed = match self.peek(pointer) {
            Value::String(text) => parse(text),
            value @ (Value::Number(_) | Value::Bool(_)) => parse(&value.to_string()),
            _ => None,
        };
        parsed.inspect(|_| self.mark(pointer))
    }

    /// Returns a scalar that is not empty.
    pub fn text(&self, pointer: &str) -> Option<String> {
        self.parsed(pointer, |text| Some(text.to_owned())).filter(|text| !text.is_empty())
    }

    /// Returns a number, which may be quoted.
    pub fn number(&self, pointer: &str) -> Option<u64> {
        self.parsed(pointer, |text| text.parse().ok())
    }

    /// Whether a boolean, which may be quoted, is true.
    pub fn is_true(&self, pointer: &str) -> bool {
        self.parsed(pointer, |text| text.to_lowercase().parse().ok()).unwrap_or(false)
    }

    /// Returns the pointers of a list's elements.
    pub fn elements(&self, pointer: &str) -> Vec<String> {
        let length = self.peek(pointer).as_array().map_or(0, Vec::len);
        (0..length).map(|index| format!("{pointer}/{index}")).collect()
    }

    /// Returns a note with the path, and never the value, of each setting that was not converted.
    pub fn unconverted(&self) -> Option<Note> {
        let mut paths = Vec::new();
        self.collect_unused(&self.root, "", "", &mut paths);
        list_note("Settings that were not converted", paths)
    }

    fn collect_unused(&self, value: &Value, pointer: &str, path: &str, paths: &mut Vec<String>) {
        if self.used.borrow().contains(pointer) {
            return;
        }
        match value {
            Value::Null => {}
            Value::Object(fields) if !fields.is_empty() => {
                for (key, value) in fields {
                    let pointer =
                        format!("{pointer}/{}", key.replace('~', "~0").replace('/', "~1"));
                    let path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
                    self.collect_unused(value, &pointer, &path, paths);
                }
            }
            Value::Array(items) => {
                for (index, item) in items.iter().enumerate() {
                    let path =
                        if item.is_object() { format!("{path}[{index}]") } else { path.to_owned() };
                    self.collect_unused(item, &format!("{pointer}/{index}"), &path, paths);
                }
            }
            _ => paths.push(path.to_owned()),
        }
    }
}
