//! Sends alerts to webhooks, and a heartbeat while no critical alert is firing.

mod outbox;

use crate::log::{Level, Log, LogLine};
use crate::state::alert::{Alarm, AlertKey, Severity};
use jiff::{SignedDuration, Timestamp};
use outbox::{DeliveryProblem, Notification, Outbox};
use rekindle_config::{Config, Heartbeat, Webhook, WebhookFormat};
use rekindle_os::panics;
use reqwest::Client;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// Queue capacity per webhook. A notification that does not fit is queued again at the next
/// evaluation.
const QUEUE_CAPACITY: usize = 1000;
/// Timeout for one webhook or heartbeat request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A webhook or heartbeat target. Each has its own sender thread, so that an unreachable target
/// delays no other.
struct NotifyTarget<T> {
    config: T,
    messages: SyncSender<Message>,
}

/// A message for a sender thread.
enum Message {
    /// An alert is firing or resolved.
    Alert(Notification),
    /// A heartbeat, which signals that no critical alert is firing.
    Heartbeat,
}

/// Decides which notifications each webhook receives, and when a heartbeat is sent.
pub(crate) struct Notifier {
    /// Each webhook, with the alerts that it was notified of and the time of each last
    /// notification.
    webhooks: Vec<(NotifyTarget<Webhook>, NotifiedAlerts)>,
    heartbeat: Option<NotifyTarget<Heartbeat>>,
    last_heartbeat: Option<Timestamp>,
    repeat_interval: SignedDuration,
    log: Log,
}

type NotifiedAlerts = BTreeMap<AlertKey, (Alarm, Timestamp)>;

impl Notifier {
    /// Starts the sender threads. They exit when the notifier is dropped.
    ///
    /// # Errors
    /// Fails if a thread cannot be started.
    pub(crate) fn start(config: &Config, log: Log) -> io::Result<Self> {
        // Install the process-wide TLS provider. An error means that it is already installed.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let mut notifier = Self {
            webhooks: Vec::new(),
            heartbeat: None,
            last_heartbeat: None,
            repeat_interval: SignedDuration::ZERO,
            log,
        };
        notifier.configure(config)?;
        Ok(notifier)
    }

    /// Applies a configuration. A newly added webhook will be notified of all firing alerts.
    ///
    /// # Errors
    /// Fails if a thread cannot be started. The previous webhooks then stay active.
    pub(crate) fn configure(&mut self, config: &Config) -> io::Result<()> {
        for webhook in &config.webhooks {
            if !self.webhooks.iter().any(|(known, _)| known.config == *webhook) {
                let (target, log) = (webhook.clone(), Arc::clone(&self.log));
                let listener = spawn_sender(target, QUEUE_CAPACITY, log, build_alert_request)?;
                self.webhooks.push((listener, NotifiedAlerts::new()));
            }
        }
        if self.heartbeat.as_ref().map(|it| &it.config) != config.heartbeat.as_ref() {
            let start = |target: &Heartbeat| {
                // Heartbeats are not queued, because a delayed one could arrive after a critical
                // alert started.
                spawn_sender(target.clone(), 0, Arc::clone(&self.log), |client, target, _, env| {
                    Ok(client.get(target.url.reveal(env)?))
                })
            };
            self.heartbeat = config.heartbeat.as_ref().map(start).transpose()?;
        }
        self.webhooks.retain(|(known, _)| config.webhooks.contains(&known.config));
        self.repeat_interval = signed(config.alarms.repeat.0);
        Ok(())
    }

    /// Queues notifications for new, resolved and repeating alerts, and a heartbeat if one is due.
    pub(crate) fn notify(&mut self, found: &[Alarm], now: Timestamp) {
        let urgent = found.iter().any(|alarm| alarm.severity == Severity::Critical);
        // Alertmanager resolves an alert at `endsAt`, so set it beyond the next repetition.
        let until = now.checked_add(self.repeat_interval.saturating_add(self.repeat_interval));
        let until = until.unwrap_or(Timestamp::MAX);
        for (NotifyTarget { config: target, messages, .. }, told) in &mut self.webhooks {
            for_each_transition(told, found, self.repeat_interval, now, |alarm, resolved| {
                let ends = if resolved { now } else { until };
                let body = body(target.format, alarm, resolved, ends);
                let notification = Notification { alert: alarm.key(), is_resolved: resolved, body };
                messages.try_send(Message::Alert(notification)).is_ok()
            });
        }
        if let Some(NotifyTarget { config: target, messages, .. }) = &self.heartbeat
            && !urgent
            && self.last_heartbeat.is_none_or(|alive| {
                alive > now || now.duration_since(alive) >= signed(target.every.0)
            })
            && messages.try_send(Message::Heartbeat).is_ok()
        {
            self.last_heartbeat = Some(now);
        }
    }
}

