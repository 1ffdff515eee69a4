//! Fault tests for the operator (a kill at each API call, a node power loss), and checks of its dashboard and metrics.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::interposed::{self, API, HERE};
use super::node::output_of;
use super::steps::{BACKUPS, Trial, WITHIN};
use super::storage;

/// Upper bound on the API calls of one reconcile.
const CALLS_MAX: usize = 100;
/// Number of API calls at which the operator is killed during a backup.
const OF_BACKUP: usize = 12;
const ADMIN: &str = "--kubeconfig=/etc/kubernetes/admin.conf";
const FORWARDED: u16 = 18_379;
/// The Go module that contains the Prometheus Operator CRDs.
const PROMETHEUS_OPERATOR: &str = "github.com/prometheus-operator/prometheus-operator@v0.92.1";
const MONITORS: [&str; 2] = ["servicemonitors", "prometheusrules"];

/// The work requested from the operator.
#[derive(Clone, Copy)]
enum Want {
    Change,
    Backup,
}

impl Trial {
    /// Forwards a port to the operator's dashboard, as a user would. On the node, an agent already uses port 8379.
    fn forward(&self) -> Result<Child> {
        let ports = format!("{FORWARDED}:8379");
        let words = [
            "kubectl",
            ADMIN,
            "-n",
            "rekindle",
            "port-forward",
            "deploy/rekindle-operator",
            &ports,
        ];
        let mut command = self.node.enter(words);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command.spawn().context("starting kubectl port-forward")
    }

    /// Fetches a page of the operator's dashboard with curl on the node.
    fn ask(&self, path: &str, token: Option<&str>) -> Result<String> {
        let url = format!("http://localhost:{FORWARDED}{path}");
        let shown = token.map(|token| format!("Authorization: Bearer {token}"));
        let shown = shown.iter().flat_map(|shown| ["--header", shown]);
        let words = ["curl", "--silent", "--show-error", "--max-time", "20", &url].into_iter();
        output_of(&mut self.node.enter(words.chain(shown)))
    }

    pub fn all_agents_have_one_dashboard(&self) -> Result<String> {
        let mut forward = self.forward()?;
        let secret =
            self.kubectl(&["get", "secret", "rekindle-access", "-o", "jsonpath={.data.token}"])?;
        let file = self.node.path("token.base64");
        fs::write(&file, secret)?;
        let token = output_of(Command::new("base64").arg("--decode").arg(file))?;
        let overview = self.interrupt.until("the overview has the cluster", WITHIN, || {
            Ok(self.ask("/", Some(&token)).ok().filter(|page| page.contains("/clusters/etcd")))
        })?;
        ensure!(overview.contains("can be restored"), "{overview}");
        let anonymous = self.ask("/", None)?;
        ensure!(
            !anonymous.contains("/clusters/etcd"),
            "the dashboard is visible without a token: {anonymous}"
        );
        let points = self.ask("/clusters/etcd/points", Some(&token))?;
        ensure!(points.contains("All clusters") && points.contains("Restore points"), "{points}");
        let live = self.ask("/api/v1/clusters/etcd/members", Some(&token))?;
        ensure!(live.contains("node1"), "{live}");
        let metrics = self.ask("/metrics", None)?;
        let of_agent = "rekindle_serving_members{instance=\"node1\",cluster=\"etcd\"} 1";
        ensure!(metrics.contains(of_agent), "{metrics}");
        let _ = forward.kill();
        let _ = forward.wait();
        self.is_monitored()?;
        Ok(format!(
            "the overview, the agent's pages and its metrics work; Kubernetes accepts {}",
            MONITORS.join(" and ")
        ))
    }

