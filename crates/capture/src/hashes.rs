//! Requests member hashes without blocking the members' writes.
//!
//! A HashKV request normally scans the database, and the member's writes wait meanwhile. But etcd
//! also computes a hash while it compacts, and keeps the last ten in memory. It answers a request
//! for a revision as follows (`server/storage/mvcc/hash.go` and `kvstore.go`):
//!
//! | Revision | Answer |
//! |---|---|
//! | That of a remembered compaction | From memory, with the previous compact revision |
//! | Any other below the member's compact revision | `ErrCompacted` |
//! | Any other, including the compact revision itself | A scan |
//!
//! A member forgets its hashes when it restarts, and has none for a compaction that is still
//! running or that overlapped another. Only revisions below its compact revision are therefore safe.

use rekindle_client::{Error, EtcdFault, HashKv, Keys, Member, Range, Status};
use rekindle_etcd::Version;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The longest expected scan that is acceptable without the user's consent.
pub const SCAN_TIME_MAX: Duration = Duration::from_millis(50);
/// Number of compactions whose hashes etcd remembers.
pub(crate) const REMEMBERED_MAX: usize = 10;

/// The first release with reliable remembered hashes. 3.5.5 to 3.5.9 also remember the wrong hash
/// of a compaction that was resumed after a restart (etcd issue 15919).
const REMEMBERS_SINCE: Version = Version::new(3, 5, 10);
/// Time that a lagging member gets to apply the newest compaction.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The key in which kube-apiserver records the revision of each compaction.
const KUBERNETES_COMPACTION_KEY: &str = "compact_rev_key";
/// Limits of the search for a compaction: revisions tried, duration, and concurrent requests.
const SEARCH_REVISIONS_MAX: usize = 10_000;
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
const SEARCH_CONCURRENCY: usize = 16;

/// Scan time for each key. 400,000 small keys took 0.8 to 1.8 s, and this is the slower figure.
const SCAN_NANOS_PER_KEY: u64 = 4500;
/// Scan time for each byte in use, which covers large values and uncompacted key versions.
const SCAN_NANOS_PER_BYTE: u64 = 5;
/// Time of a scan of an empty database.
const SCAN_TIME_MIN: Duration = Duration::from_millis(2);

/// Whether a member's etcd version remembers the hashes of its compactions reliably.
pub fn remembers_hashes(status: &Status) -> bool {
    Version::parse(&status.version).is_some_and(|version| version >= REMEMBERS_SINCE)
}

/// Returns the hash that a member remembers from its compaction at `revision`, or `None` if it has
/// none. No `revision` causes a scan, so it may be a guess.
///
/// The hash's compact revision is that of the previous compaction, or -1 for the first.
///
/// # Errors
/// Those of [`Member::read_at`] and [`Member::hash_kv`], except for compacted and future revisions.
pub async fn remembered_hash(
    member: &Member,
    status: &Status,
    revision: i64,
) -> Result<Option<HashKv>, Error> {
    // Revision 0 means the newest revision.
    if revision <= 0 || !remembers_hashes(status) || !has_compacted(member, revision).await? {
        return Ok(None);
    }
    let hash = request_compacted(member, revision).await?;
    // `status` says nothing about the version of another member at the same endpoint.
    let identity = |header: rekindle_client::Header| (header.cluster_id, header.member_id);
    Ok(hash.filter(|hash| identity(hash.header) == identity(status.header)))
}

/// Whether the member's compact revision is above `revision`. Waits briefly for a lagging member.
async fn has_compacted(member: &Member, revision: i64) -> Result<bool, Error> {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    loop {
        match member.read_at(revision).await {
            Ok(None) => return Ok(true),
            Err(error) if error.etcd_fault() != Some(EtcdFault::FutureRevision) => {
                return Err(error);
            }
            _ if Instant::now() >= deadline => return Ok(false),
            _ => tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await,
        }
    }
}

/// Requests the hash at a revision that is known to be below the member's compact revision.
async fn request_compacted(member: &Member, revision: i64) -> Result<Option<HashKv>, Error> {
    match member.hash_kv(revision).await {
        Err(error) if error.etcd_fault() == Some(EtcdFault::Compacted) => Ok(None),
        answer => answer.map(Some),
    }
}

