//! Answers "what could be restored now?" from evidence and its age. Pure.
//!
//! The agent and `doctor` collect the evidence. Every status that Rekindle shows comes from
//! [`assess`], so two processes that have read the same facts give the same answer.

use crate::assessment::Answer;
use jiff::{SignedDuration, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Time that a scheduled backup may take to finish, and to become known to another host.
pub const SCHEDULED_BACKUP_DELAY: Duration = Duration::from_mins(15);
/// How far the clock of a host that has made a backup may be ahead of this host's.
pub const CLOCK_SKEW_MAX: SignedDuration = SignedDuration::from_mins(5);

/// A state of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterPoint {
    /// The latest time at which the cluster is known to have had this state.
    pub at: Timestamp,
    /// The revision, if known.
    pub revision: Option<i64>,
}

/// What the storage of a destination was last seen to hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contents {
    /// The storage has not been read, or the last attempt failed.
    Unread {
        /// The time since which the contents are unknown.
        since: Timestamp,
    },
    /// The storage has answered.
    Read {
        /// The time of the answer.
        at: Timestamp,
        /// The time for which the answer counts as evidence.
        valid_for: Duration,
        /// The newest restore point, without those that verification has found unusable.
        newest: Option<ClusterPoint>,
    },
}

/// How recent the newest restore point of a destination must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Objective {
    /// The destination receives every change.
    Continuous {
        /// Maximum age of a change that the destination lacks.
        max_lag: Duration,
        /// What this process has observed. `None` if the cluster's revision is unknown.
        lag: Option<Lag>,
    },
    /// The destination receives backups on a schedule.
    Scheduled {
        /// The time by which a newer backup must exist. `None` if no further one is scheduled.
        deadline: Option<Timestamp>,
    },
}

/// What a comparison of revisions shows about the changes that a destination lacks. The time that is
/// stored with a backup never shows that the backup is recent, because a clock may have been wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lag {
    /// The destination has the revision at which this process saw the cluster at this time.
    CompleteAt(Timestamp),
    /// The destination has no revision that this process has seen. It was last written at this time,
    /// or earlier.
    Since(Timestamp),
}

/// The evidence about one archive or snapshot location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DestinationEvidence {
    /// The path or URL.
    pub location: String,
    /// The error with which reading or writing it has failed, if it has.
    pub failure: Option<String>,
    /// What the storage holds.
    pub contents: Contents,
    /// What the configuration requires.
    pub objective: Objective,
    /// What verification has found.
    pub verification: CheckResult,
}

/// The evidence about the backups of one cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Evidence {
    /// The evidence about each destination.
    pub destinations: Vec<DestinationEvidence>,
    /// Whether the saved host files are complete.
    pub host_files: CheckResult,
}

/// The result of a check of the backups. A failure outweighs a pass.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "camelCase")]
pub enum CheckResult {
    /// The check is not configured, needs a private key that this host lacks, or has not run yet.
    #[default]
    NotChecked,
    /// The check found no problem.
    Passed,
    /// The check found missing or corrupt data.
    Failed,
}

impl CheckResult {
    /// The result as a label.
    pub fn label(self) -> &'static str {
        match self {
            Self::NotChecked => "not checked",
            Self::Passed => "passed",
            Self::Failed => "failed",
        }
    }
}

/// How far the cluster could be restored now, from worst to best.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "camelCase")]
pub enum Restorable {
    /// No usable backup exists.
    Nothing,
    /// The backups have not been read since `time`.
    #[default]
    Unknown,
    /// The cluster can be restored only up to `time`.
    Until,
    /// The cluster can be restored up to now, within `alerts.maxLag`.
    Current,
}

/// What could be restored now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Protection {
    /// How far the cluster could be restored.
    pub state: Restorable,
    /// Time of the newest usable restore point. For `unknown`, the time since which that is unknown.
    pub time: Option<Timestamp>,
    /// Whether that restore point is as recent as continuous backup or the schedule requires.
    #[serde(rename = "protected")]
    pub is_protected: bool,
    /// What the verification of the backups has found.
    pub verification: CheckResult,
    /// Whether the saved host files are enough to rebuild the members' hosts.
    pub host_files: CheckResult,
}

impl DestinationEvidence {
    /// The newest restore point, or the time since which that is unknown.
    fn newest(&self, now: Timestamp) -> Result<Option<ClusterPoint>, Timestamp> {
        match self.contents {
            Contents::Unread { since } => Err(since),
            Contents::Read { at, valid_for, .. } if age(at, now) > valid_for => Err(at),
            Contents::Read { newest, .. } => Ok(newest),
        }
    }

