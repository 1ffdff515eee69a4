//! Decides which of the member lists in a survey is that of the real cluster.

use super::{Survey, SurveyedHost};
use crate::engine::backup::Backup;
use crate::engine::goal::{Goal, Intent};
use crate::engine::world::World;
use crate::etcd_calls::ClusterView;
use crate::member::MemberDataReport;
use crate::plan::members::is_quorum;
use crate::plan::recover::Voter;

/// The best knowledge of the cluster's members.
#[derive(Clone, Default)]
pub(crate) struct Roster {
    pub voters: Vec<Voter>,
    pub learners: Vec<Voter>,
    /// Whether only the backup lists them. It may belong to another cluster.
    pub(super) is_from_backup: bool,
}

impl Roster {
    fn of(cluster: &ClusterView) -> Self {
        let with = |is_voter| {
            cluster
                .members
                .iter()
                .filter(|it| it.is_voter == is_voter)
                .map(|it| it.identity.clone())
                .collect()
        };
        Self { voters: with(true), learners: with(false), is_from_backup: false }
    }
}

impl Survey {
    /// The newest list of members in the running cluster, the hosts' data and the backup.
    pub(crate) fn roster(&self, goal: &Goal) -> Roster {
        self.roster_with(goal, self.backup())
    }

    /// The members whose hosts are searched for.
    pub(super) fn roster_or_peers(
        &self,
        world: &dyn World,
        goal: &Goal,
        backup: Option<&Backup>,
    ) -> Roster {
        let mut roster = self.roster_with(goal, backup);
        if roster.voters.is_empty() {
            roster.voters = world.recorded_peers().into_iter().map(voter_at).collect();
        }
        // This host's data may not list the other hosts of a recovery that has begun.
        if self.cluster.id.is_none() || self.cluster.id != self.restored_cluster() {
            let listed = || roster.voters.iter().chain(&roster.learners);
            let mut unlisted = self.participants();
            unlisted.retain(|member| !listed().any(|it| it.has_any_url(&member.peer_urls)));
            roster.voters.extend(unlisted);
        }
        roster
    }

    /// The members that this recovery has stopped, if a host has recorded them.
    pub(crate) fn participants(&self) -> Vec<Voter> {
        let recorded = self.reports().find_map(|report| report.participants.as_deref());
        let mut members = Vec::<Voter>::new();
        for (name, url) in
            recorded.unwrap_or_default().split(',').filter_map(|it| it.split_once('='))
        {
            match members.last_mut().filter(|member| member.name == name) {
                Some(member) => member.peer_urls.push(url.to_owned()),
                None => members.push(Voter { name: name.to_owned(), ..voter_at(url.to_owned()) }),
            }
        }
        members
    }

