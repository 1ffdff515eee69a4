//! Compares the hosts' present addresses with those in the stored member lists.

use crate::member::HostReport;
use crate::member::addresses::{OldAddress, listening, resolve};
use crate::plan::recover::Voter;

/// Whether the host's data lists its member only at addresses that the host no longer has. A name
/// that cannot be resolved here may still be valid among the members, so it proves nothing.
pub(super) fn has_moved(report: &HostReport) -> bool {
    let Some(stored) = stored_elsewhere(report) else { return false };
    share_address(&stored.peer_urls, &report.peer_urls) == Some(false)
}

/// Probes the other address that the host's data lists for its member.
pub(super) fn old_address(report: &HostReport) -> OldAddress {
    let Some(stored) = stored_elsewhere(report) else { return OldAddress::Unused };
    match listening(&stored.peer_urls) {
        // A running etcd may answer at both addresses itself.
        Some(true) if !report.is_running => OldAddress::InUse,
        None if share_address(&stored.peer_urls, &report.peer_urls) != Some(true) => {
            OldAddress::Silent
        }
        _ => OldAddress::Unused,
    }
}

/// Whether two lists of URLs resolve to a common address. `None` if one of them cannot be resolved.
fn share_address(one: &[String], other: &[String]) -> Option<bool> {
    let one = resolve(one);
    let other = resolve(other);
    (!one.is_empty() && !other.is_empty()).then(|| one.iter().any(|it| other.contains(it)))
}

/// The host's member according to its data, if that lists it at other peer URLs.
fn stored_elsewhere(report: &HostReport) -> Option<&Voter> {
    let data = report.data.as_ref()?;
    data.members
        .iter()
        .find(|voter| voter.id == data.member && !voter.has_any_url(&report.peer_urls))
}
