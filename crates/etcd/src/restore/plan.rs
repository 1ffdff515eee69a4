//! Plans a restore from the source's metadata and the request. This module does no I/O.

use crate::backend::{Alarm, AlarmKind, Facts};
use crate::digest::Sha256Digest;
use crate::ids::{RaftIndex, RaftTerm};
use crate::membership::{Cluster, InitialCluster};
use crate::raft::{ConfState, HardState, SnapshotMark};
use crate::revision::Revision;
use sha2::{Digest, Sha256};

/// The default revision bump. It exceeds what any cluster writes between a backup and a disaster, so
/// that no client sees a revision twice. If one step is not enough, a multiple of it is used
/// ([`bump_above`]).
pub const DEFAULT_BUMP: u64 = 1_000_000_000;
/// etcd's default backend quota, in bytes (`server/storage/quota.go`, DefaultQuotaBytes).
pub const DEFAULT_QUOTA: u64 = 2 << 30;
/// The term in which a restored log begins, as etcdutl chooses it.
const FIRST_TERM: RaftTerm = RaftTerm(1);

/// The options of a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The cluster to create.
    pub cluster: Cluster,
    /// Whether to bump the revision, and by how much.
    pub bump: BumpRequest,
    /// How to treat the leases.
    pub leases: LeaseAction,
}

/// How a restore treats the source's leases and the keys attached to them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LeaseAction {
    /// The leases are restored, and their TTLs start again.
    #[default]
    Restore,
    /// The leases and their keys expire within the first seconds of the new cluster.
    Expire,
    /// The leases are removed, and their keys remain until a client deletes them.
    Detach,
}

/// Whether a restore bumps the revision and marks all earlier revisions as compacted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BumpRequest {
    /// Bump by [`bump_above`]. Without a bump, a client that watches keys would not notice that the
    /// data went back in time.
    #[default]
    Automatic,
    /// Do not bump the revision.
    Never,
    /// Bump by this amount. 0 is the same as `Never`.
    By(u64),
}

impl BumpRequest {
    /// The bump for `source`, or `None` if its revision stays unchanged.
    pub fn amount(self, source: &SourceFacts<'_>) -> Option<u64> {
        match self {
            Self::Automatic => Some(bump_above(source.facts.revision(), source.highest)),
            Self::Never | Self::By(0) => None,
            Self::By(amount) => Some(amount),
        }
    }
}

/// Computes a revision bump that lifts `revision` above every revision that a client may have seen.
/// `highest` is the highest known revision.
///
/// A cluster that was restored before is already one step above its backup. Bumping by one step
/// again would move its revision backwards, and a client that remembers the higher revision would
/// miss all events until it is reached. The bump is therefore the number of steps that leaves half
/// a step above `highest`, as a margin for writes that were never backed up. Using full steps lets
/// hosts that restore separately compute the same bump, even if one of them knows of a few more
/// writes.
pub fn bump_above(revision: Revision, highest: Revision) -> u64 {
    let ahead = u64::try_from(highest.get().saturating_sub(revision.get())).unwrap_or(0);
    let steps = ahead.saturating_add(DEFAULT_BUMP / 2).div_ceil(DEFAULT_BUMP);
    steps.saturating_mul(DEFAULT_BUMP)
}

/// What is known about the database to restore.
#[derive(Clone, Copy, Debug)]
pub struct SourceFacts<'a> {
    /// The metadata of the database.
    pub facts: &'a Facts,
    /// The highest known revision in any history of the source's cluster.
    pub highest: Revision,
}

/// A revision bump.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bump {
    /// The amount added to the revision.
    pub amount: u64,
    /// The new revision. All earlier revisions are marked as compacted.
    pub to: Revision,
}

impl Bump {
    /// Bumps the revision `from` by `amount`.
    pub fn new(from: Revision, amount: u64) -> Result<Self, BumpTooFar> {
        from.later(amount).map(|to| Self { amount, to }).ok_or(BumpTooFar { from, amount })
    }
}

/// How a restore treats an alarm of the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlarmAction {
    /// The alarm is removed, because its cause no longer applies.
    Cleared(Alarm),
    /// The alarm is kept. An operator must disarm it after fixing its cause.
    Kept(Alarm),
}

/// The changes that a restore will make to the database, and the raft log that it will start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The cluster to create.
    pub cluster: Cluster,
    /// The revision of the source.
    pub revision: Revision,
    /// The revision bump, if there is one.
    pub bump: Option<Bump>,
    /// The highest known revision, if the requested bump is too small to exceed it.
    pub not_above: Option<Revision>,
    /// How each alarm of the source is treated.
    pub alarms: Vec<AlarmAction>,
    /// The target version of a downgrade that was in progress in the source, and is cancelled.
    pub downgrade_dropped: Option<String>,
    /// How the leases are treated.
    pub leases: LeaseAction,
    /// The bcrypt hash that replaces the password of the user `root`, if that user exists.
    pub root_password_hash: Option<String>,
}

