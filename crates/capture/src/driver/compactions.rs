//! Polls a member for its compact revision, because a watch does not report compactions.
//!
//! etcd has no cheap request that returns the compact revision. A read at an older revision fails,
//! so a binary search finds it. Each read is serializable and covers no real key.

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
    if member.read_at(known).await?.is_some() {
        return Ok(None);
    }
    let Some(newest) = member.read_at(0).await? else { return Ok(None) };
    // `compacted` cannot be read. A compaction during the search only makes the result a lower bound.
    let (mut compacted, mut readable) = (known, newest.revision);
    while readable.saturating_sub(compacted) > 1 {
        let middle = compacted.midpoint(readable);
        match member.read_at(middle).await? {
            Some(_) => readable = middle,
            None => compacted = middle,
        }
    }
    let Some(header) = member.read_at(0).await? else { return Ok(None) };
    let revisions = Revision::new(readable).zip(Revision::new(header.revision));
    let compaction = revisions.map(|(revision, seen_at)| Compaction { revision, seen_at });
    Ok(compaction.filter(|found| found.revision <= found.seen_at).zip(Some(header)))
}
