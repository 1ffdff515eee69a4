//! Sends alerts to webhooks, and a heartbeat while every cluster is protected and no critical alert
//! is firing.

#[cfg(test)]
mod cluster_failures;
mod diagnosis;
mod format;
mod outbox;
mod saved;
mod sender;
#[cfg(test)]
mod simulated_days;
mod test_alert;
#[cfg(test)]
mod tests;
mod tracker;
mod transport;
mod warm_up;

pub use test_alert::send_test_alert;

use crate::log::{Level, Log, LogLine};
use crate::monitor::destinations::Backups;
use crate::state::alert::{Alarm, Severity};
use crate::state::{AgentState, ClusterState, SharedState};
use jiff::{SignedDuration, Timestamp};
use outbox::{AlertId, Attempt};
use rekindle_config::{Config, Secret, Webhook, WebhookFormat};
use rekindle_protocol::assessment::Outcome;
use saved::{OpenAlerts, SavedAlerts};
use sender::{HeartbeatSender, WebhookSender};
use std::io;
use std::time::Duration;
use tracker::{Policy, Tracker};

/// Alertmanager keeps alerts only in memory, and asks clients to send them every 30 s to 3 minutes.
const ALERTMANAGER_RESEND: SignedDuration = SignedDuration::from_secs(60);

/// A webhook and its delivery state.
struct Receiver {
    /// Name in logs and metrics.
    name: String,
    format: WebhookFormat,
    /// The [`destination`] when the configuration was last applied.
    destination: String,
    /// A removed webhook is kept until its alerts are resolved.
    is_removed: bool,
    /// See [`OpenAlerts::hosts`].
    hosts: Vec<String>,
    tracker: Tracker,
    sender: WebhookSender,
    /// Number of failed delivery attempts.
    failures: u64,
}

impl Receiver {
    fn start(webhook: &Webhook, hosts: Vec<String>) -> io::Result<Self> {
        Ok(Self {
            name: String::new(),
            format: webhook.format,
            destination: destination(webhook),
            is_removed: true,
            tracker: Tracker::default(),
            sender: WebhookSender::spawn(webhook, hosts.clone())?,
            hosts,
            failures: 0,
        })
    }

    fn policy(&self, repeat: SignedDuration) -> Policy {
        let is_alertmanager = self.format == WebhookFormat::Alertmanager;
        Policy {
            repeat: if is_alertmanager { repeat.min(ALERTMANAGER_RESEND) } else { repeat },
            separates_severities: is_alertmanager,
            expires_alerts: is_alertmanager,
            groups_causes: !keeps_state(self.format),
        }
    }

    /// Counts and logs the finished attempts. Returns the alerts whose resolution was delivered.
    fn collect_attempts(&mut self, log: &Log) -> Vec<AlertId> {
        let mut resolved = Vec::new();
        let receiver =
            format!("{}{}", if self.is_removed { "the removed " } else { "" }, self.name);
        for attempt in self.sender.attempts.try_iter() {
            self.failures += u64::from(!matches!(attempt, Attempt::Delivered(_)));
            let problem = match attempt {
                Attempt::Delivered(notification) if notification.is_resolved => {
                    self.tracker.finish(&notification);
                    resolved.push(notification.id);
                    continue;
                }
                Attempt::Delivered(_) | Attempt::Failed { is_first: false, .. } => continue,
                Attempt::Failed { alert: (name, ..), cause, .. } => {
                    format!("to {receiver} (will retry): {cause}. Alert: {}", name.label(""))
                }
                Attempt::Expired { resolution, cause } => {
                    self.tracker.finish(&resolution);
                    let alert = resolution.alarm.name.label("");
                    format!(
                        "to {receiver} for a day: {cause}. The agent stopped sending the message \
                         \"Resolved: {alert}\""
                    )
                }
            };
            warn(log, format!("webhook delivery failed {problem}"));
        }
        resolved
    }
}

/// Identifies where a webhook's alerts end up, without revealing a secret. Headers are left out, so
/// that a new token does not resolve any alert.
fn destination(webhook: &Webhook) -> String {
    let reveal = |secret: &Secret| secret.reveal(&sender::env).unwrap_or_else(|cause| cause);
    let key = webhook.routing_key.as_ref().map(reveal).unwrap_or_default();
    let identity = [webhook.format.name(), &reveal(&webhook.url), &key].join("\0");
    blake3::hash(identity.as_bytes()).to_hex().to_string()
}

/// Decides which notifications each webhook receives, and when a heartbeat is sent.
pub(crate) struct Notifier {
    receivers: Vec<Receiver>,
    saved: SavedAlerts,
    heartbeat: Option<HeartbeatSender>,
    last_heartbeat: Option<Timestamp>,
    heartbeat_failures: u64,
    repeat_interval: SignedDuration,
    log: Log,
}

impl Notifier {
    /// Starts the sender threads, and takes over the open alerts of the agent's previous run.
    ///
    /// # Errors
    /// Fails if a thread cannot be started.
    pub(crate) fn start(config: &Config, log: Log) -> io::Result<Self> {
        let mut notifier = Self {
            receivers: Vec::new(),
            saved: SavedAlerts::load(config),
            heartbeat: None,
            last_heartbeat: None,
            heartbeat_failures: 0,
            repeat_interval: SignedDuration::ZERO,
            log,
        };
        notifier.configure(config)?;
        for receiver in &mut notifier.receivers {
            if let Some(saved) = notifier.saved.find(&receiver.destination, &receiver.name) {
                let policy = receiver.policy(notifier.repeat_interval);
                receiver.tracker.restore(&saved.alerts, policy);
            }
        }
        Ok(notifier)
    }

