//! Upgrades an installation of an earlier release with the manifests of this one.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::image::EARLIER;
use super::node::output_of;
use super::steps::{BACKUPS, Trial, WITHIN};

const AGENTS: &str = "ds/rekindle-control-plane";

fn files(status: &Value) -> Vec<Value> {
    let runs =
        status["records"].as_array().into_iter().flatten().filter(|it| it["result"] == "Done");
    runs.map(|run| run["fileName"].clone()).filter(Value::is_string).collect()
}

impl Trial {
    pub fn upgrade(&self, earlier: &Path) -> Result<()> {
        let path = self.node.path("manifests.yaml");
        fs::write(
            &path,
            output_of(Command::new(earlier).args(["operator", "manifests", "--image", EARLIER]))?,
        )?;
        self.node.kubectl(&["apply", "--server-side", "-f", &path.display().to_string()])?;
        self.node.kubectl(&[
            "wait",
            "--for=condition=Established",
            "crd",
            "--all",
            "--timeout=60s",
        ])?;
        self.configure(&format!(
            "{{schedule: '@every 20s', localStorage: {{path: {BACKUPS}}}, capture: {{}}, \
             encryption: {{unencrypted: true}}}}"
        ))?;
        self.until_condition("Capturing", "True", "")?;
        let (before, _) = self.until_status("a snapshot", |status| !files(status).is_empty())?;
        ensure!(self.agent_image()? == EARLIER, "the agents do not run the earlier release");
        println!("earlier       continuous backup runs, and {} is saved", files(&before)[0]);

        println!("upgraded      {}", self.is_installed()?);
        self.interrupt.until("the agents have the new image", WITHIN, || {
            Ok((self.agent_image()? != EARLIER).then_some(()))
        })?;
        self.kubectl(&["rollout", "status", AGENTS, "--timeout=120s"])?;
        let file = self.next_snapshot()?;
        let is_listed = |status: &Value| files(status).contains(&Value::from(&*file));
        let (after, _) = self.until_status("the new snapshot is listed", is_listed)?;
        ensure!(
            files(&before).iter().all(|old| files(&after).contains(old)),
            "records were lost: {after}"
        );
        self.until_condition("Capturing", "True", "")?;
        let archive = format!("{BACKUPS}/archive-etcd");
        output_of(&mut self.rekindle(&["archive", "verify", &archive]))
            .context("verifying the archive")?;
        println!("continued     the schedule saved {file}; the earlier records remain");
        Ok(())
    }

    fn agent_image(&self) -> Result<Value> {
        Ok(self.json(&["get", AGENTS])?["spec"]["template"]["spec"]["containers"][0]["image"]
            .take())
    }
}
