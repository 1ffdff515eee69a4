//! Converts the texts that releases exchange to types. No other code of the operator or its clients
//! takes meaning from a message.
//!
//! The operator, the CRDs, the agents and the command line may each have another version, and an
//! older CRD prunes the status fields that it does not know. The texts must therefore not be reworded.

use crate::nodes::HOST_PATHS_FIELD;
use crate::resources::RestoreStatus;
use rekindle_agent::state::alert::Alarm;
use rekindle_protocol::failure_kind::FailureKind;
use rekindle_protocol::restore_job::SpecAdvice;
use std::fmt;

/// The message that the API server shows until an operator writes a status. Released command lines
/// compare with it.
pub(crate) const NOT_HANDLED: &str = "No operator has handled this resource yet. Check that the \
    operator runs, and that this resource is in the operator's namespace. It ignores all others.";
const OBSTACLE_SEPARATOR: &str = " | Blocked: ";
const NARROW_SUFFICES: &str = "The directory /etc is not needed.";

/// The stored `status.message` of an `EtcdRestore`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RestoreMessage<'a> {
    /// The state machine's message.
    pub state: &'a str,
    /// An obstacle that only the executor sees.
    pub obstacle: Option<&'a str>,
}

impl<'a> RestoreMessage<'a> {
    pub(crate) fn parse(message: &'a str) -> Self {
        match message.split_once(OBSTACLE_SEPARATOR) {
            Some((state, obstacle)) => Self { state, obstacle: Some(obstacle) },
            None => Self { state: message, obstacle: None },
        }
    }
}

impl fmt::Display for RestoreMessage<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.state)?;
        self.obstacle.map_or(Ok(()), |obstacle| write!(f, "{OBSTACLE_SEPARATOR}{obstacle}"))
    }
}

/// The result of searching for a node's etcd with and without the mount of `/etc`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MountComparison {
    /// The narrow mounts find the same etcd.
    NarrowSuffices,
    /// The results differ, or the comparison has not finished.
    Unconfirmed,
}

impl MountComparison {
    pub(crate) fn from_termination_message(message: Option<&str>) -> Self {
        if message == Some(NARROW_SUFFICES) { Self::NarrowSuffices } else { Self::Unconfirmed }
    }

    /// The termination message with which the comparing container reports this result.
    pub fn termination_message(self) -> Option<&'static str> {
        match self {
            Self::NarrowSuffices => Some(NARROW_SUFFICES),
            Self::Unconfirmed => None,
        }
    }
}

/// The refusal in the status of an `EtcdRestore`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredRefusal<'a> {
    /// The kind of the refusal.
    pub kind: FailureKind,
    /// The parts of the message, in order.
    pub parts: Vec<RefusalPart<'a>>,
}

/// A part of a refusal's message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalPart<'a> {
    /// Text that applies to every client.
    Text(&'a str),
    /// A change to the spec, which a client may offer in its own terms.
    Advice(SpecAdvice),
}

impl<'a> StoredRefusal<'a> {
    /// Reads the status of a refused restore.
    pub fn read(status: &'a RestoreStatus) -> Self {
        let mut rest = status.message.as_str();
        let kind = status.refusal_kind.unwrap_or_else(|| refusal_kind_of_older_release(rest));
        let mut parts = Vec::new();
        while let Some((before, advice, after)) = split_at_advice(rest) {
            parts.extend([RefusalPart::Text(before), RefusalPart::Advice(advice)]);
            rest = after;
        }
        parts.push(RefusalPart::Text(rest));
        Self { kind, parts }
    }
}

fn split_at_advice(text: &str) -> Option<(&str, SpecAdvice, &str)> {
    let split = |advice: SpecAdvice| {
        text.split_once(advice.phrase()).map(|(before, after)| (before, advice, after))
    };
    SpecAdvice::ALL.into_iter().filter_map(split).min_by_key(|(before, ..)| before.len())
}

/// An older operator does not report the kind, and an older CRD does not store it.
fn refusal_kind_of_older_release(message: &str) -> FailureKind {
    if message.contains("allowLiveCluster") {
        FailureKind::LiveCluster
    } else if message.contains("spec.overrides") {
        FailureKind::NeedsOverrides
    } else {
        FailureKind::Refused
    }
}

/// The kind of the failure behind a `NotChecked` alert, for agents up to 0.3, which report none.
pub(crate) fn check_failure_of_older_release(alert: &Alarm) -> FailureKind {
    if alert.summary.contains(HOST_PATHS_FIELD) {
        FailureKind::NotFound
    } else {
        FailureKind::Unknown
    }
}

/// What stays equal while one error repeats.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ErrorIdentity {
    Kind(FailureKind),
    /// The words of an error without a specific kind, except for times and counts.
    Words(String),
}

impl ErrorIdentity {
    pub(crate) fn new(kind: Option<FailureKind>, message: &str) -> Self {
        use FailureKind::{Failed, Transient, Unknown};
        match kind {
            None | Some(Unknown | Failed | Transient) => {
                let is_number = |word: &str| word.starts_with(|c: char| c.is_ascii_digit());
                Self::Words(message.split_whitespace().filter(|word| !is_number(word)).collect())
            }
            Some(kind) => Self::Kind(kind),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_those_of_released_versions() {
        assert_eq!(
            NOT_HANDLED,
            "No operator has handled this resource yet. Check that the operator runs, and that \
             this resource is in the operator's namespace. It ignores all others."
        );
        assert_eq!(HOST_PATHS_FIELD, "spec.hostPaths");
        assert_eq!(
            MountComparison::NarrowSuffices.termination_message(),
            Some("The directory /etc is not needed.")
        );
        assert_eq!(
            SpecAdvice::ALL.map(SpecAdvice::phrase),
            [
                "set spec.ownerPaused to true",
                "set spec.allowPreStopHook to true",
                "set spec.resetRootPassword to true",
                "create a new EtcdRestore with one of these:",
                "spec.point.at:",
                "spec.source.snapshot:",
                "create a new EtcdRestore with spec.member.acceptLoss set to true",
            ]
        );
    }

    #[test]
    fn restore_message_has_the_released_form() {
        for (stored, obstacle) in
            [("Stopping.", None), ("Stopping. | Blocked: quota", Some("quota"))]
        {
            let message = RestoreMessage { state: "Stopping.", obstacle };
            assert_eq!(RestoreMessage::parse(stored), message);
            assert_eq!(message.to_string(), stored);
        }
    }

    #[test]
    fn refusal_is_split_at_its_advice() {
        use RefusalPart::{Advice, Text};
        use SpecAdvice::{Point, Snapshot};
        let message = format!("a {Snapshot} b {Point} c {Snapshot} d");
        let status = RestoreStatus { message, ..RestoreStatus::default() };
        let parts = [
            Text("a "),
            Advice(Snapshot),
            Text(" b "),
            Advice(Point),
            Text(" c "),
            Advice(Snapshot),
            Text(" d"),
        ];
        assert_eq!(StoredRefusal::read(&status).parts, parts);
    }
}
