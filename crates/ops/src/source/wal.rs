//! Reads a stopped member's write-ahead log, and finds its raft snapshots.

use crate::runtime::error::Failure;
use rekindle_etcd::raft::Entry;
use rekindle_etcd::replay::Wal;
use rekindle_etcd::wal::{Ending, Record, SegmentEnd, SegmentName, WalCorruption, read_segments};
use rekindle_etcd::{Facts, Line, LogState, MemberId, RaftIndex, snap};
use rekindle_protocol::exit::Code;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

/// Size limit of a raft snapshot that is read, in bytes. A larger one is assumed to be valid.
const SNAPSHOT_BYTES_MAX: u64 = 1 << 30;
/// Size of each read from a WAL file, in bytes. If a running etcd wrote more than this between two
/// reads, the earlier end of its log would look like a hole.
const READ_BYTES: usize = 1 << 20;

/// A summary of a member's WAL.
#[derive(Debug, Default)]
pub struct WalSummary {
    /// The directory that was read.
    pub directory: PathBuf,
    /// The raft state that the valid records add up to.
    pub state: LogState,
    /// Number of WAL files found; 0 if the WAL is in another directory.
    pub segments: usize,
    /// What follows the valid records.
    pub ending: Ending,
    /// The last WAL file, and the position after the last valid record.
    pub end: Option<(SegmentName, SegmentEnd)>,
}

/// The reason why a WAL is unusable or incomplete.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WalFault {
    /// There are no WAL files.
    #[error("the member's WAL is missing")]
    Missing,
    /// A record or a segment is corrupt or missing.
    #[error("the WAL is corrupt: {0}")]
    Corrupt(WalCorruption),
    /// The database has applied entries that the WAL lacks.
    #[error(
        "the WAL is truncated: it ends at raft index {last}, but the database is already at index \
         {applied}"
    )]
    EndsEarly {
        /// The last index in the WAL.
        last: RaftIndex,
        /// The database's consistent index.
        applied: RaftIndex,
    },
    /// Committed entries are missing.
    #[error("the WAL is incomplete: it ends at index {last}, but its commit index is {commit}")]
    Commit {
        /// The last index in the WAL.
        last: RaftIndex,
        /// The commit index of the last hard state.
        commit: RaftIndex,
    },
}

/// The facts of a member's database that decide what etcd requires of its WAL and raft snapshots.
/// With the default, the strictest rules apply.
#[derive(Clone, Debug, Default)]
pub struct AppliedState {
    /// The database's consistent index.
    pub index: RaftIndex,
    /// The release line that wrote the database, if it is known.
    pub line: Option<Line>,
    /// The voting members.
    pub voters: Vec<MemberId>,
}

impl AppliedState {
    /// The state of the database with these facts.
    pub fn of(facts: &Facts) -> Self {
        let voters = facts.members.iter().filter(|member| !member.is_learner);
        Self {
            index: facts.consistent_index.unwrap_or_default(),
            line: facts.marks.written_by(),
            voters: voters.map(|member| member.id).collect(),
        }
    }

    /// Whether etcd reads .snap files. Since 3.7, it takes the raft snapshot from the WAL's record
    /// (etcd `server/etcdserver/bootstrap.go`, `recoverSnapshot`).
    pub fn needs_snap_files(&self) -> bool {
        self.line < Some(Line::V3_7)
    }
}

impl WalSummary {
    /// Whether a crash can leave the database ahead of this WAL. Since 3.6, a follower applies
    /// committed entries while it saves them, and the leader sends them again after a restart.
    /// Older versions save first (etcd 3.5 `server/etcdserver/raft.go`, `shouldWaitWALSync`).
    fn may_trail(&self, database: &AppliedState) -> bool {
        let Some(own) = self.state.metadata else { return false };
        database.line >= Some(Line::V3_6) && database.voters.iter().any(|id| *id != own.member)
    }

    /// The fault of the WAL that belongs to `database`.
    pub fn fault(&self, database: &AppliedState) -> Option<WalFault> {
        let applied = database.index;
        let snapshot = self.state.snapshot().map(|mark| mark.index);
        let last = self.state.last_entry.map(|(_, index)| index).max(snapshot).unwrap_or_default();
        let commit = self.state.hard_state.commit;
        Some(match self.corruption() {
            Some(corruption) => WalFault::Corrupt(corruption.clone()),
            None if self.segments == 0 => WalFault::Missing,
            None if last < commit => WalFault::Commit { last, commit },
            None if last < applied && !self.may_trail(database) => {
                WalFault::EndsEarly { last, applied }
            }
            None => return None,
        })
    }

    /// The fault, if it may have destroyed writes that `database` lacks. A missing WAL does not
    /// count, because it may be in another directory.
    pub fn loss(&self, database: &AppliedState) -> Option<WalFault> {
        self.fault(database).filter(|fault| match fault {
            WalFault::Missing => false,
            WalFault::Corrupt(corruption) => corruption.may_hide_entries_after(database.index),
            WalFault::EndsEarly { .. } | WalFault::Commit { .. } => true,
        })
    }

