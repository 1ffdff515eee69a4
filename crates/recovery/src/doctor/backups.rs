//! Checks that backups exist, are recent and have been verified.

use super::finding;
use crate::health::{Finding, Severity};
use jiff::{SignedDuration, Timestamp};

/// The facts about one archive.
#[derive(Clone, Debug, Default)]
pub struct Backups {
    /// The archive's location.
    pub place: String,
    /// Why the archive is inaccessible, if it is.
    pub away: Option<String>,
    /// Why the archive cannot be decrypted on this host. Only its unencrypted metadata was then
    /// read.
    pub closed: Option<String>,
    /// Revision and time of the newest restore point.
    pub newest: Option<(i64, Timestamp)>,
    /// The highest revision in any timeline of the archive.
    pub farthest: Option<i64>,
    /// Time of the last successful full verification, according to the job history.
    pub proven: Option<Timestamp>,
    /// Two members that reported different hashes, and the revision concerned.
    pub differ: Option<(String, String, i64)>,
}

/// Age above which the newest restore point is reported as out of date.
const STALE: SignedDuration = SignedDuration::from_hours(25);
/// Age above which a verification is overdue: the weekly schedule plus one day of slack.
const UNPROVEN: SignedDuration = SignedDuration::from_hours(8 * 24);

/// Returns the findings for one archive. `revision` is the cluster's current revision.
#[must_use]
pub fn backups(archive: &Backups, revision: Option<i64>, now: Timestamp) -> Vec<Finding> {
    let mut found = Vec::new();
    let place = &archive.place;
    let mut add = |kind, what: String, remedy| found.push(finding(kind, what, remedy));
    if let Some(why) = &archive.away {
        let what = format!("cannot access archive {place}: {why}");
        add(
            ("ArchiveAway", Severity::Urgent),
            what,
            "run `rekindle archive probe ARCHIVE` to diagnose the storage",
        );
        return found;
    }
    if let Some(why) = &archive.closed {
        let what = format!(
            "the contents of archive {place} were not checked, because it is encrypted: {why}"
        );
        add(
            ("Encrypted", Severity::Warning),
            what,
            "add --identity FILE with a private key of the archive. A host that only saves \
             backups does not need the key",
        );
    }
    let Some((newest, time)) = archive.newest else {
        let what = format!("archive {place} has no restore point");
        add(
            ("NoBackup", Severity::Urgent),
            what,
            "run `rekindle save` now, and `rekindle agent` for continuous backup",
        );
        return found;
    };
    let age = now.duration_since(time);
    if age > STALE {
        let what = format!(
            "the newest restore point in {place} is from {time} ({} h ago)",
            age.as_hours()
        );
        add(
            ("Stale", Severity::Urgent),
            what,
            "check that the agent is running (`systemctl status rekindle`), and check its job \
             history with `rekindle records`",
        );
    }
    if archive.proven.is_none_or(|proven| now.duration_since(proven) > UNPROVEN) {
        let what = match archive.proven {
            Some(proven) => format!("archive {place} has not been fully verified since {proven}"),
            None => format!("archive {place} has never been fully verified"),
        };
        add(
            ("Unproven", Severity::Warning),
            what,
            "run `rekindle archive verify ARCHIVE --level proven`. The agent does this weekly if \
             `verify` is configured",
        );
    }
    found.extend(inconsistencies(archive, newest, revision));
    found
}

fn inconsistencies(archive: &Backups, newest: i64, revision: Option<i64>) -> Vec<Finding> {
    let mut found = Vec::new();
    let place = &archive.place;
    let mut add = |kind, what: String, remedy| found.push(finding(kind, what, remedy));
    if let Some((one, other, revision)) = &archive.differ {
        let what = format!(
            "HashKV mismatch: members {one} and {other} reported different hashes for revision \
             {revision}, as recorded in {place}"
        );
        let remedy = "run `rekindle check --deep` to see whether the members still differ. Find the member \
             that differs from the archive with `rekindle archive verify ARCHIVE --level proven`, \
             and run `rekindle replace` on its host";
        add(("WitnessesDiffer", Severity::Urgent), what, remedy);
    }
    let farthest = archive.farthest.unwrap_or(newest).max(newest);
    if let Some(revision) = revision.filter(|revision| *revision < farthest) {
        let what = format!(
            "the cluster's revision went backwards: it is at {revision}, but {place} has \
             revisions up to {farthest}"
        );
        let remedy = "run `rekindle archive list ARCHIVE` to find a restore point. The cluster was started \
             empty or restored from older data, so watchers may have seen revisions that no \
             longer exist";
        add(("WentBack", Severity::Urgent), what, remedy);
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_thing_that_is_wrong_with_backups_is_named() {
        let now: Timestamp = "2026-11-20T10:00:00Z".parse().unwrap();
        let ago = |hours| now.checked_sub(SignedDuration::from_hours(hours)).unwrap();
        let good = Backups {
            place: "/a".to_owned(),
            newest: Some((50, ago(1))),
            proven: Some(ago(24)),
            ..Backups::default()
        };
        let names = |archive: &Backups, revision| {
            backups(archive, revision, now).iter().map(|found| found.name).collect::<Vec<_>>()
        };
        assert!(names(&good, Some(50)).is_empty() && names(&good, None).is_empty());
        assert_eq!(names(&good, Some(49)), ["WentBack"]);
        // The cluster was started empty, and that state was then backed up.
        assert_eq!(names(&Backups { farthest: Some(90), ..good.clone() }, Some(60)), ["WentBack"]);
        let differ = Some(("m1".to_owned(), "m2".to_owned(), 40));
        assert_eq!(names(&Backups { differ, ..good.clone() }, None), ["WitnessesDiffer"]);
        assert_eq!(
            names(&Backups { newest: Some((50, ago(26))), ..good.clone() }, None),
            ["Stale"]
        );
        assert_eq!(names(&Backups { proven: None, ..good.clone() }, None), ["Unproven"]);
        assert_eq!(names(&Backups { proven: Some(ago(200)), ..good.clone() }, None), ["Unproven"]);
        assert_eq!(names(&Backups { newest: None, ..good.clone() }, None), ["NoBackup"]);
        let closed = Backups { closed: Some(String::new()), ..good.clone() };
        assert_eq!(names(&closed, Some(49)), ["Encrypted", "WentBack"]);
        assert_eq!(names(&Backups { away: Some(String::new()), ..good }, None), ["ArchiveAway"]);
    }
}
