//! The archives and the restore point that the runbook's commands name.

use crate::advice::flags::{at_chosen_point, flag, path_flag, path_or, value_flag};
use crate::remedy::input;
use rekindle_archive::Archive;
use rekindle_ops::access::archive::open_configured;
use rekindle_ops::context::Context;
use rekindle_ops::error::Failure;
use rekindle_ops::host_files::local_hostname;
use rekindle_ops::local_etcd::procedure::ProcedureValues;
use rekindle_ops::local_etcd::{LocalEtcd, distributions_on_host};
use rekindle_ops::source::point::parse_selector;
use rekindle_ops::time::now;
use rekindle_os::command::{Input, ShellCommand};
use rekindle_protocol::suggestion::Argument;
use std::path::Path;

/// An archive, as commands name it.
#[derive(Clone, Debug, Default)]
pub(super) struct ArchiveArgs {
    /// The archive's name in the text.
    pub name: String,
    /// Path or URL, not quoted. `None` if no archive is known.
    pub location: Option<String>,
    /// The storage flags.
    pub store: Vec<String>,
    /// The `--identity` flag, unless the archive is known to be unencrypted.
    pub identity: Option<Argument>,
    /// Whether the archive may hold host files.
    pub has_host_files: bool,
    /// The configured name of this host in the archive.
    pub host: Option<String>,
}

impl ArchiveArgs {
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
        Self { name: Input::ARCHIVE.name.to_owned(), has_host_files: true, ..Self::default() }
    }

    pub(super) fn argument(&self) -> Argument {
        path_or(self.location.as_deref(), Input::ARCHIVE)
    }

    /// A command on the archive, with the storage flags.
    pub(super) fn command(&self, subcommand: &'static str) -> ShellCommand {
        ShellCommand::rekindle(subcommand).input(self.argument()).args(&self.store)
    }

    /// Like [`Self::command`], on a restore point. The reader chooses it if `point` is `None`.
    pub(super) fn command_at(&self, subcommand: &'static str, point: Option<&str>) -> ShellCommand {
        let source = match point {
            Some(point) => self.argument().between("", &format!("@{point}")),
            None => at_chosen_point(self.argument()),
        };
        ShellCommand::rekindle(subcommand).input(source).args(&self.store)
    }

    /// The values for a distribution's procedure. `etcd` is this host's etcd, if it is a member.
    pub(super) fn procedure_values(
        &self,
        point: Option<&str>,
        etcd: Option<&LocalEtcd>,
        version: Option<&str>,
    ) -> ProcedureValues {
        let is_node = etcd.is_some() || distributions_on_host().iter().any(|it| it.owns_membership);
        let own_name = || is_node.then(local_hostname);
        ProcedureValues {
            archive: self.argument().text(),
            point: point.unwrap_or(input::POINT.name).to_owned(),
            access_flags: self
                .store
                .iter()
                .cloned()
                .chain(self.identity.iter().map(Argument::text))
                .collect(),
            host: self
                .host
                .clone()
                .or_else(own_name)
                .unwrap_or_else(|| input::SAVED_HOST.name.to_owned()),
            version: version.unwrap_or("ETCD-VERSION").to_owned(),
            data_dir: etcd.and_then(|etcd| etcd.path_flag("data-dir")),
        }
    }
}

/// The values for a distribution's procedure, with the first configured archive and a placeholder
/// for the restore point.
pub(crate) fn default_procedure_values(
    context: &Context,
    etcd: Option<&LocalEtcd>,
    version: Option<&str>,
) -> ProcedureValues {
    let archive = match context.cluster().and_then(|cluster| cluster.archives.first()) {
        Some(archive) => ArchiveArgs::configured(archive, &open_configured(archive)),
        None => ArchiveArgs::unknown(),
    };
    archive.procedure_values(None, etcd, version)
}

/// Splits `ARCHIVE`, `ARCHIVE@POINT`, `@POINT` or `POINT`. The archive need not be reachable.
pub(super) fn split_source(text: &str) -> Result<(Option<&str>, Option<&str>), Failure> {
    if Path::new(text).exists() {
        return Ok((Some(text), None));
    }
    match text.rsplit_once('@') {
        Some((archive, point)) => {
            parse_selector(point, now())?;
            Ok((Some(archive).filter(|archive| !archive.is_empty()), Some(point)))
        }
        None if parse_selector(text, now()).is_ok() && !text.contains('/') => {
            Ok((None, Some(text)))
        }
        None => Ok((Some(text), None)),
    }
}
