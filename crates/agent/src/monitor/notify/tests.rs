//! Runs the notifier against HTTP servers on loopback.

use super::tracker::tests::{alarm, at};
use super::transport::tests::serve;
use super::*;
use crate::state::AgentState;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Instant;

const DEADLINE: Duration = Duration::from_secs(60);

fn config(state: &Path, receivers: &str) -> Config {
    let clusters = "clusters: [{name: a, endpoints: ['h:1'], archives: [{place: /a}]}]";
    Config::parse(&format!("state: {}\n{receivers}\n{clusters}\n", state.display())).unwrap()
}

struct Agent {
    notifier: Notifier,
    shared: SharedState,
}

impl Agent {
    fn start(config: &Config) -> Self {
        let notifier = Notifier::start(config, Arc::new(|_| ())).unwrap();
        Self { notifier, shared: SharedState::new(AgentState::new(at(0))) }
    }

    /// Evaluates the alerts at one simulated time until the server has received a request.
    fn request(&mut self, found: &[Alarm], second: i64, server: &mpsc::Receiver<String>) -> String {
        let started = Instant::now();
        loop {
            self.notifier.notify(found, &self.shared, at(second));
            if let Ok(request) = server.recv_timeout(Duration::from_millis(10)) {
                return request;
            }
            assert!(started.elapsed() < DEADLINE);
        }
    }
}

#[test]
fn alertmanager_gets_a_firing_alert_every_minute() {
    let (state, (url, server)) = (tempfile::tempdir().unwrap(), serve(&[]));
    let webhooks = format!("webhooks: [{{url: '{url}', format: alertmanager}}]");
    let mut agent = Agent::start(&config(state.path(), &webhooks));
    for second in [0, 60, 120] {
        let request = agent.request(&[alarm("a")], second, &server);
        assert!(request.contains(&format!("\"endsAt\":\"{}\"", at(second + 240))), "{request}");
    }
}

#[test]
fn an_alert_that_ended_while_the_agent_was_stopped_is_resolved() {
    let (state, (url, server)) = (tempfile::tempdir().unwrap(), serve(&[]));
    let config = config(state.path(), &format!("webhooks: [{{url: '{url}'}}]"));
    assert!(Agent::start(&config).request(&[alarm("a")], 0, &server).contains("firing"));
    let saved = std::fs::read_to_string(state.path().join("open-alerts.json")).unwrap();
    assert!(!saved.contains("canary"), "{saved}");
    assert!(Agent::start(&config).request(&[], 5, &server).contains("resolved"));
}

#[test]
fn a_reload_resolves_the_alerts_of_a_removed_webhook() {
    let state = tempfile::tempdir().unwrap();
    let ((old_url, old), (new_url, new)) = (serve(&[]), serve(&[]));
    let webhook = |settings: String| config(state.path(), &format!("webhooks: [{{{settings}}}]"));
    let mut agent = Agent::start(&webhook(format!("url: '{old_url}'")));
    let found = [alarm("a")];
    agent.request(&found, 0, &old);
    // New headers neither resolve nor repeat the alert, so the next request is the resolution.
    agent.notifier.configure(&webhook(format!("url: '{old_url}', headers: {{key: b}}"))).unwrap();
    agent.notifier.notify(&found, &agent.shared, at(1));
    agent.notifier.configure(&webhook(format!("url: '{new_url}'"))).unwrap();
    // Only one evaluation, because a repetition would replace an alert that is still queued.
    agent.notifier.notify(&found, &agent.shared, at(2));
    let request = old.recv_timeout(DEADLINE).unwrap();
    assert!(request.contains("resolved") && request.contains("key: b"), "{request}");
    assert!(new.recv_timeout(DEADLINE).unwrap().contains("firing"));
    // The alert is repeated after the resolution, in case both URLs lead to the same server.
    assert!(agent.request(&found, 2, &new).contains("firing"));
}

#[test]
fn failures_are_retried_and_counted_and_delay_no_other_webhook() {
    let state = tempfile::tempdir().unwrap();
    let hung = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, (url, server)) = (hung.local_addr().unwrap(), serve(&["429 Too Many Requests"]));
    let webhooks = format!("webhooks: [{{url: 'http://{address}'}}, {{name: b, url: '{url}'}}]");
    let mut agent = Agent::start(&config(state.path(), &webhooks));
    for _ in 0..2 {
        agent.request(&[alarm("a")], 0, &server);
    }
    agent.notifier.notify(&[alarm("a")], &agent.shared, at(0));
    let failures = agent.shared.lock().delivery_failures.clone();
    assert_eq!(failures, [("webhooks[0]".to_owned(), 0), ("b".to_owned(), 1)].into());
}

