//! Tests a restore of a StatefulSet under faults: a killed operator, an outside scale-up, and members
//! that cannot form a cluster.

use std::fs::{self, File};
use std::process::Child;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use super::node::output_of;
use super::statefulset::{Restores, message};
use super::statefulset_cluster::MEMBERS;
use super::steps::{Trial, WITHIN};

/// The log of the operator that is killed, in the node's directory.
pub const LOG: &str = "log/killed-operator.log";
/// The phases in which the operator must have been killed. It can pass through the others before
/// the signal arrives.
const KILLED_IN: [&str; 5] = ["Planning", "Checking", "Staging", "Activating", "Verifying"];
const OPERATOR: &str = "deploy/rekindle-operator";

/// A process on the node. Dropping it sends SIGKILL.
struct Process<'a> {
    trial: &'a Trial,
    /// The `nsenter` process, whose child does the work.
    parent: Child,
    /// The process ID inside the node.
    pid: String,
}

impl<'a> Process<'a> {
    /// Starts a command, and appends its output to the file `log` in the node's directory.
    fn start(trial: &'a Trial, words: &[&str], log: &str) -> Result<Self> {
        let pid_file = trial.node.path("process.pid");
        fs::write(&pid_file, "")?;
        let shell = ["sh", "-c", "echo $$ >\"$0\"; exec \"$@\"", &pid_file.display().to_string()];
        let log = File::options().create(true).append(true).open(trial.node.path(log))?;
        let mut command = trial.node.enter([&shell, words].concat());
        command.stdout(log.try_clone()?).stderr(log);
        let parent = command.spawn().context("starting a process on the node")?;
        let pid = trial.interrupt.until("the process has started", WITHIN, || {
            Ok(fs::read_to_string(&pid_file)?.strip_suffix('\n').map(str::to_owned))
        })?;
        Ok(Self { trial, parent, pid })
    }
}

impl Drop for Process<'_> {
    fn drop(&mut self) {
        let is_running = matches!(self.parent.try_wait(), Ok(None));
        let kill = ["sh", "-c", "kill -KILL \"$0\"", &self.pid];
        if is_running && output_of(&mut self.trial.node.enter(kill)).is_err() {
            let _ = self.parent.kill();
        }
        let _ = self.parent.wait();
    }
}

