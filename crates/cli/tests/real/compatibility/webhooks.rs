//! Webhook payloads in every format, and the open alerts that a released agent has saved.

use crate::compatibility::agent::{Agent, RECORDED_WEBHOOKS, recorded_config};
use crate::compatibility::golden::{self, Release, Scratch, for_each_release};
use crate::compatibility::schema::{add_shape, elements, fields};
use crate::harness::{BINARY, Background, CleanEnv, DEADLINE};
use rekindle_testkit::HeldPort;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Instant;

/// The releases whose recorded state has open alerts.
const RELEASES: [Release; 6] = [
    Release::SECOND,
    Release::THIRD,
    Release::FOURTH,
    Release::FIFTH,
    Release::SIXTH,
    Release::SEVENTH,
];
/// The routing key in the recorded `agent.yaml`.
const ROUTING_KEY: &str = "golden-routing-key";
/// The fields whose values receivers act on. All other text is prose or a time.
const IDENTIFIERS: [&str; 15] = [
    "alertname",
    "class",
    "client",
    "cluster",
    "contentType",
    "dedup_key",
    "event_action",
    "name",
    "routing_key",
    "severity",
    "source",
    "status",
    "subject",
    "type",
    "version",
];

/// A request to a webhook.
struct Delivery {
    format: String,
    content_type: String,
    body: Value,
}

/// Starts a server that accepts every request to `/FORMAT`. Returns its URL.
fn webhook_server() -> (String, Receiver<Delivery>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (send, deliveries) = channel();
    let receive = |stream: TcpStream| {
        let mut stream = BufReader::new(stream);
        let lines = stream.by_ref().lines().map_while(Result::ok);
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        let header = |name: &str| {
            head.iter().find_map(|line| Some(line.to_lowercase().strip_prefix(name)?.to_owned()))
        };
        let mut body = vec![0; header("content-length: ")?.parse().ok()?];
        stream.read_exact(&mut body).ok()?;
        let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
        stream.get_mut().write_all(answer).ok()?;
        Some(Delivery {
            format: header("post /")?.split(' ').next()?.to_owned(),
            content_type: header("content-type: ")?,
            body: serde_json::from_slice(&body).ok()?,
        })
    };
    std::thread::spawn(move || {
        listener.incoming().flatten().filter_map(receive).try_for_each(|it| send.send(it).ok())
    });
    (url, deliveries)
}

/// An agent on the recorded state, in which the alert `Paused` is open at every webhook.
struct Scene {
    scratch: Scratch,
    deliveries: Receiver<Delivery>,
    _etcd: HeldPort,
}

impl Scene {
    fn new(release: Release) -> Self {
        let (scratch, etcd) = (Scratch::new(release), HeldPort::new());
        let (server, deliveries) = webhook_server();
        let config = recorded_config(&scratch, &etcd, &server).replace("{listen}", "off");
        fs::write(scratch.path("test.yaml"), config).unwrap();
        // The saved alerts identify their webhook by a hash of its format, URL and routing key.
        let path = scratch.path("state/open-alerts.json");
        let mut saved: Vec<Value> = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        for webhook in &mut saved {
            let format = webhook["receiver"].as_str().unwrap().to_owned();
            let key = if format == "pagerduty" { ROUTING_KEY } else { "" };
            let hash = |server: &str| {
                blake3::hash(format!("{format}\0{server}/{format}\0{key}").as_bytes()).to_string()
            };
            assert_eq!(webhook["destination"], hash(RECORDED_WEBHOOKS));
            webhook["destination"] = hash(&server).into();
        }
        fs::write(path, Value::from(saved).to_string()).unwrap();
        Self { scratch, deliveries, _etcd: etcd }
    }

    /// Starts the agent under the recorded host name, from which PagerDuty's key was derived.
    fn start(&self) -> Background {
        let script = "hostname node-1 && exec \"$0\" agent --config=test.yaml";
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--uts", "sh", "-c", script]);
        command.arg(BINARY).current_dir(self.scratch.root());
        command.clean_env().env("PATH", std::env::var_os("PATH").unwrap());
        command.env("REKINDLE_LOCAL_ETCD", "none").stdin(Stdio::null());
        let log = fs::File::create(self.scratch.path("agent.log")).unwrap();
        Background(command.stderr(log).spawn().unwrap())
    }

    fn resume(&self) {
        self.scratch.expect(0, &["agent", "resume", "--config=test.yaml"]);
    }

    /// Waits until each webhook has received its recorded payload for `state`.
    fn expect(&self, state: &str) {
        let (mut missing, mut seen) = (Release::SEVENTH.list("webhooks.json"), Vec::new());
        let deadline = Instant::now() + DEADLINE;
        while !missing.is_empty() {
            let left = deadline.saturating_duration_since(Instant::now());
            let Ok(Delivery { format, content_type, body }) = self.deliveries.recv_timeout(left)
            else {
                let log = fs::read_to_string(self.scratch.path("agent.log")).unwrap();
                panic!("not {state}: {missing:?}\nreceived: {seen:?}\n{log}");
            };
            let is_paused = |body: &Value| body.to_string().contains("Paused");
            missing.retain(|recorded| {
                let is_same = recorded["format"] == format
                    && recorded["contentType"] == content_type
                    && is_paused(&body)
                    && golden::lost(&interface(&recorded[state]), &interface(&body)).is_empty();
                !is_same
            });
            seen.push(body.to_string());
        }
    }
}

/// The fields of a payload, their types, and the values of its identifiers.
fn interface(payload: &Value) -> BTreeSet<String> {
    let (mut lines, mut pending) = (BTreeSet::new(), vec![payload]);
    add_shape(payload, "", &mut lines);
    while let Some(value) = pending.pop() {
        for (name, field) in elements(value).iter().flat_map(fields) {
            if IDENTIFIERS.contains(&name.as_str()) && field.is_string() {
                lines.insert(format!("{name} = {field}"));
            }
            pending.push(field);
        }
    }
    lines
}

#[test]
fn released_payloads_are_sent_in_every_format() {
    let scene = Scene::new(Release::SEVENTH);
    let _agent = scene.start();
    scene.expect("firing");
    scene.resume();
    scene.expect("resolved");
}

#[test]
fn an_incident_that_a_released_agent_opened_is_resolved() {
    for scene in RELEASES.into_iter().map(Scene::new) {
        scene.resume();
        let _agent = scene.start();
        scene.expect("resolved");
    }
}

fn an_outage_is_reported_with_its_cause(release: Release) {
    let (scratch, closed) = (Scratch::new(release), HeldPort::new());
    let (server, deliveries) = webhook_server();
    let config = release
        .text("outage.yaml")
        .replace("{dir}", scratch.root())
        .replace("{closed}", &format!("http://127.0.0.1:{}", closed.number()))
        .replace("{webhooks}", &server);
    let agent = Agent::start(&scratch, &config, "");
    agent.wait_for_label("rekindle_alarm", "cause");

    let shape = |payload: &Value| {
        let mut lines = BTreeSet::new();
        add_shape(payload, "", &mut lines);
        lines
    };
    let recorded = shape(&serde_json::from_str(&release.text("outage-webhook.json")).unwrap());
    let deadline = Instant::now() + DEADLINE;
    let next = || deliveries.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok();
    let is_complete = |sent: Delivery| golden::lost(&recorded, &shape(&sent.body)).is_empty();
    assert!(std::iter::from_fn(next).any(is_complete), "no payload has {recorded:?}");
}

for_each_release!([commit_05d75fd1: SEVENTH], an_outage_is_reported_with_its_cause);
