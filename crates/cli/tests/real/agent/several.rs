//! Two agents that share an archive, as on two hosts.

use crate::agent::harness::{Guarding, Place};
use crate::harness::DEADLINE;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::poll_again;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Instant;

/// Only one agent runs each shared job and the continuous backup. If it is killed, the other takes
/// over.
#[test]
fn only_one_of_two_agents_runs_each_job() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let fields = "  archives:
  - place: HERE/archive
    verify: {schedule: '@every 1s', level: read}
  capture: {flushInterval: 1s}
";
    let start = |name: &str| Guarding::start(&place.configure(name, &cluster, "", fields));
    let mut first = start("first");
    first.wait_for("writing to archive");
    let mut second = start("second");
    second.wait_for("standing by");
    let until = |wanted: usize| {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let records = place.records();
            if records.len() >= wanted {
                return records;
            }
            assert!(poll_again(deadline), "{records:#?}");
        }
    };
    let records = until(6);
    let mut slots: BTreeMap<String, Vec<&Value>> = BTreeMap::new();
    for record in &records {
        slots.entry(record["slot"].to_string()).or_default().push(record);
    }
    let is_done = |runs: &[&Value]| runs.iter().filter(|run| run["outcome"] == "done").count();
    assert!(slots.values().all(|runs| is_done(runs) <= 1), "{slots:#?}");
    first.kill();
    cluster.etcdctl(["put", "a", "1"]);
    second.wait_for("writing to archive");
    let count = records.len();
    until(count + 3);
    second.stop();
}