    /// Returns what could be restored from this destination alone.
    pub fn assess(&self, now: Timestamp) -> Protection {
        let answer = |state, time, is_protected| Protection {
            state,
            time,
            is_protected,
            verification: self.verification,
            host_files: CheckResult::NotChecked,
        };
        let unknown = |since| answer(Restorable::Unknown, Some(since), false);
        let until = |time: Timestamp| answer(Restorable::Until, Some(time.min(now)), false);
        let newest = match self.newest(now) {
            Err(since) => return unknown(since),
            Ok(None) => return answer(Restorable::Nothing, None, false),
            Ok(Some(newest)) => newest,
        };
        match self.objective {
            Objective::Continuous { max_lag, lag } => match lag {
                Some(Lag::CompleteAt(at)) if age(at, now) < max_lag => {
                    answer(Restorable::Current, Some(at), true)
                }
                Some(Lag::CompleteAt(at)) => until(at),
                Some(Lag::Since(at)) if age(at, now) < max_lag => unknown(at),
                Some(Lag::Since(_)) | None => until(newest.at),
            },
            Objective::Scheduled { .. } if newest.at.duration_since(now) > CLOCK_SKEW_MAX => {
                unknown(now)
            }
            Objective::Scheduled { deadline } => {
                let is_on_time = deadline.is_none_or(|deadline| now <= deadline);
                answer(Restorable::Until, Some(newest.at), is_on_time)
            }
        }
    }

    fn unread(&self) -> Answer {
        let why = self.failure.as_deref().unwrap_or("the storage has not answered");
        Answer::unknown(format!("cannot read {}: {why}", self.location))
    }

    /// Whether this destination has the cluster's writes.
    fn backed_up(&self, now: Timestamp) -> Answer {
        let (protection, location) = (self.assess(now), &self.location);
        let summary = format!("{location}: {}", protection.summary());
        let answer = match (self.newest(now), self.objective) {
            (Err(_), _) => self.unread(),
            _ if protection.is_protected => Answer::passed(summary),
            (Ok(Some(_)), Objective::Continuous { lag: None, .. }) => {
                Answer::unknown("the cluster has not told its revision")
            }
            _ if protection.state != Restorable::Unknown => Answer::failed(summary),
            (_, Objective::Continuous { .. }) => {
                Answer::unknown(format!("the newest writes have not reached {location} yet"))
            }
            (_, Objective::Scheduled { .. }) => Answer::unknown(format!(
                "the newest backup in {location} is dated in the future, so a clock is or was wrong"
            )),
        };
        answer.about(location)
    }

    /// Whether the restore points that this destination lists can be read.
    fn readable(&self, now: Timestamp) -> Answer {
        let location = &self.location;
        let answer = match self.newest(now) {
            _ if self.verification == CheckResult::Failed => {
                Answer::failed(format!("{location} has missing or corrupt data"))
            }
            Err(_) => self.unread(),
            Ok(_) => Answer::passed(format!("{location} answers, and no data is known to be lost")),
        };
        answer.about(location)
    }
}

/// The distance between two times. After a step of the clock, a time in the future is not recent either.
fn age(at: Timestamp, now: Timestamp) -> Duration {
    now.duration_since(at).unsigned_abs()
}

impl Evidence {
    /// The destinations that count as protection. With continuous backup, scheduled backups do not.
    fn protecting(&self) -> impl Iterator<Item = &DestinationEvidence> {
        let is_continuous =
            |it: &DestinationEvidence| matches!(it.objective, Objective::Continuous { .. });
        let has_continuous = self.destinations.iter().any(is_continuous);
        self.destinations.iter().filter(move |it| is_continuous(it) == has_continuous)
    }

    /// Whether every archive with continuous backup has the cluster's writes, or else one scheduled
    /// backup is on time. `None` without a destination.
    pub fn backed_up(&self, now: Timestamp) -> Option<Answer> {
        let answers = self.protecting().map(|it| it.backed_up(now));
        match self.protecting().next()?.objective {
            Objective::Continuous { .. } => answers.reduce(Answer::and),
            Objective::Scheduled { .. } => answers.min_by_key(|answer| answer.outcome),
        }
    }

    /// Whether all destinations can be read. `None` without a destination.
    pub fn readable(&self, now: Timestamp) -> Option<Answer> {
        self.destinations.iter().map(|it| it.readable(now)).reduce(Answer::and)
    }
}

/// Returns what could be restored from the best destination.
pub fn assess(evidence: &Evidence, now: Timestamp) -> Protection {
    let destinations = &evidence.destinations;
    let answers = || destinations.iter().map(|it| it.assess(now));
    let best = answers().max_by_key(|answer| (answer.state, answer.time));
    let best = best.unwrap_or(Protection { state: Restorable::Nothing, ..Protection::default() });
    // A check that has passed says nothing about backups that are gone or cannot be read.
    let confirmed = |result| match result {
        CheckResult::Passed if best.state <= Restorable::Unknown => CheckResult::NotChecked,
        result => result,
    };
    Protection {
        is_protected: evidence.protecting().any(|it| it.assess(now).is_protected),
        verification: confirmed(
            destinations.iter().map(|it| it.verification).max().unwrap_or_default(),
        ),
        host_files: confirmed(evidence.host_files),
        ..best
    }
}

impl Protection {
    /// The answer of a process that has had no evidence since `since`.
    pub fn unknown(since: Option<Timestamp>) -> Self {
        Self { time: since, ..Self::default() }
    }

