//! Checks the Prometheus alerting rules and the Grafana dashboard's queries with promtool, and the
//! agent's notifications with Alertmanager.

mod alertmanager;

use std::fs;
use std::process::{Command as Process, ExitCode};

use anyhow::{Context, Result};
use lexopt::Parser;
use serde_json::{Value, json};
use xtask::{checkout, tools};

use crate::Command;

pub const COMMAND: Command = Command {
    name: "alerts",
    help: "
Usage: cargo xtask alerts

Uses promtool to check the rules in dist/prometheus, run their tests, and parse every query in
dist/grafana/rekindle.json. If promtool is missing, it is built first (`cargo xtask tools promtool`),
which takes a few minutes.

Then runs the agent against Debian's Alertmanager on loopback, for about two minutes: a redirect, an
escalation, a restart of Alertmanager, and an alert that ends while the agent is stopped.",
    run,
};

const RULES: &str = "dist/prometheus";
const DASHBOARD: &str = "dist/grafana/rekindle.json";

/// Example values for the variables that Grafana substitutes in queries.
const VARIABLES: &[(&str, &str)] = &[("$__rate_interval", "5m"), ("$cluster", "one|two")];

fn run(mut args: Parser) -> Result<ExitCode> {
    if let Some(arg) = args.next()? {
        return Err(arg.unexpected().into());
    }
    let promtool = tools::folder("promtool")?.join("promtool");
    let text = fs::read_to_string(checkout::root().join(DASHBOARD))
        .with_context(|| format!("cannot read {DASHBOARD}"))?;
    let dashboard = serde_json::from_str(&text).with_context(|| format!("reading {DASHBOARD}"))?;
    let mut queries = tempfile::Builder::new().prefix("dashboard-").suffix(".yaml").tempfile()?;
    // promtool reads YAML, of which JSON is a subset.
    serde_json::to_writer(&mut queries, &as_rules(&dashboard))?;
    let queries = queries.path().to_string_lossy().into_owned();

    let check = ["check", "rules", "--lint=all", "--lint-fatal", "rekindle.rules.yaml"];
    let test = ["test", "rules", "rekindle.rules.test.yaml"];
    let parse = ["check", "rules", &queries];
    for words in [&check[..], &test[..], &parse[..]] {
        let mut command = Process::new(&promtool);
        command.args(words).current_dir(checkout::root().join(RULES));
        println!("{}", checkout::show(&command));
        let status = command.status().with_context(|| checkout::missing(&command))?;
        if !status.success() {
            return Ok(ExitCode::FAILURE);
        }
    }
    alertmanager::run()?;
    Ok(ExitCode::SUCCESS)
}

/// Converts the dashboard's queries to recording rules, so that promtool can parse them.
fn as_rules(dashboard: &Value) -> Value {
    let mut rules = Vec::new();
    for panel in dashboard["panels"].as_array().into_iter().flatten() {
        for target in panel["targets"].as_array().into_iter().flatten() {
            let mut query = target["expr"].as_str().unwrap_or_default().to_owned();
            for (variable, value) in VARIABLES {
                query = query.replace(variable, value);
            }
            let record = format!("panel_{}:{}", panel["id"], rules.len());
            rules.push(json!({ "record": record, "expr": query }));
        }
    }
    json!({ "groups": [{ "name": DASHBOARD, "rules": rules }] })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_of_a_dashboard_are_rules() {
        let dashboard = json!({ "panels": [
            { "id": 1, "type": "row" },
            { "id": 2, "targets": [{ "expr": "a{c=~\"$cluster\"}" }, { "expr": "" }] },
        ] });
        let rules = as_rules(&dashboard)["groups"][0]["rules"].clone();
        assert_eq!(
            rules,
            json!([
                { "record": "panel_2:0", "expr": "a{c=~\"one|two\"}" },
                { "record": "panel_2:1", "expr": "" },
            ])
        );
    }
}