/// The error for a bump that exceeds the maximum revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot bump revision {from} by {amount}: the result exceeds the maximum revision")]
pub struct BumpTooFar {
    /// The source's revision.
    pub from: Revision,
    /// The requested bump.
    pub amount: u64,
}

/// Plans a restore.
pub fn plan(source: &SourceFacts<'_>, request: &Request) -> Result<Plan, BumpTooFar> {
    let revision = source.facts.revision();
    let bump = request.bump.amount(source).map(|amount| Bump::new(revision, amount)).transpose()?;
    let action = |alarm: &Alarm| match alarm.kind {
        // The caller refuses a database that exceeds the quota.
        AlarmKind::NoSpace => AlarmAction::Cleared(*alarm),
        // The source may hold the inconsistent data that caused a CORRUPT alarm.
        _ => AlarmAction::Kept(*alarm),
    };
    let downgrade = source.facts.downgrade.as_ref().filter(|downgrade| downgrade.enabled);
    Ok(Plan {
        cluster: request.cluster.clone(),
        revision,
        bump,
        not_above: bump.filter(|bump| bump.to <= source.highest).map(|_| source.highest),
        alarms: source.facts.alarms.iter().map(action).collect(),
        downgrade_dropped: downgrade.map(|downgrade| downgrade.target.clone()),
        leases: request.leases,
        root_password_hash: None,
    })
}

impl Plan {
    /// The plan for the other files of `cluster`, whose database needs no change.
    pub fn unchanged(cluster: Cluster) -> Self {
        Self {
            cluster,
            revision: Revision::FIRST,
            bump: None,
            not_above: None,
            alarms: Vec::new(),
            downgrade_dropped: None,
            leases: LeaseAction::Restore,
            root_password_hash: None,
        }
    }

    /// The revision after the restore.
    pub fn final_revision(&self) -> Revision {
        self.bump.map_or(self.revision, |bump| bump.to)
    }

    /// The last index of the new raft log, which has one entry for each member.
    pub fn index(&self) -> RaftIndex {
        RaftIndex(self.cluster.members.len() as u64)
    }

    /// The raft configuration of the new cluster, in which every member votes.
    pub fn conf_state(&self) -> ConfState {
        ConfState::of_voters(&self.cluster.members)
    }

    /// The hard state of the new raft log, in which all entries are committed.
    pub fn hard_state(&self) -> HardState {
        let vote = self.cluster.members.first().map_or(0, |member| member.id.0);
        HardState { term: FIRST_TERM, vote, commit: self.index() }
    }

    /// The snapshot from which the members start.
    pub fn snapshot_mark(&self) -> SnapshotMark {
        SnapshotMark { index: self.index(), term: FIRST_TERM, conf_state: Some(self.conf_state()) }
    }
}

