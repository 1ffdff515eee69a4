//! The test steps for the node, and their expected results.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use xtask::interrupt::Interrupt;

use super::machine::{Node, said};
use crate::runbooks;

const WATCH: &str = "watch.log";
pub(super) const WITHIN: Duration = Duration::from_secs(120);
/// Kinds excluded from the comparison, because they change on their own or are not stored objects.
const PASSING: [&str; 4] =
    ["events", "events.events.k8s.io", "leases.coordination.k8s.io", "componentstatuses"];
/// Fields that must be unchanged after recovery. `status` is excluded because controllers rewrite it.
const PARTS: [&str; 8] =
    ["spec", "data", "rules", "roleRef", "subjects", "webhooks", "value", "secrets"];
const IMAGE: &str = "localhost/pod:pinned";

/// Returns a Deployment that runs `image`.
fn deployment(name: &str, replicas: u32, image: &str) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": { "name": name, "namespace": "shop" },
        "spec": {
            "replicas": replicas,
            "selector": { "matchLabels": { "app": name } },
            "template": {
                "metadata": { "labels": { "app": name } },
                "spec": {
                    "containers": [{ "name": "pod", "image": image, "imagePullPolicy": "Never" }],
                },
            },
        },
    })
}

/// The node, with its backup agent and a watching client as background processes.
pub struct Trial {
    pub(super) node: Node,
    rekindle: PathBuf,
    pub(super) interrupt: Interrupt,
    background: std::cell::RefCell<Vec<Child>>,
    before: std::cell::RefCell<Before>,
}

/// The cluster's state just before the data loss.
#[derive(Default)]
struct Before {
    time: String,
    objects: BTreeMap<String, Value>,
    /// Container ID and restart count, by pod.
    containers: BTreeMap<String, Value>,
}

impl Trial {
    pub fn new(node: Node, rekindle: PathBuf, interrupt: Interrupt) -> Result<Self> {
        let config = format!(
            "state: {state}\nlisten: off\nclusters:\n- name: node\n  manifest: /etc/kubernetes/manifests/etcd.yaml\n  \
             archives: [{{place: {archive}}}]\n  capture: {{flushInterval: 1s}}\n",
            state = node.path("state").display(),
            archive = node.path("archive").display(),
        );
        fs::write(node.path("agent.yaml"), config)?;
        let (background, before) = Default::default();
        Ok(Self { node, rekindle, interrupt, background, before })
    }

    /// Returns the agent log, for diagnosing a failure.
    pub fn said(&self) -> String {
        fs::read_to_string(self.node.path("agent.log")).unwrap_or_default()
    }

    /// Runs all steps and prints the result of each.
    pub fn run(&self) -> Result<()> {
        type Step = fn(&Trial) -> Result<String>;
        const STEPS: &[(&str, Step)] = &[
            ("guarded", Trial::is_guarded),
            ("filled", Trial::is_filled),
            ("destroyed", Trial::is_destroyed),
            ("looked at", Trial::is_known_to_be_empty),
            ("refused", Trial::guesses_nothing),
            ("wrong flag", Trial::takes_back_what_does_not_start),
            ("recovered", Trial::recovers),
            ("objects", Trial::every_object_is_as_it_was),
            ("pods", Trial::pods_run_on),
            ("watchers", Trial::who_watches_sees_it),
            ("guarded on", Trial::is_guarded_on),
            ("alone", Trial::comes_back_alone),
            ("objects", Trial::every_object_is_as_it_was),
            ("pods", Trial::pods_run_on),
            ("deletions", Trial::repairs_deletions),
        ];
        for (name, step) in STEPS {
            println!("{name:<10} {}", step(self).with_context(|| format!("step `{name}`"))?);
        }
        Ok(())
    }

    pub(super) fn archive(&self) -> String {
        self.node.path("archive").display().to_string()
    }

    fn rekindle(&self, words: &[&str]) -> Command {
        let config = self.node.path("agent.yaml").display().to_string();
        let program = self.rekindle.display().to_string();
        self.node.enter([&[&*program], words, &["--config", &config]].concat())
    }

