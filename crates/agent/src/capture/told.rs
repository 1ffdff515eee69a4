//! The messages and status that capture reports to its caller.

use super::{Disagreement, Notice};
use rekindle_archive::BaseWritten;
use rekindle_archive::format::header::Moment;
use rekindle_client::Endpoint;
use rekindle_etcd::{ClusterId, MemberId, Revision};
use std::time::Duration;

/// A message from a running capture.
#[derive(Debug)]
pub enum Told {
    /// A notice from the state machine.
    Notice(Notice),
    /// The cluster's membership has changed.
    Members {
        /// The endpoints now in use.
        endpoints: Vec<Endpoint>,
    },
    /// The cluster is unreachable at startup. Capture waits for it and uploads the journal
    /// meanwhile.
    ClusterAway {
        /// The error message.
        cause: String,
        /// Last revision in this host's journal.
        until: Revision,
    },
    /// The watch failed, and will be retried.
    WatchFailed {
        /// The error message.
        cause: String,
    },
    /// Some endpoints belong to a different cluster and are ignored.
    Strangers {
        /// The ignored endpoints.
        endpoints: Vec<Endpoint>,
    },
    /// The cluster requires authentication, and the credentials are missing or no longer valid. No
    /// base backup is possible, so users and passwords are not backed up.
    NoUser,
    /// The spool is full, so changes are buffered in memory. They are lost if the process ends
    /// while an archive is unreachable.
    SpoolFull,
    /// A snapshot failed.
    SnapshotFailed {
        /// The error message.
        cause: String,
    },
    /// Writing to an archive failed, and will be retried.
    ArchiveFailed {
        /// Index of the archive.
        archive: usize,
        /// The error message.
        cause: String,
    },
    /// An archive is writable again after a failure.
    ArchiveBack {
        /// Index of the archive.
        archive: usize,
    },
    /// Another host is writing to an archive. This host takes over if that host stops.
    StandingBy {
        /// Index of the archive.
        archive: usize,
        /// Name of the host that is writing.
        host: String,
    },
    /// This host is now the archive's writer.
    Writing {
        /// Index of the archive.
        archive: usize,
    },
    /// A base backup was written.
    Base {
        /// Index of the archive.
        archive: usize,
        /// Details of the base backup.
        written: Box<BaseWritten>,
    },
    /// A base backup failed.
    BaseFailed {
        /// Index of the archive.
        archive: usize,
        /// The cause of the failure.
        error: rekindle_archive::Error,
    },
    /// Part of an archive or the journal is unreadable. The base backup is written without it.
    Unreadable {
        /// Index of the archive.
        archive: usize,
        /// The unreadable object and the error.
        cause: String,
    },
    /// The members reported their HashKV, and all comparable hashes are equal.
    Witnesses {
        /// Number of members that reported a hash.
        members: usize,
        /// The revision that was hashed.
        revision: Revision,
        /// Members that had not reached the revision.
        lagging: Vec<MemberId>,
    },
    /// The members' hashes differ.
    Disagreement(Disagreement),
    /// The HashKV check could not run.
    NoWitness {
        /// The error message.
        cause: String,
    },
    /// The member hashes could not be stored in an archive.
    WitnessFailed {
        /// Index of the archive.
        archive: usize,
        /// The cause of the failure.
        error: rekindle_archive::Error,
    },
    /// An archive has received the changes that it missed before the cluster left its timeline.
    Brought {
        /// Index of the archive.
        archive: usize,
        /// Cluster ID of the old timeline.
        cluster: ClusterId,
        /// Last revision of the old timeline.
        until: Revision,
    },
    /// Shutdown has started. Received changes are written first.
    Stopping,
    /// A periodic progress report.
    Status(Status),
}

/// Progress of a capture.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The last revision received.
    pub head: Option<Revision>,
    /// Known lag behind the cluster, in revisions.
    pub behind: i64,
    /// Lower bound on how long the lag has lasted.
    pub behind_for: Duration,
    /// Time since the cluster's last message, or `None` if there has been no message.
    pub silent_for: Option<Duration>,
    /// Whether the cluster has been silent for so long that continuous backup counts as stopped.
    pub is_silent: bool,
    /// Progress of each archive.
    pub archives: Vec<ArchiveStatus>,
}

impl Status {
    /// Returns the last revision that every archive covers with both a base backup and its change
    /// log. An archive that another host writes to needs nothing from this journal.
    pub(super) fn settled(&self) -> Option<Revision> {
        let settled = |archive: &ArchiveStatus| match archive.stands_by {
            true => self.head,
            false => Some(archive.base?.0.min(archive.written?)),
        };
        self.archives.iter().map(settled).min().flatten()
    }
}

/// Progress of one archive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveStatus {
    /// The last revision that is durably stored in the archive.
    pub written: Option<Revision>,
    /// Whether another host is writing to the archive.
    pub stands_by: bool,
    /// Uncompressed bytes of the records that this capture has written to the change log.
    pub record_bytes: u64,
    /// Bytes that those records occupy in storage.
    pub stored_bytes: u64,
    /// Revision and time of the newest base backup that this host knows of.
    pub base: Option<(Revision, Moment)>,
    /// Revision of this capture's last base backup, if it verified that the archive equals the
    /// cluster.
    pub proven: Option<Revision>,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A standby must trim its journal, which would otherwise keep unencrypted secrets for as long
    /// as it runs.
    #[test]
    fn an_archive_that_another_host_writes_into_needs_nothing_old() {
        let at = |number| Revision::new(number).unwrap();
        let away = ArchiveStatus::default();
        let of_another = ArchiveStatus { stands_by: true, ..away.clone() };
        let own =
            ArchiveStatus { base: Some((at(5), Moment(0))), written: Some(at(7)), ..away.clone() };
        let check = |archives: &[&ArchiveStatus], want: Option<i64>| {
            let archives = archives.iter().copied().cloned().collect();
            let status = Status { head: Some(at(9)), archives, ..Status::default() };
            assert_eq!(status.settled(), want.map(at));
        };
        check(&[&of_another], Some(9));
        check(&[&of_another, &own], Some(5));
        check(&[&own, &away], None);
    }
}
