//! Inspects a member's data directory, also while etcd is running.

use super::raft_log::RaftLog;
use super::voters::VoterSets;
use crate::member::Corruption;
use crate::plan::recover::{MemberData, Voter};
use rekindle_datadir::{Disk, Place, RealDisk, fence_at};
use rekindle_etcd::raft::Metadata;
use rekindle_etcd::replay::Replay;
use rekindle_etcd::wal::{Chain, Record, SegmentName, SegmentReader};
use rekindle_etcd::{Backend, Changed, KeyCount, Revision, kind_of};
use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_ops::source::{AppliedState, Source, SourceKind, WalFault, find_database, read_wal};
use rekindle_protocol::exit::Code;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};

/// Number of attempts to read data that a running etcd may be changing.
pub(super) const READ_ATTEMPTS_MAX: usize = 3;

/// The contents of the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum DataDirState {
    /// No member data.
    Empty,
    /// The data of the member with this ID.
    Member(u64),
    /// Data whose identity cannot be read.
    Unreadable,
    /// The directory is fenced.
    Fenced,
}

/// The member's WAL directory.
pub(crate) fn wal_directory(place: &Place) -> PathBuf {
    let own = place.wal.as_ref().map(|wal| wal.wal_dir.clone());
    own.unwrap_or_else(|| place.data_dir.join("member/wal"))
}

/// The `member` directory of `data`, which is a data directory or already that directory.
pub(crate) fn member_directory(data: &Path) -> PathBuf {
    if data.join("member").is_dir() { data.join("member") } else { data.to_owned() }
}

/// The WAL directory of `data`, unless it has the separate one `wal`.
pub(crate) fn wal_directory_of(data: &Path, wal: Option<&Path>) -> PathBuf {
    wal.map_or_else(|| member_directory(data).join("wal"), Path::to_owned)
}

/// The last raft index that a WAL is known to reach, if the WAL is corrupt.
pub(crate) fn corrupt_wal_index(data: &Path, wal: Option<&Path>) -> Option<u64> {
    let log = read_wal(&wal_directory_of(data, wal)).ok()?;
    log.corruption().map(|corruption| corruption.last_seen.unwrap_or(corruption.last_read).0)
}

/// Whether etcd is running, judged by the lock on its database.
pub(crate) fn is_running(place: &Place) -> Result<bool, Failure> {
    let database = place.data_dir.join("member/snap/db");
    RealDisk.is_locked(&database).map_err(|error| Failure::io("locking", &database, &error))
}

/// Classifies the contents of the data directory.
pub(crate) fn classify(place: &Place) -> Result<DataDirState, Failure> {
    if fence_at(&RealDisk, place)?.is_some() {
        return Ok(DataDirState::Fenced);
    }
    if !has_member_data(place)? {
        return Ok(DataDirState::Empty);
    }
    Ok(match wal_metadata(&wal_directory(place)) {
        Some(found) => DataDirState::Member(found.member.0),
        None => DataDirState::Unreadable,
    })
}

