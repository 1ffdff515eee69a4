//! Decides when a repeated health check compares the cluster with its archives and settings again. A
//! comparison costs storage requests, so its result is kept between checks. Pure.

use crate::assessment::ComparedAnswers;
use crate::health::{ObservedCluster, ObservedMember, Rollback};
use jiff::{SignedDuration, Timestamp};
use rekindle_protocol::assessment::Outcome;
use rekindle_protocol::health::FindingKind;
use serde::{Deserialize, Serialize};

/// The longest interval while something is wrong or unknown.
const TROUBLED_INTERVAL: SignedDuration = SignedDuration::from_secs(30);

/// The result of comparing a cluster with its archives and with this host's settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Compared {
    pub answers: ComparedAnswers,
    /// The kind and the description of each critical finding.
    pub findings: Vec<(FindingKind, String)>,
    /// When an administrator last chose to keep the cluster's data.
    pub kept_at: Option<Timestamp>,
    /// The IDs of the restored clusters whose recoveries an administrator has rolled back.
    pub rolled_back: Vec<u64>,
}

impl Compared {
    /// Whether an administrator has kept the present data, or has rolled back the recovery whose bumped
    /// revision was recorded.
    pub(super) fn explains(&self, rollback: Rollback) -> bool {
        self.kept_at >= Some(rollback.since)
            || rollback.predecessor.is_some_and(|id| self.rolled_back.contains(&id))
    }
}

/// What changes if other data takes the place of a cluster's. No etcd starts on other data without an
/// election.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Subject {
    cluster: Option<u64>,
    /// The raft term, if the cluster serves.
    term: Option<u64>,
    members: usize,
    /// Whether the check itself has found a split or lost revisions.
    is_suspect: bool,
    /// A reverted disk can repeat a term, so the agent changes this at its start and with each timeline.
    epoch: Option<String>,
}

impl Subject {
    pub(super) fn of(observed: &ObservedCluster, is_suspect: bool, epoch: Option<String>) -> Self {
        let serving = observed.members.iter().filter(|member| member.is_serving());
        Self {
            cluster: observed.cluster,
            term: serving.filter_map(ObservedMember::status).map(|it| it.raft_term).max(),
            members: observed.members.iter().filter(|member| member.is_listed()).count(),
            is_suspect,
            epoch,
        }
    }
}

/// The check for which a comparison is needed.
pub(super) struct Occasion {
    pub subject: Subject,
    pub now: Timestamp,
    /// The time for which a passed answer holds. It is renewed after half of it.
    pub lifetime: SignedDuration,
}

/// The last comparison of a cluster. The default is unknown, and due.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct LastComparison {
    subject: Subject,
    /// When the subject was first compared.
    since: Timestamp,
    /// When `result` was obtained.
    at: Timestamp,
    /// When the last comparison began. It is later than `at` if that comparison found out less.
    tried_at: Timestamp,
    result: Compared,
}

impl LastComparison {
    /// Whether the result is about the same data, and the clock has not been set back since.
    fn fits(&self, occasion: &Occasion) -> bool {
        self.subject == occasion.subject && self.tried_at <= occasion.now
    }

    /// Whether the result still counts. Only another comparison ends a finding.
    fn holds(&self, occasion: &Occasion) -> bool {
        let is_recent = occasion.now.duration_since(self.at) < occasion.lifetime;
        self.fits(occasion) && (is_recent || !self.result.findings.is_empty())
    }

    pub(super) fn is_due(&self, occasion: &Occasion) -> bool {
        let interval = if self.tried_at != self.at || self.result.answers.has(Outcome::Unknown) {
            TROUBLED_INTERVAL
        } else if self.result.findings.is_empty() && !self.subject.is_suspect {
            SignedDuration::MAX
        } else {
            // A recovery writes its marker after the cluster has started, so a new finding may end soon.
            self.at.duration_since(self.since).min(TROUBLED_INTERVAL)
        };
        let age = occasion.now.duration_since(self.tried_at);
        !self.fits(occasion) || age >= interval.min(occasion.lifetime / 2)
    }

