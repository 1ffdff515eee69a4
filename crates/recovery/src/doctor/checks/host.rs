//! Checks the flags, data directory and disk of a member.

use crate::engine::Replacement;
use crate::health::{Finding, FindingKind};
use crate::member::{Corruption, REPLACE_FENCE_PREFIX};
use crate::plan::auto_recovery;
use crate::plan::reconfigure::{compare_data_remedy, keep_data_remedy};
use crate::remedy::{Action, Host, Remedy, do_not_intervene, recover_cluster, turn_host_off};
use rekindle_client::Status;
use rekindle_os::text::{count, format_bytes};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Reports files that the kubelet runs in addition to etcd's manifest.
pub(crate) fn check_stray_manifests(strays: &[PathBuf]) -> Vec<Finding> {
    let report = |path: &PathBuf| {
        let message = format!(
            "stray manifest: the kubelet also runs {}, so etcd may start with that file's settings",
            path.display()
        );
        let remedy = remedy![
            "move the file out of the kubelet's manifest directory: ",
            Action::MoveManifest
        ];
        Finding::new(FindingKind::StrayManifest, message, remedy).about(&path.to_string_lossy())
    };
    strays.iter().map(report).collect()
}

/// The facts about a member's data directory.
#[derive(Clone, Debug, Default)]
pub(crate) struct DataDirFacts {
    /// Path of the data directory.
    pub path: String,
    /// Whether only Rekindle's flags or configuration name this path, and etcd's settings do not show it.
    pub is_unconfirmed: bool,
    /// ID of the fence at this path, if any.
    pub fence: Option<String>,
    /// ID of a recovery that has stopped etcd here and has not finished, if any.
    pub unfinished_recovery: Option<String>,
    /// Path of the journal of an unfinished restore, if any.
    pub restore_journal: Option<String>,
    /// Permissions (`st_mode`) of the directory.
    pub mode: Option<u32>,
    /// A path inside the directory that has a different owner.
    pub foreign_owned_path: Option<String>,
    /// The cluster ID and member ID in the WAL.
    pub wal_ids: Option<(u64, u64)>,
    /// Why the data is corrupt or unreadable, if it is.
    pub corruption: Option<Corruption>,
    /// Whether etcd is running on this directory.
    pub is_running: bool,
    /// ID of an etcd process that still uses this directory although its files were deleted.
    pub orphan_pid: Option<u32>,
    /// Static pod manifests that were moved out of the kubelet's directory.
    pub held_manifests: Vec<String>,
    /// The versions of the data and of this host's etcd, if that is too old.
    pub incompatible_etcd: Option<String>,
    /// Whether the directory has no member data and no etcd is running on it.
    pub is_empty: bool,
    /// Free bytes on the file system. `None` if unknown.
    pub free_bytes: Option<u64>,
    /// The error of a test write on the file system, if it failed.
    pub write_error: Option<String>,
    /// What the planner says about replacing the member.
    pub replacement: Replacement,
}

/// Minimum free space in bytes. etcd preallocates its next 64 MB WAL file, and exits if that fails
/// (`SegmentSizeBytes` in `server/storage/wal/wal.go`).
const FREE_BYTES_MIN: u64 = 2 * 64 * 1000 * 1000;

