//! Checks that backups exist, are recent and have been verified, and that the cluster has their writes. Pure.

use crate::health::{Finding, FindingKind, Severity, inconsistency_remedy};
use crate::remedy::{Action, Remedy};
use jiff::{SignedDuration, Timestamp};
use rekindle_archive::points::HistoryEnd;
use rekindle_archive::{Archive, Expiry};
use rekindle_config::Cluster;
use rekindle_etcd::ClusterId;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::time::format_time;
use rekindle_protocol::assessment::Answer;
use rekindle_protocol::protection::{Lag, Protection, Restorable};

/// The facts about one archive.
#[derive(Clone, Debug, Default)]
pub(crate) struct ArchiveFacts {
    /// The archive's location.
    pub location: String,
    /// The archive with what was read of it, for the further checks of `doctor`.
    pub opened: Option<Archive>,
    /// Why the archive is inaccessible, if it is.
    pub access_error: Option<Failure>,
    /// Why the archive cannot be decrypted on this host. Only its unencrypted metadata was then
    /// read.
    pub decrypt_error: Option<String>,
    /// Whether that is because this process has no private key.
    pub lacks_key: bool,
    /// Revision and time of the newest usable restore point.
    pub newest: Option<(i64, Timestamp)>,
    /// How far that is behind the cluster, with continuous backup.
    pub lag: Option<Lag>,
    /// The cluster's revision. A member without a quorum may only be cut off, so its revision does not count.
    pub revision: Option<i64>,
    /// The storage's announcement that it will delete objects.
    pub expiry: Option<String>,
    /// How missing or corrupt data was found.
    pub loss: Option<String>,
    /// Whether the configuration has the agent verify the archive.
    pub is_verification_due: bool,
    /// The history whose revision the running cluster must have reached.
    pub expected: Option<HistoryEnd>,
    /// The history that the running cluster has left, whatever revision it has reached since.
    pub left_history: Option<HistoryEnd>,
    /// The archived writes that a comparison with the running cluster has not found there.
    pub lost_writes: Option<LostWrites>,
    /// Why the cluster's writes could not be compared with the archive.
    pub comparison_error: Option<String>,
    /// Why a restore of `latest` would be refused, with the candidates.
    pub ambiguity: Option<String>,
    /// The running cluster if it has no backup in the archive, and the cluster that `newest` is of.
    pub other_cluster: Option<(ClusterId, ClusterId)>,
    /// Time of the last successful full verification, according to the archive or the job history.
    pub verified_at: Option<Timestamp>,
    /// If the archive is inaccessible or empty, advice on the older versions of its objects.
    pub old_versions: Option<String>,
    /// Two members that reported different hashes, and the revision concerned.
    pub hash_mismatch: Option<(String, String, i64)>,
}

/// A history whose last writes the cluster lacks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LostWrites {
    pub end: HistoryEnd,
    /// Whether the cause is a restore by hand.
    pub is_restored: bool,
    /// False if nothing shows whether that restore had those writes. The user must then decide too.
    pub is_proven: bool,
}

impl ArchiveFacts {
    /// The answer to a question that needs this archive, which could not be read.
    pub(super) fn unread(&self, why: &str) -> Answer {
        Answer::unknown(format!("cannot read {}: {why}", self.location)).about(&self.location)
    }

    /// Whether the comparison has finished. [`check_history`] reports what it has found.
    pub(super) fn has_archived_writes(&self) -> Answer {
        let place = &self.location;
        let answer = match (&self.access_error, &self.comparison_error, self.revision) {
            (Some(failure), ..) => self.unread(&failure.message),
            (_, _, None) => Answer::unknown("no member has told the cluster's revision"),
            (_, Some(why), _) => Answer::unknown(format!("cannot compare it with {place}: {why}")),
            (_, _, Some(revision)) => {
                let method = if self.lacks_key { ", as far as revisions show" } else { "" };
                Answer::passed(format!(
                    "at revision {revision}, no write of {place} is missing{method}"
                ))
            }
        };
        answer.about(place)
    }
}

/// Age above which a verification is overdue: the weekly schedule plus one day of slack.
const VERIFY_OVERDUE_AFTER: SignedDuration = SignedDuration::from_hours(8 * 24);

