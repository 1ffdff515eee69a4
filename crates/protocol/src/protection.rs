//! Answers "what could be restored now?" from evidence and its age. Pure.
//!
//! The agent and `doctor` collect the evidence. Every status that Rekindle shows comes from
//! [`assess`], so two processes that have read the same facts give the same answer.

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Time that a scheduled backup may take to finish, and to become known to another host.
pub const SCHEDULED_BACKUP_DELAY: Duration = Duration::from_mins(15);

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
    },
    /// The destination receives backups on a schedule.
    Scheduled {
        /// The time by which a newer backup must exist. `None` if no further one is scheduled.
        deadline: Option<Timestamp>,
    },
}

/// The evidence about one archive or snapshot location.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DestinationEvidence {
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
    /// The cluster's latest known state.
    pub cluster: Option<ClusterPoint>,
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
    /// Returns what could be restored from this destination alone.
    pub fn assess(&self, cluster: Option<ClusterPoint>, now: Timestamp) -> Protection {
        let age = |at| Duration::try_from(now.duration_since(at)).unwrap_or_default();
        let answer = |state, time, is_protected| Protection {
            state,
            time,
            is_protected,
            verification: self.verification,
            host_files: CheckResult::NotChecked,
        };
        let newest = match self.contents {
            Contents::Unread { since } => return answer(Restorable::Unknown, Some(since), false),
            Contents::Read { at, valid_for, .. } if age(at) > valid_for => {
                return answer(Restorable::Unknown, Some(at), false);
            }
            Contents::Read { newest: None, .. } => return answer(Restorable::Nothing, None, false),
            Contents::Read { newest: Some(newest), .. } => newest,
        };
        match self.objective {
            Objective::Continuous { max_lag } => {
                // An old restore point stays current while the cluster is idle.
                let idle =
                    cluster.filter(|it| it.revision.is_some() && it.revision == newest.revision);
                let time = idle.map_or(newest.at, |cluster| cluster.at.max(newest.at));
                let is_current = age(time) < max_lag;
                let state = if is_current { Restorable::Current } else { Restorable::Until };
                answer(state, Some(time), is_current)
            }
            Objective::Scheduled { deadline } => {
                let is_on_time = deadline.is_none_or(|deadline| now <= deadline);
                answer(Restorable::Until, Some(newest.at), is_on_time)
            }
        }
    }
}

/// Returns what could be restored from the best destination. If continuous backup is configured, a
/// scheduled backup does not count as protection.
pub fn assess(evidence: &Evidence, now: Timestamp) -> Protection {
    let destinations = &evidence.destinations;
    let answers = || destinations.iter().map(|it| it.assess(evidence.cluster, now));
    let best = answers().max_by_key(|answer| (answer.state, answer.time));
    let best = best.unwrap_or(Protection { state: Restorable::Nothing, ..Protection::default() });
    let is_continuous =
        destinations.iter().any(|it| matches!(it.objective, Objective::Continuous { .. }));
    // A check that has passed says nothing about backups that are gone or cannot be read.
    let confirmed = |result| match result {
        CheckResult::Passed if best.state <= Restorable::Unknown => CheckResult::NotChecked,
        result => result,
    };
    Protection {
        is_protected: if is_continuous {
            best.state == Restorable::Current
        } else {
            answers().any(|answer| answer.is_protected)
        },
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

    const CONTINUOUS: Objective = Objective::Continuous { max_lag: Duration::from_secs(300) };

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

    /// Assesses the destinations at second 1000, when the cluster is at revision 9.
    #[track_caller]
    fn check(destinations: &[(Contents, Objective)], want: (Restorable, Option<i64>, bool)) {
        let destination = |&(contents, objective): &_| DestinationEvidence {
            contents,
            objective,
            verification: CheckResult::NotChecked,
        };
        let evidence = Evidence {
            destinations: destinations.iter().map(destination).collect(),
            cluster: Some(point(1000, 9)),
            host_files: CheckResult::NotChecked,
        };
        let got = assess(&evidence, at(1000));
        assert_eq!((got.state, got.time.map(Timestamp::as_second), got.is_protected), want);
        assert_eq!(got.summary().starts_with("Restorable"), got.is_protected, "{got:?}");
    }

    #[test]
    fn a_restore_point_is_current_if_it_is_recent_or_the_cluster_is_idle() {
        check(&[(read(990, Some(point(701, 8))), CONTINUOUS)], (Current, Some(701), true));
        check(&[(read(990, Some(point(700, 8))), CONTINUOUS)], (Until, Some(700), false));
        check(&[(read(990, Some(point(5, 9))), CONTINUOUS)], (Current, Some(1000), true));
        check(&[(read(990, Some(point(5, 10))), CONTINUOUS)], (Until, Some(5), false));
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
        check(&[unread, (read(990, Some(point(995, 8))), CONTINUOUS)], (Current, Some(995), true));
        check(&[unread, (read(990, None), CONTINUOUS)], (Unknown, Some(1), false));
    }
}
