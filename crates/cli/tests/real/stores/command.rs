//! Helpers that run `rekindle` against object storage.

use crate::harness::bare;
use rekindle_testkit::etcd::Cluster;
use rekindle_testkit::stores::Bucket;
use std::process::Command;

/// A `rekindle` command with only the bucket's variables added to the environment of [`verbose`].
pub fn with_bucket(bucket: &Bucket) -> Command {
    let mut command = verbose();
    command.envs(bucket.variables.iter().map(|(name, value)| (name, value)));
    command
}

/// A `rekindle` command with a minimal environment and the most verbose logging.
pub fn verbose() -> Command {
    let mut command = bare();
    command.env("RUST_LOG", "trace").env("HOME", env!("CARGO_TARGET_TMPDIR"));
    // Requests to local servers must not go through a proxy.
    command.env("NO_PROXY", "*");
    command
}

/// The flag that reaches a bucket's store.
pub fn endpoint(bucket: &Bucket) -> String {
    format!("--endpoint-url={}", bucket.endpoint_url)
}

/// The flag that reaches a cluster.
pub fn endpoints_flag(cluster: &Cluster) -> String {
    format!("--endpoints={}", cluster.client_urls().join(","))
}
