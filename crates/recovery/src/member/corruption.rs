//! Explains why etcd cannot start on a data directory.

use crate::health::{Finding, FindingKind};
use crate::remedy::{Action, Remedy};
use rekindle_etcd::wal::WalReason;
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
    pub(crate) fn describe(&self) -> (String, &'static str) {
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

    /// The finding for the data directory at `path`. `repair` is the remedy for lost data.
    pub(crate) fn finding(&self, path: &str, repair: Remedy) -> Finding {
        let (state, messages) = self.describe();
        if *self == (Self::RaftSnapshot { can_start: true }) {
            let remedy = remedy![
                "start etcd, which replays the WAL instead. If it fails with \"wal: slice bounds \
                 out of range\", ",
                repair
            ];
            return Finding::new(FindingKind::RaftSnapshot, format!("{path}: {state}"), remedy);
        }
        let mut message = format!("the data in {path} is corrupt or unreadable: {state}");
        if !messages.is_empty() {
            message += &format!(". etcd typically fails with {messages}");
        }
        let remedy = match self {
            Self::NoDatabase { can_rebuild: true } if !repair.suggests(Action::Replace) => remedy![
                "start etcd, which rebuilds the database from the member's other files. If that \
                 fails, ",
                repair
            ],
            Self::Wal(WalFault::Missing)
            | Self::OutdatedWithoutWal { fault: WalFault::Missing, .. } => repair.then(
                ". If the WAL is in another directory, change nothing, and repeat this check with \
                 --wal-dir",
            ),
            _ => repair,
        };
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
        WalFault::Corrupt(corruption) => match corruption.damage.reason {
            WalReason::Empty => "\"cannot use none as id\" or \"tocommit(N) is out of range\"",
            WalReason::Gap => "\"wal: crc mismatch\" or \"wal: file not found\"",
            WalReason::Incomplete => {
                "\"unexpected EOF\" or \"tocommit(N) is out of range\", or it starts and erases the \
                 later records"
            }
            _ => "\"walpb: crc mismatch\", \"unexpected EOF\" or \"max entry size limit exceeded\"",
        },
        WalFault::Commit { .. } => "\"state.commit N is out of range\"",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_state_quotes_etcd_and_has_one_command() {
        let behind = Corruption::NoSnapshotDatabase { applied: 1, snapshot: 2 };
        let outdated =
            Corruption::OutdatedWithoutWal { applied: 7, snapshot: 21, fault: WalFault::Missing };
        for (corruption, quoted) in [
            (Corruption::MetaPages, "invalid database"),
            (outdated, "(index 21), and the member's WAL is missing"),
            (Corruption::Page(String::new()), "freepages"),
            (Corruption::Freelist(String::new()), "freelist"),
            (Corruption::NoDatabase { can_rebuild: false }, "snapshot file"),
            (Corruption::NoDatabase { can_rebuild: true }, "empty or missing"),
            (behind, "snapshot file"),
            (Corruption::Wal(WalFault::Missing), "bootstrapped"),
            (Corruption::RaftSnapshot { can_start: false }, "not found"),
            (Corruption::RaftSnapshot { can_start: true }, ".snap file"),
        ] {
            let Finding { what, remedy, .. } = corruption.finding("d", Action::Recover.into());
            assert!(what.contains(quoted), "{what}");
            assert_eq!(Vec::from_iter(remedy.actions()), [Action::Recover]);
        }
    }
}
