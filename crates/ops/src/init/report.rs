//! Formats the plan and the result of `init`.

use super::execute::SetupOutcome;
use super::files::{PRIVATE_MODE, PlannedFile};
use super::plan::SetupPlan;
use crate::report::Output;
use crate::text::key_value_lines;
use rekindle_os::command::ShellCommand;
use serde_json::{Value, json};
use std::path::Path;

/// The result in every format. Without an outcome, it is the plan of a dry run.
pub(super) fn output(plan: &SetupPlan, outcome: Option<&SetupOutcome>) -> Output {
    let shown = |path: &Path| path.display().to_string();
    let text = outcome.map_or_else(|| plan_text(plan), |outcome| result_text(plan, outcome));
    let mut out = Output { simple: shown(&plan.paths.config), text, ..Output::default() };
    out.add("dryRun", "Dry run", outcome.is_none());
    out.add("archive", "Archive", plan.location.to_string());
    out.add("newArchive", "New archive", plan.existing.is_none());
    out.add("config", "Configuration", shown(&plan.paths.config));
    out.add("stateDir", "State directory", shown(&plan.paths.state));
    out.add("identityFile", "Identity file", shown(&plan.paths.identity()));
    let recovery_key = has_recovery_key(plan).then(|| shown(&plan.paths.recovery_key()));
    out.add("recoveryKeyFile", "Recovery key file", recovery_key);
    out.add("fingerprint", "Fingerprint", outcome.map(|it| it.fingerprint.to_string()));
    out.add("revision", "Revision", outcome.and_then(|it| Some(it.backup.as_ref()?.revision)));
    out.add("verified", "Verified", outcome.is_some() && plan.verifies);
    out.add("hostFilesSaved", "Host files saved", outcome.is_some_and(|it| it.has_host_files));
    let file =
        |file: &PlannedFile| json!({"path": shown(&file.path), "new": file.content.is_some()});
    out.json.insert("files".to_owned(), plan.all_files().map(file).collect::<Value>());
    out.json.insert("systemdCommands".to_owned(), plan.service_commands.clone().into());
    out
}

/// Whether the recovery key is on this host, or will be.
fn has_recovery_key(plan: &SetupPlan) -> bool {
    let path = plan.paths.recovery_key();
    path.exists() || plan.keys.iter().any(|file| file.path == path)
}

pub(super) fn plan_text(plan: &SetupPlan) -> String {
    let archive = match plan.existing {
        Some(_) => format!("will use the existing encrypted archive {}", plan.location),
        None => format!("will test the storage and create the encrypted archive {}", plan.location),
    };
    let file = |file: &PlannedFile| {
        let action = if file.content.is_some() { "create" } else { "keep" };
        let mode =
            if file.content.is_some() && file.mode == PRIVATE_MODE { ", mode 0600" } else { "" };
        format!("will {action} {} ({}{mode})\n", file.path.display(), file.purpose)
    };
    let backup = match plan.takes_backup {
        true if plan.host_files => {
            "will take the first backup, verify it, and save this host's files"
        }
        true => "will take the first backup and verify it",
        false if plan.verifies => "will verify the latest backup",
        false => "will keep the existing backups, which the agent verifies",
    };
    let mut schedule =
        "continuous backup, hourly base backups, daily prune and drill, weekly verification"
            .to_owned();
    if plan.host_files {
        schedule +=
            "\nbackup of this node's certificates, manifests and keys for encryption at rest";
    }
    let rows = [
        ("etcd", plan.cluster_description.clone()),
        ("archive", archive),
        ("files", plan.all_files().map(file).collect()),
        ("state", format!("will use {}", plan.paths.state.display())),
        ("backup", backup.to_owned()),
        ("schedule", schedule),
        ("retention", plan.retention.iter().map(|it| format!("{}\n", it.summary)).collect()),
    ];
    format!("Setup plan\n{}", key_value_lines(&rows))
}

fn result_text(plan: &SetupPlan, outcome: &SetupOutcome) -> String {
    let backup = match &outcome.backup {
        Some(backup) if outcome.has_host_files => {
            format!("saved and verified revision {}, and saved this host's files", backup.revision)
        }
        Some(backup) => format!("saved and verified revision {}", backup.revision),
        None if plan.verifies => "verified the latest backup".to_owned(),
        None => "kept the existing backups".to_owned(),
    };
    let rows = [
        ("archive", plan.location.to_string()),
        ("fingerprint", outcome.fingerprint.to_string()),
        ("backup", backup),
        ("configuration", format!("{} (all checks passed)", plan.paths.config.display())),
    ];
    let key = match has_recovery_key(plan) {
        true => format!(
            "Move {} off this host, for example into a password manager.",
            plan.paths.recovery_key().display()
        ),
        false => {
            "Make sure that a private key of the archive is stored outside this host.".to_owned()
        }
    };
    let mut text = format!(
        "\nSetup is complete.\n{}\nNext steps\n1. {key}\n   \
         If this host is lost, no backup can be restored without that key.\n\
         2. Start the agent. Continuous backup and scheduled jobs run only while the agent runs.\n",
        key_value_lines(&rows)
    );
    if !plan.service_commands.is_empty() {
        text += "   As a systemd service:\n";
        text.extend(plan.service_commands.iter().map(|command| format!("     {command}\n")));
        text += "   Or in the foreground:\n";
    }
    text + &format!(
        "     {}\n",
        ShellCommand::rekindle("agent").flag("--config", plan.paths.config.display())
    )
}
