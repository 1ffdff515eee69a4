//! The agent's HTTP routes, metrics, alert names and state.

use crate::compatibility::golden::{self, Release, Scratch, for_each_release};
use crate::compatibility::schema::{add_schema, elements, fields};
use crate::compatibility::sessions::{differences_of_text, replay_in};
use crate::harness::{Background, DEADLINE};
use rekindle_testkit::certs::{Ca, Leaf};
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::{HeldPort, Version, poll_again};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Instant;

/// The webhook server in the recorded `agent.yaml`.
pub const RECORDED_WEBHOOKS: &str = "http://127.0.0.1:18080";
/// The token in `serving.yaml`.
const AUTHORIZATION: &str = "Authorization: Bearer token-of-the-compatibility-test\r\n";

pub struct Agent<'a> {
    _process: Background,
    scratch: &'a Scratch,
    address: String,
    headers: &'static str,
}

impl<'a> Agent<'a> {
    /// Starts an agent. In `config`, `{listen}` stands for its address.
    pub fn start(scratch: &'a Scratch, config: &str, headers: &'static str) -> Self {
        let port = HeldPort::new();
        let address = format!("127.0.0.1:{}", port.number());
        fs::write(scratch.path("test.yaml"), config.replace("{listen}", &address)).unwrap();
        port.release();
        let mut command = scratch.rekindle(&["agent", "--config=test.yaml"]);
        command.stderr(File::create(scratch.path("agent.log")).unwrap());
        let agent =
            Self { _process: Background(command.spawn().unwrap()), scratch, address, headers };
        agent.wait_until(|| TcpStream::connect(&agent.address).err().map(|it| it.to_string()));
        agent
    }

    /// Polls until `missing` has nothing to report.
    fn wait_until(&self, missing: impl Fn() -> Option<String>) {
        let deadline = Instant::now() + DEADLINE;
        while let Some(missing) = missing() {
            let log = || fs::read_to_string(self.scratch.path("agent.log")).unwrap();
            assert!(poll_again(deadline), "{missing}\n{}", log());
        }
    }

    /// Sends a request; returns the status and the rest of the response.
    fn request(&self, method: &str, path: &str) -> (String, BufReader<TcpStream>) {
        let (address, headers) = (&self.address, self.headers);
        let mut stream = TcpStream::connect(address).unwrap();
        let head = format!("{method} {path} HTTP/1.0\r\nHost: {address}\r\n{headers}");
        write!(stream, "{head}Content-Length: 0\r\n\r\n").unwrap();
        let (mut response, mut line) = (BufReader::new(stream), String::new());
        response.read_line(&mut line).unwrap();
        (line.split(' ').nth(1).unwrap().to_owned(), response)
    }

    fn get(&self, path: &str) -> String {
        let mut response = String::new();
        self.request("GET", path).1.read_to_string(&mut response).unwrap();
        response.split_once("\r\n\r\n").unwrap().1.to_owned()
    }

    /// Waits until `metric` is exported with `label`.
    pub fn wait_for_label(&self, metric: &str, label: &str) {
        self.wait_until(|| {
            let page = self.get("/metrics");
            (!types_and_labels(&page).contains(&format!("{metric} {label}"))).then_some(page)
        });
    }

    /// Waits until every recorded metric that `is_wanted` is exported with its type and labels.
    fn wait_for_metrics(&self, release: Release, is_wanted: impl Fn(&str) -> bool) {
        let mut recorded = BTreeSet::new();
        for line in release.text("metrics.txt").lines().filter(|line| is_wanted(line)) {
            let (name, words) = line.split_once(' ').unwrap();
            recorded.extend(words.split(' ').map(|word| format!("{name} {word}")));
        }
        self.wait_until(|| {
            let lost = golden::lost(&recorded, &types_and_labels(&self.get("/metrics")));
            (!lost.is_empty()).then(|| format!("missing metrics: {lost:?}"))
        });
    }
}

/// The recorded `agent.yaml`, with etcd at a closed port, `{listen}` as the agent's address, and
/// another URL for the webhook server.
pub fn recorded_config(scratch: &Scratch, etcd: &HeldPort, webhooks: &str) -> String {
    let recorded = fs::read_to_string(scratch.path("agent.yaml")).unwrap();
    let endpoints = recorded.lines().find(|line| line.contains("endpoints:")).unwrap();
    recorded
        .replace(endpoints, &format!("  endpoints: [http://127.0.0.1:{}]", etcd.number()))
        .replace("127.0.0.1:0", "{listen}")
        .replace(RECORDED_WEBHOOKS, webhooks)
}

/// `METRIC TYPE` and `METRIC LABEL` for everything on a page of metrics.
fn types_and_labels(page: &str) -> BTreeSet<String> {
    let types = page.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    let mut lines: BTreeSet<_> = types.map(str::to_owned).collect();
    for (name, labels) in page.lines().filter_map(|line| line.split_once('{')) {
        let labels = labels.split("\",").filter_map(|label| label.split_once('='));
        lines.extend(labels.map(|(label, _)| format!("{name} {label}")));
    }
    lines
}

