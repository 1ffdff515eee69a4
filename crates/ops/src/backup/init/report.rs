//! Formats the plan and the result of `init`.

use super::execute::SetupOutcome;
use super::files::{PRIVATE_MODE, PlannedFile};
use super::plan::SetupPlan;
use crate::runtime::report::{Field, Output, Report};
use crate::runtime::text::{count, key_value_lines};
use rekindle_archive::Expiry;
use rekindle_os::command::ShellCommand;
use rekindle_os::text::escape_controls;
use serde::Serialize;
use std::path::Path;

/// The result in every format. Without an outcome, it is the plan of a dry run.
pub(super) fn output(plan: &SetupPlan, outcome: Option<&SetupOutcome>) -> Output {
    Output::of(&SetupReport { plan, outcome })
}

struct SetupReport<'a> {
    plan: &'a SetupPlan,
    outcome: Option<&'a SetupOutcome>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct SetupJson {
    dry_run: bool,
    archive: String,
    new_archive: bool,
    config: String,
    state_dir: String,
    identity_file: String,
    recovery_key_file: Option<String>,
    fingerprint: Option<String>,
    revision: Option<i64>,
    verified: bool,
    host_files_saved: bool,
    remaining_hosts: Vec<String>,
    files: Vec<FileJson>,
    systemd_commands: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expiry: Option<Expiry>,
}

#[derive(Serialize)]
struct FileJson {
    path: String,
    new: bool,
}

impl Report for SetupReport<'_> {
    const FIELDS: &'static [Field] = &[
        ("dryRun", "Dry run"),
        ("archive", "Archive"),
        ("newArchive", "New archive"),
        ("config", "Configuration"),
        ("stateDir", "State directory"),
        ("identityFile", "Identity file"),
        ("recoveryKeyFile", "Recovery key file"),
        ("fingerprint", "Fingerprint"),
        ("revision", "Revision"),
        ("verified", "Verified"),
        ("hostFilesSaved", "Host files saved"),
    ];
    const COLUMNS: &'static [&'static str] = &["config"];

    fn json(&self) -> impl Serialize {
        let Self { plan, outcome } = *self;
        let shown = |path: &Path| path.display().to_string();
        let file =
            |file: &PlannedFile| FileJson { path: shown(&file.path), new: file.content.is_some() };
        SetupJson {
            dry_run: outcome.is_none(),
            archive: plan.location.to_string(),
            new_archive: plan.existing.is_none(),
            config: shown(&plan.paths.config),
            state_dir: shown(&plan.paths.state),
            identity_file: shown(&plan.paths.identity()),
            recovery_key_file: has_recovery_key(plan).then(|| shown(&plan.paths.recovery_key())),
            fingerprint: outcome.map(|outcome| outcome.fingerprint.to_string()),
            revision: outcome.and_then(|outcome| Some(outcome.backup.as_ref()?.revision)),
            verified: outcome.is_some() && plan.verifies,
            host_files_saved: outcome.is_some() && plan.host_files,
            remaining_hosts: outcome.map(|it| it.remaining_hosts.clone()).unwrap_or_default(),
            files: plan.all_files().map(file).collect(),
            systemd_commands: plan.service_commands.clone(),
            expiry: outcome.map_or(&plan.expiry, |outcome| &outcome.expiry).clone(),
        }
    }

    fn text(&self) -> String {
        match self.outcome {
            Some(outcome) => result_text(self.plan, outcome),
            None => plan_text(self.plan),
        }
    }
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
        true => "will take the first backup and verify it",
        false if plan.verifies => "will verify the latest backup",
        false => "will keep the existing backups, which the agent verifies",
    };
    let mut schedule = "continuous backup\nevery day: take a base backup, check the \
         backups, delete expired ones, test a restore"
        .to_owned();
    if plan.host_files {
        schedule +=
            "\nalso: back up this host's certificates, manifests and encryption-at-rest keys";
    }
    let rows = [
        ("etcd", plan.cluster_description.clone()),
        ("archive", archive),
        ("files", plan.all_files().map(file).collect()),
        ("state", format!("will keep the agent's working files in {}", plan.paths.state.display())),
        (
            "backup",
            format!(
                "{backup}{}",
                if plan.host_files {
                    "\nwill back up this host's certificates, manifests and key files"
                } else {
                    ""
                }
            ),
        ),
        ("schedule", schedule),
        ("retention", plan.retention.iter().map(|it| format!("{}\n", it.summary)).collect()),
    ];
    format!("Setup plan\n{}", key_value_lines(&rows))
}

fn result_text(plan: &SetupPlan, outcome: &SetupOutcome) -> String {
    let mut backup = match &outcome.backup {
        Some(backup) => format!("saved and verified revision {}", backup.revision),
        None if plan.verifies => "verified the latest backup".to_owned(),
        None => "kept the existing backups".to_owned(),
    };
    if plan.host_files {
        backup += ", and saved this host's files";
    }
    let location = plan.location.to_string();
    let expiry = outcome.expiry.iter().map(|it| (it.describe(&location), Expiry::REMEDY.into()));
    let unsafe_data = plan.unsafe_data.iter().cloned();
    let unsafe_data = unsafe_data.map(|it| (it.message, it.remedy.unwrap_or_default()));
    let warnings: Vec<_> = unsafe_data.chain(expiry).collect();
    let checks = match warnings.len() {
        0 => "all checks passed".to_owned(),
        found => count(found, "warning"),
    };
    let mut rows = vec![
        ("archive", plan.location.to_string()),
        ("fingerprint", outcome.fingerprint.to_string()),
        ("backup", backup),
        ("configuration", format!("{} ({checks})", plan.paths.config.display())),
    ];
    for (problem, remedy) in warnings {
        rows.push(("warning", format!("{problem}\nwhat to do: {remedy}")));
    }
    let key = match has_recovery_key(plan) {
        true => format!(
            "Move {} off this host, for example into a password manager.",
            plan.paths.recovery_key().display()
        ),
        false => {
            "Make sure that a private key of the archive is stored outside this host.".to_owned()
        }
    };
    let scope = if outcome.remaining_hosts.is_empty() { "" } else { " on this host" };
    let mut text = format!(
        "\nSetup is complete{scope}.\n{}\nNext steps\n1. {key}\n   \
         If this host is lost, no backup can be restored without that key.\n\
         2. Start the agent. Continuous backup and scheduled jobs run only while the agent runs.\n",
        key_value_lines(&rows)
    );
    if !plan.service_commands.is_empty() {
        text += "   As a systemd service:\n";
        text.extend(plan.service_commands.iter().map(|command| format!("     {command}\n")));
        text += "   Or in the foreground:\n";
    }
    let agent = ShellCommand::rekindle("agent").flag("--config", plan.paths.config.display());
    text += &format!("     {agent}\n");
    if !outcome.remaining_hosts.is_empty() {
        text += &format!(
            "3. Set up the hosts of these members, which have saved no files: {}.\n   \
             Copy {} to each of them with mode 0600, and run the same rekindle init command there.\n   \
             All hosts must reach the same archive: a bucket or a shared mount.\n",
            escape_controls(&outcome.remaining_hosts.join(", ")),
            plan.paths.identity().display()
        );
    }
    text
}
