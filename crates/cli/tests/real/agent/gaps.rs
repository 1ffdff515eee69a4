//! The dashboard reports the gaps that `archive list` reports, and no others.

use crate::agent::alerts::get;
use crate::agent::harness::{Guarding, Place};
use crate::harness::{DEADLINE, done};
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::{Version, poll_again};
use serde_json::Value;
use std::time::Instant;

/// The first and last revision of each gap in a result.
fn gaps(result: &Value) -> Vec<[i64; 2]> {
    let gaps = result["gaps"].as_array().into_iter().flatten();
    gaps.map(|gap| ["first", "last"].map(|key| gap[key].as_i64().unwrap())).collect()
}

fn listed_gaps(place: &Place) -> Vec<[i64; 2]> {
    gaps(
        &serde_json::from_str(&done(["archive", "list", &place.path("archive"), "-w=json"]))
            .unwrap(),
    )
}

/// Polls the agent's restore points until `is_reached` accepts them, and returns them.
#[track_caller]
fn wait_for_points(address: &str, is_reached: impl Fn(&Value) -> bool) -> Value {
    let deadline = Instant::now() + DEADLINE;
    loop {
        let points = serde_json::from_str(&get(address, "/api/v1/clusters/prod/points")).unwrap();
        if is_reached(&points) {
            return points;
        }
        assert!(poll_again(deadline), "{points}");
    }
}

fn wait_for_revision(address: &str, revision: i64) -> Value {
    wait_for_points(address, |points| points["newest"]["revision"] == revision)
}

fn write(cluster: &Cluster, revisions: usize) {
    for _ in 0..revisions {
        cluster.etcdctl(["put", "a", "1"]);
    }
}

fn has_red_gap(address: &str) -> bool {
    get(address, "/clusters/prod/points").contains("class=\"gap\"")
}

fn fields(flush_interval: &str) -> String {
    format!(
        "  archives: [{{url: HERE/archive, prune: {{}}}}]\n  capture: {{flushInterval: {flush_interval}}}\n"
    )
}

/// A second host takes a base backup while the first has changes in its journal.
#[test]
fn a_base_backup_ahead_of_the_change_log_is_no_gap() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let mut writer = Guarding::start(&place.configure("writer", &cluster, "", &fields("8s")));
    let address = writer.address();
    wait_for_revision(&address, 1);
    write(&cluster, 1);
    wait_for_revision(&address, 2);
    write(&cluster, 4);
    cluster.etcdctl(["compact", "6", "--physical"]);
    let config = place.configure("standby", &cluster, "", &fields("8s"));
    done(["save", &place.path("archive"), "--config", config.to_str().unwrap()]);
    let mut standby = Guarding::start(&config);
    let address = standby.address();
    wait_for_revision(&address, 6);
    write(&cluster, 1);
    wait_for_points(&address, |points| {
        assert!(gaps(points).is_empty(), "{points}");
        points["spans"][0]["last"] == 7
    });
    assert!(listed_gaps(&place).is_empty() && !has_red_gap(&address));
    standby.stop();
    writer.stop();
}

#[test]
fn a_stop_of_the_agent_is_a_gap_only_if_etcd_has_compacted_the_changes() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let config = place.configure("agent", &cluster, "", &fields("1s"));
    let save = || done(["save", &place.path("archive"), "--config", config.to_str().unwrap()]);
    let run_until = |revision: i64, want: &[[i64; 2]]| {
        let mut agent = Guarding::start(&config);
        let address = agent.address();
        wait_for_revision(&address, revision - 1);
        write(&cluster, 1);
        wait_for_revision(&address, revision);
        wait_for_points(&address, |points| gaps(points) == want);
        assert_eq!(listed_gaps(&place), want);
        assert_eq!(has_red_gap(&address), !want.is_empty());
        agent.stop();
    };
    run_until(2, &[]);
    write(&cluster, 4);
    save();
    run_until(7, &[]);
    write(&cluster, 4);
    cluster.etcdctl(["compact", "11", "--physical"]);
    save();
    run_until(12, &[[8, 10]]);
}