/// Returns the findings for a data directory. `listed` has the running cluster's ID and member IDs.
pub(crate) fn check_data_dir(dir: &DataDirFacts, listed: Option<(u64, &[u64])>) -> Vec<Finding> {
    let repair = repair_remedy(dir);
    let mut found = check_startup(dir, &repair);
    let path = &dir.path;
    let mut add =
        |kind, message: String, remedy: Remedy| found.push(Finding::new(kind, message, remedy));
    if let Some(own) = &dir.incompatible_etcd {
        let message =
            format!("the data in {path} was written by {own}, which is too old for that data");
        add(
            FindingKind::NewerData,
            message,
            remedy![
                "install the etcd version that last used this data, or a newer one. ",
                Action::Status,
                " lists the versions that can use this data"
            ],
        );
    }
    if let Some(journal) = &dir.restore_journal {
        let message =
            format!("a restore into {path} has not finished (its progress is stored in {journal})");
        add(
            FindingKind::Unfinished,
            message,
            remedy![
                "run ",
                Action::RestoreResume,
                ", or replace --resume with --rollback",
                Action::RestoreRollback.described(Host::Here)
            ],
        );
    }
    if let Some(mode) = dir.mode.filter(|mode| mode & 0o077 != 0) {
        let message = format!(
            "data directory {path} has mode {:o}, so other users may be able to read all keys",
            mode & 0o7777
        );
        add(FindingKind::DataReadable, message, remedy!["run ", Action::ChmodData]);
    }
    // A running etcd has opened its files. kubespray runs it as root in another user's directory.
    if let Some(stranger) = dir.foreign_owned_path.as_ref().filter(|_| !dir.is_running) {
        let message = format!(
            "{stranger} and {path} have different owners, so etcd may be unable to open the file"
        );
        let remedy = remedy![
            "run ",
            Action::Chown,
            " if the directory's owner is the user that runs etcd. Otherwise, make that user the \
             owner of both"
        ];
        found.push(Finding::new(FindingKind::Owner, message, remedy).about(stranger));
    }
    if let Some(corruption) = dir.corruption.as_ref().filter(|_| !dir.is_running) {
        found.push(corruption.finding(path, repair.clone()));
    }
    found.extend(check_membership(dir, listed, repair));
    found
}

/// The remedy for a member whose data is unusable. It never restores this member alone, because
/// the others may have a quorum that this host cannot see.
fn repair_remedy(dir: &DataDirFacts) -> Remedy {
    match dir.replacement {
        Replacement::Possible => remedy![
            "run ",
            Action::Replace,
            " on this host. The other members have a quorum, and the new member copies their data"
        ],
        Replacement::NameIsTaken => turn_host_off(),
        _ => recover_cluster(),
    }
}

fn check_membership(
    dir: &DataDirFacts,
    listed: Option<(u64, &[u64])>,
    repair: Remedy,
) -> Vec<Finding> {
    let mut found = Vec::new();
    let path = &dir.path;
    let mut add =
        |kind, message: String, remedy: Remedy| found.push(Finding::new(kind, message, remedy));
    if let Replacement::WouldLose { why, has_other_history } = &dir.replacement {
        add(
            FindingKind::KnowsMore,
            format!("{path}: {why}"),
            if *has_other_history { compare_data_remedy() } else { keep_data_remedy() },
        );
    } else if let (Some((cluster, member)), Some((theirs, members))) = (dir.wal_ids, listed) {
        if cluster != theirs {
            let message = format!(
                "cluster ID mismatch: the data in {path} belongs to cluster {cluster:x}, but the \
                 endpoints belong to cluster {theirs:x}"
            );
            add(
                FindingKind::OtherCluster,
                message,
                remedy!["check --endpoints. If they are correct, ", repair],
            );
        } else if !members.contains(&member) {
            let message = format!(
                "the data in {path} belongs to member {member:x}, which was removed from the \
                 cluster"
            );
            add(FindingKind::Removed, message, repair);
        }
    }
    found
}

fn fence_finding(dir: &DataDirFacts, id: &str) -> Finding {
    let path = &dir.path;
    let message = format!("the unfinished operation {id} has blocked {path}, so etcd cannot start");
    Finding::new(FindingKind::Fenced, message, finish_remedy(dir, id)).about(id)
}

