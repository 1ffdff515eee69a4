//! Tells a member that certainly is not part of a serving quorum from one that only does not answer.

use super::attribute::is_host_local;
use super::observe::{EndpointProbe, ObservedCluster, ObservedMember};
use crate::plan::members::{is_quorum, share_url};
use rekindle_client::{Client, MemberList, is_listening, is_starting};
use rekindle_os::url::authority;
use serde::{Deserialize, Serialize};
use std::future::Future;
use std::time::Duration;
use tokio::task::JoinSet;

/// Time without an answer after which the cause is looked for. A healthy member gets no further request.
const SUSPICION_DELAY: Duration = Duration::from_millis(250);

/// Why a member certainly is not part of a serving quorum. A timeout is no proof.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Proof {
    /// Its host refuses the connection.
    Refused,
    /// It reports that it has no leader.
    NoLeader,
    /// It has not had a quorum since its start, so it answers only its peers.
    Starting,
    /// The server at its address belongs to another cluster.
    OtherCluster,
}

impl ObservedCluster {
    /// Why `member` is not part of a serving quorum. `None` if it is available, or if nothing is known.
    pub(crate) fn proof(&self, member: &ObservedMember) -> Option<Proof> {
        let is_foreign = |cluster| self.cluster.is_some_and(|own| own != cluster);
        if let Some(best) = member.best_probe().filter(|probe| probe.has_responded()) {
            let status = best.status.as_ref().ok().filter(|_| !best.is_proxy)?;
            if is_foreign(status.header.cluster_id) {
                return Some(Proof::OtherCluster);
            }
            return (status.leader == 0 && best.read.is_err()).then_some(Proof::NoLeader);
        }
        let of_probe = |probe: &EndpointProbe| match probe.identity {
            Some(identity) if is_foreign(identity.cluster) => Some(Proof::OtherCluster),
            Some(identity) if member.id.is_some_and(|id| id != identity.member) => None,
            _ => probe.proof,
        };
        let own = member.probes.iter().filter(|probe| member.may_be_at(&probe.endpoint));
        if let Some(proof) = own.filter_map(of_probe).find(|proof| *proof != Proof::Refused) {
            return Some(proof);
        }
        if member.probes.is_empty() {
            // A member publishes its client URLs through its first quorum.
            let is_new = self.cluster.is_some() && member.client_urls.is_empty();
            return is_new.then_some(Proof::Starting);
        }
        member.is_refused().then_some(Proof::Refused)
    }

    /// Why the running member with these URLs has no quorum, if it has reported that itself.
    pub(crate) fn own_proof(&self, peer_urls: &[String], client_urls: &[String]) -> Option<Proof> {
        let is_own = |probe: &EndpointProbe| {
            client_urls.iter().any(|url| authority(url) == authority(&probe.endpoint))
        };
        let own = self
            .members
            .iter()
            .filter(|it| share_url(&it.peer_urls, peer_urls) || it.probes.iter().any(is_own));
        own.filter_map(|it| self.proof(it))
            .find(|it| matches!(it, Proof::NoLeader | Proof::Starting))
    }

    /// Whether proofs rule out a quorum of the listed voters. The member with the peer URLs `departed`
    /// has left them, although it may answer with its old IDs.
    pub(crate) fn lacks_quorum_without(&self, departed: &[String]) -> bool {
        let voters = self.members.iter().filter(|member| member.is_voter && member.is_listed());
        let possible = voters.clone().filter(|member| {
            !share_url(&member.peer_urls, departed) && self.proof(member).is_none()
        });
        let size = voters.count();
        size > 0 && !is_quorum(possible.count(), size)
    }

    /// A sentence that names the voters which do not answer, if none serves and they may have a quorum.
    pub(crate) fn describe_silence(&self) -> Option<String> {
        let voters = self.members.iter().filter(|member| member.is_voter);
        let possible = voters.clone().filter(|member| self.proof(member).is_none());
        let silent = possible.clone().filter(|member| !member.has_responded());
        let names: Vec<_> = silent.clone().map(ObservedMember::label).collect();
        let is_unknown = is_quorum(possible.count(), voters.count())
            && !self.members.iter().any(ObservedMember::is_serving)
            && { silent }.any(|member| !member.is_state_unknown());
        let (verb, subject) = if names.len() == 1 { ("does", "It") } else { ("do", "They") };
        is_unknown.then(|| {
            format!(
                "the state of the cluster is unknown, because {} {verb} not answer. {subject} may be \
                 stalled, switched off, or cut off from this host",
                names.join(", ")
            )
        })
    }
}

impl ObservedMember {
    fn is_refused(&self) -> bool {
        self.probes.iter().all(|probe| probe.proof == Some(Proof::Refused))
    }

    fn may_be_at(&self, url: &str) -> bool {
        may_lead_to(&self.peer_urls, url)
    }

    fn set_proof(&mut self, proof: Option<Proof>) {
        self.probes.iter_mut().for_each(|probe| probe.proof = proof);
    }
}

/// Whether `url` can lead to the member with `peer_urls`. The loopback URL of another host does not.
pub(crate) fn may_lead_to(peer_urls: &[String], url: &str) -> bool {
    !is_host_local(url) || peer_urls.is_empty() || peer_urls.iter().any(|it| is_host_local(it))
}

