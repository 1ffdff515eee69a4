//! The member list of the last health check, kept so that the other members can be queried when the given endpoints are
//! down. Pure.

use super::observe::ObservedCluster;
use rekindle_client::{Client, Header, MemberInfo, MemberList, Role};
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

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RememberedMember {
    id: u64,
    name: String,
    peer_urls: Vec<String>,
    client_urls: Vec<String>,
    votes: bool,
}

impl Membership {
    /// The remembered list, if it was obtained through the endpoints that this client was given.
    #[must_use]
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

    /// The member that last answered at each endpoint; empty for another cluster.
    pub(super) fn last_responders(&self, cluster: u64) -> BTreeMap<String, u64> {
        if cluster == self.cluster { self.answered.clone() } else { BTreeMap::new() }
    }

    /// Remembers what was observed through this client, unless no member list was obtained. A new cluster ID, as after a
    /// restore, replaces everything.
    pub fn update(&mut self, client: &Client, observed: &ObservedCluster) {
        let Some(cluster) = observed.cluster else { return };
        let (before, mut answered) = (self.last_responders(cluster), BTreeMap::new());
        let mut members = Vec::new();
        for member in observed.members.iter().filter(|member| member.is_listed()) {
            let Some(id) = member.id else { continue };
            for seen in &member.probes {
                if seen.has_responded() || before.get(&seen.endpoint) == Some(&id) {
                    answered.insert(seen.endpoint.clone(), id);
                }
            }
            members.push(RememberedMember {
                id,
                name: member.name.clone(),
                peer_urls: member.peer_urls.clone(),
                client_urls: member.client_urls.clone(),
                votes: member.is_voter,
            });
        }
        *self = Self { given: given(client), cluster, members, answered };
    }
}

fn given(client: &Client) -> BTreeSet<String> {
    client.given().map(|member| member.endpoint().to_string()).collect()
}