/// How to finish the operation `id`, or to roll it back.
fn finish_remedy(dir: &DataDirFacts, id: &str) -> Remedy {
    if id.starts_with(auto_recovery::FENCE_PREFIX) {
        do_not_intervene()
    } else if id.starts_with(REPLACE_FENCE_PREFIX)
        && matches!(dir.replacement, Replacement::Refused | Replacement::Unknown(_))
    {
        remedy![recover_cluster(), ". If this member is then still missing, run ", Action::Replace]
    } else if id.starts_with(REPLACE_FENCE_PREFIX) {
        remedy![
            "run ",
            Action::Replace,
            " to resume the replacement, or add --rollback to roll it back",
            Action::ReplaceRollback.described(Host::Here)
        ]
    } else {
        remedy![
            "run ",
            Action::RecoverResume,
            " to resume the recovery, or add --rollback to roll it back",
            Action::RecoverRollback.described(Host::Here)
        ]
    }
}

/// Reports an operation that has not finished, although the data directory has no fence.
fn check_unfinished(dir: &DataDirFacts) -> Option<Finding> {
    let name = |path: &String| path.rsplit('/').next().unwrap_or_default().to_owned();
    let held = dir.held_manifests.iter().map(name).collect::<Vec<_>>().join(", ");
    if let Some(id) = &dir.unfinished_recovery {
        let stopped = match &*held {
            "" => String::new(),
            held => format!(", so the pods of these manifests are not running: {held}"),
        };
        let message = format!("recovery {id} has not finished{stopped}");
        return Some(
            Finding::new(FindingKind::Unfinished, message, finish_remedy(dir, id)).about(id),
        );
    }
    let directory = Path::new(dir.held_manifests.first()?).parent()?.display();
    let verb = if dir.held_manifests.len() == 1 { "was" } else { "were" };
    let message = format!(
        "{} {verb} moved from the kubelet's manifest directory to {directory}. Pods do not run \
         while their manifests are there",
        count(dir.held_manifests.len(), "static pod manifest")
    );
    let remedy = format!(
        "run the interrupted replacement or recovery again. Otherwise, when etcd is healthy, move only \
         these files back: {held}. The kubelet would also run any other file from that directory"
    );
    Some(Finding::new(FindingKind::Held, message, &*remedy))
}

/// Reports conditions that prevent etcd from starting, or make a start unsafe.
fn check_startup(dir: &DataDirFacts, repair: &Remedy) -> Vec<Finding> {
    let path = &dir.path;
    let mut found = Vec::from_iter(dir.fence.as_deref().map(|id| fence_finding(dir, id)));
    let mut add =
        |kind, message: String, remedy: Remedy| found.push(Finding::new(kind, message, remedy));
    if let Some(pid) = dir.orphan_pid {
        let message = format!(
            "etcd (process {pid}) is still running, but its files in {path} were deleted. Its \
             data will be lost when it stops"
        );
        add(
            FindingKind::FilesGone,
            message,
            remedy![
                "do not restart etcd. Run ",
                Action::SaveMember,
                " while it still responds. Then run ",
                Action::Replace,
                " if the other members have a quorum, or ",
                Action::RecoverSaved,
                " if not"
            ],
        );
    }
    if dir.is_empty && dir.orphan_pid.is_none() && dir.fence.is_none() {
        let message =
            format!("no member data in {path}: the data is lost, or its disk is not mounted");
        let path_check = match dir.is_unconfirmed {
            true => ", and that member.dataDir in the configuration is correct",
            false => "",
        };
        add(
            FindingKind::NoData,
            message,
            remedy![
                "do not start etcd on an empty directory. Check that etcd's disk is mounted",
                path_check,
                ". If the data is lost, ",
                repair.clone()
            ],
        );
    }
    if let Some(why) = &dir.write_error {
        let message = format!("cannot write to the file system of {path}: {why}");
        add(
            FindingKind::NotWritable,
            message,
            remedy![
                "free some space, or find out why the file system is read-only, with ",
                Action::KernelLog,
                " and ",
                Action::ListMounts,
                ". etcd will exit at its next write"
            ],
        );
    } else if let Some(free) = dir.free_bytes.filter(|free| *free < FREE_BYTES_MIN) {
        let message = format!("only {} is free on the file system of {path}", format_bytes(free));
        add(
            FindingKind::DiskFull,
            message,
            remedy![
                "free some space on this disk. Keep at least 128 MB free, because etcd exits if \
                 it cannot create a WAL file. Never delete a file in etcd's `member` directory"
            ],
        );
    }
    found.extend(check_unfinished(dir).filter(|_| dir.fence.is_none()));
    found
}

