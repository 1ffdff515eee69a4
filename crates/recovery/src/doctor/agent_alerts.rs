//! Reports the open alerts of this host's agent.

use super::Examination;
use crate::health::{Finding, FindingKind, Severity};
use rekindle_os::advice::Advice;

/// What this host's agent has answered.
#[derive(Clone, Debug, Default)]
pub enum AgentAnswer {
    /// No agent is known to be running.
    #[default]
    NoAgent,
    /// The agent is running, but its API is disabled or does not answer.
    Silent,
    /// The firing alerts of the cluster and of the agent itself.
    Alerts(Vec<AgentAlert>),
}

/// An open alert.
#[derive(Clone, Debug)]
pub struct AgentAlert {
    /// The severity of the alert.
    pub severity: Severity,
    /// The alert's title, name and summary.
    pub what: String,
    /// Advice for fixing the problem.
    pub remedy: Advice,
    /// Whether `doctor` has just checked the same condition. The alert may then be about to end.
    pub is_rechecked: bool,
}

impl Examination {
    /// Adds each alert after the other findings of its severity, which may be its cause.
    pub(super) fn add_agent_alerts(&mut self, answer: &AgentAnswer) {
        match answer {
            AgentAnswer::NoAgent => {}
            AgentAnswer::Silent => self.notes.push(
                "the agent's alerts were not checked, because its API is disabled or does not \
                 answer. The agent log has them"
                    .to_owned(),
            ),
            AgentAnswer::Alerts(alerts) => {
                for AgentAlert { severity, what, remedy, is_rechecked } in alerts.iter().cloned() {
                    if is_rechecked {
                        self.notes.push(super::report::note("the agent has an open alert", &what));
                        continue;
                    }
                    let finding = Finding::new(FindingKind::AgentAlert, what, remedy);
                    let at = self.findings.partition_point(|other| other.severity <= severity);
                    self.findings.insert(at, Finding { severity, ..finding });
                }
            }
        }
    }
}
