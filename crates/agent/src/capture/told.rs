//! What capture tells whoever looks on.

use super::{Disagreement, Notice};
use rekindle_archive::BaseWritten;
use rekindle_archive::format::header::Moment;
use rekindle_client::Endpoint;
use rekindle_etcd::{ClusterId, MemberId, Revision};
use std::time::Duration;

/// What is told of it while it works.
#[derive(Debug)]
pub enum Told {
    /// What the machine noticed.
    Notice(Notice),
    /// The cluster has other members than before.
    Members {
        /// Where it is asked now.
        endpoints: Vec<Endpoint>,
    },
    /// The cluster does not answer. It is waited for, and archives get what came of it before.
    ClusterAway {
        /// Why.
        cause: String,
        /// The last revision that this host has of it.
        until: Revision,
    },
    /// The cluster cannot be watched now.
    WatchFailed {
        /// Why.
        cause: String,
    },
    /// Endpoints are of another cluster than the others, and are left out.
    Strangers {
        /// They.
        endpoints: Vec<Endpoint>,
    },
    /// The cluster wants a user, and none was given, or his password has changed: no base can be made, so nothing has its users
    /// and passwords.
    NoUser,
    /// The spool has no room: what has come is kept in memory, and is lost with this process where an archive is away.
    SpoolFull,
    /// A snapshot could not be had.
    SnapshotFailed {
        /// Why.
        cause: String,
    },
    /// An archive cannot be written into now.
    ArchiveFailed {
        /// Its number.
        archive: usize,
        /// Why.
        cause: String,
    },
    /// It can again.
    ArchiveBack {
        /// Its number.
        archive: usize,
    },
    /// Another host writes into an archive: this one takes over when it falls silent.
    StandingBy {
        /// The archive's number.
        archive: usize,
        /// That host.
        host: String,
    },
    /// This host writes into an archive now.
    Writing {
        /// Its number.
        archive: usize,
    },
    /// A base was made.
    Base {
        /// The archive's number.
        archive: usize,
        /// What it is.
        written: Box<BaseWritten>,
    },
    /// A base could not be made.
    BaseFailed {
        /// The archive's number.
        archive: usize,
        /// Why.
        error: rekindle_archive::Error,
    },
    /// Something of an archive, or of the journal, cannot be read; a base is made without it.
    Unreadable {
        /// The archive's number.
        archive: usize,
        /// What, and why.
        cause: String,
    },
    /// Members have said their HashKV of a revision, and agree as far as they can be compared.
    Witnesses {
        /// So many.
        members: usize,
        /// That revision.
        revision: Revision,
        /// Those that had not come so far.
        lagging: Vec<MemberId>,
    },
    /// Members contradict each other.
    Disagreement(Disagreement),
    /// Members could not be asked for their HashKV.
    NoWitness {
        /// Why.
        cause: String,
    },
    /// What they have said could not be kept in an archive.
    WitnessFailed {
        /// The archive's number.
        archive: usize,
        /// Why.
        error: rekindle_archive::Error,
    },
    /// An archive got what it had been away for when the cluster became another one.
    Brought {
        /// The archive's number.
        archive: usize,
        /// The cluster as it was.
        cluster: ClusterId,
        /// The last revision that came of it.
        until: Revision,
    },
    /// It is to end: what has come is written first.
    Stopping,
    /// How far it is, now and then.
    Status(Status),
}

/// How far it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The last revision that has come.
    pub head: Option<Revision>,
    /// So many revisions the cluster is ahead of it, as far as is known.
    pub behind: i64,
    /// For so long, at least.
    pub behind_for: Duration,
    /// For how long the cluster has not said anything; none: it never has.
    pub silent_for: Option<Duration>,
    /// That is too long: it is not followed.
    pub is_silent: bool,
    /// How far each archive is.
    pub archives: Vec<ArchiveStatus>,
}

impl Status {
    /// The last revision that every archive has, in a base and all before that. One that another host writes into needs nothing
    /// old of this one.
    pub(super) fn settled(&self) -> Option<Revision> {
        let settled = |archive: &ArchiveStatus| match archive.stands_by {
            true => self.head,
            false => Some(archive.base?.0.min(archive.written?)),
        };
        self.archives.iter().map(settled).min().flatten()
    }
}

/// How far an archive is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveStatus {
    /// The last revision that it has for good.
    pub written: Option<Revision>,
    /// Another host writes into it.
    pub stands_by: bool,
    /// Bytes of the records that this capture has written into its log, before compression.
    pub record_bytes: u64,
    /// What they take in the store.
    pub stored_bytes: u64,
    /// Its newest base, as far as this host knows, and when that was the cluster's.
    pub base: Option<(Revision, Moment)>,
    /// The revision of the last base that this capture made, if that found it equal to the cluster.
    pub proven: Option<Revision>,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stand-by never forgot anything: its journal kept secrets unencrypted for as long as it ran.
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
