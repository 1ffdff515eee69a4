//! Explains why etcd cannot start on a data directory, and chooses the way to recover.

use crate::health::{Finding, FindingKind};
use crate::remedy::{Action, Remedy};
use rekindle_ops::source::WalFault;

/// The state of a stopped member's files that keeps etcd from working.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Corruption {
    /// The files could not be inspected, for this reason.
    Unreadable(String),
    /// Neither meta page of the database is valid.
    MetaPages,
    /// The database file ends before its last page. The text is the first error.
    Truncated(String),
    /// A page with keys is corrupt. The text is the first error.
    Page(String),
    /// A value in the database cannot be decoded. The text is the first error.
    Value(String),
    /// All keys are readable, but the list of free pages is wrong. The text is the first error.
    Freelist(String),
    /// The database file is empty or missing.
    NoDatabase {
        /// Whether the WAL or a snap.db file has everything that etcd needs to rebuild it.
        can_rebuild: bool,
    },
    /// The database is older than the raft snapshot, and there is no snap.db file to replace it.
    NoSnapshotDatabase {
        /// The database's consistent index.
        applied: u64,
        /// The index of the raft snapshot.
        snapshot: u64,
    },
    /// The database is older than the raft snapshot, and the WAL is unusable too.
    OutdatedWithoutWal {
        /// The database's consistent index.
        applied: u64,
        /// The index of the newest raft snapshot.
        snapshot: u64,
        /// What is wrong with the WAL.
        fault: WalFault,
    },
    /// The WAL is corrupt or incomplete.
    Wal(WalFault),
    /// A .snap file is corrupt or missing.
    RaftSnapshot {
        /// Whether the WAL reaches back to an older snapshot, or to the start of the cluster.
        can_start: bool,
    },
}

const NO_SNAP_DB: &str =
    "\"failed to find database snapshot file (snap: snapshot file doesn't exist)\"";

impl Corruption {
    /// The description of the state, and the messages that etcd prints for it.
    fn describe(&self) -> (String, &'static str) {
        match self {
            Self::Unreadable(why) => (why.clone(), ""),
            Self::MetaPages => (
                "both meta pages of the database are invalid".to_owned(),
                "\"invalid database\", \"checksum error\" or \"file size too small\"",
            ),
            Self::Truncated(first) => (
                format!("the database file is truncated ({first})"),
                "\"unexpected fault address\" or \"file size too small\"",
            ),
            Self::Page(first) => (
                format!("the database is corrupt ({first})"),
                "\"assertion failed: Page expected to be\", \"freepages: failed to get all \
                 reachable pages\" or \"unexpected fault address\"",
            ),
            Self::Value(first) => (
                format!("the database is corrupt ({first})"),
                "\"failed to unmarshal\" or \"cannot unmarshal\"",
            ),
            Self::Freelist(first) => (
                format!("the database is corrupt, but all its keys are readable ({first})"),
                "\"invalid freelist page\" or \"already freed\"",
            ),
            Self::NoDatabase { can_rebuild } => (
                "the database file is empty or missing".to_owned(),
                if *can_rebuild { "" } else { NO_SNAP_DB },
            ),
            Self::NoSnapshotDatabase { applied, snapshot } => (
                format!(
                    "the database (consistent index {applied}) is older than the raft snapshot \
                     (index {snapshot}), and {snapshot:016x}.snap.db is missing"
                ),
                NO_SNAP_DB,
            ),
            Self::OutdatedWithoutWal { applied, snapshot, fault } => (
                format!(
                    "the database (consistent index {applied}) is older than the raft snapshot \
                     (index {snapshot}), and {fault}"
                ),
                wal_messages(fault),
            ),
            Self::Wal(fault) => (fault.to_string(), wal_messages(fault)),
            Self::RaftSnapshot { can_start } => (
                "the newest raft snapshot (.snap file) is corrupt or missing".to_owned(),
                match can_start {
                    true => "",
                    false => "\"wal: file not found\" or \"wal: slice bounds out of range\"",
                },
            ),
        }
    }

