//! The alerts of the health check and of automatic recovery.

use super::AlertEvaluator;
use crate::monitor::remedies::Remedies;
use crate::state::ClusterState;
use crate::state::alert::{AlertName, Severity};
use crate::state::cause::{Automation, Cause, Component};
use crate::state::health::Health;
use rekindle_protocol::assessment::Outcome;
use rekindle_protocol::auto_recovery::{Phase, Standing};
use rekindle_protocol::diagnostics::split_remedy;
use rekindle_protocol::failure_kind::FailureKind;
use rekindle_protocol::health::{
    Decision, Finding, FindingKind, Next, Severity as FindingSeverity, Step,
};
use std::time::Duration;

/// Time for which automatic recovery may be unavailable without an alert. Allows hosts to boot and
/// members to join.
const NOT_READY_GRACE_PERIOD: Duration = Duration::from_secs(1800);

impl AlertEvaluator<'_> {
    pub(super) fn check_members(&mut self, state: &ClusterState, remedies: Remedies<'_>) {
        let (health, recovery) = (&state.health, state.auto_recovery.as_ref());
        let automation = match recovery.map(|standing| standing.phase) {
            Some(Phase::AtWork) => Automation::Recovering,
            Some(Phase::Asks) => Automation::Blocked,
            _ if health.repair_blocker.is_some() => Automation::Blocked,
            _ => Automation::Idle,
        };
        let cause = Cause { automation, ..Cause::new(Component::Etcd, "", FailureKind::Degraded) };
        if let Some(standing) = recovery {
            self.check_auto_recovery(standing, &cause, remedies);
        }
        self.check_findings(health, automation, remedies);
        // `BroughtBack` reports a recovery that is active. A health check from before it finished
        // would recommend a recovery that is already done.
        let is_handled = recovery.is_some_and(|standing| match standing.phase {
            Phase::AtWork | Phase::Asks => true,
            Phase::Ready => health.checked_at.is_some_and(|at| at < standing.since),
            Phase::NotReady => false,
        });
        if let Some((since, next)) = &health.needed_action
            && !is_handled
            && !remedies.repairs_automatically(next)
        {
            let (summary, remedy) = (describe_step(next, health), remedies.of_step(next));
            self.raise(AlertName::RecoveryWanted, "", &summary, &remedy, *since).cause =
                Some(cause);
        }
        if let Some((since, why)) = &health.failure {
            let summary =
                format!("cannot check the health of the members: {}", split_remedy(why).0);
            let remedy = &format!("run `{}` for details", self.command("check"));
            self.raise(AlertName::NotChecked, "", &summary, remedy, *since).cause =
                Cause::of_kind(health.failure_kind, "");
        } else if let Some(since) = health.unknown_since
            && self.elapsed_since(since) >= self.config.alarms.behind.0
        {
            let answers = &health.report.assessment;
            let summary = format!("unknown {}", answers.clauses(Outcome::Unknown).join("; "));
            let remedy = &format!("run `{}` for details", self.command("doctor"));
            let place = answers.first(Outcome::Unknown).and_then(|(_, it)| it.location.as_ref());
            let mut problems = health.problems.values().filter(|problem| problem.is_confirmed);
            self.raise(AlertName::NotChecked, "", &summary, remedy, since).cause = match place {
                Some(place) => Some(state.with_outage(Cause::storage(place, FailureKind::Unknown))),
                None => problems.find_map(|problem| Cause::of_finding(&problem.finding.name)),
            };
        }
    }

    fn check_auto_recovery(&mut self, standing: &Standing, cause: &Cause, remedies: Remedies<'_>) {
        let Standing { phase, what, since, .. } = standing;
        let (severity, cause) = match phase {
            Phase::Ready => return,
            Phase::NotReady if self.elapsed_since(*since) < NOT_READY_GRACE_PERIOD => return,
            Phase::NotReady => (Severity::Warning, None),
            Phase::AtWork | Phase::Asks => (Severity::Critical, Some(cause.clone())),
        };
        let remedy = remedies.of_auto_recovery(standing);
        let alert = self.raise(AlertName::BroughtBack, "", what, &remedy, *since);
        alert.severity = severity;
        alert.cause = cause;
    }

    fn check_findings(&mut self, health: &Health, automation: Automation, remedies: Remedies<'_>) {
        for (key, problem) in health.problems.iter().filter(|(_, problem)| problem.is_confirmed) {
            let (name, subject) = key.alert();
            let finding = &problem.finding;
            let mut summary = with_member_error(finding, health);
            if let Some(blocker) = remedies.next_step(finding).and(health.repair_blocker.as_ref()) {
                summary = format!("{summary}; {blocker}");
            }
            let remedy = remedies.of_finding(finding);
            let alert = self.raise(name, &subject, &summary, &remedy, problem.since);
            // Such a warning is about the setup, and would keep the message of a failure open.
            let is_of_setup = finding.name == FindingKind::Unasked
                && finding.severity == FindingSeverity::Warning;
            alert.cause = Cause::of_finding(&finding.name).filter(|_| !is_of_setup).map(|cause| {
                // Neither a repair nor a recovery frees space.
                if cause.subject.is_empty() { Cause { automation, ..cause } } else { cause }
            });
            alert.severity = match finding.severity {
                FindingSeverity::Urgent => Severity::Critical,
                FindingSeverity::Warning => Severity::Warning,
            };
        }
    }
}

