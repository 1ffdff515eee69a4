//! What must hold after every scenario.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};

use super::lab::{HOSTS, Lab};
use super::manual::{AGENT, Administrator};

/// The replicas of the Deployment `web` between scenarios: one on each node.
pub const REPLICAS: usize = HOSTS.len();

/// The kind, name and UID of the objects that no controller replaces.
pub fn objects(lab: &Lab) -> Result<BTreeSet<String>> {
    let listed = lab.kubectl(
        "get namespaces,configmaps,serviceaccounts,services,deployments,clusterroles \
         --all-namespaces --no-headers --output custom-columns=:kind,:metadata.name,:metadata.uid",
    )?;
    Ok(listed.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect())
}

/// Checks the cluster and its backups. `before` has the objects that must still exist.
pub fn cluster_works(admin: &Administrator, before: &BTreeSet<String>) -> Result<()> {
    let lab = admin.lab;
    wait_for_control_plane(admin)?;
    let after = objects(lab)?;
    // Kubernetes creates this ConfigMap and this ServiceAccount in every new namespace.
    let is_generated = |object: &&String| {
        object.starts_with("ConfigMap kube-root-ca.crt ")
            || object.starts_with("ServiceAccount default ")
    };
    let missing: Vec<_> =
        before.difference(&after).filter(|object| !is_generated(object)).collect();
    ensure!(missing.is_empty(), "objects are missing: {missing:?}");
    replace_pods(lab)?;
    lab.wait_for("every API server gives the same answer", || api_servers_agree(lab))?;
    admin.wait_for_backup()?;
    admin.check_service_user(AGENT)?;
    for host in HOSTS {
        let find = "find /var/lib /etc/kubernetes -maxdepth 2 -name '*.staged-*' -o -path '*/rekindle-held/*'";
        for file in lab.query(host, find)?.lines() {
            admin.report(format!("{file} was left on host {host}"));
        }
    }
    Ok(())
}

/// Deletes the pods of `web`, and waits until a new one runs on every node.
pub fn replace_pods(lab: &Lab) -> Result<()> {
    for replicas in [0, REPLICAS] {
        lab.kubectl(&format!("--namespace shop scale deployment web --replicas {replicas}"))?;
        wait_for_pods(lab, replicas)?;
    }
    Ok(())
}

/// Waits until all members and all API servers are healthy.
pub fn wait_for_control_plane(admin: &Administrator) -> Result<()> {
    wait_for_api_servers(admin.lab)?;
    let doctor = admin.diagnose(0)?;
    ensure!(doctor.contains("3 of 3 voting members are available"), "{doctor}");
    Ok(())
}

pub fn wait_for_api_servers(lab: &Lab) -> Result<()> {
    let servers = HOSTS.map(|host| lab.server(host));
    // Without --server, kubectl uses the load balancer.
    for server in servers.iter().map(String::as_str).chain([""]) {
        lab.wait_for(&format!("kubectl {server} finds a ready API server"), || {
            lab.kubectl(&format!("{server} --request-timeout 5s get --raw /readyz"))
        })?;
    }
    Ok(())
}

/// Waits until `web` has exactly `replicas` pods, and returns the IDs of their containers.
///
/// containerd must confirm each container, because a restored pod has its old status at first. The
/// pods are spread evenly, so every kubelet takes part.
pub fn wait_for_pods(lab: &Lab, replicas: usize) -> Result<BTreeSet<String>> {
    lab.wait_for(&format!("{replicas} pods of web run"), || {
        let pods = lab.kubectl(
            "--namespace shop get pods --selector app=web --no-headers \
             --output 'custom-columns=:spec.nodeName,:status.containerStatuses[0].containerID'",
        )?;
        ensure!(pods.lines().count() == replicas, "the pods are:\n{pods}");
        let mut containers = BTreeSet::new();
        for host in HOSTS {
            let tasks = lab.query(host, "ctr --namespace k8s.io tasks list | grep RUNNING")?;
            let own = pods.lines().filter(|pod| pod.starts_with(&format!("{} ", lab.name(host))));
            let ids = own.filter_map(|pod| Some(pod.split_once("://")?.1.trim().to_owned()));
            let running: Vec<_> = ids.filter(|id| tasks.contains(id)).collect();
            ensure!(
                running.len() == replicas / HOSTS.len(),
                "host {host} runs {running:?} of:\n{pods}"
            );
            containers.extend(running);
        }
        Ok(containers)
    })
}

/// Compares the answers from each API server's cache with a consistent read.
fn api_servers_agree(lab: &Lab) -> Result<()> {
    // Only an API server with the key for encryption at rest can list the Secrets.
    for path in [
        "/api/v1/configmaps",
        "/api/v1/namespaces/shop/pods",
        "/api/v1/namespaces/shop/secrets",
        "/apis/apps/v1/deployments",
    ] {
        let versions = |arguments: &str| -> Result<BTreeSet<String>> {
            let list: serde_json::Value = serde_json::from_str(&lab.kubectl(arguments)?)?;
            let items = list["items"].as_array().context("the list has no items")?.iter();
            let metadata = items.map(|item| &item["metadata"]);
            Ok(metadata.map(|it| format!("{} {}", it["name"], it["resourceVersion"])).collect())
        };
        let expected = versions(&format!("get --raw {path}"))?;
        for host in HOSTS {
            let server = lab.server(host);
            let cached = versions(&format!("{server} get --raw '{path}?resourceVersion=0'"))?;
            let differing: Vec<_> = cached.symmetric_difference(&expected).collect();
            ensure!(differing.is_empty(), "host {host} differs in {path}: {differing:?}");
        }
    }
    Ok(())
}
