//! The reason why an `EtcdRestore` cannot start.

use rekindle_protocol::failure_kind::FailureKind;

/// The reason why a restore cannot start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// Tells clients which remedy applies.
    pub kind: FailureKind,
    /// The reason and the remedy, for people.
    pub message: String,
}

impl Refusal {
    /// A refusal that a new `EtcdRestore` with `spec.overrides` can resolve.
    pub(crate) fn needs_overrides(message: impl Into<String>) -> Self {
        Self { kind: FailureKind::NeedsOverrides, message: message.into() }
    }
}

impl From<String> for Refusal {
    fn from(message: String) -> Self {
        Self { kind: FailureKind::Refused, message }
    }
}

impl From<&str> for Refusal {
    fn from(message: &str) -> Self {
        message.to_owned().into()
    }
}