/// The summary of `RecoveryWanted`.
fn describe_step(next: &Next, health: &Health) -> String {
    let why = health.repair_blocker.clone().or_else(|| next.why.clone());
    let cause = health.report.findings.iter().find(|it| it.member == next.member);
    let cause = cause.map(|finding| with_member_error(finding, health));
    let why = why.into_iter().chain(cause).reduce(join_cause);
    let why = why.map(|why| format!(": {why}")).unwrap_or_default();
    let whose = next.member.as_ref().map(|name| format!(" member {name}")).unwrap_or_default();
    let step = match &next.step {
        // Only the member's host knows whether its data is lost.
        Some(Step::Replace) if next.decision == Decision::Ask => "repair".to_owned(),
        step => step.as_ref().map(ToString::to_string).unwrap_or_default(),
    };
    format!("manual action is required ({step}{whose}){why}")
}

/// Describes a finding, with the error of its member. For an outage, that is any member.
fn with_member_error(finding: &Finding, health: &Health) -> String {
    let is_affected = |name: &String| {
        matches!(finding.name, FindingKind::NoQuorum | FindingKind::Unreached)
            || finding.member.as_ref() == Some(name)
    };
    let mut members = health.report.members.iter().filter(|member| is_affected(&member.name));
    match members.find_map(|member| Some((&member.name, member.error.as_ref()?))) {
        Some((name, error)) if !finding.what.contains(error) => {
            format!("{} ({name}: {error})", finding.what)
        }
        _ => finding.what.clone(),
    }
}

/// Appends a cause to a reason, without repeating the words that both start with.
fn join_cause(reason: String, cause: String) -> String {
    match cause.split_once(": ") {
        Some((start, detail)) if reason.starts_with(start) => {
            format!("{start} ({detail}){}", reason.strip_prefix(start).unwrap_or_default())
        }
        _ if reason.contains(&cause) => reason,
        _ if cause.starts_with(&reason) => cause,
        _ => format!("{reason}; {cause}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_does_not_repeat_the_reason() {
        for (reason, cause, want) in [
            ("lost", "lost: 1 of 3", "lost (1 of 3)"),
            ("lost, and no backup exists", "lost: 1 of 3", "lost (1 of 3), and no backup exists"),
            ("lost", "lost", "lost"),
            ("paused", "down: refused", "paused; down: refused"),
        ] {
            assert_eq!(join_cause(reason.to_owned(), cause.to_owned()), want);
        }
    }
}
