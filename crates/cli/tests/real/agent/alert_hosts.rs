//! Every alert names its host, and Alertmanager still takes a cluster's alert from two hosts for one.

use crate::agent::harness::{Guarding, Place};
use crate::agent::told::listener;
use crate::harness::{BINARY, CleanEnv, DEADLINE};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

const FORMATS: [&str; 7] =
    ["alertmanager", "discord", "json", "pagerduty", "slack", "teams", "text"];
const ALERTS: [&str; 2] = ["OneDestination", "StateDiskFailing"];

/// Runs an agent on `host` and fills its state disk. Returns Alertmanager's labels of [`ALERTS`].
fn labels_from(host: &str, cluster: &Cluster, place: &Place) -> [Value; 2] {
    let (address, requests) = listener();
    let webhooks = FORMATS.map(|format| {
        let key = if format == "pagerduty" { ", routingKey: k" } else { "" };
        format!("- {{format: {format}, url: 'http://{address}/{format}'{key}}}\n")
    });
    let fields = "  snapshots: [{name: s, schedule: '@every 1000h', destinations: [HERE/s.db]}]\n";
    let config =
        place.configure(host, cluster, &format!("webhooks:\n{}", webhooks.concat()), fields);
    let state = place.path(host);
    fs::create_dir(&state).unwrap();
    let script = "hostname \"$1\" && mount -t tmpfs -o size=8m none \"$2\" && \
                  exec \"$0\" agent --config \"$3\"";
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--uts", "--mount", "sh", "-c", script]);
    command.args([BINARY, host, &state]).arg(&config);
    command.clean_env().env("PATH", std::env::var_os("PATH").unwrap());
    command.env("REKINDLE_LOCAL_ETCD", "none");
    let mut agent = Guarding::run(command);
    Guarding::wait_for_metric(&agent.address(), "rekindle_serving_members{");
    fs::write(format!("/proc/{}/root{state}/fill", agent.pid()), vec![0; 9 << 20]).unwrap_err();

    let mut bodies = BTreeMap::new();
    while bodies.len() < FORMATS.len() * ALERTS.len() {
        let (request, body) = requests.recv_timeout(DEADLINE).unwrap();
        let Some(alert) = ALERTS.into_iter().find(|alert| body.contains(alert)) else { continue };
        // The paths in the advice have the host's name too.
        let shown = body.replace(&state, "");
        assert!(shown.contains(host) && shown.contains("prod"), "{request}{body}");
        let format = FORMATS.into_iter().find(|format| request.contains(format)).unwrap();
        bodies.insert((format, alert), body);
    }
    agent.stop();
    ALERTS.map(|alert| {
        let body: Value = serde_json::from_str(&bodies[&("alertmanager", alert)]).unwrap();
        assert_eq!(body[0]["annotations"]["host"], host);
        body[0]["labels"].clone()
    })
}

#[test]
fn every_format_names_the_host_and_the_cluster() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let [[shared, disk], [other_shared, other_disk]] = std::thread::scope(|threads| {
        let (cluster, place) = (&cluster, &place);
        let start = |host| threads.spawn(move || labels_from(host, cluster, place));
        ["hostseven", "hosteight"].map(start).map(|thread| thread.join().unwrap())
    });
    assert_eq!(shared, other_shared);
    assert_eq!([&disk["host"], &other_disk["host"]], ["hostseven", "hosteight"]);
}