fn signed(time: Duration) -> SignedDuration {
    SignedDuration::try_from(time).unwrap_or(SignedDuration::MAX)
}

/// Calls `tell` for each alert that is new or due for repetition, and with `true` for each resolved
/// alert. If `tell` returns false, the notification is offered again on the next call.
fn for_each_transition(
    told: &mut NotifiedAlerts,
    found: &[Alarm],
    repeat: SignedDuration,
    now: Timestamp,
    mut tell: impl FnMut(&Alarm, bool) -> bool,
) {
    let found: BTreeMap<_, _> = found.iter().map(|alarm| (alarm.key(), alarm)).collect();
    told.retain(|key, (alarm, _)| found.contains_key(key) || !tell(alarm, true));
    for (key, alarm) in found {
        let last = told.get(&key).map(|(_, last)| *last);
        // A timestamp in the future, from a clock that was ahead, must not suppress the
        // notification.
        let is_due = |last| last > now || now.duration_since(last) >= repeat;
        if last.is_none_or(is_due) && tell(alarm, false) {
            told.insert(key, (alarm.clone(), now));
        }
    }
}

/// Builds a webhook's request body. `ends` is the time at which Alertmanager considers the alert
/// resolved.
fn body(format: WebhookFormat, alarm: &Alarm, resolved: bool, ends: Timestamp) -> Value {
    let Alarm { name, severity, cluster, subject, summary, remedy, since, .. } = alarm;
    match format {
        WebhookFormat::Json => json!({
            "status": if resolved { "resolved" } else { "firing" },
            "name": name, "severity": severity.name(), "cluster": cluster,
            "subject": subject, "summary": summary, "remedy": remedy, "since": since,
        }),
        WebhookFormat::Alertmanager => json!([{
            "labels": {
                "alertname": format!("Rekindle{name}"), "severity": severity.name(),
                "cluster": cluster, "subject": subject,
            },
            "annotations": { "summary": summary, "remedy": remedy },
            "startsAt": since,
            "endsAt": ends,
        }]),
        WebhookFormat::Text => {
            let about = [&**cluster, &**subject];
            let about: Vec<_> = about.into_iter().filter(|it| !it.is_empty()).collect();
            let about = about.join(", ");
            let text = match resolved {
                true => format!("Resolved: {name} ({about})"),
                false => format!("{name} ({about}): {summary}. What to do: {remedy}"),
            };
            json!({ "text": text })
        }
    }
}

type Env<'a> = &'a dyn Fn(&str) -> Option<String>;
type RequestResult = Result<reqwest::RequestBuilder, String>;

/// Starts a sender thread for `target` with a queue of `waiting` messages. `request` builds the
/// HTTP request for each message.
fn spawn_sender<T: Clone + Send + 'static>(
    target: T,
    waiting: usize,
    log: Log,
    request: impl Fn(&Client, &T, &Message, Env<'_>) -> RequestResult + Send + 'static,
) -> io::Result<NotifyTarget<T>> {
    let (messages, waiting) = sync_channel(waiting);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let to = target.clone();
    std::thread::Builder::new().name("notify".to_owned()).spawn(move || {
        let mut http = HttpSender { runtime, client: None };
        let env = |name: &str| std::env::var(name).ok();
        send_all(&waiting, &log, |message| {
            let attempt = || http.send(|client| request(client, &to, message, &env));
            panics::catch(attempt).map_err(|panicked| panicked.to_string())?
        });
    })?;
    Ok(NotifyTarget { config: target, messages })
}

/// The HTTP client of one sender thread.
struct HttpSender {
    runtime: Runtime,
    /// Created on first use, and again after a failure to create it, such as missing CA certificates.
    client: Option<Client>,
}

