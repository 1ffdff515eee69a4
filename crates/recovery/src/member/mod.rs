//! This host's etcd member: its data directory, and how to start and stop it.

pub(crate) mod addresses;
mod availability;
mod backup_label;
pub(crate) mod built;
pub(crate) mod copies;
mod corruption;
pub mod data_dir;
mod drain;
pub(crate) mod empty_start;
pub(crate) mod evidence;
mod exits;
mod failed_join;
pub(crate) mod fault;
mod fixed_settings;
mod flag_sources;
pub mod framing;
pub(crate) mod history;
mod host_step;
pub(crate) mod join;
pub(crate) mod known_peers;
mod obstacles;
pub(crate) mod other_members;
pub mod protocol;
pub(crate) mod raft_log;
pub(crate) mod rebuild;
mod record;
pub(crate) mod recorded_peers;
mod report;
mod resolve;
pub mod restore_source;
mod restored;
mod salvage;
mod started;
mod step_lock;
pub mod steps;
pub(crate) mod v2_store;
mod voters;
pub mod wal_replay;

pub use availability::{Availability, Rejection};
pub use backup_label::BackupLabel;
pub(crate) use corruption::Corruption;
pub use data_dir::{MemberDataReport, NewerKeyCounts, ReplayReport};
pub(crate) use exits::InstalledEtcd;
pub(crate) use flag_sources::{
    FlagSource, MUST_MATCH_FLAGS, check_flag_sources, check_given_flags,
};
pub use host_step::{HostStep, run_step};
pub use obstacles::Obstacle;
pub use report::HostReport;
pub(crate) use report::{Depth, InspectOptions, inspect_host};
pub(crate) use restored::RestoredData;
pub use started::MemberIdentity;
pub use steps::{StagedSummary, StateAfterUndo};
pub(crate) use voters::{VoterSets, VotersAt};
pub use wal_replay::ReplayedDatabase;

use crate::host::{Flags, HostError, ServiceManager};
use clap::Args;
use rekindle_datadir::{Error, Fence, Place, RealDisk};
use rekindle_ops::access::arguments::{Arguments, ToArgs};
use rekindle_ops::local_etcd::hold::release_units;
use rekindle_ops::local_etcd::manifest::USE_COMMANDS_REMEDY;
use rekindle_ops::local_etcd::process::etcd_processes;
use rekindle_ops::local_etcd::{LocalEtcd, read_unit};
use rekindle_ops::restore::data_dir::peer_urls::are_same_peers;
use rekindle_ops::restore::data_dir::{is_same_path, real_path};
use rekindle_ops::runtime::error::Failure;
use rekindle_os::advice;
use rekindle_os::command::ShellCommand;
use rekindle_protocol::exit::Code;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Prefix of the fence IDs that `rekindle replace` creates.
pub(crate) const REPLACE_FENCE_PREFIX: &str = "replace-";
/// Timeout for etcd to exit after a stop request.
const EXIT_TIMEOUT: Duration = Duration::from_secs(90);
/// Timeout for the peer URLs to stop accepting connections after a stop request.
const PEER_CLOSE_TIMEOUT: Duration = Duration::from_secs(15);
/// Polling interval while waiting for etcd to stop.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Flags that should have the same value on all hosts of a cluster.
const CLUSTER_WIDE_FLAGS: [&str; 4] =
    ["quota-backend-bytes", "auto-compaction-mode", "auto-compaction-retention", "max-learners"];
/// Delay before the stop is repeated. A supervisor may restart etcd between the stop and the fence.
const STOP_RETRY_DELAY: Duration = Duration::from_secs(3);
/// The same delay while the process that was told to stop is still exiting. A leader takes 7 s.
const SLOW_EXIT_RETRY_DELAY: Duration = Duration::from_secs(30);

const HEADING: &str = "Local etcd member";

/// This host's etcd member. The configuration's `member` or the local etcd supplies the
/// settings that are not given.
#[derive(Clone, Debug, Default, Args)]
pub struct MemberOptions {
    /// Name of the etcd member on this host
    #[arg(long, help_heading = HEADING)]
    pub name: Option<String>,
    /// Data directory of the member
    #[arg(long, value_name = "DIR", help_heading = HEADING)]
    pub data_dir: Option<PathBuf>,
    /// WAL directory of the member, if it is outside the data directory
    #[arg(long, value_name = "DIR", help_heading = HEADING)]
    pub wal_dir: Option<PathBuf>,
    /// Peer URLs of the member, separated by commas
    #[arg(long, value_name = "URLS", help_heading = HEADING)]
    pub initial_advertise_peer_urls: Option<String>,
    /// systemd unit that runs etcd
    #[arg(long, value_name = "UNIT", conflicts_with_all = ["start_command", "stop_command"], help_heading = HEADING)]
    pub unit: Option<String>,
    /// Shell command that starts etcd. It receives etcd's settings in ETCD_INITIAL_CLUSTER and
    /// similar variables
    #[arg(long, value_name = "COMMAND", requires = "stop_command", help_heading = HEADING)]
    pub start_command: Option<String>,
    /// Shell command that stops etcd and prevents automatic restarts
    #[arg(long, value_name = "COMMAND", requires = "start_command", help_heading = HEADING)]
    pub stop_command: Option<String>,
}

