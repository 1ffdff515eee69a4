//! `rekindle init` on a configured host: adds an archive with the keys and the jobs of the first one.
//!
//! Every step accepts what an earlier run has left, and what another host has created.

use super::config_file::archive_location;
use super::execute::{Steps, create_archive};
use super::files::{PRIVATE_MODE, PlannedFile, read_existing};
use super::paths::SetupPaths;
use super::plan::{directory_of, find_archive};
use super::systemd::{self, ServiceAccess};
use super::{DEFAULT_CONFIG_PATH, SetupOptions, config_edit, storage};
use crate::access::agent::state_owner;
use crate::access::archive::open_configured;
use crate::access::expiry::check_new_location;
use crate::access::key_files::read_identity_files;
use crate::access::key_pin::KeyPin;
use crate::backup::capture::OpenedArchives;
use crate::runtime::configured;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::report::{Field, Output, Report};
use crate::runtime::text::key_value_lines;
use rekindle_archive::{Archive, EncryptionMode, Location, Protection, Store};
use rekindle_config::{Cluster, Config};
use rekindle_os::command::ShellCommand;
use rekindle_os::directory::Owner;
use rekindle_os::fs::{Durability, set_private_umask, write_atomic_as};
use serde::Serialize;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

/// Everything that `init` will do to add an archive.
pub(super) struct Addition {
    name: String,
    location: Location,
    /// The archive, if another host or an earlier run has created it.
    existing: Option<Archive>,
    protection: Protection,
    config: Config,
    cluster: Cluster,
    config_path: PathBuf,
    /// The new text of the configuration, unless it has the archive already.
    edited: Option<String>,
    /// The credentials, the previous configuration and the service's drop-in.
    files: Vec<PlannedFile>,
    /// The command that makes the agent use the archive.
    restart: &'static str,
    /// The command for the other hosts.
    command: ShellCommand,
}

impl Addition {
    /// Returns `None` unless this host's configuration has a first archive at another location.
    pub(super) fn plan(
        context: &Context,
        options: &SetupOptions,
        paths: &SetupPaths,
        location: &Location,
    ) -> Result<Option<Self>, Failure> {
        let Ok(config) = configured::read(&paths.config) else { return Ok(None) };
        let place = location.to_string();
        let cluster = config.cluster(options.cluster_name.as_deref()).cloned();
        let Some((cluster, first)) = cluster.and_then(|it| {
            let first =
                it.archives.first().filter(|first| it.archive(&place) != Some(first))?.clone();
            Some((it, first))
        }) else {
            return Ok(None);
        };
        let name =
            cluster.archive(&place).map_or_else(|| free_name(&cluster), |it| it.name.clone());
        let (existing, store) = find_archive(context, &options.store, location)?;
        let protection = shared_protection(&first, existing.as_ref(), options)?;
        if existing.is_none() {
            KeyPin::ensure_not_pinned(&config.spool_dir_of(&cluster), &place)?;
        }
        // The credentials of two storages may have the same names.
        let (keys, state) = (paths.keys.join(&name), config.state.clone());
        let own = SetupPaths { config: paths.config.clone(), keys, state };
        let region = store.as_ref().and_then(Store::discovered_region);
        let storage = storage::resolve(&options.store, location, &own, region)?;
        storage.warnings.iter().for_each(|warning| context.warn(warning));
        let entry = archive_location(location, &storage.entries, &storage.env);
        let entry = format!("name: {name}\n{entry}");
        let access = ServiceAccess {
            paths: &own,
            archives: Vec::from_iter(directory_of(location)),
            secrets: Vec::new(),
            inputs: storage.inputs.iter().map(PathBuf::as_path).collect(),
            host_files: false,
        };
        let drop_in = systemd::plan_drop_in(&access, &name)?;
        let restart = match drop_in {
            Some(_) => "systemctl daemon-reload && systemctl restart rekindle",
            None => "systemctl reload rekindle",
        };
        let mut files = Vec::from_iter(storage.files.into_iter().chain(drop_in));
        let mut edited = None;
        if cluster.archive(&place).is_none() {
            let (previous, text) =
                edit_config(&paths.config, &cluster.name, &name, &entry, &files)?;
            files.push(previous);
            edited = Some(text);
        }
        store.inspect(|store| _ = check_new_location(context, store));
        let is_default = paths.config == Path::new(DEFAULT_CONFIG_PATH);
        let command = ShellCommand::rekindle("init")
            .location(&place)
            .optional_flag("--endpoint-url", options.store.endpoint_url.as_ref())
            .optional_flag("--write-config", (!is_default).then(|| paths.config.display()))
            .optional_flag("--cluster-name", options.cluster_name.as_ref());
        Ok(Some(Self {
            name,
            location: location.clone(),
            existing,
            protection,
            config,
            cluster,
            config_path: paths.config.clone(),
            edited,
            files,
            restart,
            command,
        }))
    }

