//! Finding a cluster's other members without trusting the URLs that they advertise.
//!
//! An advertised client URL is only known to be right on the member's own host. From here it may be unreachable (a Service,
//! a port-forward), or lead to another member or another cluster (`127.0.0.1:2379`). So the given endpoints are always
//! kept, and an advertised URL is used only after it has answered with the expected cluster ID and member ID.

use std::fmt;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::client::Client;
use crate::error::Error;
use crate::kv::Header;
use crate::member::Member;
use crate::membership::{MemberInfo, MemberList};
use crate::proto::etcdserverpb as pb;

/// The IDs that name one member of one cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// The cluster ID.
    pub cluster: u64,
    /// The member ID.
    pub member: u64,
}

impl From<Header> for Identity {
    fn from(header: Header) -> Self {
        Self { cluster: header.cluster_id, member: header.member_id }
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "member {:x} of cluster {:x}", self.member, self.cluster)
    }
}

impl Member {
    /// Checks the identity in an answer from this endpoint. A given endpoint accepts any.
    pub fn verify(&self, found: Identity) -> Result<(), Error> {
        match self.expected().filter(|expected| *expected != found) {
            Some(expected) => {
                Err(Error::WrongMember { endpoint: self.endpoint().clone(), expected, found })
            }
            None => Ok(()),
        }
    }
}

impl MemberList {
    /// Whether this list comes from `etcd grpc-proxy`. Such a list names proxies, which have no ID
    /// and no peer URL.
    pub fn is_from_proxy(&self) -> bool {
        let is_proxy = |member: &MemberInfo| member.id == 0 && member.peer_urls.is_empty();
        !self.members.is_empty() && self.members.iter().all(is_proxy)
    }

    /// The client URLs of a member that no other member advertises. A shared URL identifies none of them.
    pub fn own_urls<'a>(&'a self, member: &'a MemberInfo) -> impl Iterator<Item = &'a String> {
        let others = || self.members.iter().filter(|other| other.id != member.id);
        member
            .client_urls
            .iter()
            .filter(move |url| !others().any(|it| it.client_urls.contains(url)))
    }

    /// The members that have started at least once, and therefore advertise client URLs.
    pub fn started(&self) -> impl Iterator<Item = &MemberInfo> {
        self.members.iter().filter(|member| !member.client_urls.is_empty())
    }
}

impl Client {
    /// The members at the endpoints that the user gave.
    pub fn given(&self) -> impl Iterator<Item = &Member> {
        self.members().iter().filter(|member| member.expected().is_none())
    }

    /// The member list of the first endpoint that answers. It needs no quorum, and may be out of
    /// date. Fails over as a read.
    pub async fn known_members(&self) -> Result<MemberList, Error> {
        let request = pb::MemberListRequest { linearizable: false };
        Ok(self.read(&pb::MEMBER_LIST, request).await?.into())
    }

    /// The advertised URLs of a list that are not among the given endpoints. They are not verified yet: an answer counts
    /// only after [`Member::verify`]. Invalid URLs are skipped.
    ///
    /// Nothing new is discovered in a cluster of one member. The given endpoint is that member, and every etcd with the
    /// default peer URL has the same IDs, so its advertised URL could not be verified.
    pub fn advertised(&self, list: &MemberList) -> Vec<Member> {
        let mut advertised: Vec<Member> = Vec::new();
        let has_peers = list.started().count() > 1;
        for info in list.members.iter().filter(|_| !list.is_from_proxy()) {
            let identity = Identity { cluster: list.header.cluster_id, member: info.id };
            for member in list.own_urls(info).filter_map(|url| self.member_at(url).ok()) {
                let is_new =
                    !self.given().chain(&advertised).any(|it| it.endpoint() == member.endpoint());
                if is_new && (has_peers || member.expected() == Some(identity)) {
                    advertised.push(member.expecting(identity));
                }
            }
        }
        advertised
    }

    /// A client for the given endpoints, followed by the advertised URLs that answer in time as the listed member.
    /// etcdctl's `--cluster`. Endpoints from an earlier discovery are verified again.
    pub async fn discover(&self, list: &MemberList, within: Duration) -> Self {
        let verified = identify(self.advertised(list), within).await;
        let verified = verified.into_iter().map(|(member, _)| member);
        self.with_members(self.given().cloned().chain(verified).collect())
    }

    /// [`Client::discover`] with the member list of the first endpoint that answers.
    ///
    /// # Errors
    /// Those of [`Client::known_members`].
    pub async fn of_all_members(&self) -> Result<Self, Error> {
        let list = self.known_members().await?;
        Ok(self.discover(&list, self.command_timeout()).await)
    }

    /// A client with exactly one verified endpoint for each started member, in the order of the list. A given endpoint is
    /// preferred to an advertised URL.
    ///
    /// # Errors
    /// The members that answer at no endpoint.
    pub async fn one_endpoint_each<'a>(
        &self,
        list: &'a MemberList,
    ) -> Result<Self, Vec<&'a MemberInfo>> {
        let candidates = self.given().cloned().chain(self.advertised(list)).collect();
        let answered = identify(candidates, self.command_timeout()).await;
        let (mut members, mut missing) = (Vec::new(), Vec::new());
        for info in list.started() {
            let identity = Identity { cluster: list.header.cluster_id, member: info.id };
            match answered.iter().find(|(_, found)| *found == identity) {
                Some((member, _)) => members.push(member.expecting(identity)),
                None => missing.push(info),
            }
        }
        if missing.is_empty() { Ok(self.with_members(members)) } else { Err(missing) }
    }
}

/// Queries all endpoints at once. Returns those that answer in time and pass [`Member::verify`], in their order.
async fn identify(members: Vec<Member>, within: Duration) -> Vec<(Member, Identity)> {
    let mut queries = JoinSet::new();
    for (index, member) in members.into_iter().enumerate() {
        queries.spawn(async move {
            let status = timeout(within, member.status()).await.ok()?.ok()?;
            Some((index, member, Identity::from(status.header)))
        });
    }
    let mut answered: Vec<_> = queries.join_all().await.into_iter().flatten().collect();
    answered.sort_by_key(|(index, ..)| *index);
    answered.into_iter().map(|(_, member, identity)| (member, identity)).collect()
}