impl ToArgs for MemberOptions {
    fn write_args(&self, args: &mut Arguments) {
        let Self {
            name,
            data_dir,
            wal_dir,
            initial_advertise_peer_urls,
            unit,
            start_command,
            stop_command,
        } = self;
        args.optional("--name", name.as_ref())
            .path("--data-dir", data_dir.as_ref())
            .path("--wal-dir", wal_dir.as_ref())
            .optional("--initial-advertise-peer-urls", initial_advertise_peer_urls.as_ref())
            .optional("--unit", unit.as_ref())
            .optional("--start-command", start_command.as_ref())
            .optional("--stop-command", stop_command.as_ref());
    }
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
    /// etcd's own settings, if they were found.
    pub(crate) etcd: Option<LocalEtcd>,
    /// Where the settings of etcd's process are stored, if the member is unknown without them.
    record_directory: Option<PathBuf>,
}

impl LocalMember {
    /// The flags of [`CLUSTER_WIDE_FLAGS`] that the manifest or unit sets. `None` if etcd's flags are
    /// unknown, as with a start command.
    pub(crate) fn cluster_wide_flags(&self) -> Option<Flags> {
        let mut flags = self.configured_flags()?.flags;
        flags.retain(|name, _| CLUSTER_WIDE_FLAGS.contains(&&**name));
        Some(flags)
    }

    /// The peer URLs of the other members in etcd's `--initial-cluster`.
    pub(crate) fn initial_peers(&self) -> Vec<String> {
        let members = self.etcd.as_ref().and_then(|etcd| etcd.flag("initial-cluster"));
        let pairs = members.unwrap_or_default().split(',').filter_map(|pair| pair.split_once('='));
        let others = pairs.filter(|(name, _)| name.trim() != self.name);
        let urls = others.map(|(_, url)| url.trim().trim_end_matches('/').to_owned());
        urls.filter(|url| !self.peer_urls.contains(url)).collect()
    }

    /// The member's quota in bytes, if its manifest or unit sets one.
    pub fn quota(&self) -> Option<u64> {
        rekindle_ops::restore::data_dir::quota::parse_setting(
            self.cluster_wide_flags()?.get("quota-backend-bytes")?,
        )
    }

    /// etcd's flags according to its manifest or unit. `None` if they were not found.
    pub(crate) fn configured_flags(&self) -> Option<FlagSource> {
        let of_unit;
        let etcd = match (&self.host, self.etcd.as_ref()?) {
            // The unit decides how etcd starts, even if a manifest was named too.
            (ServiceManager::Systemd { unit }, etcd) if etcd.manifest().is_some() => {
                of_unit = read_unit(unit).ok()?;
                &of_unit
            }
            (_, etcd) => etcd,
        };
        let description = match etcd.manifest() {
            Some(_) => "the static pod manifest".to_owned(),
            None => etcd.description(),
        };
        let mut flags = etcd.flags_on_host();
        // A wrapper that cannot be read may override etcd's defaults.
        flags.retain(|name, _| etcd.mentions_flag(name));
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
        // One side may name the host, and the other give its address.
        let is_own = |urls: &str| {
            are_same_peers(&Vec::from_iter(urls.split(',').map(str::to_owned)), &self.peer_urls)
        };
        configured
            .flags
            .retain(|flag, urls| flag != "initial-advertise-peer-urls" || !is_own(urls));
        let given = FlagSource::given([
            ("name", self.name.clone()),
            ("data-dir", self.paths.data_dir.display().to_string()),
            ("wal-dir", data_dir::wal_directory(&self.paths).display().to_string()),
            ("initial-advertise-peer-urls", self.peer_urls.join(",")),
        ]);
        check_given_flags(&given, &[configured]).into_iter().next().map_or(Ok(()), |finding| {
            Err(Failure::refused(format!("{}: {}", self.name, finding.what)).remedy(REMEDY))
        })
    }

    /// Stops etcd, waits for it to exit, and fences its data directory.
    pub fn fence(&self, id: &str, why: &str) -> Result<(), Failure> {
        self.ensure_settings_match()?;
        Fence::check_possible(&RealDisk, &self.paths)?;
        let fence = Fence::locate(&RealDisk, &self.paths, id)?;
        self.stop_then(id, || fence.put(&RealDisk, why))?;
        self.wait_for_peer_urls_closed();
        if let ServiceManager::Command { .. } = self.host {
            // The start command may start a unit that `restore-files` has held. The fence holds it now.
            let is_own = |path: PathBuf| is_same_path(&path, &self.paths.data_dir);
            release_units(|etcd| etcd.path_flag("data-dir").is_some_and(is_own))?;
        }
        Ok(())
    }