    pub(super) fn plan_text(&self) -> String {
        let Self { name, location, .. } = self;
        let action = if self.existing.is_some() { "use the existing" } else { "create the" };
        let file = |file: &PlannedFile| {
            let action = if file.content.is_some() { "create" } else { "keep" };
            format!("will {action} {} ({})\n", file.path.display(), file.purpose)
        };
        let edit = self
            .edited
            .as_ref()
            .map(|_| format!("will add archive \"{name}\" to {}\n", self.config_path.display()));
        let rows = [
            ("archive", format!("will {action} archive {location}, with the keys of the first one")),
            ("files", self.files.iter().map(file).chain(edit).collect()),
            ("backup", "will take a backup into it, and verify that".to_owned()),
            ("hosts", "every host of the cluster must then reach all archives".to_owned()),
            (
                "outage",
                "if one archive does not answer, the backups to the others go on\nautomatic recovery \
                 then restores nothing, because that archive may have newer data\na restore \
                 of @latest then needs the name of an archive, as in NAME@latest"
                    .to_owned(),
            ),
        ];
        format!("Plan to add an archive\n{}", key_value_lines(&rows))
    }

    /// Creates the archive and the files, takes a backup, and checks the configuration.
    pub(super) fn execute(&self, context: &Context, options: &SetupOptions) -> Result<(), Failure> {
        set_private_umask();
        let archive = match &self.existing {
            Some(archive) => archive.clone(),
            None => {
                let owner = state_owner(&self.config);
                create_archive(context, options, &self.location, owner, &[], &self.protection)?
            }
        };
        for file in &self.files {
            file.write()?;
            let is_secret = file.mode == PRIVATE_MODE && file.content.is_some();
            if let Some((user, group)) = state_owner(&self.config).filter(|_| is_secret) {
                lchown(&file.path, Some(user), Some(group))
                    .map_err(|error| Failure::io("changing the owner of", &file.path, &error))?;
            }
        }
        if let Some(text) = &self.edited {
            let write = || {
                let path = self.config_path.canonicalize()?;
                let old = path.metadata()?;
                let (owner, mode) = (Owner::User(old.uid(), old.gid()), old.mode() & 0o777);
                write_atomic_as(owner, &path, text.as_bytes(), mode, Durability::Synced)?;
                // The umask has made the file private, but the agent's user must read it.
                std::fs::set_permissions(&path, old.permissions())
            };
            write().map_err(|error| Failure::io("writing", &self.config_path, &error))?;
        }
        let steps = Steps::new(context, &self.config_path, Some(&self.cluster.name))?;
        let place = self.location.to_string();
        let saved = steps.save(&archive, self.existing.is_none())?;
        if let (None, EncryptionMode::Recipients(keys)) =
            (&self.existing, &self.protection.encryption)
        {
            let spool = self.config.spool_dir_of(&self.cluster);
            KeyPin::check(&spool, &archive, None)?.with_recipients(keys).save(context)?;
        }
        let first = self.cluster.archives.first();
        if first.is_some_and(|first| first.host_files.is_some()) {
            steps.save_files(&place)?;
        }
        if !archive.is_encrypted() || first.is_some_and(|first| !first.identities.is_empty()) {
            steps.verify(&place, Some(&saved.timeline))?;
        }
        steps.check_configuration()
    }

    pub(super) fn output(&self, is_done: bool) -> Output {
        Output::of(&AdditionReport { addition: self, is_done })
    }
}

fn free_name(cluster: &Cluster) -> String {
    let numbered = (cluster.archives.len() + 1..).map(|number| format!("archive-{number}"));
    let mut names = std::iter::once("second".to_owned()).chain(numbered);
    names.find(|name| cluster.archives.iter().all(|it| it.name != *name)).unwrap_or_default()
}

