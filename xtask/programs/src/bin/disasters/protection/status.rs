//! What an agent says about its cluster, in its API and its metrics.

use crate::world::METRICS_PORT;
use rekindle_testkit::node::Node;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::Value;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::os::fd::AsFd;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(15);
/// The questions of an assessment.
const QUESTIONS: [&str; 6] =
    ["quorum", "members", "onlyCluster", "hasArchivedWrites", "backedUp", "readable"];

pub struct Status {
    /// The cluster's entry in `/api/v1/clusters`.
    view: Value,
    /// The gauge `rekindle_protected`, if the agent has it and its verdict did not change meanwhile.
    gauge: Option<bool>,
}

impl Status {
    /// Asks a host's agent, and drops the alerts whose names are `expected`.
    pub fn of(node: &Node, expected: &[&str]) -> io::Result<Self> {
        let read = || -> io::Result<Self> {
            let mut clusters: Value = serde_json::from_str(&get(node, "/api/v1/clusters")?)?;
            let mut view = clusters.get_mut(0).map(Value::take).unwrap_or_default();
            if let Some(Value::Array(alerts)) = view.get_mut("alarms") {
                alerts.retain(|alert| !expected.iter().any(|name| alert["name"] == *name));
            }
            Ok(Self { view, gauge: None })
        };
        let before = read()?;
        let metrics = get(node, "/metrics")?;
        let after = read()?;
        let sample = metrics.lines().find(|line| line.starts_with("rekindle_protected{"));
        let gauge = sample.map(|line| line.ends_with(" 1"));
        Ok(Self { gauge: gauge.filter(|_| before.is_protected() == after.is_protected()), ..after })
    }

    pub fn verdict(&self) -> &str {
        self.view["verdict"].as_str().unwrap_or_default()
    }

    /// Whether the agent reports full protection.
    pub fn is_protected(&self) -> bool {
        self.verdict().starts_with("Restorable")
    }

    /// Whether the agent shows the cluster as healthy, at most with warnings.
    pub fn is_healthy(&self) -> bool {
        self.view["standing"] == "well" || self.view["standing"] == "warned"
    }

    /// Fails if `protection.state` or the gauge contradicts the verdict, or the assessment
    /// contradicts the standing.
    pub fn check_agreement(&self) -> Result<(), String> {
        if self.is_healthy() && !open_questions(&self.view).is_empty() {
            return Err(format!("{}, with the standing {}", self.summary(), self.view["standing"]));
        }
        let state = self.view["protection"]["state"].as_str();
        let mut claims = state.map(|state| state == "current").into_iter().chain(self.gauge);
        if claims.all(|claim| claim == self.is_protected()) {
            return Ok(());
        }
        let (verdict, gauge) = (self.verdict(), self.gauge.map(u8::from));
        Err(format!(
            "{verdict:?}, with protection.state {state:?} and rekindle_protected {gauge:?}"
        ))
    }

    pub fn stands_by(&self) -> bool {
        self.view["destinations"][0]["standsBy"] == true
    }

    /// The alerts that are firing, without the expected warnings.
    pub fn alerts(&self) -> impl Iterator<Item = &Value> {
        self.view["alarms"].as_array().into_iter().flatten()
    }

    pub fn has_critical_alert(&self) -> bool {
        self.alerts().any(|alert| alert["severity"] == "critical")
    }

    /// The role, the verdict, the open questions and the names of the alerts.
    pub fn summary(&self) -> String {
        let describe = |alert: &Value| {
            let [name, severity] = ["name", "severity"].map(|key| alert[key].as_str().unwrap());
            format!(" [{name} {severity}]")
        };
        let role = if self.stands_by() { " (standby)" } else { "" };
        let questions = open_questions(&self.view).into_iter().map(|it| format!(" <{it}>"));
        let details: String = questions.chain(self.alerts().map(describe)).collect();
        format!("{:?}{role}{details}", self.verdict())
    }
}

/// The questions in the `assessment` of a report that apply and have not passed, with their answers.
pub fn open_questions(report: &Value) -> Vec<String> {
    let describe = |question: &str| match report["assessment"][question]["answer"].as_str() {
        Some("passed" | "notApplicable") => None,
        answer => Some(format!("{question} {}", answer.unwrap_or("missing"))),
    };
    QUESTIONS.into_iter().filter_map(describe).collect()
}

/// Requests a path from a host's agent, which listens only on that host's loopback interface.
fn get(node: &Node, path: &str) -> io::Result<String> {
    let namespace = File::open(format!("/proc/{}/ns/net", node.pid().unwrap()))?;
    let connect = move || {
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
        TcpStream::connect((Ipv4Addr::LOCALHOST, METRICS_PORT))
    };
    // Only the new thread changes its namespace.
    let mut stream = std::thread::spawn(connect).join().unwrap()?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.split(' ').nth(1) == Some("200") => Ok(body.to_owned()),
        _ => Err(io::Error::other(response)),
    }
}
