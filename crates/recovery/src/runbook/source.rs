//! The backups and the restore point that the runbook's commands name.

use crate::advice::flags::{at_chosen_point, config_flags, flag, path_flag, path_or, value_flag};
use crate::remedy::input;
use rekindle_archive::Archive;
use rekindle_etcd::header::is_age_file;
use rekindle_ops::access::archive::open_configured;
use rekindle_ops::access::snapshots::job_encrypts;
use rekindle_ops::backup::host_files::local_hostname;
use rekindle_ops::local_etcd::procedure::{BackupArgs, ProcedureValues};
use rekindle_ops::local_etcd::{LocalEtcd, distributions_on_host};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::time::now;
use rekindle_ops::source::Source;
use rekindle_ops::source::point::parse_selector;
use rekindle_os::command::{Input, ShellCommand};
use rekindle_protocol::suggestion::Argument;
use std::io::Read;
use std::path::Path;

/// Number of bytes at the start of a file that show whether it is encrypted.
const HEAD_BYTES: u64 = 256;

/// An archive, a snapshot or a data directory, as commands name it.
#[derive(Clone, Debug, Default)]
pub(super) struct SourceArgs {
    /// Whether the source is an archive, and so has restore points.
    pub is_archive: bool,
    /// The source's name in the text.
    pub name: String,
    /// Path or URL, not quoted. `None` if the reader must supply it.
    pub location: Option<String>,
    /// The flags that read the source, apart from `--identity`.
    pub store: Vec<String>,
    /// The `--identity` flag, unless the source is known to be unencrypted.
    pub identity: Option<Argument>,
    /// Whether the archive may hold host files.
    pub has_host_files: bool,
    /// The configured name of this host in the archive.
    pub host: Option<String>,
}

impl SourceArgs {
    /// The arguments for a configured archive, given the result of opening it.
    pub(super) fn configured(
        archive: &rekindle_config::Archive,
        opened: &Result<Archive, Failure>,
    ) -> Self {
        let settings = &archive.store;
        let store = [
            settings.endpoint_url.as_ref().map(|url| flag("endpoint-url", url)),
            settings.region.as_ref().map(|region| flag("region", region)),
            settings.ca.as_deref().map(|path| path_flag("store-cacert", path)),
            settings.virtual_host_style.then(|| "--virtual-host-style".to_owned()),
            archive.fingerprint.map(|fingerprint| flag("fingerprint", fingerprint)),
        ];
        let identity = match (opened, archive.identities.first()) {
            (Ok(opened), _) if !opened.is_encrypted() => None,
            (_, Some(path)) => Some(path_flag("identity", path).into()),
            (_, None) => Some(value_flag("identity", input::IDENTITY_FILE)),
        };
        Self {
            is_archive: true,
            name: archive.name.clone(),
            location: Some(archive.place.clone()),
            store: store.into_iter().flatten().collect(),
            identity,
            has_host_files: archive.host_files.is_some(),
            host: archive.host_files.as_ref().and_then(|files| files.host.clone()),
        }
    }

    /// The arguments for an archive of which only the location is known.
    pub(super) fn at(location: &str) -> Self {
        Self { name: location.to_owned(), location: Some(location.to_owned()), ..Self::unknown() }
    }

    /// The arguments for an archive that the reader must name.
    pub(super) fn unknown() -> Self {
        let name = Input::ARCHIVE.name.to_owned();
        Self { is_archive: true, name, has_host_files: true, ..Self::default() }
    }

    /// The arguments for a snapshot or a data directory. An object is not downloaded.
    pub(super) fn file(context: &Context, location: &str) -> Self {
        let job = context.cluster().and_then(|cluster| cluster.snapshots_to(location));
        let is_encrypted = match read_head(location) {
            Some(head) => is_age_file(&head),
            None => job.map_or_else(
                || Path::new(location).extension().is_some_and(|ending| ending == "age"),
                |job| job_encrypts(context, job, location),
            ),
        };
        let is_database =
            |source: Source| source.backend().is_ok() && source.require_hash().is_err();
        let path = Path::new(location);
        let lacks_hash = path.is_file() && Source::open(path, None).is_ok_and(is_database);
        // The configuration has the storage settings of a snapshot job.
        let mut store = job.map(|_| config_flags(context)).unwrap_or_default();
        store.extend(lacks_hash.then(|| "--skip-hash-check".to_owned()));
        Self {
            name: location.to_owned(),
            location: Some(location.to_owned()),
            store,
            identity: is_encrypted.then(|| value_flag("identity", input::IDENTITY_FILE)),
            ..Self::default()
        }
    }