/// The encryption and the signers of the `first` archive. An `existing` new one must have them too.
fn shared_protection(
    first: &rekindle_config::Archive,
    existing: Option<&Archive>,
    options: &SetupOptions,
) -> Result<Protection, Failure> {
    let identities = read_identity_files(&first.identities)?;
    let unlock = |archive: Archive| match &identities[..] {
        [] => Ok(archive),
        identities => archive.with_identities(identities),
    };
    let opened = unlock(open_configured(first)?)?;
    let mut recipients = opened.recipients().to_vec();
    recipients
        .extend(options.recipients.iter().filter(|it| !opened.recipients().contains(it)).cloned());
    if let Some(existing) = existing {
        let (archives, place) = (OpenedArchives::default(), existing.store().location());
        archives.register(opened.id(), &first.place)?;
        archives.register(existing.id(), place)?;
        let existing = unlock(existing.clone())?;
        let has_recipients = recipients.iter().all(|key| existing.recipients().contains(key));
        if (existing.is_encrypted(), existing.signers())
            != (opened.is_encrypted(), opened.signers())
            || !(has_recipients || identities.is_empty())
        {
            let message =
                format!("archive {place} already exists, without the keys of {}", first.place);
            return Err(Failure::refused(message).remedy("choose an empty location"));
        }
    } else if opened.is_encrypted() && recipients.is_empty() {
        let message = format!(
            "this host has no private key of {}, so its recipients are unknown",
            first.place
        );
        return Err(Failure::refused(message).remedy("give each public key with --recipient"));
    }
    let encryption = if opened.is_encrypted() || !recipients.is_empty() {
        EncryptionMode::Recipients(recipients)
    } else {
        EncryptionMode::Unencrypted
    };
    Ok(Protection { encryption, signers: opened.signers().to_vec() })
}

/// The copy of the present configuration, and its text with the archive `name`, whose location is `entry`.
fn edit_config(
    path: &Path,
    cluster: &str,
    name: &str,
    entry: &str,
    files: &[PlannedFile],
) -> Result<(PlannedFile, String), Failure> {
    let bytes = read_existing(path)?.unwrap_or_default();
    let Some(text) = config_edit::add_archive(&String::from_utf8_lossy(&bytes), cluster, entry)
    else {
        let lines = entry.trim_end().replace('\n', "\n    ");
        let created =
            if files.is_empty() { "" } else { " It then creates the files that these lines name." };
        return Err(Failure::refused(format!("cannot add the archive to {} safely", path.display())).remedy(format!(
            "add these lines to `archives`, with the keys and jobs of the first archive, and run this \
             command again.{created}\n  - {lines}"
        )));
    };
    let mode =
        path.metadata().map_err(|error| Failure::io("reading", path, &error))?.mode() & 0o777;
    let copy = path.with_added_extension(format!("before-{name}"));
    let previous = PlannedFile::new(copy, "previous configuration", mode, &bytes);
    Ok((previous.keep_if_identical()?, text))
}

struct AdditionReport<'a> {
    addition: &'a Addition,
    is_done: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct AdditionJson<'a> {
    dry_run: bool,
    archive: String,
    name: &'a str,
    new_archive: bool,
    config: &'a Path,
    systemd_commands: [&'a str; 1],
    other_hosts_command: String,
}

impl Report for AdditionReport<'_> {
    const FIELDS: &'static [Field] = &[
        ("dryRun", "Dry run"),
        ("archive", "Archive"),
        ("name", "Name"),
        ("newArchive", "New archive"),
        ("config", "Configuration"),
    ];
    const COLUMNS: &'static [&'static str] = &["config"];

    fn json(&self) -> impl Serialize {
        let addition = self.addition;
        AdditionJson {
            dry_run: !self.is_done,
            archive: addition.location.to_string(),
            name: &addition.name,
            new_archive: addition.existing.is_none(),
            config: &addition.config_path,
            systemd_commands: [addition.restart],
            other_hosts_command: addition.command.to_string(),
        }
    }

    fn text(&self) -> String {
        let Addition { name, location, restart, command, .. } = self.addition;
        if !self.is_done {
            return self.addition.plan_text();
        }
        format!(
            "\nAdded archive \"{name}\" ({location}), with a first backup.\n\nNext steps\n\
             1. Make the agent use it. Without systemd, restart the agent instead.\n     {restart}\n\
             2. Run this on every other host of the cluster, with the same storage settings and \
             credentials:\n     {command}\n"
        )
    }
}