impl HttpSender {
    fn send(&mut self, request: impl FnOnce(&Client) -> RequestResult) -> Result<(), String> {
        let client = match &self.client {
            Some(client) => client,
            None => {
                let client =
                    Client::builder().timeout(REQUEST_TIMEOUT).build().map_err(describe_error)?;
                self.client.insert(client)
            }
        };
        self.runtime.block_on(send(request(client)?))
    }
}

/// Delivers messages until their sender is dropped. Alerts are retried; a heartbeat is not, because the next one replaces it.
fn send_all(
    messages: &Receiver<Message>,
    log: &Log,
    mut send: impl FnMut(&Message) -> Result<(), String>,
) {
    let warn = |text: String| {
        (*log)(LogLine { level: Level::Warning, cluster: None, job: None, text });
    };
    let mut outbox = Outbox::default();
    loop {
        // A waiting message is received even if the timeout is zero, so new alerts are seen before any retry.
        let received = match outbox.next_due() {
            Some(due) => messages.recv_timeout(due.saturating_duration_since(Instant::now())),
            None => messages.recv().map_err(RecvTimeoutError::from),
        };
        match received {
            Ok(Message::Alert(notification)) => outbox.add(notification, Instant::now()),
            Ok(Message::Heartbeat) => {
                if let Err(cause) = send(&Message::Heartbeat) {
                    warn(format!("heartbeat request failed: {cause}"));
                }
            }
            Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) => {
                match outbox.attempt(Instant::now(), |it| send(&Message::Alert(it.clone()))) {
                    Some(DeliveryProblem::Failed { alert: (name, ..), cause }) => warn(format!(
                        "webhook delivery failed for alert {name} (will retry): {cause}"
                    )),
                    Some(DeliveryProblem::Expired { alert: (name, ..), cause }) => warn(format!(
                        "webhook delivery failed for a day: dropped the resolved alert {name}: {cause}"
                    )),
                    None => {}
                }
            }
        }
    }
}

fn build_alert_request(
    client: &Client,
    webhook: &Webhook,
    message: &Message,
    env: Env<'_>,
) -> RequestResult {
    let Message::Alert(notification) = message else {
        return Err("internal error: a heartbeat was queued for an alert webhook".to_owned());
    };
    let mut request = client.post(webhook.url.reveal(env)?);
    for (name, value) in &webhook.headers {
        request = request.header(name, value.reveal(env)?);
    }
    Ok(request.header("content-type", "application/json").body(notification.body.to_string()))
}

/// Sends a request. Errors omit the URL, because it may contain a secret.
async fn send(request: reqwest::RequestBuilder) -> Result<(), String> {
    let answer = request.send().await.map_err(|error| describe_error(error.without_url()))?;
    match answer.status().is_success() {
        true => Ok(()),
        false => Err(format!("the server responded with HTTP {}", answer.status())),
    }
}

