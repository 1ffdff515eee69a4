//! What one host sees of a cluster, as plain data that hosts can exchange. Pure.

use crate::health::{ObservedCluster, ObservedMember, Proof, evaluate};
use crate::plan::members::is_quorum;
use crate::plan::recover::Voter;
use rekindle_etcd::Version;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A cluster, as far as its endpoints answer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ClusterView {
    /// The cluster ID. `None` if no member list was obtained.
    pub id: Option<u64>,
    /// The listed members.
    pub members: Vec<MemberView>,
    /// Who answered at each endpoint, even if it belongs to another cluster.
    pub responders: Vec<Responder>,
    /// Whether any endpoint serves linearizable reads.
    pub is_serving: bool,
    /// The highest revision at an available endpoint. `None` if none tells it.
    pub revision: Option<i64>,
    /// Whether the members prove that the cluster was restored from a backup.
    pub is_restored: bool,
    /// Whether etcd adds a member only while all voters are connected.
    pub needs_all_voters: bool,
    /// The lowest version of etcd among the available members.
    pub oldest_version: Option<Box<str>>,
    pub has_corrupt_alarm: bool,
    /// Whether the available members follow different leaders, as two clusters with the same IDs do.
    pub is_split: bool,
    /// How the data of the members differs, if it does.
    pub divergence: Option<String>,
    /// The IDs of the members that stopped answering before they could be compared with the others.
    pub uncompared: Vec<u64>,
    /// The worst finding, for the message of a timeout.
    pub problem: Option<String>,
    /// The endpoints that are proven not to be part of a serving quorum, even without a member list.
    pub proofs: Vec<(String, Proof)>,
    /// The endpoints that have given neither an answer nor a proof.
    pub silent: Vec<String>,
}

/// A listed member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct MemberView {
    pub identity: Voter,
    /// Empty until the member has started.
    pub client_urls: Vec<String>,
    /// The endpoint at which the member answered best.
    pub endpoint: Option<String>,
    pub is_voter: bool,
    pub is_leader: bool,
    pub state: MemberState,
    pub revision: Option<i64>,
    /// Whether a CORRUPT alarm names the member, and fewer than half of the voters in all.
    pub is_named_corrupt: bool,
    /// `None` if the member serves, or if nothing is known.
    pub proof: Option<Proof>,
}

/// What a member's endpoints show.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum MemberState {
    /// The member answers linearizable reads.
    Serving,
    /// It tells its status, but serves no reads. A learner never does more.
    Responding,
    /// No endpoint leads to it from this host.
    Unchecked,
    /// It does not answer as a member of this cluster. Only a [`Proof`] shows that it does not serve.
    #[default]
    Down,
}

/// The server at one endpoint.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Responder {
    pub endpoint: String,
    pub cluster: u64,
    pub member: u64,
    /// `None` unless the server told its status, as the expected member.
    pub revision: Option<i64>,
}

/// Whether this version of etcd rejects a new member, even a learner, while any voter is down
/// (etcd issue 21640).
fn needs_all_voters(version: Version) -> bool {
    version < Version::new(3, 5, 30)
        || (Version::new(3, 6, 0)..Version::new(3, 6, 11)).contains(&version)
}

