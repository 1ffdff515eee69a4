//! Compares the hosts' present addresses with those in the stored member lists.

use crate::member::HostReport;
use crate::member::addresses::{accepts_connections, resolve};
use crate::plan::recover::Voter;

/// Whether the host's data lists its member only at addresses that the host no longer has. A name
/// that cannot be resolved here may still be valid among the members, so it proves nothing.
pub(super) fn has_moved(report: &HostReport) -> bool {
    let Some(data) = &report.data else { return false };
    let id = data.to_facts().member;
    let Some(stored) = data.members.iter().find(|voter| voter.id == id) else { return false };
    if stored.peer_urls.iter().any(|url| report.peer_urls.contains(url)) {
        return false;
    }
    let before = resolve(&stored.peer_urls);
    let now = resolve(&report.peer_urls);
    !before.is_empty() && !now.is_empty() && !before.iter().any(|address| now.contains(address))
}

/// Whether a server accepts connections at one of the voter's peer URLs.
pub(super) fn is_listening(voter: &Voter) -> bool {
    accepts_connections(&voter.peer_urls)
}