    /// Returns the commands of docs/incident.md that apply to one member, adapted to this node.
    fn page(&self) -> Result<[String; 7]> {
        let config = self.node.path("agent.yaml").display().to_string();
        let (archive, before) = (self.archive(), self.before.borrow());
        let words = [
            (runbooks::CONFIG, config.as_str()),
            (runbooks::ARCHIVE, archive.as_str()),
            (runbooks::TIME, before.time.as_str()),
            ("https://10.0.0.2:2379,https://10.0.0.3:2379", "https://127.0.0.1:2379"),
        ];
        let [check, doctor] = runbooks::commands(runbooks::DIAGNOSE, &words)?;
        let [_, recover] = runbooks::commands(runbooks::QUORUM_LOST, &words)?;
        let [plan_back, back] = runbooks::commands(runbooks::EARLIER_TIME, &words)?;
        let [undo] = runbooks::commands(runbooks::ROLL_BACK, &words)?;
        let [_, _, replace] = runbooks::commands(runbooks::MEMBER_DOWN, &words)?;
        Ok([check, doctor, recover, plan_back, back, undo, replace])
    }

    /// Builds a command that runs a shell line in the node, with rekindle in `PATH`.
    pub(super) fn typed(&self, line: &str) -> Result<Command> {
        let folder = self.rekindle.parent().context("the binary has no parent directory")?;
        let line = format!("PATH={}:$PATH\n{line}", folder.display());
        Ok(self.node.enter(["sh", "-c", line.as_str()]))
    }

    /// Starts a background process and writes its output to `log`.
    fn start(&self, mut command: Command, log: &str) -> Result<()> {
        let file = File::create(self.node.path(log))?;
        command.stdout(file.try_clone()?).stderr(file).stdin(Stdio::null());
        self.background.borrow_mut().push(command.spawn()?);
        Ok(())
    }

    fn log(&self, name: &str) -> String {
        fs::read_to_string(self.node.path(name)).unwrap_or_default()
    }

    fn is_guarded(&self) -> Result<String> {
        said(&mut self.rekindle(&["archive", "init", &self.archive(), "--unencrypted"]))?;
        self.start(self.rekindle(&["agent"]), "agent.log")?;
        self.interrupt.until("continuous backup has started", WITHIN, || {
            Ok(self.said().contains("continuous backup started").then_some(()))
        })?;
        Ok("the agent continuously backs up the manifest's etcd".to_owned())
    }

    fn is_filled(&self) -> Result<String> {
        let node = &self.node;
        // The `waits` Deployment stays unready until it is given an image that exists.
        for (name, replicas, image) in [("web", 2, IMAGE), ("waits", 1, "localhost/none")] {
            let path = node.path(&format!("{name}.json"));
            fs::write(&path, deployment(name, replicas, image).to_string())?;
        }
        node.kubectl(&["create", "namespace", "shop"])?;
        node.kubectl(&["-n", "shop", "create", "configmap", "settings", "--from-literal=a=b"])?;
        node.kubectl(&["-n", "shop", "create", "secret", "generic", "key", "--from-literal=c=d"])?;
        for name in ["web.json", "waits.json"] {
            node.kubectl(&["create", "-f", &node.path(name).display().to_string()])?;
        }
        node.kubectl(&["-n", "shop", "rollout", "status", "deploy/web", "--timeout=60s"])?;
        let mut watch = Command::new(node.path("kubectl"));
        watch.args(["-n", "shop", "rollout", "status", "deploy/waits"]);
        self.start(watch, WATCH)?;
        self.interrupt.until("the watch has started", WITHIN, || {
            Ok(self.log(WATCH).contains("0 of 1 updated replicas").then_some(()))
        })?;
        let objects = self.objects()?;
        let containers = self.containers()?;
        let time = said(Command::new("date").args(["--utc", "+%Y-%m-%dT%H:%M:%S.%3NZ"]))?;
        let time = time.trim().to_owned();
        let count = objects.len();
        *self.before.borrow_mut() = Before { time, objects, containers };
        let revision = self.wait_for_archive("mark")?;
        Ok(format!("{count} objects, up to revision {revision}"))
    }