/// Reports a database with so much unused space that defragmentation is worthwhile.
pub(crate) fn check_fragmentation(member: &str, status: &Status) -> Option<Finding> {
    /// Unused space below this many bytes is not reported.
    const BYTES_MIN: u64 = 100 << 20;
    let free = status.db_size.saturating_sub(status.db_size_in_use);
    let percent = free.saturating_mul(100).checked_div(status.db_size).unwrap_or_default();
    (free >= BYTES_MIN && percent >= 45).then(|| {
        let message = format!("{percent}% of the database file is unused ({})", format_bytes(free));
        let found =
            Finding::new(FindingKind::Fragmented, message, remedy!["run ", Action::Defragment]);
        Finding { member: Some(member.to_owned()), ..found }
    })
}

/// Reports a slow disk, given the durations of repeated fsync calls near the data directory.
pub(crate) fn check_disk_latency(path: &str, mut durations: Vec<Duration>) -> Option<Finding> {
    /// etcd's recommended limit for WAL fsync latency ("Hardware recommendations" in its docs).
    const SLOW: Duration = Duration::from_millis(10);
    durations.sort_unstable();
    let at = durations.len() * 99 / 100;
    let slow =
        durations.get(at.min(durations.len().checked_sub(1)?)).filter(|slow| **slow > SLOW)?;
    let message = format!(
        "the slowest of {} fsync calls on the disk of {path} took {:.0} ms. For etcd, fsync \
         should take 10 ms or less",
        durations.len(),
        slow.as_secs_f64() * 1000.0
    );
    Some(Finding::new(
        FindingKind::SlowDisk,
        message,
        remedy![
            "give etcd a dedicated SSD, and check which other processes write to this disk (",
            Action::DiskActivity,
            ")"
        ],
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_missing_or_full_directory() {
        let found = |dir: &DataDirFacts| {
            check_data_dir(dir, None)
                .iter()
                .map(|finding| finding.kind.to_string())
                .collect::<Vec<_>>()
        };
        let none = DataDirFacts {
            is_empty: true,
            free_bytes: Some(FREE_BYTES_MIN),
            ..DataDirFacts::default()
        };
        assert_eq!(found(&none), ["NoData"]);
        // A fence or a running process explains the missing data.
        assert_eq!(
            found(&DataDirFacts { fence: Some("r1".to_owned()), ..none.clone() }),
            ["Fenced"]
        );
        assert_eq!(found(&DataDirFacts { orphan_pid: Some(7), ..none }), ["FilesGone"]);
        let full = DataDirFacts { free_bytes: Some(FREE_BYTES_MIN - 1), ..DataDirFacts::default() };
        assert_eq!(found(&full), ["DiskFull"]);
        assert_eq!(
            found(&DataDirFacts { write_error: Some(String::new()), ..full }),
            ["NotWritable"]
        );
    }

    /// A removed member is normally replaced, but not if its data may be the last intact copy.
    #[test]
    fn never_advises_replacing_data_ahead_of_cluster() {
        let found = |replacement| {
            let dir =
                DataDirFacts { wal_ids: Some((7, 2)), replacement, ..DataDirFacts::default() };
            let found = check_data_dir(&dir, Some((7, &[1])));
            found.iter().map(|finding| finding.kind.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(found(Replacement::Possible), ["Removed"]);
        assert_eq!(
            found(Replacement::WouldLose { why: String::new(), has_other_history: false }),
            ["KnowsMore"]
        );
    }
}
