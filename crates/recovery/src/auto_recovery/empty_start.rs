//! Detects that the only member of a cluster was started on an emptied data directory.
//!
//! The kubelet starts etcd on whatever it finds. After a disk loss, that creates an empty cluster
//! that has the old IDs and reports itself healthy. In a larger cluster, `rekindle reconfigure`
//! prevents this before each start. A single-member cluster is instead restored to the time before
//! the loss. To detect the loss, the data directory holds a marker file that disappears with the
//! data.
//!
//! Invariant: data that a user has restored or kept using never counts as an emptied directory.

use super::messages::LedgerContents;
use super::steps::{MARKER_FILE, read_mark};
use super::{AutoRecoveryHost, local_state, random_bytes, restore_point};
use crate::member::data_dir;
use crate::remedy::Action;
use rekindle_archive::format::header::Moment;
use rekindle_etcd::wal::{Chain, Record, SegmentReader};
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::time::format_time;
use rekindle_ops::source::read_wal;
use rekindle_protocol::auto_recovery::Phase;
use std::fs::File;
use std::io::BufReader;
use std::path::Path;
use std::time::{Duration, SystemTime};

/// Time for which etcd's start on an empty directory is presumed to be an accident. The boot grace
/// period is added to this time.
const ACCIDENT_WINDOW: Duration = Duration::from_secs(600);
/// Interval, in milliseconds, for recording that the data directory still has its identifying
/// marker file. A clock that is earlier than the recorded time is wrong.
const MARKER_RECORD_INTERVAL_MS: i64 = 300_000;

impl AutoRecoveryHost<'_> {
    /// Whether etcd started on an empty directory although this host had data before.
    pub(super) fn is_emptied(&mut self) -> Result<bool, Failure> {
        let paths = &self.local.paths;
        if self.durable.fenced.is_none() {
            // A member that is stopped or has no WAL yet is being restored or is lost. Other checks
            // handle those cases.
            let has_started = self.settings.hosts.len() == 1
                && data_dir::wal_metadata(&data_dir::wal_directory(paths)).is_some()
                && data_dir::is_running(paths)?
                && !data_dir::is_mount_missing(&paths.data_dir);
            self.update_emptied_state(&paths.data_dir.clone(), has_started)?;
        }
        Ok(self.durable.emptied.is_some())
    }

    /// Records whether the directory `data` still holds this host's earlier data, and writes an
    /// identifying marker file into data that is seen for the first time.
    pub(super) fn update_emptied_state(
        &mut self,
        data: &Path,
        has_started: bool,
    ) -> Result<(), Failure> {
        let mut state = self.durable.clone();
        let wal = data_dir::wal_directory(&self.local.paths);
        let has_marker = read_mark(data).is_some();
        if self.settings.hosts.len() != 1 {
            state.emptied = None;
        } else if !has_started {
            return Ok(());
        } else if has_marker || was_restored(data, &wal) || state.marked_at.is_none() {
            if !has_marker {
                write_marker(data)?;
            }
            let now = to_moment(SystemTime::now()).0;
            let until = |at: i64| at.saturating_add(MARKER_RECORD_INTERVAL_MS);
            let is_recorded = state.marked_at.is_some_and(|at| (at..until(at)).contains(&now));
            if !is_recorded {
                state.marked_at = Some(now);
            }
            state.emptied = None;
        } else if let Some(created) =
            creation_time(data).filter(|_| state.fenced.is_none() || !has_raft_snapshot(data, &wal))
        {
            // If fenced data has been used, the host's vote reports it instead.
            state.emptied = Some(to_moment(created).0);
        }
        if state != self.durable {
            self.durable = state;
            self.durable.save(self.context)?;
        }
        Ok(())
    }

    /// Alerts an administrator if etcd's start on an empty directory may have been intended, or if
    /// no backup can replace the lost data. Returns whether an alert was raised.
    pub(super) fn alert_if_emptied_unclear(
        &mut self,
        contents: &LedgerContents,
    ) -> Result<bool, Failure> {
        let Some(emptied) = self.durable.emptied.filter(|_| self.durable.fenced.is_none()) else {
            return Ok(false);
        };
        let at = format_time(Moment(emptied));
        let window = ACCIDENT_WINDOW.saturating_add(self.settings.after_boot.0);
        let age = to_moment(SystemTime::now()).0.saturating_sub(emptied);
        let is_old = i64::try_from(window.as_millis()).is_ok_and(|window| age > window);
        let wal = data_dir::wal_directory(&self.local.paths);
        let why = if is_old || has_raft_snapshot(&self.local.paths.data_dir, &wal) {
            "the new data directory has been used since then, or data was copied into it"
        } else if self.durable.marked_at.is_some_and(|known| emptied < known) {
            "this host's clock has moved backwards"
        } else if restore_point::newest_point(
            self.context,
            self.cluster,
            contents,
            Some(Moment(emptied)),
        )?
        .is_none()
        {
            "no archive has a restore point from before that time"
        } else {
            return Ok(false);
        };
        self.status.publish(
            Phase::Asks,
            &format!(
                "etcd's data directory was replaced at {at}, and is not restored automatically \
                 because {why}"
            ),
            Some(remedy![
                "run ",
                Action::RecoverPoint,
                " with a time before the replacement to restore the earlier data, or ",
                Action::Adopt,
                " to keep the current data"
            ]),
        );
        Ok(true)
    }
}

