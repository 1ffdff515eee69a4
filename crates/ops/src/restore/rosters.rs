//! The cluster members that a backup or a data directory records.

use crate::error::Failure;
use crate::source::{Source, SourceKind};
use rekindle_archive::read_base;
use rekindle_etcd::{Backend, Member, Revision, Roster};

/// The members at the restore point and, for an archive, at its newest base backup: the cluster may
/// have grown since the restore point.
///
/// # Errors
/// The source's metadata cannot be read.
pub fn rosters(source: &Source) -> Result<Vec<(Revision, Roster)>, Failure> {
    let backend = source.backend()?;
    let facts = backend.facts()?;
    let roster = match &source.kind {
        SourceKind::DataDir(log) => {
            backend.roster_with_log(&log.state, facts.consistent_index.unwrap_or_default())?
        }
        _ => backend.roster()?,
    };
    Ok(std::iter::once((facts.revision(), roster)).chain(newest_base_roster(source)).collect())
}

/// The revision and the members of the archive's newest base backup. `None` if that backup cannot
/// be read, which must not block the restore of an earlier one.
fn newest_base_roster(source: &Source) -> Option<(Revision, Roster)> {
    let SourceKind::Base(base) = &source.kind else { return None };
    let listing = base.archive.list().ok()?;
    let newest = listing.bases.last().filter(|newest| newest.name != base.entry.name)?;
    let frame = read_base(&base.archive, newest).ok()?.frame;
    let roster = Backend::open(&frame).ok()?.roster().ok()?;
    Some((newest.header.facts.last, roster))
}

/// The voters among `members`. A restore by etcd 3.4 leaves the old members in the database, so
/// entries that share a peer URL count as one voter.
pub fn distinct_voters(members: &[Member]) -> Vec<&Member> {
    let mut voters: Vec<&Member> = Vec::new();
    for member in members.iter().filter(|member| !member.is_learner) {
        let mut known_urls = voters.iter().flat_map(|voter| &voter.peer_urls);
        if !known_urls.any(|url| member.peer_urls.contains(url)) {
            voters.push(member);
        }
    }
    voters
}
