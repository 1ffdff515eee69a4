//! Decides when a repeated health check compares the cluster with its archives and settings again. A
//! comparison costs storage requests, so its result is kept between checks. Pure.

use super::observe::{ObservedCluster, ObservedMember};
use jiff::{SignedDuration, Timestamp};
use rekindle_protocol::health::FindingKind;
use serde::{Deserialize, Serialize};

/// The interval for a cluster that has not changed, and in which nothing was found.
const QUIET_INTERVAL: SignedDuration = SignedDuration::from_hours(1);
/// The longest interval while something is wrong or unknown.
const TROUBLED_INTERVAL: SignedDuration = SignedDuration::from_secs(30);

/// The result of comparing a cluster with its archives and with this host's settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Contradictions {
    /// The kind and the description of each finding.
    pub findings: Vec<(FindingKind, String)>,
    /// Whether every archive could be read.
    pub is_complete: bool,
    /// When an administrator last chose to keep the cluster's data.
    pub kept_at: Option<Timestamp>,
    /// The IDs of the restored clusters whose recoveries an administrator has rolled back.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rolled_back: Vec<u64>,
}

/// What changes if other data takes the place of a cluster's. No etcd starts on other data without an
/// election. A reverted disk can repeat a term, so the agent also asks for a comparison itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Subject {
    cluster: Option<u64>,
    /// The raft term, if the cluster serves.
    term: Option<u64>,
    members: usize,
    /// Whether the check itself has found a split or lost revisions.
    is_suspect: bool,
}

impl Subject {
    pub(crate) fn of(observed: &ObservedCluster, is_suspect: bool) -> Self {
        let serving = observed.members.iter().filter(|member| member.is_serving());
        Self {
            cluster: observed.cluster,
            term: serving.filter_map(ObservedMember::status).map(|it| it.raft_term).max(),
            members: observed.members.iter().filter(|member| member.is_listed()).count(),
            is_suspect,
        }
    }
}

/// The last comparison of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct LastComparison {
    subject: Subject,
    /// When the subject was first compared.
    since: Timestamp,
    at: Timestamp,
    pub result: Contradictions,
}

impl LastComparison {
    /// `last` if it still holds at `now`, or else the result of `compare`.
    pub(crate) fn refresh<E>(
        last: Option<Self>,
        subject: Subject,
        now: Timestamp,
        compare: impl FnOnce() -> Result<Contradictions, E>,
    ) -> Result<Self, E> {
        let last = last.filter(|last| last.subject == subject && last.at <= now);
        if let Some(last) = last.clone().filter(|it| now.duration_since(it.at) < it.interval()) {
            return Ok(last);
        }
        let mut result = compare()?;
        let since = last.as_ref().map_or(now, |last| last.since);
        // An archive that cannot be read does not end a finding.
        if let Some(last) = last.filter(|_| !result.is_complete && result.findings.is_empty()) {
            result.findings = last.result.findings;
        }
        Ok(Self { subject, since, at: now, result })
    }

    /// Makes the next check compare again.
    pub(crate) fn expire(&mut self) {
        self.at = Timestamp::UNIX_EPOCH;
    }

    fn interval(&self) -> SignedDuration {
        if !self.result.is_complete {
            TROUBLED_INTERVAL
        } else if self.result.findings.is_empty() && !self.subject.is_suspect {
            QUIET_INTERVAL
        } else {
            // A recovery writes its marker after the cluster has started, so a new finding may end soon.
            self.at.duration_since(self.since).min(TROUBLED_INTERVAL)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds, of those in `checks`, at which the cluster with the term beside them is compared.
    fn compared(checks: &[(i64, u64)], result: &Contradictions) -> Vec<i64> {
        let (mut last, mut seconds) = (None, Vec::new());
        for (second, term) in checks {
            let subject = Subject { term: Some(*term), ..Subject::default() };
            let compare = || {
                seconds.push(*second);
                Ok::<_, ()>(result.clone())
            };
            let now = Timestamp::from_second(*second).unwrap();
            last = LastComparison::refresh(last, subject, now, compare).ok();
        }
        seconds
    }

    #[test]
    fn a_quiet_cluster_is_compared_after_an_election_a_clock_step_or_an_hour() {
        let clean = Contradictions { is_complete: true, ..Contradictions::default() };
        let checks = [(10, 2), (15, 2), (20, 3), (3619, 3), (3620, 3), (5, 3)];
        assert_eq!(compared(&checks, &clean), [10, 20, 3620, 5]);
    }

    #[test]
    fn a_finding_is_checked_again_soon_and_a_failure_later() {
        let checks: Vec<_> = (0..=20).map(|check| (5 * check, 2)).collect();
        let findings = vec![(FindingKind::WentBack, String::new())];
        let found = Contradictions { findings, is_complete: true, ..Contradictions::default() };
        assert_eq!(compared(&checks, &found), [0, 5, 10, 20, 40, 70, 100]);
        assert_eq!(compared(&checks, &Contradictions::default()), [0, 30, 60, 90]);
    }
}
