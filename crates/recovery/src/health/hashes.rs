//! Collects comparable member hashes for a deep check, without stalling the members' writes.

use super::observe::{EndpointProbe, HashError, with_timeout};
use rekindle_client::{HashKv, Identity, Member, Status};
use rekindle_ops::member_hashes::{
    SCAN_TIME_MAX, estimate_scan_time, find_remembered_hash, remembered_hash,
};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Time that the members get to reach the newest revision, and the interval between their polls.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Minimum timeout for one member's hash.
const HASH_TIMEOUT_MIN: Duration = Duration::from_secs(60);
/// Number of attempts to get comparable hashes if a compaction happens between the scans.
const SCAN_ATTEMPTS: usize = 3;

/// When a deep check scans the members' databases. A scan blocks that member's writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanPolicy {
    /// Only if every scan is expected to be short. Otherwise remembered hashes are compared.
    IfShort,
    /// Always.
    Forced,
}

/// The origin of an observation's hashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HashSource {
    /// The members computed them during an earlier compaction.
    Compaction,
    /// The members scanned their databases for this check.
    Scan,
}

/// A member to hash, and its result so far.
struct Target<'a> {
    member: &'a Member,
    status: Status,
    hash: Result<HashKv, HashError>,
}

impl Target<'_> {
    fn identity(&self) -> Identity {
        self.status.header.into()
    }

    /// Whether no request to the member has failed.
    fn is_usable(&self) -> bool {
        matches!(self.hash, Ok(_) | Err(HashError::NeedsScan))
    }
}

/// Sets the hash of each probe that has a status. A member with several endpoints is hashed once.
pub(super) async fn hash_all(
    members: &[Member],
    probes: &mut [EndpointProbe],
    within: Duration,
    policy: ScanPolicy,
) -> Option<HashSource> {
    let statuses = probes.iter().filter_map(|probe| probe.status.as_ref().ok());
    let revision = statuses.map(|status| status.header.revision).max()?;
    let mut targets: Vec<Target<'_>> = Vec::new();
    for (member, probe) in members.iter().zip(&*probes).filter(|(_, probe)| !probe.is_proxy) {
        if let Ok(status) = &probe.status
            && targets.iter().all(|target| target.identity() != status.header.into())
        {
            let error = if status.is_learner { HashError::Learner } else { HashError::NeedsScan };
            targets.push(Target { member, status: status.clone(), hash: Err(error) });
        }
    }
    targets.sort_by_key(|target| target.status.leader == target.status.header.member_id);
    let source = hash_targets(&mut targets, revision, within.max(HASH_TIMEOUT_MIN), policy).await;
    for probe in probes {
        let Ok(status) = &probe.status else { continue };
        let target = targets.iter().find(|target| target.identity() == status.header.into());
        let target = target.filter(|_| !probe.is_proxy);
        probe.hash = Some(target.map_or(Err(HashError::Proxy), |target| target.hash.clone()));
    }
    Some(source)
}

/// `revision` is the highest that any member has. A member that lacks it is reported whatever the
/// source, because its hash of an older revision would still match.
async fn hash_targets(
    targets: &mut [Target<'_>],
    revision: i64,
    within: Duration,
    policy: ScanPolicy,
) -> HashSource {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    for target in targets.iter_mut().filter(|target| target.is_usable()) {
        if let Err(error) = catch_up(target, revision, deadline, within).await {
            target.hash = Err(error);
        }
    }
    if policy == ScanPolicy::IfShort && !are_scans_short(targets, within).await {
        recall(targets, within).await;
        return HashSource::Compaction;
    }
    for _ in 0..SCAN_ATTEMPTS {
        for target in targets.iter_mut().filter(|target| target.is_usable()) {
            let hash = with_timeout(within, target.member.hash_kv(revision)).await;
            target.hash = hash.map_err(HashError::Failed);
        }
        if are_comparable(targets) {
            break;
        }
    }
    HashSource::Scan
}

async fn catch_up(
    target: &mut Target<'_>,
    revision: i64,
    deadline: Instant,
    within: Duration,
) -> Result<(), HashError> {
    while target.status.header.revision < revision {
        let status = with_timeout(within, target.member.status()).await;
        target.status.header.revision = status.map_err(HashError::Failed)?.header.revision;
        if target.status.header.revision < revision {
            if Instant::now() >= deadline {
                return Err(HashError::MissingRevision(revision));
            }
            sleep(CATCH_UP_POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// Finds a compaction that some member remembers, and gets every member's hash of it.
async fn recall(targets: &mut [Target<'_>], within: Duration) {
    let mut found = None;
    for target in targets.iter_mut().filter(|target| target.is_usable()) {
        match with_timeout(within, find_remembered_hash(target.member, &target.status)).await {
            Ok(hash) => found = hash,
            Err(why) => target.hash = Err(HashError::Failed(why)),
        }
        if found.is_some() {
            break;
        }
    }
    let Some(HashKv { revision, .. }) = found else { return };
    for target in targets.iter_mut().filter(|target| target.is_usable()) {
        let hash = remembered_hash(target.member, &target.status, revision);
        let hash = with_timeout(within, hash).await.map_err(HashError::Failed);
        target.hash = hash.and_then(|hash| hash.ok_or(HashError::NeedsScan));
    }
}

async fn are_scans_short(targets: &mut [Target<'_>], within: Duration) -> bool {
    for target in targets.iter_mut().filter(|target| target.is_usable()) {
        match with_timeout(within, estimate_scan_time(target.member, &target.status)).await {
            Ok(estimate) if estimate >= SCAN_TIME_MAX => return false,
            Ok(_) => {}
            Err(why) => target.hash = Err(HashError::Failed(why)),
        }
    }
    true
}

/// Hashes are comparable only at the same compact revision.
fn are_comparable(targets: &[Target<'_>]) -> bool {
    let hashes = targets.iter().filter_map(|target| target.hash.as_ref().ok());
    hashes.map(|hash| hash.compact_revision).collect::<BTreeSet<_>>().len() < 2
}
