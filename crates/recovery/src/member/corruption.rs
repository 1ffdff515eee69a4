//! Explains why etcd cannot start on a data directory.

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

impl Corruption {
    pub(crate) fn describe(&self) -> String {
        let outdated = |applied, snapshot| {
            format!(
                "the database (raft index {applied}) is older than the raft snapshot (index {snapshot})"
            )
        };
        match self {
            Self::Unreadable(why) => why.clone(),
            Self::MetaPages => "both meta pages of the database are invalid".to_owned(),
            Self::Truncated(first) => format!("the database file is truncated ({first})"),
            Self::Page(first) | Self::Value(first) => format!("the database is corrupt ({first})"),
            Self::Freelist(first) => {
                format!("the database is corrupt, but all its keys are readable ({first})")
            }
            Self::NoDatabase { .. } => "the database file is empty or missing".to_owned(),
            Self::NoSnapshotDatabase { applied, snapshot } => {
                format!(
                    "{}, and the file that would update it is missing ({snapshot:016x}.snap.db)",
                    outdated(applied, snapshot)
                )
            }
            Self::OutdatedWithoutWal { applied, snapshot, fault } => {
                format!("{}, and {fault}", outdated(applied, snapshot))
            }
            Self::Wal(fault) => fault.to_string(),
            Self::RaftSnapshot { .. } => {
                "the newest raft snapshot (.snap file) is corrupt or missing".to_owned()
            }
        }
    }

    /// The finding for the data directory at `path`. `repair` is the remedy for lost data.
    pub(crate) fn finding(&self, path: &str, repair: Remedy) -> Finding {
        let state = self.describe();
        if *self == (Self::RaftSnapshot { can_start: true }) {
            let remedy = remedy![
                "start etcd, which replays the WAL instead. If it fails with \"wal: slice bounds \
                 out of range\", ",
                repair
            ];
            return Finding::new(FindingKind::RaftSnapshot, format!("{path}: {state}"), remedy);
        }
        let message = format!("the data in {path} is corrupt or unreadable: {state}");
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_state_is_described_and_has_one_command() {
        let behind = Corruption::NoSnapshotDatabase { applied: 1, snapshot: 2 };
        let outdated =
            Corruption::OutdatedWithoutWal { applied: 7, snapshot: 21, fault: WalFault::Missing };
        for (corruption, quoted) in [
            (Corruption::MetaPages, "meta pages"),
            (outdated, "(index 21), and the member's WAL is missing"),
            (Corruption::Page(String::new()), "database is corrupt"),
            (Corruption::Freelist(String::new()), "keys are readable"),
            (Corruption::NoDatabase { can_rebuild: false }, "empty or missing"),
            (Corruption::NoDatabase { can_rebuild: true }, "empty or missing"),
            (behind, ".snap.db"),
            (Corruption::Wal(WalFault::Missing), "WAL is missing"),
            (Corruption::RaftSnapshot { can_start: false }, ".snap file"),
            (Corruption::RaftSnapshot { can_start: true }, ".snap file"),
        ] {
            let Finding { what, remedy, .. } = corruption.finding("d", Action::Recover.into());
            assert!(what.contains(quoted), "{what}");
            assert_eq!(Vec::from_iter(remedy.actions()), [Action::Recover]);
        }
    }
}
