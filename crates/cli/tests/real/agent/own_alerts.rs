//! The dashboard, the API, `top` and `doctor` show the alerts that belong to no cluster.

use crate::agent::alerts::get;
use crate::agent::harness::{Guarding, Place};
use crate::agent::supervision::follow_advice;
use crate::harness::{BINARY, CleanEnv, done, exits};
use rekindle_testkit::certs::{Ca, Leaf};
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::{HeldPort, Version};
use serde_json::Value;
use std::fs;
use std::process::Command;

/// Writes a configuration with a fixed port, through which commands can find the agent.
fn configure(place: &Place, cluster: &Cluster, more: &str) -> String {
    done([
        "save",
        &place.path("archive"),
        "--endpoints",
        &cluster.client_urls().join(","),
        "--spool",
        &place.path("spool"),
    ]);
    let path = place.configure("agent", cluster, more, "  archives: [{url: HERE/archive}]\n");
    let listen = format!("listen: 127.0.0.1:{}", HeldPort::new().number());
    fs::write(&path, fs::read_to_string(&path).unwrap().replace("listen: 127.0.0.1:0", &listen))
        .unwrap();
    path.display().to_string()
}

/// Runs `doctor`, which must exit with `code`. Returns its findings for alerts of the agent.
#[track_caller]
fn doctor(config: &str, code: i32) -> Vec<Value> {
    let report = exits(code, ["doctor", "--config", config, "-w=json"]).stdout;
    let report: Value = serde_json::from_str(&report).unwrap();
    let findings = report["findings"].as_array().unwrap().iter();
    findings.filter(|finding| finding["name"] == "AgentAlert").cloned().collect()
}

#[track_caller]
fn assert_shown_everywhere(address: &str, config: &str, alert: &str) {
    for path in ["/clusters/prod", "/clusters/prod/members", "/api/v1/clusters", "/api/v1/status"] {
        let body = get(address, path);
        assert!(body.contains(alert), "{path}: {body}");
    }
    assert!(done(["top", "--config", config]).contains(alert));
    let top: Value = serde_json::from_str(&done(["top", "--config", config, "-w=json"])).unwrap();
    assert_eq!(top["alarms"][0]["name"], alert);
    assert_eq!(top["clusters"][0]["standing"], "urgent");
    // An invalid configuration is a usage error.
    let findings = doctor(config, if alert == "ConfigurationBad" { 2 } else { 10 });
    assert!(findings[0]["what"].as_str().unwrap().contains(alert), "{findings:?}");
}

#[test]
fn a_full_state_disk_is_shown_everywhere() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let (config, state) = (configure(&place, &cluster, ""), place.path("agent"));
    fs::create_dir(&state).unwrap();
    let script = "mount -t tmpfs -o size=8m none \"$1\" && exec \"$0\" agent --config \"$2\"";
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-c", script, BINARY, &state, &config]);
    command.clean_env().env("PATH", std::env::var_os("PATH").unwrap());
    command.env("REKINDLE_LOCAL_ETCD", "none");
    let mut agent = Guarding::run(command);
    let address = agent.address();
    Guarding::wait_for_metric(&address, "rekindle_protected{cluster=\"prod\"} 1");
    assert!(doctor(&config, 0).is_empty());
    fs::write(format!("/proc/{}/root{state}/fill", agent.pid()), vec![0; 9 << 20]).unwrap_err();
    agent.wait_for("StateDiskFailing");
    assert_shown_everywhere(&address, &config, "StateDiskFailing");
    follow_advice(&format!("What to do: {}", doctor(&config, 10)[0]["remedy"].as_str().unwrap()));
    agent.stop();
    assert!(doctor(&config, 0).is_empty());
}

/// Makes the configuration invalid, and waits until the agent has refused it.
fn break_configuration(agent: &mut Guarding, config: &str) {
    fs::write(config, fs::read_to_string(config).unwrap() + "noSuchKey: 1\n").unwrap();
    agent.reload(config.as_ref());
    agent.wait_for("ConfigurationBad");
}

#[test]
fn an_invalid_configuration_is_shown_everywhere() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let config = configure(&place, &cluster, "");
    let mut agent = Guarding::start(config.as_ref());
    let address = agent.address();
    Guarding::wait_for_metric(&address, "rekindle_protected{cluster=\"prod\"} 1");
    break_configuration(&mut agent, &config);
    assert_shown_everywhere(&address, &config, "ConfigurationBad");
    let findings = doctor(&config, 2);
    let advice = findings[0]["remedy"].as_str().unwrap().split('`').nth(1).unwrap();
    assert!(exits(2, advice.split(' ').skip(1)).stderr.contains("noSuchKey"));
    agent.stop();
    exits(2, ["doctor", "--config", &config]);
}

#[test]
fn doctor_needs_no_credentials_for_an_agent_with_tls_and_users() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let ca = Ca::new("agents");
    let files = ca.issue("agent", &Leaf::server());
    let http = format!(
        "http:\n  tls: {{cert: {}, key: {}}}\n  access: [{{name: a, token: canary-0123456789abcdef}}]\n",
        files.cert.display(),
        files.key.display()
    );
    let config = configure(&place, &cluster, &http);
    let mut agent = Guarding::start(config.as_ref());
    agent.wait_for("agent started");
    break_configuration(&mut agent, &config);
    let findings = doctor(&config, 2);
    let [finding] = &findings[..] else { panic!("{findings:?}") };
    assert!(finding["what"].as_str().unwrap().contains("ConfigurationBad"), "{finding}");
    agent.stop();
}