    /// Checks that the monitoring manifests are valid against the Prometheus Operator CRDs.
    fn is_monitored(&self) -> Result<()> {
        let got =
            output_of(Command::new("go").args(["mod", "download", "-json", PROMETHEUS_OPERATOR]))?;
        let got: Value = serde_json::from_str(&got)?;
        let folder =
            PathBuf::from(got["Dir"].as_str().context("`go mod download` printed no directory")?);
        for kind in MONITORS {
            let file = format!("example/prometheus-operator-crd/monitoring.coreos.com_{kind}.yaml");
            let path = self.node.path("monitor.yaml");
            fs::copy(folder.join(file), &path)?;
            self.node.kubectl(&["apply", "--server-side", "-f", &path.display().to_string()])?;
            let name = format!("crd/{kind}.monitoring.coreos.com");
            self.node.kubectl(&["wait", "--for=condition=Established", &name, "--timeout=60s"])?;
        }
        let manifests = output_of(&mut self.rekindle(&["operator", "manifests", "--monitoring"]))?;
        self.apply(&manifests).map(drop)
    }

    /// Each requested change or backup must be applied exactly once, whichever API call the operator is killed at.
    pub fn an_operator_is_killed_at_each_call(&self) -> Result<String> {
        self.kubectl(&["scale", "deploy/rekindle-operator", "--replicas=0"])?;
        let left = ["get", "pods", "-l", "app.kubernetes.io/name=rekindle-operator", "-o", "name"];
        self.interrupt.until("the operator is gone", WITHIN, || {
            Ok(self.kubectl(&left)?.trim().is_empty().then_some(()))
        })?;
        // A previously killed operator may still hold the Lease.
        self.kubectl(&["delete", "lease", "rekindle-operator"])?;
        let port = API.rsplit(':').next().unwrap_or_default();
        let words = ["kubectl", ADMIN, "proxy", "--port", port];
        let mut proxy = self
            .node
            .enter(words)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .context("no kubectl")?;
        let through = self.node.path("through.conf");
        fs::write(
            &through,
            format!(
                "apiVersion: v1\nkind: Config\ncurrent-context: a\nclusters: [{{name: a, cluster: {{server: 'http://{HERE}'}}}}]\ncontexts: [{{name: a, context: {{cluster: a, user: a}}}}]\nusers: [{{name: a, user: {{}}}}]\n"
            ),
        )?;
        let (mut wishes, mut calls) = (0, Vec::new());
        for (want, when) in [
            (Want::Change, "before"),
            (Want::Change, "after"),
            (Want::Backup, "before"),
            (Want::Backup, "after"),
        ] {
            // The first calls are the same for both requests, so a backup skips them. A backup waits for its agent, and
            // the operator keeps making calls meanwhile.
            let of_backups = calls.first().map_or(1, |calls: &usize| calls.saturating_sub(3));
            let numbers = match want {
                Want::Change => 1..CALLS_MAX,
                Want::Backup => of_backups..of_backups + OF_BACKUP,
            };
            let last = numbers.end;
            for number in numbers {
                self.interrupt.check()?;
                wishes += 1;
                if self.ends_at(number, when, want, wishes, &through)? || number + 1 == last {
                    calls.push(number);
                    break;
                }
            }
        }
        let _ = proxy.kill();
        let _ = proxy.wait();
        self.kubectl(&["scale", "deploy/rekindle-operator", "--replicas=1"])?;
        // Each request has its own base backup, and capture pauses for 10 seconds between snapshots.
        let within = WITHIN + Duration::from_secs(10) * u32::try_from(2 * OF_BACKUP)?;
        let all = self.interrupt.until("all requested backups are done", within, || {
            let all = self.json(&["get", "eb"])?["items"].as_array().cloned().unwrap_or_default();
            let is_done = all.iter().all(|it| it["status"]["phase"] == "Done");
            Ok(is_done.then_some(all))
        })?;
        for backup in &all {
            let records = backup["status"]["records"].as_array().cloned().unwrap_or_default();
            let mut jobs: Vec<_> = records.iter().map(|it| it["job"].to_string()).collect();
            let made = jobs.len();
            jobs.sort();
            jobs.dedup();
            ensure!(made > 0 && made == jobs.len(), "missing or duplicate job: {backup}");
        }
        let agents =
            self.json(&["get", "ds,secret", "-l", "app.kubernetes.io/name=rekindle-agent"])?;
        let agents = agents["items"].as_array().map_or(0, Vec::len);
        ensure!(agents == 2, "expected 2 agent objects, found {agents}");
        Ok(format!(
            "killed before each of {} calls and after each of {} for a configuration change, and up to calls {} and {} for a \
             backup: the last change is applied, and each requested backup ran once",
            calls[0], calls[1], calls[2], calls[3]
        ))
    }

