//! What an agent says about its cluster, in its API and its metrics.

use super::receivers::{EXPECTED_WARNING, HEALED_WARNING};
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

pub struct Status {
    /// The cluster's entry in `/api/v1/clusters`.
    view: Value,
    /// The gauge `rekindle_protected`, if the agent has it and its verdict did not change meanwhile.
    gauge: Option<bool>,
}

impl Status {
    pub fn of(node: &Node) -> io::Result<Self> {
        let read = || -> io::Result<Self> {
            let mut clusters: Value = serde_json::from_str(&get(node, "/api/v1/clusters")?)?;
            Ok(Self { view: clusters.get_mut(0).map(Value::take).unwrap_or_default(), gauge: None })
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

    /// Fails if `protection.state` or the gauge contradicts the verdict.
    pub fn check_agreement(&self) -> Result<(), String> {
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
        let alerts = self.view["alarms"].as_array().into_iter().flatten();
        alerts.filter(|alert| alert["name"] != EXPECTED_WARNING && alert["name"] != HEALED_WARNING)
    }

    pub fn has_critical_alert(&self) -> bool {
        self.alerts().any(|alert| alert["severity"] == "critical")
    }

    /// The role, the verdict and the names of the alerts.
    pub fn summary(&self) -> String {
        let describe = |alert: &Value| {
            let [name, severity] = ["name", "severity"].map(|key| alert[key].as_str().unwrap());
            format!(" [{name} {severity}]")
        };
        let role = if self.stands_by() { " (standby)" } else { "" };
        format!("{:?}{role}{}", self.verdict(), self.alerts().map(describe).collect::<String>())
    }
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
