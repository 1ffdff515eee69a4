//! The last known member list of a cluster, which recovery commands need while no member answers.

use rekindle_protocol::health::{HealthReport, STATE_FILE};
use serde::Deserialize;
use std::path::Path;

/// A member as it was last listed.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KnownMember {
    /// Name of the member. Empty if the member has never started.
    pub name: String,
    /// URLs for other members.
    pub peer_urls: Vec<String>,
}

/// The part of the health check's state file that lists the members.
#[derive(Deserialize)]
struct StateFile {
    membership: Membership,
}

#[derive(Deserialize)]
struct Membership {
    members: Vec<KnownMember>,
}

/// Reads the members that earlier health checks saved in a cluster's state directory. Empty if the
/// file is missing or corrupt.
pub(crate) fn read(directory: &Path) -> Vec<KnownMember> {
    let bytes = std::fs::read(directory.join(STATE_FILE)).unwrap_or_default();
    let file = serde_json::from_slice::<StateFile>(&bytes);
    file.map(|file| file.membership.members).unwrap_or_default()
}

/// The members in a report. Empty if the check had no member list.
pub fn listed_in(report: &HealthReport) -> Vec<KnownMember> {
    let listed = report.members.iter().filter(|member| !member.peer_urls.is_empty());
    listed
        .map(|it| KnownMember { name: it.name.clone(), peer_urls: it.peer_urls.clone() })
        .collect()
}
