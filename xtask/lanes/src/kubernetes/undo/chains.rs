//! Restores chains of owners, which the garbage collector remembers as deleted.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::{Scene, WITHIN, now};

/// Each kind owns the next.
const KINDS: [&str; 4] = ["Shop", "Database", "Replica", "Secret"];
const API_VERSION: &str = "chain.example/v1";
const CHAINS: usize = 50;
const ROUNDS: usize = 5;
const ALL: &str = "-n chains shops,databases,replicas,secrets";

fn definition(kind: &str) -> Value {
    let plural = format!("{}s", kind.to_lowercase());
    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": schema});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.chain.example"), "labels": {"lane": "chains"}},
        "spec": {"group": "chain.example", "scope": "Namespaced", "names": {"plural": plural, "kind": kind}, "versions": [version]},
    })
}

fn object(kind: &str, name: &str, owner: Option<&Value>) -> Value {
    let reference = |owner: &Value| {
        let (name, uid) = (&owner["metadata"]["name"], &owner["metadata"]["uid"]);
        json!({"apiVersion": API_VERSION, "kind": owner["kind"], "name": name, "uid": uid, "controller": true, "blockOwnerDeletion": true})
    };
    let metadata = json!({"name": name, "namespace": "chains", "ownerReferences": Vec::from_iter(owner.map(reference))});
    json!({"apiVersion": if kind == "Secret" { "v1" } else { API_VERSION }, "kind": kind, "metadata": metadata})
}

impl Scene<'_> {
    pub(super) fn undo_chains(&self) -> Result<()> {
        self.kubectl("create namespace chains")?;
        self.create(KINDS[..3].iter().map(|kind| definition(kind)).collect())?;
        self.kubectl("wait --for=condition=Established crd --all")?;
        let mut owners = Vec::new();
        for kind in KINDS {
            let level =
                (0..CHAINS).map(|number| object(kind, &format!("n{number}"), owners.get(number)));
            owners = self.create(level.collect())?;
        }
        self.wait_for_collector()?;
        for round in 1..=ROUNDS {
            let undo = self.delete_chains()?;
            let printed = self.rekindle(0, &undo)?;
            ensure!(!printed.contains("did not react"), "{printed}");
            let left = self.count_after_changes()?;
            ensure!(
                left == CHAINS * KINDS.len(),
                "round {round}: {left} objects are left\n{printed}"
            );
            ensure!(
                !self.kubectl("-n kube-system get leases")?.contains("rekindle"),
                "a Lease is left"
            );
            println!(
                "  round {round}: all {left} objects have survived changes to their owner references"
            );
        }
        // Without the reset, the undo may itself notice the loss.
        self.command(&(self.delete_chains()? + " --skip-gc-reset")).output()?;
        let left = self.count_after_changes()?;
        ensure!(left < CHAINS * KINDS.len(), "this garbage collector no longer needs its reset");
        println!("  without the reset of the garbage collector, {left} objects are left");
        Ok(())
    }

    /// Returns the command that undoes the deletion.
    fn delete_chains(&self) -> Result<String> {
        let began = now()?;
        self.kubectl("delete crd -l lane=chains --timeout=3m")?;
        self.interrupt.until("the Secrets are collected", WITHIN, || {
            Ok((self.count("-n chains secrets")? == 0).then_some(()))
        })?;
        Ok(format!(
            "undo archive --identity key.txt --encryption-config encryption.yaml --yes --since {began}"
        ))
    }

    /// The collector checks an owner again when a reference to it no longer blocks its deletion.
    fn count_after_changes(&self) -> Result<usize> {
        self.wait_for_collector()?;
        for blocks in [false, true] {
            let names = self.kubectl("get -n chains databases,replicas,secrets -o name")?;
            let patch = json!([{"op": "replace", "path": "/metadata/ownerReferences/0/blockOwnerDeletion", "value": blocks}]);
            let names = names.split_whitespace().collect::<Vec<_>>().join(" ");
            // The collector may delete an object first. The count shows that.
            let patched = self.kubectl(&format!("-n chains patch {names} --type=json -p {patch}"));
            self.wait_for_collector()?;
            if patched.is_err() && self.count(ALL)? == CHAINS * KINDS.len() {
                patched?;
            }
        }
        self.count(ALL)
    }

    /// Waits until the collector watches every kind, and has worked through its queue.
    fn wait_for_collector(&self) -> Result<()> {
        let orphan = |kind: &str| {
            let owner = json!({"kind": "Shop", "metadata": {"name": "missing", "uid": "missing"}});
            object(kind, "orphan", Some(&owner))
        };
        self.create(KINDS.map(orphan).into())?;
        self.interrupt.until("the orphans are collected", WITHIN, || {
            Ok((self.count(&format!("{ALL} --field-selector=metadata.name=orphan"))? == 0)
                .then_some(()))
        })
    }
}
