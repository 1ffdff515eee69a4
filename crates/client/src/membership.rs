//! etcd's Cluster API: listing and changing members.

use crate::client::Client;
use crate::error::Error;
use crate::kv::Header;
use crate::member::Member;
use crate::proto::etcdserverpb as pb;

/// An entry of the member list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberInfo {
    /// The member ID.
    pub id: u64,
    /// The member's name. Empty until the member has started for the first time.
    pub name: String,
    /// The URLs at which the other members reach this member.
    pub peer_urls: Vec<String>,
    /// The advertised client URLs. Empty until the member has started for the first time.
    pub client_urls: Vec<String>,
    /// Whether the member is a voter or a learner.
    pub role: Role,
}

/// Whether a member votes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A voting member.
    Voter,
    /// A member that receives the log, but does not vote until it is promoted.
    Learner,
}

impl From<pb::Member> for MemberInfo {
    fn from(member: pb::Member) -> Self {
        Self {
            id: member.id,
            name: member.name,
            peer_urls: member.peer_ur_ls,
            client_urls: member.client_ur_ls,
            role: if member.is_learner { Role::Learner } else { Role::Voter },
        }
    }
}

/// All members of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberList {
    /// The response header. Its revision is always 0, because members are not part of the keyspace.
    pub header: Header,
    /// The members, in arbitrary order.
    pub members: Vec<MemberInfo>,
}

impl From<pb::MemberListResponse> for MemberList {
    fn from(answer: pb::MemberListResponse) -> Self {
        let members = answer.members.into_iter().map(Into::into).collect();
        Self { header: answer.header.into(), members }
    }
}

impl Client {
    /// Lists the members with a linearizable read. etcd 3.4 returns the local list of the member
    /// that answers. Fails over as a read.
    ///
    /// # Errors
    /// [`Error::Deadline`] or [`EtcdFault::TimedOut`](crate::EtcdFault::TimedOut) if there is no
    /// quorum.
    pub async fn member_list(&self) -> Result<MemberList, Error> {
        let request = pb::MemberListRequest { linearizable: true };
        Ok(self.read(&pb::MEMBER_LIST, request).await?.into())
    }

    /// Adds a member that will start with these peer URLs. Fails over as a write.
    pub async fn member_add(
        &self,
        peer_urls: Vec<String>,
        role: Role,
    ) -> Result<Option<MemberInfo>, Error> {
        let is_learner = role == Role::Learner;
        let request = pb::MemberAddRequest { peer_ur_ls: peer_urls, is_learner };
        let added = self.write(&pb::MEMBER_ADD, request).await?;
        Ok(added.member.map(Into::into))
    }

    /// Removes a member. Fails over as a write.
    pub async fn member_remove(&self, id: u64) -> Result<(), Error> {
        self.write(&pb::MEMBER_REMOVE, pb::MemberRemoveRequest { id }).await.map(drop)
    }

    /// Promotes a learner to a voter. Fails over as a write.
    pub async fn member_promote(&self, id: u64) -> Result<(), Error> {
        self.write(&pb::MEMBER_PROMOTE, pb::MemberPromoteRequest { id }).await.map(drop)
    }

    /// Replaces a member's peer URLs. Fails over as a write.
    pub async fn member_update(&self, id: u64, peer_urls: Vec<String>) -> Result<(), Error> {
        let request = pb::MemberUpdateRequest { id, peer_ur_ls: peer_urls };
        self.write(&pb::MEMBER_UPDATE, request).await.map(drop)
    }
}

impl Member {
    /// This member's local member list. It needs no quorum, and may be out of date.
    pub async fn known_members(&self) -> Result<MemberList, Error> {
        let request = pb::MemberListRequest { linearizable: false };
        Ok(self.call(&pb::MEMBER_LIST, request).await?.into())
    }

    /// Like [`Member::known_members`], but without a login, which needs a quorum. Newer releases of
    /// etcd reject this if authentication is enabled.
    pub async fn known_members_without_login(&self) -> Result<MemberList, Error> {
        let request = pb::MemberListRequest { linearizable: false };
        Ok(self.call_once(self.timeouts().command, &pb::MEMBER_LIST, request, None).await?.into())
    }
}
