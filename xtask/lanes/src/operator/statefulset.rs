//! Tests restores of an etcd StatefulSet: the refusals, a lost quorum, and a clone.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use super::node::output_of;
use super::statefulset_cluster::{CHART, Cluster, DATA, MEMBERS, NAMESPACE, PASSWORD, Shape, USER};
use super::steps::{Trial, WITHIN};
use super::storage;

pub const ADMIN: &str = "/etc/kubernetes/admin.conf";
/// Makes replies between pods pass through iptables, which Services need. Each network namespace
/// has its own value.
const BRIDGE_NETFILTER: &str = "/proc/sys/net/bridge/bridge-nf-call-iptables";
/// The private key of the backups, in the node's directory.
const IDENTITY: &str = "identity.txt";
/// Number of keys that are written before the restore point.
const KEYS: usize = 20;
/// Phases that a restore does not leave by itself.
const FINAL_PHASES: [&str; 3] = ["Done", "RolledBack", "Failed"];

type Step = fn(&mut Restores) -> Result<String>;

/// The steps that every run needs.
const SETUP: &[(&str, Step)] = &[
    ("installed", |test| test.trial.is_installed()),
    ("started", |test| test.start_cluster()),
    ("backed up", |test| test.back_up()),
    ("rights", |test| test.refuse_without_rights()),
];
/// Steps that do not depend on each other. Each one starts and ends with a healthy cluster.
const SCENARIOS: &[(&str, Step)] = &[
    ("quorum", |test| test.refuse_with_quorum()),
    ("unconfirmed", |test| test.leave_unconfirmed()),
    ("unreachable", |test| test.refuse_unreachable()),
    ("armed", |test| test.spend_confirmation()),
    ("rejected", |test| test.survive_rejected_jobs()),
    ("destroyed", |test| test.restore_destroyed_volumes()),
    ("killed", |test| test.kill_operator_in_each_phase()),
    ("rollback", |test| test.roll_back()),
    ("clone", |test| test.restore_clone()),
    ("ordered", |test| test.restore_ordered()),
    ("member", |test| test.replace_members()),
    ("plain-member", |test| test.replace_plain_member()),
    ("older-crd", |test| test.reject_member_with_older_crd()),
    ("charts", |test| test.replace_in_charts()),
];

/// Returns the position of a step that `--from` can name.
pub fn scenario(name: &str) -> Result<usize> {
    let names: Vec<_> = SCENARIOS.iter().map(|(name, _)| *name).collect();
    let position = names.iter().position(|known| *known == name);
    position.with_context(|| format!("unknown step {name}: expected one of {}", names.join(", ")))
}

/// Runs the setup and the scenarios from position `from`, and prints the result of each.
pub fn run(trial: &Trial, from: usize) -> Result<()> {
    let cluster = Cluster { trial, name: "kv", shape: Shape::Bitnami(CHART), first_address: 20 };
    let mut test = Restores { trial, cluster, time: String::new(), keys: Vec::new() };
    for (name, step) in SETUP.iter().chain(&SCENARIOS[from..]) {
        trial.interrupt.check()?;
        let began = Instant::now();
        let observed = step(&mut test).with_context(|| format!("step `{name}`"))?;
        println!("{name:<13} {observed} ({:.0} s)", began.elapsed().as_secs_f64());
    }
    Ok(())
}

/// Returns the state of the restores and of the StatefulSets' namespace, for diagnosing a failure.
pub fn diagnostics(trial: &Trial) -> String {
    let show = |words: &[&str]| {
        let printed = trial.node.kubectl(words).unwrap_or_else(|error| format!("{error}\n"));
        format!("--- kubectl {}\n{printed}", words.join(" "))
    };
    let agents = "app.kubernetes.io/name=rekindle-agent";
    let mut text = show(&["-n", "rekindle", "logs", "-l", agents, "--tail=40"]);
    text += &show(&["-n", NAMESPACE, "get", "sts,jobs,pods,pvc,pv,secrets", "-o", "wide"]);
    text += &show(&["-n", NAMESPACE, "get", "events", "--sort-by=.lastTimestamp"]);
    let pods = trial.node.kubectl(&["-n", NAMESPACE, "get", "pods", "-o", "name"]);
    for pod in pods.unwrap_or_default().lines() {
        text += &show(&["-n", NAMESPACE, "logs", pod, "--tail=20"]);
    }
    let mut find = Command::new("find");
    find.arg(trial.node.path("volumes")).args(["-maxdepth", "3", "-printf", "%M %U %P\\n"]);
    text += &format!("--- volumes\n{}", output_of(&mut find).unwrap_or_default());
    if let Ok(log) = fs::read_to_string(trial.node.path(super::statefulset_faults::LOG)) {
        text += &format!("--- the operator that was killed\n{log}");
    }
    text + &show(&["-n", "rekindle", "get", "etcdrestores", "-o", "yaml"])
}