/// The cluster token for a restore that specifies none.
///
/// Hosts compute the same token only if they restore the same source with the same members, bump
/// and lease treatment. So neither a member of the old cluster nor a host that restored something
/// else can join.
pub fn default_token(
    source: &Sha256Digest,
    revision: Revision,
    raised_by: Option<u64>,
    leases: LeaseAction,
    initial_cluster: &InitialCluster,
) -> String {
    let mut hash = Sha256::new();
    hash.update(source.0);
    hash.update(revision.get().to_be_bytes());
    hash.update(raised_by.unwrap_or(0).to_be_bytes());
    hash.update([leases as u8]);
    hash.update(initial_cluster.to_string());
    let digest: [u8; 32] = hash.finalize().into();
    let hex: String = digest.iter().take(8).map(|byte| format!("{byte:02x}")).collect();
    format!("rekindle-{hex}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::{Auth, Compaction, Downgrade};
    use crate::ids::MemberId;
    use crate::revision::RecordKey;
    use crate::version::Marks;

    fn facts() -> Facts {
        Facts {
            last_record: Some(RecordKey::first_of(Revision::new(42).unwrap())),
            compaction: Compaction::default(),
            consistent_index: None,
            term: None,
            marks: Marks::default(),
            members: Vec::new(),
            alarms: Vec::new(),
            auth: Auth::default(),
            downgrade: None,
        }
    }

    fn request(bump: BumpRequest) -> Request {
        let cluster = InitialCluster::parse("a=http://h:1,b=http://h:2,c=http://h:3").unwrap();
        Request { cluster: cluster.with_token("t").unwrap(), bump, leases: LeaseAction::Restore }
    }

    fn planned(facts: &Facts, bump: BumpRequest) -> Plan {
        let highest = facts.revision();
        let source = SourceFacts { facts, highest };
        plan(&source, &request(bump)).unwrap()
    }

    #[test]
    fn revision_is_bumped_unless_that_is_declined() {
        let check = |bump, want: Option<u64>| {
            let plan = planned(&facts(), bump);
            assert_eq!(plan.bump.map(|bump| bump.amount), want, "{bump:?}");
            assert_eq!(plan.final_revision().get(), 42 + want.unwrap_or(0).cast_signed());
        };
        check(BumpRequest::default(), Some(DEFAULT_BUMP));
        check(BumpRequest::Never, None);
        check(BumpRequest::By(0), None);
        check(BumpRequest::By(7), Some(7));
    }

    /// A backup at revision 42 was restored with a bump, and the cluster continued from there. A
    /// second restore of that backup needs a larger bump, or clients that saw later revisions would
    /// miss events.
    #[test]
    fn second_restore_bumps_above_the_first() {
        let facts = facts();
        let check = |highest: i64, bump, want: u64, not_above: bool| {
            let highest = Revision::new(highest).unwrap();
            let source = SourceFacts { facts: &facts, highest };
            let plan = plan(&source, &request(bump)).unwrap();
            assert_eq!(plan.bump.map(|bump| bump.amount), Some(want), "{highest} {bump:?}");
            assert_eq!(plan.not_above, not_above.then_some(highest), "{highest} {bump:?}");
        };
        let (automatic, step) = (BumpRequest::Automatic, DEFAULT_BUMP);
        // Hosts may know of different numbers of writes after the backup, but get the same bump.
        check(0, automatic, step, false);
        check(5000, automatic, step, false);
        check(1_000_000_042, automatic, 2 * step, false);
        check(1_000_009_000, automatic, 2 * step, false);
        check(2_000_009_000, automatic, 3 * step, false);
        // An explicit bump is applied as given, and the plan notes if it is too small.
        check(1_000_009_000, BumpRequest::By(step), step, true);
        check(1_000_009_000, BumpRequest::By(2 * step), 2 * step, false);
    }

    #[test]
    fn a_compaction_beyond_the_last_record_counts() {
        // etcd issue 17780: the newest records were tombstones and are gone.
        let compaction = Compaction { scheduled: Revision::new(50), finished: None };
        let plan = planned(&Facts { compaction, ..facts() }, BumpRequest::By(10));
        assert_eq!((plan.revision.get(), plan.final_revision().get()), (50, 60));
    }

    #[test]
    fn bump_beyond_the_maximum_revision_is_rejected() {
        let facts = facts();
        let highest = facts.revision();
        let source = SourceFacts { facts: &facts, highest };
        let error = plan(&source, &request(BumpRequest::By(u64::MAX))).unwrap_err();
        assert_eq!(error.from.get(), 42);
    }

    #[test]
    fn nospace_alarm_is_cleared_and_corrupt_alarm_is_kept() {
        let alarm = |kind| Alarm { member: MemberId(1), kind };
        let (space, corrupt) = (alarm(AlarmKind::NoSpace), alarm(AlarmKind::Corrupt));
        let facts = Facts { alarms: vec![space, corrupt], ..facts() };
        let actions = planned(&facts, BumpRequest::Never).alarms;
        assert_eq!(actions, [AlarmAction::Cleared(space), AlarmAction::Kept(corrupt)]);
    }

    #[test]
    fn downgrade_in_progress_is_cancelled() {
        let downgrade = |enabled| Some(Downgrade { enabled, target: "3.5.0".to_owned() });
        let dropped = |enabled| {
            let facts = Facts { downgrade: downgrade(enabled), ..facts() };
            planned(&facts, BumpRequest::Never).downgrade_dropped
        };
        assert_eq!(dropped(true).as_deref(), Some("3.5.0"));
        assert_eq!(dropped(false), None);
    }

    #[test]
    fn the_default_token_depends_on_all_that_must_agree() {
        let cluster = |text| InitialCluster::parse(text).unwrap();
        let revision = |number| Revision::new(number).unwrap();
        let with = |leases, by, digest, rev, text| {
            let source = Sha256Digest([digest; 32]);
            default_token(&source, revision(rev), by, leases, &cluster(text))
        };
        let raised = |by, digest, rev, text| with(LeaseAction::Restore, by, digest, rev, text);
        let token = |digest, rev, text| raised(None, digest, rev, text);
        let one = token(1, 5, "a=http://h:1,b=http://h:2");
        assert_eq!(one, token(1, 5, "b=http://h:2,a=http://h:1"));
        assert!(one.starts_with("rekindle-") && one.len() == 25, "{one}");
        for other in [
            token(2, 5, "a=http://h:1,b=http://h:2"),
            token(1, 6, "a=http://h:1,b=http://h:2"),
            token(1, 5, "a=http://h:1"),
            // A host that bumps the revision and one that does not must not form a cluster.
            raised(Some(7), 1, 5, "a=http://h:1,b=http://h:2"),
            with(LeaseAction::Expire, None, 1, 5, "a=http://h:1,b=http://h:2"),
            with(LeaseAction::Detach, None, 1, 5, "a=http://h:1,b=http://h:2"),
        ] {
            assert_ne!(one, other);
        }
    }
}