    /// Calls `work` with a WAL that reads its entries from the files.
    pub(crate) fn with_entries<T>(&self, work: impl FnOnce(Wal<'_>) -> T) -> T {
        let entries = |visit: &mut dyn FnMut(&Entry<'_>)| {
            let read = visit_wal(&self.directory, |record| {
                if let Record::Entry(entry) = record {
                    visit(entry);
                }
            });
            read.map(drop).map_err(|failure| failure.message.into())
        };
        work(Wal {
            entries: &entries,
            state: &self.state,
            is_corrupt: self.corruption().is_some(),
            hash_password,
        })
    }

    /// The WAL's corruption, if any. A torn final write after a power failure does not count: it
    /// was never acknowledged, and etcd repairs it at startup.
    pub fn corruption(&self) -> Option<&WalCorruption> {
        match &self.ending {
            Ending::Corrupt(corruption) => Some(corruption),
            Ending::Complete | Ending::Torn(_) => None,
        }
    }
}

/// The bcrypt hash of a password, in the form that etcd stores.
fn hash_password(password: &[u8], cost: u32, salt: [u8; 16]) -> Option<String> {
    Some(
        bcrypt::hash_with_salt(password, cost, salt)
            .ok()?
            .format_for_version(bcrypt::Version::TwoA),
    )
}

/// Reads the WAL files in a directory, up to the first corrupt record.
pub fn read_wal(directory: &Path) -> Result<WalSummary, Failure> {
    let mut state = LogState::default();
    let log = visit_wal(directory, |record| state.add(record))?;
    Ok(WalSummary { state, ..log })
}

/// Passes each record before the first corrupt one to `visit`. The summary's state stays empty.
pub fn visit_wal(directory: &Path, visit: impl FnMut(&Record<'_>)) -> Result<WalSummary, Failure> {
    let failure = |error: io::Error| Failure::io("reading", directory, &error);
    let mut segments = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(failure)? {
        let name = entry.map_err(failure)?.file_name();
        segments.extend(name.to_str().and_then(SegmentName::parse));
    }
    segments.sort();
    let open = |name: SegmentName| -> Result<Box<dyn Read>, Failure> {
        let path = directory.join(name.to_string());
        let file = File::open(&path).map_err(|error| Failure::io("opening", &path, &error))?;
        Ok(Box::new(BufReader::with_capacity(READ_BYTES, file)))
    };
    let (ending, end) = read_segments(&segments, open, visit)?;
    Ok(WalSummary {
        directory: directory.to_owned(),
        state: LogState::default(),
        segments: segments.len(),
        ending,
        end: segments.last().map(|last| (*last, end)),
    })
}

/// Reads the WAL in a directory that the user named. Fails if the directory has no WAL files.
pub(crate) fn read_required_wal(directory: &Path) -> Result<WalSummary, Failure> {
    let log = read_wal(directory)?;
    if log.segments == 0 {
        let message = format!("no WAL files found in {}", directory.display());
        return Err(Failure::new(Code::NotFound, message)
            .remedy("specify the directory that etcd uses as its --wal-dir"));
    }
    Ok(log)
}

/// The index of the newest valid .snap file in `directory`, up to `newest`. 0 if there is none.
pub fn newest_valid_snapshot(directory: &Path, newest: u64) -> u64 {
    let valid_index = |entry: std::fs::DirEntry| {
        let name = entry.file_name();
        let (_term, index) = name.to_str()?.strip_suffix(".snap")?.split_once('-')?;
        let index = u64::from_str_radix(index, 16).ok().filter(|index| *index <= newest)?;
        let is_valid = entry.metadata().ok()?.len() > SNAPSHOT_BYTES_MAX
            || snap::decode(&std::fs::read(entry.path()).ok()?).is_ok();
        is_valid.then_some(index)
    };
    directory.read_dir().into_iter().flatten().flatten().filter_map(valid_index).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_etcd::raft::Metadata;
    use rekindle_etcd::{ClusterId, RaftTerm};

    #[test]
    fn finds_a_wal_that_lacks_entries() {
        assert_eq!(WalSummary::default().fault(&AppliedState::default()), Some(WalFault::Missing));
        for (commit, applied, want) in
            [(5, 5, ""), (3, 5, ""), (6, 5, "commit index is 6"), (5, 6, "already at index 6")]
        {
            let mut log = WalSummary { segments: 1, ..WalSummary::default() };
            log.state.last_entry = Some((RaftTerm(1), RaftIndex(5)));
            log.state.hard_state.commit = RaftIndex(commit);
            let database = AppliedState { index: RaftIndex(applied), ..AppliedState::default() };
            let fault = log.fault(&database).map(|it| it.to_string()).unwrap_or_default();
            assert!(fault.contains(want) && fault.is_empty() == want.is_empty(), "{fault}");
        }
    }

    #[test]
    fn only_a_follower_since_3_6_may_be_ahead_of_its_wal() {
        let mut log = WalSummary { segments: 1, ..WalSummary::default() };
        log.state.metadata = Some(Metadata { member: MemberId(1), cluster: ClusterId(9) });
        log.state.last_entry = Some((RaftTerm(1), RaftIndex(5)));
        for (line, voters, is_truncated) in [
            (Some(Line::V3_6), 1..=3, false),
            (Some(Line::V3_7), 2..=2, false),
            (Some(Line::V3_7), 1..=1, true),
            (Some(Line::V3_5), 1..=3, true),
            (None, 1..=3, true),
        ] {
            let voters = voters.map(MemberId).collect();
            let database = AppliedState { index: RaftIndex(6), line, voters };
            assert_eq!(log.loss(&database).is_some(), is_truncated, "{database:?}");
        }
    }
}
