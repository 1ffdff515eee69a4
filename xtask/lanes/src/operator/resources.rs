//! Tests of invalid resources, operator restarts and leader election.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use xtask::checkout;

use super::node::output_of;
use super::steps::{Trial, WITHIN, condition};

/// Invalid specs, each with the expected error from the API server. Errors that the schema cannot detect are reported
/// in a status condition instead.
const REFUSED: &[(&str, &str)] = &[
    ("schedule: '@daily', localStorage: {path: /var/backups/../../etc}", "no . or .. components"),
    (
        "schedule: '@daily', localStorage: {path: /srv/etcd}, hostPaths: [/opt/..]",
        "without . or ..",
    ),
    ("schedule: '@daily', localStorage: {path: /etc/kubernetes}", "system directory"),
    ("schedule: '@daily', localStorage: {path: /var/backups/etcd, ttl: -1}", "ttl"),
    ("schedule: 'Ёжедневно', localStorage: {path: /var/backups/etcd}", "invalid schedule"),
    ("localStorage: {path: /var/backups/etcd}", "no backup is configured"),
    ("schedule: '@daily'", "no storage is configured"),
    ("schedule: '@daily', localStorage: {path: /var/backups/etcd}, command: [sh]", "command"),
    (
        "schedule: '@daily', remoteStorage: {s3: {bucket: backups, endpoint: 'http://169.254.169.254', secretRef: {name: s3}}}",
        "cloud metadata address",
    ),
];

impl Trial {
    pub fn refuses_what_nobody_should_write(&self) -> Result<String> {
        let refused = |spec: &str| match self.configure(&format!("{{{spec}}}")) {
            Ok(_) => bail!("an invalid spec was accepted: {spec}"),
            Err(error) => Ok(format!("{error:#}")),
        };
        for (spec, want) in REFUSED {
            let why = refused(spec)?;
            ensure!(why.contains(want), "{spec}: {why}");
        }
        let giant = format!(
            "schedule: '{}', localStorage: {{path: /var/backups/etcd}}",
            "@".repeat(100_000)
        );
        refused(&giant)?;
        let before = self.agents_are_told()?;
        let absurd = "{schedule: '61 * * * *', localStorage: {path: /var/backups/etcd}}";
        self.configure(absurd)?;
        let message = self.until_condition("Ready", "False", "spec.schedule")?;
        ensure!(message.contains("stays in effect"), "{message}");
        ensure!(self.agents_are_told()? == before, "the agents' configuration changed");
        let hidden = "{schedule: '@daily', localStorage: {path: /var/backups/etcd}, \
                      remoteStorage: {s3: {bucket: backups, endpoint: 'http://2852039166', secretRef: {name: s3}}}}";
        self.configure(hidden)?;
        self.until_condition("Ready", "False", "link-local")?;
        self.kubectl(&["-n", "kube-system", "create", "secret", "generic", "s3"])?;
        self.configure(
            "{schedule: '@daily', remoteStorage: {s3: {bucket: backups, secretRef: {name: s3, namespace: kube-system}}}}",
        )?;
        self.until_condition("RemoteReachable", "False", "the operator may not read it")?;
        self.with_bucket(", capture: {flushInterval: 1s}, encryption: {unencrypted: true}, drill: {}, verify: {}")?;
        self.until_condition("RemoteReachable", "True", "")?;
        Ok(format!("{} by the API server, 3 by a condition: {message}", REFUSED.len() + 1))
    }

    fn agents_are_told(&self) -> Result<String> {
        self.kubectl(&["get", "secret", "rekindle-control-plane", "-o", "jsonpath={.data}"])
    }

    /// The API server must accept the output of `rekindle convert` for each supported tool.
    pub fn takes_what_is_made_of_other_tools(&self) -> Result<String> {
        let mut taken = Vec::new();
        for entry in std::fs::read_dir(checkout::root().join("crates/import/samples"))? {
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if name.ends_with(".agent.yaml") || name.ends_with(".resource.yaml") {
                continue;
            }
            let sample = path.display().to_string();
            let made = output_of(&mut self.rekindle(&["convert", &sample, "--as", "resource"]))?;
            // Fill in what the user must choose: who can decrypt archives, and where backups of an external etcd are
            // stored.
            let made = made.replace("recipients: []", "unencrypted: true");
            let completed = made.split("---\n").map(|resource| {
                let lacks = resource.contains("Set a bucket in remoteStorage")
                    && !resource.contains("  remoteStorage:");
                let bucket = "  remoteStorage: {s3: {bucket: backups, secretRef: {name: s3}}}\n";
                format!("{resource}{}", if lacks { bucket } else { "" })
            });
            let made = completed.collect::<Vec<_>>().join("---\n");
            let file = self.node.path("converted.yaml");
            std::fs::write(&file, made)?;
            let file = file.display().to_string();
            self.kubectl(&["apply", "--server-side", "--dry-run=server", "-f", &file])
                .with_context(|| name.clone())?;
            taken.push(name);
        }
        taken.sort();
        ensure!(taken.len() >= 8, "{taken:?}");
        Ok(taken.join(" "))
    }

