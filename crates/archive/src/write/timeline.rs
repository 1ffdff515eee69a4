//! Which history of a cluster a snapshot belongs to.

use super::{BaseRequest, Contradiction, ContradictionKind, Origin};
use crate::archive::{Archive, BaseEntry, Listing, TimelineOrigin};
use crate::dispute::DISPUTES;
use crate::error::Error;
use crate::format::header::Moment;
use crate::format::{Facts, TimelineId};
use rekindle_etcd::{ClusterId, Revision};

/// A timeline.
pub(super) enum Choice {
    /// One that is there.
    GoesOn(TimelineId),
    /// One that begins.
    Begins(TimelineOrigin),
}

impl Choice {
    /// One that leaves another, whose last base or log the cluster contradicts.
    pub(super) fn forks(
        request: &BaseRequest<'_>,
        (base, parent): (Revision, TimelineId),
        found: Contradiction,
    ) -> Self {
        let fork = found.agreed();
        // No log changes a record of the base before it.
        let is_of_log = found.kind != ContradictionKind::Changed || fork >= base;
        // No restore explains it where a watch went on all the time.
        let (fork, reason) = match is_of_log && request.followed && request.log.is_some() {
            // A delete that the log lacks shows at a record of the base, which was compared itself.
            true => (fork.max(base), DISPUTES),
            false => (fork, "the cluster's data contradicts its last base backup"),
        };
        Self::Begins(TimelineOrigin { parent: Some(parent), fork, reason })
    }

    /// One that leaves another, of which nobody knows where.
    pub(super) fn leaves(parent: TimelineId) -> Self {
        Self::Begins(TimelineOrigin {
            parent: Some(parent),
            fork: Revision::default(),
            reason: "cannot confirm that the cluster continues the captured change log",
        })
    }

    /// Its id; it is made if it is not there.
    pub(super) fn open(
        &self,
        archive: &Archive,
        cluster: ClusterId,
        now: Moment,
    ) -> Result<TimelineId, Error> {
        match self {
            Self::GoesOn(timeline) => Ok(*timeline),
            Self::Begins(origin) => archive.timeline(cluster, *origin, now),
        }
    }
}

/// The base of a timeline that has got furthest.
pub(super) fn newest_base(listing: &Listing, timeline: TimelineId) -> Option<&BaseEntry> {
    let of_it = listing.bases.iter().filter(|base| base.header.facts.timeline == timeline);
    of_it.max_by_key(|base| base.header.facts.last)
}

/// The timeline that a snapshot belongs to: that of the cluster's newest base, unless the cluster
/// went back behind it, as one that was restored has. Bases that were being made at the same time
/// say nothing of that, nor does a position that is not known.
pub(super) fn choose(
    archive: &Archive,
    listing: &Listing,
    origin: &Origin,
    snapshot: &rekindle_etcd::Facts,
) -> Result<Choice, Error> {
    let current = archive.current_timeline(listing, origin.cluster)?;
    let is_current = |base: &&BaseEntry| Some(base.header.facts.timeline) == current;
    let mut newest_first = listing.bases.iter().rev().filter(is_current);
    let Some(newest) = newest_first.clone().next() else {
        return Ok(Choice::Begins(TimelineOrigin {
            parent: None,
            fork: Revision::default(),
            reason: "first base backup of the cluster",
        }));
    };
    let before = newest_first.find(|base| base.header.facts.ended < origin.state);
    let timeline = newest.header.facts.timeline;
    let reason = match before.map(|base| &base.header.facts) {
        Some(base) if went_back(base, snapshot) && !origin.current => return Err(Error::Lagging),
        Some(base) if went_back(base, snapshot) => {
            "the cluster was restored: its state is older than the newest base backup"
        }
        Some(base) if was_bumped(base, snapshot) => {
            "the cluster was restored: its revision was bumped"
        }
        _ => return Ok(Choice::GoesOn(timeline)),
    };
    // Where it parts is not known.
    Ok(Choice::Begins(TimelineOrigin { parent: Some(timeline), fork: Revision::default(), reason }))
}

/// Neither falls within a history. The database of etcd 3.4 has no term, and between two writes its members note the index at
/// times of their own (`mvcc/kvstore.go`, `Commit`).
fn went_back(base: &Facts, snapshot: &rekindle_etcd::Facts) -> bool {
    let is_telling = snapshot.term.is_some() || snapshot.revision() != base.last;
    snapshot.consistent_index.is_some_and(|index| is_telling && index < base.index)
        || snapshot.term.is_some_and(|term| term < base.term)
}

/// An entry of raft's log makes one revision at most, and `etcdutl snapshot restore --bump-revision` compacts all that it skips.
fn was_bumped(base: &Facts, snapshot: &rekindle_etcd::Facts) -> bool {
    let entries = snapshot.consistent_index.map(|index| index.0.saturating_sub(base.index.0));
    let most = entries.and_then(|entries| base.last.later(entries));
    most.is_some() && snapshot.compaction.revision() > most
}
