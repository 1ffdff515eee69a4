//! `rekindle agent test-alert`: sends a test alert to the configured webhooks.

use crate::args::OutputArgs;
use crate::output::print_report;
use clap::Args as ClapArgs;
use rekindle_agent::monitor::notify::send_test_alert;
use rekindle_config::{Config, Webhook};
use rekindle_ops::error::Failure;
use rekindle_ops::report::Output;
use rekindle_ops::text;
use rekindle_os::text::escape_controls;
use rekindle_protocol::exit::Code;
use serde_json::json;

/// Send a test alert to each configured webhook
///
/// The alert is a warning named TestAlert. Alertmanager, PagerDuty and json receivers then get a
/// notification that resolves it. No agent needs to be running. Files and environment variables in
/// the configuration must be available to this command. The exit code is 1 if a delivery fails.
#[derive(Debug, ClapArgs)]
pub(crate) struct TestAlertArgs {
    /// Send only to webhooks with this name, format or index; the first index is 0
    #[arg(long, value_name = "WEBHOOK")]
    pub webhook: Option<String>,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Runs the command.
pub(super) fn run(config: &Config, args: &TestAlertArgs) -> Result<(), Failure> {
    let selected = select(config, args.webhook.as_deref())?;
    let mut report = Output::default();
    let (mut rows, mut results, mut failures) = (Vec::new(), Vec::new(), 0);
    for &(index, webhook) in &selected {
        let error = send_test_alert(webhook).err();
        failures += usize::from(error.is_some());
        let (label, format) = (label(index, webhook), webhook.format.name());
        let status = if error.is_some() { "failed" } else { "delivered" };
        results.push(json!({
            "index": index, "name": webhook.name, "format": format,
            "status": status, "error": error,
        }));
        report.add_field(&label, status);
        let reason = escape_controls(error.as_deref().unwrap_or_default()).into_owned();
        rows.push(vec![label, format.to_owned(), status.to_owned(), reason]);
    }
    report.json.insert("webhooks".to_owned(), results.into());
    report.simple = rows.iter().map(|row| row.join(", ")).collect::<Vec<_>>().join("\n");
    report.text = text::table(&["WEBHOOK", "FORMAT", "STATUS", "REASON"], &rows);
    print_report(&report, args.output.format())?;
    if failures > 0 {
        let total = selected.len();
        let message = format!("webhook delivery failed for {failures} of {total} webhooks");
        return Err(Failure::new(Code::Failed, message));
    }
    Ok(())
}

/// Identifies a webhook as the agent's log does. Its URL is a secret.
fn label(index: usize, webhook: &Webhook) -> String {
    webhook.name.clone().unwrap_or_else(|| format!("webhooks[{index}]"))
}

/// The webhooks that `--webhook` selects, with their indexes. A name takes precedence.
fn select<'a>(
    config: &'a Config,
    wanted: Option<&str>,
) -> Result<Vec<(usize, &'a Webhook)>, Failure> {
    let mut webhooks: Vec<_> = config.webhooks.iter().enumerate().collect();
    if webhooks.is_empty() {
        return Err(Failure::usage("no webhooks are configured")
            .remedy("add a receiver to `webhooks` in the configuration"));
    }
    let Some(wanted) = wanted else { return Ok(webhooks) };
    if let Some(named) = webhooks.iter().find(|(index, it)| label(*index, it) == wanted) {
        return Ok(vec![*named]);
    }
    let labels: Vec<_> = webhooks.iter().map(|(index, webhook)| label(*index, webhook)).collect();
    webhooks.retain(|(index, it)| it.format.name() == wanted || wanted.parse() == Ok(*index));
    if webhooks.is_empty() {
        // The value is not repeated, because it may be a URL.
        return Err(Failure::usage("no webhook matches --webhook")
            .remedy(format!("pass one of: {}", labels.join(", "))));
    }
    Ok(webhooks)
}