    /// Simulates the worst case: etcd restarts on an empty data directory.
    fn is_destroyed(&self) -> Result<String> {
        self.node.kubectl(&["-n", "shop", "delete", "configmap", "settings"])?;
        fs::remove_dir_all(self.node.path("etcd/member"))?;
        said(&mut self.node.enter(["pkill", "-KILL", "-x", "etcd"]))?;
        self.interrupt.until("an empty etcd is serving", WITHIN, || {
            let health = self.rekindle(&["check", "--write-out=json"]).output()?;
            let health: Value = serde_json::from_slice(&health.stdout).unwrap_or_default();
            let revision = health["members"][0]["revision"].as_i64();
            Ok(revision.filter(|revision| (1..200).contains(revision)))
        })?;
        Ok("the kubelet has started etcd on an emptied directory: healthy, and empty".to_owned())
    }

    /// The empty cluster reports itself healthy. `doctor` must detect the data loss from the backups.
    fn is_known_to_be_empty(&self) -> Result<String> {
        let [check, doctor, ..] = self.page()?;
        let Output { stdout, stderr, .. } = self.typed(&check)?.output()?;
        let (printed, told) = (String::from_utf8_lossy(&stdout), String::from_utf8_lossy(&stderr));
        ensure!(printed.contains("1 of 1 voting members are available"), "{printed}\n{told}");
        let Output { status, stdout, stderr } = self.typed(&doctor)?.output()?;
        let (printed, told) = (String::from_utf8_lossy(&stdout), String::from_utf8_lossy(&stderr));
        ensure!(status.code() == Some(10), "{status}:\n{printed}\n{told}");
        let found = printed.lines().find(|line| line.contains("WentBack"));
        Ok(found.with_context(|| format!("no WentBack:\n{printed}\n{told}"))?.to_owned())
    }

    /// Both `recover` and `replace` must refuse to run while the member is serving.
    fn guesses_nothing(&self) -> Result<String> {
        let [_, _, recover, .., replace] = self.page()?;
        let refused = |line: &str| -> Result<String> {
            let Output { status, stderr, .. } = self.typed(&format!("{line} --yes"))?.output()?;
            let said = String::from_utf8_lossy(&stderr).into_owned();
            ensure!(status.code() == Some(4), "{status}: {said}");
            Ok(said.lines().find(|line| line.starts_with("error")).unwrap_or_default().to_owned())
        };
        refused(&replace)?;
        refused(&recover)
    }

    /// With an invalid flag in the manifest, the restored etcd does not start. The recovery must be rolled back.
    fn takes_back_what_does_not_start(&self) -> Result<String> {
        let manifest = self.node.path("kubernetes/manifests/etcd.yaml");
        let good = fs::read_to_string(&manifest)?;
        let wrong = good.replacen("    - --name=", "    - --no-such-flag=1\n    - --name=", 1);
        ensure!(wrong != good, "the manifest has no name:\n{good}");
        fs::write(&manifest, &wrong)?;
        let began = Instant::now();
        let Output { status, stderr, .. } = self.recover()?;
        let told = String::from_utf8_lossy(&stderr).into_owned();
        ensure!(
            !status.success() && told.contains("all hosts were rolled back"),
            "{status}: {told}"
        );
        let after = fs::read_to_string(&manifest).context("the manifest was not put back")?;
        ensure!(after == wrong, "the manifest has changed:\n{after}");
        fs::write(&manifest, good)?;
        Ok(format!("etcd did not start; rolled back after {:.1} s", began.elapsed().as_secs_f64()))
    }

    fn recover(&self) -> Result<Output> {
        let [_, _, _, _, recover, ..] = self.page()?;
        Ok(self.typed(&format!("{recover} --yes"))?.output()?)
    }

    fn recovers(&self) -> Result<String> {
        let [_, _, _, plan, _, undo, _] = self.page()?;
        let planned = said(&mut self.typed(&plan)?)?;
        ensure!(planned.contains("All members will be restored"), "{planned}");
        let began = Instant::now();
        let Output { status, stdout, stderr } = self.recover()?;
        let (printed, told) = (String::from_utf8_lossy(&stdout), String::from_utf8_lossy(&stderr));
        ensure!(status.success(), "{status}:\n{printed}\n{told}");
        ensure!(printed.contains("members report this HashKV"), "{printed}");
        let took = began.elapsed();
        self.interrupt.until("kube-apiserver is ready", WITHIN, || {
            Ok(self.node.kubectl(&["get", "--raw", "/readyz"]).ok())
        })?;
        let (took, ready) = (took.as_secs_f64(), began.elapsed().as_secs_f64());
        let undo = runbooks::of_recovery(&undo, &printed)?;
        let planned = said(&mut self.typed(&format!("{undo} --dry-run"))?)?;
        ensure!(planned.contains("will move the old data back"), "{planned}");
        let line = |name: &str| printed.lines().find(|it| it.starts_with(name)).unwrap_or_default();
        Ok(format!("in {took:.1} s, kube-apiserver ready after {ready:.1} s; {}", line("verified")))
    }

