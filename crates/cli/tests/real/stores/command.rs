//! Helpers that run `rekindle` against object storage.

use rekindle_testkit::etcd::Cluster;
use rekindle_testkit::stores::Bucket;
use std::process::{Child, Command, Output};

/// A process that is killed when the test ends, also if it fails.
pub struct Background(pub Child);

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A `rekindle` command with only the bucket's variables added to the environment of [`bare`].
pub fn rekindle(bucket: &Bucket) -> Command {
    let mut command = bare();
    command.envs(bucket.variables.iter().map(|(name, value)| (name, value)));
    command
}

/// A `rekindle` command with a minimal environment and the most verbose logging.
pub fn bare() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_rekindle"));
    command
        .env_clear()
        .env("REKINDLE_LOCAL_ETCD", "none")
        .env("RUST_LOG", "trace")
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .env("HOME", "/nonexistent");
    // Requests to local servers must not go through a proxy.
    command.env("NO_PROXY", "*");
    command
}

/// The flag that reaches a bucket's store.
pub fn endpoint(bucket: &Bucket) -> String {
    format!("--endpoint-url={}", bucket.endpoint_url)
}

/// The flag that reaches a cluster.
pub fn endpoints(cluster: &Cluster) -> String {
    format!("--endpoints={}", cluster.client_urls().join(","))
}

/// Runs a command, asserts success, and returns its output.
#[track_caller]
pub fn done(command: &mut Command) -> String {
    let output = run(command);
    assert!(output.status.success(), "{command:?}\n{}", told(&output));
    String::from_utf8(output.stdout).unwrap()
}

/// Runs a command, asserts the exit code, and returns its error message.
#[track_caller]
pub fn failed(code: i32, command: &mut Command) -> String {
    let output = run(command);
    assert_eq!(output.status.code(), Some(code), "{command:?}\n{}", told(&output));
    String::from_utf8(output.stderr).unwrap()
}

/// The prefix of every test secret, plain and in base64. It must never appear in output.
const CANARIES: [&str; 2] = ["canary-", "Y2FuYXJ5"];

#[track_caller]
fn run(command: &mut Command) -> Output {
    let output = command.output().unwrap();
    let told = told(&output);
    assert!(!CANARIES.iter().any(|canary| told.contains(canary)), "a secret was shown:\n{told}");
    output
}

fn told(output: &Output) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    format!("{}\n{}{}", output.status, text(&output.stdout), text(&output.stderr))
}
