//! Explains why etcd cannot start on a data directory, and chooses the way to recover.

use crate::health::{Finding, FindingKind};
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

    fn remedy(&self, can_replace: bool) -> &'static str {
        match self {
            Self::Unreadable(_) => {
                "run `{status}` for details. If the data is lost, run `{replace}` if the other \
                 members have a quorum, or `{recover}` if not"
            }
            _ if can_replace => {
                "run `{replace}` on this host. The other members are healthy and have a quorum, \
                 so no data is lost"
            }
            Self::NoDatabase { can_rebuild: true } => {
                "start etcd, which rebuilds the database from the member's other files. If that \
                 fails, run `{recover}`"
            }
            Self::NoDatabase { can_rebuild: false } => {
                "run `{recover}`, which restores the newest backup or another member's data. No \
                 healthy member was found"
            }
            Self::MetaPages | Self::Truncated(_) | Self::Page(_) | Self::Value(_) => {
                "run `{recover}` if you have a backup, or if another member has intact data. \
                 No healthy member was found. Otherwise stop etcd, run `{salvage}` to recover the \
                 readable keys, then `{move-data}` and `{restore-salvaged}`, with the revision bump \
                 that the salvage advises. This creates a cluster of one member"
            }
            Self::OutdatedWithoutWal { .. } => {
                "the database lacks later writes, so run `{recover}` if you have a backup, or if \
                 another member has intact data. No healthy member was found. Otherwise stop etcd, \
                 run `{salvage}` to see what is lost, then `{move-data}` and `{restore-salvaged}`, \
                 with the revision bump that the salvage advises. This creates a cluster of one \
                 member"
            }
            Self::NoSnapshotDatabase { .. } => {
                "restore from this directory: stop etcd, run `{move-data}`, then \
                 `{restore-directory}`. This loses the writes that the database lacks. To keep \
                 the simple ones from the WAL, first run `{salvage}`, and restore with \
                 `{restore-salvaged}` instead. \
                 No healthy member was found, but if another member or a backup has newer data, \
                 run `{recover}`"
            }
            Self::Freelist(_) | Self::Wal(_) | Self::RaftSnapshot { .. } => {
                "restore from this directory, because the keys in its database are readable: stop \
                 etcd, run `{move-data}`, then `{restore-directory}`. This creates a cluster of one \
                 member, and loses any writes that were only in the WAL. \
                 No healthy member was found, but if another member or a backup has newer data, \
                 run `{recover}` instead"
            }
        }
    }

    /// The finding for the data directory at `path`. `can_replace` says whether the other members
    /// have a quorum and all of this member's data.
    pub(super) fn finding(&self, path: &str, can_replace: bool) -> Finding {
        let (state, messages) = self.describe();
        if *self == (Self::RaftSnapshot { can_start: true }) {
            let remedy = "start etcd, which replays the WAL instead. If it fails with \"wal: slice \
                 bounds out of range\", run `{replace}` if the other members have a quorum. If \
                 not, run `{move-data}` and `{restore-directory}`";
            let message = format!("{path}: {state}");
            return Finding::new(FindingKind::RaftSnapshot, message, remedy);
        }
        let mut message = format!("the data in {path} is corrupt or unreadable: {state}");
        if !messages.is_empty() {
            message += &format!(". etcd typically fails with {messages}");
        }
        let mut finding = Finding::new(FindingKind::Damaged, message, self.remedy(can_replace));
        if let Self::Wal(WalFault::Missing)
        | Self::OutdatedWithoutWal { fault: WalFault::Missing, .. } = self
        {
            finding.remedy += ". If the WAL is in another directory, change nothing, and repeat this check \
                 with --wal-dir";
        }
        finding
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
            (Corruption::MetaPages, "invalid database", "{restore-salvaged}"),
            (outdated, "(index 21), and the member's WAL is missing", "lacks later writes"),
            (Corruption::Page(String::new()), "freepages", "{salvage}"),
            (Corruption::Freelist(String::new()), "freelist", "{restore-directory}"),
            (Corruption::NoDatabase { can_rebuild: false }, "snapshot file", "{recover}"),
            (behind, "snapshot file", "{restore-directory}"),
            (Corruption::Wal(WalFault::Missing), "bootstrapped", "{restore-directory}"),
            (Corruption::RaftSnapshot { can_start: false }, "not found", "{restore-directory}"),
        ] {
            let Finding { what, remedy, .. } = corruption.finding("d", false);
            assert!(what.contains(quoted), "{what}");
            assert!(remedy.contains(alone) && !remedy.contains("{replace}"), "{remedy}");
            let remedy = corruption.finding("d", true).remedy;
            assert!(remedy.starts_with("run `{replace}`") && !remedy.contains(alone), "{remedy}");
        }
    }
}
