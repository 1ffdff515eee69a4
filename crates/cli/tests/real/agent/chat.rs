//! A Slack webhook for tests, and the other places in which people read advice.

use crate::agent::told::listener;
use crate::harness::DEADLINE;
use serde_json::Value;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::mpsc::Receiver;

const MANUAL: &str = include_str!("../../../../../docs/incident.md");

pub struct Chat {
    address: String,
    requests: Receiver<(String, String)>,
}

#[derive(Debug)]
pub struct Message {
    /// All text, starting with the title.
    pub text: String,
    /// The `rekindle` commands in the advice.
    pub commands: Vec<String>,
}

impl Message {
    /// Returns `None` for a warning that a busy test machine can cause.
    fn parse(body: &str) -> Option<Self> {
        let body: Value = serde_json::from_str(body).unwrap();
        let elements = body["blocks"][0]["elements"][0]["elements"].as_array().unwrap();
        let pieces = elements.iter().map(|element| element["text"].as_str().unwrap().to_owned());
        let text: String = pieces.clone().collect();
        let commands = pieces.filter(|piece| piece.starts_with("rekindle ")).collect();
        let is_of_load = [" Slow\n", " Elections\n"].iter().any(|subject| text.contains(subject));
        (!is_of_load).then_some(Self { text, commands })
    }
}

impl Chat {
    pub fn start() -> Self {
        let (address, requests) = listener();
        Self { address, requests }
    }

    /// The entry for `webhooks` in a configuration.
    pub fn webhook(&self) -> String {
        format!("{{format: slack, url: 'http://{}/'}}", self.address)
    }

    /// Waits for the next message, whose title must start with `title`.
    #[track_caller]
    pub fn expect(&self, title: &str) -> Message {
        let mut bodies = std::iter::from_fn(|| self.requests.recv_timeout(DEADLINE).ok());
        let message = bodies.find_map(|(_, body)| Message::parse(&body));
        let message = message.unwrap_or_else(|| panic!("no message arrived, not even {title}"));
        assert!(message.text.starts_with(title), "expected {title}, got {message:?}");
        message
    }

    /// Asserts that every message was expected. The agent must have stopped.
    #[track_caller]
    pub fn expect_no_more(&self) {
        let more = self.requests.try_iter().filter_map(|(_, body)| Message::parse(&body));
        let more: Vec<_> = more.collect();
        assert!(more.is_empty(), "{more:#?}");
    }
}

/// The body of a dashboard page or an API response, with each command in one piece.
pub fn page(address: &str, path: &str) -> String {
    let (mut stream, mut response) = (TcpStream::connect(address).unwrap(), String::new());
    write!(stream, "GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").unwrap();
    stream.read_to_string(&mut response).unwrap();
    response.split_once("\r\n\r\n").unwrap().1.replace("<span>", "").replace("</span>", "")
}

/// Asserts that the incident page has `command`, with its example values.
#[track_caller]
pub fn assert_in_manual(command: &str) {
    let command = command.replace(" --config-cluster prod", "");
    let example = command.split(' ').map(|word| match word {
        _ if word.ends_with(".yaml") => "/etc/rekindle/config.yaml",
        _ if word.starts_with("--endpoints=") => {
            "--endpoints https://10.0.0.2:2379,https://10.0.0.3:2379"
        }
        word => word,
    });
    let example = example.collect::<Vec<_>>().join(" ");
    let short = example.replace(" --config /etc/rekindle/config.yaml", "");
    let is_found = MANUAL.split(['\n', '`']).any(|piece| piece == example || piece == short);
    assert!(is_found, "the manual lacks {example}");
}
