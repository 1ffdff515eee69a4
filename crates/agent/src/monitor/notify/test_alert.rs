//! A test alert, sent in the same way as a real one.

use super::format::host_name;
use super::keeps_state;
use super::sender::deliver;
use super::transport::Transport;
use crate::state::alert::{Alarm, AlertName, Severity};
use jiff::Timestamp;
use rekindle_config::Webhook;

/// Sends a test alert, and resolves it if the receiver keeps state. Nothing is retried.
///
/// # Errors
/// A request failed. The message contains no secret.
pub fn send_test_alert(webhook: &Webhook) -> Result<(), String> {
    let alarm = Alarm {
        name: AlertName::TestAlert,
        severity: Severity::Warning,
        cluster: String::new(),
        subject: String::new(),
        summary: "This is a test from rekindle agent test-alert".to_owned(),
        remedy: "no action is required".to_owned(),
        since: Timestamp::now(),
        muted: false,
        cause: None,
    };
    let mut transport = Transport::new().map_err(|error| error.to_string())?;
    let mut send = |is_resolved| {
        deliver(&mut transport, webhook, &[host_name()], &alarm, is_resolved, Timestamp::now())
            .map_err(|failure| failure.cause)
    };
    send(false)?;
    if keeps_state(webhook.format) {
        send(true).map_err(|cause| format!("the alert was delivered but not resolved: {cause}"))?;
    }
    Ok(())
}
