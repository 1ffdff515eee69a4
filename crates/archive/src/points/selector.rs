//! The user's description of a restore point.

use crate::format::TimelineId;
use crate::format::header::Moment;
use crate::plan::entry::BaseEntry;
use rekindle_etcd::{ClusterId, Revision};

/// A restore point as the user names it: a position, and optionally where to look for it. The
/// default is the archive's newest restore point.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selector {
    /// The cluster to look in.
    pub cluster: Option<ClusterId>,
    /// The timeline to look in. The timelines that it continues are searched too.
    pub timeline: Option<TimelineId>,
    /// The file name of the only base backup to read. Useful if newer ones are corrupt.
    pub base: Option<String>,
    /// The position in the cluster's history.
    pub at: Position,
}

/// A position in a cluster's history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Position {
    /// The newest restore point.
    #[default]
    Latest,
    /// An exact revision.
    Revision(Revision),
    /// The state at a time.
    Time(Moment),
    /// The named or the newest base backup, without the change log after it.
    Base,
}

impl From<Position> for Selector {
    fn from(at: Position) -> Self {
        Self { at, ..Self::default() }
    }
}

impl Selector {
    /// A position in one cluster.
    pub fn in_cluster(cluster: ClusterId, at: Position) -> Self {
        Self { cluster: Some(cluster), ..at.into() }
    }

    /// A position in one timeline.
    pub fn in_timeline(timeline: TimelineId, at: Position) -> Self {
        Self { timeline: Some(timeline), ..at.into() }
    }

    /// A position that is reached from one base backup.
    pub fn in_base(base: &BaseEntry, at: Position) -> Self {
        Self { base: Some(base.file_name().to_owned()), ..at.into() }
    }

    /// Whether the selector names a cluster, a timeline or a base backup.
    pub fn has_scope(&self) -> bool {
        self.cluster.is_some() || self.names_timeline()
    }

    /// Whether the selector names a timeline, or a base backup and with it a timeline.
    pub fn names_timeline(&self) -> bool {
        self.timeline.is_some() || self.base.is_some()
    }

    /// Whether a base backup has the named cluster, timeline and file name. A detached timeline must
    /// be named.
    pub(super) fn is_in_scope(&self, base: &BaseEntry) -> bool {
        self.cluster.is_none_or(|cluster| cluster == base.cluster())
            && self.timeline.is_none_or(|timeline| timeline == base.timeline())
            && self.base.as_ref().is_none_or(|name| name == base.file_name())
            && (self.names_timeline() || !base.is_detached())
    }

    /// Whether a base backup is in scope, and is at the revision or not after the time.
    pub(super) fn matches(&self, base: &BaseEntry) -> bool {
        self.is_in_scope(base)
            && match self.at {
                Position::Latest | Position::Base => true,
                Position::Revision(revision) => base.revision() == revision,
                Position::Time(time) => base.time() <= time,
            }
    }
}
