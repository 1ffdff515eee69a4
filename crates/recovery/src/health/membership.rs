//! Remembers the member list of a health check. Pure.

use super::observe::ObservedCluster;
use rekindle_client::{Client, Membership, RememberedMember};
use std::collections::BTreeMap;

impl ObservedCluster {
    /// Stores the observed members and their endpoints in `membership`, unless no member list was
    /// obtained. If the cluster ID has changed, as after a restore, all earlier entries are
    /// replaced.
    pub(crate) fn remember(&self, client: &Client, membership: &mut Membership) {
        let Some(cluster) = self.cluster else { return };
        let (before, mut answered) = (membership.last_responders(cluster), BTreeMap::new());
        let mut members = Vec::new();
        for member in self.members.iter().filter(|member| member.is_listed()) {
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
        *membership = Membership::new(client, cluster, members, answered);
    }
}
