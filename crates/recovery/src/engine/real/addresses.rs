//! Compares the hosts' present addresses with those in the stored member lists.

use crate::member::HostReport;
use crate::member::addresses::{accepts_connections, resolve};
use crate::plan::recover::Voter;

/// Whether the host's data lists its member only at addresses that the host no longer has. A name
/// that cannot be resolved here may still be valid among the members, so it proves nothing.
pub(super) fn has_moved(report: &HostReport) -> bool {
    let Some(stored) = stored_elsewhere(report) else { return false };
    let before = resolve(&stored.peer_urls);
    let now = resolve(&report.peer_urls);
    !before.is_empty() && !now.is_empty() && !before.iter().any(|address| now.contains(address))
}

/// Whether a stopped host's data is a copy, because a server answers at the other address that it lists.
pub(super) fn is_duplicate(report: &HostReport) -> bool {
    !report.is_running
        && stored_elsewhere(report).is_some_and(|it| accepts_connections(&it.peer_urls))
}

/// The host's member according to its data, if that lists it at other peer URLs.
fn stored_elsewhere(report: &HostReport) -> Option<&Voter> {
    let data = report.data.as_ref()?;
    data.members
        .iter()
        .find(|voter| voter.id == data.member && !voter.has_any_url(&report.peer_urls))
}