    /// Gives the staged data to the unit's user, if there is no old data whose owner it could get.
    fn chown_staged(&self, fence: &Fence<'_>) -> Result<(), Failure> {
        if !fence.set_aside().exists() {
            self.host.chown_to_etcd(&fence.staged_data_dir())?;
            fence.staged_wal_dir().map(|wal| self.host.chown_to_etcd(&wal)).transpose()?;
        }
        Ok(())
    }

    /// Stores what is known only from etcd's process, before the operation `id` stops it.
    fn remember(&self, id: &str) -> Result<(), Failure> {
        match self.etcd.as_ref().map(|etcd| etcd.remember(id)) {
            Some(Err(failure)) if self.record_directory.is_some() => Err(failure),
            _ => Ok(()),
        }
    }

    /// Ends the use of what [`Self::remember`] has stored, except for a resume or a rollback.
    fn release_record(&self) -> Result<(), Failure> {
        self.etcd.as_ref().map_or(Ok(()), LocalEtcd::release_record)
    }

    /// Cleans up after the cluster is available. A member that has exited may still be replaced.
    pub(crate) fn finish(&self) -> Result<(), Failure> {
        self.host.finish()?;
        if data_dir::is_running(&self.paths) == Ok(true) { self.release_record() } else { Ok(()) }
    }

    /// Stops etcd, waits for it to exit, and runs `act` on the data directory. Retries if a
    /// supervisor restarts etcd first.
    fn stop_then(&self, id: &str, act: impl Fn() -> Result<(), Error>) -> Result<(), Failure> {
        self.remember(id)?;
        let deadline = Instant::now() + EXIT_TIMEOUT;
        loop {
            let target = self.etcd_pid();
            self.host.stop()?;
            let stopped = Instant::now();
            loop {
                let is_due = is_stop_due(stopped.elapsed(), target, || self.etcd_pid());
                // An exiting etcd releases the locks of its database and its WAL one after the other.
                if is_due || !data_dir::is_running(&self.paths)? {
                    match act() {
                        Err(Error::InUse { .. }) if Instant::now() < deadline => {}
                        acted => return Ok(acted?),
                    }
                }
                if is_due {
                    break;
                }
                std::thread::sleep(POLL_INTERVAL);
            }
        }
    }

    /// The ID of the process that uses the data directory, if it is visible.
    fn etcd_pid(&self) -> Option<u32> {
        etcd_processes().iter().find(|it| it.has_data_dir(&self.paths.data_dir)).map(|it| it.pid)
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
        addresses::accepts_connections(&self.peer_urls)
    }
}

/// Whether to repeat a stop that was meant for the process `target`. A stop command may act after it
/// has returned, so a needless one can end the next etcd. An exiting process loses its command line
/// before its locks, so only another visible process shows that etcd was restarted.
fn is_stop_due(waited: Duration, target: Option<u32>, current: impl Fn() -> Option<u32>) -> bool {
    let is_restarted = |target| current().is_some_and(|pid| pid != target);
    waited >= SLOW_EXIT_RETRY_DELAY
        || (waited >= STOP_RETRY_DELAY && target.is_none_or(is_restarted))
}

impl From<HostError> for Failure {
    fn from(error: HostError) -> Self {
        let failure = Self::new(Code::Failed, error.to_string());
        match error {
            HostError::Io { path, doing, cause } => Self::io(doing, &path, &cause),
            HostError::Command { .. } => failure
                .remedy("fix the reported problem, then run the same command again to resume"),
            HostError::Unsupported(message) => Self::refused(message).remedy(USE_COMMANDS_REMEDY),
            HostError::CannotStart { ref unit, .. } => {
                let show =
                    ShellCommand::new("systemctl").arg("cat").arg(unit).purpose("show the unit");
                Self::refused(error.to_string()).remedy(advice!(
                    "fix the unit (see ",
                    show,
                    "), or give --start-command and --stop-command"
                ))
            }
            _ => failure,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_is_repeated_early_only_for_another_process() {
        for (seconds, target, current, expected) in [
            (4, Some(7), Some(7), false),
            (4, Some(7), None, false),
            (4, Some(7), Some(8), true),
            (1, Some(7), Some(8), false),
            (4, None, None, true),
            (30, Some(7), Some(7), true),
        ] {
            let is_due = is_stop_due(Duration::from_secs(seconds), target, || current);
            assert_eq!(is_due, expected, "{seconds} s, {target:?}, {current:?}");
        }
    }
}