impl Restores<'_> {
    /// Restores a live cluster, and kills the operator whenever the restore enters a phase.
    pub fn kill_operator_in_each_phase(&self) -> Result<String> {
        const NAME: &str = "killed";
        self.cluster.put("/before-the-kills", "written")?;
        self.stop_deployed_operator()?;
        self.create(NAME, &json!({"allowLiveCluster": true}))?;
        let watch = [
            "kubectl",
            "--kubeconfig=/etc/kubernetes/admin.conf",
            "--namespace=rekindle",
            "get",
            "etcdrestore",
            NAME,
            "--watch",
            "--output=jsonpath={.status.phase}{\"\\n\"}",
        ];
        let _watch = Process::start(self.trial, &watch, "log/phases.log")?;
        let mut killed_in = Vec::<String>::new();
        while killed_in.last().is_none_or(|phase| phase != "Done") {
            let operator = self.start_operator()?;
            if self.until_new_phase(&killed_in)? == "Staging" {
                self.until_volume_jobs("the Jobs exist", |_| true)?;
            }
            drop(operator);
            let status = self.status(NAME)?;
            let phase = status["phase"].as_str().unwrap_or_default();
            match phase {
                "AwaitingConfirmation" => self.confirm_plan(NAME)?,
                "Staging" => self.scale_up_from_outside()?,
                "Refused" | "RollingBack" | "RolledBack" | "Failed" => {
                    bail!("the restore is {phase} after kills in {killed_in:?}: {status}")
                }
                _ => {}
            }
            killed_in.push(phase.to_owned());
        }
        self.cluster.ensure_keys(&self.keys)?;
        let missed = KILLED_IN.iter().find(|phase| !killed_in.iter().any(|seen| seen == *phase));
        ensure!(missed.is_none(), "the operator was not killed in {missed:?}: {killed_in:?}");
        self.trial.kubectl(&["delete", "lease", "rekindle-operator"])?;
        self.trial.kubectl(&["scale", OPERATOR, "--replicas=1"])?;
        self.trial.kubectl(&["rollout", "status", OPERATOR, "--timeout=120s"])?;
        self.ensure_cleaned_up()?;
        Ok(format!(
            "in {}; no member started after a scale-up in Staging; every member has the keys",
            killed_in.join(", ")
        ))
    }

    /// Stops the operator's pod, and writes a kubeconfig with its service account.
    ///
    /// The kubelet would restart a killed container with a growing delay, so the test runs the
    /// operator as a process on the node instead.
    fn stop_deployed_operator(&self) -> Result<()> {
        let trial = self.trial;
        trial.kubectl(&["scale", OPERATOR, "--replicas=0"])?;
        let pods = ["get", "pods", "-l", "app.kubernetes.io/name=rekindle-operator", "-o", "name"];
        trial.interrupt.until("the operator is gone", WITHIN, || {
            Ok(trial.kubectl(&pods)?.trim().is_empty().then_some(()))
        })?;
        trial.kubectl(&["delete", "lease", "rekindle-operator", "--ignore-not-found"])?;
        let token = trial.kubectl(&["create", "token", "rekindle-operator"])?;
        let cluster = json!({
            "server": "https://192.168.77.10:6443",
            "certificate-authority": "/etc/kubernetes/pki/ca.crt",
        });
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "node",
            "clusters": [{"name": "node", "cluster": cluster}],
            "contexts": [{"name": "node", "context": {"cluster": "node", "user": "operator"}}],
            "users": [{"name": "operator", "user": {"token": token.trim()}}],
        });
        Ok(fs::write(self.path("operator.conf"), config.to_string())?)
    }

    fn start_operator(&self) -> Result<Process<'_>> {
        let program = self.trial.rekindle.display().to_string();
        // With the same name, the operator does not wait for its previous Lease to expire.
        let operator = ["env", "POD_NAME=killed", &program, "operator"];
        let flags = ["--image", &self.trial.image, "--kubeconfig", &self.path("operator.conf")];
        Process::start(self.trial, &[operator, flags].concat(), LOG)
    }

    /// Waits until the watch reports a phase that is not in `known`, and returns it.
    fn until_new_phase(&self, known: &[String]) -> Result<String> {
        self.trial.interrupt.until(&format!("a phase after {known:?}"), WITHIN, || {
            let log = fs::read_to_string(self.path("log/phases.log"))?;
            let last = log.strip_suffix('\n').and_then(|log| log.lines().last());
            let is_new = |phase: &&str| !phase.is_empty() && !known.iter().any(|it| it == phase);
            Ok(last.filter(is_new).map(str::to_owned))
        })
    }

    /// Waits until each member has a Job on its volume for which `is_so` holds.
    fn until_volume_jobs(&self, what: &str, is_so: fn(&Value) -> bool) -> Result<()> {
        let has_claim = |job: &&Value| {
            let volumes = job["spec"]["template"]["spec"]["volumes"].as_array();
            volumes.into_iter().flatten().any(|volume| volume["persistentVolumeClaim"].is_object())
        };
        self.trial.interrupt.until(what, WITHIN, || {
            let jobs = self.cluster.list(&["jobs"])?;
            let count = jobs.iter().filter(has_claim).filter(|job| is_so(job)).count();
            Ok((count >= MEMBERS).then_some(()))
        })
    }

    /// Scales the StatefulSet up while the operator is down, as a GitOps tool would. The fences must
    /// keep every member from starting.
    fn scale_up_from_outside(&self) -> Result<()> {
        let cluster = self.cluster;
        self.until_volume_jobs("the Jobs finish", |job| job["status"]["succeeded"] == 1)?;
        let replicas = format!("--replicas={MEMBERS}");
        cluster.kubectl(&["scale", "statefulset", cluster.name, &replicas])?;
        let has_failed = |pod: &&Value| {
            let container = &pod["status"]["containerStatuses"][0];
            let exit_code = |state: &str| container[state]["terminated"]["exitCode"].as_i64();
            exit_code("state").or(exit_code("lastState")) > Some(0)
        };
        self.trial.interrupt.until("every etcd fails to start on its fence", WITHIN, || {
            let pods = cluster.pods()?;
            let is_ready = |pod: &Value| pod["status"]["containerStatuses"][0]["ready"] == true;
            ensure!(!pods.iter().any(is_ready), "a member started during the restore");
            Ok((pods.iter().filter(has_failed).count() == MEMBERS).then_some(()))
        })
    }

    /// Restores with peer URLs at which no member listens, so that the new cluster has no quorum.
    pub fn roll_back(&self) -> Result<String> {
        const NAME: &str = "rollback";
        let cluster = self.cluster;
        cluster.put("/before-the-rollback", "written")?;
        let (keys, id) = (cluster.keys(0)?, cluster.id(0)?);
        let members: Vec<_> = (0..MEMBERS)
            .map(|member| {
                let url = format!("http://{}:2390", cluster.host(member));
                json!({"name": cluster.pod(member), "peerURLs": [url]})
            })
            .collect();
        let spec = json!({
            "allowLiveCluster": true, "startTimeoutSeconds": 30, "overrides": {"members": members},
        });
        self.create(NAME, &spec)?;
        self.confirm_plan(NAME)?;
        let status = self.until_phase(NAME, "RolledBack")?;
        ensure!(status["restored"].is_object(), "the restore failed before staging: {status}");
        cluster.ensure_keys(&keys)?;
        ensure!(cluster.id(0)? == id, "the cluster ID changed");
        self.ensure_cleaned_up()?;
        Ok(format!("every member has its {} old keys: {}", keys.len(), message(&status)))
    }
}
