//! The voting members according to a backup or a data directory.

use crate::plan::recover::Voter;
use rekindle_etcd::{Member, Revision, Roster};
use rekindle_ops::restore::data_dir::{distinct_voters, rosters};
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::source::Source;

/// The sets of voters that are consistent with one database's membership records.
#[derive(Clone, Debug, Default)]
pub(crate) struct VoterSets {
    /// The set of voters that the database supports best.
    pub likely: Vec<Voter>,
    /// Other possible sets of voters, if the database's records conflict.
    pub alternatives: Vec<Vec<Voter>>,
    /// The members that do not vote.
    pub learners: Vec<Voter>,
}

/// The voters that a cluster had at a revision.
#[derive(Clone, Debug)]
pub(crate) struct VotersAt {
    /// The revision of the database that lists the voters.
    pub revision: i64,
    /// The voters.
    pub voters: VoterSets,
}

impl VoterSets {
    pub(crate) fn from_roster(roster: &Roster) -> Self {
        let alternatives = roster.alternatives.iter().map(|members| to_voters(members)).collect();
        let learners = roster.members.iter().filter(|member| member.is_learner).map(to_voter);
        Self { likely: to_voters(&roster.members), alternatives, learners: learners.collect() }
    }

    /// All possible sets of voters, the likely one first.
    pub(crate) fn sets(&self) -> impl Iterator<Item = &[Voter]> {
        std::iter::once(&self.likely).chain(&self.alternatives).map(Vec::as_slice)
    }
}

impl VotersAt {
    /// The voters at the restore point and, for an archive, at its newest base backup.
    pub(crate) fn from_source(source: &Source) -> Result<Vec<Self>, Failure> {
        let voters_at = |(revision, roster): (Revision, Roster)| Self {
            revision: revision.get(),
            voters: VoterSets::from_roster(&roster),
        };
        Ok(rosters(source)?.into_iter().map(voters_at).collect())
    }
}

fn to_voters(members: &[Member]) -> Vec<Voter> {
    distinct_voters(members).into_iter().map(to_voter).collect()
}

fn to_voter(member: &Member) -> Voter {
    Voter { id: member.id.0, name: member.name.clone(), peer_urls: member.peer_urls.clone() }
}
