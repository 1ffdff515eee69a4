//! Chooses the timeline that a snapshot belongs to.

use super::{BaseRequest, Contradiction, ContradictionKind, Origin};
use crate::archive::{Archive, BaseEntry, Listing, TimelineOrigin};
use crate::dispute::DISPUTES;
use crate::error::Error;
use crate::format::header::Moment;
use crate::format::{Facts, TimelineId};
use rekindle_etcd::{ClusterId, Revision};

/// The timeline chosen for a new base backup.
pub(super) enum Choice {
    /// The backup continues an existing timeline.
    GoesOn(TimelineId),
    /// The backup starts a new timeline.
    Begins(TimelineOrigin),
}

impl Choice {
    /// A new timeline whose parent's last base backup or log is contradicted by the cluster.
    pub(super) fn forks(
        request: &BaseRequest<'_>,
        (base, parent): (Revision, TimelineId),
        found: Contradiction,
    ) -> Self {
        let fork = found.agreed();
        // A log cannot change a record of the base backup before it.
        let is_of_log = found.kind != ContradictionKind::Changed || fork >= base;
        // If the watch was never interrupted, a restore cannot explain the contradiction.
        let (fork, reason) = match is_of_log && request.followed && request.log.is_some() {
            // A delete missing from the log shows up at a record of the base backup, which was
            // already verified.
            true => (fork.max(base), DISPUTES),
            false => (fork, "the cluster's data contradicts its last base backup"),
        };
        Self::Begins(TimelineOrigin { parent: Some(parent), fork, reason })
    }

    /// A new timeline that leaves its parent at an unknown revision.
    pub(super) fn leaves(parent: TimelineId) -> Self {
        Self::Begins(TimelineOrigin {
            parent: Some(parent),
            fork: Revision::default(),
            reason: "cannot confirm that the cluster's history continues from the change log in \
                     the archive",
        })
    }

    /// Returns the timeline's ID, and creates the timeline if necessary.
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

/// The base backup with the highest revision in a timeline.
pub(super) fn newest_base(listing: &Listing, timeline: TimelineId) -> Option<&BaseEntry> {
    let of_it = listing.bases.iter().filter(|base| base.header.facts.timeline == timeline);
    of_it.max_by_key(|base| base.header.facts.last)
}

/// Chooses the cluster's current timeline for a snapshot, unless the cluster was rolled back or
/// restored since its newest base backup. Concurrent base backups and unknown raft positions are
/// not evidence of that.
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
    // The revision at which the timelines diverge is unknown.
    Ok(Choice::Begins(TimelineOrigin { parent: Some(timeline), fork: Revision::default(), reason }))
}

/// Whether the raft index or term decreased, which never happens within a timeline. An etcd 3.4
/// database has no term, and between writes each member saves its index at different times
/// (`mvcc/kvstore.go`, `Commit`).
fn went_back(base: &Facts, snapshot: &rekindle_etcd::Facts) -> bool {
    let is_telling = snapshot.term.is_some() || snapshot.revision() != base.last;
    snapshot.consistent_index.is_some_and(|index| is_telling && index < base.index)
        || snapshot.term.is_some_and(|term| term < base.term)
}

/// Whether the revision grew faster than raft allows. A raft entry creates at most one revision,
/// and `etcdutl snapshot restore --bump-revision` compacts all that it skips.
fn was_bumped(base: &Facts, snapshot: &rekindle_etcd::Facts) -> bool {
    let entries = snapshot.consistent_index.map(|index| index.0.saturating_sub(base.index.0));
    let most = entries.and_then(|entries| base.last.later(entries));
    most.is_some() && snapshot.compaction.revision() > most
}
