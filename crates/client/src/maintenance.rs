//! etcd's Maintenance API: status, HashKV, alarms, defragmentation and leadership transfer.

use crate::client::Client;
use crate::error::Error;
use crate::kv::Header;
use crate::member::Member;
use crate::proto::etcdserverpb as pb;
use pb::alarm_request::AlarmAction;

/// The status of a member.
#[derive(Default, Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// The response header. Its revision is the member's own, and may lag behind the cluster.
    pub header: Header,
    /// The member's etcd version, such as `3.6.16`.
    pub version: String,
    /// The storage version of the database, such as `3.6.0`. Empty before etcd 3.6, and in the
    /// first seconds of a new cluster.
    pub storage_version: String,
    /// The size of the database file, in bytes.
    pub db_size: u64,
    /// The size of the database's pages that are in use, in bytes.
    pub db_size_in_use: u64,
    /// The backend quota in bytes; 0 if the member does not report it (before etcd 3.6).
    pub db_size_quota: u64,
    /// The member ID of the leader; 0 if the member has no leader.
    pub leader: u64,
    /// The highest raft index that the member knows to be committed.
    pub raft_index: u64,
    /// The member's raft term.
    pub raft_term: u64,
    /// The highest raft index that the member has applied.
    pub raft_applied_index: u64,
    /// Whether the member is a learner.
    pub is_learner: bool,
    /// The problems that the member reports, such as alarms or a missing leader.
    pub errors: Vec<String>,
    /// The downgrade in progress, if there is one (since etcd 3.6).
    pub downgrade: Option<Downgrade>,
}

/// A cluster downgrade that is in progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Downgrade {
    /// The target version, such as `3.5.0`.
    pub target_version: String,
}

impl From<pb::StatusResponse> for Status {
    fn from(answer: pb::StatusResponse) -> Self {
        let downgrade = answer.downgrade_info.filter(|info| info.enabled);
        Self {
            header: answer.header.into(),
            version: answer.version,
            storage_version: answer.storage_version,
            db_size: unsigned(answer.db_size),
            db_size_in_use: unsigned(answer.db_size_in_use),
            db_size_quota: unsigned(answer.db_size_quota),
            leader: answer.leader,
            raft_index: answer.raft_index,
            raft_term: answer.raft_term,
            raft_applied_index: answer.raft_applied_index,
            is_learner: answer.is_learner,
            errors: answer.errors,
            downgrade: downgrade.map(|info| Downgrade { target_version: info.target_version }),
        }
    }
}

fn unsigned(size: i64) -> u64 {
    u64::try_from(size).unwrap_or_default()
}

/// A member's HashKV. Two hashes are comparable only if both of their revisions are equal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HashKv {
    /// The response header.
    pub header: Header,
    /// The CRC-32C of the keyspace (etcd's `storage/mvcc/hash.go`).
    pub hash: u32,
    /// The last revision that was hashed.
    pub revision: i64,
    /// The compact revision at the time of hashing; -1 if there was never a compaction.
    pub compact_revision: i64,
}

/// An etcd alarm, which restricts the cluster until it is disarmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Alarm {
    /// The member that raised the alarm.
    pub member_id: u64,
    /// The type of the alarm.
    pub kind: AlarmKind,
}

/// The type of an alarm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum AlarmKind {
    /// The database has reached its quota; writes are refused.
    NoSpace,
    /// The member's data differs from that of the others; reads and writes are refused.
    Corrupt,
    /// An unknown alarm type, with its number.
    Unknown(i32),
}

impl AlarmKind {
    fn from_number(number: i32) -> Self {
        match pb::AlarmType::try_from(number) {
            Ok(pb::AlarmType::Nospace) => Self::NoSpace,
            Ok(pb::AlarmType::Corrupt) => Self::Corrupt,
            _ => Self::Unknown(number),
        }
    }

    /// The value of etcd's `AlarmType`.
    pub fn number(self) -> i32 {
        match self {
            Self::NoSpace => pb::AlarmType::Nospace.into(),
            Self::Corrupt => pb::AlarmType::Corrupt.into(),
            Self::Unknown(number) => number,
        }
    }
}

impl Member {
    /// Gets the member's status.
    ///
    /// # Errors
    /// Any request error, or that of [`Member::verify`].
    pub async fn status(&self) -> Result<Status, Error> {
        let status: Status = self.call(&pb::STATUS, pb::StatusRequest {}).await?.into();
        self.verify(status.header.into())?;
        Ok(status)
    }

