//! A decoded object, with accessors for its metadata and with its output formats.

use serde_json::{Map, Value};

use crate::yaml::to_yaml;

/// A Kubernetes object.
#[derive(Clone, Debug, PartialEq)]
pub struct Object {
    /// The API version, such as `apps/v1`.
    pub api_version: String,
    /// The kind, such as `Deployment`.
    pub kind: String,
    /// The object as the API returns it, with its fields sorted by name.
    pub value: Value,
    /// Whether `value` has everything that was stored. It is `false` if the type or one of its
    /// fields is unknown. The metadata is decoded even then.
    pub is_whole: bool,
}

/// An owner reference of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    /// The owner's API version, such as `apps/v1`.
    pub api_version: String,
    /// The owner's kind, such as `ReplicaSet`.
    pub kind: String,
    /// The owner's name. The owner is in the object's namespace, or is cluster-scoped.
    pub name: String,
    /// The owner's UID. A recreated object with the same name has a different UID.
    pub uid: String,
    /// Whether this owner manages the object.
    pub is_controller: bool,
}

/// The annotation in which kubectl stores the last applied manifest, including a Secret's data.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

impl Object {
    /// A string field of the metadata.
    fn metadata(&self, name: &str) -> Option<&str> {
        self.value.get("metadata")?.get(name)?.as_str()
    }

    /// The object's name, or an empty string if it has none.
    pub fn name(&self) -> &str {
        self.metadata("name").unwrap_or_default()
    }

    /// The object's namespace; `None` for a cluster-scoped object.
    pub fn namespace(&self) -> Option<&str> {
        self.metadata("namespace").filter(|namespace| !namespace.is_empty())
    }

    /// The object's UID.
    pub fn uid(&self) -> Option<&str> {
        self.metadata("uid")
    }

    /// Whether the object is marked for deletion.
    pub fn is_terminating(&self) -> bool {
        self.metadata("deletionTimestamp").is_some()
    }

    /// The status of the Helm release that the object holds, such as `deployed`.
    pub fn helm_status(&self) -> Option<&str> {
        self.label("status").filter(|_| self.label("owner") == Some("helm"))
    }

    /// A label's value.
    pub fn label(&self, name: &str) -> Option<&str> {
        self.value.get("metadata")?.get("labels")?.get(name)?.as_str()
    }

    /// The object's labels and their values, sorted by name.
    pub fn labels(&self) -> impl Iterator<Item = (&str, &str)> {
        let labels = self.value.get("metadata").and_then(|metadata| metadata.get("labels"));
        let labels = labels.and_then(Value::as_object).into_iter().flatten();
        labels.filter_map(|(name, value)| Some((name.as_str(), value.as_str()?)))
    }

    /// The object's owner references.
    pub fn owners(&self) -> Vec<Owner> {
        let owners = self.value.get("metadata").and_then(|m| m.get("ownerReferences"));
        let owners = owners.and_then(Value::as_array).into_iter().flatten();
        let text = |owner: &Value, field| {
            owner.get(field).and_then(Value::as_str).unwrap_or_default().to_owned()
        };
        let read = |owner: &Value| Owner {
            api_version: text(owner, "apiVersion"),
            kind: text(owner, "kind"),
            name: text(owner, "name"),
            uid: text(owner, "uid"),
            is_controller: owner.get("controller") == Some(&Value::Bool(true)),
        };
        owners.map(read).collect()
    }

    /// Hides the data of a Secret, replacing each value with its size. Other objects are unchanged.
    #[must_use]
    pub fn masked(mut self) -> Self {
        if self.kind == "Secret" && self.api_version == "v1" {
            let hide = |value: &mut Value| {
                let len = value.as_str().map_or(0, base64_len);
                *value = Value::String(format!("({len} bytes, hidden)"));
            };
            for field in ["data", "stringData"] {
                let data = self.value.get_mut(field).and_then(Value::as_object_mut);
                data.into_iter().flat_map(Map::values_mut).for_each(hide);
            }
            let annotations = self.value.get_mut("metadata").and_then(|m| m.get_mut("annotations"));
            if let Some(applied) = annotations.and_then(|all| all.get_mut(LAST_APPLIED)) {
                *applied = Value::String("(hidden)".to_owned());
            }
        }
        self
    }

    /// The object as `kubectl get -o json` prints it.
    pub fn to_json(&self) -> String {
        let mut out = String::new();
        for line in format!("{:#}", self.value).lines() {
            // JSON strings contain no raw line breaks, so leading spaces are always indentation.
            // Double it, because kubectl indents by four spaces.
            let indent = line.len() - line.trim_start_matches(' ').len();
            out.extend(std::iter::repeat_n(' ', indent));
            out += line;
            out.push('\n');
        }
        // Escape these characters as Go does. In JSON they can occur only inside strings.
        for c in ['<', '>', '&', '\u{2028}', '\u{2029}'] {
            if out.contains(c) {
                out = out.replace(c, &format!("\\u{:04x}", u32::from(c)));
            }
        }
        out
    }

    /// The object as `kubectl get -o yaml` prints it.
    pub fn to_yaml(&self) -> String {
        to_yaml(&self.value)
    }
}

/// The decoded length of a base64 text, in bytes.
fn base64_len(text: &str) -> usize {
    text.trim_end_matches('=').len() * 3 / 4
}
