//! Scenarios in which `rekindle replace --host` adds a fresh host to a running cluster.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::lab::{HOSTS, Host, Lab, SPARE};
use super::lost_hosts::uses_rotated_certificate;
use super::manual::{AGENT, Administrator, DEGRADED, NO_QUORUM};
use super::replace::{self, Replacement};
use super::{at_rest, checks, probes, rebuild};
use crate::runbooks;

/// The host that is lost in every scenario, and the other one besides [`AGENT`].
const LOST: Host = 2;
const THIRD: Host = 3;
const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
/// A label that only the old Node can give to the new one.
const OWN_LABEL: &str = "rack";
/// The ConfigMaps that the client creates during a scenario.
const WRITTEN: &str = "/api/v1/namespaces/witness/configmaps?labelSelector=written";

pub fn with_same_name(admin: &Administrator) -> Result<String> {
    let lab = admin.lab;
    let before = prepare(admin)?;
    let name = lab.name(LOST);
    let (replaced, writes) = under_writes(lab, || {
        rebuild::fresh_hosts(admin, &[SPARE])?;
        Replacement::new(admin, &name, SPARE)?.is_refused(&["answers"])?;
        lab.control(&["wipe", &SPARE.to_string()])?;
        rebuild::fresh_hosts(admin, &[LOST])?;
        admin.diagnose(DEGRADED)?;
        Replacement::new(admin, &name, THIRD)?.is_refused(&["is not fresh"])?;
        Replacement::new(admin, &name, LOST)?.finish()
    })?;
    check(admin, &before, &[LOST])?;
    Ok(format!("{replaced} None of {writes} writes was lost"))
}

pub fn with_new_name(admin: &Administrator) -> Result<String> {
    let lab = admin.lab;
    let before = prepare(admin)?;
    let old_name = lab.name(LOST);
    let (replaced, writes) = under_writes(lab, || {
        lab.rename(LOST)?;
        at_rest::rotate_key(lab, &[AGENT, THIRD])?;
        rebuild::fresh_hosts(admin, &[LOST])?;
        admin.diagnose(DEGRADED)?;
        let replacement = Replacement::new(admin, &old_name, LOST)?;
        let has_joined = "test -e /var/lib/etcd/member/snap/db";
        rebuild::kill_when(admin, AGENT, &replacement.command, has_joined)?;
        replacement.finish()
    })?;
    check(admin, &before, &[LOST])?;
    Ok(format!("after a key rotation and a kill: {replaced} None of {writes} writes was lost"))
}

/// The second host returns under its other name, and the third under its own.
pub fn grow_back(admin: &Administrator) -> Result<String> {
    let lab = admin.lab;
    let before = prepare(admin)?;
    let lost = [LOST, THIRD];
    let old_names = lost.map(|host| lab.name(host));
    lab.control(&["wipe", &THIRD.to_string()])?;
    lab.rename(LOST)?;
    rebuild::fresh_hosts(admin, &[LOST])?;
    admin.diagnose(NO_QUORUM)?;
    Replacement::new(admin, &old_names[0], LOST)?.is_refused(&["no quorum"])?;

    let [_, recover] = runbooks::commands(runbooks::QUORUM_LOST, &[])?;
    let excluded = old_names.each_ref().map(|name| format!("--exclude-member {name}")).join(" ");
    admin.confirm(AGENT, &format!("{recover} {excluded}"))?;
    lab.run(AGENT, "systemctl restart kubelet")?;
    lab.wait_for("the load balancer finds the API server", || lab.kubectl("get --raw /readyz"))?;

    let ((), writes) = under_writes(lab, || {
        Replacement::new(admin, &old_names[0], LOST)?.finish()?;
        rebuild::fresh_hosts(admin, &[THIRD])?;
        Replacement::new(admin, &old_names[1], THIRD)?.finish().map(drop)
    })?;
    check(admin, &before, &lost)?;
    Ok(format!("one member grew back to three. None of {writes} writes was lost"))
}

/// The cluster's objects before a host is lost.
struct Before {
    nodes: BTreeMap<String, Value>,
    /// kubeadm's configuration, which has the endpoint.
    settings: String,
}

