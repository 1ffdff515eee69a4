//! Remembers the member list of a health check. Pure.

use super::observe::ObservedCluster;
use rekindle_client::{Client, Membership, RememberedMember};
use std::collections::BTreeMap;

impl ObservedCluster {
    /// Remembers what was observed through this client, unless no member list was obtained. A new cluster ID, as after a
    /// restore, replaces everything.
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
