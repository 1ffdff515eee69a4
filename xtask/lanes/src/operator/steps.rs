//! The ordered test steps, and helpers that all steps share.

use std::cell::RefCell;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use xtask::interrupt::Interrupt;

use super::node::{Node, output_of};
use super::storage::Minio;

pub const WITHIN: Duration = Duration::from_secs(180);
/// The backup directory on the node.
pub const BACKUPS: &str = "/var/backups/etcd";
/// The operator's namespace.
const NAMESPACE: &str = "rekindle";
/// Number of agent and operator log lines printed on failure.
const LINES: &str = "--tail=40";

/// The node and the state of the operator test.
pub struct Trial {
    pub node: Node,
    /// The image of the operator and its agents.
    pub image: String,
    /// The binary that the test runs on the node, as an administrator would.
    pub rekindle: PathBuf,
    pub interrupt: Interrupt,
    pub minio: RefCell<Option<Minio>>,
    /// A time up to which the archive has every write.
    pub saved: RefCell<String>,
    /// Duration of the API server outage.
    pub away: Duration,
}

impl Trial {
    pub fn new(
        node: Node,
        image: String,
        rekindle: PathBuf,
        interrupt: Interrupt,
        away: Duration,
    ) -> Self {
        let (minio, saved) = Default::default();
        Self { node, image, rekindle, interrupt, minio, saved, away }
    }

    /// Runs all steps and prints the result of each.
    pub fn run(&self) -> Result<()> {
        type Step = fn(&Trial) -> Result<String>;
        const STEPS: &[(&str, Step)] = &[
            ("installed", Trial::is_installed),
            ("first record", Trial::has_a_first_record),
            ("explained", Trial::is_explained),
            ("converted", Trial::takes_what_is_made_of_other_tools),
            ("by hand", Trial::backs_up_by_hand),
            ("no secret", Trial::names_a_secret_that_is_missing),
            ("wrong secret", Trial::names_a_secret_that_is_wrong),
            ("right secret", Trial::writes_to_the_bucket),
            ("followed", Trial::is_followed),
            ("named", Trial::names_a_restore_point),
            ("unhandled", Trial::reports_what_it_does_not_handle),
            ("drilled", Trial::is_drilled),
            ("one page", Trial::all_agents_have_one_dashboard),
            ("paused", Trial::is_paused),
            ("hostile", Trial::refuses_what_nobody_should_write),
            ("killed", Trial::an_operator_that_is_killed_is_missed_by_nobody),
            ("each call", Trial::an_operator_is_killed_at_each_call),
            ("two", Trial::one_of_two_operators_works),
            ("keys", Trial::encrypts_with_documented_keys),
            ("put back", Trial::a_namespace_is_deleted_and_put_back),
            ("etcd down", Trial::recovers_while_etcd_is_down),
            ("destroyed", Trial::etcd_is_destroyed),
            ("recovered", Trial::the_node_has_what_recovers_it),
            ("guarded on", Trial::is_guarded_on),
            ("rebooted", Trial::a_node_is_rebooted),
            ("ended", Trial::who_ends_it_keeps_all_backups),
            ("helm install", Trial::helm_installs),
            ("helm upgrade", Trial::helm_upgrades),
            ("helm remove", Trial::helm_uninstalls),
        ];
        for (name, step) in STEPS {
            self.interrupt.check()?;
            println!("{name:<13} {}", step(self).with_context(|| format!("step `{name}`"))?);
        }
        Ok(())
    }

    /// Returns resource status and pod logs, for diagnosing a failure.
    pub fn logs(&self) -> String {
        let mut text = String::new();
        for words in [
            &["get", "pods,ebc,eb,ed,events", "-o", "wide"][..],
            &["get", "ebc", "-o", "yaml"],
            &["logs", "deploy/rekindle-operator", LINES],
            &["logs", "ds/rekindle-control-plane", LINES],
            &["describe", "pods"],
        ] {
            let words = [&["-n", NAMESPACE], words].concat();
            text += &self.node.kubectl(&words).unwrap_or_else(|error| error.to_string());
        }
        text
    }

    /// Runs `kubectl` in the operator's namespace.
    pub fn kubectl(&self, words: &[&str]) -> Result<String> {
        self.node.kubectl(&[&["-n", NAMESPACE], words].concat())
    }

    pub fn json(&self, words: &[&str]) -> Result<Value> {
        Ok(serde_json::from_str(&self.kubectl(&[words, &["-o", "json"]].concat())?)?)
    }

