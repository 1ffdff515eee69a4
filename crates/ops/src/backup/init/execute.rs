//! Carries out a [`SetupPlan`].

use super::SetupOptions;
use super::files::{PlannedFile, create_directory};
use super::plan::{SetupPlan, directory_of};
use super::storage::NETWORK_VARIABLES;
use crate::access::archive::read_configured;
use crate::access::cluster::env_var;
use crate::access::expiry::warn_of_expiry;
use crate::access::key_files::read_identities;
use crate::access::key_pin::KeyPin;
use crate::access::storage_check::check_for_archive;
use crate::backup::host_files::{check_archive, gap_advice, local_hostname};
use crate::local_etcd::{LOCAL_ETCD_VAR, NO_SEARCH};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::ReadKeyOptions;
use crate::runtime::time::now;
use rekindle_archive::format::Fingerprint;
use rekindle_archive::{Archive, EncryptionMode, Expiry, Location, Protection};
use rekindle_os::fs::set_private_umask;
use rekindle_protocol::diagnostics::ORIGINAL_CONFIG_VARIABLE;
use rekindle_protocol::exit::Code;
use rekindle_protocol::host_files::GapKind;
use serde::Deserialize;
use std::path::{Path, PathBuf};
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
    pub timeline: String,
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
        None => {
            let encryption = EncryptionMode::Recipients(plan.recipients.clone());
            let protection = Protection { encryption, signers: Vec::new() };
            create_archive(context, options, &plan.location, None, &plan.keys, &protection)?
        }
    };
    plan.files.iter().try_for_each(PlannedFile::write)?;

    let (steps, place) =
        (Steps::new(context, &plan.paths.config, None)?, plan.location.to_string());
    let backup =
        plan.takes_backup.then(|| steps.save(&archive, plan.existing.is_none())).transpose()?;
    if plan.existing.is_none()
        && let Some(spool) = context.with_config(&plan.paths.config, None)?.spool_dir()
    {
        // A host without a private key cannot read the recipients later.
        KeyPin::check(&spool, &archive, None)?.with_recipients(&plan.recipients).save(context)?;
    }
    // The backup of etcd is verified even if the host's files are incomplete.
    let remaining_hosts = if plan.host_files {
        steps.save_files(&place).and_then(|()| check_host_files(context, plan))
    } else {
        Ok(Vec::new())
    };
    if let Err(interrupted @ Failure { code: Code::Interrupted, .. }) = remaining_hosts {
        return Err(interrupted);
    }
    if plan.verifies {
        // After restores and rollbacks, `latest` alone may match several clusters.
        let timeline = match &backup {
            Some(saved) => Some(saved.timeline.clone()),
            None => archive.list()?.bases.last().map(|base| base.timeline().to_string()),
        };
        steps.verify(&place, timeline.as_deref())?;
    }
    let remaining_hosts = remaining_hosts?;
    steps.check_configuration()?;
    // Some storages announce an expiry only for objects that exist.
    let expiry = plan.expiry.clone().or_else(|| warn_of_expiry(context, archive.store()));
    Ok(SetupOutcome { fingerprint: archive.fingerprint(), backup, remaining_hosts, expiry })
}

