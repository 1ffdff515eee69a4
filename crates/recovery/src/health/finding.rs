//! A problem that a check has found.

use crate::remedy::Remedy;
use rekindle_protocol::health::{FindingKind, Severity};

/// A problem found by a health check or by `doctor`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The kind of problem.
    pub kind: FindingKind,
    /// The severity of the problem.
    pub severity: Severity,
    /// Label of the affected member. `None` if the problem is not specific to a member.
    pub member: Option<String>,
    /// Description of the problem, with its evidence.
    pub what: String,
    /// Advice for fixing the problem.
    pub(crate) remedy: Remedy,
    /// The archive, restore point, file or operation ID that the remedy's commands act on.
    pub subject: Option<String>,
}

impl Finding {
    /// A finding with its kind's usual severity, which is not specific to a member.
    pub(crate) fn new(
        kind: FindingKind,
        what: impl Into<String>,
        remedy: impl Into<Remedy>,
    ) -> Self {
        Self {
            severity: kind.severity(),
            kind,
            member: None,
            what: what.into(),
            remedy: remedy.into(),
            subject: None,
        }
    }

    /// Sets [`Self::subject`].
    pub(crate) fn about(self, subject: &str) -> Self {
        Self { subject: Some(subject.to_owned()), ..self }
    }
}

/// Replaces the advice for an outage that `cause` explains, because a repair of the members would
/// make it worse.
pub(crate) fn defer_to(findings: &mut [Finding], cause: &FindingKind) {
    use FindingKind as K;
    for finding in findings {
        if matches!(
            finding.kind,
            K::NoQuorum
                | K::NoLeader
                | K::Down
                | K::NotServing
                | K::Complains
                | K::Unreached
                | K::Unlisted
                | K::Connection
                | K::Leaders
                | K::Foreign
                | K::OtherCluster
        ) {
            finding.remedy =
                remedy![&*format!("first follow the advice for \"{}\"", cause.title())];
        }
    }
}
