//! Requests the members' HashKV and compares the results.

use super::members::MemberTracker;
use crate::snapshot::query_statuses;
use crate::status::Disagreement;
use rekindle_archive::MemberHash;
use rekindle_archive::format::header::Moment;
use rekindle_archive::format::witness::WitnessBody;
use rekindle_client::{Error, EtcdFault, Member, Status};
use rekindle_etcd::{ClusterId, MemberId, RaftTerm, Revision, TombstonesAtCompaction, Version};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// If a linearizable read takes longer than this, the cluster is busy and the HashKV check is
/// skipped.
const BUSY_THRESHOLD: Duration = Duration::from_millis(100);
/// If a follower's HashKV scan takes longer than this, the leader is skipped, because its scan
/// blocks all writes.
const LEADER_SCAN_MAX: Duration = Duration::from_millis(500);
/// Maximum database size in use, in bytes, for a HashKV check. A larger scan would block a member
/// for seconds.
const IN_USE_MAX: u64 = 2 << 30;
/// Time that a lagging member gets to reach the revision to hash.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The result of one HashKV check.
pub(super) struct HashCheckResult {
    /// The revision that was hashed.
    pub revision: Revision,
    pub hashes: Vec<MemberHash>,
    /// Members that had not reached the hashed revision.
    pub lagging: Vec<MemberId>,
    /// Total duration of all members' HashKV scans.
    pub scan_time: Duration,
}

/// Requests the HashKV from one member at a time, followers first. Fails if no member returned a
/// hash.
pub(super) async fn collect_hashes(
    members: &MemberTracker,
    now: fn() -> Moment,
) -> Result<HashCheckResult, String> {
    let client = members.client();
    let began = Instant::now();
    let newest = client.linearizable_revision().await.map_err(|error| error.to_string())?;
    if began.elapsed() > BUSY_THRESHOLD {
        return Err(
            "the cluster is responding slowly, so the HashKV request was skipped".to_owned()
        );
    }
    let revision = Revision::new(newest).ok_or("the cluster reported an invalid revision")?;
    let asked = client.members().iter().zip(query_statuses(&client).await);
    let mut able: Vec<_> =
        asked.filter_map(|(member, it)| Some((member.clone(), it.status.ok()?))).collect();
    let mut known = BTreeSet::new();
    able.retain(|(_, status)| members.is_captured_cluster(status.header));
    able.retain(|(_, status)| !status.is_learner && known.insert(status.header.member_id));
    if able.iter().any(|(_, status)| status.db_size_in_use > IN_USE_MAX) {
        return Err(
            "the HashKV request was skipped: the database is larger than 2 GiB, so the request \
             would block the members for several seconds"
                .to_owned(),
        );
    }
    able.sort_by_key(|(_, status)| status.leader == status.header.member_id);
    let mut reported = HashCheckResult {
        revision,
        hashes: Vec::new(),
        lagging: Vec::new(),
        scan_time: Duration::ZERO,
    };
    let mut failed = String::new();
    let mut slowest = Duration::ZERO;
    for (member, status) in able {
        let (at, began) = (now(), Instant::now());
        if slowest > LEADER_SCAN_MAX && status.leader == status.header.member_id {
            continue;
        }
        match hash(&member, newest).await {
            Ok(Some(answer)) => {
                reported.scan_time += began.elapsed();
                slowest = slowest.max(began.elapsed());
                let took_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
                reported.hashes.push(MemberHash {
                    cluster: ClusterId(answer.header.cluster_id),
                    member: MemberId(answer.header.member_id),
                    term: RaftTerm(answer.header.raft_term),
                    etcd_version: status.version.clone(),
                    revision,
                    compact: Revision::new(answer.compact_revision).filter(|it| it.get() > 0),
                    at,
                    response: WitnessBody { hash: answer.hash, duration_ms: took_ms },
                });
            }
            Ok(None) => reported.lagging.push(member_id(&status)),
            Err(error) => failed = format!("{}: {error}", member.endpoint()),
        }
    }
    if reported.hashes.is_empty() { Err(failed) } else { Ok(reported) }
}

fn member_id(status: &Status) -> MemberId {
    MemberId(status.header.member_id)
}

/// Requests a member's HashKV. Returns `None` if the member does not reach `revision` in time.
async fn hash(member: &Member, revision: i64) -> Result<Option<rekindle_client::HashKv>, Error> {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    loop {
        match member.hash_kv(revision).await {
            Err(error) if error.etcd_fault() == Some(EtcdFault::FutureRevision) => {
                if Instant::now() >= deadline {
                    return Ok(None);
                }
                tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await;
            }
            answer => return answer.map(Some),
        }
    }
}

/// The members whose HashKV differs from the majority's, and those whose HashKV matches.
#[derive(Debug, Default)]
pub(super) struct HashVerdict {
    pub suspects: BTreeSet<MemberId>,
    pub cleared: BTreeSet<MemberId>,
}

