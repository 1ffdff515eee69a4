//! What a client sees of a scenario's etcd. A member serves if a quorum of its voters runs with its history.

#![cfg(test)]

use super::facts::{Facts, HostFacts};
use crate::etcd_calls::{ClusterView, MemberState, Proof, Query, Reply, Write};
use crate::health::{EndpointProbe, ObservedCluster, ObservedMember};
use crate::member::history::HistoryRequest;
use crate::member::{Availability, Rejection};
use crate::plan::members::is_quorum;
use crate::test_history::position_of;
use rekindle_client::{Header, Identity, Status};
use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_protocol::exit::Code;
use std::time::Duration;

const REJECTED: &str = "TLS handshake failed: bad certificate";

impl Facts {
    /// The running voters that form one raft group with `host`.
    fn group<'a>(&'a self, host: &HostFacts) -> Vec<&'a HostFacts> {
        let own = host.present_data();
        let is_peer = |peer: &&HostFacts| {
            let data = peer.present_data();
            (data.cluster, data.fork, &data.members) == (own.cluster, own.fork, &own.members)
        };
        let is_reached =
            |peer: &&HostFacts| !(host.blocked && peer.blocked) || peer.name == host.name;
        let running = self.members_of(&own).filter(|it| it.is_running() && !it.learner);
        running.filter(is_peer).filter(is_reached).collect()
    }

    pub(super) fn serves(&self, host: &HostFacts) -> bool {
        let [voters, _] = self.roster(&host.present_data());
        host.is_running() && !host.learner && is_quorum(self.group(host).len(), voters.len())
    }

    /// The hosts at `endpoints`, or else at those of the configuration, which has all members.
    fn at(&self, endpoints: &[String]) -> Vec<&HostFacts> {
        let is_meant = |host: &&HostFacts| match endpoints {
            [] => self.cluster.members.contains(&host.name),
            given => given.contains(&host.client_url()),
        };
        self.hosts.values().filter(is_meant).collect()
    }

    fn probe(&self, host: &HostFacts) -> EndpointProbe {
        let mut probe = EndpointProbe::failed(host.client_url(), "no answer".to_owned());
        if host.off || (host.stalled && host.is_running()) {
            return probe;
        }
        if !host.is_running() {
            probe.proof = Some(Proof::Refused);
            return probe;
        }
        if host.rejects {
            probe = EndpointProbe::failed(host.client_url(), REJECTED.to_owned());
            probe.is_rejected = true;
            return probe;
        }
        probe.read = self.serves(host).then_some(Duration::ZERO).ok_or("no leader".to_owned());
        if self.cluster.password {
            probe.is_rejected = true;
            return probe;
        }
        let (data, member) = (host.present_data(), host.voter().id);
        let leader = self.group(host).into_iter().find(|peer| self.serves(peer));
        let index = if data.restored { 1 } else { data.index() };
        probe.identity = Some(Identity { cluster: data.cluster, member });
        probe.status = Ok(Status {
            header: Header {
                cluster_id: data.cluster,
                member_id: member,
                revision: data.revision,
                raft_term: 2,
            },
            version: self.cluster.etcd.clone(),
            leader: leader.map_or(0, |leader| leader.voter().id),
            raft_index: index,
            raft_applied_index: index,
            is_learner: host.learner,
            ..Status::default()
        });
        probe
    }

    fn observe(&self, endpoints: &[String]) -> ClusterView {
        let given = self.at(endpoints);
        let lists = |host: &&&HostFacts| self.probe(host).status.is_ok() && !self.cluster.unlisted;
        let rank =
            |host: &&&HostFacts| (self.serves(host), self.members_of(&host.present_data()).count());
        let list = given.iter().rev().filter(lists).max_by_key(rank).map(|it| it.present_data());
        let listed: Vec<_> = list.iter().flat_map(|data| self.members_of(data)).collect();
        let members = listed.iter().map(|host| ObservedMember {
            id: Some(host.voter().id),
            name: host.name.clone(),
            peer_urls: host.voter().peer_urls,
            client_urls: vec![host.client_url()],
            is_voter: !host.learner,
            probes: vec![self.probe(host)],
            ..ObservedMember::default()
        });
        let unlisted = given.iter().filter(|host| listed.iter().all(|it| it.name != host.name));
        let unlisted = unlisted.map(|host| ObservedMember {
            is_voter: true,
            probes: vec![self.probe(host)],
            ..ObservedMember::default()
        });
        let divergence = "m1 and m2 have different revisions at the same raft index";
        let mut view = ClusterView::of(&ObservedCluster {
            cluster: list.as_ref().map(|data| data.cluster),
            members: members.chain(unlisted).collect(),
            list_error: list.is_none().then(|| "no endpoint has answered".to_owned()),
            divergence: self.cluster.diverged.then(|| divergence.to_owned()),
            ..ObservedCluster::default()
        });
        let uncompared = self.cluster.uncompared.iter().map(|name| self.hosts[name].voter().id);
        view.uncompared = uncompared.collect();
        let named = self.cluster.corrupt_alarm.as_ref();
        view.has_corrupt_alarm = named.is_some();
        for member in &mut view.members {
            member.is_named_corrupt = Some(&member.identity.name) == named;
            if Some(&member.identity.name) == self.cluster.successor.as_ref() {
                member.identity.id += 0x10;
                member.identity.peer_urls = vec!["http://new:2380".to_owned()];
                (member.state, member.proof) = (MemberState::Serving, None);
            }
        }
        for mut earlier in view.members.clone().into_iter().filter(|_| self.cluster.stale_entries) {
            earlier.identity.id += 0x20;
            (earlier.state, earlier.is_leader) = (MemberState::Unchecked, false);
            view.members.push(earlier);
        }
        view
    }

    /// What a running member tells its own host, if it has no leader.
    pub(super) fn own_proof(&self, host: &HostFacts) -> Option<Proof> {
        self.probe(host).status.is_ok_and(|status| status.leader == 0).then_some(Proof::NoLeader)
    }

    /// The cluster's availability, as a host with a running etcd reports it.
    pub(super) fn availability(&self, host: &HostFacts) -> Availability {
        let view = self.observe(&[]);
        match view.revision {
            Some(revision) => Availability::Serves(revision),
            None if view.is_serving => Availability::Rejected(Rejection::NeedsPassword),
            None if host.rejects => Availability::Rejected(Rejection::Other(REJECTED.to_owned())),
            None => Availability::Silent,
        }
    }

    pub(super) fn answer(&self, endpoints: &[String], query: &Query) -> Result<Reply, Failure> {
        if let Query::Observe(_) = query {
            return Ok(Reply::Cluster(self.observe(endpoints)));
        }
        let server = self.at(endpoints).into_iter().find(|host| self.probe(host).read.is_ok());
        let server =
            server.ok_or_else(|| Failure::new(Code::Transient, "the request timed out"))?;
        let data = server.present_data();
        let lacks = |write: &Write| {
            write.revision > data.revision || data.write_at(write.revision) != write.digest
        };
        Ok(match query {
            Query::Revision => Reply::Revision(data.revision),
            Query::HashesAgree => Reply::Flag(!self.cluster.hashes_differ),
            Query::Lacks(_) | Query::Compare(..) if self.cluster.keys_denied => {
                return Err(Failure::refused("permission denied").of_kind(FailureKind::EtcdDenied));
            }
            Query::Lacks(writes) => Reply::Flag(writes.iter().any(lacks)),
            Query::Compare(revision, writes) => {
                let sample = data.answer(HistoryRequest::Sample { after: 0, until: *revision });
                Reply::Relation(position_of(*revision, writes).compare(&sample.position))
            }
            _ => Reply::Done,
        })
    }
}
