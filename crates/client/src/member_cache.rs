//! The member list of the last health check, kept so that the other members can be queried when the given endpoints are
//! down.

use crate::{Client, Header, MemberInfo, MemberList, Role};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The members that a cluster last listed. The default is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Membership {
    /// The endpoints that were given. Other endpoints may mean another cluster, so the list is not used with them.
    given: BTreeSet<String>,
    cluster: u64,
    members: Vec<RememberedMember>,
    /// The ID of the member that last answered at each endpoint.
    answered: BTreeMap<String, u64>,
}

/// A member as it was last listed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RememberedMember {
    /// Member ID.
    pub id: u64,
    /// Member name.
    pub name: String,
    /// URLs for other members.
    pub peer_urls: Vec<String>,
    /// URLs for clients.
    pub client_urls: Vec<String>,
    /// Whether it is a voter, not a learner.
    pub votes: bool,
}

impl Membership {
    /// Format version of the health state file, which stores a `Membership`.
    pub const STATE_FORMAT: u32 = 1;

    /// The members of `cluster` as listed through `client`. `answered` has the ID of the member
    /// that last answered at each endpoint.
    pub fn new(
        client: &Client,
        cluster: u64,
        members: Vec<RememberedMember>,
        answered: BTreeMap<String, u64>,
    ) -> Self {
        Self { given: given(client), cluster, members, answered }
    }

    /// The members of `list`, for a `client` that may be unable to list them itself.
    pub fn of_list(client: &Client, list: &MemberList) -> Self {
        let remember = |member: &MemberInfo| RememberedMember {
            id: member.id,
            name: member.name.clone(),
            peer_urls: member.peer_urls.clone(),
            client_urls: member.client_urls.clone(),
            votes: member.role == Role::Voter,
        };
        let members = list.members.iter().map(remember).collect();
        Self::new(client, list.header.cluster_id, members, BTreeMap::new())
    }

    /// The remembered list, if it was obtained through the endpoints that this client was given.
    pub fn remembered_list(&self, client: &Client) -> Option<MemberList> {
        let info = |member: &RememberedMember| MemberInfo {
            id: member.id,
            name: member.name.clone(),
            peer_urls: member.peer_urls.clone(),
            client_urls: member.client_urls.clone(),
            role: if member.votes { Role::Voter } else { Role::Learner },
        };
        let header = Header { cluster_id: self.cluster, ..Header::default() };
        let list = MemberList { header, members: self.members.iter().map(info).collect() };
        (self.given == given(client)).then_some(list)
    }

    /// The ID of the remembered cluster, if there is one.
    pub fn cluster(&self) -> Option<u64> {
        (self.cluster != 0).then_some(self.cluster)
    }

    /// The member that last answered at each endpoint; empty for another cluster.
    pub fn last_responders(&self, cluster: u64) -> BTreeMap<String, u64> {
        if cluster == self.cluster { self.answered.clone() } else { BTreeMap::new() }
    }
}

fn given(client: &Client) -> BTreeSet<String> {
    client.given().map(|member| member.endpoint().to_string()).collect()
}