    fn every_object_is_as_it_was(&self) -> Result<String> {
        let (before, after) = (self.before.borrow(), self.objects()?);
        for (name, object) in &before.objects {
            let found = after.get(name).with_context(|| format!("{name} is missing"))?;
            ensure!(found == object, "{name} was\n{object}\nand is\n{found}");
        }
        let new: Vec<_> = after.keys().filter(|name| !before.objects.contains_key(*name)).collect();
        ensure!(new.is_empty(), "unexpected objects: {new:?}");
        Ok(format!("all {} objects are unchanged, and none were added", after.len()))
    }

    /// Checks that no container was restarted.
    fn pods_run_on(&self) -> Result<String> {
        let after =
            self.interrupt.until("pods can be listed", WITHIN, || Ok(self.containers().ok()))?;
        let before = &self.before.borrow().containers;
        ensure!(
            !before.is_empty() && *before == after,
            "containers changed from\n{before:?}\nto\n{after:?}"
        );
        Ok(format!("{} pods still run in their original containers", after.len()))
    }

    /// A client that watches from a revision before the recovery must be forced to relist.
    fn who_watches_sees_it(&self) -> Result<String> {
        ensure!(!self.log(WATCH).contains("success"), "{}", self.log(WATCH));
        let image = format!("pod={IMAGE}");
        self.node.kubectl(&["-n", "shop", "set", "image", "deploy/waits", &image])?;
        self.interrupt.until("the watcher sees the rollout", WITHIN, || {
            Ok(self.log(WATCH).contains("successfully rolled out").then_some(()))
        })?;
        Ok("a watch started before the recovery receives new changes".to_owned())
    }

    fn is_guarded_on(&self) -> Result<String> {
        let revision = self.wait_for_archive("later")?;
        Ok(format!("the archive has revision {revision} of the recovered cluster"))
    }

    /// Creates the ConfigMap `name`, and returns its revision once the archive has it. The archive
    /// then has all earlier writes.
    pub(super) fn wait_for_archive(&self, name: &str) -> Result<i64> {
        let revision: i64 = {
            let made = self.node.kubectl(&["create", "configmap", name, "--output=json"])?;
            let made: Value = serde_json::from_str(&made)?;
            let revision = &made["metadata"]["resourceVersion"];
            revision.as_str().and_then(|text| text.parse().ok()).context("no resourceVersion")?
        };
        let point = format!("{}@{revision}", self.archive());
        self.interrupt.until("the archive has the new revision", WITHIN, || {
            Ok(said(&mut self.rekindle(&["status", &point])).is_ok().then_some(()))
        })?;
        Ok(revision)
    }

