//! Which hosts have one history, and which cluster a recovery has given up.

use super::{Survey, SurveyedHost};
use crate::plan::members::is_quorum;
use crate::plan::recover::MemberData;
use rekindle_archive::points::{ClusterEvidence, succession};
use std::cmp::Reverse;

impl SurveyedHost {
    /// Whether a recovery on this host has replaced `cluster` with the cluster of the member's data.
    pub(in crate::engine) fn has_replaced(&self, cluster: u64) -> bool {
        self.predecessors.contains(&cluster)
            && self.evidence().is_some_and(|own| own.cluster != cluster)
            && self.data.as_ref().is_none_or(|data| data.first != 1 || data.restored)
            && !self.is_left_out
    }

    /// What `hosts`, which have data of the cluster `id`, have recorded about other clusters.
    pub(in crate::engine) fn lineage<'a>(
        id: u64,
        hosts: impl Iterator<Item = &'a Self>,
    ) -> ClusterEvidence {
        let mut evidence = ClusterEvidence::of_id(id);
        for host in hosts {
            evidence.replaced.extend(host.predecessors.iter().filter(|it| host.has_replaced(**it)));
            evidence.is_left_out |= host.is_left_out;
        }
        evidence
    }
}

impl Survey {
    /// Groups those of the `hosts` whose data was read by their raft logs. The most advanced group is first,
    /// and in each group the host with the highest revision.
    pub(in crate::engine) fn histories(&self, hosts: Vec<usize>) -> Vec<Vec<usize>> {
        let with_data = hosts.into_iter().filter_map(|at| Some((at, self.hosts[at].facts()?)));
        let mut hosts: Vec<_> = with_data.collect();
        // Revisions come first, because an isolated member keeps raising its term.
        hosts.sort_by_key(|(_, data)| Reverse((data.revision_max(), data.last_entry)));
        let mut groups = Vec::<Vec<(usize, MemberData)>>::new();
        for (at, data) in hosts {
            match groups.iter_mut().find(|group| data.fits_log_of(&group[0].1)) {
                Some(group) => group.push((at, data)),
                None => groups.push(vec![(at, data)]),
            }
        }
        let sorted = |mut group: Vec<(usize, MemberData)>| {
            group.sort_by_key(|(at, data)| (Reverse(data.revision), *at));
            group.into_iter().map(|(at, _)| at).collect()
        };
        groups.into_iter().map(sorted).collect()
    }

    /// The [histories](Self::histories) of the intact data.
    pub(in crate::engine) fn intact_histories(&self) -> Vec<Vec<usize>> {
        self.histories(self.select(|host| host.data.as_ref().is_some_and(|data| data.sound)))
    }

    /// The cluster that a recovery has given up, if the hosts are a quorum of it and of its successor.
    pub(in crate::engine) fn given_up_quorum(&self) -> Option<u64> {
        let members: Vec<_> =
            self.hosts.iter().filter_map(|host| Some((host, host.evidence()?))).collect();
        let quorums = members.iter().filter(|(_, own)| {
            let peers = members.iter().filter(|(_, peer)| peer.cluster == own.cluster);
            is_quorum(peers.count(), own.voters)
        });
        // A host that was left out may belong to either cluster, so only the records of replacements count.
        let clusters = quorums.map(|(host, own)| ClusterEvidence {
            is_left_out: false,
            ..SurveyedHost::lineage(own.cluster, std::iter::once(*host))
        });
        let is_given_up = |stale: &ClusterEvidence| {
            clusters.clone().any(|newer| succession(stale, &newer, &[]).is_some())
        };
        clusters.clone().find(is_given_up).map(|stale| stale.id)
    }
}
