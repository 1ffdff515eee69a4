//! Tracks the health of a cluster's members across repeated runs of `rekindle check`.

use super::alert::AlertName;
use super::cause::{Cause, finding_rank, is_cluster_failure};
use jiff::Timestamp;
use rekindle_protocol::assessment::{Answer, Assessment, Outcome};
use rekindle_protocol::failure_kind::FailureKind;
use rekindle_protocol::health::{Finding, FindingKind, HealthReport, Next};
use std::collections::BTreeMap;
use std::time::Duration;

/// Timeout for one `rekindle check` process, which normally finishes within seconds.
pub(crate) const CHECK_TIMEOUT: Duration = Duration::from_secs(60);

/// Thresholds that keep brief changes in health from raising or resolving alerts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HealthThresholds {
    /// Number of consecutive checks that must find a problem to confirm it.
    pub failure: u32,
    /// Number of consecutive checks without a confirmed problem to resolve it.
    pub success: u32,
}

/// The identity of a problem across health checks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProblemKey {
    kind: FindingKind,
    /// Empty if the problem affects the whole cluster.
    member: String,
}

impl ProblemKey {
    pub(crate) fn of(finding: &Finding) -> Self {
        Self { kind: finding.name.clone(), member: finding.member.clone().unwrap_or_default() }
    }

    /// The name and the subject of the alert that reports the problem.
    pub(crate) fn alert(&self) -> (AlertName, String) {
        match (&self.kind, &*self.member) {
            (FindingKind::NoQuorum, _) => (AlertName::NoQuorum, String::new()),
            (kind, "") => (AlertName::ClusterUnwell, kind.to_string()),
            (kind, member) => (AlertName::MemberUnwell, format!("{member} {kind}")),
        }
    }
}

/// A problem that is tracked across health checks.
#[derive(Clone, Debug, PartialEq)]
pub struct TrackedProblem {
    /// Time when the problem was first found.
    pub since: Timestamp,
    /// The latest report of the problem.
    pub finding: Finding,
    /// Consecutive checks with the problem while it is unconfirmed, or without the problem once it
    /// is confirmed.
    streak: u32,
    /// Whether the problem has reached the failure threshold.
    pub is_confirmed: bool,
}

/// Accumulated health check results for one cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Health {
    /// Result of the last completed check.
    pub report: HealthReport,
    /// Time of the last completed check.
    pub checked_at: Option<Timestamp>,
    /// Whether that check has ended after the alerts were last derived.
    pub is_ahead_of_alerts: bool,
    /// Start time and latest error message, while the check itself cannot run.
    pub failure: Option<(Timestamp, String)>,
    /// The kind of that failure.
    pub failure_kind: FailureKind,
    /// Time since which every check has left a question without an answer, although the cluster had a quorum.
    pub unknown_since: Option<Timestamp>,
    /// Tracked problems, by kind and member.
    pub problems: BTreeMap<ProblemKey, TrackedProblem>,
    /// Time since which an action has been needed, and the currently recommended action.
    pub needed_action: Option<(Timestamp, Next)>,
    /// Reason why an automatic repair was skipped or failed.
    pub repair_blocker: Option<String>,
}

impl Health {
    /// Applies the result of a health check.
    pub(crate) fn apply_report(
        &mut self,
        report: HealthReport,
        now: Timestamp,
        thresholds: HealthThresholds,
    ) {
        let findings = report.findings.iter();
        let found: BTreeMap<_, _> =
            findings.map(|finding| (ProblemKey::of(finding), finding.clone())).collect();
        self.problems.retain(|key, problem| {
            match (found.contains_key(key), problem.is_confirmed) {
                (true, _) => true,
                // An unconfirmed problem is dropped as soon as one check does not find it.
                (false, false) => false,
                (false, true) => {
                    problem.streak += 1;
                    problem.streak < thresholds.success
                }
            }
        });
        for (key, finding) in found {
            let new = TrackedProblem {
                since: now,
                finding: finding.clone(),
                streak: 0,
                is_confirmed: false,
            };
            let problem = self.problems.entry(key).or_insert(new);
            problem.finding = finding;
            if !problem.is_confirmed {
                problem.streak += 1;
                // One check proves a divergence, and the next may miss it on a busy cluster.
                let is_proven = problem.finding.name == FindingKind::Diverged;
                problem.is_confirmed = is_proven || problem.streak >= thresholds.failure;
            }
            if problem.is_confirmed {
                problem.streak = 0;
            }
        }
        let since = self.needed_action.as_ref().map_or(now, |(since, _)| *since);
        self.needed_action =
            report.next.clone().filter(Next::needs_action).map(|next| (since, next));
        if self.needed_action.is_none() {
            self.repair_blocker = None;
        }
        let answers = &report.assessment;
        let is_open =
            answers.quorum.outcome == Outcome::Passed && answers.first(Outcome::Unknown).is_some();
        // A problem that has just ended may have prevented the answer.
        let since = self.unknown_since.filter(|_| !self.is_recovering());
        self.unknown_since = is_open.then(|| since.unwrap_or(now));
        self.report = report;
        self.checked_at = Some(now);
        self.is_ahead_of_alerts = true;
        self.failure = None;
    }

