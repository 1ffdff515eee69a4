//! Disaster scenarios: an accidentally deleted namespace, an API server outage, and the loss of etcd's data.

use std::fs;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::node::output_of;
use super::steps::{BACKUPS, Trial, WITHIN};
use crate::runbooks;

/// The configuration with an encrypted archive. The agent has a second one, `etcd`.
const ENCRYPTED: &str = "encrypted";
const ADMIN: &str = "/etc/kubernetes/admin.conf";
/// Objects that `put-back` restores and that must survive the loss of etcd.
const WEB: &str = "\
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: pod, image: 'localhost/pod:pinned', imagePullPolicy: Never}]}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, namespace: shop}
data: {a: b}
";

/// The commands in a section of docs/operator.md, for the encrypted archive and the point `time`.
fn documented<const N: usize>(heading: &str, time: &str) -> Result<[String; N]> {
    let archive = format!("archive-{ENCRYPTED}");
    let words = [("archive-etcd", &*archive), (runbooks::TIME, time)];
    runbooks::section_commands("operator", heading, &words)
}

impl Trial {
    /// Builds a command that runs `line` in a shell on the node, after the documented preparation.
    fn on_node(&self, line: &str) -> Result<Command> {
        let [prepare, _] = documented("Recover when Kubernetes is down", "")?;
        Ok(self.node.enter(["sh", "-ec", &format!("{prepare}\n{line}")]))
    }

    /// Runs the documented `doctor`, which must report a critical problem. Returns its output.
    fn doctor_finds_a_problem(&self) -> Result<String> {
        let [_, doctor] = documented("Recover when Kubernetes is down", "")?;
        let Output { status, stdout, stderr } = self.on_node(&doctor)?.output()?;
        let printed = String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned();
        ensure!(status.code() == Some(10), "{status}: {printed}");
        ensure!(printed.contains("/var/lib/rekindle/config.yaml"), "{printed}");
        Ok(printed)
    }

    /// Runs the command under `heading`, and waits for the workloads. Returns the command's duration.
    fn recover(&self, heading: &str, time: &str) -> Result<Duration> {
        let [recover] = documented(heading, time)?;
        let began = Instant::now();
        let printed = output_of(&mut self.on_node(&format!("{recover} --yes"))?)?;
        ensure!(printed.contains(" this HashKV"), "{printed}");
        let took = began.elapsed();
        self.interrupt.until("kube-apiserver is ready", WITHIN, || {
            Ok(self.node.kubectl(&["get", "--raw", "/readyz"]).ok())
        })?;
        self.node.kubectl(&["-n", "shop", "rollout", "status", "deploy/web", "--timeout=120s"])?;
        Ok(took)
    }

    /// Creates the keys and their Secret with the documented commands, and a configuration for them.
    pub fn encrypts_with_documented_keys(&self) -> Result<String> {
        let directory = self.node.path("keys");
        fs::create_dir(&directory)?;
        let script = documented::<5>("Create the keys", "")?.join("\n");
        let mut shell = self.node.enter(["sh", "-ec", &script]);
        let printed = output_of(shell.current_dir(&directory).env("KUBECONFIG", ADMIN))?;
        let recipients: Vec<_> = printed.lines().filter(|line| line.starts_with("age1")).collect();
        ensure!(recipients.len() == 2, "{printed}");
        self.apply(&format!(
            "apiVersion: rekindle.dev/v1alpha1
kind: EtcdBackupConfiguration
metadata: {{name: {ENCRYPTED}}}
spec:
  localStorage: {{path: {BACKUPS}}}
  capture: {{flushInterval: 1s}}
  encryption: {{recipients: {recipients:?}, identitySecretRef: {{name: backup-identity}}}}
"
        ))?;
        let status = format!("rekindle status {BACKUPS}/archive-{ENCRYPTED}");
        self.interrupt.until("the encrypted archive has a restore point", WITHIN, || {
            Ok(output_of(&mut self.on_node(&status)?).ok())
        })?;
        Ok("the node reads the encrypted archive without flags".to_owned())
    }

    /// Replaces etcd's database with garbage, so that etcd cannot start, and recovers it.
    pub fn recovers_while_etcd_is_down(&self) -> Result<String> {
        self.is_saved()?;
        let database = self.node.path("etcd/member/snap/db");
        fs::remove_file(&database)?;
        fs::write(&database, vec![0xff; 1 << 16])?;
        output_of(&mut self.node.enter(["pkill", "-KILL", "-x", "etcd"]))?;
        self.doctor_finds_a_problem()?;
        let took = self.recover("If etcd is down", "")?;
        self.is_saved()?;
        Ok(format!("recovered in {:.1} s; continuous backup resumed", took.as_secs_f64()))
    }

    /// Waits until the archive has every write made so far. Returns the time of the call.
    fn is_saved(&self) -> Result<String> {
        let time = output_of(Command::new("date").args(["--utc", "+%Y-%m-%dT%H:%M:%S.%3NZ"]))?;
        let time = time.trim().to_owned();
        let mark =
            format!("mark-{}", time.replace([':', '.', 'T', 'Z'], "-").trim_end_matches('-'));
        let made = self.node.kubectl(&["create", "configmap", &mark, "--output=json"])?;
        let made: Value = serde_json::from_str(&made)?;
        let revision =
            made["metadata"]["resourceVersion"].as_str().context("no resourceVersion")?;
        let status = format!("rekindle status {BACKUPS}/archive-{ENCRYPTED}@{revision}");
        self.interrupt.until("the archive has the marker", WITHIN, || {
            Ok(output_of(&mut self.on_node(&status)?).is_ok().then_some(()))
        })?;
        Ok(time)
    }

