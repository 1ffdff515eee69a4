//! Refuses a restore while members on other hosts could form a quorum and keep accepting writes.

use super::addresses::is_listening;
use super::source::RecoveryBackup;
use super::{Recovery, host_facts};
use crate::health::{ObservedCluster, ObservedMember};
use crate::member::{HostReport, MemberDataReport, VoterSets, VotersAt};
use crate::plan::recover::{Voter, can_form_quorum, omitted_voters, startable_hosts};
use rekindle_ops::error::Failure;
use std::collections::BTreeSet;

impl Recovery<'_> {
    /// Checks the running cluster's member list, before any etcd is stopped.
    pub(super) fn check_listed_voters(&self, reports: &[HostReport]) -> Result<(), Failure> {
        self.check_voters(reports, &[voters_of_cluster(self.first_observation()?)])
    }

    /// Checks every set of voters that the hosts' data and the backup allow.
    pub(super) fn check_omitted_voters(
        &self,
        reports: &[HostReport],
        backup: Option<&RecoveryBackup>,
    ) -> Result<(), Failure> {
        self.check_voters(reports, &self.voter_sets(reports, backup))
    }

    /// The labels of the voters that a restore leaves out.
    pub(super) fn omitted_voters(
        &self,
        reports: &[HostReport],
        backup: Option<&RecoveryBackup>,
    ) -> Vec<String> {
        let (hosts, sets) = (host_facts(reports), self.voter_sets(reports, backup));
        let omitted = sets.iter().flat_map(|voters| omitted_voters(&hosts, voters, is_listening));
        omitted.map(Voter::label).collect::<BTreeSet<_>>().into_iter().collect()
    }

    fn voter_sets(
        &self,
        reports: &[HostReport],
        backup: Option<&RecoveryBackup>,
    ) -> Vec<Vec<Voter>> {
        let startable = startable_hosts(&host_facts(reports));
        let good = startable.iter().filter_map(|at| reports.get(*at)?.data.as_ref());
        let last =
            good.filter(|data| !data.members.is_empty()).max_by_key(|it| it.to_facts().last_entry);
        // The best data directory overrules only what is not newer: its host may have been emptied, or down for a long time.
        let overrules_until = last.filter(|data| data.alternatives.is_some()).map(|it| it.revision);
        let of_hosts = reports.iter().filter_map(|host| host.data.as_ref()).map(voters_of);
        let of_backup = backup.into_iter().flat_map(|backup| backup.voters.iter().cloned());
        let newer = of_hosts.chain(of_backup).filter(|at| Some(at.revision) > overrules_until);
        let evidence: Vec<_> = last.map(voters_of).into_iter().chain(newer).collect();
        let sets = evidence.iter().flat_map(|at| at.voters.sets());
        sets.map(|voters| self.with_listed_names(voters)).collect()
    }

    pub(super) fn is_excluded(&self, voter: &Voter) -> bool {
        self.options.lost.excluded.iter().any(|name| voter.matches_name(name))
    }

    /// Fills in the names that a database lacks and the running cluster has listed.
    fn with_listed_names(&self, voters: &[Voter]) -> Vec<Voter> {
        let listed = self.first_observed.get().map(voters_of_cluster).unwrap_or_default();
        let named = |voter: &Voter| {
            let listed = listed.iter().find(|it| it.id == voter.id);
            listed.filter(|_| voter.name.is_empty()).unwrap_or(voter).clone()
        };
        voters.iter().map(named).collect()
    }

    fn check_voters(&self, reports: &[HostReport], sets: &[Vec<Voter>]) -> Result<(), Failure> {
        let hosts = host_facts(reports);
        for voters in sets {
            let mut running = omitted_voters(&hosts, voters, is_listening);
            running.retain(|voter| !self.is_excluded(voter));
            if can_form_quorum(running.len(), voters.len()) {
                let ids = |set: &[Voter]| set.iter().map(|it| it.id).collect::<BTreeSet<_>>();
                let conflicts = sets.iter().any(|other| ids(other) != ids(voters));
                return Err(self.split_brain_failure(&running, voters.len(), conflicts));
            }
        }
        Ok(())
    }

    fn split_brain_failure(&self, running: &[&Voter], voters: usize, conflicts: bool) -> Failure {
        let mut names: Vec<_> = running.iter().map(|voter| voter.label()).collect();
        names.sort_unstable();
        let mut failure = Failure::refused(format!(
            "risk of two clusters: {} of {voters} voting members ({}) are not on the given hosts. \
             If they are running or start again, they have a quorum and keep accepting writes",
            running.len(),
            names.join(", ")
        ));
        if conflicts {
            failure = failure.append(
                "the member list is uncertain: the data directories and the backup indicate \
                      several possible lists. The recovery must be safe for all of them",
            );
        }
        if !self.options.lost.excluded.is_empty()
            && running.iter().any(|voter| voter.name.is_empty())
        {
            failure = failure.append(
                "the database does not have the names of these members, so --exclude-member \
                      needs their peer URLs or IDs",
            );
        }
        let remedy = self.absent_hosts_remedy("add the hosts of these members", &names);
        failure.remedy(if running.len() == voters { self.or_as_copy(remedy) } else { remedy })
    }
}

/// The voters in the member list of the running cluster.
pub(super) fn voters_of_cluster(observed: &ObservedCluster) -> Vec<Voter> {
    let voters = observed.members.iter().filter(|member| member.is_listed() && member.is_voter);
    voters.map(identify).collect()
}

pub(super) fn identify(member: &ObservedMember) -> Voter {
    Voter {
        id: member.id.unwrap_or_default(),
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
    }
}

fn voters_of(data: &MemberDataReport) -> VotersAt {
    let alternatives = data.alternatives.clone().unwrap_or_default();
    let voters = VoterSets { likely: data.members.clone(), alternatives, learners: Vec::new() };
    VotersAt { revision: data.revision, voters }
}