/// Whether the `member` directory exists and is not empty.
pub(crate) fn has_member_data(place: &Place) -> Result<bool, Failure> {
    let member = place.data_dir.join("member");
    match std::fs::read_dir(&member) {
        Ok(mut entries) => Ok(entries.next().is_some()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(Failure::io("inspecting", &member, &error)),
    }
}

/// Whether `path` is below a mount point in `/etc/fstab` that is not mounted. The visible directory
/// is then not the real one.
pub(crate) fn is_mount_missing(path: &Path) -> bool {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    is_unmounted(path, &read("/etc/fstab"), &read("/proc/self/mounts"))
}

fn is_unmounted(path: &Path, fstab: &str, mounts: &str) -> bool {
    // Both files have the mount point in the second field, with spaces escaped as \040 (fstab(5)).
    let places = |text: &str| -> Vec<PathBuf> {
        let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
        let places = lines.filter_map(|line| line.split_whitespace().nth(1));
        places.map(|place| place.replace("\\040", " ").into()).collect()
    };
    let mounted = places(mounts);
    places(fstab).iter().any(|place| path.starts_with(place) && !mounted.contains(place))
}

/// Reads the cluster ID and member ID from the start of the first WAL segment.
pub(crate) fn wal_metadata(directory: &Path) -> Option<Metadata> {
    find_in_first_segment(directory, |record| match record {
        Record::Metadata(metadata) => Some(metadata),
        _ => None,
    })
}

/// The first value that `pick` returns for a record of the first WAL segment.
pub(super) fn find_in_first_segment<T>(
    directory: &Path,
    pick: impl Fn(Record<'_>) -> Option<T>,
) -> Option<T> {
    let entries = std::fs::read_dir(directory).ok()?;
    let names = entries.flatten().filter_map(|it| SegmentName::parse(it.file_name().to_str()?));
    let first = names.min()?.to_string();
    let file = BufReader::new(File::open(directory.join(&first)).ok()?);
    let mut reader = SegmentReader::new(file, first, Chain::start());
    while let Ok(Some(record)) = reader.next_record() {
        if let Some(found) = pick(record) {
            return Some(found);
        }
    }
    None
}

/// The database's revision, if it is readable. It never exceeds what the cluster has committed.
pub fn revision(place: &Place) -> Option<i64> {
    let database = Source::open(&place.data_dir.join("member/snap/db"), None).ok()?;
    Some(database.backend().ok()?.facts().ok()?.revision().get())
}

/// The serializable form of [`MemberData`], which hosts exchange.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberDataReport {
    pub(crate) cluster: u64,
    pub(crate) member: u64,
    pub(crate) changes: usize,
    pub(crate) first: u64,
    /// Whether the WAL begins with a restore.
    pub(crate) restored: bool,
    pub(crate) prints: BTreeMap<u64, u32>,
    pub(crate) last_term: u64,
    pub(crate) last_index: u64,
    pub(crate) applied: u64,
    /// Number of WAL entries that are not in the database.
    pub beyond: u64,
    /// The revision of the database.
    pub revision: i64,
    pub(crate) sound: bool,
    /// The voters according to the member's database and WAL.
    pub members: Vec<Voter>,
    /// Other sets of voters that are consistent with the database and the WAL.
    pub alternatives: Vec<Vec<Voter>>,
    /// The members that do not vote.
    pub learners: Vec<Voter>,
    /// Keys changed after the requested revision.
    pub newer: Option<NewerKeyCounts>,
    /// What the host achieves without etcd on the entries that the database lacks. `None` if there
    /// are none, or if the data is corrupt.
    pub replay: Option<ReplayReport>,
    /// Whether the member has keys of the v2 API.
    pub has_v2_keys: bool,
}

/// The result of replaying a member's WAL without etcd.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReplayReport {
    /// The revision after the replay.
    pub revision: i64,
    /// Number of entries that are not applied.
    pub not_applied: u64,
    /// Why the replay stops before the end of the WAL.
    pub stop: Option<String>,
}

impl ReplayReport {
    /// Replays the WAL of a data directory in memory. `None` if its database lacks no entry.
    pub(crate) fn of(source: &Source) -> Result<Option<Self>, Failure> {
        Ok(source.replay_wal()?.map(|Replay { outcome, .. }| Self {
            revision: outcome.revision.get(),
            not_applied: outcome.not_applied,
            stop: outcome.stop.map(|stop| stop.to_string()),
        }))
    }
}

/// Counts of the keys that changed after a revision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NewerKeyCounts {
    /// Number of keys that were created.
    pub created: u64,
    /// Number of keys that were deleted.
    pub deleted: u64,
    /// Number of keys that were modified.
    pub written: u64,
    /// Created and deleted keys, counted by Kubernetes kind.
    pub kinds: BTreeMap<String, u64>,
}

impl From<Changed> for NewerKeyCounts {
    fn from(changed: Changed) -> Self {
        let mut kinds = BTreeMap::new();
        for key in changed.created.iter().chain(&changed.deleted) {
            *kinds.entry(kind_of(key)).or_default() += 1;
        }
        kinds.remove("");
        Self {
            created: changed.created.len() as u64,
            deleted: changed.deleted.len() as u64,
            written: changed.modified.len() as u64,
            kinds,
        }
    }
}

impl MemberDataReport {
    /// The revision that a recovery from this data reaches without an etcd binary.
    pub(crate) fn replayed_revision(&self) -> i64 {
        self.replay.as_ref().map_or(self.revision, |replay| replay.revision)
    }

