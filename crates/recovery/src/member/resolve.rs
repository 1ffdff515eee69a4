//! Determines this host's member from flags, then the configuration, then the local etcd's own
//! settings.

use super::{LocalMember, MemberOptions};
use crate::host::ServiceManager;
use crate::remedy::{Action, input};
use rekindle_datadir::Place;
use rekindle_ops::local_etcd::{self, LocalEtcd, Purpose, Selector, Supervisor};
use rekindle_ops::restore::data_dir::{real_path, resolve_directories};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::ConnectOptions;
use rekindle_os::advice;
use rekindle_os::command::ShellCommand;
use std::path::PathBuf;

/// The unit that is assumed if a command only reads the member's data.
const DEFAULT_UNIT: &str = "etcd.service";

impl MemberOptions {
    /// Resolves the member for `command`, which starts and stops etcd. Flags take precedence over the
    /// configuration, and the configuration over etcd's own settings.
    ///
    /// # Errors
    /// A distribution owns the member, a required setting is unknown, or etcd's settings are
    /// unreadable.
    pub fn resolve(
        &self,
        context: &Context,
        connect: &ConnectOptions,
        command: &str,
    ) -> Result<LocalMember, Failure> {
        let given = self.with_configuration(context);
        let is_complete = given.has_identity() && given.service_manager(None).is_some();
        let etcd = self.find_etcd(context, connect, is_complete, Purpose::Manage);
        given.ensure_not_owned(etcd.as_ref().ok().and_then(Option::as_ref), command)?;
        let etcd = etcd?;
        if etcd.as_ref().is_some_and(is_external) && !is_complete {
            return Err(external_etcd_failure(context));
        }
        etcd.as_ref().map_or(Ok(()), LocalEtcd::ensure_matches_process)?;
        etcd.as_ref().map_or(Ok(()), LocalEtcd::ensure_persistent)?;
        let host = given.service_manager(etcd.as_ref());
        given.into_member(etcd, host)
    }

    /// Like [`Self::resolve`], for callers that never start or stop etcd and so need no unit or
    /// commands. A member that a distribution owns is accepted.
    pub(crate) fn resolve_paths(
        &self,
        context: &Context,
        connect: &ConnectOptions,
    ) -> Result<LocalMember, Failure> {
        let given = self.with_configuration(context);
        let etcd = self.find_etcd(context, connect, given.has_identity(), Purpose::Connect)?;
        let host = given.service_manager(etcd.as_ref());
        given.into_member(etcd, host.or_else(|| Some(ServiceManager::systemd(DEFAULT_UNIT))))
    }

    /// Like [`Self::resolve_paths`], but refuses `command` if a distribution owns the member, or
    /// if it is uncertain which etcd is meant.
    pub(crate) fn resolve_unowned_paths(
        &self,
        context: &Context,
        connect: &ConnectOptions,
        command: &str,
    ) -> Result<LocalMember, Failure> {
        let given = self.with_configuration(context);
        let etcd = self.find_etcd(context, connect, given.has_identity(), Purpose::Manage);
        given.ensure_not_owned(etcd.as_ref().ok().and_then(Option::as_ref), command)?;
        etcd?;
        self.resolve_paths(context, connect)
    }

    fn with_configuration(&self, context: &Context) -> Self {
        let own = self.clone();
        let Some(member) = context.cluster().and_then(|it| it.member.clone()) else { return own };
        let commands = own.start_command.zip(own.stop_command).or(member.start.zip(member.stop));
        let (start_command, stop_command) = commands.unzip();
        Self {
            name: own.name.or(Some(member.name)),
            data_dir: own.data_dir.or(Some(member.data_dir)),
            wal_dir: own.wal_dir.or(member.wal_dir),
            initial_advertise_peer_urls: own
                .initial_advertise_peer_urls
                .or(Some(member.peer_urls.join(","))),
            unit: own.unit.or(member.unit),
            start_command,
            stop_command,
        }
    }

    fn has_identity(&self) -> bool {
        self.name.is_some() && self.data_dir.is_some() && self.initial_advertise_peer_urls.is_some()
    }

    /// The local etcd. The host is searched only if these options are not complete.
    fn find_etcd(
        &self,
        context: &Context,
        connect: &ConnectOptions,
        is_complete: bool,
        purpose: Purpose,
    ) -> Result<Option<LocalEtcd>, Failure> {
        let selector = Selector { unit: self.unit.as_deref(), purpose, ..connect.selector() };
        if !is_complete {
            return local_etcd::discover(context, selector);
        }
        let names_source = connect.from_manifest.is_some()
            || connect.local_etcd.is_some()
            || context.cluster().is_some_and(|it| it.manifest.is_some() || it.local_etcd.is_some());
        match local_etcd::selected(context, selector) {
            // The unit is checked before it is used, and a rollback must work without it.
            Err(_) if !names_source => Ok(None),
            selected => selected,
        }
    }

    /// Refuses if the local etcd or the data directory belongs to a distribution that manages
    /// the membership itself.
    fn ensure_not_owned(&self, etcd: Option<&LocalEtcd>, command: &str) -> Result<(), Failure> {
        etcd.map_or(Ok(()), |etcd| etcd.ensure_not_owned(command))?;
        let data_dir =
            self.data_dir.as_deref().map(|path| real_path(path).unwrap_or(path.to_owned()));
        data_dir.map_or(Ok(()), |path| local_etcd::ensure_directory_not_owned(&path, command))
    }

