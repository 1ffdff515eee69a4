//! Carries out a [`SetupPlan`].

use super::SetupOptions;
use super::files::{PlannedFile, create_directory};
use super::plan::{SetupPlan, directory_of};
use super::storage::NETWORK_VARIABLES;
use crate::access::cluster::env_var;
use crate::access::expiry::warn_of_expiry;
use crate::access::key_files::read_identities;
use crate::access::key_pin::KeyPin;
use crate::access::storage_check::check_for_archive;
use crate::backup::host_files::{check_configured, gap_advice, local_hostname};
use crate::local_etcd::{LOCAL_ETCD_VAR, NO_SEARCH};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::ReadKeyOptions;
use crate::runtime::time::now;
use rekindle_archive::format::Fingerprint;
use rekindle_archive::{Archive, EncryptionMode, Expiry, Protection};
use rekindle_os::fs::set_private_umask;
use rekindle_protocol::diagnostics::ORIGINAL_CONFIG_VARIABLE;
use rekindle_protocol::exit::Code;
use rekindle_protocol::host_files::GapKind;
use serde::Deserialize;
use std::process::{Command, Stdio};

/// The result of a successful setup.
pub(super) struct SetupOutcome {
    pub fingerprint: Fingerprint,
    /// The backup that this run took, if any.
    pub backup: Option<SaveOutput>,
    /// The members whose hosts have saved no files, each with its address.
    pub remaining_hosts: Vec<String>,
    /// The storage's announcement that it will delete objects of the archive.
    pub expiry: Option<Expiry>,
}

/// Part of the JSON output of `rekindle save`.
#[derive(Deserialize)]
pub(super) struct SaveOutput {
    pub revision: i64,
    timeline: String,
}

pub(super) fn execute(
    context: &Context,
    plan: &SetupPlan,
    options: &SetupOptions,
) -> Result<SetupOutcome, Failure> {
    set_private_umask();
    create_directory(&plan.paths.state, 0o700)?;
    create_directory(&plan.paths.state.join("clusters"), 0o700)?;
    let archive = match &plan.existing {
        Some(archive) => archive.clone(),
        None => create_archive(context, plan, options)?,
    };
    plan.files.iter().try_for_each(PlannedFile::write)?;

    let place = plan.location.to_string();
    let mut backup: Option<SaveOutput> = None;
    if plan.takes_backup {
        let fingerprint = format!("--fingerprint={}", archive.fingerprint());
        let mut save = vec!["save", place.as_str(), "--write-out=json"];
        // The user does not have to confirm the keys of an archive that this run has created.
        save.extend(plan.existing.is_none().then_some(fingerprint.as_str()));
        let printed = run_step(context, plan, "the first backup", &save, Stdio::inherit())?;
        backup = Some(serde_json::from_slice(&printed).map_err(|error| {
            Failure::new(Code::Failed, format!("cannot parse the output of rekindle save: {error}"))
        })?);
    }
    if plan.existing.is_none()
        && let Some(spool) = context.with_config(&plan.paths.config, None)?.spool_dir()
    {
        // A host without a private key cannot read the recipients later.
        KeyPin::check(&spool, &archive, None)?.with_recipients(&plan.recipients).save(context)?;
    }
    // The backup of etcd is verified even if the host's files are incomplete.
    let remaining_hosts =
        if plan.host_files { save_host_files(context, plan) } else { Ok(Vec::new()) };
    if let Err(interrupted @ Failure { code: Code::Interrupted, .. }) = remaining_hosts {
        return Err(interrupted);
    }
    if plan.verifies {
        // After restores and rollbacks, `latest` alone may match several clusters.
        let timeline = match &backup {
            Some(saved) => Some(saved.timeline.clone()),
            None => archive.list()?.bases.last().map(|base| base.timeline().to_string()),
        };
        let timeline = timeline.map(|timeline| timeline + ":").unwrap_or_default();
        let verify = ["archive", "verify", &format!("{place}@{timeline}latest"), "--level=proven"];
        run_step(context, plan, "verification of the backup", &verify, Stdio::inherit())?;
    }
    let remaining_hosts = remaining_hosts?;
    run_step(
        context,
        plan,
        "the configuration check",
        &["agent", "--check", "--strict"],
        Stdio::piped(),
    )?;
    // Some storages announce an expiry only for objects that exist.
    let expiry = plan.expiry.clone().or_else(|| warn_of_expiry(context, archive.store()));
    Ok(SetupOutcome { fingerprint: archive.fingerprint(), backup, remaining_hosts, expiry })
}

