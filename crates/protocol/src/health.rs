//! Output of `rekindle check`.

mod finding;

pub use finding::{FindingKind, Severity};

use crate::assessment::Assessment;
use crate::auto_recovery::Standing;
use crate::suggestion::Suggestion;
use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The `--state` file of `rekindle check` in a cluster's state directory. Also holds the last
/// member list.
pub const STATE_FILE: &str = "health.json";

/// The end of every remedy that renews a certificate. etcd reads its certificate for each connection,
/// but its CA only at the start.
pub const AFTER_RENEWAL: &str = ". Then restart the services that use it, such as the API server. \
                                 etcd needs a restart only for a new CA";

/// Result of one health check.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HealthReport {
    /// The overall verdict.
    pub verdict: String,
    /// The answers from which the verdict follows.
    pub assessment: Assessment,
    /// Tells the agent that the cluster must be compared with its archives again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_comparison_due: bool,
    /// Cluster ID, in hexadecimal.
    pub cluster: Option<String>,
    /// Number of voting members.
    pub voters: usize,
    /// Number of voting members that answered a linearizable read.
    pub serving: usize,
    /// Number of voting members required for a quorum.
    pub quorum: usize,
    /// Member ID of the leader, in hexadecimal.
    pub leader: Option<String>,
    /// Health of every member in the member list.
    pub members: Vec<MemberHealth>,
    /// Problems that the check found.
    pub findings: Vec<Finding>,
    /// The data that the members' hashes cover. Absent unless a deep check obtained a hash.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hashed: Option<HashCoverage>,
    /// The recommended action. Absent without a history of checks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<Next>,
    /// Status of automatic recovery, if this host's agent has published one.
    #[serde(rename = "unattended", skip_serializing_if = "Option::is_none")]
    pub auto_recovery: Option<Standing>,
}

/// The data that the hashes of a deep check cover.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HashCoverage {
    /// Origin of the hashes: `compaction` (the data as it was at that compaction) or `scan`.
    pub source: String,
    /// Revision up to which the data was hashed.
    pub revision: i64,
    /// Number of members that reported a hash.
    pub members: usize,
}

/// Health of one etcd member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MemberHealth {
    /// Name of the member. Empty if the member has never started.
    pub name: String,
    /// Member ID, in hexadecimal.
    pub id: Option<String>,
    /// The endpoint that was checked.
    pub endpoint: Option<String>,
    /// URLs for other members. Empty if the endpoint belongs to no listed member.
    pub peer_urls: Vec<String>,
    /// Whether the member answered a linearizable read.
    pub serves: bool,
    /// Whether the member's health is unknown because this host has no endpoint for it.
    pub unchecked: bool,
    /// Whether the member is a voting member.
    pub votes: bool,
    /// Duration of the linearizable read, in seconds.
    pub read_seconds: Option<f64>,
    /// Error of the status request or of the read.
    pub error: Option<String>,
    /// etcd version of the member.
    pub version: Option<String>,
    /// Current raft term.
    pub term: Option<u64>,
    /// Current revision of the member.
    pub revision: Option<i64>,
    /// Index of the last entry in the member's raft log.
    pub raft_index: Option<u64>,
    /// Index of the last raft entry that the member applied to its database.
    pub applied_index: Option<u64>,
    /// Size of the member's database file, in bytes.
    pub db_size: Option<u64>,
    /// Bytes in use in the member's database file.
    pub db_size_in_use: Option<u64>,
    /// Database quota of the member, in bytes.
    pub db_size_quota: Option<u64>,
    /// Expiry time of the member's server certificate.
    pub certificate_expires: Option<Timestamp>,
    /// Seconds by which the member's clock is ahead of this host's clock.
    pub clock_ahead_seconds: Option<f64>,
    /// The member's HashKV, if it was requested.
    pub hash: Option<u32>,
    /// Whether repeated checks have marked the member as failed. `None` without a history.
    pub fails: Option<bool>,
    /// The member's latest HashKV in the archive, if any. Absent unless requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[allow(clippy::option_option, reason = "JSON distinguishes an absent key from null")]
    pub witness: Option<Option<RecordedHash>>,
}

/// A member's latest HashKV that is recorded in an archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RecordedHash {
    /// Revision of the hash.
    pub revision: i64,
    /// Time at which the hash was taken, in RFC 3339 format.
    pub time: String,
    /// Whether all members had the same hash, if known.
    pub equal: Option<bool>,
}

/// A problem found by a health check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Finding {
    /// Name of the problem, such as `Down` or `NoSpace`.
    pub name: FindingKind,
    /// Severity of the problem: `urgent` or `warning`.
    pub severity: Severity,
    /// Name of the affected member. `None` if the problem affects the whole cluster.
    pub member: Option<String>,
    /// Description of the problem.
    pub what: String,
    /// Recommended action for the problem.
    pub remedy: String,
    /// The same value as `name`, under the key that errors use. Older releases report only `name`.
    pub kind: FindingKind,
    /// The commands of `remedy`, in its order.
    pub suggestions: Vec<Suggestion>,
}

/// The next action that the health check recommends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Next {
    /// Type of recommendation: `nothing` (no action is needed), `wait` (check again first), `ask`
    /// (an administrator must decide) or `do` (the action is safe).
    #[schemars(with = "String")]
    pub decision: Decision,
    /// Reason why the action cannot be taken automatically yet.
    pub why: Option<String>,
    /// The action: `restart`, `replace`, `remove` or `recover`.
    #[schemars(with = "Option<String>")]
    pub step: Option<Step>,
    /// Name of the member that the action applies to.
    pub member: Option<String>,
    /// Whether the affected member runs on the agent's host.
    pub here: bool,
    /// Command that performs the action.
    pub command: Option<String>,
    /// Whether a distribution manages etcd, so that its procedure replaces Rekindle's commands.
    #[serde(rename = "byDistribution")]
    pub by_distribution: bool,
    /// Kind of the most severe finding behind the recommendation, if there is one.
    #[schemars(with = "Option<String>")]
    pub kind: Option<FindingKind>,
    /// The commands of `why` and `command`, in their order.
    pub suggestions: Vec<Suggestion>,
}

impl Next {
    /// Whether an action is needed, by either the agent or an administrator.
    pub fn needs_action(&self) -> bool {
        matches!(self.decision, Decision::Do | Decision::Ask)
    }

    /// Whether the agent on this host may perform the action without an administrator.
    pub fn is_automatic_here(&self) -> bool {
        self.decision == Decision::Do && self.here
    }
}

/// The type of a recommendation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Decision {
    /// No action is needed.
    #[default]
    Nothing,
    /// Check again before acting.
    Wait,
    /// An administrator must decide.
    Ask,
    /// The action loses no data.
    Do,
    /// A decision that only a newer version knows.
    #[serde(untagged)]
    Unknown(String),
}

/// A recommended action.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Step {
    /// Restart the member with its existing data.
    Restart,
    /// Replace the member, or finish its replacement.
    Replace,
    /// Remove the member from the cluster.
    Remove,
    /// Compare the member's data with the archive.
    Compare,
    /// Recover the whole cluster.
    Recover,
    /// An action that only a newer version knows.
    #[serde(untagged)]
    Unknown(String),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}
