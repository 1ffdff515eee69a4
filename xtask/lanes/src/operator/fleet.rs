//! Load test of one operator with many configurations.

use std::fmt::Write;
use std::fs::{self, File};
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::node::output_of;
use super::steps::Trial;

const ETCDS: usize = 10;
const CONFIGURATIONS: usize = 200;
const HOST: &str = "192.168.77.10";
/// The first client port and the first peer port.
const PORTS: (usize, usize) = (13_000, 14_000);
/// Timeout for all agents to start, sized for two cores.
const BEGIN_WITHIN: Duration = Duration::from_secs(400);
/// Length of the idle measurement. Routine status is reported every two minutes, in one burst if the agents started
/// together.
const RESTS_FOR: Duration = Duration::from_secs(120);
const CHANGES: usize = 20;

/// Small etcd instances on the node's network. They stop with the node.
struct Etcds(Vec<Child>);

impl Drop for Etcds {
    fn drop(&mut self) {
        for child in &mut self.0 {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Trial {
    /// Measures the cost of 200 configurations for 10 clusters.
    pub fn fleet(&self) -> Result<()> {
        println!("installed     {}", self.is_installed()?);
        let etcds = self.start_etcds()?;
        self.has_a_bucket()?;
        let mut text = String::new();
        for number in 0..CONFIGURATIONS {
            let port = PORTS.0 + number % ETCDS;
            let _ = write!(
                text,
                "apiVersion: rekindle.dev/v1alpha1\nkind: EtcdBackupConfiguration\nmetadata: {{name: c{number:03}}}\nspec:\n  \
                 etcd: {{endpoints: ['http://{HOST}:{port}']}}\n  schedule: '@every 1h'\n  remoteStorage: {}\n---\n",
                super::storage::remote(&format!("fleet/c{number:03}")),
            );
        }
        let began = Instant::now();
        self.apply(&text)?;
        self.interrupt.until("all configurations are ready", BEGIN_WITHIN, || {
            std::thread::sleep(Duration::from_secs(2));
            let all = self.json(&["get", "ebc"])?;
            let items = all["items"].as_array().context("no items")?;
            let is_ready =
                |it: &&Value| super::steps::condition(&it["status"], "Ready")["status"] == "True";
            Ok((items.iter().filter(is_ready).count() == CONFIGURATIONS).then_some(()))
        })?;
        println!(
            "ready         {CONFIGURATIONS} configurations of {ETCDS} clusters after {:.0} s",
            began.elapsed().as_secs_f64()
        );
        println!("changes       {}", self.changes_are_told()?);
        println!("upgraded      {}", self.definitions_are_replaced_under_load()?);
        let before = self.requests()?;
        std::thread::sleep(RESTS_FOR);
        let at_rest = (self.requests()? - before) / (RESTS_FOR.as_secs_f64() / 60.0);
        println!("at rest       {at_rest:.0} requests for our resources in a minute");
        ensure!(
            at_rest <= CONFIGURATIONS as f64,
            "more than one request per configuration per minute"
        );
        let memory = self.operator_memory()?;
        println!("memory        the operator uses {memory} MiB");
        ensure!(memory <= 128, "the operator uses more than 128 MiB");
        drop(etcds);
        Ok(())
    }

    fn start_etcds(&self) -> Result<Etcds> {
        let mut etcds = Etcds(Vec::new());
        for number in 0..ETCDS {
            let data = self.node.path(&format!("fleet-{number}")).display().to_string();
            let client = format!("http://{HOST}:{}", PORTS.0 + number);
            let peer = format!("http://{HOST}:{}", PORTS.1 + number);
            let mut command = self.node.enter([
                "etcd",
                "--name=a",
                "--data-dir",
                &data,
                "--listen-client-urls",
                &client,
                "--advertise-client-urls",
                &client,
                "--listen-peer-urls",
                &peer,
                "--initial-advertise-peer-urls",
                &peer,
                "--initial-cluster",
                &format!("a={peer}"),
            ]);
            let log = File::create(self.node.path(&format!("log/fleet-{number}.log")))?;
            command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
            etcds.0.push(command.spawn().context("starting etcd")?);
        }
        Ok(etcds)
    }

    /// Measures the time from a configuration change until the agents' Secret contains it.
    fn changes_are_told(&self) -> Result<String> {
        let mut took = Vec::new();
        for number in 0..CHANGES {
            let name = format!("c{:03}", number * 7);
            let group = self.json(&["get", "ebc", &name])?["status"]["agents"]
                .as_str()
                .context("no agents are assigned to the configuration")?
                .to_owned();
            let schedule = format!("@every {}m", 100 + number);
            let patch = format!("{{\"spec\": {{\"schedule\": \"{schedule}\"}}}}");
            let path = self.node.path("told");
            let began = Instant::now();
            self.kubectl(&["patch", "ebc", &name, "--type=merge", "-p", &patch])?;
            self.interrupt.until("the Secret is updated", Duration::from_secs(30), || {
                let encoded = self.kubectl(&[
                    "get",
                    "secret",
                    &group,
                    "-o",
                    "jsonpath={.data.config\\.json}",
                ])?;
                fs::write(&path, encoded)?;
                let told =
                    output_of(std::process::Command::new("base64").arg("--decode").arg(&path))?;
                Ok(told.contains(&schedule).then_some(()))
            })?;
            took.push(began.elapsed().as_secs_f64());
        }
        took.sort_by(f64::total_cmp);
        let (median, most) = (took[CHANGES / 2], took[CHANGES - 1]);
        Ok(format!(
            "{CHANGES} changes, propagated in {median:.2} s (median), {most:.2} s (max), including kubectl's run time"
        ))
    }

    /// Repeatedly removes a field from the CRD and adds it again while configurations change.
    fn definitions_are_replaced_under_load(&self) -> Result<String> {
        let agents = || {
            let label = "app.kubernetes.io/name=rekindle-agent";
            self.kubectl(&["get", "pods", "-l", label, "-o", "jsonpath={.items[*].metadata.uid}"])
        };
        let (before, ends) = (agents()?, AtomicBool::new(false));
        let new = self.node.path("manifests.yaml").display().to_string();
        let without = r#"[{"op": "remove", "path": "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/timeZone"}]"#;
        let definition = "crd/etcdbackupconfigurations.rekindle.dev";
        let node = &self.node;
        let (told, times) = std::thread::scope(|scope| {
            let replacing = scope.spawn(|| -> Result<usize> {
                let mut times = 0;
                while !ends.load(Ordering::SeqCst) {
                    node.kubectl(&["patch", definition, "--type=json", "-p", without])?;
                    node.kubectl(&["apply", "--server-side", "--force-conflicts", "-f", &new])?;
                    times += 1;
                }
                Ok(times)
            });
            let told = self.changes_are_told();
            ends.store(true, Ordering::SeqCst);
            (told, replacing.join())
        });
        let times = times.map_err(|_| anyhow::anyhow!("replacing definitions panicked"))??;
        let all = self.json(&["get", "ebc"])?;
        let items = all["items"].as_array().context("no items")?;
        let is_ready =
            |it: &&Value| super::steps::condition(&it["status"], "Ready")["status"] == "True";
        let ready = items.iter().filter(is_ready).count();
        ensure!(ready == CONFIGURATIONS, "{ready} of {CONFIGURATIONS} are ready");
        ensure!(agents()? == before, "agents were restarted");
        Ok(format!("{times} times under load: {}; no agent restarted", told?))
    }

    /// Counts the API server's completed requests for Rekindle resources. Watches are excluded because they stay open.
    fn requests(&self) -> Result<f64> {
        let metrics = self.node.kubectl(&["get", "--raw", "/metrics"])?;
        let is_ours = |line: &&str| {
            line.starts_with("apiserver_request_total")
                && line.contains("group=\"rekindle.dev\"")
                && !line.contains("verb=\"WATCH\"")
        };
        let counts = metrics
            .lines()
            .filter(is_ours)
            .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        Ok(counts.sum())
    }

    /// Returns the operator's resident memory in MiB.
    fn operator_memory(&self) -> Result<u64> {
        let pids = output_of(&mut self.node.enter(["pgrep", "-f", "rekindle operator --listen"]))?;
        let pid = pids.lines().next().context("no operator runs")?.to_owned();
        let status = output_of(&mut self.node.enter(["cat", &format!("/proc/{pid}/status")]))?;
        let line = status.lines().find(|line| line.starts_with("VmRSS")).context("no VmRSS")?;
        let kib: u64 = line.split_whitespace().nth(1).context("no VmRSS")?.parse()?;
        Ok(kib / 1024)
    }
}
