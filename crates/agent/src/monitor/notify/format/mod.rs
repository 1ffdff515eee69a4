//! The request body of an alert notification, in each webhook format.

mod chat;
mod message;
mod pagerduty;
#[cfg(test)]
mod tests;

use crate::state::alert::Alarm;
use jiff::Timestamp;
use message::Message;
use rekindle_config::{Env, Webhook, WebhookFormat};
use serde_json::{Value, json};

/// Limit for the label of a cause, in bytes.
const CAUSE_MAX: usize = 255;

/// Builds a webhook's request body, without secrets. `ends` is the time at which Alertmanager
/// considers the alert resolved. `incident_host` is the host name that identifies a PagerDuty
/// incident, and in Alertmanager an alert about the agent itself.
pub(super) fn body(
    format: WebhookFormat,
    alarm: &Alarm,
    resolved: bool,
    ends: Timestamp,
    incident_host: &str,
) -> Value {
    let Alarm { name, severity, cluster, subject, summary, remedy, since, .. } = alarm;
    let host = host_name();
    let message = || Message::new(alarm, resolved, &host);
    let mut body = match format {
        WebhookFormat::Json => json!({
            "status": if resolved { "resolved" } else { "firing" },
            "name": name, "severity": severity.name(), "cluster": cluster,
            "subject": subject, "summary": summary, "remedy": remedy, "since": since,
            "host": host,
        }),
        WebhookFormat::Alertmanager => json!([{
            "labels": {
                "alertname": format!("Rekindle{name}"), "severity": severity.name(),
                "cluster": cluster, "subject": subject,
            },
            "annotations": { "summary": summary, "remedy": remedy, "host": host },
            "startsAt": since,
            "endsAt": ends,
        }]),
        WebhookFormat::Text => chat::text(alarm, resolved, &host),
        WebhookFormat::Slack => chat::slack(&message()),
        WebhookFormat::Teams => chat::teams(&message()),
        WebhookFormat::Discord => chat::discord(&message()),
        WebhookFormat::Pagerduty => pagerduty::event(alarm, resolved, &host, incident_host),
    };
    // All agents of a cluster send the same labels, so that Alertmanager notifies once. An alert
    // without a cluster is about one host.
    if let Some(labels) = body.pointer_mut("/0/labels").filter(|_| cluster.is_empty()) {
        labels["host"] = incident_host.into();
    }
    let (pointer, field) = match format {
        WebhookFormat::Json => ("", "cause"),
        WebhookFormat::Alertmanager => ("/0/labels", "cause"),
        WebhookFormat::Pagerduty => ("/payload", "group"),
        _ => return body,
    };
    if let Some((fields, cause)) = body.pointer_mut(pointer).zip(alarm.cause_label()) {
        fields[field] = message::one_line(&cause, CAUSE_MAX).into();
    }
    body
}

/// Serializes a [`body`] for one request. The routing key is added only here, so that it is never
/// queued or stored, and a changed key applies to the next attempt.
///
/// # Errors
/// The routing key cannot be read. The message never contains it.
pub(super) fn payload(webhook: &Webhook, body: &Value, env: Env<'_>) -> Result<String, String> {
    let mut body = body.clone();
    if let (Some(key), Some(fields)) = (&webhook.routing_key, body.as_object_mut()) {
        fields.insert("routing_key".to_owned(), key.reveal(env)?.trim().into());
    }
    Ok(body.to_string())
}

/// The current name of this host.
pub(super) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}
