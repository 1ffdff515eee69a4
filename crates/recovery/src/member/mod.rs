//! This host's etcd member: its data directory, and how to start and stop it.

pub mod data_dir;
mod host_step;
mod process;
mod report;
pub mod restore_source;
mod started;
pub mod steps;
mod voters;
pub mod wal_replay;

pub use data_dir::{MemberDataReport, NewerKeyCounts};
pub use host_step::{HostStep, run_step};
pub(crate) use process::{EtcdProcess, etcd_processes};
pub use report::{Availability, HostReport};
pub use started::MemberIdentity;
pub use steps::{StagedSummary, StateAfterUndo};
pub(crate) use voters::{VoterSets, VotersAt};
pub use wal_replay::ReplayedCopy;

use crate::doctor::{FlagSource, check_flag_sources};
use crate::host::{Flags, HostError, ServiceManager, current_manifest_path};
use rekindle_datadir::{Error, Fence, Place, RealDisk};
use rekindle_ops::access::manifest::{KUBEADM_PATH, Manifest, USE_COMMANDS_REMEDY};
use rekindle_ops::context::Context;
use rekindle_ops::error::Failure;
use rekindle_ops::options::ConnectOptions;
use rekindle_ops::restore::{real_path, resolve_directories};
use rekindle_protocol::exit::Code;
use std::net::{TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Timeout for etcd to exit after a stop request.
const EXIT_TIMEOUT: Duration = Duration::from_secs(90);
/// Timeout for the peer URLs to stop accepting connections after a stop request.
const PEER_CLOSE_TIMEOUT: Duration = Duration::from_secs(15);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Polling interval while waiting for etcd to stop.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Flags that should have the same value on all hosts of a cluster.
const CLUSTER_WIDE_FLAGS: [&str; 3] =
    ["quota-backend-bytes", "auto-compaction-mode", "auto-compaction-retention"];
/// Delay before the stop is repeated. A supervisor may restart etcd between the stop and the fence.
const STOP_RETRY_DELAY: Duration = Duration::from_secs(3);

/// This host's etcd member. The configuration's `member` or a static pod manifest supplies the
/// settings that are not given.
#[derive(Clone, Debug, Default)]
pub struct MemberOptions {
    /// The member's name.
    pub name: Option<String>,
    /// The member's data directory.
    pub data_dir: Option<PathBuf>,
    /// The WAL directory, if it is outside the data directory.
    pub wal_dir: Option<PathBuf>,
    /// The member's comma-separated peer URLs.
    pub initial_advertise_peer_urls: Option<String>,
    /// The systemd unit that runs etcd.
    pub unit: Option<String>,
    /// A shell command that starts etcd. Used only together with `stop_command`.
    pub start_command: Option<String>,
    /// A shell command that stops etcd and prevents automatic restarts.
    pub stop_command: Option<String>,
}

/// This host's member, with all settings resolved.
#[derive(Clone, Debug)]
pub struct LocalMember {
    /// The member's name.
    pub name: String,
    /// The member's peer URLs.
    pub peer_urls: Vec<String>,
    /// The data and WAL directories, with symbolic links resolved.
    pub paths: Place,
    /// Starts and stops etcd.
    pub host: ServiceManager,
    manifest: Option<Manifest>,
}

impl MemberOptions {
    /// Like [`Self::resolve`], for callers that never start or stop etcd and so need no unit or
    /// commands.
    ///
    /// # Errors
    /// The name, peer URLs or data directory are unknown, or the manifest is unreadable.
    pub(crate) fn resolve_paths(
        &self,
        context: &Context,
        connect: &ConnectOptions,
    ) -> Result<LocalMember, Failure> {
        self.resolve(context, connect).or_else(|_| {
            let unit = self.unit.clone().or_else(|| Some("etcd.service".to_owned()));
            let unit = unit.filter(|_| self.start_command.is_none());
            Self { unit, ..self.clone() }.resolve(context, connect)
        })
    }

    /// Resolves the member's settings. Flags take precedence over the configuration, and the
    /// configuration over the manifest.
    ///
    /// # Errors
    /// A required setting is unknown, or the manifest is unreadable.
    pub fn resolve(
        &self,
        context: &Context,
        connect: &ConnectOptions,
    ) -> Result<LocalMember, Failure> {
        let configured = context.cluster();
        let member = configured.and_then(|cluster| cluster.member.as_ref());
        let is_described = self.unit.is_some() || self.start_command.is_some() || member.is_some();
        let implied = || {
            (!is_described && current_manifest_path(Path::new(KUBEADM_PATH)).exists())
                .then(|| KUBEADM_PATH.into())
        };
        let path = connect.from_manifest.clone();
        let path = path.or_else(|| configured?.manifest.clone()).or_else(implied);
        let manifest = path.as_deref().map(Manifest::read).transpose()?;
        let text = |given: Option<String>, name: &str| match (given, &manifest) {
            (None, Some(manifest)) => Ok(manifest.setting(name)?.map(str::to_owned)),
            (given, _) => Ok::<_, Failure>(given),
        };
        let directory = |given: Option<PathBuf>, name: &str| match (given, &manifest) {
            (None, Some(manifest)) => manifest.directory(name),
            (given, _) => Ok(given),
        };
        let missing = |message: &str, flag: &str| {
            Failure::usage(format!("cannot determine {message} of this host's etcd member")).remedy(
                format!("add {flag} or --from-manifest, or set `member` in the configuration"),
            )
        };
        let name = self.name.clone().or_else(|| Some(member?.name.clone()));
        let name = text(name, "name")?.ok_or_else(|| missing("the name", "--name"))?;
        let given = self.initial_advertise_peer_urls.clone();
        let given = given.or_else(|| Some(member?.peer_urls.join(",")));
        let urls = text(given, "initial-advertise-peer-urls")?;
        let urls = urls.ok_or_else(|| missing("the peer URLs", "--initial-advertise-peer-urls"))?;
        let data_dir = self.data_dir.clone().or_else(|| Some(member?.data_dir.clone()));
        let data_dir = directory(data_dir, "data-dir")?;
        let data_dir = data_dir.ok_or_else(|| missing("the data directory", "--data-dir"))?;
        let wal_dir = self.wal_dir.clone().or_else(|| member?.wal_dir.clone());
        let shows_wal_dir = manifest.as_ref().is_some_and(|it| it.flag("wal-dir").is_some());
        let wal_dir = if shows_wal_dir { directory(wal_dir, "wal-dir")? } else { wal_dir };
        let unit = self.unit.clone().or_else(|| member?.unit.clone());
        let commands = self.start_command.clone().zip(self.stop_command.clone());
        let commands = commands.or_else(|| {
            let member = member?;
            member.start.clone().zip(member.stop.clone())
        });
        let host = match (commands, unit, path) {
            (Some((start, stop)), ..) => ServiceManager::Command { start, stop },
            (None, Some(unit), _) => ServiceManager::systemd(&unit),
            (None, None, Some(manifest)) => ServiceManager::StaticPod { manifest },
            (None, None, None) => {
                return Err(Failure::usage(
                    "cannot determine how to start and stop etcd on this host",
                )
                .remedy("add --unit, or both --start-command and --stop-command"));
            }
        };
        let peer_urls = urls.split(',').map(|url| url.trim().to_owned()).collect();
        let paths = resolve_directories(&data_dir, wal_dir.as_deref())?;
        Ok(LocalMember { name, peer_urls, paths, host, manifest })
    }
}

impl LocalMember {
    /// The flags of [`CLUSTER_WIDE_FLAGS`] that the manifest or unit sets. `None` if etcd's flags are
    /// unknown, as with a start command.
    pub(crate) fn cluster_wide_flags(&self) -> Option<Flags> {
        let mut flags = self.configured_flags()?.flags;
        flags.retain(|name, _| CLUSTER_WIDE_FLAGS.contains(&&**name));
        Some(flags)
    }

    /// The member's quota in bytes, if its manifest or unit sets one.
    pub fn quota(&self) -> Option<u64> {
        rekindle_ops::restore::quota::parse_setting(
            self.cluster_wide_flags()?.get("quota-backend-bytes")?,
        )
    }

    /// etcd's flags according to its manifest or unit. `None` if a custom command starts etcd.
    pub(crate) fn configured_flags(&self) -> Option<FlagSource> {
        let description = match &self.host {
            ServiceManager::Systemd { unit } => unit.clone(),
            ServiceManager::Command { .. } | ServiceManager::StaticPod { .. } => {
                "the static pod manifest".to_owned()
            }
        };
        let mut flags = match (&self.host, &self.manifest) {
            (ServiceManager::Systemd { .. }, _) => self.host.flags()?,
            (_, manifest) => manifest.as_ref()?.flags_on_host(),
        };
        for name in ["data-dir", "wal-dir"] {
            // Resolve symbolic links, as for the paths in `self.paths`.
            let real = flags.get(name).and_then(|path| real_path(Path::new(path)).ok());
            flags.extend(real.map(|path| (name.to_owned(), path.display().to_string())));
        }
        Some(FlagSource { description, flags })
    }

    /// Refuses if etcd's own settings differ from the member that Rekindle was given. etcd would
    /// then start on other data than the restored data, or with an identity that its peers do not
    /// know.
    pub(crate) fn ensure_settings_match(&self) -> Result<(), Failure> {
        const REMEDY: &str = "change `member` in the configuration, or this command's flags, to match etcd's own \
             settings";
        let own =
            etcd_processes().into_iter().find(|process| process.advertises_any(&self.peer_urls));
        if let Some(process) = own.filter(|it| it.has_other_data_than(&self.paths.data_dir)) {
            let theirs = process.flags.get("data-dir").map_or("", String::as_str);
            let (name, own) = (&self.name, self.paths.data_dir.display());
            let message = format!(
                "{name}: data directory mismatch: etcd (process {}) uses {theirs}, but Rekindle \
                 was given {own}",
                process.pid
            );
            return Err(Failure::refused(message).remedy(REMEDY));
        }
        let Some(mut configured) = self.configured_flags() else { return Ok(()) };
        if let Some(data_dir) = configured.flags.get("data-dir").cloned() {
            let log = configured.flags.entry("wal-dir".to_owned());
            log.or_insert_with(|| format!("{data_dir}/member/wal"));
        }
        let own = [
            ("name", self.name.clone()),
            ("data-dir", self.paths.data_dir.display().to_string()),
            ("wal-dir", data_dir::wal_directory(&self.paths).display().to_string()),
            ("initial-advertise-peer-urls", self.peer_urls.join(",")),
        ];
        let flags = own.map(|(name, value)| (name.to_owned(), value)).into();
        let own = FlagSource { description: "Rekindle's flags or configuration".to_owned(), flags };
        check_flag_sources(&[configured, own]).into_iter().next().map_or(Ok(()), |finding| {
            Err(Failure::refused(format!("{}: {}", self.name, finding.what)).remedy(REMEDY))
        })
    }

    /// Stops etcd, waits for it to exit, and fences its data directory.
    pub fn fence(&self, id: &str, why: &str) -> Result<(), Failure> {
        self.ensure_settings_match()?;
        let fence = Fence::new(&self.paths, id)?;
        self.stop_then(|| fence.put(&RealDisk, why))?;
        self.wait_for_peer_urls_closed();
        Ok(())
    }

    /// Stops etcd, waits for it to exit, and runs `act` on the data directory. Retries if a
    /// supervisor restarts etcd first.
    fn stop_then(&self, act: impl Fn() -> Result<(), Error>) -> Result<(), Failure> {
        let deadline = Instant::now() + EXIT_TIMEOUT;
        loop {
            self.host.stop()?;
            let stopped = Instant::now();
            while data_dir::is_running(&self.paths)? && stopped.elapsed() < STOP_RETRY_DELAY {
                std::thread::sleep(POLL_INTERVAL);
            }
            match act() {
                Err(Error::InUse { .. }) if Instant::now() < deadline => {}
                acted => return Ok(acted?),
            }
        }
    }

    /// Waits for the peer URLs to close. An etcd whose files were deleted holds no lock, but serves
    /// until it exits. A listener that remains after the timeout is another process.
    fn wait_for_peer_urls_closed(&self) {
        let deadline = Instant::now() + PEER_CLOSE_TIMEOUT;
        while self.is_listening() && Instant::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Whether anything accepts connections at a peer URL.
    fn is_listening(&self) -> bool {
        let accepts = |url: &String| {
            let address = url.split_once("://").map_or(&**url, |(_, rest)| rest);
            let found = address.trim_end_matches('/').to_socket_addrs();
            found.is_ok_and(|mut found| {
                found.any(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok())
            })
        };
        self.peer_urls.iter().any(accepts)
    }
}

impl From<HostError> for Failure {
    fn from(error: HostError) -> Self {
        let failure = Self::new(Code::Failed, error.to_string());
        match error {
            HostError::Io { path, doing, cause } => Self::io(doing, &path, &cause),
            HostError::Command { .. } => failure
                .remedy("fix the reported problem, then run the same command again to resume"),
            HostError::Unsupported(message) => Self::refused(message).remedy(USE_COMMANDS_REMEDY),
            _ => failure,
        }
    }
}
