//! The part of a member's health that the API and the dashboard show.

use jiff::Timestamp;
use rekindle_protocol::health::{HealthReport, MemberHealth};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Health of one etcd member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Member {
    /// Name of the member. Empty if the member has never started.
    pub name: String,
    /// Member ID, in hexadecimal.
    pub id: Option<String>,
    /// The endpoint that was checked.
    pub endpoint: Option<String>,
    /// Whether the member is the leader.
    pub leader: bool,
    /// Whether the member is a learner, which does not vote.
    pub learner: bool,
    /// Error of the status request or of the read.
    pub error: Option<String>,
    /// etcd version of the member.
    pub version: Option<String>,
    /// Whether the member answered a linearizable read.
    pub serves: bool,
    /// Whether the member's health is unknown because the agent's host has no endpoint for the
    /// member.
    pub unchecked: bool,
    /// Duration of the linearizable read, in seconds.
    pub read_seconds: Option<f64>,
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
    /// Seconds by which the member's clock is ahead of the agent's clock.
    pub clock_ahead_seconds: Option<f64>,
}

impl Member {
    /// Returns the members in a health report.
    pub(super) fn all_of(report: &HealthReport) -> Vec<Self> {
        report.members.iter().map(|member| Self::new(member, report)).collect()
    }

    fn new(member: &MemberHealth, report: &HealthReport) -> Self {
        Self {
            name: member.name.clone(),
            id: member.id.clone(),
            endpoint: member.endpoint.clone(),
            leader: member.id.is_some() && member.id == report.leader,
            learner: !member.votes && !member.peer_urls.is_empty(),
            error: member.error.clone(),
            version: member.version.clone(),
            serves: member.serves,
            unchecked: member.unchecked,
            read_seconds: member.read_seconds,
            revision: member.revision,
            raft_index: member.raft_index,
            applied_index: member.applied_index,
            db_size: member.db_size,
            db_size_in_use: member.db_size_in_use,
            db_size_quota: member.db_size_quota,
            certificate_expires: member.certificate_expires,
            clock_ahead_seconds: member.clock_ahead_seconds,
        }
    }
}