/// The operations of an OpenAPI document, with their parameters and the fields of their responses.
fn operations(api: &Value) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for (path, methods) in fields(&api["paths"]) {
        for (method, operation) in fields(methods) {
            for parameter in elements(&operation["parameters"]) {
                lines.insert(format!("{method} {path} {} {}", parameter["in"], parameter["name"]));
            }
            for (status, response) in fields(&operation["responses"]) {
                for (media, content) in fields(&response["content"]) {
                    let name = format!("{method} {path} {status} {media} ");
                    add_schema(api, &content["schema"], &name, &mut lines);
                }
            }
        }
    }
    lines
}

fn released_routes_and_metrics_are_served(release: Release) {
    let (scratch, ca) = (Scratch::new(release), Ca::new("etcd"));
    let cluster =
        Cluster::with(Version::LATEST).tls(&ca, &ca.issue("server", &Leaf::server())).start();
    cluster.etcdctl(["put", "/app/0", "live"]);
    scratch.expect(0, &["archive", "init", "fresh", "--generate-keys=fresh-identity.txt"]);
    let closed = HeldPort::new();
    let config = release
        .text("serving.yaml")
        .replace("{closed}", &format!("http://127.0.0.1:{}", closed.number()))
        .replace("{dir}", scratch.root())
        .replace("{endpoint}", cluster.member(0).client_url())
        .replace("{ca}", ca.path().to_str().unwrap());
    let agent = Agent::start(&scratch, &config, AUTHORIZATION);
    agent.wait_for_metrics(release, |line| line.starts_with("rekindle_base_revision "));
    for job in ["base", "snapshot-daily", "verify-main", "drill-main"] {
        let (status, _) = agent.request("POST", &format!("/api/v1/clusters/prod/runs?job={job}"));
        assert_eq!(status, "202", "{job}");
    }
    agent.wait_for_metrics(release, |_| true);

    let now = jiff::Timestamp::now().to_string();
    for line in release.text("routes.txt").replace("{now}", &now).lines() {
        let [method, path, status] = line.split(' ').collect::<Vec<_>>()[..] else { panic!() };
        assert_eq!(agent.request(method, path).0, status, "{method} {path}");
    }
    let [recorded, current] = [release.text("openapi.json"), agent.get("/api/openapi.json")]
        .map(|text| operations(&serde_json::from_str(&text).unwrap()));
    assert_eq!(golden::lost(&recorded, &current), [""; 0]);
}

fn the_api_and_the_commands_for_an_agent_keep_their_output(release: Release) {
    let (scratch, closed) = (Scratch::new(release), HeldPort::new());
    let cluster = Cluster::start(Version::LATEST, Members(1));
    cluster.etcdctl(["put", "/app/0", "live"]);
    for archive in ["fresh", "empty"] {
        scratch.expect(0, &["archive", "init", archive, "--unencrypted"]);
    }
    let config = release
        .text("verdicts.yaml")
        .replace("{closed}", &format!("http://127.0.0.1:{}", closed.number()))
        .replace("{dir}", scratch.root())
        .replace("{endpoint}", cluster.member(0).client_url());
    let agent = Agent::start(&scratch, &config, "");
    for recorded in release.list("verdicts.json") {
        let path = recorded["path"].as_str().unwrap();
        agent.wait_until(|| {
            let found = differences_of_text(&recorded, &agent.get(path));
            (!found.is_empty()).then(|| format!("{path}: {found:#?}"))
        });
    }
    let url = format!("http://{}", agent.address);
    replay_in(&scratch, release, "agent", &[("{agent}", &url)], |_| {});
}

fn released_alerts_keep_their_names(release: Release) {
    let recorded = release.text("alerts.txt").lines().map(str::to_owned).collect();
    let current =
        rekindle_agent::state::alert::ALERTS.iter().map(|alarm| alarm.0.to_owned()).collect();
    assert_eq!(golden::lost(&recorded, &current), [""; 0]);
}

fn an_agent_resumes_from_released_state(release: Release) {
    let (scratch, closed) = (Scratch::new(release), HeldPort::new());
    let webhooks = format!("http://127.0.0.1:{}", closed.number());
    let config = recorded_config(&scratch, &closed, &webhooks);
    let agent = Agent::start(&scratch, &config, "");
    let expected = [
        "rekindle_cluster_paused{cluster=\"prod\"} 1",
        &format!(
            "rekindle_job_success_time_seconds{{cluster=\"prod\",job_name=\"base\"}} {}",
            release.recorded_at
        ),
    ];
    agent.wait_until(|| {
        let page = agent.get("/metrics");
        (!expected.iter().all(|line| page.contains(line))).then_some(page)
    });
    let runs = agent.get(&format!("/api/v1/clusters/prod/records?job=base&{}", release.month));
    let runs: Value = serde_json::from_str(&runs).unwrap();
    assert!(elements(&runs["records"]).iter().any(|run| run["outcome"] == "done"), "{runs}");
    let id = fs::read_to_string(scratch.path("state/agent.id")).unwrap();
    assert_eq!(id, release.text("data/state/agent.id"));
}

for_each_release!(an_agent_resumes_from_released_state);
for_each_release!(
    [commit_05d75fd1: SEVENTH],
    released_routes_and_metrics_are_served,
    released_alerts_keep_their_names,
    the_api_and_the_commands_for_an_agent_keep_their_output
);