    /// The arguments for the snapshots of the configured jobs, of which the reader must name one:
    /// first the plain ones, then the encrypted ones.
    pub(super) fn snapshots(context: &Context) -> Vec<Self> {
        let jobs = context.cluster().map_or(&[][..], |cluster| &cluster.snapshots);
        let destinations = jobs.iter().flat_map(|job| job.to.iter().map(move |to| (job, to)));
        let are_plain: Vec<_> =
            destinations.map(|(job, to)| !job_encrypts(context, job, to)).collect();
        let kinds = [("a snapshot", true), ("an encrypted snapshot", false)].into_iter();
        kinds
            .filter(|(_, is_plain)| are_plain.contains(is_plain))
            .map(|(name, is_plain)| Self {
                name: name.to_owned(),
                identity: (!is_plain).then(|| value_flag("identity", input::IDENTITY_FILE)),
                ..Self::default()
            })
            .collect()
    }

    pub(super) fn argument(&self) -> Argument {
        let input = if self.is_archive { Input::ARCHIVE } else { input::SNAPSHOT_FILE };
        path_or(self.location.as_deref(), input)
    }

    /// The source with its restore point. The reader chooses that if `point` is `None`.
    fn argument_at(&self, point: Option<&str>) -> Argument {
        match point {
            _ if !self.is_archive => self.argument(),
            Some(point) => self.argument().between("", &format!("@{point}")),
            None => at_chosen_point(self.argument()),
        }
    }

    fn backup_args(&self, location: &Argument) -> BackupArgs {
        let identity = self.identity.iter().map(Argument::text);
        let flags = self.store.iter().cloned().chain(identity).collect();
        BackupArgs { location: location.text(), flags }
    }

    /// A command on the source, with the flags that read it.
    pub(super) fn command(&self, subcommand: &'static str) -> ShellCommand {
        ShellCommand::rekindle(subcommand).input(self.argument()).args(&self.store)
    }

    /// Like [`Self::command`], on a restore point. The reader chooses it if `point` is `None`.
    pub(super) fn command_at(&self, subcommand: &'static str, point: Option<&str>) -> ShellCommand {
        ShellCommand::rekindle(subcommand).input(self.argument_at(point)).args(&self.store)
    }

    /// The values for a distribution's procedure. `archive` has the host files. `etcd` is this
    /// host's etcd, if it is a member.
    pub(super) fn procedure_values(
        &self,
        point: Option<&str>,
        archive: Option<&Self>,
        etcd: Option<&LocalEtcd>,
        version: Option<&str>,
    ) -> ProcedureValues {
        let is_node = etcd.is_some() || distributions_on_host().iter().any(|it| it.owns_membership);
        let own_name = || is_node.then(local_hostname);
        let archive = if self.is_archive { Some(self) } else { archive };
        let host = archive.and_then(|archive| archive.host.clone()).or_else(own_name);
        ProcedureValues {
            source: self.backup_args(&self.argument_at(point)),
            archive: archive.map(|archive| archive.backup_args(&archive.argument())),
            host: host.unwrap_or_else(|| input::SAVED_HOST.name.to_owned()),
            version: version.unwrap_or("ETCD-VERSION").to_owned(),
            data_dir: etcd.and_then(|etcd| etcd.path_flag("data-dir")),
        }
    }
}

/// The first bytes of a regular file.
fn read_head(location: &str) -> Option<Vec<u8>> {
    let path = Some(Path::new(location)).filter(|path| path.is_file())?;
    let mut head = Vec::new();
    std::fs::File::open(path).ok()?.take(HEAD_BYTES).read_to_end(&mut head).ok()?;
    Some(head)
}

/// The values for a distribution's procedure: the first configured archive with a placeholder for
/// the restore point, or else `snapshot`.
pub(crate) fn default_procedure_values(
    context: &Context,
    snapshot: Option<&str>,
    etcd: Option<&LocalEtcd>,
    version: Option<&str>,
) -> ProcedureValues {
    let source = match (context.cluster().and_then(|cluster| cluster.archives.first()), snapshot) {
        (Some(archive), _) => SourceArgs::configured(archive, &open_configured(archive)),
        (None, Some(file)) => SourceArgs::file(context, file),
        (None, None) => {
            SourceArgs::snapshots(context).into_iter().next().unwrap_or_else(SourceArgs::unknown)
        }
    };
    source.procedure_values(None, None, etcd, version)
}

/// Splits `ARCHIVE`, `ARCHIVE@POINT`, `@POINT` or `POINT`. The archive need not be reachable.
pub(super) fn split_source(text: &str) -> Result<(Option<&str>, Option<&str>), Failure> {
    if Path::new(text).exists() {
        return Ok((Some(text), None));
    }
    match text.rsplit_once('@') {
        Some((archive, point)) => {
            if rekindle_config::parse_point_name(point).is_err() {
                parse_selector(point, now())?;
            }
            Ok((Some(archive).filter(|archive| !archive.is_empty()), Some(point)))
        }
        None if parse_selector(text, now()).is_ok() && !text.contains('/') => {
            Ok((None, Some(text)))
        }
        None => Ok((Some(text), None)),
    }
}
