//! Polls a member for its compact revision, because a watch does not report compactions.

use crate::hashes::compact_revision_above;
use rekindle_archive::format::segment::Compaction;
use rekindle_client::{Error, Header, Member};
use rekindle_etcd::Revision;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// Interval between two polls. A restore contains at most this much more history than the cluster had.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The additional delay in an idle cluster, where these polls would be most of capture's work.
const IDLE_DELAY: Duration = Duration::from_secs(5);

/// Waits until the next poll is due. Takes and returns the time of the last known change.
pub(super) async fn wait_for_poll(changed: &Notify, changed_at: Instant) -> Instant {
    sleep(POLL_INTERVAL).await;
    let delay = if changed_at.elapsed() < super::IDLE_AFTER { Duration::ZERO } else { IDLE_DELAY };
    timeout(delay, changed.notified()).await.map_or(changed_at, |()| Instant::now())
}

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