/// The state of the StatefulSet test.
pub struct Restores<'a> {
    pub trial: &'a Trial,
    /// The cluster that is backed up and restored.
    pub cluster: Cluster<'a>,
    /// The restore point, a whole second in RFC 3339.
    time: String,
    /// The cluster's keys at the restore point.
    pub keys: Vec<Value>,
}

impl Restores<'_> {
    fn start_cluster(&self) -> Result<String> {
        let node = &self.trial.node;
        output_of(&mut node.enter(["sh", "-c", "echo 1 >\"$0\"", BRIDGE_NETFILTER]))
            .context("pods cannot reach each other's Services without the br_netfilter module")?;
        self.trial.has_a_bucket()?;
        node.kubectl(&["create", "namespace", NAMESPACE])?;
        let restricted = "pod-security.kubernetes.io/enforce=restricted";
        node.kubectl(&["label", "namespace", NAMESPACE, restricted])?;
        self.trial.interrupt.until("the namespace has a service account", WITHIN, || {
            Ok(self.cluster.kubectl(&["get", "serviceaccount", "default"]).ok())
        })?;
        self.cluster.create(MEMBERS)?;
        self.cluster.ensure_keys(&[])?;
        self.cluster.etcdctl(0, &["user", "add", &format!("root:{PASSWORD}")])?;
        self.cluster.etcdctl(0, &["user", "grant-role", "root", "root"])?;
        output_of(&mut node.enter([
            "etcdctl",
            "--endpoints",
            &self.cluster.endpoint(0),
            "auth",
            "enable",
        ]))?;
        fs::create_dir(node.path("plugins"))?;
        symlink(&self.trial.rekindle, node.path("plugins/kubectl-rekindle"))?;
        Ok(format!("{MEMBERS} members reach each other's Services, in a restricted namespace"))
    }

    /// Configures continuous backup, and writes keys before and after the restore point.
    fn back_up(&mut self) -> Result<String> {
        let endpoints: Vec<_> = (0..MEMBERS).map(|member| self.cluster.endpoint(member)).collect();
        self.trial.configure(&format!(
            "{{etcd: {{endpoints: {}, username: root, userSecretRef: {{name: kv, namespace: {NAMESPACE}, \
             keys: {{password: etcd-root-password}}}}}}, podTemplate: {{labels: {{team: db}}}}, \
             remoteStorage: {}, capture: {{flushInterval: 1s}}, \
             encryption: {{recipients: [{}], identitySecretRef: {{name: identity}}}}}}",
            json!(endpoints),
            storage::remote("prod"),
            self.create_identity()?
        ))?;
        let advice = self.trial.until_condition("Ready", "False", "may not read it")?;
        let grant = advice.split('`').nth(1).context("the message has no command")?;
        output_of(&mut self.trial.node.enter([
            "env",
            &format!("KUBECONFIG={ADMIN}"),
            "sh",
            "-ec",
            grant,
        ]))?;
        // After this, every change reaches the archive through the change log, with its time.
        self.write_and_archive("/first")?;
        self.trial.until_condition("Capturing", "True", "")?;
        for number in 0..KEYS {
            self.cluster.put(&format!("/keys/{number:02}"), &format!("value {number}"))?;
        }
        self.write_and_archive("/before")?;
        self.keys = self.cluster.keys(0)?;
        // The whole second must be after all of those writes and before the following ones.
        thread::sleep(Duration::from_secs(1));
        let now = output_of(Command::new("date").args(["--utc", "+%Y-%m-%dT%H:%M:%SZ"]))?;
        self.time = now.trim().to_owned();
        thread::sleep(Duration::from_secs(1));
        self.cluster.put("/keys/00", "changed")?;
        self.cluster.etcdctl(0, &["del", "/keys/01"])?;
        self.write_and_archive("/after")?;
        Ok(format!(
            "{} keys at {}, then 3 changes; a pod wrote all of them to MinIO, encrypted",
            self.keys.len(),
            self.time
        ))
    }

    /// Creates a key pair and the Secret with its private key. Returns the public key.
    fn create_identity(&self) -> Result<String> {
        let identity = self.path(IDENTITY);
        let init = ["archive", "init", &self.path("unused-archive"), "--generate-keys", &identity];
        output_of(&mut self.trial.rekindle(&init))?;
        let file = format!("--from-file=identity={identity}");
        self.trial.kubectl(&["create", "secret", "generic", "identity", &file])?;
        let text = fs::read_to_string(&identity)?;
        let recipient = text.split_whitespace().find(|word| word.starts_with("age1"));
        recipient.map(str::to_owned).context("the key file has no public key")
    }

    /// Writes a key, and waits until the archive's latest restore point has it.
    fn write_and_archive(&self, key: &str) -> Result<()> {
        self.cluster.put(key, "written")?;
        let words = ["keys", &storage::archive(), key, "--identity", &self.path(IDENTITY)];
        let mut last = String::new();
        let what = format!("the archive has {key}");
        let found = self.trial.interrupt.until(&what, WITHIN, || {
            match output_of(&mut self.trial.of_bucket(&words)) {
                Ok(printed) if printed.contains(key) => return Ok(Some(())),
                Ok(printed) => last = printed,
                Err(error) => last = format!("{error:#}"),
            }
            // Each attempt downloads a backup, which competes with the agent for the processor.
            thread::sleep(Duration::from_millis(500));
            Ok(None)
        });
        found.with_context(|| format!("last response: {last}"))
    }

    /// A restore is refused without the rights, and goes on by itself once they are granted.
    fn refuse_without_rights(&self) -> Result<String> {
        self.create("no-rights", &json!({"allowLiveCluster": true}))?;
        let message = message(&self.until_phase("no-rights", "Refused")?);
        let advice = format!("--restore-namespace {NAMESPACE}");
        ensure!(message.contains("rekindle operator manifests"), "{message}");
        ensure!(message.replace('=', " ").contains(&advice), "{message}");
        let image = &self.trial.image;
        let words = ["operator", "manifests", "--image", image, "--restore-namespace", NAMESPACE];
        let path = self.path("manifests.yaml");
        fs::write(&path, output_of(&mut self.trial.rekindle(&words))?)?;
        self.trial.node.kubectl(&["apply", "--server-side", "-f", &path])?;
        self.trial.interrupt.until("the restore has the rights", WITHIN, || {
            Ok((self.status("no-rights")?["phase"] != "Refused").then_some(()))
        })?;
        self.until_phase("no-rights", "AwaitingConfirmation")?;
        self.delete("no-rights")?;
        Ok(format!("planned once they were granted; before that: {message}"))
    }

    fn refuse_with_quorum(&self) -> Result<String> {
        let before = self.observe()?;
        self.create("quorum", &json!({}))?;
        let message = message(&self.until_phase("quorum", "Refused")?);
        ensure!(message.contains("quorum") && message.contains("allowLiveCluster"), "{message}");
        self.delete("quorum")?;
        ensure!(self.observe()? == before, "a refused restore changed the cluster");
        Ok(message)
    }

    fn leave_unconfirmed(&self) -> Result<String> {
        let before = self.observe()?;
        self.create("unconfirmed", &json!({"allowLiveCluster": true}))?;
        let plan = self.until_phase("unconfirmed", "AwaitingConfirmation")?["plan"].clone();
        ensure!(plan["members"].as_array().map(Vec::len) == Some(MEMBERS), "{plan}");
        ensure!(plan["revision"].as_i64() < plan["latestRevision"].as_i64(), "{plan}");
        let id = plan["id"].as_str().context("the plan has no ID")?;
        self.confirm("unconfirmed", &"0".repeat(id.len()))?;
        self.ensure_cleaned_up()?;
        // There is no event to wait for: the operator must do nothing.
        thread::sleep(Duration::from_secs(3));
        let status = self.status("unconfirmed")?;
        ensure!(status["phase"] == "AwaitingConfirmation", "{status}");
        self.delete("unconfirmed")?;
        self.kubectl_restore(self.cluster, &["--allow-live-cluster", "--dry-run"])?;
        ensure!(self.observe()? == before, "an unconfirmed plan changed the cluster");
        Ok(format!(
            "the plan has revision {} of {}; another plan's ID and --dry-run changed nothing",
            plan["revision"], plan["latestRevision"]
        ))
    }

    /// Wipes one volume and replaces another, then restores with the kubectl plugin.
    fn restore_destroyed_volumes(&self) -> Result<String> {
        let cluster = self.cluster;
        let survivor = cluster.volume(0)?;
        let database = fs::metadata(survivor.join(DATA).join("member/snap/db"))?.ino();
        fs::remove_dir_all(cluster.volume(1)?.join(DATA))?;
        cluster.kubectl(&["delete", "pvc", &cluster.claim(2), "--wait=false"])?;
        cluster.offer_volume(2, "replacement")?;
        cluster.kubectl(&["delete", "pod", &cluster.pod(1), &cluster.pod(2), "--timeout=60s"])?;
        self.trial.interrupt.until("the quorum is lost", WITHIN, || {
            Ok(cluster.etcdctl(0, &["get", "any"]).is_err().then_some(()))
        })?;
        cluster.until_ready(0)?;
        let began = Instant::now();
        let printed = self.kubectl_restore(cluster, &["--to-time", &self.time, "--yes"])?;
        let took = began.elapsed().as_secs_f64();
        cluster.ensure_keys(&self.keys)?;
        ensure!(cluster.volume(2)?.ends_with("replacement"), "the claim kept its old volume");
        let owner = fs::metadata(survivor.join(DATA))?.uid();
        ensure!(owner == USER, "the data directory belongs to user {owner}");
        let old = find_inode(&survivor, database)?;
        let directory = old.iter().next().unwrap_or_default().to_string_lossy();
        ensure!(directory != DATA, "the old database is still in the data directory");
        ensure!(printed.contains(&*directory), "the output does not name {directory}: {printed}");
        self.ensure_cleaned_up()?;
        Ok(format!(
            "2 of {MEMBERS} volumes; restored to {} in {took:.0} s; every member has the {} keys; \
             the old database is {}; the temporary Secret is gone",
            self.time,
            self.keys.len(),
            old.display()
        ))
    }

    /// Restores the latest point into a StatefulSet that has never had a pod or a claim.
    fn restore_clone(&self) -> Result<String> {
        self.write_and_archive("/cloned")?;
        let keys = self.cluster.keys(0)?;
        let clone = Cluster {
            name: "copy",
            shape: Shape::Plain("Parallel"),
            first_address: 30,
            ..self.cluster
        };
        clone.create(0)?;
        self.kubectl_restore(clone, &["--yes"])?;
        clone.ensure_keys(&keys)?;
        let (id, original) = (clone.id(0)?, self.cluster.id(0)?);
        ensure!(id != original, "the clone has the original's cluster ID");
        clone.put("/only-in-the-clone", "written")?;
        self.cluster.ensure_keys(&keys)?;
        self.ensure_cleaned_up()?;
        clone.delete()?;
        Ok(format!(
            "{MEMBERS} new members have the latest {} keys, as cluster {id:x}; \
             the original {original:x} is unchanged",
            keys.len()
        ))
    }

    /// Returns the path of a file in the node's directory.
    pub fn path(&self, name: &str) -> String {
        self.trial.node.path(name).display().to_string()
    }

    /// Runs `kubectl rekindle restore` on the node, and returns its output.
    pub fn kubectl_restore(&self, cluster: Cluster, flags: &[&str]) -> Result<String> {
        let script = "export PATH=\"$0:$PATH\"; exec timeout 300 kubectl rekindle restore \"$@\"";
        let shell = ["sh", "-c", script, &self.path("plugins"), cluster.name];
        let source = ["--configuration", "etcd", "--target-namespace", NAMESPACE];
        let words = [&shell[..], &source, &["--kubeconfig", ADMIN], flags].concat();
        let output = self.trial.node.enter(words).output()?;
        let printed = [output.stdout, output.stderr].concat();
        let printed = String::from_utf8_lossy(&printed);
        ensure!(output.status.success(), "kubectl rekindle restore: {}\n{printed}", output.status);
        Ok(printed.into_owned())
    }

    /// Creates an EtcdRestore to the restore point, with the additional spec fields in `more`.
    pub fn create(&self, name: &str, more: &Value) -> Result<()> {
        let mut spec = more.clone();
        spec["statefulSet"] = json!({"name": self.cluster.name, "namespace": NAMESPACE});
        spec["source"] = json!({"configuration": "etcd"});
        spec["point"] = json!({"time": self.time});
        let restore = json!({
            "apiVersion": "rekindle.dev/v1alpha1", "kind": "EtcdRestore",
            "metadata": {"name": name}, "spec": spec,
        });
        self.trial.apply(&restore.to_string()).map(drop)
    }

    pub fn confirm(&self, name: &str, plan: &str) -> Result<()> {
        let patch = json!({"spec": {"confirm": plan}}).to_string();
        self.trial.kubectl(&["patch", "etcdrestore", name, "--type=merge", "-p", &patch]).map(drop)
    }

    /// Waits for the plan of a restore, and confirms it.
    pub fn confirm_plan(&self, name: &str) -> Result<()> {
        let status = self.until_phase(name, "AwaitingConfirmation")?;
        self.confirm(name, status["plan"]["id"].as_str().context("the plan has no ID")?)
    }

    pub fn delete(&self, name: &str) -> Result<()> {
        self.trial.kubectl(&["delete", "etcdrestore", name, "--timeout=60s"]).map(drop)
    }

    pub fn status(&self, name: &str) -> Result<Value> {
        Ok(self.trial.json(&["get", "etcdrestore", name])?["status"].clone())
    }

    /// Waits until a restore is in `phase`, and returns its status. Fails if it stops in another.
    pub fn until_phase(&self, name: &str, phase: &str) -> Result<Value> {
        self.trial.interrupt.until(&format!("restore {name} is {phase}"), WITHIN, || {
            let status = self.status(name)?;
            let found = status["phase"].as_str().unwrap_or_default();
            if found == phase {
                return Ok(Some(status));
            }
            let is_unexpected_plan = phase == "Refused" && found == "AwaitingConfirmation";
            if found == "Refused" || FINAL_PHASES.contains(&found) || is_unexpected_plan {
                bail!("restore {name} is {found}, expected {phase}: {}", message(&status));
            }
            thread::sleep(Duration::from_millis(400));
            Ok(None)
        })
    }

    /// Waits until the StatefulSet's namespace has no temporary Secret.
    pub fn ensure_cleaned_up(&self) -> Result<()> {
        self.trial.interrupt.until("the temporary Secret is deleted", WITHIN, || {
            Ok(self
                .cluster
                .list(&["secrets", "-l", "rekindle.dev/restore"])?
                .is_empty()
                .then_some(()))
        })
    }

    /// Returns everything that a restore must leave alone until it is confirmed.
    pub fn observe(&self) -> Result<Value> {
        let cluster = self.cluster;
        let set = cluster.json(&["get", "statefulset", cluster.name])?;
        let pods: Vec<_> =
            cluster.pods()?.iter().map(|pod| pod["metadata"]["uid"].clone()).collect();
        let mut find = Command::new("find");
        let files = output_of(find.arg(self.path("volumes")).args(["-maxdepth", "3"]))?;
        Ok(json!([set["metadata"]["generation"], pods, files, cluster.keys(0)?]))
    }
}

/// Returns the message in a restore's status.
pub fn message(status: &Value) -> String {
    status["message"].as_str().unwrap_or_default().to_owned()
}

/// Returns the path of the file with this inode number, relative to `volume`.
pub fn find_inode(volume: &Path, inode: u64) -> Result<PathBuf> {
    let mut find = Command::new("find");
    find.arg(volume).args(["-inum", &inode.to_string(), "-name", "db", "-printf", "%P"]);
    let path = output_of(&mut find)?;
    ensure!(!path.is_empty(), "the old database is missing from {}", volume.display());
    Ok(path.into())
}
