//! The position of one archive's change log.

use rekindle_etcd::Revision;

/// The end of an archive's change log, and its relation to the watched timeline.
#[derive(Debug, Default)]
pub(in crate::machine) struct LogPosition {
    /// Last revision of the change log. `None` if the archive has no base backup.
    pub end: Option<Revision>,
    /// Whether the watch is known to continue the archive's timeline, as shown by a base backup or
    /// by the journal at startup. Cleared if another host writes to the archive.
    pub is_trusted: bool,
    /// Revision up to which the journal continues the archive's change log, even if the current
    /// watch does not.
    pub backlog: Option<Revision>,
    /// Whether part of the change log was erased or lost. The journal must not write the missing
    /// revisions again.
    pub has_hole: bool,
    /// Whether the cluster has left the archive's timeline. A gap before the next base backup then
    /// belongs to the new timeline.
    pub is_old_timeline: bool,
    /// The hashes of compactions up to this revision are stored already, or may cover key versions
    /// that no base backup of the timeline has. `None` before the first snapshot or compaction.
    pub hash_floor: Option<Revision>,
}

impl LogPosition {
    /// Whether the hash of the compaction at `revision` is new and can be verified.
    pub(crate) fn can_use_hash(&self, revision: Revision) -> bool {
        self.hash_floor.is_some_and(|floor| floor < revision)
    }
}