/// Awaits `request`. If that takes long, also runs `diagnosis`, and returns its result if it ends first.
pub(crate) async fn with_diagnosis<T, D>(
    request: impl Future<Output = T>,
    diagnosis: impl Future<Output = D>,
) -> (T, Option<D>) {
    let mut request = std::pin::pin!(request);
    let delayed = async {
        tokio::time::sleep(SUSPICION_DELAY).await;
        diagnosis.await
    };
    tokio::select! {
        answer = &mut request => (answer, None),
        found = delayed => (request.await, Some(found)),
    }
}

/// Adds the ID of each member of `list` that is starting to `found`, as soon as that is proven.
pub(super) async fn find_starting(
    client: &Client,
    list: Option<&MemberList>,
    found: &mut Vec<u64>,
) {
    let Some(list) = list else { return };
    let mut probes = JoinSet::new();
    for member in &list.members {
        let (id, peer_urls) = (member.id, member.peer_urls.clone());
        let own = list.own_urls(member).filter(|url| may_lead_to(&peer_urls, url));
        let client_urls: Vec<_> = own.cloned().collect();
        let identity = client.tls_files();
        probes.spawn(async move {
            is_starting(&peer_urls, &client_urls, &identity).await.then_some(id)
        });
    }
    while let Some(probe) = probes.join_next().await {
        found.extend(probe.ok().flatten());
    }
}

/// Completes the proofs of the listed members with what their peer ports show. A client URL may be wrong
/// for this host, or blocked by a firewall, while the member serves.
pub(super) async fn check_peer_ports(members: &mut [ObservedMember], starting: &[u64]) {
    let mut probes = JoinSet::new();
    for (at, member) in members.iter_mut().enumerate() {
        if member.has_responded() || member.probes.is_empty() || !member.is_listed() {
            continue;
        }
        if member.id.is_some_and(|id| starting.contains(&id)) {
            member.set_proof(Some(Proof::Starting));
        } else if member.is_refused() {
            let peer_urls = member.peer_urls.clone();
            probes.spawn(async move { (at, is_listening(&peer_urls).await) });
        }
    }
    for (at, is_listening) in probes.join_all().await {
        let member = &mut members[at];
        if is_listening.unwrap_or(member.is_unchecked) {
            member.set_proof(None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_client::{Header, Identity, Status};

    /// A member that is refused (`-`), starting (`s`), silent (`?`), without a leader (`0`), slow with a
    /// leader (`l`) or serving (`+`). At its URL may also be another cluster (`c`) or another member (`m`).
    fn member((id, sign): (u64, char)) -> ObservedMember {
        let mut probe = EndpointProbe::failed(format!("http://m{id}:2379"), String::new());
        let header = Header { cluster_id: 7, member_id: id, ..Header::default() };
        let status = |leader| Ok(Status { header, leader, ..Status::default() });
        match sign {
            '-' => probe.proof = Some(Proof::Refused),
            's' => probe.proof = Some(Proof::Starting),
            '0' => probe.status = status(0),
            'l' => probe.status = status(1),
            '+' => (probe.status, probe.read) = (status(1), Ok(Duration::ZERO)),
            'c' => probe.identity = Some(Identity { cluster: 8, member: id }),
            'm' => {
                probe.identity = Some(Identity { cluster: 7, member: 9 });
                probe.proof = Some(Proof::NoLeader);
            }
            _ => {}
        }
        ObservedMember {
            id: Some(id),
            name: format!("m{id}"),
            peer_urls: vec![format!("http://m{id}:2380")],
            is_voter: true,
            probes: vec![probe],
            ..ObservedMember::default()
        }
    }

    fn cluster(signs: &str) -> ObservedCluster {
        let members = (1..).zip(signs.chars()).map(member).collect();
        ObservedCluster { cluster: Some(7), members, ..ObservedCluster::default() }
    }

    #[test]
    fn only_an_answer_is_a_proof() {
        use Proof::{NoLeader, OtherCluster, Refused, Starting};
        let observed = cluster("-s0c?l+m");
        let proofs: Vec<_> = observed.members.iter().map(|it| observed.proof(it)).collect();
        assert_eq!(proofs[..4], [Refused, Starting, NoLeader, OtherCluster].map(Some));
        assert_eq!(proofs[4..], [None; 4]);
    }

    #[test]
    fn a_loopback_url_proves_nothing_about_another_host() {
        let mut observed = cluster("c");
        observed.members[0].probes[0].endpoint = "http://127.0.0.1:2379".to_owned();
        assert_eq!(observed.proof(&observed.members[0]), None);
    }

    #[test]
    fn only_proofs_rule_out_a_quorum_of_the_remaining_members() {
        let departed = ["http://m1:2380".to_owned()];
        for signs in ["+-0", "+?0", "+-l", "+?", "+00??"] {
            assert!(cluster(signs).lacks_quorum_without(&departed), "{signs}");
        }
        for signs in ["+++", "+?+", "+?l", "+??", "+-???", ""] {
            assert!(!cluster(signs).lacks_quorum_without(&departed), "{signs}");
        }
    }

    #[test]
    fn the_state_is_unknown_while_silent_members_may_have_a_quorum() {
        for signs in ["???", "0??", "-??", "-l?", "?"] {
            assert!(cluster(signs).describe_silence().is_some(), "{signs}");
        }
        for signs in ["0-?", "ss?", "---", "0?", "+??", "lll"] {
            assert_eq!(cluster(signs).describe_silence(), None, "{signs}");
        }
        assert!(cluster("0??").describe_silence().unwrap().contains("m2, m3 do not answer"));
    }
}
