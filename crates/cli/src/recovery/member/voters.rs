//! The voting members according to a backup or a data directory.

use crate::ops::error::Failure;
use crate::ops::source::{Source, SourceKind};
use rekindle_archive::read_base;
use rekindle_etcd::{Backend, Member, Roster};
use rekindle_recovery::plan::recover::Voter;

/// The sets of voters that one database allows.
#[derive(Clone, Debug, Default)]
pub(crate) struct VoterSets {
    /// The best-supported set.
    pub likely: Vec<Voter>,
    /// Other sets, if the evidence conflicts.
    pub alternatives: Vec<Vec<Voter>>,
}

/// The voters that a cluster had at a revision.
#[derive(Clone, Debug)]
pub(crate) struct VotersAt {
    pub revision: i64,
    pub voters: VoterSets,
}

impl VoterSets {
    pub(crate) fn from_roster(roster: &Roster) -> Self {
        let alternatives =
            roster.alternatives.iter().map(|members| distinct_voters(members)).collect();
        Self { likely: distinct_voters(&roster.members), alternatives }
    }

    /// All sets, the likely one first.
    pub(crate) fn sets(&self) -> impl Iterator<Item = &[Voter]> {
        std::iter::once(&self.likely).chain(&self.alternatives).map(Vec::as_slice)
    }
}

impl VotersAt {
    /// The voters at the restore point and, for an archive, at its newest base backup: the cluster may have grown since the point.
    pub(crate) fn from_source(source: &Source) -> Result<Vec<Self>, Failure> {
        let backend = source.backend()?;
        let facts = backend.facts()?;
        let roster = match &source.kind {
            SourceKind::DataDir(log) => {
                backend.roster_with_log(&log.state, facts.consistent_index.unwrap_or_default())?
            }
            _ => backend.roster()?,
        };
        let at_point =
            Self { revision: facts.revision().get(), voters: VoterSets::from_roster(&roster) };
        Ok(std::iter::once(at_point).chain(Self::from_newest_base(source)).collect())
    }

    /// `None` if that base backup cannot be read, which must not block the restore of an earlier one.
    fn from_newest_base(source: &Source) -> Option<Self> {
        let SourceKind::Base(base) = &source.kind else { return None };
        let listing = base.archive.list().ok()?;
        let newest = listing.bases.last().filter(|newest| newest.name != base.entry.name)?;
        let frame = read_base(&base.archive, newest).ok()?.frame;
        let roster = Backend::open(&frame).ok()?.roster().ok()?;
        Some(Self {
            revision: newest.header.facts.last.get(),
            voters: VoterSets::from_roster(&roster),
        })
    }
}

/// The voters among `members`. A restore by etcd 3.4 leaves the old members in the database; entries with the same peer URL are one
/// voter.
fn distinct_voters(members: &[Member]) -> Vec<Voter> {
    let mut voters: Vec<Voter> = Vec::new();
    for member in members.iter().filter(|member| !member.is_learner) {
        let Member { id, name, peer_urls, .. } = member.clone();
        if !voters.iter().any(|voter| voter.peer_urls.iter().any(|url| peer_urls.contains(url))) {
            voters.push(Voter { id: id.0, name, peer_urls });
        }
    }
    voters
}
