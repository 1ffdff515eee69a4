//! Reports the alerts that this host's agent has about itself. No other check can see their causes.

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
    /// The firing alerts that belong to no cluster.
    Alerts(Vec<AgentAlert>),
}

/// An alert about the agent itself.
#[derive(Clone, Debug)]
pub struct AgentAlert {
    /// The severity of the alert.
    pub severity: Severity,
    /// The alert's title, name and summary.
    pub what: String,
    /// Advice for fixing the problem.
    pub remedy: Advice,
}

impl Examination {
    /// Adds each alert after the other findings of its severity, which may be its cause.
    pub(super) fn add_agent_alerts(&mut self, answer: &AgentAnswer) {
        match answer {
            AgentAnswer::NoAgent => {}
            AgentAnswer::Silent => self.notes.push(
                "the agent's own alerts were not checked, because its API is disabled or does not \
                 answer. The agent log has them"
                    .to_owned(),
            ),
            AgentAnswer::Alerts(alerts) => {
                for AgentAlert { severity, what, remedy } in alerts.iter().cloned() {
                    let finding = Finding::new(FindingKind::AgentAlert, what, remedy);
                    let at = self.findings.partition_point(|other| other.severity <= severity);
                    self.findings.insert(at, Finding { severity, ..finding });
                }
            }
        }
    }
}
