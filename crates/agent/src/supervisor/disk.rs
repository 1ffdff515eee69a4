//! Reads a cluster's pause files and tests its state directory. This has its own thread, so that a
//! disk that hangs does not block the evaluation of alerts.

use super::context::ClusterContext;
use super::state_dir::make_cluster_directory;
use crate::jobs::records::now;
use crate::state::disk::PauseFiles;
use rekindle_os::fs::{Durability, write_atomic};
use rekindle_protocol::pause::Pause;
use std::path::Path;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between test writes to a working disk. A failing one is tested at every poll.
const PROBE_INTERVAL: Duration = Duration::from_secs(15);
/// Number of consecutive successful test writes after which a disk works again.
const RECOVERY_PROBES: u32 = 3;
/// Size of a test write. File systems store small files without allocating a block.
const PROBE_BYTES: usize = 16 << 10;

/// Runs until the agent stops. `state_dir` is the agent's state directory.
pub(super) fn run(context: &ClusterContext, state_dir: &Path) {
    let (mut probed_at, mut successes) = (None::<Instant>, 0);
    loop {
        let is_failing = context.with_state(|state| state.disk.failure.is_some());
        context.with_state(|state| state.disk.busy_since = Some(now()));
        refresh_pause(context, state_dir);
        if is_failing || probed_at.is_none_or(|at| at.elapsed() >= PROBE_INTERVAL) {
            probed_at = Some(Instant::now());
            let result = probe(&context.directory);
            successes = if result.is_ok() && is_failing { successes + 1 } else { 0 };
            context.with_state(|state| match result {
                Ok(()) => _ = state.disk.failure.take_if(|_| successes >= RECOVERY_PROBES),
                Err(cause) => state.disk.record_failure(cause, now()),
            });
        }
        context.with_state(|state| state.disk.busy_since = None);
        if context.stop.wait(POLL_INTERVAL) {
            return;
        }
    }
}

/// Updates the reason for which the cluster is paused.
pub(super) fn refresh_pause(context: &ClusterContext, state_dir: &Path) {
    let now = now();
    let (cluster, agent) = (Pause::read(&context.directory, now), Pause::read(state_dir, now));
    let files = PauseFiles { cluster: cluster.is_some(), agent: agent.is_some() };
    let from_file = cluster.or(agent).map(|pause| pause.to_string());
    let paused = context.cluster.paused.clone().or(from_file);
    context.with_state(|state| {
        if state.paused.is_some() && paused.is_none() {
            state.resumed_at = Some(now);
        }
        (state.paused, state.pause_files) = (paused, files);
    });
}

fn probe(directory: &Path) -> Result<(), String> {
    make_cluster_directory(directory).map_err(|error| error.to_string())?;
    let path = directory.join(".write-test");
    write_atomic(&path, vec![0; PROBE_BYTES], 0o600, Durability::Synced)
        .and_then(|()| std::fs::remove_file(&path))
        .map_err(|error| format!("writing to {}: {error}", directory.display()))
}
