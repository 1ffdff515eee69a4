//! The chat service and the heartbeat monitor to which the agents report.

use super::choices::HOSTS;
use super::event;
use crate::network::TEST_ADDRESS;
use crate::world::log;
use rekindle_testkit::http_mock::HttpMock;
use serde_json::Value;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// The warning that every setup with one archive has.
pub const EXPECTED_WARNING: &str = "OneDestination";
/// The warning of the agent that has written back a small file. It lasts for a day.
pub const HEALED_WARNING: &str = "FilesDeleted";
/// The warning that a new timeline has started. It lasts for a day.
pub const RESTORED_WARNING: &str = "AnotherHistory";
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// Time without a heartbeat after which the heartbeats count as stopped.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(8);

pub struct Receivers {
    server: HttpMock,
    inboxes: Arc<[Mutex<Inbox>; HOSTS]>,
}

/// What one agent has sent.
#[derive(Default)]
pub struct Inbox {
    pub messages: Vec<ChatMessage>,
    last_heartbeat: Option<Instant>,
}

pub struct ChatMessage {
    /// For example, `Critical: Job failed (JobFailed) in cluster main`.
    pub title: String,
    /// The result of [`text_of`].
    text: String,
}

impl ChatMessage {
    /// Whether this message compares a member's clock with the agent's. Each member has its own.
    pub fn is_about_clock(&self) -> bool {
        between(&self.text, "Subject: ", " | ").is_some_and(|subject| subject.ends_with(" Clock"))
    }

    /// Whether this message lists the alert of `other` among those with the same cause.
    fn includes(&self, other: &Self) -> bool {
        let name = between(&other.title, "(", ")").unwrap();
        let subject = between(&other.text, "Subject: ", " | ").unwrap_or_default();
        let label = format!("({})", format!("{name} {subject}").trim_end());
        between(&self.text, "With the same cause: ", " | ").is_some_and(|it| it.contains(&label))
    }
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    text.split_once(start)?.1.split(end).next()
}

impl Receivers {
    pub fn start() -> Self {
        let inboxes: Arc<[Mutex<Inbox>; HOSTS]> = Arc::default();
        let shared = Arc::clone(&inboxes);
        let server = HttpMock::start_at(TEST_ADDRESS.parse().unwrap(), move |request| {
            let (_, host) = request.split(' ').nth(1).unwrap().rsplit_once('/').unwrap();
            let mut inbox = shared[host.parse::<usize>().unwrap()].lock().unwrap();
            if request.starts_with("GET /heartbeat/") {
                inbox.last_heartbeat = Some(Instant::now());
            } else {
                let (_, body) = request.split_once("\r\n\r\n").unwrap();
                let message: Value = serde_json::from_str(body).unwrap();
                let title = message["text"].as_str().unwrap();
                event(format!("m{host} wrote in the chat: {title}"));
                let text = text_of(&message);
                log(format!("    {text}"));
                inbox.messages.push(ChatMessage { title: title.to_owned(), text });
            }
            (200, "ok".to_owned())
        });
        Self { server, inboxes }
    }

    pub fn chat_url(&self, host: usize) -> String {
        format!("{}/chat/{host}", self.server.url())
    }

    pub fn heartbeat_url(&self, host: usize) -> String {
        format!("{}/heartbeat/{host}", self.server.url())
    }

    pub fn inbox(&self, host: usize) -> MutexGuard<'_, Inbox> {
        self.inboxes[host].lock().unwrap()
    }

    pub fn has_heartbeat(&self, host: usize) -> bool {
        self.inbox(host).last_heartbeat.is_some_and(|at| at.elapsed() < HEARTBEAT_TIMEOUT)
    }
}

/// The full text of a Slack message, on one line.
fn text_of(message: &Value) -> String {
    let parts = message["blocks"][0]["elements"][0]["elements"].as_array().into_iter().flatten();
    parts.filter_map(|part| part["text"].as_str()).collect::<String>().replace('\n', " | ")
}

/// The numbers of one agent's chat messages.
#[derive(Debug, Default, PartialEq)]
pub struct ChatCount {
    pub alerts: usize,
    pub resolutions: usize,
    /// Alerts that no later message resolves, and that no later open message includes.
    pub open: usize,
}

impl ChatCount {
    pub fn of<'a>(messages: impl Iterator<Item = &'a ChatMessage>) -> Self {
        let mut count = Self::default();
        let mut open = Vec::new();
        for message in messages {
            let (state, alert) = message.title.split_once(": ").unwrap();
            if state != "Resolved" {
                count.alerts += 1;
                open.push((alert, message));
                continue;
            }
            count.resolutions += 1;
            if open.iter().any(|(other, _)| *other == alert) {
                // One resolution ends an alert that was sent again with a higher severity.
                open.retain(|(other, _)| *other != alert);
            } else {
                // The title of a cause may have changed since its message.
                open.pop();
            }
        }
        for (index, (_, message)) in open.iter().enumerate() {
            let is_included = open[index + 1..].iter().any(|(_, later)| later.includes(message));
            count.open += usize::from(!is_included);
        }
        count
    }
}
