//! The resources that the threads of one cluster share.

use crate::jobs::{Job, records};
use crate::log::{Level, Log, LogLine};
use crate::state::{ClusterState, SharedState};
use crate::supervisor::capture::CaptureControl;
use crate::supervisor::opener::ArchiveOpener;
use crate::supervisor::record_sync::RecordStore;
use crate::supervisor::requests;
use rekindle_config::Cluster;
use rekindle_os::child::{Program, StopSignal};
use rekindle_protocol::diagnostics::{LogLevel, LogMessage};
use std::path::PathBuf;
use std::sync::Arc;

/// The context that the threads of one cluster share.
pub(super) struct ClusterContext {
    pub cluster: Cluster,
    pub jobs: Vec<Job>,
    pub program: Program,
    pub agent: records::AgentIdentity,
    pub records: RecordStore,
    pub archives: ArchiveOpener,
    /// The cluster's state directory on this host.
    pub directory: PathBuf,
    pub shared: SharedState,
    pub stop: StopSignal,
    pub log: Log,
    pub capture: Arc<CaptureControl>,
    pub requests: requests::RequestQueue,
    /// Held while the risks of the setup are assessed.
    pub risk_assessment: parking_lot::Mutex<()>,
}

impl ClusterContext {
    pub(super) fn log(&self, level: Level, job: Option<&str>, text: impl Into<String>) {
        let (cluster, job) = (Some(self.cluster.name.clone()), job.map(str::to_owned));
        (self.log)(LogLine { level, cluster, job, text: text.into() });
    }

    /// Logs a message of a child process. Errors become warnings, because only the agent raises
    /// alerts.
    pub(super) fn relay(&self, job: Option<&str>, LogMessage { level, message }: LogMessage) {
        let cluster = self.cluster.name.as_str();
        let message = rekindle_os::text::escape_controls_in_lines(&message);
        match level {
            LogLevel::Error | LogLevel::Warn => self.log(Level::Warning, job, message),
            LogLevel::Info => self.log(Level::Info, job, message),
            LogLevel::Debug => tracing::debug!(cluster, job, "{message}"),
            LogLevel::Trace => tracing::trace!(cluster, job, "{message}"),
        }
    }

    pub(super) fn with_state<T>(&self, access: impl FnOnce(&mut ClusterState) -> T) -> T {
        self.shared.with_cluster(&self.cluster.name, access)
    }
}
