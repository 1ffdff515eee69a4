//! What an agent knows about objects that something else has deleted from an archive.

use super::ClusterState;
use jiff::Timestamp;

/// The state of the checks for deleted objects in one archive.
#[derive(Clone, Debug, Default)]
pub struct Deletions {
    /// The oldest object of each kind that the newest restore point needs, oldest first.
    pub probes: Vec<String>,
    /// Whether one of `probes`, or the last files of a host, were not found since the last listing.
    pub has_failed_probe: bool,
    /// The archive's last revision when nothing was last found missing.
    pub intact_at: Option<i64>,
    /// Whether the last listing lacked an object that the newest restore point needs.
    pub lacks_objects: bool,
    /// Whether the newest restore point needs an object in cold storage. That is no loss.
    pub is_cold: bool,
    /// Whether small files are missing that may be written back.
    pub lacks_files: bool,
    /// Whether something is missing, and someone may still be deleting the archive.
    pub is_in_progress: bool,
    /// Whether objects of the known loss are missing, and not only corrupt.
    pub has_lost_objects: bool,
    /// The time when a small file was last found deleted, and its name. A loss replaces this.
    pub deleted_file: Option<(Timestamp, String)>,
}

impl Deletions {
    /// Whether something else is known to have deleted objects.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.lacks_objects || self.has_lost_objects
    }

    /// Whether there is a sign of deleted objects, which explains other missing ones.
    pub(crate) fn is_noticed(&self) -> bool {
        self.has_failed_probe || self.is_in_progress || self.is_confirmed()
    }
}

impl ClusterState {
    /// Records that an archive was just found to have what its newest restore point needs.
    pub(crate) fn confirm_intact(&mut self, place: &str) {
        let newest = self.newest_point(place).and_then(|point| point.revision);
        if let Some(listing) = self.listings.get_mut(place) {
            listing.deletions.intact_at = newest.or(listing.deletions.intact_at);
        }
    }
}