    /// Gets the member's HashKV up to `revision`, or up to its newest revision for 0. The member
    /// reads its whole database, which delays writes.
    ///
    /// # Errors
    /// [`EtcdFault::Compacted`](crate::EtcdFault::Compacted),
    /// [`EtcdFault::FutureRevision`](crate::EtcdFault::FutureRevision),
    /// [`EtcdFault::PermissionDenied`](crate::EtcdFault::PermissionDenied) without the root role.
    pub async fn hash_kv(&self, revision: i64) -> Result<HashKv, Error> {
        let within = self.timeouts().scan;
        let answer = self.call_within(within, &pb::HASH_KV, pb::HashKvRequest { revision }).await?;
        let header = Header::from(answer.header);
        // Before 3.6 the answer does not repeat the revision; its header holds the newest.
        let hashed = [answer.hash_revision, revision, header.revision];
        Ok(HashKv {
            header,
            hash: answer.hash,
            revision: hashed.into_iter().find(|revision| *revision != 0).unwrap_or_default(),
            compact_revision: answer.compact_revision,
        })
    }

    /// Like [`Member::hash_kv`], for a `revision` that may equal the compact revision. etcd before
    /// 3.4.27 and 3.5.10 rejects that, but hashes its newest revision if none is named.
    ///
    /// # Errors
    /// Those of [`Member::hash_kv`].
    pub async fn hash_kv_at_head(&self, revision: i64) -> Result<HashKv, Error> {
        match self.hash_kv(revision).await {
            Err(error) if error.etcd_fault() == Some(crate::EtcdFault::Compacted) => {
                Some(self.hash_kv(0).await?).filter(|hash| hash.revision == revision).ok_or(error)
            }
            answer => answer,
        }
    }

    /// Rewrites the member's database without free pages. The member blocks all requests meanwhile.
    /// Get a permit from [`Member::try_defragment_permit`] first.
    ///
    /// # Errors
    /// [`EtcdFault::PermissionDenied`](crate::EtcdFault::PermissionDenied) without the root role.
    pub async fn defragment(&self) -> Result<(), Error> {
        let within = self.timeouts().scan;
        self.call_within(within, &pb::DEFRAGMENT, pb::DefragmentRequest {}).await.map(drop)
    }

    /// Transfers leadership to the member `target_id`.
    ///
    /// # Errors
    /// [`EtcdFault::NotLeader`](crate::EtcdFault::NotLeader) unless this member leads,
    /// [`EtcdFault::BadTransferee`](crate::EtcdFault::BadTransferee).
    pub async fn move_leader(&self, target_id: u64) -> Result<(), Error> {
        self.call(&pb::MOVE_LEADER, pb::MoveLeaderRequest { target_id }).await.map(drop)
    }
}

impl Client {
    /// Lists the alarms of all members. Fails over as a read.
    pub async fn alarms(&self) -> Result<Vec<Alarm>, Error> {
        Ok(self.alarm_list().await?.1)
    }

    /// Like [`Client::alarms`], but also returns the response header.
    pub async fn alarm_list(&self) -> Result<(Header, Vec<Alarm>), Error> {
        let request = pb::AlarmRequest::default();
        let answer = self.read(&pb::ALARM, request).await?;
        let alarm = |alarm: pb::AlarmMember| Alarm {
            member_id: alarm.member_id,
            kind: AlarmKind::from_number(alarm.alarm),
        };
        Ok((answer.header.into(), answer.alarms.into_iter().map(alarm).collect()))
    }

    /// Disarms an alarm. Fails over as a write.
    pub async fn disarm(&self, alarm: Alarm) -> Result<(), Error> {
        self.alarm(AlarmAction::Deactivate, alarm).await
    }

    /// Raises an alarm, to simulate a fault. Fails over as a write.
    pub async fn raise(&self, alarm: Alarm) -> Result<(), Error> {
        self.alarm(AlarmAction::Activate, alarm).await
    }

    async fn alarm(
        &self,
        action: AlarmAction,
        Alarm { member_id, kind }: Alarm,
    ) -> Result<(), Error> {
        let request = pb::AlarmRequest { action: action.into(), member_id, alarm: kind.number() };
        self.write(&pb::ALARM, request).await.map(drop)
    }
}