/// Critical alerts stop the heartbeat, so that the external monitor pages. Warnings do not.
#[test]
fn a_critical_alert_stops_the_heartbeat() {
    let (state, (url, _)) = (tempfile::tempdir().unwrap(), serve(&[]));
    let heartbeat = format!("heartbeat: {{url: '{url}', every: 60s}}");
    let mut notifier = Agent::start(&config(state.path(), &heartbeat)).notifier;
    let (requests, sent) = mpsc::sync_channel(9);
    notifier.heartbeat.as_mut().unwrap().requests = requests;
    let warning = Alarm { severity: Severity::Warning, ..alarm("a") };
    let mut count = |found: &[Alarm], now| {
        notifier.send_heartbeat(found, &AgentState::new(at(0)), at(now));
        sent.try_iter().count()
    };
    assert_eq!(count(&[alarm("a")], 0), 0);
    assert_eq!(count(std::slice::from_ref(&warning), 1), 1);
    assert_eq!(count(&[], 60), 0);
    assert_eq!(count(&[], 61), 1);
    assert_eq!(count(&[alarm("a"), warning], 121), 0);
    assert_eq!(count(&[], 122), 1);
    // The clock jumps ahead and then back.
    assert_eq!(count(&[], 100_000), 1);
    assert_eq!(count(&[], 130), 1);
}

/// A heartbeat queued behind a hanging request could be outdated when it is sent.
#[test]
fn a_heartbeat_is_not_queued_behind_a_hanging_request() {
    let state = tempfile::tempdir().unwrap();
    let hung = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let heartbeat =
        format!("heartbeat: {{url: 'http://{}', every: 1s}}", hung.local_addr().unwrap());
    let mut notifier = Agent::start(&config(state.path(), &heartbeat)).notifier;
    // The sender thread may not be receiving yet.
    while notifier.last_heartbeat.is_none() {
        notifier.send_heartbeat(&[], &AgentState::new(at(0)), at(0));
        std::thread::yield_now();
    }
    let _connection = hung.accept().unwrap();
    notifier.send_heartbeat(&[], &AgentState::new(at(0)), at(1));
    assert_eq!(notifier.last_heartbeat, Some(at(0)));
}

/// The `dedup_key` of a PagerDuty request.
fn incident(request: &str) -> String {
    let body: serde_json::Value =
        serde_json::from_str(request.split_once("\r\n\r\n").unwrap().1).unwrap();
    format!("{} {}", body["event_action"].as_str().unwrap(), body["dedup_key"].as_str().unwrap())
}

/// Earlier versions saved no host name with an open alert, but their job runs have one.
#[test]
fn an_incident_of_an_earlier_version_is_resolved_on_a_renamed_host() {
    use crate::jobs::records::{self, AgentIdentity, JobRun, Outcome, Record};
    let (state, (url, server)) = (tempfile::tempdir().unwrap(), serve(&[]));
    let webhooks = format!("webhooks: [{{url: '{url}', format: pagerduty, routingKey: k}}]");
    let config = config(state.path(), &webhooks);
    let open =
        serde_json::json!([{"receiver": "webhooks[0]", "destination": "", "alerts": [alarm("a")]}]);
    std::fs::write(state.path().join("open-alerts.json"), open.to_string()).unwrap();
    let directory = config.state_dir_of(&config.clusters[0]);
    std::fs::create_dir_all(&directory).unwrap();
    let run = JobRun { cluster: "a".to_owned(), job: "base".to_owned(), slot: at(0), attempt: 1 };
    let agent = AgentIdentity { id: "1".to_owned(), host: "old-pod".to_owned() };
    let record = Record::new(&run, &agent, at(0), at(0), Outcome::Done);
    records::put(&rekindle_archive::Store::directory(&directory).unwrap(), &record).unwrap();

    let key = format!("rekindle-JobFailed-{}", blake3::hash(b"prod\0old-pod\0a").to_hex());
    let request = Agent::start(&config).request(&[alarm("a")], 0, &server);
    assert_eq!(incident(&request), format!("trigger {key}"));
    // From now on, the file has the name.
    std::fs::remove_dir_all(&directory).unwrap();
    assert_eq!(incident(&Agent::start(&config).request(&[], 5, &server)), format!("resolve {key}"));
}
