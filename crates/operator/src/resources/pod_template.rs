//! The settings that a configuration may give to the pods of its agents and Jobs.

use crate::typed::from_json;
use k8s_openapi::api::core::v1::PodSpec;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// The variables that a template may set. Others could make a pod run a command.
const PROXY_VARIABLES: [&str; 4] = ["HTTPS_PROXY", "HTTP_PROXY", "ALL_PROXY", "NO_PROXY"];
/// The labels by which the operator finds its pods, apart from those under `rekindle.dev/`.
const RESERVED_LABELS: [&str; 3] =
    ["app.kubernetes.io/name", "app.kubernetes.io/instance", "app.kubernetes.io/managed-by"];

type Object = Map<String, Value>;

/// Settings for the pods of agents and Jobs. Each field has the same form as in a pod.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PodTemplate {
    /// Additional labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Additional annotations.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
    /// The service account, for workload identity and pull secrets. It must exist in the operator's
    /// namespace for agents, and in the StatefulSet's namespace for Jobs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_account_name: Option<String>,
    /// The priority class.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority_class_name: Option<String>,
    /// Requests and limits. They replace the defaults.
    #[schemars(schema_with = "any_object")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<Object>,
    /// Node labels. Requires `spec.etcd`. Jobs that mount a volume are placed like etcd instead.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub node_selector: BTreeMap<String, String>,
    /// Affinity. Requires `spec.etcd`. Jobs that mount a volume are placed like etcd instead.
    #[schemars(schema_with = "any_object")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub affinity: Option<Object>,
    /// Additional tolerations.
    #[schemars(schema_with = "any_objects")]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tolerations: Vec<Object>,
    /// The pod's security context. For agents of other clusters, it replaces the default user and
    /// `fsGroup`, 65532. Jobs keep etcd's user, groups and other settings.
    #[schemars(schema_with = "any_object")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub security_context: Option<Object>,
    /// Proxy variables: `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and `NO_PROXY`.
    #[schemars(schema_with = "any_objects")]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub env: Vec<Object>,
}

pub(super) fn any_object(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "object", "x-kubernetes-preserve-unknown-fields": true})
}

fn any_objects(generator: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "array", "items": any_object(generator)})
}

impl PodTemplate {
    /// Applies the settings to the `metadata` and `spec` of a pod, and to its first container.
    pub(crate) fn apply(&self, pod: &mut Value) {
        for (field, entries) in [("labels", &self.labels), ("annotations", &self.annotations)] {
            for (key, value) in entries {
                pod["metadata"][field][key] = json!(value);
            }
        }
        let (own, spec) = (json!(self), &mut pod["spec"]);
        for (field, value) in own.as_object().into_iter().flatten() {
            let target = match field.as_str() {
                "labels" | "annotations" => continue,
                "resources" | "env" => &mut spec["containers"][0][field],
                _ => &mut spec[field],
            };
            match (target, value) {
                (Value::Array(list), Value::Array(more)) => list.extend_from_slice(more),
                (target, value) => target.clone_from(value),
            }
        }
    }

    /// Checks what the schema does not. The API server checks the values when it gets the pod.
    pub(crate) fn validate(&self) -> Result<(), String> {
        let is_reserved = |key: &&String| {
            RESERVED_LABELS.contains(&key.as_str()) || key.starts_with("rekindle.dev/")
        };
        if let Some(label) = self.labels.keys().find(is_reserved) {
            return Err(format!("the label {label} is set by the operator; remove it"));
        }
        for variable in &self.env {
            let name = variable.get("name").and_then(Value::as_str).unwrap_or_default();
            if !PROXY_VARIABLES.contains(&name.to_uppercase().as_str()) {
                let allowed = PROXY_VARIABLES.join(", ");
                return Err(format!("the variable {name:?} is not allowed; use only {allowed}"));
            }
        }
        let mut pod = json!({"spec": {"containers": [{"name": "main"}]}});
        self.apply(&mut pod);
        let spec: PodSpec = from_json(&pod["spec"]).map_err(|error| error.to_string())?;
        unknown_field(&pod["spec"], &json!(spec))
            .map_or(Ok(()), |field| Err(format!("unknown field {field:?}")))
    }
}

/// Returns a field of `given` that was lost when it was parsed.
fn unknown_field<'a>(given: &'a Value, parsed: &Value) -> Option<&'a str> {
    match given {
        Value::Object(fields) => fields.iter().find_map(|(name, value)| match parsed.get(name) {
            Some(parsed) => unknown_field(value, parsed),
            None => (!value.is_null()).then_some(name.as_str()),
        }),
        Value::Array(items) => {
            items.iter().enumerate().find_map(|(at, item)| unknown_field(item, &parsed[at]))
        }
        _ => None,
    }
}