impl HashVerdict {
    pub(super) fn from_hashes(hashes: &[MemberHash]) -> Self {
        let mut verdict = Self::default();
        for group in comparable_groups(hashes) {
            let Some(most) = majority_hash(&group) else { continue };
            for it in group {
                match it.response.hash == most {
                    true => verdict.cleared.insert(it.member),
                    false => verdict.suspects.insert(it.member),
                };
            }
        }
        verdict
    }
}

/// Groups the hashes that can be compared: same revision, same compact revision and same hashing
/// rule.
fn comparable_groups(hashes: &[MemberHash]) -> impl Iterator<Item = Vec<&MemberHash>> {
    let rule = |hash: &MemberHash| {
        let version = Version::parse(&hash.etcd_version);
        version.map(|it| TombstonesAtCompaction::of(it) == TombstonesAtCompaction::Skipped)
    };
    let mut alike: BTreeMap<_, Vec<&MemberHash>> = BTreeMap::new();
    for hash in hashes {
        alike.entry((hash.revision, hash.compact, rule(hash))).or_default().push(hash);
    }
    alike.into_values()
}

/// Returns the majority's hash. A single member is never a majority.
fn majority_hash(group: &[&MemberHash]) -> Option<u32> {
    let votes = |hash: u32| group.iter().filter(|it| it.response.hash == hash).count();
    let is_most = |hash: &u32| votes(*hash) > 1 && votes(*hash) * 2 > group.len();
    group.iter().map(|it| it.response.hash).find(is_most)
}

/// Returns a disagreement if any comparable hashes differ.
pub(super) fn find_disagreement(hashes: &[MemberHash]) -> Option<Disagreement> {
    let differ = |group: &Vec<&MemberHash>| {
        group
            .windows(2)
            .any(|pair| matches!(pair, [one, other] if one.response.hash != other.response.hash))
    };
    let group = comparable_groups(hashes).find(differ)?;
    Some(Disagreement {
        revision: group.first()?.revision,
        hashes: group.iter().map(|it| (it.member, it.response.hash)).collect(),
        suspects: HashVerdict::from_hashes(hashes).suspects,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member_hash(member: u64, compact: i64, hash: u32) -> MemberHash {
        MemberHash {
            cluster: ClusterId(1),
            member: MemberId(member),
            term: RaftTerm(1),
            etcd_version: "3.6.4".to_owned(),
            revision: Revision::new(9).unwrap(),
            compact: Revision::new(compact),
            at: Moment(0),
            response: WitnessBody { hash, duration_ms: 1 },
        }
    }

    #[test]
    fn majority_members_are_cleared() {
        let check = |hashes: &[MemberHash], suspects: &[u64], cleared: &[u64]| {
            let of = |ids: &[u64]| ids.iter().copied().map(MemberId).collect::<BTreeSet<_>>();
            let found = HashVerdict::from_hashes(hashes);
            assert_eq!((found.suspects, found.cleared), (of(suspects), of(cleared)));
        };
        check(&[member_hash(1, 5, 7), member_hash(2, 5, 8), member_hash(3, 5, 7)], &[2], &[1, 3]);
        // A member that cannot be compared with any other is not cleared.
        check(&[member_hash(1, 5, 7), member_hash(2, 6, 8), member_hash(3, 5, 7)], &[], &[1, 3]);
        check(&[member_hash(2, 5, 8)], &[], &[]);
        check(&[member_hash(1, 5, 7), member_hash(2, 5, 8)], &[], &[]);
    }

    #[test]
    fn minority_member_is_suspect() {
        let check = |hashes: &[MemberHash], want: Option<&[u64]>| {
            let found = find_disagreement(hashes).map(|found| found.suspects);
            let want = want.map(|want| want.iter().copied().map(MemberId).collect());
            assert_eq!(found, want);
        };
        check(&[member_hash(1, 5, 7), member_hash(2, 5, 7), member_hash(3, 5, 7)], None);
        check(&[member_hash(1, 5, 7), member_hash(2, 5, 8), member_hash(3, 5, 7)], Some(&[2]));
        check(&[member_hash(1, 5, 7), member_hash(2, 5, 8)], Some(&[]));
        // Hashes with different compact revisions or hashing rules are not compared.
        check(&[member_hash(1, 5, 7), member_hash(2, 6, 8), member_hash(3, 7, 9)], None);
        let old = MemberHash { etcd_version: "3.5.15".to_owned(), ..member_hash(2, 5, 8) };
        check(&[member_hash(1, 5, 7), old.clone()], None);
        check(
            &[old, MemberHash { etcd_version: "3.5.2".to_owned(), ..member_hash(3, 5, 9) }],
            Some(&[]),
        );
        check(&[], None);
    }
}