    fn remedy(&self, can_replace: bool) -> Remedy {
        match self {
            Self::Unreadable(_) => {
                remedy![
                    "run ",
                    Action::Status,
                    " for details. If the data is lost, run ",
                    Action::Replace,
                    " if the other members have a quorum, or ",
                    Action::Recover,
                    " if not"
                ]
            }
            _ if can_replace => {
                remedy![
                    "run ",
                    Action::Replace,
                    " on this host. The other members are healthy and have a quorum, so no data \
                     is lost"
                ]
            }
            Self::NoDatabase { can_rebuild: true } => {
                remedy![
                    "start etcd, which rebuilds the database from the member's other files. If \
                     that fails, run ",
                    Action::Recover
                ]
            }
            Self::NoDatabase { can_rebuild: false } => {
                remedy![
                    "run ",
                    Action::Recover,
                    ", which restores the newest backup or another member's data. No healthy \
                     member was found"
                ]
            }
            Self::MetaPages | Self::Truncated(_) | Self::Page(_) | Self::Value(_) => {
                remedy![
                    "run ",
                    Action::Recover,
                    " if you have a backup, or if another member has intact data. No healthy \
                     member was found. Otherwise stop etcd, run ",
                    Action::Salvage,
                    " to recover the readable keys, then ",
                    Action::MoveData,
                    " and ",
                    Action::RestoreSalvaged,
                    ", with the revision bump that the salvage advises. This creates a cluster of \
                     one member"
                ]
            }
            Self::OutdatedWithoutWal { .. } => {
                remedy![
                    "the database lacks later writes, so run ",
                    Action::Recover,
                    " if you have a backup, or if another member has intact data. No healthy \
                     member was found. Otherwise stop etcd, run ",
                    Action::Salvage,
                    " to see what is lost, then ",
                    Action::MoveData,
                    " and ",
                    Action::RestoreSalvaged,
                    ", with the revision bump that the salvage advises. This creates a cluster of \
                     one member"
                ]
            }
            Self::NoSnapshotDatabase { .. } => {
                remedy![
                    "restore from this directory: stop etcd, run ",
                    Action::MoveData,
                    ", then ",
                    Action::RestoreDirectory,
                    ". This loses the writes that the database lacks. To keep the simple ones \
                     from the WAL, first run ",
                    Action::Salvage,
                    ", and restore with ",
                    Action::RestoreSalvaged,
                    " instead. No healthy member was found, but if another member or a backup has \
                     newer data, run ",
                    Action::Recover
                ]
            }
            Self::Freelist(_) | Self::Wal(_) | Self::RaftSnapshot { .. } => {
                remedy![
                    "restore from this directory, because the keys in its database are readable: \
                     stop etcd, run ",
                    Action::MoveData,
                    ", then ",
                    Action::RestoreDirectory,
                    ". This creates a cluster of one member, and loses any writes that were only \
                     in the WAL. No healthy member was found, but if another member or a backup \
                     has newer data, run ",
                    Action::Recover,
                    " instead"
                ]
            }
        }
    }

    /// The finding for the data directory at `path`. `can_replace` says whether the other members
    /// have a quorum and all of this member's data.
    pub(super) fn finding(&self, path: &str, can_replace: bool) -> Finding {
        let (state, messages) = self.describe();
        if *self == (Self::RaftSnapshot { can_start: true }) {
            let remedy = remedy![
                "start etcd, which replays the WAL instead. If it fails with \"wal: slice bounds \
                 out of range\", run ",
                Action::Replace,
                " if the other members have a quorum. If not, run ",
                Action::MoveData,
                " and ",
                Action::RestoreDirectory
            ];
            let message = format!("{path}: {state}");
            return Finding::new(FindingKind::RaftSnapshot, message, remedy);
        }
        let mut message = format!("the data in {path} is corrupt or unreadable: {state}");
        if !messages.is_empty() {
            message += &format!(". etcd typically fails with {messages}");
        }
        let mut remedy = self.remedy(can_replace);
        if let Self::Wal(WalFault::Missing)
        | Self::OutdatedWithoutWal { fault: WalFault::Missing, .. } = self
        {
            remedy = remedy.then(
                ". If the WAL is in another directory, change nothing, and repeat this check with \
                 --wal-dir",
            );
        }
        Finding::new(FindingKind::Damaged, message, remedy)
    }
}

fn wal_messages(fault: &WalFault) -> &'static str {
    match fault {
        WalFault::Missing => {
            "\"has already been bootstrapped\" or \"tocommit(N) is out of range\". A single member \
             starts, but its requests time out"
        }
        WalFault::EndsEarly { .. } => {
            "\"tocommit(N) is out of range [lastIndex(M)]. Was the raft log corrupted, truncated, \
             or lost?\". A single member starts, but its requests time out"
        }
        WalFault::EmptySegment(_) => "\"cannot use none as id\" or \"tocommit(N) is out of range\"",
        WalFault::Gap(_) => "\"wal: crc mismatch\" or \"wal: file not found\"",
        WalFault::Corrupt(_) => {
            "\"walpb: crc mismatch\", \"unexpected EOF\" or \"max entry size limit exceeded\""
        }
        WalFault::Commit { .. } => "\"state.commit N is out of range\"",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_depends_on_the_other_members_and_the_database() {
        let behind = Corruption::NoSnapshotDatabase { applied: 1, snapshot: 2 };
        let outdated =
            Corruption::OutdatedWithoutWal { applied: 7, snapshot: 21, fault: WalFault::Missing };
        for (corruption, quoted, alone) in [
            (Corruption::MetaPages, "invalid database", Action::RestoreSalvaged),
            (outdated, "(index 21), and the member's WAL is missing", Action::Salvage),
            (Corruption::Page(String::new()), "freepages", Action::Salvage),
            (Corruption::Freelist(String::new()), "freelist", Action::RestoreDirectory),
            (Corruption::NoDatabase { can_rebuild: false }, "snapshot file", Action::Recover),
            (behind, "snapshot file", Action::RestoreDirectory),
            (Corruption::Wal(WalFault::Missing), "bootstrapped", Action::RestoreDirectory),
            (Corruption::RaftSnapshot { can_start: false }, "not found", Action::RestoreDirectory),
        ] {
            let Finding { what, remedy, .. } = corruption.finding("d", false);
            assert!(what.contains(quoted), "{what}");
            assert!(remedy.suggests(alone) && !remedy.suggests(Action::Replace), "{remedy:?}");
            let remedy = corruption.finding("d", true).remedy;
            assert_eq!(Vec::from_iter(remedy.actions()), [Action::Replace]);
        }
    }
}
