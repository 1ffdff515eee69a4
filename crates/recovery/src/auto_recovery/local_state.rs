//! This host's settings, locks and durable state for automatic recovery.

use crate::remedy::Action;
use rekindle_config::{AutoRecovery, Cluster};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::advice;
use rekindle_os::command::ShellCommand;
use rekindle_os::directory::Directory;
use rekindle_os::fs::{Durability, write_atomic};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};

const STATE_FILE: &str = "unattended.json";
const SUPERSEDED_FILE: &str = "unattended.superseded";
const PROCESS_LOCK_FILE: &str = "unattended.lock";
const ACTION_LOCK_FILE: &str = "unattended.hand";
const BOOT_ID_PATH: &str = "/proc/sys/kernel/random/boot_id";

/// This host's automatic recovery state that survives crashes and restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct DurableState {
    /// ID of the shared recovery ledger that this state refers to.
    pub ledger: Option<String>,
    pub fenced: Option<FencePromise>,
    /// The last recovery attempt (epoch) during which the cluster had a leader.
    pub served: Option<u16>,
    /// The recovery attempt (epoch) that was current when the cluster last passed the acceptance.
    pub accepted: Option<u16>,
    /// The recovery attempt (epoch) that was current when etcd was last restarted on its existing
    /// data. This limits such restarts to one per attempt.
    pub resumed: Option<u16>,
    /// ID of a lifted fence. The components stopped with etcd must be restarted once the cluster
    /// has a leader.
    pub unfinished: Option<String>,
    /// When the data directory's identifying marker file was last seen, in milliseconds since the
    /// Unix epoch. If the file is missing later, the data was replaced.
    pub marked_at: Option<i64>,
    /// When etcd was started on an emptied directory, in milliseconds since the Unix epoch.
    pub emptied: Option<i64>,
    /// Describes a membership change or upgrade that was in progress when the cluster last had a
    /// leader.
    #[serde(rename = "unrest")]
    pub maintenance: Option<String>,
}

/// This host's promise to keep etcd stopped until the recovery attempt (epoch) is decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FencePromise {
    pub epoch: u16,
    /// Whether etcd may start again, because the hosts have decided the recovery attempt for which
    /// it was stopped.
    pub is_kept: bool,
}

pub(super) fn not_configured() -> Failure {
    Failure::usage("automatic recovery is not configured")
        .remedy("add --config FILE with a configuration that has `autoRecovery`")
}

/// The selected cluster and its automatic recovery settings, if it has any.
pub(super) fn auto_recovery(context: &Context) -> Option<(&Cluster, &AutoRecovery)> {
    let cluster = context.cluster()?;
    Some((cluster, cluster.auto_recovery.as_ref()?))
}

pub(super) fn state_dir(context: &Context) -> Result<PathBuf, Failure> {
    context.state_dir().ok_or_else(not_configured)
}

impl DurableState {
    pub(super) fn load(context: &Context) -> Result<Self, Failure> {
        let path = state_dir(context)?.join(STATE_FILE);
        match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| {
                let doctor = context.suggest(ShellCommand::rekindle("doctor"));
                Failure::refused(format!("cannot parse {}: {error}", path.display())).remedy(
                    advice!(
                        "restore this file from a backup of the host, or run ",
                        doctor.purpose(Action::Doctor.purpose()),
                        ". The file records whether etcd may start on this host"
                    ),
                )
            }),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(Failure::io("reading", &path, &error)),
        }
    }

    /// Writes the state durably. Call this before any action that depends on the state.
    pub(super) fn save(&self, context: &Context) -> Result<(), Failure> {
        let bytes = serde_json::to_vec(self).unwrap_or_default();
        write_state(context, STATE_FILE, &bytes)
    }
}

/// The clusters that had a successor when this host last read the ledger.
pub(super) fn superseded_clusters(context: &Context) -> BTreeSet<u64> {
    let bytes =
        context.state_dir().and_then(|state| std::fs::read(state.join(SUPERSEDED_FILE)).ok());
    bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

/// Records [`superseded_clusters`]. A failure is ignored, because the record is needed only while
/// the ledger is unreachable.
pub(super) fn remember_superseded(context: &Context, clusters: &BTreeSet<u64>) {
    if superseded_clusters(context) != *clusters {
        let bytes = serde_json::to_vec(clusters).unwrap_or_default();
        let _ = write_state(context, SUPERSEDED_FILE, &bytes);
    }
}

/// Replaces a file in the state directory. Creates that directory, because a command may run before
/// the agent has.
pub(super) fn write_state(context: &Context, name: &str, bytes: &[u8]) -> Result<(), Failure> {
    let state = state_dir(context)?;
    Directory::create(&state).map_err(|error| Failure::io("creating", &state, &error))?;
    write_durably(&state.join(name), bytes)
}

/// Replaces a file atomically and durably.
pub(super) fn write_durably(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    write_atomic(path, bytes, 0o666, Durability::Synced)
        .map_err(|error| Failure::io("writing", path, &error))
}

/// Takes the lock that allows one automatic recovery process per host.
pub(super) fn lock_process(context: &Context) -> Result<File, Failure> {
    let file = open_lock_file(context, PROCESS_LOCK_FILE)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(_) => Err(Failure::refused(
            "another `rekindle unattended` process is already running on this host",
        )
        .remedy(
            "do not run this command manually while the agent is running, because the agent \
                 starts it",
        )),
    }
}

/// Whether this host's automatic recovery process runs.
pub(super) fn is_process_running(context: &Context) -> bool {
    let file = state_dir(context).ok().and_then(|it| File::open(it.join(PROCESS_LOCK_FILE)).ok());
    file.is_some_and(|file| file.try_lock_shared().is_err())
}

/// Opens the lock file that guards lifting fences and starting etcd on this host. Automatic
/// recovery holds it for one step, and a manual command for its whole run.
pub(super) fn open_action_lock(context: &Context) -> Result<File, Failure> {
    open_lock_file(context, ACTION_LOCK_FILE)
}

fn open_lock_file(context: &Context, name: &str) -> Result<File, Failure> {
    let path = state_dir(context)?.join(name);
    rekindle_os::directory::open_lock_file(&path)
        .map_err(|error| Failure::io("opening", &path, &error))
}

/// The kernel's ID of the current boot. Empty if it cannot be read.
pub(super) fn boot_id() -> String {
    std::fs::read_to_string(BOOT_ID_PATH).unwrap_or_default().trim().to_owned()
}