/// Labels the Nodes, and gives every host an agent whose configuration is in the archive.
fn prepare(admin: &Administrator) -> Result<Before> {
    let lab = admin.lab;
    for host in HOSTS {
        lab.kubectl(&format!("label --overwrite node {} {OWN_LABEL}={host}", lab.name(host)))?;
        if lab.query(host, &format!("test -e {}", runbooks::CONFIG)).is_err() {
            admin.set_up_agent(host)?;
        }
    }
    admin.wait_for_backup()?;
    Ok(Before { nodes: nodes(lab)?, settings: settings(lab)? })
}

fn nodes(lab: &Lab) -> Result<BTreeMap<String, Value>> {
    by_name(&lab.kubectl("get nodes --output json")?)
}

fn settings(lab: &Lab) -> Result<String> {
    lab.kubectl("--namespace kube-system get configmap kubeadm-config --output jsonpath={.data}")
}

fn by_name(list: &str) -> Result<BTreeMap<String, Value>> {
    let list: Value = serde_json::from_str(list)?;
    let items = list["items"].as_array().context("the list has no items")?;
    let named = |item: &Value| Some((item["metadata"]["name"].as_str()?.to_owned(), item.clone()));
    Ok(items.iter().filter_map(named).collect())
}

/// Runs `work` while a client creates ConfigMaps. The new API server must have all that were acknowledged.
fn under_writes<T>(lab: &Lab, work: impl FnOnce() -> Result<T>) -> Result<(T, usize)> {
    let object = json!({"metadata": {"generateName": "written-", "labels": {"written": ""}}});
    let write = || {
        let create = format!("create --request-timeout 10s --raw '{WRITTEN}' -f - <<<'{object}'");
        let created: Value = serde_json::from_str(&lab.kubectl(&create)?)?;
        Ok(created["metadata"]["name"].as_str().context("the object has no name")?.to_owned())
    };
    let list = || {
        let listed = lab.kubectl(&format!("{} get --raw '{WRITTEN}'", lab.server(LOST)))?;
        Ok(by_name(&listed)?.into_keys().collect())
    };
    let result = probes::keeps_writes(write, list, work)?;
    lab.kubectl(&format!("delete --raw '{WRITTEN}'"))?;
    Ok(result)
}

fn check(admin: &Administrator, before: &Before, new_hosts: &[Host]) -> Result<()> {
    let lab = admin.lab;
    let members = lab.etcdctl("member list --write-out json")?;
    replace::check_cluster(admin, &members, &HOSTS)?;
    ensure!(settings(lab)? == before.settings, "kubeadm's configuration has changed");
    let nodes = nodes(lab)?;
    let names = HOSTS.map(|host| lab.name(host));
    ensure!(nodes.keys().eq(&names), "the Nodes are {:?}", nodes.keys());
    for (host, name) in HOSTS.into_iter().zip(&names) {
        let node = &nodes[name];
        if new_hosts.contains(&host) {
            check_new_node(node, host)?;
            uses_rotated_certificate(lab, host)?;
            lab.run(host, "systemctl is-enabled kubelet")?;
        } else {
            let uid = &before.nodes[name]["metadata"]["uid"];
            ensure!(node["metadata"]["uid"] == *uid, "the Node {name} was created again");
        }
    }
    checks::wait_for_api_servers(lab)?;
    new_hosts.iter().try_for_each(|host| at_rest::check(lab, *host))
}

fn check_new_node(node: &Value, host: Host) -> Result<()> {
    let labels = &node["metadata"]["labels"];
    let has_labels = labels[CONTROL_PLANE] == "" && labels[OWN_LABEL] == *host.to_string();
    ensure!(has_labels, "the Node of host {host} has the labels {labels}");
    let taints = &node["spec"]["taints"];
    let taint = json!({"key": CONTROL_PLANE, "effect": "NoSchedule"});
    let has_taint = taints.as_array().is_some_and(|taints| taints.contains(&taint));
    ensure!(has_taint, "the Node of host {host} has the taints {taints}");
    Ok(())
}