/// Returns the findings for one archive, from which `protection` could be restored. `revision` is the
/// cluster's current revision.
pub(crate) fn check_archive(
    archive: &ArchiveFacts,
    protection: &Protection,
    revision: Option<i64>,
    now: Timestamp,
) -> Vec<Finding> {
    let mut found = Vec::from_iter(check_loss(archive, protection));
    let place = &archive.location;
    let mut add = |kind, message: String, remedy: Remedy| {
        found.push(Finding::new(kind, message, remedy).about(place));
    };
    let versions =
        archive.old_versions.as_ref().map(|note| format!("; {note}")).unwrap_or_default();
    if let Some(message) = archive.expiry.clone() {
        add(FindingKind::ArchiveExpires, message, Expiry::REMEDY.into());
    }
    if let Some(Failure { message: why, .. }) = &archive.access_error {
        let message = format!("cannot access archive {place}: {why}{versions}");
        add(
            FindingKind::ArchiveAway,
            message,
            remedy![
                "to diagnose the storage, run ",
                Action::ArchiveProbe,
                ". If the archive was never created, run ",
                Action::ArchiveInit
            ],
        );
        return found;
    }
    if let Some(why) = archive.decrypt_error.as_ref().filter(|_| !archive.lacks_key) {
        let message = format!("archive {place} cannot be decrypted ({why})");
        let remedy = remedy![
            "run ",
            Action::DoctorWithKey,
            " to check whether your offline private key opens the archive. If a file of the \
             archive is missing, get it from a copy of the archive"
        ];
        let finding = Finding::new(FindingKind::Encrypted, message, remedy).about(place);
        found.push(Finding { severity: Severity::Urgent, ..finding });
    }
    let mut add = |kind, message: String, remedy: Remedy| {
        found.push(Finding::new(kind, message, remedy).about(place));
    };
    if let Some(why) = archive.decrypt_error.as_ref().filter(|_| archive.lacks_key) {
        let message = format!(
            "the contents of archive {place} were not checked, because it is encrypted: {why}"
        );
        add(
            FindingKind::Encrypted,
            message,
            remedy![
                "run ",
                Action::DoctorWithKey,
                " with a private key of the archive. A host that only saves backups does not need \
                 the key"
            ],
        );
    }
    let Some((_, time)) = archive.newest else {
        let message = format!("archive {place} has no usable restore point{versions}");
        add(
            FindingKind::NoBackup,
            message,
            remedy!["run ", Action::Save, " now, and start the agent for continuous backup"],
        );
        return found;
    };
    // No backup can be taken of a cluster that is down.
    if protection.state == Restorable::Until && !protection.is_protected && revision.is_some() {
        let age = SignedDuration::from_secs(now.duration_since(time).as_secs());
        let message =
            format!("the newest usable restore point in {place} is from {time} ({age:#} ago)");
        add(
            FindingKind::Stale,
            message,
            remedy![
                "run ",
                Action::Save,
                " now. Then check that the agent is running (",
                Action::AgentStatus,
                "), and check its job runs with ",
                Action::Records
            ],
        );
    }
    let is_old = |proven| now.duration_since(proven) > VERIFY_OVERDUE_AFTER;
    if archive.is_verification_due
        && archive.loss.is_none()
        && archive.verified_at.is_none_or(is_old)
    {
        let message = match archive.verified_at {
            Some(proven) => format!("archive {place} has not been fully verified since {proven}"),
            None => format!("archive {place} has never been fully verified"),
        };
        add(
            FindingKind::Unproven,
            message,
            remedy!["run ", Action::ArchiveVerify, ", and check that the agent is running"],
        );
    }
    found.extend(revision.and_then(|revision| check_history(archive, revision)));
    found.extend(inconsistencies(archive));
    found
}

/// Reports missing or corrupt data.
fn check_loss(archive: &ArchiveFacts, protection: &Protection) -> Option<Finding> {
    let (message, place) = (archive.loss.clone()?, &archive.location);
    let give_up = " to see what is lost and whether a copy has it. It gives up the lost restore \
                   points after you confirm";
    let backup = match protection.is_protected {
        true => remedy!["run "],
        false => remedy!["take a new backup now: ", Action::Save, ". Then run "],
    };
    let remedy = remedy![backup, Action::AcceptLoss, give_up];
    Some(Finding::new(FindingKind::BackupLost, message, remedy).about(place))
}

