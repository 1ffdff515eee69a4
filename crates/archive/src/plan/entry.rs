//! The listing entry of a base backup, which plans are computed from.

use crate::format::TimelineId;
use crate::format::header::{Header, Moment};
use rekindle_etcd::{ClusterId, Revision};

/// A base backup as listed in the archive, without its body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BaseEntry {
    /// The object name, relative to the archive.
    pub name: String,
    /// The size of the object in bytes.
    pub bytes: u64,
    /// The object's parsed header.
    pub header: Header,
}

impl BaseEntry {
    /// The revision that the base backup restores.
    pub fn revision(&self) -> Revision {
        self.header.facts.last
    }

    /// The timeline that the base backup belongs to.
    pub fn timeline(&self) -> TimelineId {
        self.header.facts.timeline
    }

    /// The cluster that was backed up.
    pub fn cluster(&self) -> ClusterId {
        self.header.facts.cluster
    }

    /// The time at which, or shortly before which, the cluster had this state.
    pub fn time(&self) -> Moment {
        self.header.facts.state_at
    }

    /// The last part of the object name, by which users select the base backup.
    pub fn file_name(&self) -> &str {
        self.name.rsplit('/').next().unwrap_or_default()
    }

    /// Whether the base backup also holds this earlier revision, because etcd had not compacted
    /// it. The first revision is an empty etcd, and has no record.
    pub(crate) fn holds_earlier(&self, revision: Revision) -> bool {
        Revision::FIRST < revision
            && revision < self.revision()
            && self.header.facts.compact <= Some(revision)
    }
}
