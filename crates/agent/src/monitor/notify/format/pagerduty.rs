//! Events for the PagerDuty Events API v2.

use super::message::{COMMAND_OMITTED, one_line};
use crate::state::alert::Alarm;
use rekindle_os::text::truncate_bytes;
use serde_json::{Value, json};

/// PagerDuty's limit for `payload.summary`.
const SUMMARY_MAX: usize = 1024;
/// Limit for names, in bytes.
const NAME_MAX: usize = 255;
/// Limit for each custom detail, in bytes. It keeps an event below PagerDuty's 512 KB.
const DETAIL_MAX: usize = 16 * 1024;

/// A trigger or resolve event, without its routing key. `host` is shown, and `incident_host` is
/// part of the incident's identity.
pub(super) fn event(alarm: &Alarm, resolved: bool, host: &str, incident_host: &str) -> Value {
    let Alarm { name, severity, cluster, subject, summary, remedy, since, .. } = alarm;
    let dedup_key = dedup_key(alarm, incident_host);
    if resolved {
        return json!({ "event_action": "resolve", "dedup_key": dedup_key });
    }
    let source = [&**cluster, host].into_iter().find(|it| !it.is_empty()).unwrap_or("rekindle");
    let (source, subject) = (one_line(source, NAME_MAX), one_line(subject, NAME_MAX));
    let about = if subject.is_empty() { source.clone() } else { format!("{source}, {subject}") };
    let remedy = if remedy.len() > DETAIL_MAX { COMMAND_OMITTED } else { remedy.as_str() };
    let title = name.title();
    let mut payload = json!({
        "summary": one_line(&format!("{name} ({about}) [{title}]: {summary}"), SUMMARY_MAX),
        "source": source,
        "severity": severity.name(),
        "timestamp": since,
        "class": name,
        "custom_details": {
            "summary": truncate_bytes(summary, DETAIL_MAX), "remedy": remedy, "agent": host,
        },
    });
    if !subject.is_empty() {
        payload["component"] = subject.into();
    }
    json!({
        "event_action": "trigger", "dedup_key": dedup_key, "client": "Rekindle", "payload": payload,
    })
}

/// Identifies the incident. The key includes the host, so that one agent never resolves an incident
/// whose alert is still firing on another.
///
/// The key must not change between versions, or open incidents would never resolve.
fn dedup_key(alarm: &Alarm, host: &str) -> String {
    let identity = [&*alarm.cluster, host, &*alarm.subject].join("\0");
    format!("rekindle-{}-{}", alarm.name, blake3::hash(identity.as_bytes()).to_hex())
}
