//! Reads and writes the `status.message` of an `EtcdRestore`.
//!
//! A later release reads the messages that this one stores, so the separator and the phrases of
//! advice must not be reworded.

use crate::resources::RestoreStatus;
use rekindle_protocol::failure_kind::FailureKind;
use rekindle_protocol::restore_job::SpecAdvice;
use std::fmt;

const OBSTACLE_SEPARATOR: &str = " | Blocked: ";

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
        let kind = status.refusal_kind.unwrap_or(FailureKind::Refused);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_has_the_stored_phrases() {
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
    fn restore_message_has_the_stored_form() {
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