    fn agent(&self) -> Result<String> {
        let label = "app.kubernetes.io/name=rekindle-agent";
        self.kubectl(&["get", "pods", "-l", label, "-o", "jsonpath={.items[*].metadata.uid}"])
    }

    /// Force-deletes the operator during a reconcile. The agents must be unaffected.
    pub fn an_operator_that_is_killed_is_missed_by_nobody(&self) -> Result<String> {
        let agent = self.agent()?;
        let mut seconds = Vec::new();
        for ttl in 601..606 {
            let patch = format!("{{\"spec\": {{\"localStorage\": {{\"ttl\": {ttl}}}}}}}");
            self.kubectl(&["patch", "ebc", "etcd", "--type=merge", "-p", &patch])?;
            // Wait longer each time, to interrupt a different API call.
            std::thread::sleep(Duration::from_millis((ttl - 600) * 130));
            let operator = ["-l", "app.kubernetes.io/name=rekindle-operator"];
            self.kubectl(
                &[&["delete", "pod", "--force", "--grace-period=0"], &operator[..]].concat(),
            )?;
            let began = std::time::Instant::now();
            self.interrupt.until("the agents' Secret is updated", WITHIN, || {
                Ok(self.config()?.contains(&format!("\"ttl\": {ttl}")).then_some(()))
            })?;
            seconds.push(began.elapsed().as_secs_f64());
        }
        ensure!(self.agent()? == agent, "an agent was restarted");
        let most = seconds.iter().copied().fold(0.0, f64::max);
        Ok(format!(
            "5 times; each change was applied within {most:.1} s, and the agent kept running"
        ))
    }

    /// Returns the agents' configuration, decoded from their Secret.
    pub fn config(&self) -> Result<String> {
        let path = "jsonpath={.data.config\\.json}";
        let encoded = self.kubectl(&["get", "secret", "rekindle-control-plane", "-o", path])?;
        let file = self.node.path("config.base64");
        std::fs::write(&file, encoded)?;
        let mut decode = std::process::Command::new("base64");
        output_of(decode.arg("--decode").arg(file))
    }

    pub fn one_of_two_operators_works(&self) -> Result<String> {
        self.kubectl(&["scale", "deploy/rekindle-operator", "--replicas=2"])?;
        self.kubectl(&["rollout", "status", "deploy/rekindle-operator", "--timeout=60s"])?;
        let holder = || -> Result<String> {
            let lease = self.json(&["get", "lease", "rekindle-operator"])?;
            lease["spec"]["holderIdentity"]
                .as_str()
                .map(str::to_owned)
                .context("the Lease has no holder")
        };
        let first =
            self.interrupt.until("an operator holds the Lease", WITHIN, || Ok(holder().ok()))?;
        self.kubectl(&["delete", "pod", &first, "--force", "--grace-period=0"])?;
        let second = self.interrupt.until("another operator holds the Lease", WITHIN, || {
            Ok(holder().ok().filter(|now| *now != first))
        })?;
        let patch = "{\"spec\": {\"localStorage\": {\"ttl\": 600}}}";
        self.kubectl(&["patch", "ebc", "etcd", "--type=merge", "-p", patch])?;
        self.interrupt.until("the agents' Secret is updated", WITHIN, || {
            Ok(self.config()?.contains("\"ttl\": 600").then_some(()))
        })?;
        let status = self.json(&["get", "ebc", "etcd"])?["status"].clone();
        ensure!(condition(&status, "Ready")["status"] == "True", "{status}");
        self.kubectl(&["scale", "deploy/rekindle-operator", "--replicas=1"])?;
        Ok(format!("{first} was killed, {second} took over"))
    }
}
