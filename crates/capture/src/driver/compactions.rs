//! Polls a member for its compact revision, because a watch does not report compactions.

use crate::hashes::compact_revision_above;
use rekindle_archive::format::segment::Compaction;
use rekindle_client::{Error, Header, Member};
use rekindle_etcd::Revision;
use std::time::Duration;

/// Interval between two polls. A restore contains at most this much more history than the cluster had.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the member's compaction if it is above `known`, with the header of the last response.
pub(super) async fn find_newer_compaction(
    member: &Member,
    known: Revision,
) -> Result<Option<(Compaction, Header)>, Error> {
    let known = known.max(Revision::FIRST).get();
    let Some(compact) = compact_revision_above(member, known).await? else { return Ok(None) };
    let Some(header) = member.read_at(0).await? else { return Ok(None) };
    let revisions = Revision::new(compact).zip(Revision::new(header.revision));
    let compaction = revisions.map(|(revision, seen_at)| Compaction { revision, seen_at });
    Ok(compaction.filter(|found| found.revision <= found.seen_at).zip(Some(header)))
}