    /// The facts for a plan. Entries that the host can replay count as applied.
    pub(crate) fn to_facts(&self) -> MemberData {
        let (applied_index, unapplied_entries) = match &self.replay {
            Some(replay) => {
                (self.last_index.saturating_sub(replay.not_applied), replay.not_applied)
            }
            None => (self.applied, self.beyond),
        };
        MemberData {
            cluster: self.cluster,
            member: self.member,
            voters: self.members.iter().map(|voter| voter.id).collect(),
            pending_conf_changes: self.changes,
            last_entry: (self.last_term, self.last_index),
            learners: self.learners.len(),
            committed_index: self.applied,
            applied_index,
            unapplied_entries,
            revision: self.replayed_revision(),
            is_intact: self.sound,
            fingerprints: self.prints.clone(),
            first_index: self.first,
            is_restored: self.restored,
        }
    }
}

/// Inspects a stopped member's data directory. Returns its facts, including the changes after
/// `since`, and any corruption.
pub fn facts(
    data: &Path,
    wal: Option<&Path>,
    since: Option<Revision>,
) -> Result<(MemberDataReport, Option<Failure>), Failure> {
    inspect_source(Source::open(data, wal)?, since).map(|found| (found.report, found.fault))
}

/// Like [`facts`], but any data on which etcd cannot start counts as corrupt.
pub(crate) fn inspect_stopped(
    data: &Path,
    wal: Option<&Path>,
    since: Option<Revision>,
) -> Result<(MemberDataReport, Option<Failure>), Failure> {
    // Opening a data directory is refused only while etcd has locked it.
    let source = Source::open(data, wal).map_err(|failure| match failure.code {
        Code::Refused => failure.of_kind(FailureKind::DataDirInUse),
        _ => failure,
    });
    let found = source.and_then(|source| inspect_source(source, since));
    check_raft_log(found, data, wal)
}

/// A member's data, before its database is compared with its WAL and raft snapshots.
struct Inspection {
    report: MemberDataReport,
    fault: Option<Failure>,
    applied: AppliedState,
}

fn check_raft_log(
    found: Result<Inspection, Failure>,
    data: &Path,
    wal: Option<&Path>,
) -> Result<(MemberDataReport, Option<Failure>), Failure> {
    let Ok(database) = find_database(data) else {
        return found.map(|found| (found.report, found.fault));
    };
    let (report, applied) = match found {
        Ok(Inspection { report, fault: None, applied }) => (report, applied),
        Ok(Inspection { report, fault, .. }) => return Ok((report, fault)),
        Err(failure)
            if failure.code == Code::BadData && failure.kind != FailureKind::CorruptWal =>
        {
            return Err(failure.of_kind(FailureKind::CorruptDatabase));
        }
        Err(failure) => return Err(failure),
    };
    let snap_dir = database.parent().unwrap_or(data);
    let wal = wal.map_or_else(|| snap_dir.with_file_name("wal"), Path::to_owned);
    let fault = match RaftLog::read(snap_dir, &wal, applied)?.corruption() {
        None | Some(Corruption::RaftSnapshot { can_start: true }) => None,
        Some(outdated @ Corruption::NoSnapshotDatabase { .. }) => {
            Some(corrupt(FailureKind::CorruptDatabase, outdated.describe()))
        }
        Some(other) => Some(corrupt(FailureKind::CorruptWal, other.describe())),
    };
    Ok((MemberDataReport { sound: fault.is_none(), ..report }, fault))
}

/// Like [`inspect_stopped`], while etcd may be running. An etcd without a quorum rarely writes, but a
/// concurrent write looks like corruption, so a failed read is retried.
pub(crate) fn inspect_running(
    data: &Path,
    wal: Option<&Path>,
    since: Option<Revision>,
) -> Result<(MemberDataReport, Option<Failure>), Failure> {
    let read = || inspect_source(Source::open_unlocked(data, wal)?, since);
    let inspect = || check_raft_log(read(), data, wal);
    let is_good = |result: &Result<_, Failure>| matches!(result, Ok((_, None)));
    let first = inspect();
    match is_good(&first) {
        true => first,
        false => (1..READ_ATTEMPTS_MAX).map(|_| inspect()).find(is_good).unwrap_or(first),
    }
}