    /// Records a comparison. One that could not finish does not replace a result that holds.
    pub(super) fn record(&mut self, occasion: &Occasion, found: Compared) {
        let is_known = |it: &Compared| {
            !it.answers.has(Outcome::Unknown)
                || it.answers.has(Outcome::Failed)
                || !it.findings.is_empty()
        };
        if !self.fits(occasion) {
            self.since = occasion.now;
        }
        if is_known(&found) || !is_known(&self.result) || !self.holds(occasion) {
            (self.at, self.result) = (occasion.now, found);
        }
        (self.subject, self.tried_at) = (occasion.subject.clone(), occasion.now);
    }

    /// What is known now. Until the next comparison has ended, an available cluster keeps its findings.
    pub(super) fn result(&self, occasion: &Occasion) -> Compared {
        let mut result = self.result.clone();
        if !self.holds(occasion) {
            let Subject { cluster, term, .. } = occasion.subject;
            result.answers = ComparedAnswers::default();
            result.findings.retain(|_| cluster == self.subject.cluster && term.is_some());
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_protocol::assessment::Answer;

    fn occasion(second: i64, term: u64) -> Occasion {
        Occasion {
            subject: Subject { term: Some(term), ..Subject::default() },
            now: Timestamp::from_second(second).unwrap(),
            lifetime: SignedDuration::from_hours(2),
        }
    }

    fn clean() -> Compared {
        let [only_cluster, has_archived_writes, backed_up, readable] = [""; 4].map(Answer::passed);
        let answers = ComparedAnswers { only_cluster, has_archived_writes, backed_up, readable };
        Compared { answers, ..Compared::default() }
    }

    fn lost() -> Compared {
        Compared { findings: vec![(FindingKind::WentBack, String::new())], ..clean() }
    }

    /// The seconds, of those in `checks`, at which the cluster with the term beside them is compared.
    fn compared(checks: &[(i64, u64)], result: &Compared) -> Vec<i64> {
        let (mut last, mut seconds) = (LastComparison::default(), Vec::new());
        for (second, term) in checks {
            if last.is_due(&occasion(*second, *term)) {
                last.record(&occasion(*second, *term), result.clone());
                seconds.push(*second);
            }
        }
        seconds
    }

    #[test]
    fn a_quiet_cluster_is_compared_after_an_election_a_clock_step_or_an_hour() {
        let checks = [(10, 2), (15, 2), (20, 3), (3619, 3), (3620, 3), (5, 3)];
        assert_eq!(compared(&checks, &clean()), [10, 20, 3620, 5]);
    }

    #[test]
    fn a_finding_is_checked_again_soon_and_a_failure_later() {
        let checks: Vec<_> = (0..=20).map(|check| (5 * check, 2)).collect();
        assert_eq!(compared(&checks, &lost()), [0, 5, 10, 20, 40, 70, 100]);
        assert_eq!(compared(&checks, &Compared::default()), [0, 30, 60, 90]);
    }

    #[test]
    fn a_pass_outlasts_a_failed_attempt_but_neither_an_event_nor_its_age() {
        let mut last = LastComparison::default();
        last.record(&occasion(0, 2), clean());
        last.record(&occasion(3600, 2), Compared::default());
        assert_eq!(last.result(&occasion(3700, 2)), clean());
        assert!(last.is_due(&occasion(3700, 2)));
        for outdated in [occasion(3700, 3), occasion(7200, 2), occasion(100, 2)] {
            assert!(last.result(&outdated).answers.has(Outcome::Unknown));
        }
    }

    #[test]
    fn only_a_finished_comparison_ends_a_finding() {
        let mut last = LastComparison::default();
        last.record(&occasion(0, 2), lost());
        last.record(&occasion(9000, 2), Compared::default());
        assert_eq!(last.result(&occasion(9000, 3)).findings, lost().findings);
        last.record(&occasion(9030, 2), clean());
        assert_eq!(last.result(&occasion(9030, 2)), clean());
    }
}
