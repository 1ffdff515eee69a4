//! The Helm chart installs the same objects as `rekindle operator manifests`.

use crate::harness::bare;
use rekindle_operator::resources::{EtcdBackupConfiguration, default_configuration};
use rekindle_testkit::tool;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::process::{Command, Output};

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../dist/helm/rekindle");
const REMEDY: &str = "run dist/regenerate.sh, or update the chart's templates";
/// The labels that only the chart sets.
const HELM_LABELS: [&str; 3] =
    ["app.kubernetes.io/instance", "app.kubernetes.io/managed-by", "helm.sh/chart"];
const MONITORING: &str = "monitoring.serviceMonitor.enabled=true,\
    monitoring.prometheusRule.enabled=true,monitoring.dashboard.enabled=true";
const CONFIGURATION: &str = "EtcdBackupConfiguration rekindle/etcd";

/// Kubernetes objects by `KIND NAMESPACE/NAME`.
type Objects = BTreeMap<String, Value>;

fn helm(args: &[&str]) -> Output {
    // An empty kubeconfig keeps the developer's own cluster out of the test.
    let mut helm = Command::new(tool("helm", "helm"));
    helm.env_clear().env("KUBECONFIG", "/dev/null").args(args).output().unwrap()
}

fn stdout(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    text
}

fn objects(output: &Output) -> Objects {
    let documents: Vec<Value> = serde_saphyr::from_multiple(&stdout(output)).unwrap();
    let mut objects = Objects::new();
    for object in documents.into_iter().filter(|document| !document.is_null()) {
        let text = |path: &str| object.pointer(path).and_then(Value::as_str).unwrap_or_default();
        let (namespace, name) = (text("/metadata/namespace"), text("/metadata/name"));
        let key = format!("{} {namespace}/{name}", text("/kind"));
        assert!(objects.insert(key.clone(), object).is_none(), "{key} appears twice");
    }
    objects
}

fn template(namespace: &str, values: &str) -> Output {
    helm(&["template", "backups", CHART, "--include-crds", "-n", namespace, "--set", values])
}

/// Returns the manifests without the Namespace, which a chart cannot create for its own release.
fn manifests(flags: &str) -> Objects {
    let mut rekindle = bare();
    rekindle.args(["operator", "manifests"]).args(flags.split_whitespace());
    let mut objects = objects(&rekindle.output().unwrap());
    objects.retain(|_, object| object["kind"] != "Namespace");
    objects
}

#[track_caller]
fn assert_same(mut chart: Objects, manifests: &Objects) {
    assert!(chart.keys().eq(manifests.keys()), "{REMEDY}: {:#?}", [chart.keys(), manifests.keys()]);
    for (key, object) in &mut chart {
        let metadata = object["metadata"].as_object_mut().unwrap();
        if let Some(Value::Object(labels)) = metadata.get_mut("labels") {
            labels.retain(|label, _| !HELM_LABELS.contains(&label.as_str()));
        }
        if metadata.get("annotations") == Some(&json!({"helm.sh/resource-policy": "keep"})) {
            metadata.remove("annotations");
        }
        assert_eq!(*object, manifests[key], "{key} differs: {REMEDY}");
    }
}

#[test]
fn the_chart_passes_helm_lint() {
    stdout(&helm(&["lint", "--strict", CHART]));
    let everything = format!("{MONITORING},configuration.enabled=true,restoreNamespaces={{db}}");
    stdout(&helm(&["lint", "--strict", CHART, "--set", &everything]));
}

#[test]
fn the_charts_defaults_equal_the_manifests() {
    assert_same(objects(&template("rekindle", "")), &manifests(""));
}

#[test]
fn the_charts_values_equal_the_flags_of_the_manifests() {
    let values = format!(
        "{MONITORING},image.repository=registry.example:5000/rekindle,image.tag=v2,\
         agentVolume.size=20Gi,agentVolume.storageClass=fast,restoreNamespaces={{db,ops,db,on}}"
    );
    let mut expected = manifests(
        "--namespace ops --image registry.example:5000/rekindle:v2 --agent-volume 20Gi \
         --agent-storage-class fast --restore-namespace db --restore-namespace on",
    );
    expected.extend(manifests("--namespace ops --monitoring"));
    assert_same(objects(&template("ops", &values)), &expected);
}

#[test]
fn the_charts_configuration_is_the_default_or_exactly_the_given_one() {
    let rendered = objects(&template("rekindle", "configuration.enabled=true"));
    let configuration = &rendered[CONFIGURATION];
    assert_eq!(configuration["metadata"]["annotations"]["helm.sh/resource-policy"], "keep");
    let parsed: EtcdBackupConfiguration = serde_json::from_value(configuration.clone()).unwrap();
    assert_eq!(json!(parsed.spec), json!(default_configuration().spec));

    let values = "configuration.enabled=true,configuration.spec.schedule=@daily";
    let rendered = objects(&template("rekindle", values));
    assert_eq!(rendered[CONFIGURATION]["spec"], json!({"schedule": "@daily"}));
}

#[test]
fn the_charts_pod_settings_reach_the_operator() {
    let values = "podLabels.team=db,podAnnotations.note=x,priorityClassName=high,aggregatedRoles=false,\
                  podSecurityContext.runAsNonRoot=true,livenessProbe.periodSeconds=30,\
                  env[0].name=HTTPS_PROXY,env[0].value=proxy";
    let rendered = objects(&template("rekindle", values));
    assert!(!rendered.keys().any(|key| key.starts_with("ClusterRole")));
    let pod = &rendered["Deployment rekindle/rekindle-operator"]["spec"]["template"];
    assert_eq!(
        pod["metadata"]["labels"],
        json!({"app.kubernetes.io/name": "rekindle-operator", "team": "db"})
    );
    assert_eq!(pod["metadata"]["annotations"]["note"], "x");
    assert_eq!(pod["spec"]["priorityClassName"], "high");
    assert!(pod["spec"]["securityContext"]["runAsUser"].is_null());
    let container = &pod["spec"]["containers"][0];
    assert_eq!(container["env"][3]["name"], "HTTPS_PROXY");
    assert_eq!(container["livenessProbe"]["periodSeconds"], 30);
}

#[test]
fn the_chart_rejects_invalid_values() {
    for (values, named) in [
        ("replicaCount=2", "replicaCount"),
        ("image.repository=rekindle:v2", "repository"),
        ("agentVolume.size=20XB", "size"),
        ("agentVolume.storageClass=fast", "requires agentVolume.size"),
        ("restoreNamespaces={Not_A_Name}", "restoreNamespaces"),
    ] {
        let output = template("rekindle", values);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(named), "{values}: {error}");
    }
}