    /// The answer as a sentence without its full stop. Only that of a protected cluster starts with
    /// "Restorable".
    pub fn summary(&self) -> String {
        let time = self.time.map(|time| time.strftime("%Y-%m-%d %H:%M:%S UTC").to_string());
        let reach = match (self.state, time) {
            (Restorable::Current, _) => "Restorable up to now".to_owned(),
            (Restorable::Until, Some(time)) if self.is_protected => {
                format!("Restorable up to the scheduled backup of {time}")
            }
            (Restorable::Until, Some(time)) => format!("Only restorable up to {time}"),
            (Restorable::Nothing, _) => {
                return "Not restorable: no usable backup exists".to_owned();
            }
            (_, Some(time)) => {
                return format!("Unknown since {time}: the backups are not confirmed");
            }
            (_, None) => return "Unknown: the backups are not confirmed".to_owned(),
        };
        match (self.verification, self.host_files) {
            (CheckResult::Failed, _) => format!("{reach}, but some backup data is lost"),
            (_, CheckResult::Failed) => format!("{reach}, but the saved host files are incomplete"),
            _ => reach,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Restorable::{Current, Nothing, Unknown, Until};

    const MAX_LAG: Duration = Duration::from_secs(300);
    const CONTINUOUS: Objective = Objective::Continuous { max_lag: MAX_LAG, lag: None };

    fn lag(kind: fn(Timestamp) -> Lag, second: i64) -> Objective {
        Objective::Continuous { max_lag: MAX_LAG, lag: Some(kind(at(second))) }
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn point(second: i64, revision: i64) -> ClusterPoint {
        ClusterPoint { at: at(second), revision: Some(revision) }
    }

    fn read(second: i64, newest: Option<ClusterPoint>) -> Contents {
        Contents::Read { at: at(second), valid_for: Duration::from_secs(300), newest }
    }

    fn due(second: i64) -> Objective {
        Objective::Scheduled { deadline: Some(at(second)) }
    }

    /// Assesses the destinations at second 1000.
    #[track_caller]
    fn check(destinations: &[(Contents, Objective)], want: (Restorable, Option<i64>, bool)) {
        let destination = |&(contents, objective): &_| DestinationEvidence {
            location: String::new(),
            failure: None,
            contents,
            objective,
            verification: CheckResult::NotChecked,
        };
        let evidence = Evidence {
            destinations: destinations.iter().map(destination).collect(),
            host_files: CheckResult::NotChecked,
        };
        let got = assess(&evidence, at(1000));
        assert_eq!((got.state, got.time.map(Timestamp::as_second), got.is_protected), want);
        assert_eq!(got.summary().starts_with("Restorable"), got.is_protected, "{got:?}");
        let outcome = evidence.backed_up(at(1000)).map(|answer| answer.outcome);
        assert!(got.is_protected || outcome != Some(crate::assessment::Outcome::Passed));
    }

    #[test]
    fn only_an_observed_revision_shows_that_a_restore_point_is_current() {
        let [old, recent, future] = [5, 999, 5000].map(|time| read(990, Some(point(time, 8))));
        check(&[(old, lag(Lag::CompleteAt, 701))], (Current, Some(701), true));
        check(&[(recent, lag(Lag::CompleteAt, 700))], (Until, Some(700), false));
        check(&[(recent, lag(Lag::CompleteAt, 5000))], (Until, Some(1000), false));
        check(&[(recent, lag(Lag::Since, 999))], (Unknown, Some(999), false));
        check(&[(old, lag(Lag::Since, 5))], (Until, Some(5), false));
        check(&[(recent, CONTINUOUS)], (Until, Some(999), false));
        check(&[(future, due(9000))], (Unknown, Some(1000), false));
    }

    #[test]
    fn missing_or_old_evidence_is_unknown() {
        check(&[(Contents::Unread { since: at(999) }, CONTINUOUS)], (Unknown, Some(999), false));
        check(&[(read(699, Some(point(1000, 9))), CONTINUOUS)], (Unknown, Some(699), false));
        check(&[(read(699, None), due(2000))], (Unknown, Some(699), false));
        check(&[(read(990, None), CONTINUOUS)], (Nothing, None, false));
        check(&[], (Nothing, None, false));
    }

    #[test]
    fn a_scheduled_backup_protects_until_its_deadline() {
        let snapshot = read(990, Some(point(5, 2)));
        check(&[(snapshot, due(1000))], (Until, Some(5), true));
        check(&[(snapshot, due(999))], (Until, Some(5), false));
        check(&[(snapshot, due(1000)), (read(990, None), CONTINUOUS)], (Until, Some(5), false));
    }

    #[test]
    fn the_best_destination_decides() {
        let unread = (Contents::Unread { since: at(1) }, CONTINUOUS);
        let current = (read(990, Some(point(995, 8))), lag(Lag::CompleteAt, 995));
        check(&[unread, current], (Current, Some(995), true));
        check(&[unread, (read(990, None), CONTINUOUS)], (Unknown, Some(1), false));
    }
}
