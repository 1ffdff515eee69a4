//! Log levels, and failures that a command reports to its parent process.

use crate::agent::harness::{Guarding, Place};
use crate::harness::{rekindle, told};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use serde_json::Value;
use std::process::Command;

/// One job that succeeds, and one that fails because its destination is below a file.
const JOBS: &str = "  snapshots:
  - {name: good, schedule: '@every 1s', destinations: [HERE/snapshot.db]}
  - {name: bad, schedule: '@every 1s', destinations: [HERE/agent.yaml/snapshot.db]}
";

fn agent(place: &Place, cluster: &Cluster) -> Command {
    let mut command = rekindle(["agent", "--log-format=json", "--config"]);
    command.arg(place.configure("agent", cluster, "", JOBS));
    command
}

fn parse(lines: &[String]) -> Vec<Value> {
    lines.iter().map(|line| serde_json::from_str(line).expect(line)).collect()
}

#[test]
fn the_log_level_applies_to_the_agent_and_its_jobs() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let mut command = agent(&place, &cluster);
    command.env("REKINDLE_LOG_LEVEL", "WARN");
    let mut quiet = Guarding::run(command);
    quiet.wait_for(r#""job":"snapshot-bad""#);
    let log = parse(&quiet.stop());
    assert!(
        log.iter().all(|line| line["level"] == "warning" || line["level"] == "alarm"),
        "{log:#?}"
    );

    let mut command = agent(&place, &cluster);
    command.env("REKINDLE_LOG_LEVEL", "error").arg("--debug");
    let mut verbose = Guarding::run(command);
    verbose.wait_for(r#""level":"debug","cluster":"prod","job":"snapshot-good""#);
    verbose.wait_for(r#""level":"info","cluster":"prod","job":"snapshot-good""#);
    let log = parse(&verbose.stop());
    let is_command_line = |line: &Value| line["text"].as_str().unwrap().contains("rekindle save ");
    assert!(log.iter().any(is_command_line), "{log:#?}");
}

#[test]
fn an_invalid_log_level_is_a_usage_error() {
    let mut command = rekindle(["status", "missing.db"]);
    let output = command.env("REKINDLE_LOG_LEVEL", "loud").output().unwrap();
    assert_eq!(output.status.code(), Some(2), "{}", told(&output));
}

#[test]
fn only_the_parent_that_asks_gets_the_failure_as_json() {
    let stderr = |parent: u32| {
        let mut command = rekindle(["status", "/nonexistent/snapshot.db"]);
        let output = command.env("REKINDLE_PARENT_PID", parent.to_string()).output().unwrap();
        assert_eq!(output.status.code(), Some(6), "{}", told(&output));
        String::from_utf8(output.stderr).unwrap()
    };
    let failure: Value = serde_json::from_str(&stderr(std::process::id())).unwrap();
    assert_eq!((&failure["rekindle"], &failure["code"]), (&"failure".into(), &6.into()));
    let (message, remedy) = (failure["message"].as_str(), failure["remedy"].as_str());
    let text = format!("error: {}\nwhat to do: {}\n", message.unwrap(), remedy.unwrap());
    assert_eq!(stderr(std::process::id() + 1), text);
}