/// Saves this host's files, and fails if what the archive then has of them has a gap. Returns the
/// members whose hosts have saved nothing.
fn save_host_files(context: &Context, plan: &SetupPlan) -> Result<Vec<String>, Failure> {
    let place = plan.location.to_string();
    run_step(context, plan, "saving this host's files", &["save-files", &place], Stdio::inherit())?;
    let configured = context.with_config(&plan.paths.config, None)?;
    let settings = configured.cluster().and_then(|cluster| cluster.archive(&place));
    let Some(settings) = settings else { return Ok(Vec::new()) };
    let host = settings.host_files.as_ref().and_then(|files| files.host.clone());
    let host = host.unwrap_or_else(local_hostname);
    let check = check_configured(&configured, settings, &ReadKeyOptions::default(), Some(&host))?;
    if let Some(why) = &check.unread {
        context.warn(format!("the saved host files were not checked: {why}"));
    }
    let mut remaining = Vec::new();
    let mut own = String::new();
    for gap in check.gaps {
        if gap.kind == GapKind::HostNotSaved {
            remaining.push(gap.host);
        } else if gap.host == host {
            own += &format!("\n  {}", gap.message);
        } else {
            let advice = gap_advice(&configured, &place, &gap);
            context.warn(format!("{}. To fix it: {advice}", gap.message));
        }
    }
    if own.is_empty() {
        return Ok(remaining);
    }
    let message = format!(
        "setup is incomplete: this host cannot be rebuilt from its saved files. The archive, keys \
         and configuration are kept{own}"
    );
    Err(Failure::new(Code::Failed, message).remedy(
        "restore or correct each of these files, and run the same rekindle init command again",
    ))
}

/// Creates the archive. Key files are never removed after a failure, because the archive may exist
/// even if the storage reported an error.
fn create_archive(
    context: &Context,
    plan: &SetupPlan,
    options: &SetupOptions,
) -> Result<Archive, Failure> {
    if let Some(path) = directory_of(&plan.location) {
        create_directory(path, 0o700)?;
    }
    let store =
        options.store.open(context, &plan.location)?.with_single_writer(options.single_writer);
    check_for_archive(context, &store)?;
    plan.keys.iter().try_for_each(PlannedFile::write)?;
    let protection = Protection {
        encryption: EncryptionMode::Recipients(plan.recipients.clone()),
        signers: Vec::new(),
    };
    let archive = Archive::init(store, now(), &protection)?;
    for file in &plan.keys {
        archive.clone().with_identities(&read_identities(&file.path)?)?;
    }
    Ok(archive)
}

/// Runs a command as the agent will: with the written configuration, and without credentials in the environment. Returns
/// its standard output. If `stderr` is piped, the error of a failed command is printed after its report.
fn run_step(
    context: &Context,
    plan: &SetupPlan,
    step: &str,
    arguments: &[&str],
    stderr: Stdio,
) -> Result<Vec<u8>, Failure> {
    let kept = NETWORK_VARIABLES.into_iter().chain(["PATH", "NO_COLOR"]);
    let no_search = env_var(LOCAL_ETCD_VAR).filter(|which| which == NO_SEARCH);
    let output = Command::new(&plan.program)
        .args(arguments)
        .arg("--config")
        .arg(&plan.paths.config)
        .env_clear()
        .envs(kept.filter_map(|name| Some((name, std::env::var_os(name)?))))
        .envs(no_search.map(|which| (LOCAL_ETCD_VAR, which)))
        .env(ORIGINAL_CONFIG_VARIABLE, &plan.paths.config)
        .stdin(Stdio::null())
        .stderr(stderr)
        .output()
        .map_err(|error| Failure::io("running", &plan.program, &error))?;
    let messages = String::from_utf8_lossy(&output.stderr);
    if output.status.success() {
        context.show(&messages);
        return Ok(output.stdout);
    }
    context.show(&format!("{}{messages}", String::from_utf8_lossy(&output.stdout)));
    let code = match output.status.code() {
        Some(code) if code == Code::Interrupted as i32 => Code::Interrupted,
        code => Code::from_exit_code(code),
    };
    let message =
        format!("setup is incomplete: {step} failed. The archive, keys and configuration are kept");
    Err(Failure::new(code, message)
        .remedy("fix the problem shown above, and run the same rekindle init command again"))
}
