//! Converts objects from their stored form to the form that the API server returns.

use serde_json::{Map, Value, json};

use crate::Object;

/// The storage version of CustomResourceDefinitions. It is no longer served, but is more compact.
const CRD_STORED_VERSION: &str = "apiextensions.k8s.io/v1beta1";
const CRD_SERVED_VERSION: &str = "apiextensions.k8s.io/v1";

/// The fields that v1beta1 has once for all versions of a CRD, each with its per-version name in
/// v1.
const SHARED_CRD_FIELDS: [(&str, &str); 4] = [
    ("additionalPrinterColumns", "additionalPrinterColumns"),
    ("selectableFields", "selectableFields"),
    ("subresources", "subresources"),
    ("validation", "schema"),
];

/// Applies the defaults and conversions that the API server applies when it reads an object.
pub(crate) fn as_served(object: &mut Object) {
    match object.kind.as_str() {
        "Job" => set_default(&mut object.value, "metadata", "labels", |job| {
            job.pointer("/spec/template/metadata/labels").cloned()
        }),
        "PersistentVolumeClaim" => {
            set_default(&mut object.value, "status", "phase", |_| Some("Pending".into()));
        }
        _ => {}
    }
    let Some(spec) = object.value.get_mut("spec").and_then(Value::as_object_mut) else { return };
    match (object.kind.as_str(), object.api_version.as_str()) {
        ("StatefulSet", _) => {
            for claim in maps_in(spec, "volumeClaimTemplates") {
                claim.insert("apiVersion".to_owned(), "v1".into());
                claim.insert("kind".to_owned(), "PersistentVolumeClaim".into());
            }
        }
        ("CustomResourceDefinition", CRD_STORED_VERSION) => {
            convert_crd_to_v1(spec);
            object.api_version = CRD_SERVED_VERSION.to_owned();
            if let Some(fields) = object.value.as_object_mut() {
                fields.insert("apiVersion".to_owned(), CRD_SERVED_VERSION.into());
            }
        }
        _ => {}
    }
}

/// Sets the field `name` in the section `part`, unless it is already set.
fn set_default(
    object: &mut Value,
    part: &str,
    name: &str,
    value: impl Fn(&Value) -> Option<Value>,
) {
    let Some(value) = value(object) else { return };
    if let Some(fields) = object.get_mut(part).and_then(Value::as_object_mut) {
        fields.entry(name).or_insert(value);
    }
}

fn convert_crd_to_v1(spec: &mut Map<String, Value>) {
    let first = spec.remove("version");
    let shared: Vec<(&str, Value)> = SHARED_CRD_FIELDS
        .iter()
        .filter_map(|(all, each)| Some((*each, spec.remove(*all)?)))
        .collect();
    spec.entry("versions")
        .or_insert_with(|| json!([{"name": first, "served": true, "storage": true}]));
    for version in maps_in(spec, "versions") {
        version.extend(shared.iter().map(|(name, value)| ((*name).to_owned(), value.clone())));
        for column in maps_in(version, "additionalPrinterColumns") {
            rename(column, "JSONPath", "jsonPath");
        }
    }
    if spec.get("preserveUnknownFields") == Some(&Value::Bool(false)) {
        spec.remove("preserveUnknownFields");
    }
    if let Some(conversion) = spec.get_mut("conversion").and_then(Value::as_object_mut) {
        rename(conversion, "webhookClientConfig", "clientConfig");
        let webhook: Map<String, Value> = ["clientConfig", "conversionReviewVersions"]
            .into_iter()
            .filter_map(|name| conversion.remove_entry(name))
            .collect();
        if !webhook.is_empty() {
            conversion.insert("webhook".to_owned(), webhook.into());
        }
    }
}

fn rename(fields: &mut Map<String, Value>, from: &str, to: &str) {
    if let Some(value) = fields.remove(from) {
        fields.insert(to.to_owned(), value);
    }
}

/// The JSON objects in the list field `list`, if that field exists.
fn maps_in<'a>(
    fields: &'a mut Map<String, Value>,
    list: &str,
) -> impl Iterator<Item = &'a mut Map<String, Value>> {
    let list = fields.get_mut(list).and_then(Value::as_array_mut);
    list.into_iter().flatten().filter_map(Value::as_object_mut)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(api_version: &str, kind: &str, spec: Value, served: &str, want: Value) {
        let value = json!({"apiVersion": api_version, "kind": kind, "spec": spec});
        let (api_version, kind) = (api_version.to_owned(), kind.to_owned());
        let mut object = Object { api_version, kind, value, is_whole: true };
        as_served(&mut object);
        assert_eq!(object.value["spec"], want);
        assert_eq!(
            (object.api_version.as_str(), &object.value["apiVersion"]),
            (served, &json!(served))
        );
    }

    #[test]
    fn definitions_are_shown_in_the_version_that_is_served() {
        let stored = json!({
            "group": "shop.example", "version": "v1", "preserveUnknownFields": false,
            "validation": {"openAPIV3Schema": {"type": "object"}},
            "additionalPrinterColumns": [{"name": "Size", "JSONPath": ".spec.size"}],
            "conversion": {"strategy": "Webhook", "webhookClientConfig": {"url": "x"}, "conversionReviewVersions": ["v1"]},
            "versions": [{"name": "v1", "served": true, "storage": true}, {"name": "v2", "subresources": {"status": {}}}],
        });
        let (columns, schema) = (
            json!([{"name": "Size", "jsonPath": ".spec.size"}]),
            json!({"openAPIV3Schema": {"type": "object"}}),
        );
        let want = json!({
            "group": "shop.example",
            "conversion": {"strategy": "Webhook", "webhook": {"clientConfig": {"url": "x"}, "conversionReviewVersions": ["v1"]}},
            "versions": [
                {"name": "v1", "served": true, "storage": true, "additionalPrinterColumns": columns, "schema": schema},
                {"name": "v2", "subresources": {"status": {}}, "additionalPrinterColumns": columns, "schema": schema},
            ],
        });
        check(
            CRD_STORED_VERSION,
            "CustomResourceDefinition",
            stored,
            CRD_SERVED_VERSION,
            want.clone(),
        );
        check(
            CRD_SERVED_VERSION,
            "CustomResourceDefinition",
            want.clone(),
            CRD_SERVED_VERSION,
            want,
        );
        let old = json!({"version": "v1"});
        let want = json!({"versions": [{"name": "v1", "served": true, "storage": true}]});
        check(CRD_STORED_VERSION, "CustomResourceDefinition", old, CRD_SERVED_VERSION, want);
    }

    #[test]
    fn defaults_are_applied_as_by_the_api_server() {
        let shown = |kind: &str, value: Value| {
            let (api_version, kind) = ("v1".to_owned(), kind.to_owned());
            let mut object = Object { api_version, kind, value, is_whole: true };
            as_served(&mut object);
            object.value
        };
        let template = json!({"template": {"metadata": {"labels": {"a": "b"}}}});
        let job = shown("Job", json!({"metadata": {}, "spec": template}));
        assert_eq!(job["metadata"], json!({"labels": {"a": "b"}}));
        let claim = shown("PersistentVolumeClaim", json!({"status": {}}));
        assert_eq!(claim, json!({"status": {"phase": "Pending"}}));
    }

    #[test]
    fn claims_have_a_kind() {
        let want = json!({"volumeClaimTemplates": [{"apiVersion": "v1", "kind": "PersistentVolumeClaim", "spec": {}}]});
        check(
            "apps/v1",
            "StatefulSet",
            json!({"volumeClaimTemplates": [{"spec": {}}]}),
            "apps/v1",
            want,
        );
    }
}