    /// Applies a manifest with server-side apply.
    pub fn apply(&self, text: &str) -> Result<String> {
        let path = self.node.path("applied.yaml");
        fs::write(&path, text)?;
        self.kubectl(&["apply", "--server-side", "-f", &path.display().to_string()])
    }

    /// Builds a command that runs `rekindle` on the node, as an administrator would.
    pub fn rekindle(&self, words: &[&str]) -> Command {
        let program = self.rekindle.display().to_string();
        self.node.enter([&[&*program], words].concat())
    }

    /// Waits until the configuration's status satisfies `is_so`. Returns the status and the time waited.
    pub fn until_status(
        &self,
        what: &str,
        is_so: impl Fn(&Value) -> bool,
    ) -> Result<(Value, Duration)> {
        let began = Instant::now();
        let status = self.interrupt.until(what, WITHIN, || {
            let found = self.json(&["get", "ebc", "etcd"]).unwrap_or_default();
            Ok(Some(found["status"].clone()).filter(|status| is_so(status)))
        })?;
        Ok((status, began.elapsed()))
    }

    /// Waits until a condition has `status` and its message contains `words`. Returns the message.
    pub fn until_condition(&self, name: &str, status: &str, words: &str) -> Result<String> {
        let what = format!("{name} is {status}: {words}");
        let is_so = |found: &Value| {
            let condition = condition(found, name);
            let message = condition["message"].as_str().unwrap_or_default();
            condition["status"] == status && message.contains(words)
        };
        let (found, _) = self.until_status(&what, is_so)?;
        Ok(condition(&found, name)["message"].as_str().unwrap_or_default().to_owned())
    }

    pub fn is_installed(&self) -> Result<String> {
        let manifests = ["operator", "manifests", "--image", &self.image];
        let manifests = output_of(&mut self.rekindle(&manifests))?;
        let began = Instant::now();
        let path = self.node.path("manifests.yaml");
        fs::write(&path, manifests)?;
        self.node.kubectl(&["apply", "--server-side", "-f", &path.display().to_string()])?;
        for name in ["etcdbackupconfigurations", "etcdbackups", "etcddrills"] {
            let name = format!("crd/{name}.rekindle.dev");
            self.node.kubectl(&["wait", "--for=condition=Established", &name, "--timeout=60s"])?;
        }
        self.kubectl(&["rollout", "status", "deploy/rekindle-operator", "--timeout=120s"])?;
        Ok(format!("the operator runs after {:.1} s", began.elapsed().as_secs_f64()))
    }

    pub fn configure(&self, spec: &str) -> Result<String> {
        self.apply(&format!(
            "apiVersion: rekindle.dev/v1alpha1\nkind: EtcdBackupConfiguration\nmetadata: {{name: etcd}}\nspec: {spec}\n"
        ))
    }

    fn has_a_first_record(&self) -> Result<String> {
        let spec =
            format!("{{schedule: '@every 20s', localStorage: {{path: {BACKUPS}, ttl: 600}}}}");
        self.configure(&spec)?;
        let has_record = |status: &Value| status["records"][0]["result"] == "Done";
        let (status, took) = self.until_status("the first record", has_record)?;
        ensure!(took < Duration::from_secs(120), "it took {took:?}");
        let file = status["records"][0]["fileName"].as_str().unwrap_or_default().to_owned();
        ensure!(
            file.starts_with("snapshot-etcd-") && file.ends_with("-192.168.77.10.db"),
            "{file}"
        );
        self.until_condition("Ready", "True", "Restorable")?;
        output_of(&mut self.rekindle(&["status", &format!("{BACKUPS}/{file}")]))?;
        Ok(format!("after {:.1} s: {file}, which is intact", took.as_secs_f64()))
    }

    fn is_explained(&self) -> Result<String> {
        let told = self.node.kubectl(&["explain", "ebc.spec.localStorage"])?;
        ensure!(
            told.contains("directory on each control-plane node") && told.contains("ttl"),
            "{told}"
        );
        let table = self.kubectl(&["get", "ebc"])?;
        ensure!(table.contains("SCHEDULE") && table.contains("@every 20s"), "{table}");
        Ok(table.lines().nth(1).unwrap_or_default().to_owned())
    }

    fn by_hand(&self, what: &str) -> Result<String> {
        let admin = "/etc/kubernetes/admin.conf";
        let output = self.rekindle(&["operator", what, "--kubeconfig", admin]).output()?;
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        if !output.status.success() {
            bail!("{}: {printed}{}", output.status, String::from_utf8_lossy(&output.stderr));
        }
        Ok(printed)
    }

