//! `rekindle agent test-alert`: sends a test alert to the configured webhooks.

use crate::args::OutputArgs;
use crate::output::print_report;
use clap::Args as ClapArgs;
use rekindle_agent::monitor::notify::send_test_alert;
use rekindle_config::{Config, Webhook};
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::report::Report;
use rekindle_ops::runtime::text;
use rekindle_os::text::escape_controls;
use rekindle_protocol::exit::Code;
use serde::Serialize;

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
    let mut webhooks = Vec::new();
    for &(index, webhook) in &selected {
        let error = send_test_alert(webhook).err();
        webhooks.push(Delivery {
            label: label(index, webhook),
            index,
            name: webhook.name.clone(),
            format: webhook.format.name(),
            status: if error.is_some() { "failed" } else { "delivered" },
            error,
        });
    }
    let failures = webhooks.iter().filter(|delivery| delivery.error.is_some()).count();
    print_report(&DeliveryReport { webhooks }, args.output.format())?;
    if failures > 0 {
        let total = rekindle_os::text::count(selected.len(), "webhook");
        let message = format!("webhook delivery failed for {failures} of {total}");
        return Err(Failure::new(Code::Failed, message));
    }
    Ok(())
}

#[derive(Serialize)]
struct DeliveryReport {
    webhooks: Vec<Delivery>,
}

/// The result for one webhook.
#[derive(Serialize)]
struct Delivery {
    #[serde(skip)]
    label: String,
    index: usize,
    name: Option<String>,
    format: &'static str,
    status: &'static str,
    error: Option<String>,
}

impl Delivery {
    fn row(&self) -> Vec<String> {
        let reason = escape_controls(self.error.as_deref().unwrap_or_default()).into_owned();
        vec![self.label.clone(), self.format.to_owned(), self.status.to_owned(), reason]
    }
}

impl Report for DeliveryReport {
    fn json(&self) -> impl Serialize {
        self
    }

    fn text(&self) -> String {
        let rows: Vec<_> = self.webhooks.iter().map(Delivery::row).collect();
        text::table(&["WEBHOOK", "FORMAT", "STATUS", "REASON"], &rows)
    }

    fn fields(&self) -> Vec<(String, String)> {
        self.webhooks
            .iter()
            .map(|delivery| (delivery.label.clone(), delivery.status.to_owned()))
            .collect()
    }

    fn simple(&self) -> String {
        let lines: Vec<_> =
            self.webhooks.iter().map(|delivery| delivery.row().join(", ")).collect();
        lines.join("\n")
    }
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