    pub fn a_namespace_is_deleted_and_put_back(&self) -> Result<String> {
        let path = self.node.path("web.yaml");
        fs::write(&path, WEB)?;
        self.node.kubectl(&["create", "-f", &path.display().to_string()])?;
        self.node.kubectl(&["-n", "shop", "rollout", "status", "deploy/web", "--timeout=60s"])?;
        let time = self.is_saved()?;
        self.node.kubectl(&["delete", "namespace", "shop", "--timeout=120s"])?;
        let began = Instant::now();
        let [put_back] = documented("Restore objects", &time)?;
        output_of(&mut self.on_node(&format!("{put_back} --yes"))?)?;
        self.node.kubectl(&["-n", "shop", "rollout", "status", "deploy/web", "--timeout=60s"])?;
        let found = self.node.kubectl(&[
            "-n",
            "shop",
            "get",
            "configmap",
            "settings",
            "-o",
            "jsonpath={.data.a}",
        ])?;
        ensure!(found == "b", "{found}");
        Ok(format!("the namespace's pods run again after {:.1} s", began.elapsed().as_secs_f64()))
    }

    /// Agents keep taking backups during an API server outage and report them afterwards. Then deletes etcd's data.
    pub fn etcd_is_destroyed(&self) -> Result<String> {
        let manifest = self.node.path("kubernetes/manifests/kube-apiserver.yaml");
        let aside = self.node.path("kube-apiserver.yaml");
        let snapshots = || -> Result<Vec<String>> {
            let files = output_of(&mut self.node.enter(["ls", BACKUPS]))?;
            let names = files.lines().filter(|name| name.starts_with("snapshot-"));
            Ok(names.map(str::to_owned).collect())
        };
        fs::rename(&manifest, &aside)?;
        self.interrupt.until("the API server is unreachable", WITHIN, || {
            Ok(self.node.kubectl(&["get", "--raw", "/readyz"]).is_err().then_some(()))
        })?;
        let last = snapshots()?.pop().unwrap_or_default();
        let began = Instant::now();
        let made = self.interrupt.until("snapshots continue", self.away + WITHIN, || {
            let new: Vec<_> = snapshots()?.into_iter().filter(|name| *name > last).collect();
            Ok((new.len() >= 3 && began.elapsed() >= self.away).then_some(new))
        })?;
        fs::rename(&aside, &manifest)?;
        // The status lists only the newest records.
        let is_told = |record: &Value| record["fileName"] == made[made.len() - 3].as_str();
        let has = |status: &Value| {
            status["records"].as_array().is_some_and(|all| all.iter().any(is_told))
        };
        self.until_status("backups from the outage are reported", has)?;
        *self.saved.borrow_mut() = self.is_saved()?;
        // This object is created after the restore point, so it must not be restored.
        self.node.kubectl(&["create", "configmap", "too-late"])?;
        fs::remove_dir_all(self.node.path("etcd/member"))?;
        // The earlier recovery added this flag, which keeps etcd from starting empty.
        let etcd = self.node.path("kubernetes/manifests/etcd.yaml");
        let text = fs::read_to_string(&etcd)?;
        fs::write(&etcd, text.replace("    - --initial-cluster-state=existing\n", ""))?;
        output_of(&mut self.node.enter(["pkill", "-KILL", "-x", "etcd"]))?;
        Ok(format!(
            "{} snapshots taken during the API server outage and reported later; then etcd's data was deleted",
            made.len()
        ))
    }

    pub fn the_node_has_what_recovers_it(&self) -> Result<String> {
        // The kubelet delays the restart if etcd has crashed recently.
        self.interrupt.until("the kubelet has restarted etcd empty", WITHIN, || {
            Ok(output_of(&mut self.on_node("rekindle endpoint health")?).ok())
        })?;
        let diagnosis = self.doctor_finds_a_problem()?;
        ensure!(diagnosis.contains("WentBack"), "{diagnosis}");
        let began = Instant::now();
        let took = self.recover("If etcd was restarted empty", &self.saved.borrow())?;
        ensure!(
            self.node.kubectl(&["get", "configmap", "too-late"]).is_err(),
            "an object created after the restore point exists"
        );
        let seconds = |time: Duration| time.as_secs_f64();
        Ok(format!(
            "in {:.1} s, with the binary installed on the node; workloads ready after {:.1} s",
            seconds(took),
            seconds(began.elapsed())
        ))
    }

    pub fn is_guarded_on(&self) -> Result<String> {
        let known = self.json(&["get", "ebc", "etcd"])?["status"]["records"].clone();
        let known: Vec<_> = known
            .as_array()
            .into_iter()
            .flatten()
            .map(|it| it["backupTimestamp"].clone())
            .collect();
        ensure!(!known.is_empty(), "the backup records are missing");
        let newest = known[0].as_str().unwrap_or_default().to_owned();
        let is_new =
            |status: &Value| status["records"][0]["backupTimestamp"].as_str() > Some(&*newest);
        self.until_status("backups resume", is_new)?;
        self.until_condition("Capturing", "True", "")?;
        let time = self.is_saved()?;
        self.kubectl(&["delete", "ebc", ENCRYPTED])?;
        Ok(format!("configuration and records restored; continuous backup resumed: {time}"))
    }
}
