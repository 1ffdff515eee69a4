//! The parts of the agents' API responses that the operator reports.

use k8s_openapi::jiff::Timestamp;
use rekindle_agent::jobs::records::JobFailure;
use rekindle_agent::monitor::overview::ClusterView;
use rekindle_agent::state::cause::Cause;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;

/// Each agent's status as of its last poll, keyed by node or pod name.
pub type AgentStatuses = BTreeMap<String, AgentStatus>;

/// Last known status of one agent.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AgentStatus {
    /// Name of the workload that the agent belongs to.
    pub workload: String,
    /// The last error, if the agent is unreachable.
    pub poll_error: Option<String>,
    /// The agent's clusters, by name.
    pub clusters: BTreeMap<String, ClusterReport>,
}

/// One agent's report on one cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterReport {
    /// Summary of the cluster's backups.
    pub view: ClusterView,
    /// Recent job runs, newest first.
    pub records: Vec<JobRecord>,
    /// Time of the oldest restore point in any archive.
    pub oldest_point: Option<Timestamp>,
}

/// One job run, as returned by `GET /api/v1/clusters/{cluster}/records`.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct JobRecord {
    /// Name of the job.
    pub job: String,
    /// Start time of the run.
    pub began: Timestamp,
    /// End time of the run.
    pub ended: Timestamp,
    /// Outcome of the run, such as `done` or `failed`.
    pub outcome: String,
    /// Error message, if the run did not succeed.
    pub reason: Option<String>,
    /// The kind and the subject of the failure, if the agent knows them.
    pub failure: Option<JobFailure>,
    /// JSON output of the job's command.
    pub output: Option<Value>,
}

impl JobRecord {
    /// The cause that the kind of the run's failure proves.
    pub fn cause(&self) -> Option<Cause> {
        self.failure.as_ref().and_then(|failure| Cause::of_kind(failure.kind, &failure.subject))
    }

    /// Whether the run succeeded.
    pub fn is_done(&self) -> bool {
        self.outcome == "done"
    }

    /// Whether the job creates a backup, as opposed to maintenance such as pruning.
    pub(crate) fn is_backup(&self) -> bool {
        self.job == "base" || self.job.starts_with("base-") || self.job.starts_with("snapshot-")
    }
}
