//! Installs, upgrades and uninstalls the Helm chart with the commands of docs/operator.md.
//!
//! These steps start on a node that has backups but no operator.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use xtask::checkout;

use super::node::output_of;
use super::steps::{BACKUPS, Trial, WITHIN};

/// The name of the release and of its namespace.
const RELEASE: &str = "rekindle";
/// The namespace that the upgrade opens for restores.
const RESTORES: &str = "helm-restores";
const OPERATOR: &str = "deploy/rekindle-operator";
const DRILLS: &str = "crd/etcddrills.rekindle.dev";

fn chart() -> String {
    checkout::root().join("dist/helm/rekindle").display().to_string()
}

impl Trial {
    pub fn helm_installs(&self) -> Result<String> {
        self.node.kubectl(&["create", "namespace", RELEASE])?;
        let privileged = "pod-security.kubernetes.io/enforce=privileged";
        self.node.kubectl(&["label", "namespace", RELEASE, privileged])?;
        self.deploy_chart("install", &self.chart_values("@every 20s")?)?;
        let file = self.next_snapshot()?;
        self.until_condition("Ready", "True", "")?;
        Ok(format!("one command installs the CRDs, the operator and a configuration: {file}"))
    }

    pub fn helm_upgrades(&self) -> Result<String> {
        // An older chart lacks a CRD.
        self.node.kubectl(&["delete", DRILLS])?;
        let path = self.node.path("crds.yaml");
        fs::write(&path, self.helm(&["show", "crds", &chart()])?)?;
        let path = path.display().to_string();
        self.node.kubectl(&["apply", "--server-side", "--force-conflicts", "-f", &path])?;
        self.node.kubectl(&["wait", "--for=condition=Established", DRILLS, "--timeout=60s"])?;

        self.node.kubectl(&["create", "namespace", RESTORES])?;
        let mut values = self.chart_values("@every 10s")?;
        values["replicas"] = 2.into();
        values["agentVolume"] = json!({"size": "1Gi"});
        values["restoreNamespaces"] = json!([RESTORES]);
        values["monitoring"] = json!({"dashboard": {"enabled": true}});
        self.deploy_chart("upgrade", &values)?;
        let account = format!("--as=system:serviceaccount:{RELEASE}:rekindle-operator");
        self.node.kubectl(&["-n", RESTORES, "auth", "can-i", "create", "jobs", &account])?;
        self.kubectl(&["get", "configmap", "rekindle-dashboard"])?;
        let schedule = &self.json(&["get", "ebc", "etcd"])?["spec"]["schedule"];
        ensure!(schedule == "@every 10s", "the schedule is {schedule}");
        let file = self.next_snapshot()?;
        Ok(format!("new CRDs, two replicas, rights for restores and a new schedule: {file}"))
    }

    pub fn helm_uninstalls(&self) -> Result<String> {
        let before = self.backup_files()?;
        self.helm(&["uninstall", RELEASE])?;
        self.interrupt.until("the operator is removed", WITHIN, || {
            let label = "app.kubernetes.io/name=rekindle-operator";
            let left = self.kubectl(&["get", "deploy,pods,roles", "-l", label, "-o", "name"])?;
            Ok(left.trim().is_empty().then_some(()))
        })?;
        let roles = self.node.kubectl(&["-n", RESTORES, "get", "roles", "-o", "name"])?;
        ensure!(roles.trim().is_empty(), "the rights for restores remain: {roles}");
        self.kubectl(&["get", "ebc/etcd", "networkpolicy/rekindle-agent"])?;
        let file = self.next_snapshot()?;
        let after = self.backup_files()?;
        let deleted: Vec<&String> = before.difference(&after).collect();
        ensure!(deleted.is_empty(), "backups were deleted: {deleted:?}");
        output_of(&mut self.node.enter(["test", "-s", "/var/lib/rekindle/config.yaml"]))?;
        Ok(format!("all {} backups remain, and the agent continues: {file}", before.len()))
    }

    fn helm(&self, args: &[&str]) -> Result<String> {
        let helm = ["helm", "--kubeconfig=/etc/kubernetes/admin.conf", "--namespace", RELEASE];
        output_of(&mut self.node.enter([&helm[..], args].concat()))
    }

    fn chart_values(&self, schedule: &str) -> Result<Value> {
        let (repository, tag) = self.image.rsplit_once(':').context("the image has no tag")?;
        let spec = json!({"schedule": schedule, "localStorage": {"path": BACKUPS, "ttl": 604_800}});
        Ok(json!({
            "image": {"repository": repository, "tag": tag},
            "configuration": {"enabled": true, "spec": spec},
        }))
    }

    /// Runs `helm install` or `helm upgrade`, and waits for the operator.
    fn deploy_chart(&self, command: &str, values: &Value) -> Result<()> {
        let path = self.node.path("values.json");
        fs::write(&path, values.to_string())?;
        self.helm(&[command, RELEASE, &chart(), "--values", &path.display().to_string()])?;
        self.kubectl(&["rollout", "status", OPERATOR, "--timeout=120s"]).map(drop)
    }

    /// Returns the names of the complete snapshots and the archives in the backup directory.
    fn backup_files(&self) -> Result<BTreeSet<String>> {
        let listed = output_of(&mut self.node.enter(["ls", BACKUPS]))?;
        let is_backup =
            |name: &&str| name.starts_with("archive-") || name.rsplit('.').next() == Some("db");
        Ok(listed.lines().filter(is_backup).map(str::to_owned).collect())
    }

    /// Waits for a new snapshot, checks that it is intact, and returns its name.
    pub fn next_snapshot(&self) -> Result<String> {
        let before = self.backup_files()?;
        let file = self.interrupt.until("a new snapshot", WITHIN, || {
            Ok(self.backup_files()?.difference(&before).next().cloned())
        })?;
        output_of(&mut self.rekindle(&["status", &format!("{BACKUPS}/{file}")]))?;
        Ok(file)
    }
}
