//! Undoes `helm uninstall` of a chart that has cluster-scoped objects.

use std::fs;

use anyhow::{Context, Result, ensure};

use super::{Scene, now};

const TEMPLATES: &str = "
apiVersion: v1
kind: ServiceAccount
metadata: {name: operator}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: operator}
data: {revision: '{{ .Release.Revision }}'}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: operator}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: operator}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: operator}
subjects: [{kind: ServiceAccount, name: operator, namespace: operator}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: operator}
";
const UNDO: &str = "undo archive --identity key.txt --encryption-config encryption.yaml --yes";
const CLUSTER_SCOPED: &str = "clusterroles,clusterrolebindings,validatingwebhookconfigurations \
                              --field-selector=metadata.name=operator";

impl Scene<'_> {
    pub(super) fn undo_helm_uninstall(&self) -> Result<()> {
        let chart = self.server.path("operator");
        fs::create_dir_all(chart.join("templates"))?;
        fs::write(chart.join("Chart.yaml"), "{apiVersion: v2, name: operator, version: 1.0.0}")?;
        fs::write(chart.join("templates/all.yaml"), TEMPLATES)?;
        self.helm("install operator ./operator -n operator --create-namespace")?;

        // The deletions of the previous part would belong to the same burst.
        let began = now()?;
        self.helm("uninstall operator -n operator")?;
        let printed = self.rekindle(0, &format!("{UNDO} -n operator --since {began}"))?;
        ensure!(
            printed.contains("Not selected, but deleted") && self.count(CLUSTER_SCOPED)? == 0,
            "{printed}"
        );
        let rest = printed.lines().rev().find_map(|line| line.trim().strip_prefix("rekindle "));
        self.rekindle(0, &format!("{} --yes", rest.context("no command for the rest")?))?;
        self.upgrade("its namespace, and then the printed command")?;

        let began = now()?;
        self.helm("uninstall operator -n operator --keep-history")?;
        self.rekindle(4, &format!("{UNDO} --since {began}"))?;
        self.rekindle(0, &format!("{UNDO} --since {began} --include-terminating"))?;
        self.upgrade("an uninstall that kept the history")?;

        // Without the key, `undo` cannot tell the versions of the release apart.
        let began = now()?;
        self.helm("uninstall operator -n operator")?;
        fs::write(self.server.path("none.yaml"), "kind: EncryptionConfiguration")?;
        let blind = format!("{} --since {began}", UNDO.replace("encryption.yaml", "none.yaml"));
        self.kubectl("-n operator create secret generic other")?;
        let printed = self.rekindle(0, &blind)?;
        ensure!(printed.contains("`helm rollback`"), "{printed}");
        self.helm("rollback operator 3 -n operator")?;
        self.upgrade("a release that cannot be decrypted, and `helm rollback`")
    }

    fn upgrade(&self, undone: &str) -> Result<()> {
        ensure!(self.count(CLUSTER_SCOPED)? == 3, "cluster-scoped objects are missing");
        self.helm("upgrade operator ./operator -n operator")?;
        println!("  helm upgrades the release after the undo of {undone}");
        Ok(())
    }
}
