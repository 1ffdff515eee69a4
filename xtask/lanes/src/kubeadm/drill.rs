//! Has the agent run its drill beside a scheduled pod that imitates etcd's static pod.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::lab::Lab;
use super::manual::{AGENT, Administrator};

const REQUESTS: &str = "/var/lib/rekindle/clusters/main/requests";
/// The name of the first node's static pod, and of its imitation in the namespace `default`.
const POD: &str = "etcd-cp1";

/// The drill must start the static pod's binary, and decrypt a Secret with the archived key.
pub fn check(admin: &Administrator) -> Result<()> {
    let lab = admin.lab;
    let member = start_look_alike(lab)?;
    let run = run_drill(lab)?;
    lab.kubectl(&format!("delete pod {POD}"))?;
    ensure!(run["outcome"] == "done", "the agent's drill failed: {run}");
    let drill = &run["output"];
    ensure!(drill["booted"] == true, "the agent's drill did not start etcd: {run}");
    let binary = drill["etcd"].as_str().unwrap_or_default();
    ensure!(binary.contains(&member), "the drill used {binary}, not the container {member}");
    let keys = drill["atRestKeys"].as_array().map_or(&[][..], Vec::as_slice);
    if keys.is_empty() || keys.iter().any(|key| key["decrypts"] != true) {
        admin.report(format!(
            "the agent's drill did not decrypt the Secrets: {}",
            drill["atRestKeys"]
        ));
    }
    Ok(())
}

/// Schedules a copy of the static pod whose `etcd` only waits. Returns the ID of the real container.
fn start_look_alike(lab: &Lab) -> Result<String> {
    let real = lab.wait_for("the static pod is listed with its running container", || {
        let pod = running_pod(lab, "kube-system")?;
        // A restored pod has its old status at first.
        lab.query(
            AGENT,
            &format!("ctr --namespace k8s.io tasks list | grep {}", container(&pod)?),
        )?;
        Ok(pod)
    })?;
    let mut pod = json!({"apiVersion": "v1", "kind": "Pod", "spec": real["spec"], "metadata": {
        "name": POD,
        "uid": real["metadata"]["annotations"]["kubernetes.io/config.hash"],
        "labels": real["metadata"]["labels"],
        "annotations": real["metadata"]["annotations"],
    }});
    // The kubelet does not run a mirror pod. The real pod has the ports, and would answer the probes.
    remove(&mut pod["metadata"]["annotations"], &["kubernetes.io/config.mirror"]);
    let etcd = &mut pod["spec"]["containers"][0];
    remove(etcd, &["ports", "livenessProbe", "readinessProbe", "startupProbe"]);
    etcd["image"] = json!("localhost/look-alike:pinned");
    fs::write(lab.path("look-alike.json"), pod.to_string())?;
    lab.kubectl(&format!("delete pod {POD} --ignore-not-found"))?;
    lab.kubectl("create --filename look-alike.json")?;
    lab.wait_for("the look-alike runs", || running_pod(lab, "default"))?;
    container(&real).map(str::to_owned)
}

fn remove(object: &mut Value, fields: &[&str]) {
    if let Some(object) = object.as_object_mut() {
        object.retain(|name, _| !fields.contains(&name.as_str()));
    }
}

fn running_pod(lab: &Lab, namespace: &str) -> Result<Value> {
    let pod = lab.kubectl(&format!("--namespace {namespace} get pod {POD} --output json"))?;
    let pod: Value = serde_json::from_str(&pod)?;
    let state = &pod["status"]["containerStatuses"][0]["state"];
    ensure!(state["running"].is_object(), "the container's state is {state}");
    Ok(pod)
}

fn container(pod: &Value) -> Result<&str> {
    let id = pod["status"]["containerStatuses"][0]["containerID"].as_str();
    id.and_then(|id| id.strip_prefix("containerd://")).context("the pod has no container ID")
}

/// Asks the agent for its drill, instead of waiting for the schedule. Returns the job run.
fn run_drill(lab: &Lab) -> Result<Value> {
    let request = format!("{REQUESTS}/drill");
    lab.run(
        AGENT,
        &format!(
            "install -d -o rekindle {REQUESTS}; rm -f {request}.done; umask 022; \
             date --utc '+{{\"asked\": \"%FT%T.%3NZ\", \"job\": \"drill-main\"}}' >request; \
             mv request {request}.json"
        ),
    )?;
    let runs = lab.wait_for("the agent has run its drill", || {
        Ok(serde_json::from_str::<Value>(&lab.query(AGENT, &format!("cat {request}.done"))?)?)
    })?;
    lab.note(&runs.to_string());
    Ok(runs[0].clone())
}
