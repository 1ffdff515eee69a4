//! Runs the incident page's commands for a deletion, with the node's API server and controllers.

use anyhow::{Context, Result, ensure};

use super::machine::said;
use super::steps::{Trial, WITHIN};
use crate::runbooks;

impl Trial {
    /// Deletes and changes objects in the namespace `shop`, and repairs each damage.
    pub(super) fn repairs_deletions(&self) -> Result<String> {
        let config = self.node.path("agent.yaml").display().to_string();
        let archive = self.archive();
        let revision = self.wait_for_archive("before-deletion")?;
        let point = format!("@{revision}");
        let words =
            [(runbooks::CONFIG, &*config), (runbooks::ARCHIVE, &*archive), ("@10m", &*point)];
        let [list, namespace, object, _] = runbooks::commands(runbooks::UNDO, &words)?;
        let [history, put_back] = runbooks::commands(runbooks::REVERT, &words)?;
        let run = |line: &str| said(&mut self.typed(line)?);
        let file = self.node.path("snapshot.db").display().to_string();
        run(&format!("rekindle save {file} --config {config}"))?;
        let uids = self.shop(&["get", "deploy,secret", "--output=jsonpath={..metadata.uid}"])?;

        self.shop(&["delete", "namespace", "shop"])?;
        self.wait_for_archive("deleted-namespace")?;
        run(&list)?;
        run(&format!("{namespace} --yes"))?;
        self.ensure_web_runs().context("after undo of the namespace")?;

        self.shop(&["delete", "deploy/web", "--cascade=foreground"])?;
        self.wait_for_archive("deleted-deployment")?;
        run(&format!("{object} --yes"))?;
        self.ensure_web_runs().context("after undo of the deployment")?;
        let now = self.shop(&["get", "deploy,secret", "--output=jsonpath={..metadata.uid}"])?;
        ensure!(now == uids, "the UIDs changed from {uids} to {now}");

        self.shop(&["scale", "deploy/web", "--replicas=1"])?;
        self.wait_for_archive("scaled")?;
        run(&history)?;
        run(&format!("{put_back} --yes"))?;
        self.ensure_web_runs().context("after put-back of the deployment")?;

        self.shop(&["delete", "namespace", "shop"])?;
        run(&format!("rekindle put-back {file} -n shop --yes"))?;
        self.ensure_web_runs().context("after put-back from a snapshot file")?;
        Ok("undo and put-back have restored a namespace and a deployment, and its pods run".into())
    }

    fn shop(&self, words: &[&str]) -> Result<String> {
        self.node.kubectl(&[&["-n", "shop"], words].concat())
    }

    /// Checks the pods themselves, because a restored deployment has its old status at first.
    fn ensure_web_runs(&self) -> Result<()> {
        let running = ["get", "pods", "-l", "app=web", "--field-selector=status.phase=Running"];
        self.interrupt.until("two pods of web run", WITHIN, || {
            let pods = self.shop(&[&running[..], &["--output=name"]].concat())?;
            let replicas =
                self.shop(&["get", "deploy/web", "--output=jsonpath={.spec.replicas}"])?;
            Ok((pods.lines().count() == 2 && replicas == "2").then_some(()))
        })
    }
}