    /// The answers about the cluster. They count until the next check must have ended.
    pub(crate) fn assessment(&self, config: &rekindle_config::Check, now: Timestamp) -> Assessment {
        let lifetime = config.every.0.saturating_add(CHECK_TIMEOUT * 2);
        let answer = match (&self.failure, self.checked_at) {
            _ if !config.enabled => Answer::not_applicable("the health check is disabled"),
            (Some((_, why)), _) => {
                Answer::unknown(rekindle_protocol::diagnostics::split_remedy(why).0)
            }
            (None, Some(at)) if now.duration_since(at).unsigned_abs() <= lifetime => {
                return self.report.assessment.clone();
            }
            (None, _) => Answer::default(),
        };
        let [quorum, members, only_cluster, has_archived_writes] = [(); 4].map(|()| answer.clone());
        Assessment { quorum, members, only_cluster, has_archived_writes, ..Assessment::default() }
    }

    /// Whether the last check no longer found a confirmed problem, so that only further checks
    /// keep its alert from ending.
    pub(crate) fn is_recovering(&self) -> bool {
        self.problems.values().any(|problem| problem.is_confirmed && problem.streak > 0)
    }

    /// The cause of the outage, if the last completed check found no healthy member.
    pub(crate) fn outage(&self) -> Option<&Finding> {
        let is_cause = |finding: &&Finding| {
            matches!(finding.name, FindingKind::NoQuorum | FindingKind::Unreached)
        };
        self.report.findings.iter().find(is_cause)
    }

    /// Whether the last completed check found a voting member that is not available.
    pub(crate) fn lacks_member(&self) -> bool {
        let mut kinds = self.report.findings.iter().map(|finding| &finding.name);
        kinds.any(|kind| matches!(kind, FindingKind::Down | FindingKind::NotServing))
    }

    /// Whether members are available, but tell this agent neither their status nor the member list.
    pub(crate) fn rejects_login(&self) -> bool {
        let has = |kind| self.problems.keys().any(|problem| problem.kind == kind);
        has(FindingKind::Unasked) && has(FindingKind::Unlisted)
    }

    /// The problems that have this cause, the one that describes it best first.
    pub(crate) fn problems_of(&self, cause: &Cause) -> Vec<&TrackedProblem> {
        let has_cause = |problem: &&TrackedProblem| {
            Cause::of_finding(&problem.finding.name).is_some_and(|own| own.is_same(cause))
        };
        let mut problems: Vec<_> = self.problems.values().filter(has_cause).collect();
        problems.sort_by_key(|problem| finding_rank(&problem.finding.name));
        problems
    }

    /// The confirmed failure of the whole cluster that is behind `cause`.
    pub(crate) fn cluster_failure(&self, cause: &Cause) -> Option<&Finding> {
        let confirmed = self.problems_of(cause).into_iter().filter(|problem| problem.is_confirmed);
        confirmed.map(|problem| &problem.finding).find(|finding| is_cluster_failure(&finding.name))
    }

    /// Records that the health check could not run.
    pub(crate) fn record_failure(&mut self, why: String, now: Timestamp) {
        self.failure.get_or_insert((now, String::new())).1 = why;
    }
}

#[cfg(test)]
impl Health {
    /// Records a check in which every question has passed.
    pub(crate) fn observe_healthy(&mut self, now: Timestamp) {
        let answers = &mut self.report.assessment;
        let Assessment { quorum, members, only_cluster, has_archived_writes, .. } = answers;
        for answer in [quorum, members, only_cluster, has_archived_writes] {
            *answer = Answer::passed("");
        }
        self.checked_at = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_protocol::health::Decision;

    #[test]
    fn an_answer_gets_the_full_time_after_the_problem_that_prevented_it() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let mut report = HealthReport::default();
        report.assessment.quorum = Answer::passed("");
        report.findings = vec![Finding { name: FindingKind::Unlisted, ..Finding::default() }];
        let mut health = Health::default();
        for (second, since) in [(1, 1), (2, 1), (3, 3), (4, 3)] {
            report.findings.retain(|_| second < 3);
            let thresholds = HealthThresholds { failure: 1, success: 2 };
            health.apply_report(report.clone(), at(second), thresholds);
            assert_eq!(health.unknown_since, Some(at(since)));
        }
    }

    #[test]
    fn single_check_neither_confirms_nor_resolves() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let finding = Finding { name: FindingKind::Down, ..Finding::default() };
        let next = Next { decision: Decision::Do, ..Next::default() };
        let bad =
            HealthReport { findings: vec![finding], next: Some(next), ..HealthReport::default() };
        let thresholds = HealthThresholds { failure: 3, success: 2 };
        let mut health = Health::default();
        let mut apply = |report: &HealthReport, second| {
            health.apply_report(report.clone(), at(second), thresholds);
            let wanted = health.needed_action.as_ref().map(|(since, _)| since.as_second());
            (
                health
                    .problems
                    .values()
                    .map(|problem| (problem.since.as_second(), problem.is_confirmed))
                    .next(),
                wanted,
            )
        };
        let good = HealthReport::default();
        assert_eq!(apply(&bad, 1), (Some((1, false)), Some(1)));
        assert_eq!(apply(&bad, 2), (Some((1, false)), Some(1)));
        assert_eq!(apply(&good, 3), (None, None));
        for second in 4..6 {
            assert_eq!(apply(&bad, second), (Some((4, false)), Some(4)));
        }
        assert_eq!(apply(&bad, 6), (Some((4, true)), Some(4)));
        assert_eq!(apply(&good, 7), (Some((4, true)), None));
        assert_eq!(apply(&bad, 8), (Some((4, true)), Some(8)));
        assert_eq!(apply(&good, 9), (Some((4, true)), None));
        assert_eq!(apply(&good, 10), (None, None));
        for (report, is_recovering) in
            [&bad, &bad, &bad, &good, &good].into_iter().zip([false, false, false, true, false])
        {
            health.apply_report(report.clone(), at(11), thresholds);
            assert_eq!(health.is_recovering(), is_recovering);
        }
    }
}