    /// Requests a change or a backup and runs an operator until API call `number`. Returns whether the operator
    /// finished before that call.
    fn ends_at(
        &self,
        number: usize,
        when: &str,
        want: Want,
        wish: usize,
        through: &Path,
    ) -> Result<bool> {
        let (ttl, name) = (10_000 + wish, format!("call-{wish}"));
        match want {
            Want::Change => {
                let patch = format!("{{\"spec\": {{\"localStorage\": {{\"ttl\": {ttl}}}}}}}");
                self.kubectl(&["patch", "ebc", "etcd", "--type=merge", "-p", &patch])?;
            }
            Want::Backup => {
                self.apply(&format!(
                    "apiVersion: rekindle.dev/v1alpha1\nkind: EtcdBackup\nmetadata: {{name: {name}}}\nspec: {{configuration: etcd}}\n"
                ))?;
            }
        }
        let stop = self.node.path("stop");
        let _ = fs::remove_file(&stop);
        // Run a copy, because a later build may have replaced the xtask binary on disk.
        let copy = self.node.path("xtask");
        if !copy.exists() {
            fs::copy("/proc/self/exe", &copy)?;
        }
        let xtask = copy.display().to_string();
        let (program, number) = (self.rekindle.display().to_string(), number.to_string());
        let (stops, through) = (stop.display().to_string(), through.display().to_string());
        let words = [
            &*xtask,
            "operator",
            "--interposed",
            &number,
            when,
            &stops,
            &program,
            "operator",
            "--image",
            &self.image,
            "--kubeconfig",
            &through,
        ];
        let log = fs::File::create(self.node.path("log/interposed.log"))?;
        let mut command = self.node.enter(words);
        // Reuse the pod name, so that the operator does not wait for its previous Lease to expire.
        command.env("POD_NAME", "tried").stdout(log.try_clone()?).stderr(log);
        let mut operator = command.spawn().context("starting the operator")?;
        let is_done = self.interrupt.until("the operator is killed or finishes", WITHIN, || {
            if let Some(status) = operator.try_wait()? {
                let log = fs::read_to_string(self.node.path("log/interposed.log"))?;
                ensure!(status.code() == Some(interposed::ENDED.into()), "{status}: {log}");
                return Ok(Some(false));
            }
            let is_done = match want {
                Want::Change => self.config()?.contains(&format!("\"ttl\": {ttl}")),
                Want::Backup => self.json(&["get", "eb", &name])?["status"]["phase"] == "Done",
            };
            Ok(is_done.then_some(true))
        })?;
        fs::write(&stop, "")?;
        operator.wait()?;
        Ok(is_done)
    }

    /// Simulates a power loss while backups are running. Backups must resume after the reboot.
    pub fn a_node_is_rebooted(&self) -> Result<String> {
        let before =
            self.json(&["get", "ebc", "etcd"])?["status"]["records"][0]["backupTimestamp"].clone();
        *self.minio.borrow_mut() = None;
        let began = Instant::now();
        self.node.reboot()?;
        self.interrupt.until("kube-apiserver is ready", WITHIN, || {
            Ok(self.node.kubectl(&["get", "--raw", "/readyz"]).ok())
        })?;
        let ready = began.elapsed();
        self.start_minio()?;
        let is_new =
            |status: &Value| status["records"][0]["backupTimestamp"].as_str() > before.as_str();
        self.until_status("backups resume", is_new)?;
        self.until_condition("Ready", "True", "Restorable")?;
        self.until_condition("Capturing", "True", "")?;
        let archive = format!("{BACKUPS}/archive-etcd");
        output_of(&mut self.rekindle(&["archive", "verify", &archive, "--level", "read"]))?;
        output_of(&mut self.of_bucket(&[
            "archive",
            "verify",
            &storage::archive(),
            "--level",
            "read",
        ]))?;
        Ok(format!(
            "the API server is back after {:.0} s, backups after {:.0} s, both archives are intact",
            ready.as_secs_f64(),
            began.elapsed().as_secs_f64()
        ))
    }
}
