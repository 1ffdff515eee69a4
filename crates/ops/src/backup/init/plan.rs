//! Decides what `init` will do. Reads from etcd, the storage and this host, and changes nothing.

use super::config_file::{self, ConfigValues};
use super::files::{PRIVATE_MODE, PUBLIC_MODE, PlannedFile, read_existing};
use super::paths::SetupPaths;
use super::sharing::warn_of_other_writers;
use super::systemd::{self, InstalledService, ServiceAccess, ServiceSetup};
use super::{SetupOptions, etcd, storage};
use crate::access::agent::AgentWriter;
use crate::access::expiry::check_new_location;
use crate::access::host_pins::with_agent_remedy;
use crate::access::key_files::read_identities;
use crate::access::key_pin::KeyPin;
use crate::access::spool::warn_if_on_etcd_disk;
use crate::access::storage_check::ensure_empty;
use crate::backup::host_files::{has_etcd_files, needed_files};
use crate::backup::preflight::{check_dashboard, check_etcd};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::StorageOptions;
use rekindle_archive::{Archive, Error, Expiry, Identity, Location, Recipient, Store};
use rekindle_config::{Cluster, Config, EffectiveRetention};
use rekindle_os::advice;
use rekindle_os::command::ShellCommand;
use rekindle_protocol::exit::Code;
use rustix::process::geteuid;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Everything that `init` will do.
pub(super) struct SetupPlan {
    pub paths: SetupPaths,
    /// This executable.
    pub program: PathBuf,
    pub location: Location,
    /// The archive, if it already exists.
    pub existing: Option<Archive>,
    /// The recipients of a new archive.
    pub recipients: Vec<Recipient>,
    /// Private keys, which must be on disk before the archive is created.
    pub keys: Vec<PlannedFile>,
    /// All other files. The configuration follows the files that it refers to.
    pub files: Vec<PlannedFile>,
    /// Whether `init` takes a first backup. False if this host has already saved into the archive.
    pub takes_backup: bool,
    /// Whether `init` verifies the backup. False if a local archive already belongs to the agent's
    /// user. Verification stores its result in the archive, and the agent could not read that file.
    pub verifies: bool,
    /// Description of the cluster.
    pub cluster_description: String,
    pub retention: Vec<EffectiveRetention>,
    pub host_files: bool,
    /// Commands that start the agent under systemd. Empty unless `init` runs as root.
    pub service_commands: Vec<String>,
    /// The storage's announcement that it will delete objects at this location.
    pub expiry: Option<Expiry>,
    /// Why etcd's data would not outlive a restart.
    pub unsafe_data: Option<Failure>,
}

impl SetupPlan {
    pub(super) fn new(
        context: &Context,
        options: &SetupOptions,
        paths: SetupPaths,
        location: Location,
    ) -> Result<Self, Failure> {
        let is_root = geteuid().is_root();
        let etcd = etcd::resolve(context, &options.connect, &paths)?;
        let cluster_description = check_etcd(&etcd.client)?;
        let (existing, store) = find_archive(context, &options.store, &location)?;
        let region = store.as_ref().and_then(Store::discovered_region);
        let storage = storage::resolve(&options.store, &location, &paths, region)?;
        // Only root can be expected to read the files of an etcd that was not discovered.
        let host_files =
            etcd.local.as_ref().is_some_and(|it| !it.distribution.host_files.is_empty())
                || (is_root && has_etcd_files(context));
        if let Some(local) = &etcd.local {
            context.show(&local.summary());
        }
        let (config_file, config) = plan_config(&ConfigValues {
            name: options.cluster_name.as_deref().unwrap_or("main"),
            listen: &options.listen,
            paths: &paths,
            archive: &location,
            etcd: &etcd.entries,
            storage: &storage.entries,
            storage_env: &storage.env,
            is_region_discovered: storage.is_region_discovered,
            host_files,
        })?;
        check_listen(&config, &config_file)?;
        let mut plan = Self {
            program: super::execute::program()?,
            cluster_description,
            existing,
            recipients: options.recipients.clone(),
            keys: Vec::new(),
            files: etcd.password.into_iter().chain(storage.files).chain([config_file]).collect(),
            takes_backup: true,
            verifies: true,
            retention: config.clusters.iter().flat_map(Cluster::retention).collect(),
            service_commands: Vec::new(),
            expiry: None,
            unsafe_data: etcd.local.as_ref().and_then(|local| local.ensure_persistent().err()),
            paths,
            location,
            host_files: archives(&config).any(|archive| archive.host_files.is_some()),
        };
        plan.plan_archive(context, options, &config)?;
        if let Some(archive) = &plan.existing {
            warn_of_other_writers(context, archive, &etcd.client, &config);
        }
        if is_root {
            // The service's sandbox would hide a needed file in a home directory.
            let needed = if plan.host_files { needed_files() } else { Vec::new() };
            plan.plan_service(context, &[etcd.inputs, storage.inputs, needed].concat())?;
        }
        let unsafe_data = plan.unsafe_data.iter().map(|failure| &failure.message);
        for warning in storage.warnings.iter().chain(unsafe_data) {
            context.warn(warning);
        }
        plan.expiry = store.and_then(|store| check_new_location(context, &store));
        Ok(plan)
    }