/// Reports a cluster at `revision` that lacks writes which it had according to the archive.
pub(super) fn check_history(archive: &ArchiveFacts, revision: i64) -> Option<Finding> {
    let place = &archive.location;
    let higher = archive.expected.filter(|end| revision < end.revision.get());
    let end = higher.or(archive.left_history).or(archive.lost_writes.map(|lost| lost.end))?;
    let last = end.revision.get();
    let message = if higher.is_some() {
        format!(
            "the cluster's revision went backwards: it is at {revision}, but {place} has revisions \
             up to {last}"
        )
    } else if archive.left_history.is_none() && archive.lost_writes.is_some_and(|it| !it.is_proven)
    {
        format!(
            "the cluster was restored, and may have lost writes that are in the backup {place} (up to \
             revision {last}, {})",
            format_time(end.time)
        )
    } else {
        format!(
            "the cluster has lost writes that are in the backup {place} (up to revision {last}, \
             {}). The cluster has reached revision {revision} without them",
            format_time(end.time)
        )
    };
    // `latest` may be a backup of the empty cluster. Otherwise the disks may have still newer data.
    let is_latest = higher.is_some()
        && archive.ambiguity.is_none()
        && archive.newest.is_some_and(|(newest, _)| newest >= last);
    let (restore, cause) = if archive.lost_writes.is_some_and(|lost| lost.is_restored) {
        // A recovery takes a restored cluster for the newer one, unless the user chooses the backup.
        (Action::RecoverBeforeRestore, "the cluster was restored without Rekindle")
    } else {
        let restore = if is_latest { Action::RecoverNewest } else { Action::RecoverFarthest };
        (restore, "etcd was started with an empty or old data directory")
    };
    let remedy = remedy![
        "to restore the lost writes, run ",
        restore,
        "\n  Cause: ",
        cause,
        ".\n  If you started etcd with that data on purpose, keep it and back it up: ",
        Action::KeepData
    ];
    let point = format!("{place}@{}:{last}", end.timeline);
    Some(Finding::new(FindingKind::WentBack, message, remedy).about(&point))
}

/// Reports a cluster whose `revision` is below that of its last snapshot, `file`.
pub(crate) fn check_snapshot(file: &str, saved: i64, revision: i64) -> Option<Finding> {
    (revision < saved).then(|| {
        let message = format!(
            "the cluster's revision went backwards: it is at {revision}, but the snapshot {file} \
             has revision {saved}"
        );
        let remedy = remedy![
            "the cluster was started with an empty or old data directory. If you did not intend this, \
             restore the snapshot with ",
            Action::RecoverSnapshot
        ];
        Finding::new(FindingKind::WentBack, message, remedy).about(file)
    })
}

/// Reports that no backup is known, for a host whose agent has saved no snapshot. `cluster` is the
/// configuration. Archives have their own findings.
pub(crate) fn check_without_snapshot(cluster: Option<&Cluster>) -> Option<Finding> {
    let (message, remedy) = match cluster {
        Some(cluster) if !cluster.archives.is_empty() => return None,
        Some(_) => (
            "no backup is known: no archive is configured, and the agent on this host has not \
             saved a snapshot",
            remedy!["start the agent if it is not running, and run ", Action::BackupNow],
        ),
        None => (
            "backups were not checked, because no backup configuration was found for this cluster",
            remedy![
                "if backups are already set up, add --config to check them. If not, set up \
                 backups with ",
                Action::Setup,
                ", where ARCHIVE is a directory or a bucket URL"
            ],
        ),
    };
    Some(Finding::new(FindingKind::NoKnownBackup, message, remedy))
}

