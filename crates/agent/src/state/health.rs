//! Tracks the health of a cluster's members across repeated runs of `rekindle check`.

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Result of one health check: a subset of the JSON output of `rekindle check`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HealthReport {
    /// Number of voting members.
    pub voters: u32,
    /// Number of voting members that answered a linearizable read.
    pub serving: u32,
    /// Number of voting members required for a quorum.
    pub quorum: u32,
    /// Health of every member in the member list.
    pub members: Vec<Member>,
    /// Problems that the check found.
    pub findings: Vec<Finding>,
    /// The recommended action.
    pub next: Next,
}

/// Health of one etcd member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Member {
    /// Name of the member. Empty if the member has never started.
    pub name: String,
    /// etcd version of the member.
    pub version: Option<String>,
    /// Whether the member answered a linearizable read.
    pub serves: bool,
    /// Whether the member's health is unknown because the agent's host has no endpoint for the
    /// member.
    pub unchecked: bool,
    /// Duration of the linearizable read, in seconds.
    pub read_seconds: Option<f64>,
    /// Current revision of the member.
    pub revision: Option<i64>,
    /// Index of the last entry in the member's raft log.
    pub raft_index: Option<u64>,
    /// Index of the last raft entry that the member applied to its database.
    pub applied_index: Option<u64>,
    /// Size of the member's database file, in bytes.
    pub db_size: Option<u64>,
    /// Bytes in use in the member's database file.
    pub db_size_in_use: Option<u64>,
    /// Database quota of the member, in bytes.
    pub db_size_quota: Option<u64>,
    /// Expiry time of the member's server certificate.
    pub certificate_expires: Option<Timestamp>,
    /// Seconds by which the member's clock is ahead of the agent's clock.
    pub clock_ahead_seconds: Option<f64>,
}

/// A problem found by a health check.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Finding {
    /// Name of the problem, such as `Down` or `NoSpace`.
    pub name: String,
    /// Severity of the problem: `urgent` or `warning`.
    pub severity: String,
    /// Name of the affected member. `None` if the problem affects the whole cluster.
    pub member: Option<String>,
    /// Description of the problem.
    pub what: String,
    /// Recommended action for the problem.
    pub remedy: String,
}

/// The next action that the health check recommends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Next {
    /// Type of recommendation: `nothing` (no action is needed), `wait` (check again first), `ask`
    /// (an administrator must decide) or `do` (the action is safe).
    pub decision: String,
    /// Reason why the action cannot be taken automatically yet.
    pub why: Option<String>,
    /// The action: `restart`, `replace`, `remove` or `recover`.
    pub step: Option<String>,
    /// Name of the member that the action applies to.
    pub member: Option<String>,
    /// Whether the affected member runs on the agent's host.
    pub here: bool,
    /// Command that performs the action.
    pub command: Option<String>,
}

impl Next {
    /// Whether an action is needed, by either the agent or an administrator.
    #[must_use]
    pub fn needs_action(&self) -> bool {
        ["do", "ask"].contains(&&*self.decision)
    }
}

/// Thresholds that keep brief changes in health from raising or resolving alerts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HealthThresholds {
    /// Number of consecutive checks that must find a problem to confirm it.
    pub failure: u32,
    /// Number of consecutive checks without a confirmed problem to resolve it.
    pub success: u32,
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
    /// Start time and latest error message, while the check itself cannot run.
    pub failure: Option<(Timestamp, String)>,
    /// Tracked problems, by problem name and member name.
    pub problems: BTreeMap<(String, String), TrackedProblem>,
    /// Time since which an action has been needed, and the currently recommended action.
    pub needed_action: Option<(Timestamp, Next)>,
    /// Reason why an automatic repair was skipped or failed.
    pub repair_blocker: Option<String>,
}

impl Health {
    /// Applies the result of a health check.
    pub fn apply_report(
        &mut self,
        report: HealthReport,
        now: Timestamp,
        thresholds: HealthThresholds,
    ) {
        let key =
            |finding: &Finding| (finding.name.clone(), finding.member.clone().unwrap_or_default());
        let found: BTreeMap<_, _> =
            report.findings.iter().map(|it| (key(it), it.clone())).collect();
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
            match problem.is_confirmed {
                true => problem.streak = 0,
                false => {
                    problem.streak += 1;
                    problem.is_confirmed = problem.streak >= thresholds.failure;
                    if problem.is_confirmed {
                        problem.streak = 0;
                    }
                }
            }
        }
        let since = self.needed_action.as_ref().map_or(now, |(since, _)| *since);
        self.needed_action = report.next.needs_action().then(|| (since, report.next.clone()));
        if self.needed_action.is_none() {
            self.repair_blocker = None;
        }
        (self.report, self.checked_at, self.failure) = (report, Some(now), None);
    }

    /// Records that the health check could not run.
    pub fn record_failure(&mut self, why: String, now: Timestamp) {
        self.failure.get_or_insert((now, String::new())).1 = why;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_check_neither_confirms_nor_resolves() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let finding = Finding { name: "Down".to_owned(), ..Finding::default() };
        let next = Next { decision: "do".to_owned(), ..Next::default() };
        let bad = HealthReport { findings: vec![finding], next, ..HealthReport::default() };
        let thresholds = HealthThresholds { failure: 3, success: 2 };
        let mut health = Health::default();
        let mut hear = |report: &HealthReport, second| {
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
        assert_eq!(hear(&bad, 1), (Some((1, false)), Some(1)));
        assert_eq!(hear(&bad, 2), (Some((1, false)), Some(1)));
        assert_eq!(hear(&good, 3), (None, None));
        for second in 4..6 {
            assert_eq!(hear(&bad, second), (Some((4, false)), Some(4)));
        }
        assert_eq!(hear(&bad, 6), (Some((4, true)), Some(4)));
        assert_eq!(hear(&good, 7), (Some((4, true)), None));
        assert_eq!(hear(&bad, 8), (Some((4, true)), Some(8)));
        assert_eq!(hear(&good, 9), (Some((4, true)), None));
        assert_eq!(hear(&good, 10), (None, None));
    }
}
