//! Checks whether a stopped member's WAL and raft snapshots continue its database.

use crate::member::Corruption;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::source::{AppliedState, WalSummary, newest_valid_snapshot, read_wal};
use std::path::{Path, PathBuf};

/// A member's WAL, with the raft snapshot from which etcd would replay it.
pub(crate) struct RaftLog {
    wal: WalSummary,
    database: AppliedState,
    snap_dir: PathBuf,
    /// Index of the newest snapshot that the WAL records.
    recorded: u64,
    /// Index of the newest of those snapshots that etcd can load.
    snapshot: u64,
}

impl RaftLog {
    /// Reads the WAL that belongs to `database`. The WAL may be missing.
    pub(crate) fn read(
        snap_dir: &Path,
        wal_dir: &Path,
        database: AppliedState,
    ) -> Result<Self, Failure> {
        let wal = match wal_dir.try_exists() {
            Ok(false) => WalSummary::default(),
            _ => read_wal(wal_dir)?,
        };
        let recorded = wal.state.snapshot().map_or(0, |mark| mark.index.0);
        let snapshot = if database.needs_snap_files() {
            // etcd ignores a snapshot that the WAL does not record.
            newest_valid_snapshot(snap_dir, recorded)
        } else {
            recorded
        };
        Ok(Self { wal, database, snap_dir: snap_dir.to_owned(), recorded, snapshot })
    }

    /// Whether etcd can rebuild a lost database.
    pub(crate) fn can_rebuild_database(&self) -> bool {
        self.wal.fault(&self.database).is_none()
            && self.reaches_snapshot()
            && (self.recorded == 0 || self.has_snap_db())
    }

    /// What is wrong with the log.
    pub(crate) fn corruption(&self) -> Option<Corruption> {
        let fault = self.wal.fault(&self.database);
        let applied = self.database.index.0;
        if let Some(fault) = fault {
            let snapshot = newest_valid_snapshot(&self.snap_dir, u64::MAX).max(self.snapshot);
            return Some(if applied < snapshot {
                Corruption::OutdatedWithoutWal { applied, snapshot, fault }
            } else {
                Corruption::Wal(fault)
            });
        }
        if applied < self.snapshot && !self.has_snap_db() {
            return Some(Corruption::NoSnapshotDatabase { applied, snapshot: self.snapshot });
        }
        let can_start = self.reaches_snapshot();
        (self.snapshot < self.recorded || !can_start)
            .then_some(Corruption::RaftSnapshot { can_start })
    }

    /// Whether the WAL has all entries after the snapshot.
    fn reaches_snapshot(&self) -> bool {
        match self.wal.state.first_entry {
            Some(first) => first.0 <= self.snapshot.saturating_add(1),
            None => self.snapshot == self.recorded,
        }
    }

    fn has_snap_db(&self) -> bool {
        self.snap_dir.join(format!("{:016x}.snap.db", self.snapshot)).exists()
    }
}