fn describe_error(error: reqwest::Error) -> String {
    let mut text = error.to_string();
    let mut cause = std::error::Error::source(&error);
    while let Some(inner) = cause {
        text = inner.to_string();
        cause = inner.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_000_000 + second).unwrap()
    }

    fn alarm(subject: &str) -> Alarm {
        Alarm {
            name: "JobFailed",
            severity: Severity::Critical,
            cluster: "prod".to_owned(),
            subject: subject.to_owned(),
            summary: "it failed".to_owned(),
            remedy: "fix it".to_owned(),
            since: at(0),
            muted: false,
        }
    }

    #[test]
    fn alert_is_sent_on_fire_repeat_and_resolve() {
        let (mut told, day) = (BTreeMap::new(), SignedDuration::from_secs(100));
        let mut what = |found: &[&str], now| {
            let found: Vec<_> = found.iter().map(|subject| alarm(subject)).collect();
            let mut tell = Vec::new();
            for_each_transition(&mut told, &found, day, at(now), |alarm, is_over| {
                let word = if is_over { "resolved" } else { "firing" };
                tell.push(format!("{} {word}", alarm.subject));
                true
            });
            tell
        };
        assert_eq!(what(&["a"], 0), ["a firing"]);
        assert_eq!(what(&["a", "b"], 1), ["b firing"]);
        assert!(what(&["a", "b"], 99).is_empty());
        assert_eq!(what(&["a", "b"], 100), ["a firing"]);
        assert_eq!(what(&["b"], 101), ["a resolved", "b firing"]);
        assert_eq!(what(&[], 102), ["b resolved"]);
        assert!(what(&[], 103).is_empty());
    }

    /// A notification that cannot be queued is offered again, for both firing and resolved alerts.
    #[test]
    fn unqueued_notification_is_offered_again() {
        let (mut told, day) = (NotifiedAlerts::new(), SignedDuration::from_secs(100));
        let mut what = |found: &[Alarm], now, takes: bool| {
            let mut tell = 0;
            for_each_transition(&mut told, found, day, at(now), |_, _| {
                tell += 1;
                takes
            });
            tell
        };
        let found = [alarm("a")];
        let counts = [
            what(&found, 0, false),
            what(&found, 1, true),
            what(&found, 2, true),
            what(&[], 3, false),
            what(&[], 4, true),
            what(&[], 5, true),
        ];
        assert_eq!(counts, [1, 1, 0, 1, 1, 0]);
    }

    #[test]
    fn alertmanager_is_refreshed_before_expiry() {
        let yaml = "webhooks: [{url: 'http://127.0.0.1:1', format: alertmanager}]\nclusters:\n- {name: a, \
                    endpoints: ['h:1'], snapshots: [{name: a, schedule: '@daily', to: [/a]}]}\n";
        let config = Config::parse(yaml).unwrap();
        let mut notifier = Notifier::start(&config, Arc::new(|_| ())).unwrap();
        let (messages, sent) = sync_channel(9);
        notifier.webhooks[0].0.messages = messages;
        notifier.notify(&[alarm("a")], at(0));
        let Message::Alert(said) = sent.recv().unwrap() else { panic!("an alarm") };
        let ends: Timestamp = serde_json::from_value(said.body[0]["endsAt"].clone()).unwrap();
        assert!(ends.duration_since(at(0)) > notifier.repeat_interval);
        // A new webhook is notified of firing alerts, and an existing webhook is not notified
        // twice.
        let more = yaml.replace("[{url", "[{url: 'http://127.0.0.1:2'}, {url");
        notifier.configure(&Config::parse(&more).unwrap()).unwrap();
        let told = |notifier: &Notifier| {
            notifier.webhooks.iter().map(|(_, told)| told.len()).collect::<Vec<_>>()
        };
        assert_eq!(told(&notifier), [1, 0]);
        notifier.notify(&[alarm("a")], at(1));
        assert!(sent.try_recv().is_err());
        assert_eq!(told(&notifier), [1, 1]);
    }

    fn notification(subject: &str) -> Message {
        let alert = alarm(subject).key();
        Message::Alert(Notification { alert, is_resolved: false, body: subject.into() })
    }

    #[test]
    fn retries_end_when_the_webhook_is_removed() {
        let (messages, waiting) = sync_channel(1);
        messages.send(notification("a")).unwrap();
        let (mut messages, mut attempts) = (Some(messages), 0);
        let log: Log = Arc::new(|_| ());
        send_all(&waiting, &log, |_| {
            (messages, attempts) = (None, attempts + 1);
            Err("unreachable".to_owned())
        });
        assert!(messages.is_none());
        assert_eq!(attempts, 1);
    }

    #[test]
    fn the_sender_survives_failures_and_panics() {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let (attempted, attempts) = std::sync::mpsc::channel();
        let sender =
            spawn_sender((), QUEUE_CAPACITY, Arc::new(|_| ()), move |_, (), message, _| {
                let Message::Alert(Notification { body, .. }) = message else { panic!("an alarm") };
                let _ = attempted.send(body.clone());
                assert_ne!(body, "panics");
                Err("unreachable".to_owned())
            });
        let sender = sender.unwrap();
        for subject in ["panics", "fails"] {
            sender.messages.send(notification(subject)).unwrap();
        }
        let next = || attempts.recv_timeout(Duration::from_secs(60)).unwrap();
        let attempts = [next(), next(), next(), next()];
        assert!(attempts.iter().filter(|body| *body == "panics").count() > 1, "{attempts:?}");
        assert!(attempts.contains(&json!("fails")), "{attempts:?}");
    }

    /// A heartbeat queued behind a hanging request could be outdated when it is sent.
    #[test]
    fn heartbeat_is_not_queued_after_hung_request() {
        let (to, hangs) = (
            Arc::new(std::sync::Barrier::new(2)),
            Heartbeat {
                url: serde_json::from_value(json!("http://127.0.0.1:1")).unwrap(),
                every: serde_json::from_value(json!("1s")).unwrap(),
            },
        );
        let at_it = Arc::clone(&to);
        let heartbeat = spawn_sender(hangs, 0, Arc::new(|_| ()), move |_, _, _, _| {
            at_it.wait();
            at_it.wait();
            Err("it has hung".to_owned())
        });
        let config = Config::parse(
            "clusters:\n- {name: a, endpoints: ['h:1'], snapshots: [{name: a, schedule: '@daily', to: [/a]}]}\n",
        );
        let mut notifier = Notifier::start(&config.unwrap(), Arc::new(|_| ())).unwrap();
        notifier.heartbeat = Some(heartbeat.unwrap());
        // The sender thread may not be receiving yet.
        while notifier.last_heartbeat.is_none() {
            notifier.notify(&[], at(0));
            std::thread::yield_now();
        }
        to.wait();
        notifier.notify(&[], at(1));
        assert_eq!(
            notifier.last_heartbeat,
            Some(at(0)),
            "a heartbeat must not be queued behind a hanging request"
        );
        to.wait();
        while notifier.last_heartbeat == Some(at(0)) {
            notifier.notify(&[], at(2));
            std::thread::yield_now();
        }
        to.wait();
        to.wait();
    }

    /// Critical alerts stop the heartbeat, so that the external monitor pages. Warnings do not.
    #[test]
    fn critical_alert_stops_heartbeat() {
        let yaml = "heartbeat: {url: 'http://127.0.0.1:1', every: 60s}\nclusters:\n- {name: a, endpoints: ['h:1'], \
                    snapshots: [{name: a, schedule: '@daily', to: [/a]}]}\n";
        let mut notifier =
            Notifier::start(&Config::parse(yaml).unwrap(), Arc::new(|_| ())).unwrap();
        let (messages, sent) = sync_channel(9);
        notifier.heartbeat.as_mut().unwrap().messages = messages;
        let warning = Alarm { severity: Severity::Warning, ..alarm("a") };
        let mut lives = |found: &[Alarm], now| {
            notifier.notify(found, at(now));
            sent.try_iter().count()
        };
        assert_eq!(lives(&[alarm("a")], 0), 0);
        assert_eq!(lives(std::slice::from_ref(&warning), 1), 1);
        assert_eq!(lives(&[], 60), 0);
        assert_eq!(lives(&[], 61), 1);
        assert_eq!(lives(&[alarm("a"), warning], 121), 0);
        assert_eq!(lives(&[], 122), 1);
        // The clock jumps ahead and then back.
        assert_eq!(lives(&[], 100_000), 1);
        assert_eq!(lives(&[], 130), 1);
    }

    /// A webhook URL is a secret, so errors must not contain it.
    #[test]
    fn errors_omit_webhook_url() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let _ = rustls::crypto::ring::default_provider().install_default();
        let client = Client::builder().build().unwrap();
        for url in ["http://127.0.0.1:1/canary", "http://canary.invalid/", "canary"] {
            let failure = runtime.block_on(send(client.get(url))).unwrap_err();
            assert!(!failure.contains("/canary") && !failure.is_empty(), "{failure}");
        }
    }

    #[test]
    fn body_matches_webhook_format() {
        let told = |format, resolved| body(format, &alarm("daily"), resolved, at(7));
        let json = told(WebhookFormat::Json, false);
        assert_eq!((&json["status"], &json["name"]), (&json!("firing"), &json!("JobFailed")));
        let alerts = told(WebhookFormat::Alertmanager, false);
        assert_eq!(alerts[0]["labels"]["alertname"], "RekindleJobFailed");
        assert_eq!(alerts[0]["endsAt"], json!(at(7)));
        let text = told(WebhookFormat::Text, false);
        assert_eq!(text["text"], "JobFailed (prod, daily): it failed. What to do: fix it");
        assert_eq!(told(WebhookFormat::Text, true)["text"], "Resolved: JobFailed (prod, daily)");
    }
}