    /// Deletes the data again and waits for automatic recovery.
    fn comes_back_alone(&self) -> Result<String> {
        let manifest = fs::read_to_string(self.node.path("kubernetes/manifests/etcd.yaml"))?;
        let flag = |name: &str| {
            let found = manifest.lines().find_map(|line| line.trim().strip_prefix(name));
            found.with_context(|| format!("the manifest has no {name}"))
        };
        let key = self.node.path("host.key").display().to_string();
        let public = said(&mut self.rekindle(&["unattended", "--generate-key", &key]))?;
        let (name, url) = (flag("- --name=")?, flag("- --initial-advertise-peer-urls=")?);
        let unattended = json!({
            "signingKey": key, "afterBoot": "0s",
            "hosts": [{"name": name, "peerUrls": [url], "key": public.trim()}],
        });
        let config = self.node.path("agent.yaml");
        fs::write(
            &config,
            format!("{}  unattended: {unattended}\n", fs::read_to_string(&config)?),
        )?;
        said(&mut self.node.enter(["pkill", "-TERM", "-f", "^[^ ]*rekindle agent"]))?;
        self.interrupt.until("the agent has exited", WITHIN, || {
            let found = self.node.enter(["pgrep", "-f", "^[^ ]*rekindle agent"]).output()?;
            Ok((!found.status.success()).then_some(()))
        })?;
        self.start(self.rekindle(&["agent"]), "agent.log")?;
        let standing = self.node.path("state/clusters/node/unattended.standing.json");
        self.interrupt.until("automatic recovery is ready", WITHIN, || {
            let said = fs::read_to_string(&standing).unwrap_or_default();
            Ok(said.contains("\"ready\"").then_some(()))
        })?;
        // Reset the flag to kubeadm's value. The earlier recovery set the cluster state to `existing`.
        let path = self.node.path("kubernetes/manifests/etcd.yaml");
        fs::write(
            &path,
            manifest.replace("--initial-cluster-state=existing", "--initial-cluster-state=new"),
        )?;
        self.interrupt.until("etcd runs with its original flags", WITHIN, || {
            let is_new = ["pgrep", "-f", "^etcd .*initial-cluster-state=existing"];
            let gone = !self.node.enter(is_new).output()?.status.success();
            let serves = self.node.kubectl(&["get", "--raw", "/readyz"]).is_ok();
            Ok((gone && serves).then_some(()))
        })?;
        self.wait_for_archive("last")?;
        let (objects, containers) = (self.objects()?, self.containers()?);
        *self.before.borrow_mut() = Before { objects, containers, ..Before::default() };
        fs::remove_dir_all(self.node.path("etcd/member"))?;
        said(&mut self.node.enter(["pkill", "-KILL", "-x", "etcd"]))?;
        let began = Instant::now();
        self.interrupt.until("the cluster has recovered", 2 * WITHIN, || {
            let is_new = self.said().contains("started etcd in the restored cluster")
                && self.said().contains("started on an empty data directory");
            let web = || self.node.kubectl(&["-n", "shop", "get", "deploy/web"]);
            Ok((is_new && web().is_ok()).then_some(()))
        })?;
        let took = began.elapsed().as_secs_f64();
        Ok(format!(
            "second data loss: etcd and kube-apiserver recovered automatically after {took:.1} s"
        ))
    }

    /// Returns all objects by name, without the fields that controllers rewrite.
    fn objects(&self) -> Result<BTreeMap<String, Value>> {
        let kinds = self.node.kubectl(&["api-resources", "--verbs=list", "--output=name"])?;
        let kinds: Vec<_> = kinds.lines().filter(|kind| !PASSING.contains(kind)).collect();
        let words = ["get", &kinds.join(","), "--all-namespaces", "--output=json"];
        let found: Value = serde_json::from_str(&self.node.kubectl(&words)?)?;
        let items = found["items"].as_array().context("no items")?;
        let of = |item: &Value| {
            let text = |name: &str| item["metadata"][name].as_str().unwrap_or_default().to_owned();
            let kind = item["kind"].as_str().unwrap_or_default();
            let mut kept = serde_json::Map::new();
            kept.insert("uid".to_owned(), text("uid").into());
            kept.extend(PARTS.iter().map(|part| ((*part).to_owned(), item[*part].clone())));
            (format!("{kind} {}/{}", text("namespace"), text("name")), kept.into())
        };
        // Skip mirror pods: the kubelet recreates them, and etcd's has a changed flag.
        let is_image = |item: &&Value| {
            !item["metadata"]["annotations"]["kubernetes.io/config.mirror"].is_null()
        };
        Ok(items.iter().filter(|item| !is_image(item)).map(of).collect())
    }

    /// Returns the container ID and restart count of each pod in the `shop` namespace.
    fn containers(&self) -> Result<BTreeMap<String, Value>> {
        let pods = self.node.kubectl(&["-n", "shop", "get", "pods", "--output=json"])?;
        let pods: Value = serde_json::from_str(&pods)?;
        let pods = pods["items"].as_array().context("no pods")?;
        let of = |pod: &Value| {
            let status = &pod["status"]["containerStatuses"][0];
            let name = pod["metadata"]["name"].as_str().unwrap_or_default().to_owned();
            (name, json!([status["containerID"], status["restartCount"]]))
        };
        Ok(pods.iter().map(of).collect())
    }
}

impl Drop for Trial {
    fn drop(&mut self) {
        for child in self.background.get_mut() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
