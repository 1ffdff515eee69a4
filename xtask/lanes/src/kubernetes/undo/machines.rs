//! Deletions of objects that stand for something outside Kubernetes: a machine, and a disk.

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::Scene;
use super::accounting::words;

const UNDO: &str = "undo archive --identity key.txt --yes";

impl Scene<'_> {
    pub(super) fn undo_registered_node(&self) -> Result<()> {
        let register = |range: &str| {
            let spec = json!({"podCIDR": range, "podCIDRs": [range], "providerID": range});
            let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n2"}, "spec": spec});
            self.create(vec![node])
        };
        register("10.244.1.0/24")?;
        self.kubectl("label node n2 pool=db")?;
        self.kubectl("taint node n2 dedicated=db:NoSchedule")?;
        self.kubectl("delete node n2")?;
        register("10.244.3.0/24")?;
        let printed = self.rekindle(1, &format!("{UNDO} node/n2"))?;
        let command = printed.lines().find(|line| line.starts_with("  rekindle "));
        print!(
            "{}",
            self.rekindle(0, &format!("{} --yes", words(command.context("no command")?)?))?
        );
        let fields =
            "{.metadata.labels.pool},{.spec.podCIDR},{.spec.taints[?(@.key==\"dedicated\")].value}";
        let node = self.kubectl(&format!("get node n2 -o jsonpath={fields}"))?;
        ensure!(node == "db,10.244.3.0/24,db", "{node}");
        self.kubectl("delete node n2").map(drop)
    }

    /// A finalizer holds the claim, as a pod would.
    pub(super) fn undo_terminating_claim(&self) -> Result<()> {
        let (size, modes) = (json!({"storage": "1Gi"}), ["ReadWriteOnce"]);
        let volume = json!({
            "capacity": size, "accessModes": modes, "persistentVolumeReclaimPolicy": "Delete",
            "csi": {"driver": "disks.example", "volumeHandle": "disk"},
        });
        let claim =
            json!({"resources": {"requests": size}, "accessModes": modes, "volumeName": "disk"});
        let held =
            json!({"name": "disk", "namespace": "default", "finalizers": ["disks.example/used"]});
        self.create(vec![
            json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "disk"}, "spec": volume}),
            json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": held, "spec": claim}),
        ])?;
        self.kubectl("wait --for=jsonpath={.status.phase}=Bound pvc/disk --timeout=3m")?;
        self.kubectl("delete pvc disk --wait=false")?;
        let plan = self.rekindle(0, &format!("{UNDO} pvc/disk --dry-run -w json"))?;
        ensure!(plan.contains(r#""note":"volumeAtRisk""#), "{plan}");
        print!("{}", self.rekindle(4, &format!("{UNDO} pvc/disk"))?);
        self.rekindle(0, &format!("{UNDO} pvc/disk --include-terminating"))?;
        ensure!(self.kubectl("get pvc disk -o jsonpath={.metadata.deletionTimestamp}")?.is_empty());
        Ok(())
    }
}
