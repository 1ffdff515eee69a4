//! The version of the calls between hosts. All hosts of a recovery must have the same one.
//!
//! The rule does not apply to what hosts store, such as their records and the ledger of automatic recovery.

use super::HostStep;
use rekindle_ops::runtime::error::{Failure, FailureKind};

/// Raise it with each change to a step, its flags or its reply. The first calls, `look` and `rebuild`, must
/// keep accepting their present flags, so that a host can answer every coordinator with its refusal.
pub const PROTOCOL: u32 = 1;
/// The flag with which a coordinator sends its protocol number in every call.
pub(crate) const PROTOCOL_FLAG: &str = "--protocol";

/// Refuses a call with another protocol number, and a first call without one. People and the agent run
/// other steps, such as `start`, without a number.
///
/// # Errors
/// A refusal of the kind [`FailureKind::IncompatibleHost`].
pub fn ensure_same_protocol(given: Option<u32>, step: &HostStep) -> Result<(), Failure> {
    let is_first = matches!(step, HostStep::Look { .. } | HostStep::Rebuild);
    if given.map_or(!is_first, |given| given == PROTOCOL) {
        return Ok(());
    }
    // A coordinator of another version may show only the message.
    let message = format!(
        "the host is running, but its Rekindle {} cannot work with the version that runs the command. \
         Run the command with that host's binary",
        env!("CARGO_PKG_VERSION")
    );
    Err(Failure::refused(message).of_kind(FailureKind::IncompatibleHost))
}