/// Fails if what the archive has of this host's files has a gap. Returns the
/// members whose hosts have saved nothing.
fn check_host_files(context: &Context, plan: &SetupPlan) -> Result<Vec<String>, Failure> {
    let place = plan.location.to_string();
    let configured = context.with_config(&plan.paths.config, None)?;
    let settings = configured.cluster().and_then(|cluster| cluster.archive(&place));
    let Some(settings) = settings else { return Ok(Vec::new()) };
    let host = settings.host_files.as_ref().and_then(|files| files.host.clone());
    let host = host.unwrap_or_else(local_hostname);
    let check = check_archive(
        &configured,
        &read_configured(settings)?,
        &ReadKeyOptions::default(),
        Some(&host),
    )?;
    if let Some(why) = &check.unread {
        context.warn(format!("the saved host files were not checked: {why}"));
    }
    for path in &check.external_authorities {
        context.info(format!(
            "{} is treated as an external CA, because a host does not have its key. For a new host with \
             another name or address, you must provide that CA's certificates",
            path.display()
        ));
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
pub(super) fn create_archive(
    context: &Context,
    options: &SetupOptions,
    location: &Location,
    owner: Option<(u32, u32)>,
    keys: &[PlannedFile],
    protection: &Protection,
) -> Result<Archive, Failure> {
    if let Some(path) = directory_of(location) {
        create_directory(path, 0o700)?;
        if let Some((user, group)) = owner {
            std::os::unix::fs::chown(path, Some(user), Some(group))
                .map_err(|error| Failure::io("changing the owner of", path, &error))?;
        }
    }
    let store = options.store.open(context, location)?.with_single_writer(options.single_writer);
    check_for_archive(context, &store)?;
    keys.iter().try_for_each(PlannedFile::write)?;
    let archive = Archive::init(store, now(), protection)?;
    for file in keys {
        archive.clone().with_identities(&read_identities(&file.path)?)?;
    }
    Ok(archive)
}

/// This executable.
pub(super) fn program() -> Result<PathBuf, Failure> {
    std::env::current_exe().map_err(|error| Failure::io("locating", Path::new("rekindle"), &error))
}

/// Runs commands as the agent will: with the written configuration, and without credentials in the environment.
pub(super) struct Steps<'a> {
    context: &'a Context,
    program: PathBuf,
    config: &'a Path,
    cluster: Option<&'a str>,
}

impl<'a> Steps<'a> {
    pub(super) fn new(
        context: &'a Context,
        config: &'a Path,
        cluster: Option<&'a str>,
    ) -> Result<Self, Failure> {
        Ok(Self { context, program: program()?, config, cluster })
    }

    /// Takes a backup. The user does not have to confirm the keys of an archive that `is_new`.
    pub(super) fn save(&self, archive: &Archive, is_new: bool) -> Result<SaveOutput, Failure> {
        let fingerprint = format!("--fingerprint={}", archive.fingerprint());
        let mut save = vec!["save", archive.store().location(), "--write-out=json"];
        save.extend(is_new.then_some(fingerprint.as_str()));
        let printed = self.run("the first backup", &save, Stdio::inherit())?;
        serde_json::from_slice(&printed).map_err(|error| {
            Failure::new(Code::Failed, format!("cannot parse the output of rekindle save: {error}"))
        })
    }

    pub(super) fn save_files(&self, place: &str) -> Result<(), Failure> {
        self.run("saving this host's files", &["save-files", place], Stdio::inherit()).map(drop)
    }

    pub(super) fn verify(&self, place: &str, timeline: Option<&str>) -> Result<(), Failure> {
        let timeline = timeline.map(|timeline| format!("{timeline}:")).unwrap_or_default();
        let verify = ["archive", "verify", &format!("{place}@{timeline}latest"), "--level=proven"];
        self.run("verification of the backup", &verify, Stdio::inherit()).map(drop)
    }

    pub(super) fn check_configuration(self) -> Result<(), Failure> {
        let of_all_clusters = Self { cluster: None, ..self };
        let check = ["agent", "--check", "--strict"];
        of_all_clusters.run("the configuration check", &check, Stdio::piped()).map(drop)
    }

    /// Returns the command's standard output. If `stderr` is piped, the error of a failed command is
    /// printed after its report.
    fn run(&self, step: &str, arguments: &[&str], stderr: Stdio) -> Result<Vec<u8>, Failure> {
        let kept = NETWORK_VARIABLES.into_iter().chain(["PATH", "NO_COLOR"]);
        let no_search = env_var(LOCAL_ETCD_VAR).filter(|which| which == NO_SEARCH);
        let output = Command::new(&self.program)
            .args(arguments)
            .arg("--config")
            .arg(self.config)
            .args(self.cluster.map(|name| format!("--config-cluster={name}")))
            .env_clear()
            .envs(kept.filter_map(|name| Some((name, std::env::var_os(name)?))))
            .envs(no_search.map(|which| (LOCAL_ETCD_VAR, which)))
            .env(ORIGINAL_CONFIG_VARIABLE, self.config)
            .stdin(Stdio::null())
            .stderr(stderr)
            .output()
            .map_err(|error| Failure::io("running", &self.program, &error))?;
        let messages = String::from_utf8_lossy(&output.stderr);
        if output.status.success() {
            self.context.show(&messages);
            return Ok(output.stdout);
        }
        self.context.show(&format!("{}{messages}", String::from_utf8_lossy(&output.stdout)));
        let code = match output.status.code() {
            Some(code) if code == Code::Interrupted as i32 => Code::Interrupted,
            code => Code::from_exit_code(code),
        };
        let message = format!(
            "setup is incomplete: {step} failed. The archive, keys and configuration are kept"
        );
        Err(Failure::new(code, message)
            .remedy("fix the problem shown above, and run the same rekindle init command again"))
    }
}