fn inspect_source(source: Source, since: Option<Revision>) -> Result<Inspection, Failure> {
    let source = source.with_read_ahead();
    let SourceKind::DataDir(log) = &source.kind else {
        return Err(Failure::new(Code::BadData, "the path is not an etcd data directory"));
    };
    let wal_fault = log.corruption().map(|found| WalFault::Corrupt(found.clone()).to_string());
    let Some(metadata) = log.state.metadata else {
        // etcd leaves both files empty if it finds out that it cannot join its cluster.
        let facts = Backend::open(&source).ok().and_then(|backend| backend.facts().ok());
        if wal_fault.is_none()
            && facts.is_some_and(|it| it.last_record.is_none() && it.members.is_empty())
        {
            return Err(Failure::new(
                Code::NotFound,
                "no data: etcd has exited before it stored any",
            ));
        }
        let message = wal_fault
            .as_deref()
            .unwrap_or("the WAL is corrupt or incomplete: it has no cluster ID or member ID");
        return Err(corrupt(FailureKind::CorruptWal, message));
    };
    let backend = Backend::open(&source).map_err(Failure::from)?;
    let status = backend.status(KeyCount::Computed).map_err(Failure::from)?;
    let facts = backend.facts().map_err(Failure::from)?;
    let (term, index) = log.state.last_entry.unwrap_or_default();
    let fault = if status.is_sound() {
        wal_fault.map(|message| corrupt(FailureKind::CorruptWal, message))
    } else {
        Some(corrupt(FailureKind::CorruptDatabase, "the database is corrupt"))
    };
    // A member that has never written to its database has applied no entries.
    let applied = facts.consistent_index.unwrap_or_default();
    let revision = facts.revision();
    let newer = since.filter(|since| *since <= revision && fault.is_none());
    let newer = newer.map(|since| backend.changed_after(since)).transpose();
    let newer = newer.map_err(Failure::from)?.map(NewerKeyCounts::from);
    let roster = backend.roster_with_log(&log.state, applied).map_err(Failure::from)?;
    let VoterSets { likely: members, alternatives, learners } = VoterSets::from_roster(&roster);
    let data = MemberDataReport {
        cluster: metadata.cluster.0,
        member: metadata.member.0,
        changes: roster.pending_changes,
        first: log.state.first_entry.unwrap_or_default().0,
        restored: log.state.is_restored(),
        prints: log.state.fingerprints().map(|(index, print)| (index.0, print)).collect(),
        last_term: term.0,
        last_index: index.0,
        applied: applied.0,
        beyond: log.state.beyond(applied),
        revision: revision.get(),
        sound: fault.is_none(),
        members,
        alternatives,
        learners,
        newer,
        replay: if fault.is_none() { ReplayReport::of(&source)? } else { None },
        has_v2_keys: rekindle_ops::source::v2_keys::is_in(&source),
    };
    Ok(Inspection { report: data, fault, applied: AppliedState::of(&facts) })
}

fn corrupt(kind: FailureKind, message: impl Into<String>) -> Failure {
    Failure::new(Code::BadData, message).of_kind(kind)
}

/// Whether a stopped member's data is readable, and shows that its cluster has no other member.
pub(crate) fn is_only_member(place: &Place) -> bool {
    let wal = place.wal.as_ref().map(|wal| wal.wal_dir.as_path());
    facts(&place.data_dir, wal, None).is_ok_and(|(data, _)| {
        let mut sets = std::iter::once(&data.members).chain(&data.alternatives);
        data.learners.is_empty() && sets.all(|voters| voters.len() <= 1)
    })
}

/// Fails if the member's database or WAL is corrupt.
pub(crate) fn verify_data(place: &Place) -> Result<(), Failure> {
    let wal = place.wal.as_ref().map(|wal| wal.wal_dir.as_path());
    match facts(&place.data_dir, wal, None)? {
        (_, Some(fault)) => Err(fault),
        (_, None) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The empty directory under a missing mount must not trigger a member replacement.
    #[test]
    fn unmounted_disk_does_not_count_as_lost() {
        let fstab = "# device place\nUUID=1 / ext4 defaults 0 1\nUUID=2 /var/lib/etcd\\040data xfs defaults 0 0\n\
                     /swap none swap sw 0 0\n";
        let path = Path::new("/var/lib/etcd data/member");
        assert!(is_unmounted(path, fstab, "/dev/a / ext4 rw 0 0\n"));
        let all = "/dev/a / ext4 rw 0 0\n/dev/b /var/lib/etcd\\040data xfs rw 0 0\n";
        assert!(!is_unmounted(path, fstab, all));
        assert!(!is_unmounted(Path::new("/var/lib/other"), fstab, "/dev/a / ext4 rw 0 0\n"));
    }
}
