//! The threads that send notifications and heartbeats. Each receiver has its own, so that an
//! unreachable receiver delays no other.

use super::format;
use super::outbox::{Attempt, Notification, Outbox};
use super::transport::{BodySecrecy, Failure, Transport};
use crate::state::alert::Alarm;
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use rekindle_config::{Heartbeat, Webhook, WebhookFormat};
use rekindle_os::panics;
use serde_json::Value;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::time::Instant;

/// Time after which Alertmanager resolves an alert that was not sent again. As in Prometheus, it is
/// four resend intervals.
const ALERT_LIFETIME: SignedDuration = SignedDuration::from_mins(4);
/// Alertmanager ignores a resolution that ends in its future, so `endsAt` is backdated by this much.
const CLOCK_SKEW_MAX: SignedDuration = SignedDuration::from_secs(10);

/// Looks up an environment variable.
pub(super) fn env(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Makes one attempt to tell `webhook` that `alarm` was firing or resolved at the time `at`.
/// `hosts` is [`super::saved::OpenAlerts::hosts`].
pub(super) fn deliver(
    transport: &mut Transport,
    webhook: &Webhook,
    hosts: &[String],
    alarm: &Alarm,
    is_resolved: bool,
    at: Timestamp,
) -> Result<(), Failure> {
    let ends = ends_at(alarm, is_resolved, at);
    let resolves_incidents = is_resolved && webhook.format == WebhookFormat::Pagerduty;
    hosts.iter().take(if resolves_incidents { hosts.len() } else { 1 }).try_for_each(|host| {
        post(transport, webhook, &format::body(webhook.format, alarm, is_resolved, ends, host))
    })
}

fn post(transport: &mut Transport, webhook: &Webhook, body: &Value) -> Result<(), Failure> {
    let secrecy = webhook.routing_key.as_ref().map_or(BodySecrecy::Public, |_| BodySecrecy::Secret);
    transport.send(secrecy, |client| {
        let mut request = client.post(webhook.url.reveal(&env)?);
        for (name, value) in &webhook.headers {
            request = request.header(name, value.reveal(&env)?);
        }
        let payload = format::payload(webhook, body, &env)?;
        Ok(request.header("content-type", "application/json").body(payload))
    })
}

/// Alertmanager's `endsAt`. It rejects an alert that ends before it starts.
fn ends_at(alarm: &Alarm, is_resolved: bool, at: Timestamp) -> Timestamp {
    let offset = if is_resolved { -CLOCK_SKEW_MAX } else { ALERT_LIFETIME };
    at.checked_add(offset).unwrap_or(at).max(alarm.since)
}

fn catch_panic(send: impl FnOnce() -> Result<(), Failure>) -> Result<(), Failure> {
    panics::catch(send).map_err(|panicked| panicked.to_string())?
}

/// A webhook's sender thread, which exits when this is dropped.
pub(super) struct WebhookSender {
    /// The settings for the next attempt.
    pub webhook: Arc<Mutex<Webhook>>,
    pub notifications: Sender<Notification>,
    pub attempts: Receiver<Attempt>,
}

impl WebhookSender {
    pub(super) fn spawn(webhook: &Webhook, hosts: Vec<String>) -> io::Result<Self> {
        let webhook = Arc::new(Mutex::new(webhook.clone()));
        let ((notifications, queue), (results, attempts)) = (channel(), channel());
        let (settings, mut transport) = (Arc::clone(&webhook), Transport::new()?);
        std::thread::Builder::new().name("notify".to_owned()).spawn(move || {
            send_all(&queue, &results, |Notification { alarm, is_resolved, at, .. }| {
                let webhook = settings.lock().clone();
                deliver(&mut transport, &webhook, &hosts, alarm, *is_resolved, *at)
            });
        })?;
        Ok(Self { webhook, notifications, attempts })
    }
}

/// Delivers and retries notifications until the queue is closed.
fn send_all(
    queue: &Receiver<Notification>,
    results: &Sender<Attempt>,
    mut send: impl FnMut(&Notification) -> Result<(), Failure>,
) {
    let mut outbox = Outbox::default();
    loop {
        // A waiting notification is received even if the timeout is zero, so it replaces an outdated
        // one before that is sent.
        let received = match outbox.next_due() {
            Some(due) => queue.recv_timeout(due.saturating_duration_since(Instant::now())),
            None => queue.recv().map_err(RecvTimeoutError::from),
        };
        match received {
            Ok(notification) => outbox.add(notification, Instant::now()),
            Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) => {
                let attempt = outbox.attempt(Instant::now(), |it| catch_panic(|| send(it)));
                if let Some(attempt) = attempt {
                    let _ = results.send(attempt);
                }
            }
        }
    }
}

/// The heartbeat's sender thread, which exits when this is dropped. A heartbeat is not retried,
/// because the next one replaces it.
pub(super) struct HeartbeatSender {
    pub config: Heartbeat,
    /// Has no capacity, because a delayed heartbeat could arrive after a critical alert started.
    pub requests: SyncSender<()>,
    pub failures: Receiver<Failure>,
}

impl HeartbeatSender {
    pub(super) fn spawn(config: &Heartbeat) -> io::Result<Self> {
        let ((requests, queue), (failed, failures)) = (sync_channel(0), channel());
        let (url, mut transport) = (config.url.clone(), Transport::new()?);
        std::thread::Builder::new().name("heartbeat".to_owned()).spawn(move || {
            for () in queue {
                let send = || {
                    transport.send(BodySecrecy::Public, |client| Ok(client.get(url.reveal(&env)?)))
                };
                if let Err(failure) = catch_panic(send) {
                    let _ = failed.send(failure);
                }
            }
        })?;
        Ok(Self { config: config.clone(), requests, failures })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::notify::tracker::tests::{alarm, at};

    #[test]
    fn an_alert_ends_after_four_minutes_and_never_before_it_starts() {
        let ends = |is_resolved, second| ends_at(&alarm("a"), is_resolved, at(second));
        assert_eq!([ends(false, 60), ends(true, 60), ends(true, -5)], [at(300), at(50), at(0)]);
    }

    #[test]
    fn a_panic_is_retried_until_the_queue_is_closed() {
        let ((notifications, queue), (results, attempts)) = (channel(), channel());
        let (alarm, id) = (alarm("a"), (alarm("a").key(), None));
        notifications.send(Notification { id, alarm, is_resolved: false, at: at(0) }).unwrap();
        let (mut notifications, mut calls) = (Some(notifications), 0);
        send_all(&queue, &results, |_| {
            calls += 1;
            assert!(calls > 1);
            drop(notifications.take());
            Err("unreachable".to_owned().into())
        });
        assert_eq!(attempts.try_iter().count(), 2);
    }
}
