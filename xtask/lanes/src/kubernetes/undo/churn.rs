//! A build system that creates and deletes objects during the whole lane, and accidents among its writes.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use xtask::tools;

use super::accounting::words;
use super::{Process, Scene, WITHIN, now};

/// The period in which the bad patches must be found.
const PERIOD: Duration = Duration::from_secs(240);

const CHURN: &str = "for ((n = 0; ; n++)); do kubectl create secret generic build-$n -n ci; \
    kubectl create configmap build-$n -n ci; kubectl delete secret,configmap build-$n -n ci --wait=false; sleep 3; done";

impl Scene<'_> {
    /// Starts the build system, and waits until `undo` takes its deletions for routine.
    pub(super) fn start_churn(&self, version: &str) -> Result<Process> {
        self.kubectl("create namespace ci")?;
        self.wait_for_archive()?;
        let path = format!("{}:{}", tools::folder(version)?.display(), std::env::var("PATH")?);
        let mut shell = Command::new("bash");
        shell
            .args(["-c", CHURN])
            .env("PATH", path)
            .env("KUBECONFIG", self.server.path("kubeconfig"));
        shell.env("HOME", self.server.path("")).stdout(Stdio::null()).stderr(Stdio::null());
        let churn = Process(shell.spawn()?);
        self.kubectl("-n default create configmap first")?;
        self.kubectl("-n default delete configmap first")?;
        self.interrupt.until("the churn is routine", WITHIN, || {
            let plan = self.rekindle(0, "undo archive --identity key.txt --dry-run")?;
            Ok(plan.contains("(configmaps in ci, secrets in ci)").then_some(()))
        })?;
        Ok(churn)
    }

    pub(super) fn find_accidents(&self) -> Result<()> {
        for line in [
            "-n ci create secret generic registry",
            "create namespace office",
            "-n office create rolebinding former --clusterrole=admin --user=former",
            "-n office create configmap settings --from-literal=mode=good",
            "-n office create deployment web --image=good",
        ] {
            self.kubectl(line)?;
        }
        self.kubectl("-n office delete rolebinding former")?;
        self.wait_for_archive()?;
        let began = now()?;
        self.kubectl("-n office set image deployment/web good=bad")?;
        self.kubectl(r#"-n office patch configmap settings -p {"data":{"mode":"bad"}}"#)?;
        let history = format!(
            "history archive --identity key.txt --encryption-config encryption.yaml --since {began}"
        );
        let end = Instant::now() + PERIOD;
        self.interrupt.until("the period has passed", 2 * PERIOD, || {
            Ok((Instant::now() >= end).then_some(()))
        })?;
        self.wait_for_archive()?;
        let listed = self.rekindle(0, &history)?;
        ensure!(listed.contains("-n ci and "), "the builds are not listed: {listed}");
        print!("{listed}");
        let patches = [
            "(client: kubectl-set)  (fields: spec.template.spec.containers[good].image",
            "(client: kubectl-patch)  (fields: data.mode",
        ];
        ensure!(listed.lines().count() <= 25 && patches.iter().all(|patch| listed.contains(patch)));
        let revert = words(listed.lines().last().context("no command")?)?;
        let reverted = self.rekindle(0, &format!("{revert} --yes"))?;
        ensure!(reverted.contains("restored 2 of 2"), "{reverted}");

        self.kubectl("-n office set image deployment/web good=worse")?;
        self.wait_for_archive()?;
        let versions =
            self.rekindle(0, "history archive deploy/web -n office --identity key.txt")?;
        let revert = words(versions.lines().last().context("no command")?)?;
        self.rekindle(0, &format!("{revert} --yes"))?;
        let image = self.kubectl("-n office get deployment web -o jsonpath={..image}")?;
        ensure!(image.trim() == "good", "the image is {image} after the command of {versions}");

        self.kubectl("-n office delete configmap settings")?;
        print!("{}", self.rekindle(0, "undo archive --identity key.txt --dry-run")?);
        let undone = self.rekindle(0, "undo archive --identity key.txt -n office --yes")?;
        ensure!(undone.ends_with("Restored 1 of 1 object.\n"), "{undone}");
        ensure!(self.count("-n office rolebindings")? == 0, "the revoked RoleBinding is back");

        self.kubectl("-n ci delete secret registry")?;
        // Between two builds, no other Secret shows that the API server still has the key.
        let undo =
            "undo archive --identity key.txt --encryption-config encryption.yaml -n ci --yes";
        let undone = self.rekindle(0, &format!("{undo} --since {began}"))?;
        ensure!(undone.contains("Restored 1 of 1 object.\n"), "{undone}");
        Ok(())
    }
}