fn inconsistencies(archive: &ArchiveFacts) -> Vec<Finding> {
    let mut found = Vec::new();
    let place = &archive.location;
    let mut add = |kind, message: String, remedy: Remedy| {
        found.push(Finding::new(kind, message, remedy).about(place));
    };
    if let Some((one, other, revision)) = &archive.hash_mismatch {
        let message = format!(
            "HashKV mismatch: members {one} and {other} reported different hashes for revision \
             {revision}, as recorded in {place}"
        );
        let remedy = remedy![
            "to see whether the members still differ, run ",
            Action::DeepCheck,
            ". If they do, ",
            inconsistency_remedy()
        ];
        add(FindingKind::WitnessesDiffer, message, remedy);
    }
    if let Some(((live, archived), (newest, _))) = archive.other_cluster.zip(archive.newest)
        && archive.lost_writes.is_none()
    {
        let message = format!(
            "the running cluster {live} has no backup in {place} yet. The newest restore point \
             there is from a different cluster ({archived}, revision {newest})"
        );
        let remedy = remedy![
            "if the cluster has the data that you expect, for example after a restore, back it up: run ",
            Action::Save,
            " or start the Rekindle agent"
        ];
        add(FindingKind::NewCluster, message, remedy);
    }
    if let Some(why) = &archive.ambiguity {
        let message = format!("archive {place}: {why}");
        let remedy = remedy![
            "when you restore, name one of the restore points above\n  - To use your restore \
             point only if no member has newer data, add --unless-newer to `rekindle recover`\n  \
             - To list all restore points, run ",
            Action::ArchiveList,
            "\n  - If several clusters run at the same time, give each its own archive"
        ];
        add(FindingKind::AmbiguousLatest, message, remedy);
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_history::history_end;

    #[test]
    fn reports_a_revision_below_the_last_snapshot() {
        assert!(check_snapshot("/a.db", 50, 50).is_none());
        assert_eq!(check_snapshot("/a.db", 50, 1).unwrap().kind, FindingKind::WentBack);
    }

    #[test]
    fn reports_each_backup_problem() {
        let now: Timestamp = "2026-11-20T10:00:00Z".parse().unwrap();
        let ago = |hours| now.checked_sub(SignedDuration::from_hours(hours)).unwrap();
        let good = ArchiveFacts {
            location: "/a".to_owned(),
            newest: Some((50, ago(1))),
            expected: Some(history_end(1, 50)),
            verified_at: Some(ago(24)),
            is_verification_due: true,
            ..ArchiveFacts::default()
        };
        let names = |archive: &ArchiveFacts, revision| {
            let is_protected = archive.newest.is_some_and(|(_, time)| time >= ago(1));
            let protection =
                Protection { state: Restorable::Until, is_protected, ..Protection::default() };
            check_archive(archive, &protection, revision, now)
                .iter()
                .map(|found| found.kind.to_string())
                .collect::<Vec<_>>()
        };
        assert!(names(&good, Some(50)).is_empty() && names(&good, None).is_empty());
        assert_eq!(names(&good, Some(49)), ["WentBack"]);
        // The cluster was started empty, and that state was then backed up.
        assert_eq!(
            names(&ArchiveFacts { expected: Some(history_end(1, 90)), ..good.clone() }, Some(60)),
            ["WentBack"]
        );
        let other_cluster = Some((ClusterId(2), ClusterId(1)));
        let restored = ArchiveFacts { other_cluster, expected: None, ..good.clone() };
        assert_eq!(names(&restored, Some(20)), ["NewCluster"]);
        let ambiguous = ArchiveFacts { ambiguity: Some(String::new()), ..good.clone() };
        assert_eq!(names(&ambiguous, None), ["AmbiguousLatest"]);
        let differ = Some(("m1".to_owned(), "m2".to_owned(), 40));
        assert_eq!(
            names(&ArchiveFacts { hash_mismatch: differ, ..good.clone() }, None),
            ["WitnessesDiffer"]
        );
        assert_eq!(
            names(&ArchiveFacts { newest: Some((50, ago(2))), ..good.clone() }, Some(60)),
            ["Stale"]
        );
        assert_eq!(names(&ArchiveFacts { verified_at: None, ..good.clone() }, None), ["Unproven"]);
        assert_eq!(
            names(&ArchiveFacts { verified_at: Some(ago(200)), ..good.clone() }, None),
            ["Unproven"]
        );
        assert_eq!(names(&ArchiveFacts { newest: None, ..good.clone() }, None), ["NoBackup"]);
        let closed = ArchiveFacts { decrypt_error: Some(String::new()), ..good.clone() };
        assert_eq!(names(&closed, Some(49)), ["Encrypted", "WentBack"]);
        let lost_writes =
            Some(LostWrites { end: history_end(1, 50), is_restored: true, is_proven: true });
        assert_eq!(names(&ArchiveFacts { lost_writes, ..restored }, Some(90)), ["WentBack"]);
        assert_eq!(
            names(&ArchiveFacts { access_error: Some(Failure::refused("")), ..good }, None),
            ["ArchiveAway"]
        );
    }
}
