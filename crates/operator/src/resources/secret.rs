//! References to Secrets.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// Reference to a Secret.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NamedSecret {
    /// Name of the Secret.
    #[schemars(length(min = 1, max = 253), regex(pattern = r"^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$"))]
    pub name: String,
    /// Namespace of the Secret. The default is the operator's. In any other, the operator's service
    /// account needs the right to get this Secret.
    #[schemars(length(min = 1, max = 63), regex(pattern = r"^[a-z0-9]([a-z0-9-]*[a-z0-9])?$"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The Secret's own name for each key, if it differs: `{password: etcd-root-password}`.
    #[schemars(extend("maxProperties" = 8))]
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub keys: BTreeMap<String, String>,
}

impl NamedSecret {
    /// Returns `NAME`, or `NAMESPACE/NAME` if the namespace is set.
    pub fn id(&self) -> String {
        let name = &self.name;
        self.namespace.as_ref().map_or_else(|| name.clone(), |space| format!("{space}/{name}"))
    }

    /// Returns the Secret's name for the key that the manual calls `standard`.
    pub fn key<'a>(&'a self, standard: &'a str) -> &'a str {
        self.keys.get(standard).map_or(standard, String::as_str)
    }

    /// Returns all references in the JSON of a spec.
    pub fn all_in(value: &Value) -> Vec<Self> {
        let of_field = |(key, value): (&String, &Value)| {
            if key.ends_with("ecretRef") {
                Self::deserialize(value).into_iter().collect()
            } else {
                Self::all_in(value)
            }
        };
        match value {
            Value::Object(fields) => fields.iter().flat_map(of_field).collect(),
            Value::Array(items) => items.iter().flat_map(Self::all_in).collect(),
            _ => Vec::new(),
        }
    }
}
