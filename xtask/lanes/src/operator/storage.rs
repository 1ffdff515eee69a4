//! Tests backups to a bucket with a missing, a wrong and a correct Secret.

use std::fs::{self, File};
use std::process::{Child, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::node::output_of;
use super::steps::{BACKUPS, Trial, WITHIN};

/// The MinIO endpoint. MinIO uses the certificate of the node's API server.
const ENDPOINT: &str = "https://192.168.77.10:9000";
const AUTHORITY: &str = "/etc/kubernetes/pki/ca.crt";
const USER: &str = "trial-user";
const PASSWORD: &str = "trial-secret";
const BUCKET: &str = "backups";
const VARIABLES: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", USER), ("AWS_SECRET_ACCESS_KEY", PASSWORD)];

/// A MinIO server on the node's network. It stops with the node.
pub struct Minio(Child);

impl Drop for Minio {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns the `remoteStorage` value for a directory in the bucket.
pub fn remote(dir: &str) -> String {
    format!(
        "{{s3: {{endpoint: '{ENDPOINT}', bucket: {BUCKET}, dir: {dir}, secretRef: {{name: s3}}, caSecretRef: {{name: s3}}}}}}"
    )
}

/// Returns the URL of the archive in the bucket.
pub fn archive() -> String {
    format!("s3://{BUCKET}/prod/archive-etcd")
}

/// Returns the name of a snapshot that was saved both locally and in the bucket.
fn copied_snapshot(status: &Value) -> Option<&str> {
    let records = status["records"].as_array()?;
    let files = |job: &'static str| {
        let runs = records.iter().filter(move |run| run["job"] == job && run["result"] == "Done");
        runs.filter_map(|run| run["fileName"].as_str())
    };
    files("snapshot-s3").find(|file| files("snapshot-local").any(|local| local == *file))
}

impl Trial {
    /// Starts MinIO and creates a Secret with the correct credentials.
    pub fn has_a_bucket(&self) -> Result<()> {
        self.start_minio()?;
        self.make_secret(PASSWORD)
    }

    fn make_secret(&self, password: &str) -> Result<()> {
        let authority = format!("--from-file=ca.crt={AUTHORITY}");
        let key = format!("--from-literal=ACCESS_KEY={USER}");
        let secret = format!("--from-literal=SECRET_KEY={password}");
        self.kubectl(&["create", "secret", "generic", "s3", &authority, &key, &secret]).map(drop)
    }

    pub fn start_minio(&self) -> Result<()> {
        let (drive, certificates) = (self.node.path("drive"), self.node.path("minio-certs"));
        fs::create_dir_all(drive.join(BUCKET))?;
        fs::create_dir_all(&certificates)?;
        for (from, to) in [("apiserver.crt", "public.crt"), ("apiserver.key", "private.key")] {
            fs::copy(self.node.path("kubernetes/pki").join(from), certificates.join(to))?;
        }
        let log = File::create(self.node.path("log/minio.log"))?;
        let (drive, certificates) =
            (drive.display().to_string(), certificates.display().to_string());
        let words = [
            "minio",
            "server",
            "--address",
            "192.168.77.10:9000",
            "--certs-dir",
            &certificates,
            &drive,
        ];
        let mut command = self.node.enter(words);
        command.env("MINIO_ROOT_USER", USER).env("MINIO_ROOT_PASSWORD", PASSWORD);
        command.env("MINIO_BROWSER", "off").env("MINIO_UPDATE", "off").env("MINIO_CI_CD", "1");
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        *self.minio.borrow_mut() = Some(Minio(command.spawn().context("starting MinIO")?));
        Ok(())
    }

    /// Applies the configuration with a bucket, and appends `more` to its spec.
    pub fn with_bucket(&self, more: &str) -> Result<String> {
        self.configure(&format!(
            "{{schedule: '@every 20s', localStorage: {{path: {BACKUPS}, ttl: 600}}, remoteStorage: {}{more}}}",
            remote("prod")
        ))
    }

    pub fn names_a_secret_that_is_missing(&self) -> Result<String> {
        self.start_minio()?;
        self.with_bucket("")?;
        let message = self.until_condition("RemoteReachable", "False", "Secret s3 not found")?;
        let events = self.kubectl(&["get", "events"])?;
        ensure!(events.contains("Secret s3 not found"), "{events}");
        Ok(message)
    }

    pub fn names_a_secret_that_is_wrong(&self) -> Result<String> {
        self.make_secret("wrong")?;
        let message = self.until_condition("RemoteReachable", "False", "cannot write to")?;
        let hint = "Secret s3 (spec.remoteStorage.s3.secretRef)";
        ensure!(message.contains(hint), "the message does not name the Secret: {message}");
        ensure!(
            !message.contains("wrong\"") && !message.contains(PASSWORD),
            "the message reveals the secret: {message}"
        );
        Ok(message)
    }

    pub fn writes_to_the_bucket(&self) -> Result<String> {
        let patch = format!("{{\"stringData\": {{\"SECRET_KEY\": \"{PASSWORD}\"}}}}");
        self.kubectl(&["patch", "secret", "s3", "--type=merge", "-p", &patch])?;
        // A retry of the failed upload has no local counterpart, so wait for a scheduled run.
        let has = |status: &Value| copied_snapshot(status).is_some();
        let (status, took) = self.until_status("one snapshot in both locations", has)?;
        self.until_condition("RemoteReachable", "True", "")?;
        let file = copied_snapshot(&status).context("the records have changed")?;
        let place = format!("s3://{BUCKET}/prod/{file}");
        let describe = |mut command: std::process::Command| -> Result<(Value, Value)> {
            let output = command.output()?;
            ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            let status: Value = serde_json::from_slice(&output.stdout)?;
            Ok((status["revision"].clone(), status["hash"].clone()))
        };
        let local = describe(self.rekindle(&["status", &format!("{BACKUPS}/{file}"), "-w=json"]))?;
        let copy = describe(self.of_bucket(&["status", &place, "-w=json"]))?;
        ensure!(local.0.is_i64() && local == copy, "the copies differ: {local:?} and {copy:?}");
        let took = took.as_secs_f64();
        Ok(format!("{place} after {took:.1} s, at revision {} like the local file", local.0))
    }

    /// Builds a `rekindle` command with the bucket's endpoint and credentials.
    pub fn of_bucket(&self, words: &[&str]) -> std::process::Command {
        let words = [words, &["--endpoint-url", ENDPOINT, "--store-cacert", AUTHORITY]].concat();
        let mut command = self.rekindle(&words);
        command.envs(VARIABLES);
        command
    }

    pub fn is_followed(&self) -> Result<String> {
        self.with_bucket(", capture: {flushInterval: 1s}, encryption: {unencrypted: true}, drill: {}, verify: {}")?;
        let message = self.until_condition("Capturing", "True", "Continuous backup is running")?;
        let local = format!("{BACKUPS}/archive-etcd");
        let remote = archive();
        self.interrupt.until("both archives have a restore point", WITHIN, || {
            let has = |command: &mut std::process::Command| {
                command.output().is_ok_and(|it| it.status.success())
            };
            let all = has(&mut self.rekindle(&["status", &local]))
                && has(&mut self.of_bucket(&["status", &remote]));
            Ok(all.then_some(()))
        })?;
        Ok(message)
    }

    /// Backups must remain valid after the configuration and the operator are deleted.
    pub fn who_ends_it_keeps_all_backups(&self) -> Result<String> {
        self.kubectl(&["delete", "ebc", "etcd"])?;
        self.interrupt.until("the agents are removed", WITHIN, || {
            let left = self.kubectl(&[
                "get",
                "ds,deploy,pods",
                "-l",
                "app.kubernetes.io/name=rekindle-agent",
                "-o",
                "name",
            ])?;
            Ok(left.trim().is_empty().then_some(()))
        })?;
        let installed = self.node.path("manifests.yaml").display().to_string();
        self.node.kubectl(&["delete", "-f", &installed, "--timeout=120s"])?;
        let files = output_of(&mut self.node.enter(["ls", BACKUPS]))?;
        let snapshot = files
            .lines()
            .rfind(|name| name.starts_with("snapshot-"))
            .context("no snapshot is left")?;
        output_of(&mut self.rekindle(&["status", &format!("{BACKUPS}/{snapshot}")]))?;
        output_of(&mut self.rekindle(&[
            "archive",
            "verify",
            &format!("{BACKUPS}/archive-etcd"),
            "--level",
            "proven",
        ]))?;
        output_of(&mut self.of_bucket(&["archive", "verify", &archive(), "--level", "proven"]))?;
        Ok("configuration, CRDs and namespace deleted; the backups remain and are verified"
            .to_owned())
    }
}
