//! The custom resources of `v1alpha1`, and the messages that restore Jobs leave in the cluster.

use crate::compatibility::golden::{self, Release, for_each_release};
use crate::compatibility::schema::{add_schema, elements, fields};
use rekindle_operator::resources::{
    EtcdBackup, EtcdBackupConfiguration, EtcdDrill, EtcdRestore, EtcdRestoreSpec, definitions,
};
use rekindle_protocol::restore_job::{Outcome, Request};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeSet;

/// The names, fields and types that some CRDs serve as `v1alpha1`.
fn served(crds: &[Value]) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for spec in crds.iter().map(|crd| &crd["spec"]) {
        let resource = format!("{} {} {}", spec["group"], spec["names"]["kind"], spec["scope"]);
        for (which, names) in fields(&spec["names"]) {
            lines.extend(elements(names).iter().map(|name| format!("{resource} {which} {name}")));
        }
        add_schema(&Value::Null, schema_of(spec), &resource, &mut lines);
    }
    lines
}

fn schema_of(spec: &Value) -> &Value {
    let is_it = |version: &&Value| version["name"] == "v1alpha1" && version["served"] == true;
    &elements(&spec["versions"]).iter().find(is_it).unwrap()["schema"]["openAPIV3Schema"]
}

/// A field that becomes required makes stored objects invalid.
fn assert_nothing_more_is_required(recorded: &Value, current: &Value) {
    for name in elements(&current["required"]) {
        assert!(elements(&recorded["required"]).contains(name), "{name} is required now");
    }
    for (name, field) in fields(&recorded["properties"]) {
        assert_nothing_more_is_required(field, &current["properties"][name]);
    }
    if recorded["items"].is_object() {
        assert_nothing_more_is_required(&recorded["items"], &current["items"]);
    }
}

fn released_crd_fields_are_served(release: Release) {
    let recorded = release.list("crds.json");
    let current = serde_json::to_value(definitions()).unwrap();
    assert_eq!(golden::lost(&served(&recorded), &served(elements(&current))), [""; 0]);
    for crd in &recorded {
        let is_same = |other: &&Value| other["metadata"]["name"] == crd["metadata"]["name"];
        let now = elements(&current).iter().find(is_same).unwrap();
        assert_nothing_more_is_required(schema_of(&crd["spec"]), schema_of(&now["spec"]));
    }
}

/// Whether `current` has every value of `recorded`.
fn contains(current: &Value, recorded: &Value) -> bool {
    match recorded {
        Value::Object(all) => all.iter().all(|(name, it)| contains(&current[name], it)),
        Value::Array(all) => all.iter().enumerate().all(|(at, it)| contains(&current[at], it)),
        _ => current == recorded,
    }
}

fn assert_round_trip<T: Serialize + DeserializeOwned>(recorded: &Value) {
    let object: T = serde_json::from_value(recorded.clone()).unwrap();
    let current = serde_json::to_value(object).unwrap();
    assert!(contains(&current, recorded), "{recorded}\nbecame\n{current}");
}

fn released_objects_are_read_without_loss(release: Release) {
    let objects = release.list("crd-objects.json");
    assert!(!objects.is_empty());
    for object in &objects {
        match object["kind"].as_str().unwrap() {
            "EtcdBackupConfiguration" => assert_round_trip::<EtcdBackupConfiguration>(object),
            "EtcdBackup" => assert_round_trip::<EtcdBackup>(object),
            "EtcdDrill" => assert_round_trip::<EtcdDrill>(object),
            "EtcdRestore" => assert_round_trip::<EtcdRestore>(object),
            kind => panic!("unknown kind {kind}"),
        }
    }
}

#[test]
fn released_restore_job_messages_are_read_without_loss() {
    let releases = [Release::THIRD, Release::FOURTH, Release::SEVENTH];
    for message in releases.iter().flat_map(|release| release.list("restore-job-messages.json")) {
        assert_round_trip::<Request>(&message["request"]);
        assert_round_trip::<Outcome>(&message["outcome"]);
    }
}

/// Helm does not update CRDs. One that prunes `spec.member` must reject the rest, which would mean
/// the whole set.
#[test]
fn a_stale_crd_rejects_the_request_for_one_member() {
    let spec = serde_json::json!({
        "statefulSet": {"name": "etcd"}, "member": {"pod": "etcd-1", "configuration": "prod"},
    });
    let spec: EtcdRestoreSpec = serde_json::from_value(spec).unwrap();
    assert_eq!(spec.source.configuration, "");
    let crds = Release::FOURTH.list("crds.json");
    let crd = crds.iter().find(|crd| crd["spec"]["names"]["kind"] == "EtcdRestore").unwrap();
    let stale = &schema_of(&crd["spec"])["properties"]["spec"];
    assert!(elements(&stale["required"]).contains(&"source".into()));
    assert_eq!(stale["properties"]["source"]["properties"]["configuration"]["minLength"], 1);
}

for_each_release!(released_objects_are_read_without_loss);
for_each_release!([commit_05d75fd1: SEVENTH], released_crd_fields_are_served);
