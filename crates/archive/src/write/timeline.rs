//! Chooses the timeline that a snapshot belongs to.

use super::{BaseRequest, SnapshotOrigin};
use crate::catalog::dispute::DISPUTE_REASON;
use crate::catalog::timeline::{RESTORED_REASON, TimelineOrigin, UNCONFIRMED_REASON};
use crate::catalog::{Archive, Listing};
use crate::error::{Contradiction, ContradictionKind, Error};
use crate::format::header::Moment;
use crate::format::{ObjectFacts, TimelineId};
use crate::names::Epoch;
use crate::plan::entry::BaseEntry;
use rekindle_etcd::{ClusterId, Revision};

/// The timeline chosen for a new base backup.
pub(super) enum TimelineChoice {
    /// The backup continues an existing timeline.
    Continue(TimelineId),
    /// The backup starts a new timeline.
    Start(TimelineOrigin),
}

impl TimelineChoice {
    /// A new timeline whose parent's last base backup or log is contradicted by the cluster.
    pub(super) fn fork(
        request: &BaseRequest<'_>,
        (base, parent): (Revision, TimelineId),
        found: Contradiction,
    ) -> Self {
        let fork = found.last_agreed();
        // A log cannot change a record of the base backup before it.
        let is_of_log = found.kind != ContradictionKind::Changed || fork >= base;
        // If the watch was never interrupted, a restore cannot explain the contradiction.
        let (fork, reason) = match is_of_log && request.is_continuous && request.journal.is_some() {
            // A delete missing from the log shows up at a record of the base backup, which was
            // already verified.
            true => (fork.max(base), DISPUTE_REASON),
            false => (fork, "the cluster's data contradicts its last base backup"),
        };
        Self::Start(TimelineOrigin { parent: Some(parent), fork_revision: fork, reason })
    }

    /// A new timeline that leaves its parent at an unknown revision.
    pub(super) fn abandon(parent: TimelineId) -> Self {
        let reason = RESTORED_REASON;
        Self::Start(TimelineOrigin {
            parent: Some(parent),
            fork_revision: Revision::default(),
            reason,
        })
    }

    /// A new timeline that may continue its parent. Only a reader with the private key can tell.
    pub(super) fn unconfirmed(parent: TimelineId) -> Self {
        let reason = UNCONFIRMED_REASON;
        Self::Start(TimelineOrigin {
            parent: Some(parent),
            fork_revision: Revision::default(),
            reason,
        })
    }

    /// Whether the choice was made by [`Self::unconfirmed`].
    pub(super) fn is_unconfirmed(&self) -> bool {
        matches!(self, Self::Start(origin) if origin.reason == UNCONFIRMED_REASON)
    }

    /// Whether the cluster is known to have left an earlier timeline.
    pub(super) fn has_diverged(&self) -> bool {
        matches!(self, Self::Start(origin) if origin.parent.is_some()) && !self.is_unconfirmed()
    }

    /// Returns the timeline's ID, and creates the timeline if necessary.
    pub(super) fn open(
        &self,
        archive: &Archive,
        listing: &Listing,
        cluster: ClusterId,
        now: Moment,
    ) -> Result<TimelineId, Error> {
        let mut origin = match self {
            Self::Continue(timeline) => return Ok(*timeline),
            Self::Start(origin) => *origin,
        };
        // The same origin gives the same ID. If something has deleted that timeline's base backups,
        // its change log remains, and may have another history.
        while newest_base(listing, origin.id(cluster)).is_none()
            && archive.last_log_epoch(origin.id(cluster))? != Epoch::NONE
        {
            let parent = Some(origin.id(cluster));
            let reason = if origin.parent.is_some() { origin.reason } else { UNCONFIRMED_REASON };
            origin = TimelineOrigin { parent, fork_revision: Revision::default(), reason };
        }
        archive.ensure_timeline(cluster, origin, now)
    }
}

/// The base backup with the highest revision in a timeline.
pub(super) fn newest_base(listing: &Listing, timeline: TimelineId) -> Option<&BaseEntry> {
    let matching = listing.bases.iter().filter(|base| base.header.facts.timeline == timeline);
    matching.max_by_key(|base| base.header.facts.last)
}

/// Chooses the cluster's current timeline for a snapshot, unless the cluster was rolled back or
/// restored since its newest base backup. Concurrent base backups and unknown raft positions are
/// not evidence of that.
pub(super) fn choose(
    archive: &Archive,
    listing: &Listing,
    origin: &SnapshotOrigin,
    snapshot: &rekindle_etcd::Facts,
) -> Result<TimelineChoice, Error> {
    let current = archive.current_timeline(listing, origin.cluster)?;
    let is_current = |base: &&BaseEntry| Some(base.header.facts.timeline) == current;
    let mut newest_first = listing.bases.iter().rev().filter(is_current);
    let Some(newest) = newest_first.clone().next() else {
        return Ok(TimelineChoice::Start(TimelineOrigin {
            parent: None,
            fork_revision: Revision::default(),
            reason: "first base backup of the cluster",
        }));
    };
    let before = newest_first.find(|base| base.header.facts.ended_at < origin.state_at);
    let timeline = newest.header.facts.timeline;
    let reason = match before.map(|base| &base.header.facts) {
        Some(base) if raft_position_decreased(base, snapshot) && !origin.is_linearizable => {
            return Err(Error::Lagging);
        }
        Some(base) if raft_position_decreased(base, snapshot) => {
            "the cluster was restored: its state is older than the newest base backup"
        }
        Some(base) if was_bumped(base, snapshot) => {
            "the cluster was restored: its revision was bumped"
        }
        _ => return Ok(TimelineChoice::Continue(timeline)),
    };
    // The revision at which the timelines diverge is unknown.
    Ok(TimelineChoice::Start(TimelineOrigin {
        parent: Some(timeline),
        fork_revision: Revision::default(),
        reason,
    }))
}

/// Whether etcd may have restarted from a state before `base`, and then reached its revision again.
/// Such a restart causes an election.
pub(super) fn may_have_restarted_before(
    request: &BaseRequest<'_>,
    base: &BaseEntry,
    snapshot: &rekindle_etcd::Facts,
) -> Result<bool, Error> {
    let base = &base.header.facts;
    let received = request.journal.map_or(Ok(None), |journal| journal.received_at(base.last))?;
    let has_changed = snapshot.revision() > base.last || received > Some(base.state_at);
    Ok(has_changed && snapshot.term.is_some_and(|term| term != base.term))
}

/// Whether the raft index or term decreased, which never happens within a timeline. An etcd 3.4
/// database has no term, and between writes each member saves its index at different times
/// (`mvcc/kvstore.go`, `Commit`).
fn raft_position_decreased(base: &ObjectFacts, snapshot: &rekindle_etcd::Facts) -> bool {
    let is_telling = snapshot.term.is_some_and(rekindle_etcd::RaftTerm::is_known)
        || snapshot.revision() != base.last;
    snapshot.consistent_index.is_some_and(|index| is_telling && index < base.index)
        || snapshot.term.is_some_and(|term| term < base.term)
}

/// Whether the revision grew faster than raft allows. A raft entry creates at most one revision,
/// and `etcdutl snapshot restore --bump-revision` compacts all that it skips.
fn was_bumped(base: &ObjectFacts, snapshot: &rekindle_etcd::Facts) -> bool {
    let entries = snapshot.consistent_index.map(|index| index.0.saturating_sub(base.index.0));
    let most = entries.and_then(|entries| base.last.later(entries));
    most.is_some() && snapshot.compaction.revision() > most
}
