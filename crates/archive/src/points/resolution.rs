//! The answers to a selector.

use super::catalog::ClusterSpan;
use super::forks::Fork;
use super::selector::Selector;
use crate::error::Error;
use crate::format::TimelineId;
use crate::format::header::Moment;
use crate::format::segment::RevisionTime;
use crate::plan::entry::BaseEntry;
use rekindle_etcd::{ClusterId, Revision};

/// The answer to a selector.
#[derive(Debug)]
pub struct Resolution {
    /// What was found.
    pub outcome: Outcome,
    /// What the user should know about the search.
    pub notes: Vec<Note>,
}

/// What a selector names in an archive.
#[derive(Debug)]
pub enum Outcome {
    /// Exactly one restore point.
    Point(Box<ResolvedPoint>),
    /// Several restore points, of which the user must choose one.
    Ambiguous(Ambiguity),
    /// No restore point.
    Unavailable(Reason),
}

/// The base backup and revision that a selector resolves to.
#[derive(Clone, Debug)]
pub struct ResolvedPoint {
    /// The base backup to read.
    pub entry: BaseEntry,
    /// The target revision, if it is not the base backup's own. It may be earlier or later.
    pub target: Option<Revision>,
    /// If the selector is a time: the newest revision after the target that may also have been
    /// written before that time.
    pub uncertain_until: Option<Revision>,
    /// Whether the position was moved back to this point, because a recovery gave up what follows.
    pub has_given_up_later: bool,
}

impl ResolvedPoint {
    pub(super) fn new(entry: &BaseEntry, revision: Revision) -> Self {
        let target = Some(revision).filter(|revision| *revision != entry.revision());
        Self { entry: entry.clone(), target, uncertain_until: None, has_given_up_later: false }
    }

    /// The revision of the restore point.
    pub fn revision(&self) -> Revision {
        self.target.unwrap_or(self.entry.revision())
    }

    /// The timeline of the restore point.
    pub fn timeline(&self) -> TimelineId {
        self.entry.timeline()
    }
}

/// A remark on how a selector was resolved.
#[derive(Debug)]
pub enum Note {
    /// The selector names no cluster, and one of several was chosen.
    ClusterChosen {
        /// The chosen cluster.
        cluster: ClusterId,
        /// The other clusters or their histories.
        others: Vec<ClusterSpan>,
    },
    /// The revision was taken from a restored cluster, but earlier clusters have it too.
    RevisionAfterRestore {
        /// The restored cluster.
        cluster: ClusterId,
        /// The requested revision.
        revision: Revision,
        /// The same revision in each earlier cluster.
        earlier: Vec<Selector>,
    },
    /// The cluster that a recovery created had no backup, so the point that it was restored from
    /// was chosen.
    RestoredWithoutBackup {
        /// The restored cluster.
        cluster: ClusterId,
        /// The revision that it was restored from.
        revision: Revision,
        /// The last of the later revisions, which the recovery gave up.
        given_up: Selector,
    },
    /// A history ran at the requested time, but a recovery or a rollback has discarded it.
    Discarded(Selector),
    /// A history record cannot be used, for this reason.
    RecordIgnored(String),
    /// A later base backup may have a revision closer to the time, but it cannot be read.
    LaterBaseUnreadable(Error),
}

/// Why a selector names no restore point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The archive has no backup of the named cluster.
    NoCluster(ClusterId),
    /// No base backup matches this selector, which has the inferred cluster.
    NoBase(Selector),
    /// The time is before everything in the selector's scope.
    TooEarly {
        /// The selector, with the inferred cluster.
        selector: Selector,
        /// The time of the first base backup in scope.
        first: Moment,
    },
    /// Neither a base backup nor the change log has the revision.
    NoRevision {
        /// The requested revision.
        revision: Revision,
        /// The nearest earlier revision that can be restored.
        nearest: Option<Revision>,
    },
    /// The position is outside the named base backup and its change log.
    OutsideBase {
        /// The revision of the base backup.
        first: Revision,
        /// The last revision of its change log.
        last: Revision,
    },
    /// A base backup whose header cannot be read may be the right one.
    Unreadable {
        /// The number of such base backups.
        count: usize,
        /// The error of the first one.
        first_error: String,
        /// The file name of the best readable base backup.
        readable: String,
    },
}

/// A selector that fits several restore points.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ambiguity {
    /// What makes the selector ambiguous.
    pub cause: AmbiguityCause,
    /// The histories that it may mean, in the order in which they started. Empty if the cause itself
    /// names the alternatives, or if the histories cannot be read.
    pub choices: Vec<Choice>,
}

impl Ambiguity {
    /// The span of the recommended history.
    pub(super) fn recommended(&self) -> Option<ClusterSpan> {
        self.choices.iter().find(|choice| choice.is_recommended).map(|choice| choice.span)
    }

    /// Recommends the history with this span instead, or none.
    pub(super) fn recommending(mut self, span: Option<ClusterSpan>) -> Self {
        for choice in &mut self.choices {
            choice.is_recommended = Some(choice.span) == span;
        }
        self
    }
}

/// What makes a selector ambiguous.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AmbiguityCause {
    /// Several clusters have a matching base backup.
    Clusters,
    /// Several timelines of one cluster have a base backup at this revision.
    BasesAtRevision(Revision),
    /// Several clusters or timelines can restore this revision.
    Revision(Revision),
    /// Another timeline has later changes from before the time. A `capture` that was stalled during
    /// a `save` continues its own timeline until its next base backup.
    Overlap {
        /// The timeline of the newest base backup before the time.
        timeline: TimelineId,
        /// The time of that base backup.
        saved_at: Moment,
        /// The revision of `timeline` at the requested time.
        revision: Revision,
        /// The other timeline.
        other: TimelineId,
        /// The revision of `other` at the requested time.
        later: RevisionTime,
    },
    /// A history record is corrupt, and may have decided between the histories.
    CorruptRecord,
    /// This cluster is the last one, but was restored on other hosts, and may be only a copy.
    RestoredElsewhere(ClusterId),
    /// A record has given up this cluster, but it has run again.
    Returned(ClusterId),
    /// The newest history lacks writes of an earlier one, and no record has chosen between them.
    Forked(Fork),
    /// An older timeline reached a higher revision than the newest one.
    LongerTimeline {
        /// The time of the newest timeline's first base backup.
        started: Moment,
        /// The last revision of the newest timeline.
        last: Revision,
        /// The older timeline.
        older: TimelineId,
        /// The last revision of the older timeline.
        reached: Revision,
        /// Whether both timelines may be one history, although that cannot be confirmed.
        may_be_one_history: bool,
    },
}

/// One history that an ambiguous selector may mean.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    /// The selector that names the requested point in this history.
    pub selector: Selector,
    /// The period during which the history was backed up.
    pub span: ClusterSpan,
    /// Whether the history is proven to have started with a restore.
    pub is_restored: bool,
    /// The number of keys at `counted_at`.
    pub keys: u64,
    /// The last revision, unless the change log is too long to count the keys or cannot be read.
    pub counted_at: Revision,
    /// Whether the user most likely wants this history.
    pub is_recommended: bool,
}