    /// Applies a configuration. A new webhook will be notified of all firing alerts, and the alerts
    /// of a removed one will be resolved.
    ///
    /// # Errors
    /// Fails if a thread cannot be started. Apply the previous configuration then.
    pub(crate) fn configure(&mut self, config: &Config) -> io::Result<()> {
        for receiver in &mut self.receivers {
            receiver.is_removed = true;
            // A file that holds the URL or the routing key may have changed.
            let webhook = receiver.sender.webhook.lock().clone();
            let current = destination(&webhook);
            if current != receiver.destination {
                receiver.destination = current;
                receiver.tracker.resend(None);
            }
        }
        for (number, webhook) in config.webhooks.iter().enumerate() {
            let wanted = destination(webhook);
            let is_same = |it: &Receiver| it.is_removed && it.destination == wanted;
            let name = webhook.name.clone().unwrap_or_else(|| format!("webhooks[{number}]"));
            let mut receiver = match self.receivers.iter().position(is_same) {
                Some(index) => self.receivers.remove(index),
                None => {
                    let hosts = self.saved.find(&wanted, &name).map(|saved| saved.hosts.clone());
                    Receiver::start(webhook, hosts.unwrap_or_else(|| vec![format::host_name()]))?
                }
            };
            receiver.name = name;
            receiver.is_removed = false;
            receiver.sender.webhook.lock().clone_from(webhook);
            self.receivers.push(receiver);
        }
        if self.heartbeat.as_ref().map(|it| &it.config) != config.heartbeat.as_ref() {
            self.heartbeat = config.heartbeat.as_ref().map(HeartbeatSender::spawn).transpose()?;
        }
        self.repeat_interval = signed(config.alarms.repeat.0);
        Ok(())
    }

    /// Queues the notifications and the heartbeat that are due, and publishes the failure counts.
    pub(crate) fn notify(&mut self, found: &[Alarm], shared: &SharedState, now: Timestamp) {
        self.collect_attempts();
        for receiver in &mut self.receivers {
            let policy = receiver.policy(self.repeat_interval);
            let due = match receiver.is_removed {
                true => receiver.tracker.update(&[], |_| false, policy, now),
                false => receiver.tracker.update_causes(found, &shared.lock(), policy, now),
            };
            for notification in due {
                let _ = receiver.sender.notifications.send(notification);
            }
        }
        self.receivers.retain(|it| !it.is_removed || it.tracker.open_alerts().next().is_some());
        self.send_heartbeat(found, &shared.lock(), now);
        let configured = || self.receivers.iter().filter(|receiver| !receiver.is_removed);
        let heartbeat = self.heartbeat.iter().map(|_| ("heartbeat.url", self.heartbeat_failures));
        let failures = configured().map(|it| (&*it.name, it.failures)).chain(heartbeat);
        shared.lock().delivery_failures =
            failures.map(|(name, count)| (name.to_owned(), count)).collect();
        let open = configured().map(|receiver| OpenAlerts {
            receiver: receiver.name.clone(),
            destination: receiver.destination.clone(),
            hosts: receiver.hosts.clone(),
            alerts: receiver.tracker.open_alerts().cloned().collect(),
        });
        let open = open.filter(|open| !open.alerts.is_empty()).collect();
        if let Some(warning) = self.saved.save(open) {
            warn(&self.log, warning);
        }
    }

    /// Moves the times of the sent notifications by a step of the clock, so that none is repeated.
    pub(crate) fn follow_clock_step(&mut self, step: SignedDuration) {
        self.receivers.iter_mut().for_each(|receiver| receiver.tracker.follow_clock_step(step));
    }

    fn collect_attempts(&mut self) {
        for index in 0..self.receivers.len() {
            let resolved = self.receivers[index].collect_attempts(&self.log);
            let Receiver { is_removed, format, .. } = self.receivers[index];
            if !is_removed || !keeps_state(format) {
                continue;
            }
            // A new URL may lead to the same server, where the alert has just been resolved.
            for other in self.receivers.iter_mut().filter(|other| other.format == format) {
                resolved.iter().for_each(|id| other.tracker.resend(Some(id)));
            }
        }
    }

    fn send_heartbeat(&mut self, found: &[Alarm], agent: &AgentState, now: Timestamp) {
        let Some(heartbeat) = &self.heartbeat else { return };
        for failure in heartbeat.failures.try_iter() {
            self.heartbeat_failures += 1;
            warn(&self.log, format!("heartbeat request failed: {}", failure.cause));
        }
        let interval = signed(heartbeat.config.every.0);
        if found.iter().all(|alarm| alarm.severity != Severity::Critical)
            && self.last_heartbeat.is_none_or(|at| at > now || now.duration_since(at) >= interval)
            && agent.clusters.values().all(|state| has_passed(state, agent, now))
            && heartbeat.requests.try_send(()).is_ok()
        {
            self.last_heartbeat = Some(now);
        }
    }
}

fn has_passed(state: &ClusterState, agent: &AgentState, now: Timestamp) -> bool {
    Backups::of(state, agent, now).assessment.verdict() == Outcome::Passed
}

/// Whether receivers of this format keep a list of open alerts, rather than only show messages.
fn keeps_state(format: WebhookFormat) -> bool {
    matches!(format, WebhookFormat::Json | WebhookFormat::Alertmanager | WebhookFormat::Pagerduty)
}

fn signed(time: Duration) -> SignedDuration {
    SignedDuration::try_from(time).unwrap_or(SignedDuration::MAX)
}

fn warn(log: &Log, text: String) {
    (*log)(LogLine { level: Level::Warning, cluster: None, job: None, text });
}