/// Finds a member's remembered hash for a caller that has not observed the compactions, and never
/// causes a scan. Its revision can be passed to [`remembered_hash`] for the other members.
///
/// etcd does not list its compactions. This tries the one that Kubernetes has recorded, and then
/// the revisions just below the member's compact revision.
///
/// # Errors
/// Those of [`remembered_hash`].
pub async fn find_remembered_hash(
    member: &Member,
    status: &Status,
) -> Result<Option<HashKv>, Error> {
    if !remembers_hashes(status) {
        return Ok(None);
    }
    let Some(compact) = compact_revision_above(member, 1).await? else { return Ok(None) };
    let recorded = previous_kubernetes_compaction(member, compact).await;
    let recorded = recorded.filter(|revision| (1..compact).contains(revision));
    let below = (1..compact).rev().take(SEARCH_REVISIONS_MAX);
    let guesses: Vec<_> = recorded.into_iter().chain(below).collect();
    let deadline = Instant::now() + SEARCH_TIMEOUT;
    for batch in guesses.chunks(SEARCH_CONCURRENCY).take_while(|_| Instant::now() < deadline) {
        let mut requests = JoinSet::new();
        for &revision in batch {
            let member = member.clone();
            requests.spawn(async move { request_compacted(&member, revision).await });
        }
        let mut found = Vec::new();
        while let Some(Ok(answer)) = requests.join_next().await {
            found.extend(answer?);
        }
        if !found.is_empty() {
            return Ok(found.into_iter().max_by_key(|hash| hash.revision));
        }
    }
    Ok(None)
}

/// kube-apiserver compacts at the revision at which it recorded its previous compaction.
async fn previous_kubernetes_compaction(member: &Member, compact: i64) -> Option<i64> {
    let range = Range::new(Keys::one(KUBERNETES_COMPACTION_KEY)).serializable();
    let found = member.range(range.at_revision(compact)).await.ok()?;
    std::str::from_utf8(&found.kvs.first()?.value).ok()?.parse().ok()
}

/// Returns the member's compact revision if it is above `known`, which must be positive.
///
/// etcd has no cheap request that returns the compact revision. A read at an older revision fails,
/// so a binary search finds it. A compaction during the search only makes the result a lower bound.
pub(crate) async fn compact_revision_above(
    member: &Member,
    known: i64,
) -> Result<Option<i64>, Error> {
    if member.read_at(known).await?.is_some() {
        return Ok(None);
    }
    let Some(newest) = member.read_at(0).await? else { return Ok(None) };
    let (mut compacted, mut readable) = (known, newest.revision);
    while readable.saturating_sub(compacted) > 1 {
        let middle = compacted.midpoint(readable);
        match member.read_at(middle).await? {
            Some(_) => readable = middle,
            None => compacted = middle,
        }
    }
    Ok(Some(readable))
}

/// Estimates conservatively how long a scan would block a member's writes. Above
/// [`SCAN_TIME_MAX`], the result may be too low, because the keys are not counted.
///
/// # Errors
/// Those of [`Member::range`].
pub async fn estimate_scan_time(member: &Member, status: &Status) -> Result<Duration, Error> {
    let by_size = scan_time(status.db_size_in_use, 0);
    // Counting walks the member's index, so it is reserved for small databases.
    if by_size >= SCAN_TIME_MAX {
        return Ok(by_size);
    }
    let keys = member.range(Range::new(Keys::all()).count_only().serializable()).await?.count;
    Ok(scan_time(status.db_size_in_use, keys.unsigned_abs()))
}

fn scan_time(bytes_in_use: u64, keys: u64) -> Duration {
    SCAN_TIME_MIN
        + Duration::from_nanos(bytes_in_use.saturating_mul(SCAN_NANOS_PER_BYTE))
        + Duration::from_nanos(keys.saturating_mul(SCAN_NANOS_PER_KEY))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_small_databases_scan_within_the_limit() {
        for (bytes, keys, is_short) in [
            (20 << 10, 0, true),
            (5 << 20, 2000, true),
            (2 << 20, 20_000, false),
            (20 << 20, 20, false),
            (u64::MAX, u64::MAX, false),
        ] {
            assert_eq!(scan_time(bytes, keys) < SCAN_TIME_MAX, is_short, "{bytes} {keys}");
        }
        assert!(scan_time(30 << 20, 400_000) >= Duration::from_millis(1800));
    }
}