    fn backs_up_by_hand(&self) -> Result<String> {
        let printed = self.by_hand("backup")?;
        ensure!(printed.contains("1 of 1 job done"), "{printed}");
        self.kubectl(&["annotate", "ebc", "etcd", "rekindle.dev/backup=now"])?;
        self.interrupt.until("the annotation has triggered a backup", WITHIN, || {
            let found = self.json(&["get", "eb"])?;
            let done = found["items"].as_array().into_iter().flatten();
            let done = done.filter(|it| it["status"]["phase"] == "Done").count();
            Ok((done == 2).then_some(()))
        })?;
        let last = printed.lines().last().unwrap_or_default();
        Ok(format!("{last}; and by an annotation"))
    }

    fn names_a_restore_point(&self) -> Result<String> {
        self.apply(
            "{apiVersion: rekindle.dev/v1alpha1, kind: EtcdBackup, metadata: {name: named}, \
             spec: {configuration: etcd, pointName: before-upgrade, keepFor: 30d}}",
        )?;
        self.kubectl(&[
            "wait",
            "eb/named",
            "--for=jsonpath={.status.phase}=Done",
            "--timeout=120s",
        ])?;
        output_of(
            &mut self.rekindle(&["status", &format!("{BACKUPS}/archive-etcd@before-upgrade")]),
        )?;
        output_of(
            &mut self
                .of_bucket(&["status", &format!("{}@before-upgrade", super::storage::archive())]),
        )?;
        Ok("an EtcdBackup named its restore point in both archives".to_owned())
    }

    /// Checks a resource in another namespace, and a configuration whose agent Kubernetes rejects.
    fn reports_what_it_does_not_handle(&self) -> Result<String> {
        let manifest = format!(
            "{{apiVersion: rekindle.dev/v1alpha1, kind: EtcdBackupConfiguration, metadata: {{name: other}}, \
             spec: {{schedule: '@daily', etcd: {{endpoints: ['http://10.96.0.99:2379']}}, \
             remoteStorage: {}, podTemplate: {{serviceAccountName: missing}}}}}}",
            super::storage::remote("other")
        );
        self.apply(&manifest)?;
        let path = self.node.path("applied.yaml").display().to_string();
        let table = self.node.kubectl(&["-n", "default", "create", "-f", &path, "-o", "yaml"])?;
        let stored = self.node.kubectl(&["-n", "default", "get", "ebc", "-o", "wide"])?;
        ensure!(stored.contains("No operator has handled this resource"), "{table}{stored}");
        let is_rejected =
            "--for=jsonpath={.status.conditions[?(@.type==\"Ready\")].reason}=AgentRejected";
        self.kubectl(&["wait", "ebc/other", is_rejected, "--timeout=60s"])?;
        let pods = self.json(&["get", "pods", "-l", "app.kubernetes.io/name=rekindle-operator"])?;
        let address =
            pods["items"][0]["status"]["podIP"].as_str().context("the operator has no address")?;
        let page = output_of(&mut self.node.enter([
            "curl",
            "-fsS",
            "--noproxy",
            "*",
            &format!("http://{address}:8379/metrics"),
        ]))?;
        let alert = page.lines().find(|line| line.contains("NotGuarded") && line.contains("other"));
        let alert = alert.with_context(|| format!("no alert in {page}"))?;
        self.kubectl(&["delete", "ebc", "other"])?;
        Ok(format!("both say so in their status; {alert}"))
    }

    fn is_drilled(&self) -> Result<String> {
        let printed = self.by_hand("drill")?;
        ensure!(printed.contains("done"), "{printed}");
        self.until_condition("Drilled", "True", "restored")
    }

    fn is_paused(&self) -> Result<String> {
        self.kubectl(&[
            "patch",
            "ebc",
            "etcd",
            "--type=merge",
            "-p",
            "{\"spec\": {\"paused\": true}}",
        ])?;
        let message = self.until_condition("Ready", "True", "spec.paused")?;
        self.kubectl(&[
            "patch",
            "ebc",
            "etcd",
            "--type=merge",
            "-p",
            "{\"spec\": {\"paused\": false}}",
        ])?;
        self.until_condition("Ready", "True", "Restorable")?;
        Ok(message)
    }
}

/// Returns the status condition of type `name`, or null.
pub fn condition<'a>(status: &'a Value, name: &str) -> &'a Value {
    let mut all = status["conditions"].as_array().into_iter().flatten();
    all.find(|it| it["type"] == name).unwrap_or(&Value::Null)
}