    fn service_manager(&self, etcd: Option<&LocalEtcd>) -> Option<ServiceManager> {
        let commands = self.start_command.clone().zip(self.stop_command.clone());
        match (commands, &self.unit, etcd.map(|etcd| &etcd.supervisor)) {
            (Some((start, stop)), ..) => Some(ServiceManager::Command { start, stop }),
            (None, Some(unit), _) | (None, None, Some(Supervisor::Systemd { unit })) => {
                Some(ServiceManager::systemd(unit))
            }
            (None, None, Some(Supervisor::StaticPod { manifest })) => {
                Some(ServiceManager::StaticPod { manifest: manifest.clone() })
            }
            (None, None, _) => None,
        }
    }

    fn into_member(
        self,
        etcd: Option<LocalEtcd>,
        host: Option<ServiceManager>,
    ) -> Result<LocalMember, Failure> {
        let etcd = etcd.filter(|etcd| !is_external(etcd));
        let discovered = etcd.as_ref().filter(|_| !self.has_identity());
        let record_directory = discovered.and_then(LocalEtcd::needed_record_directory);
        let text = |given: Option<String>, name: &str| match (given, &etcd) {
            (None, Some(etcd)) => Ok(etcd.setting(name)?.map(str::to_owned)),
            (given, _) => Ok::<_, Failure>(given),
        };
        let directory = |given: Option<PathBuf>, name: &str| match (given, &etcd) {
            (None, Some(etcd)) => etcd.directory(name),
            (given, _) => Ok(given),
        };
        let missing = |message: &str, flag: &str| {
            Failure::usage(format!("cannot determine {message} of this host's etcd member")).remedy(
                advice!(
                    advice::alternative(format!("add {flag}, --unit or --from-manifest, or ")),
                    "set `member` in the configuration"
                ),
            )
        };
        let name = text(self.name, "name")?.ok_or_else(|| missing("the name", "--name"))?;
        let urls = text(self.initial_advertise_peer_urls, "initial-advertise-peer-urls")?;
        let urls = urls.ok_or_else(|| missing("the peer URLs", "--initial-advertise-peer-urls"))?;
        let data_dir = directory(self.data_dir, "data-dir")?;
        let data_dir = data_dir.ok_or_else(|| missing("the data directory", "--data-dir"))?;
        let shows_wal_dir = etcd.as_ref().is_some_and(|it| it.flag("wal-dir").is_some());
        let wal_dir =
            if shows_wal_dir { directory(self.wal_dir, "wal-dir")? } else { self.wal_dir };
        let host = host.ok_or_else(|| {
            Failure::usage("cannot determine how to start and stop etcd on this host").remedy(
                advice!(
                    advice::alternative("add --unit, or "),
                    "both --start-command and --stop-command"
                ),
            )
        })?;
        let mut peer_urls: Vec<_> =
            urls.split(',').map(|url| url.trim().trim_end_matches('/').to_owned()).collect();
        // etcd reports a member's URLs in this order.
        peer_urls.sort();
        let paths = resolve_directories(&data_dir, wal_dir.as_deref())?;
        Ok(LocalMember { name, peer_urls, paths, host, etcd, record_directory })
    }
}

impl LocalMember {
    /// A member whose settings the caller has read elsewhere.
    pub(crate) fn described(
        name: &str,
        peer_urls: &[String],
        paths: Place,
        host: ServiceManager,
    ) -> Self {
        let (name, mut peer_urls) = (name.to_owned(), peer_urls.to_vec());
        peer_urls.sort();
        Self { name, peer_urls, paths, host, etcd: None, record_directory: None }
    }

    /// Prints where the member's settings were found.
    pub(crate) fn print_source(&self, context: &Context) {
        if let Some(etcd) = &self.etcd {
            context.info(etcd.summary().trim_end());
        }
    }

    /// `given`, with this member's unit or manifest as the source of the connection settings that are
    /// missing. It takes the place of a process ID too.
    pub(crate) fn connect_options(
        &self,
        context: &Context,
        given: &ConnectOptions,
    ) -> ConnectOptions {
        // A plain endpoint does not show that the other members need no certificates.
        let has_tls = self.etcd.as_ref().is_some_and(|etcd| etcd.client().has_tls_files());
        let is_complete = match (&given.endpoints, context.cluster()) {
            (_, Some(cluster)) => {
                let lacks_tls = has_tls && cluster.has_only_plain_endpoints();
                !cluster.endpoints.is_empty() && !lacks_tls
            }
            (Some(endpoints), None) => {
                given.cacert.is_some() || (endpoints.contains("http://") && !has_tls)
            }
            (None, None) => false,
        };
        let is_kept = match &given.local_etcd {
            Some(which) => which.parse::<u32>().is_err(),
            None => is_complete || given.from_manifest.is_some(),
        };
        let mut options = given.clone();
        match self.etcd.as_ref().map(|etcd| &etcd.supervisor).filter(|_| !is_kept) {
            Some(Supervisor::Systemd { unit }) => options.local_etcd = Some(unit.clone()),
            Some(Supervisor::StaticPod { manifest }) => {
                (options.local_etcd, options.from_manifest) = (None, Some(manifest.clone()));
            }
            _ => {}
        }
        options
    }
}

fn external_etcd_failure(context: &Context) -> Failure {
    let replace = ShellCommand::rekindle("replace").purpose(Action::Replace.purpose());
    let recover = ShellCommand::rekindle("recover").input_flag("--host", input::HOST);
    let recover = context.suggest(recover).purpose(Action::Recover.purpose());
    Failure::refused("etcd does not run on this host: kube-apiserver uses an external etcd").remedy(
        advice!(
            "run ",
            replace.on_host(input::HOST),
            " on a lost member's host. To recover the cluster, run ",
            recover,
            " with one --host for each member"
        ),
    )
}

fn is_external(etcd: &LocalEtcd) -> bool {
    matches!(etcd.supervisor, Supervisor::External)
}
