//! Which hosts have one history, and which cluster a recovery has given up.

use super::{Survey, SurveyedHost};
use crate::plan::members::is_quorum;
use crate::plan::recover::MemberData;
use std::cmp::Reverse;

impl SurveyedHost {
    /// Whether a recovery on this host has replaced `cluster` with the cluster of the member's data.
    pub(in crate::engine) fn has_replaced(&self, cluster: u64) -> bool {
        self.predecessors.contains(&cluster)
            && self.evidence().is_some_and(|own| own.cluster != cluster)
            && self.data.as_ref().is_none_or(|data| data.first != 1 || data.restored)
            && !self.is_left_out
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
        let is_given_up = |host: &SurveyedHost, cluster| {
            let mut successors = quorums.clone().filter(|(other, _)| other.has_replaced(cluster));
            successors.any(|(_, successor)| !host.has_replaced(successor.cluster))
        };
        let given_up = quorums.clone().find(|(host, own)| is_given_up(host, own.cluster));
        given_up.map(|(_, own)| own.cluster)
    }
}
