//! Reverts a period with changes that cannot, or must not, be written back.

use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use xtask::checkout;

use super::Scene;

fn versions(stored: &str) -> Value {
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    json!(["v1beta1", "v1"].map(
        |name| json!({"name": name, "served": true, "storage": name == stored, "schema": schema})
    ))
}

impl Scene<'_> {
    pub(super) fn account_for_changes(&self) -> Result<()> {
        self.create_ledger()?;
        let before = self.wait_for_archive()?;
        self.change_ledger()?;
        let after = self.wait_for_archive()?;

        let put_back = format!(
            "put-back archive@{before} --identity key.txt --encryption-config encryption.yaml --yes"
        );
        let printed = self.rekindle(1, &format!("{put_back} --until {after}"))?;
        print!("{printed}");
        for listed in
            ["spec.replicas (k3s)", "had finished", "pods/done", "tasks.ledger.example/done"]
        {
            ensure!(printed.contains(listed), "the plan lacks {listed}");
        }
        for line in printed.lines().map(str::trim) {
            if line.starts_with("kubectl ") {
                self.kubectl(&words(line)?)?;
            } else if line.starts_with("rekindle ") {
                self.rekindle(0, &format!("{} --yes", words(line)?))?;
            }
        }
        self.rekindle(0, &format!("{put_back} deploy/web -n ledger"))?;
        self.rekindle(0, &format!("{put_back} --until {after} pod/done -n ledger"))?;
        for (object, path, wanted) in [
            ("node/n1", "metadata.labels.rack", "7"),
            ("node/n1", "spec.taints[?(@.key=='bad')].key", ""),
            ("deploy/web", "spec.replicas", "6"),
            ("deploy/web", "spec.template.spec.containers[0].image", "good"),
            ("rolebinding/devs", "roleRef.name", "view"),
            ("cm/frozen", "data.mode", "good"),
            ("task/main", "spec.mode", "good"),
            ("task/done", "kind", ""),
            ("pod/done", "kind", ""),
            ("pod/running", "kind", "Pod"),
        ] {
            let found = self
                .in_ledger(&format!("get {object} --ignore-not-found -o jsonpath={{.{path}}}"))?;
            ensure!(found.trim() == wanted, "{path} of {object} is {found}");
        }
        println!(
            "  each change was reverted or listed, and the commands for immutable fields worked"
        );
        self.kubectl("delete node n1").map(drop)
    }

    fn in_ledger(&self, line: &str) -> Result<String> {
        self.kubectl(&format!("-n ledger {line}"))
    }

    fn create_ledger(&self) -> Result<()> {
        let names = json!({"plural": "tasks", "kind": "Task"});
        let spec = json!({"group": "ledger.example", "scope": "Namespaced", "names": names, "versions": versions("v1beta1")});
        self.create(vec![
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "ledger"}}),
            json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}}),
            json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "tasks.ledger.example"}, "spec": spec}),
        ])?;
        for line in [
            "wait --for=condition=Established crd --all",
            "wait --for=create serviceaccount/default --timeout=3m",
            "label node n1 rack=7 --field-manager=kubelet",
            "create deployment web --image=good --replicas=2",
            "create rolebinding devs --clusterrole=view --group=devs",
            "create configmap frozen --from-literal=mode=good",
            "run done --image=good --restart=Never",
            "run running --image=good --restart=Never",
        ] {
            self.in_ledger(line)?;
        }
        let task = |name: &str| json!({"apiVersion": "ledger.example/v1beta1", "kind": "Task", "metadata": {"name": name, "namespace": "ledger"}, "spec": {"mode": "good"}});
        self.create(vec![task("main"), task("done")])?;
        let patch = json!({"spec": {"versions": versions("v1")}});
        self.kubectl(&format!("patch crd tasks.ledger.example --type=merge -p {patch}")).map(drop)
    }

    fn change_ledger(&self) -> Result<()> {
        for line in [
            "label node n1 rack-",
            "taint node n1 bad=1:NoSchedule",
            "cordon n1",
            "wait node/n1 --for=jsonpath={.spec.taints[?(@.key=='node.kubernetes.io/unschedulable')]} --timeout=3m",
            "autoscale deployment web --min=6 --max=9",
            "wait deploy/web --for=jsonpath={.spec.replicas}=6 --timeout=3m",
            r#"patch hpa web -p {"spec":{"minReplicas":2}}"#,
            "set image deploy/web good=bad",
            r#"patch pod done --subresource=status -p {"status":{"phase":"Succeeded"}}"#,
            r#"patch task done --type=merge -p {"status":{"finishedAt":"2026-11-20T10:00:00Z"}}"#,
            "delete pod/done pod/running task/done rolebinding/devs",
            "create rolebinding devs --clusterrole=admin --group=devs",
            r#"patch cm frozen -p {"immutable":true,"data":{"mode":"bad"}}"#,
            r#"patch task main --type=merge -p {"spec":{"mode":"bad"}}"#,
        ] {
            self.in_ledger(line)?;
        }
        let stored = self.server.records("/registry/ledger.example/tasks/ledger/main")?;
        let has_moved =
            stored.iter().any(|it| it.value.starts_with(br#"{"apiVersion":"ledger.example/v1","#));
        ensure!(has_moved, "the stored version has not changed");
        Ok(())
    }
}

/// The arguments of a printed command, as a shell reads them.
pub(super) fn words(line: &str) -> Result<String> {
    let script = format!("set -- {line}; shift; printf %s \"$*\"");
    Ok(String::from_utf8(checkout::run_quietly(Command::new("sh").args(["-c", &script]))?.stdout)?)
}
