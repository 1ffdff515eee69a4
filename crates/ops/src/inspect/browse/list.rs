//! Streams several objects as a `ListWriter`, in kubectl's format.

use rekindle_k8s::{Object, to_yaml};
use serde_json::Value;

/// A `ListWriter` being written. The output is valid only after `end`.
pub(super) struct ListWriter {
    is_json: bool,
    is_started: bool,
}

impl ListWriter {
    pub(super) fn new(is_json: bool) -> Self {
        Self { is_json, is_started: false }
    }

    /// Formats the next item, preceded by the header or a separator.
    pub(super) fn format_item(&mut self, object: Object) -> String {
        let is_first = !std::mem::replace(&mut self.is_started, true);
        if !self.is_json {
            let head = if is_first { "apiVersion: v1\nitems:\n" } else { "" };
            return head.to_owned() + &to_yaml(&Value::Array(vec![object.value]));
        }
        let head = "{\n    \"apiVersion\": \"v1\",\n    \"items\": [\n";
        let mut text = if is_first { head } else { ",\n" }.to_owned();
        for (number, line) in object.to_json().lines().enumerate() {
            text += if number == 0 { "        " } else { "\n        " };
            text += line;
        }
        text
    }

    pub(super) fn end(self) -> &'static str {
        if self.is_json {
            "\n    ],\n    \"kind\": \"List\",\n    \"metadata\": {\n        \"resourceVersion\": \"\"\n    }\n}\n"
        } else {
            "kind: List\nmetadata:\n  resourceVersion: \"\"\n"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn streamed_list_equals_complete_list() {
        let object = |value: Value| Object {
            api_version: "v1".to_owned(),
            kind: "ConfigMap".to_owned(),
            value,
            is_whole: true,
        };
        let long = "a text that is longer than the eighty columns after which kubectl breaks a line in two";
        let items = [
            json!({"apiVersion": "v1", "data": {"a": long, "b": "two\nlines", "c": "<&>"}, "kind": "ConfigMap"}),
            json!({"apiVersion": "v1", "empty": {}, "kind": "ConfigMap", "list": [[1], {"a": null}]}),
        ];
        let whole = object(json!({
            "apiVersion": "v1", "items": items, "kind": "List", "metadata": {"resourceVersion": ""},
        }));
        for (is_json, want) in [(true, whole.to_json()), (false, to_yaml(&whole.value))] {
            let mut list = ListWriter::new(is_json);
            let pieces: String =
                items.iter().map(|it| list.format_item(object(it.clone()))).collect();
            assert_eq!(pieces + list.end(), want);
        }
    }
}