    pub(super) fn roster_with(&self, goal: &Goal, backup: Option<&Backup>) -> Roster {
        let cluster = &self.first_cluster;
        let roster = |voters: &[Voter], learners: &[Voter], is_from_backup| Roster {
            voters: voters.to_vec(),
            learners: learners.to_vec(),
            is_from_backup,
        };
        let mut listed = Roster::of(cluster);
        if self.is_activated() {
            if cluster.id.is_none() || cluster.id != self.restored_cluster() {
                listed = roster(&self.restored_voters(), &[], false);
            }
            // A rollback also concerns the members of the old cluster. Without restored data, no others are known.
            if goal.intent == Intent::Rollback || listed.voters.is_empty() {
                for old in
                    self.reports().filter_map(|it| it.data.as_ref()).flat_map(|it| &it.members)
                {
                    if !listed.voters.iter().any(|it| it.has_any_url(&old.peer_urls)) {
                        listed.voters.push(old.clone());
                    }
                }
            }
            return listed;
        }
        // A single member may have started empty, as a cluster of its own, and a quorum may have been set back.
        let is_ahead = |data: &MemberDataReport| {
            let is_predecessor = cluster.is_restored && cluster.id != Some(data.cluster);
            // The data of an available member is read later than the cluster's revision.
            let is_available = cluster.id == Some(data.cluster)
                && cluster
                    .members
                    .iter()
                    .any(|it| it.identity.id == data.member && it.is_available());
            !is_predecessor
                && !is_available
                && cluster.revision.is_some_and(|revision| data.revision > revision)
        };
        let is_backup_ahead = backup.is_some_and(|it| {
            // The emptied members of a restored cluster have another ID.
            let mut archived = it.voters.iter().flat_map(|at| &at.voters.likely);
            let is_emptied = !cluster.is_restored
                && it.is_archive()
                && archived.any(|voter| cluster.member_at(&voter.peer_urls).is_some());
            (it.cluster == cluster.id || is_emptied)
                && cluster.revision.is_some_and(|revision| it.revision > revision)
        });
        if listed.voters.len() > 1
            && cluster.is_serving
            && !is_backup_ahead
            && !self.reports().flat_map(|it| &it.data).any(is_ahead)
        {
            return listed;
        }
        let running = cluster.members.iter().filter_map(|it| it.revision).max().unwrap_or_default();
        let of_backup = backup.into_iter().flat_map(|backup| &backup.voters).map(|at| {
            ((at.revision, (0, 0)), roster(&at.voters.likely, &at.voters.learners, true))
        });
        let of_hosts = self.reports().filter_map(|report| report.data.as_ref()).map(|data| {
            let age = (data.revision, (data.last_term, data.last_index));
            (age, roster(&data.members, &data.learners, false))
        });
        // These lists count only if the available cluster is a single member that has left the others.
        let of_settings = self.reports().filter(|_| listed.voters.len() == 1).map(|host| {
            let own = Voter { peer_urls: host.peer_urls.clone(), ..Voter::default() };
            let peers = host.initial_peers.iter().cloned().map(voter_at);
            roster(&Vec::from_iter(peers.chain([own])), &[], false)
        });
        let mut of_servers: Vec<_> =
            of_settings.map(|it| ((0, (0, it.voters.len() as u64)), it)).collect();
        of_servers
            .extend([((0, (1, 0)), Roster::of(&self.rival)), ((running, (u64::MAX, 0)), listed)]);
        let lists: Vec<_> = of_backup
            .chain(of_hosts)
            .chain(of_servers)
            .filter(|(_, it)| !it.voters.is_empty())
            .collect();
        let is_of_stray = |list: &Roster| match (&*list.voters, &*list.learners) {
            ([only], []) => self.hosts.iter().any(|host| {
                host.has(only) && self.has_left(host, lists.iter().map(|(_, list)| list))
            }),
            _ => false,
        };
        let real = lists.iter().filter(|(_, list)| !is_of_stray(list));
        let mut real =
            real.max_by_key(|(age, _)| *age).map(|(_, list)| list.clone()).unwrap_or_default();
        // Former members that serve as a quorum of their own must take part.
        let is_real =
            |member: &Voter| real.voters.iter().any(|it| it.has_any_url(&member.peer_urls));
        let former = cluster.healthy().map(|member| &member.identity).filter(|it| !is_real(it));
        let former: Vec<_> = former.cloned().collect();
        if is_quorum(former.len(), cluster.voters().count())
            && cluster.voters().any(|member| is_real(&member.identity))
        {
            real.voters.extend(former);
        }
        real
    }

    /// Whether a single member has left the others that list it: it has started empty, or has kept their
    /// cluster ID through `--force-new-cluster`. `known` has all member lists of the survey.
    fn has_left<'a>(
        &self,
        host: &SurveyedHost,
        mut known: impl Iterator<Item = &'a Roster>,
    ) -> bool {
        let lists_it = |voters: &[Voter], learners: &[Voter]| {
            voters.len() + learners.len() > 1 && voters.iter().any(|it| host.has(it))
        };
        let is_in = |list: &Roster| lists_it(&list.voters, &list.learners);
        let has_started_empty = host.facts().is_some_and(|it| it.has_started_empty());
        let cluster = host.evidence().map(|own| own.cluster);
        let mut of_others =
            self.reports().filter(|it| it.name != host.name).flat_map(|it| &it.data);
        (host.is_founded_alone && known.any(is_in))
            || (has_started_empty && is_in(&Roster::of(&self.first_cluster)))
            || (!self.first_cluster.is_restored && is_in(&Roster::of(&self.rival)))
            || of_others.any(|data| {
                (Some(data.cluster) == cluster || has_started_empty)
                    && lists_it(&data.members, &data.learners)
            })
    }

    /// The voters of the cluster that this recovery has restored, as far as they are known.
    pub(crate) fn restored_voters(&self) -> Vec<Voter> {
        if self.cluster.id.is_some() && self.cluster.id == self.restored_cluster() {
            return self.cluster.voters().map(|member| member.identity.clone()).collect();
        }
        let lists = self.reports().filter_map(|report| Some(&report.restored.as_ref()?.voters));
        lists.max_by_key(|voters| voters.len()).cloned().unwrap_or_default()
    }
}

/// A member of which only the peer URL is known.
pub(super) fn voter_at(peer_url: String) -> Voter {
    Voter { peer_urls: vec![peer_url], ..Voter::default() }
}