    pub(super) fn all_files(&self) -> impl Iterator<Item = &PlannedFile> {
        self.keys.iter().chain(&self.files)
    }

    pub(super) fn changes_anything(&self) -> bool {
        self.takes_backup || self.all_files().any(|file| file.content.is_some())
    }

    fn plan_archive(
        &mut self,
        context: &Context,
        options: &SetupOptions,
        config: &Config,
    ) -> Result<(), Failure> {
        for writer in AgentWriter::in_config(&self.paths.config, config, &self.location.to_string())
        {
            match self.existing.clone() {
                Some(archive) => self.adopt_archive(&archive, &writer)?,
                None => {
                    self.warn_of_copied_key(context);
                    self.plan_keys(&writer.spool)?;
                }
            }
            warn_if_on_etcd_disk(context, &writer.spool, "use --state-dir");
        }
        let is_shared =
            self.existing.as_ref().is_some_and(|archive| !archive.store().is_single_writer());
        if options.single_writer && is_shared {
            context.warn(
                "ignoring --single-writer, because the archive already exists without that mode",
            );
        }
        Ok(())
    }

    /// The agent's key without the recovery key was probably copied here to join an existing archive.
    fn warn_of_copied_key(&self, context: &Context) {
        let identity = self.paths.identity();
        if identity.exists() && !self.paths.recovery_key().exists() {
            context.warn(format!(
                "a new, empty archive will be created at {}, with the existing private key file \
                 {}. If you copied this key to share another host's archive, give that archive's \
                 bucket or shared mount to `rekindle init` instead",
                self.location,
                identity.display()
            ));
        }
    }

    /// Plans the keys of a new archive. Key files of an earlier run are used again.
    fn plan_keys(&mut self, spool: &Path) -> Result<(), Failure> {
        KeyPin::ensure_not_pinned(spool, &self.location.to_string())?;
        let mut wanted = vec![(self.paths.identity(), AGENT_KEY_PURPOSE)];
        if self.recipients.is_empty() {
            wanted.push((self.paths.recovery_key(), "private key for disaster recovery"));
        }
        for (path, purpose) in wanted {
            let new = Identity::generate();
            let mut file =
                PlannedFile::new(path, purpose, PRIVATE_MODE, new.file_text().as_bytes());
            let mut keys = vec![new];
            if file.path.exists() {
                keys = read_identities(&file.path)?;
                file = file.into_existing();
            }
            self.recipients.extend(keys.iter().map(Identity::public));
            self.keys.push(file);
        }
        self.recipients.sort_by_key(ToString::to_string);
        self.recipients.dedup();
        Ok(())
    }

    /// Accepts an existing archive only if this host's private key decrypts it.
    fn adopt_archive(&mut self, archive: &Archive, writer: &AgentWriter) -> Result<(), Failure> {
        let (place, path) = (&self.location, self.paths.identity());
        if !archive.is_encrypted() || !archive.signers().is_empty() {
            let kind =
                if archive.is_encrypted() { "requires signed backups" } else { "is not encrypted" };
            return Err(Failure::refused(format!("archive {place} already exists and {kind}"))
                .remedy(
                    "choose an empty location, or write the configuration for this archive by hand",
                ));
        }
        let foreign = || {
            let path = path.display();
            Failure::refused(format!(
                "archive {place} already exists, and {path} does not contain its private key"
            ))
            .remedy(
                "choose an empty location, or pass --keys-dir with a directory that has the archive's \
                 private key in a file named identity.txt (mode 0600)",
            )
        };
        if !path.exists() {
            return Err(foreign());
        }
        let opened = match archive.clone().with_identities(&read_identities(&path)?) {
            Err(Error::WrongIdentity { .. }) => return Err(foreign()),
            opened => opened?,
        };
        if let Some(key) = self.recipients.iter().find(|key| !opened.recipients().contains(key)) {
            return Err(Failure::refused(format!(
                "archive {place} already exists and is not encrypted to the public key {key} (--recipient)"
            ))
            .remedy(advice!(
                "add the public key to the archive: ",
                ShellCommand::rekindle("archive rekey")
                    .location(place)
                    .flag("--add", key)
                    .flag("--identity", path.display())
.purpose("add the public key to the archive")
            )));
        }
        let pin = KeyPin::check(&writer.spool, archive, None);
        self.takes_backup =
            pin.map_err(|failure| with_agent_remedy(failure, archive, writer))?.is_new();
        let owner = directory_of(place).and_then(|path| path.metadata().ok()).map(|it| it.uid());
        self.verifies = self.takes_backup || owner.is_none_or(|uid| uid == geteuid().as_raw());
        self.keys
            .push(PlannedFile::new(path, AGENT_KEY_PURPOSE, PRIVATE_MODE, &[]).into_existing());
        Ok(())
    }

