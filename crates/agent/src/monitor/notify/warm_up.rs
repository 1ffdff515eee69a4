//! After a restart or a reload, the agent needs time to find a problem again. Until then, the
//! absence of an alert does not mean that it is resolved.

use crate::jobs::records::Outcome;
use crate::monitor::destinations::Backups;
use crate::state::alert::{Alarm, AlertName};
use crate::state::host_files::HostFilesEvidence;
use crate::state::{AgentState, ClusterState, JobState};
use jiff::{SignedDuration, Timestamp};
use rekindle_archive::ExpiryStatus;

/// Time after a cluster's start for which any alert may be missing if no evidence is defined for it.
const WARM_UP_DEFAULT: SignedDuration = SignedDuration::from_secs(15);
/// Time after a cluster's start at which the absence of an alert is conclusive without evidence.
const WARM_UP_MAX: SignedDuration = SignedDuration::from_mins(10);

/// Whether `alarm`, which is not firing, may still hold because the agent has not checked it yet.
pub(super) fn is_undecided(alarm: &Alarm, agent: &AgentState, now: Timestamp) -> bool {
    let Some(state) = agent.clusters.get(&alarm.cluster) else { return false };
    let job = state.jobs.get(&alarm.subject);
    let has_not_succeeded = |job: &JobState| job.last_success.is_none_or(|at| at <= alarm.since);
    let is_job_unresolved = match alarm.name {
        AlertName::JobFailed => job.is_some_and(|job| job.failing.is_some()),
        AlertName::JobOverdue => job.is_some_and(has_not_succeeded),
        _ => false,
    };
    if is_job_unresolved && state.paused.is_some() {
        return true;
    }
    let age = now.duration_since(state.started_at(agent)).abs();
    let lacks_evidence = || match alarm.name {
        AlertName::ArchiveBehind | AlertName::BackupUnavailable => {
            let destinations = Backups::of(state, agent, now).destinations;
            destinations.iter().any(|it| it.place == alarm.subject && !it.protection.is_protected)
        }
        _ => lacks_evidence(alarm, state).unwrap_or(age < WARM_UP_DEFAULT),
    };
    age < WARM_UP_MAX && (is_job_unresolved || lacks_evidence())
}

/// Whether the check behind `alarm` has no result yet. `None` if the state does not tell.
fn lacks_evidence(alarm: &Alarm, state: &ClusterState) -> Option<bool> {
    let (capture, archive) = (state.capture.as_ref(), state.archives.get(&alarm.subject));
    let config = state.cluster.as_ref();
    let is_unchecked =
        config.is_some_and(|it| it.check.enabled) && state.health.checked_at.is_none();
    Some(match alarm.name {
        AlertName::Paused
        | AlertName::NotGuarded
        | AlertName::JobFailed
        | AlertName::JobOverdue => false,
        AlertName::NotChecked => is_unchecked || state.health.unknown_since.is_some(),
        AlertName::RecoveryWanted => is_unchecked,
        AlertName::NoQuorum | AlertName::MemberUnwell | AlertName::ClusterUnwell => {
            // The problem was found again, but has not reached the failure threshold.
            let is_found = state.health.problems.keys().any(|problem| {
                let (name, subject) = problem.alert();
                alarm.name == name && alarm.subject == subject
            });
            is_unchecked || is_found || state.health.report.is_comparison_due
        }
        AlertName::NotFollowed => capture.is_some_and(|it| it.last_contact.is_none()),
        AlertName::MembersDiffer if alarm.subject.is_empty() => {
            capture.is_some_and(|it| it.last_hash_check.is_none())
        }
        AlertName::HostFilesIncomplete => {
            let archive = config.and_then(|it| it.archive(&alarm.subject));
            archive.is_some_and(|it| state.host_files(it) == HostFilesEvidence::Unknown)
        }
        AlertName::BackupLost => {
            let is_configured = config.is_some_and(|it| it.archive(&alarm.subject).is_some());
            is_configured && state.checks.get(&alarm.subject).is_none_or(|it| it.read_at.is_none())
        }
        AlertName::ArchiveExpires => {
            let is_configured = config.is_some_and(|it| it.archive(&alarm.subject).is_some());
            let checks = state.checks.get(&alarm.subject);
            is_configured && checks.is_none_or(|it| it.expiry == ExpiryStatus::Unknown)
        }
        AlertName::BaseFailed | AlertName::BaseContradicts | AlertName::MembersDiffer => {
            archive.is_some_and(|it| it.bases == 0)
        }
        AlertName::IdentitiesOnHost => {
            let is_configured =
                config.is_some_and(|it| it.archives.iter().any(|it| it.place == alarm.subject));
            is_configured
                && state.checks.get(&alarm.subject).is_none_or(|it| it.other_recipients.is_none())
        }
        AlertName::BroughtBack => {
            config.is_some_and(|it| it.auto_recovery.is_some()) && state.auto_recovery.is_none()
        }
        AlertName::CertificateExpires => state.jobs.iter().any(|(name, job)| {
            let has_run = job.run_counts.get(Outcome::Done.name()).is_some_and(|runs| *runs > 0);
            name.starts_with("files-") && job.certificates.is_empty() && !has_run
        }),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::notify::tracker::tests::{alarm, at};
    use crate::state::CaptureState;
    use crate::state::health::HealthThresholds;
    use rekindle_protocol::health::{Finding, FindingKind, HealthReport};

    fn is_held(name: AlertName, subject: &str, state: &ClusterState, second: i64) -> bool {
        let mut agent = AgentState::new(at(0));
        agent.clusters.insert("prod".to_owned(), state.clone());
        is_undecided(&Alarm { name, ..alarm(subject) }, &agent, at(second))
    }

    #[test]
    fn an_alert_is_held_until_its_check_has_a_result() {
        let capture = Some(CaptureState::new(at(0)));
        let mut state = ClusterState { capture, ..ClusterState::default() };
        assert!(is_held(AlertName::NotFollowed, "", &state, 59));
        assert!(!is_held(AlertName::NotFollowed, "", &state, 600));
        state.capture.as_mut().unwrap().last_contact = Some(at(1));
        assert!(!is_held(AlertName::NotFollowed, "", &state, 1));
        assert!(!is_undecided(&alarm("removed"), &AgentState::new(at(0)), at(0)));
    }

    #[test]
    fn a_problem_below_the_failure_threshold_is_not_resolved() {
        let member = Some("m1".to_owned());
        let findings = vec![Finding { name: FindingKind::Down, member, ..Finding::default() }];
        let report = HealthReport { findings, ..HealthReport::default() };
        let mut state = ClusterState::default();
        state.health.apply_report(report, at(1), HealthThresholds { failure: 3, success: 2 });
        assert!(is_held(AlertName::MemberUnwell, "m1 Down", &state, 30));
        assert!(!is_held(AlertName::MemberUnwell, "m2 Down", &state, 30));
    }
}