/// Marks `data` as this host's data after an administrator has confirmed it. An existing marker
/// file is kept.
pub(super) fn accept_data(data: &Path) -> Result<(), Failure> {
    if read_mark(data).is_some() { Ok(()) } else { write_marker(data) }
}

/// Writes a marker file with a new random ID into `data`, to identify this copy of the data.
pub(super) fn write_marker(data: &Path) -> Result<(), Failure> {
    local_state::write_durably(
        &data.join(MARKER_FILE),
        format!("{:016x}\n", u64::from_le_bytes(random_bytes()?)).as_bytes(),
    )
}

/// Creation time of the data, taken from a directory that survives defragmentation. `None` if the
/// file system does not record it.
fn creation_time(data: &Path) -> Option<SystemTime> {
    std::fs::metadata(data.join("member/snap")).ok()?.created().ok()
}

/// Whether the data was restored from a snapshot. Every tool that restores a single member creates
/// this raft snapshot. A new cluster has none before its first 10,000 entries, and then uses
/// another index. Since etcd 3.7, the record in the WAL is enough.
fn was_restored(data: &Path, wal: &Path) -> bool {
    data.join("member/snap/0000000000000001-0000000000000001.snap").exists()
        || starts_with_snapshot(wal)
}

/// Whether the WAL records a raft snapshot of its first entry.
fn starts_with_snapshot(wal: &Path) -> bool {
    let name = "0000000000000000-0000000000000000.wal";
    let Ok(file) = File::open(wal.join(name)) else { return false };
    let mut reader = SegmentReader::new(BufReader::new(file), name.to_owned(), Chain::start());
    while let Ok(Some(record)) = reader.next_record() {
        match record {
            Record::Snapshot(mark) if mark.index.0 == 1 => return true,
            Record::Entry(entry) if entry.index.0 > 1 => break,
            _ => {}
        }
    }
    false
}

/// Whether a raft snapshot exists. etcd has then written at least 10,000 entries, here or before
/// the data was copied, so it did not just start empty.
fn has_raft_snapshot(data: &Path, wal: &Path) -> bool {
    let entries = std::fs::read_dir(data.join("member/snap")).into_iter().flatten().flatten();
    entries.into_iter().any(|entry| entry.path().extension().is_some_and(|end| end == "snap"))
        || read_wal(wal).is_ok_and(|log| log.state.snapshot().is_some_and(|mark| mark.index.0 > 0))
}

fn to_moment(time: SystemTime) -> Moment {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    Moment(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A directory that was copied back also has no identifying marker file, but must not count as
    /// emptied.
    #[test]
    fn copied_directory_does_not_count_as_emptied() {
        let data = tempfile::tempdir().unwrap();
        let wal = data.path().join("member/wal");
        let snap = data.path().join("member/snap");
        std::fs::create_dir_all(&snap).unwrap();
        std::fs::write(snap.join("db"), "").unwrap();
        assert!(!has_raft_snapshot(data.path(), &wal) && !was_restored(data.path(), &wal));
        let name = |index: u64| snap.join(format!("{:016x}-{index:016x}.snap", 1));
        std::fs::write(name(10_001), "").unwrap();
        assert!(has_raft_snapshot(data.path(), &wal) && !was_restored(data.path(), &wal));
        std::fs::write(name(1), "").unwrap();
        assert!(was_restored(data.path(), &wal));
    }
}
