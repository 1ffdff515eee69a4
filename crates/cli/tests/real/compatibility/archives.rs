//! This version reads the configurations and the archives of every release, and writes to those archives.

use crate::compatibility::golden::{Release, Scratch, for_each_release};
use crate::compatibility::schema::elements;
use crate::harness::done;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use serde_json::Value;

fn run(scratch: &Scratch, code: i32, line: &str) {
    scratch.expect(code, &Vec::from_iter(line.split(' ')));
}

/// `rebuild` restores the configuration with the host files, so its keys are stored data.
fn a_released_configuration_loads(release: Release) {
    let config = format!("--config={}/every-key.yaml", release.directory);
    Scratch::new(release).expect(0, &[&config, "--config-cluster=prod", "completion", "bash"]);
}

fn released_archives_are_inspected_and_maintained(release: Release) {
    let scratch = Scratch::new(release);
    let runs = done(scratch.rekindle(&["records", "plain", "--since=36500d", "-w=json"]));
    let runs: Value = serde_json::from_str(&runs).unwrap();
    assert!(elements(&runs["records"]).iter().any(|run| run["job"] == "base"), "{runs}");
    for line in [
        "archive list plain",
        "archive stats plain",
        "history plain /app/0",
        "diff plain@5 plain",
        "archive copy plain copy",
        "archive repair plain --from copy --dry-run",
        "archive prune plain --keep-last 1 --dry-run",
        "archive forget plain /app/0 --dry-run",
        "restore-files encrypted --host node-1 --list --identity identity.txt",
    ] {
        run(&scratch, 0, line);
    }
}

fn released_archives_accept_new_backups(release: Release) {
    let (scratch, cluster) = (Scratch::new(release), Cluster::start(Version::LATEST, Members(1)));
    cluster.etcdctl(["put", "/app/0", "live"]);
    let flags = format!("--endpoints {} --spool spool", cluster.member(0).client_url());
    run(&scratch, 2, &format!("save signed {flags}"));
    run(&scratch, 0, &format!("save signed --signing-key signing-key.txt {flags}"));
    if scratch.path("single-writer").exists() {
        run(&scratch, 0, &format!("save single-writer {flags}"));
    }
    let file = format!("{}/agent.yaml", scratch.root());
    scratch.expect(0, &["save-files", "encrypted", &file, "--host=b", "--force", "--spool=spool"]);
}

for_each_release!(
    a_released_configuration_loads,
    released_archives_are_inspected_and_maintained,
    released_archives_accept_new_backups
);