impl ClusterView {
    pub(crate) fn of(observed: &ObservedCluster) -> Self {
        let corrupt = observed.corrupt_minority();
        let listed = observed.members.iter().filter(|member| member.is_listed());
        let serving = observed.members.iter().filter(|member| member.is_serving());
        // The server at a member's address may belong to another cluster.
        let statuses = serving
            .clone()
            .filter_map(ObservedMember::status)
            .filter(|status| observed.cluster.is_none_or(|id| id == status.header.cluster_id));
        let mut versions = statuses.clone().filter_map(|status| Version::parse(&status.version));
        let probes = observed.members.iter().flat_map(|member| &member.probes);
        let responders = probes.filter_map(|probe| {
            let identity = probe.identity.as_ref()?;
            Some(Responder {
                endpoint: probe.endpoint.clone(),
                cluster: identity.cluster,
                member: identity.member,
                revision: probe.status.as_ref().ok().map(|status| status.header.revision),
            })
        });
        let proven = observed.members.iter().filter_map(|it| Some((it, observed.proof(it)?)));
        let proofs = proven.flat_map(|(member, proof)| {
            member.probes.iter().map(move |probe| (probe.endpoint.clone(), proof))
        });
        let probes = observed.members.iter().flat_map(|member| &member.probes);
        let silent = probes.filter(|probe| !probe.has_responded() && probe.proof.is_none());
        let worst = evaluate(observed).findings.into_iter().next();
        Self {
            id: observed.cluster,
            members: listed.map(|member| MemberView::of(observed, member, &corrupt)).collect(),
            responders: responders.collect(),
            is_serving: serving.count() > 0,
            revision: statuses
                .clone()
                .map(|status| status.header.revision)
                .max()
                .or(observed.revision()),
            is_restored: statuses.clone().any(|status| observed.shows_restore(status)),
            oldest_version: versions.clone().min().map(|version| version.to_string().into()),
            needs_all_voters: versions.any(needs_all_voters),
            has_corrupt_alarm: observed.has_corrupt_alarm(),
            is_split: statuses.map(|status| status.leader).collect::<BTreeSet<_>>().len() > 1,
            divergence: observed.divergence.clone(),
            uncompared: observed.uncompared.clone(),
            problem: observed.list_error.clone().or(worst.map(|finding| finding.what)),
            proofs: proofs.collect(),
            silent: silent.map(|probe| probe.endpoint.clone()).collect(),
        }
    }

    /// The listed member with one of these peer URLs.
    pub(crate) fn member_at(&self, peer_urls: &[String]) -> Option<&MemberView> {
        self.members.iter().find(|member| member.identity.has_any_url(peer_urls))
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = &MemberView> + Clone {
        self.members.iter().filter(|member| member.is_voter)
    }

    /// The available voters that no alarm names.
    pub(crate) fn healthy(&self) -> impl Iterator<Item = &MemberView> + Clone {
        self.voters().filter(|member| member.is_serving() && !member.is_named_corrupt)
    }

    /// Whether a listed member serves, and a quorum does or may.
    pub(crate) fn has_quorum(&self) -> bool {
        let available = self.voters().filter(|member| member.is_available()).count();
        self.voters().any(MemberView::is_serving) && is_quorum(available, self.voters().count())
    }

    /// The endpoints of the available voters, except `without`.
    pub(crate) fn endpoints(&self, without: Option<u64>) -> Vec<String> {
        let serving = self.voters().filter(|member| member.is_serving());
        let others = serving.filter(|member| Some(member.identity.id) != without);
        others.filter_map(|member| member.endpoint.clone()).collect()
    }
}

impl MemberView {
    fn of(observed: &ObservedCluster, member: &ObservedMember, corrupt: &[u64]) -> Self {
        let status = member.status();
        let is_foreign = status
            .zip(observed.cluster)
            .is_some_and(|(status, cluster)| status.header.cluster_id != cluster);
        let state = match status {
            _ if is_foreign => MemberState::Down,
            _ if member.is_serving() => MemberState::Serving,
            Some(_) => MemberState::Responding,
            None if member.is_unchecked => MemberState::Unchecked,
            None => MemberState::Down,
        };
        let id = member.id.unwrap_or_default();
        Self {
            identity: Voter { id, name: member.name.clone(), peer_urls: member.peer_urls.clone() },
            client_urls: member.client_urls.clone(),
            endpoint: member.best_probe().map(|probe| probe.endpoint.clone()),
            is_voter: member.is_voter,
            is_leader: status.is_some_and(|status| !is_foreign && status.leader == id),
            state,
            revision: status.filter(|_| !is_foreign).map(|status| status.header.revision),
            is_named_corrupt: corrupt.contains(&id),
            proof: observed.proof(member),
        }
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.state == MemberState::Serving
    }

    /// Whether the member is neither available nor proven to be out: it is slow, or rejects this client.
    pub(crate) fn is_silent(&self) -> bool {
        !self.is_available() && self.proof.is_none()
    }

    /// Whether the member does its job, or cannot be checked from here.
    pub(crate) fn is_available(&self) -> bool {
        match self.state {
            MemberState::Serving | MemberState::Unchecked => true,
            MemberState::Responding => !self.is_voter,
            MemberState::Down => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_versions_need_all_voters() {
        for (version, is_strict) in [
            ("3.4.23", true),
            ("3.5.16", true),
            ("3.5.30", false),
            ("3.6.10", true),
            ("3.6.11", false),
        ] {
            assert_eq!(needs_all_voters(Version::parse(version).unwrap()), is_strict, "{version}");
        }
    }
}
