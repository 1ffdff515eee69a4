//! Accidents in a namespace in which Helm prunes the old revisions of a release.

use std::fs;
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use xtask::tools;

use super::accounting::words;
use super::{Process, Scene, WITHIN};

const UPGRADES: &str =
    "while :; do helm upgrade --install web ./web -n apps --history-max 3; sleep 2; done";
const UNDO: &str = "undo archive --identity key.txt -n apps";

impl Scene<'_> {
    pub(super) fn undo_beside_pruning(&self) -> Result<()> {
        self.kubectl("create namespace apps")?;
        let chart = self.server.path("web");
        fs::create_dir_all(&chart)?;
        fs::write(chart.join("Chart.yaml"), "{apiVersion: v2, name: web, version: 1.0.0}")?;
        let path = format!("{}:{}", tools::folder("helm")?.display(), std::env::var("PATH")?);
        let mut shell = Command::new("bash");
        shell.args(["-c", UPGRADES]).current_dir(self.server.path("")).env("PATH", path);
        shell.env("KUBECONFIG", self.server.path("kubeconfig")).env("HOME", self.server.path(""));
        let _upgrades = Process(shell.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
        let refusal = self.interrupt.until("the pruning is routine", WITHIN, || {
            Ok(self.rekindle(4, &format!("{UNDO} --dry-run")).ok())
        })?;
        print!("{refusal}");

        // These objects are as young as the pruned ones. Without the key, only the name tells them apart.
        for (key, with_map) in [(" --encryption-config encryption.yaml", true), ("", false)] {
            self.kubectl("-n apps create secret generic signing-key")?;
            if with_map {
                self.kubectl("-n apps create configmap settings")?;
            }
            let map = if with_map { " configmap/settings" } else { "" };
            self.kubectl(&format!("-n apps delete secret/signing-key{map}"))?;
            let undone = self.rekindle(0, &format!("{UNDO}{key} --yes"))?;
            print!("{undone}");
            ensure!(self.count("-n apps secrets --field-selector=type=Opaque")? == 1);
            ensure!(self.count("-n apps configmap/settings")? == 1);
            ensure!(self.count("-n apps secrets -l owner=helm")? <= 3, "a pruned revision is back");
            for command in undone.lines().filter(|line| line.starts_with("  rekindle ")) {
                self.rekindle(0, &format!("{} --dry-run", words(command)?))?;
            }
            if with_map {
                self.kubectl("-n apps delete secret signing-key")?;
            }
        }
        Ok(())
    }
}
