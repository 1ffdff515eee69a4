//! Alerts for a gap in the change log and for a failing state disk, and the commands they suggest.

use crate::agent::harness::{Guarding, Place};
use crate::harness::{BINARY, done, told};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use std::process::Command;

/// Runs the first command of a logged alert in a shell.
pub(super) fn follow_advice(line: &str) {
    let (_, advice) = line.split_once("What to do: ").unwrap();
    let script = format!("rekindle() {{ \"$0\" \"$@\"; }}; {}", advice.split('`').nth(1).unwrap());
    let output = Command::new("sh").args(["-c", &script, BINARY]).output().unwrap();
    assert!(output.status.success(), "{line}: {}", told(&output));
}

#[test]
fn a_gap_raises_an_alert_that_survives_a_restart() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let archive = place.path("archive");
    let fields = format!("  archives: [{{place: {archive}}}]\n  capture: {{flushInterval: 1s}}\n");
    let config = place.configure("it's mine", &cluster, "", &fields);
    let mut agent = Guarding::start(&config);
    let address = agent.address();
    let runs = "rekindle_job_success_time_seconds{cluster=\"prod\",job_name=\"base\"}";
    Guarding::wait_for_metric(&address, runs);
    cluster.etcdctl(["put", "a", "1"]);
    let written = format!("rekindle_archive_revision{{cluster=\"prod\",archive=\"{archive}\"}} 2");
    Guarding::wait_for_metric(&address, &written);
    agent.stop();
    assert!(place.records().iter().any(|run| run["job"] == "base" && run["outcome"] == "done"));
    for value in ["3", "4", "5", "6"] {
        cluster.etcdctl(["put", "a", value]);
    }
    cluster.etcdctl(["compact", "6", "--physical"]);
    // Continuous backup would wait for a minute after its previous snapshot.
    done(["save", &archive, "--config", config.to_str().unwrap()]);
    for _ in 0..2 {
        let mut agent = Guarding::start(&config);
        let line = agent.wait_for("LogGap");
        assert!(line.contains("revisions 3 to 5"), "{line}");
        follow_advice(&line);
        agent.stop();
    }
}

#[test]
fn health_checks_run_on_a_read_only_state_disk() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let fields = "  archives: [{place: HERE/archive}]\n  check: {every: 1s, failsAfter: 1}\n";
    let config = place.configure("agent", &cluster, "", fields);
    std::fs::create_dir(place.path("agent")).unwrap();
    let script = "mount -t tmpfs -o ro none \"$1\" && exec \"$0\" agent --config \"$2\"";
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-c", script, BINARY, &place.path("agent")]);
    command.arg(config);
    let mut agent = Guarding::run(command);
    let line = agent.wait_for("StateDiskFailing");
    assert!(line.contains("Read-only file system"), "{line}");
    drop(cluster);
    agent.wait_for_any(&["NoQuorum", "ClusterUnwell", "MemberUnwell"]);
    agent.stop();
}