    fn plan_service(&mut self, context: &Context, inputs: &[PathBuf]) -> Result<(), Failure> {
        let private =
            self.keys.iter().take(1).chain(&self.files).filter(|it| it.mode == PRIVATE_MODE);
        let access = ServiceAccess {
            paths: &self.paths,
            archives: Vec::from_iter(directory_of(&self.location)),
            secrets: private.map(|file| file.path.as_path()).collect(),
            inputs: inputs.iter().map(PathBuf::as_path).collect(),
            host_files: self.host_files,
        };
        let ServiceSetup { files, commands } =
            systemd::plan_service(&access, &InstalledService::detect(&self.program));
        self.service_commands = commands;
        for file in files {
            let found = read_existing(&file.path)?;
            if found.is_some() && found != file.content {
                let (path, purpose) = (file.path.display(), &file.purpose);
                context.warn(format!("keeping {path}, which differs from the {purpose} for these settings. Remove the file and run rekindle init again to regenerate it"));
            }
            self.files.push(if found.is_some() { file.into_existing() } else { file });
        }
        Ok(())
    }
}

const AGENT_KEY_PURPOSE: &str = "private key for the agent";

pub(super) fn directory_of(location: &Location) -> Option<&Path> {
    match location {
        Location::Directory(path) => Some(path),
        Location::Bucket { .. } => None,
    }
}

/// Renders and validates the configuration. An existing file is kept if it has the same settings, and refused otherwise.
fn plan_config(settings: &ConfigValues<'_>) -> Result<(PlannedFile, Config), Failure> {
    let (path, text) = (&settings.paths.config, config_file::render(settings));
    let config = Config::parse(&text).map_err(|problems| {
        let problems: String =
            problems.iter().map(|it| format!("\n  {}: {}", it.path, it.message)).collect();
        Failure::usage(format!("the given flags produce an invalid configuration:{problems}"))
    })?;
    let file = PlannedFile::new(path.clone(), "agent configuration", PUBLIC_MODE, text.as_bytes());
    let Some(found) = read_existing(path)? else { return Ok((file, config)) };
    let found = Config::parse(&String::from_utf8_lossy(&found)).ok();
    let clusters =
        Vec::from_iter(found.iter().flat_map(|it| &it.clusters).map(|it| it.name.clone()));
    if let Some(found) = found.filter(|found| has_same_settings(found, config, settings)) {
        return Ok((file.into_existing(), found));
    }
    if let Err(invalid) = crate::runtime::configured::read(path) {
        return Err(Failure::refused(invalid.message)
            .remedy("correct the file, or pass another path with --write-config"));
    }
    let path = path.display();
    if clusters.len() > 1 {
        let remedy =
            format!("to add an archive to one, give --cluster-name: {}", clusters.join(", "));
        return Err(Failure::refused(format!("configuration {path} has more than one cluster"))
            .remedy(remedy));
    }
    let check =
        ShellCommand::rekindle("agent").flag("--config", &path).args(["--check", "--strict"]);
    Err(Failure::refused(format!("configuration {path} already exists with different settings")).remedy(advice!("rename the file, or pass another path with --write-config. To keep the existing settings, \
         test them with ", check.purpose("test the existing configuration"))))
}

fn archives(config: &Config) -> impl Iterator<Item = &rekindle_config::Archive> {
    config.clusters.iter().flat_map(|cluster| &cluster.archives)
}

/// Compares an existing configuration with the planned one, apart from the settings that `init` discovers by itself.
fn has_same_settings(found: &Config, mut planned: Config, settings: &ConfigValues<'_>) -> bool {
    let planned_archives = planned.clusters.iter_mut().flat_map(|cluster| &mut cluster.archives);
    for (planned, found) in planned_archives.zip(archives(found)) {
        planned.host_files.clone_from(&found.host_files);
        if settings.is_region_discovered && found.store.region.is_none() {
            planned.store.region = None;
        }
    }
    *found == planned
}

/// Tests the dashboard's address before it is written to the configuration, which a later run would not replace.
fn check_listen(config: &Config, file: &PlannedFile) -> Result<(), Failure> {
    let remedy = match file.content {
        Some(_) => "pass --listen with another address, or --listen off".to_owned(),
        None => format!(
            "set listen in {} to another address or to off, and pass the same value with --listen",
            file.path.display()
        ),
    };
    check_dashboard(config).map_err(|failure| failure.remedy(remedy))
}

/// Opens the archive at a location. Returns `None` if the location is empty, and refuses one that has other content.
/// Also returns the store, unless its directory does not exist yet.
pub(super) fn find_archive(
    context: &Context,
    options: &StorageOptions,
    location: &Location,
) -> Result<(Option<Archive>, Option<Store>), Failure> {
    let store = match options.open(context, location) {
        Err(failure) if failure.code == Code::NotFound && directory_of(location).is_some() => {
            return Ok((None, None));
        }
        store => store?,
    };
    let archive = match Archive::open(store.clone()) {
        Err(Error::NoArchive { .. }) => {
            crate::access::old_versions::ensure_no_deleted_archive(context, &store)?;
            ensure_empty(&store)?;
            None
        }
        opened => Some(opened?),
    };
    Ok((archive, Some(store)))
}
