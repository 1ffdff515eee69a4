//! Delays a defragmentation while the member sends a snapshot.

use crate::runtime::calls::CallRunner;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use rekindle_client::{DefragmentPermit, Identity, Member};
use rekindle_protocol::exit::Code;
use std::time::{Duration, Instant};

/// Maximum wait for a member's snapshot streams to end.
const STREAM_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until `member` can be defragmented. Keep the permit until the defragmentation has ended.
/// `precondition` runs before each attempt, so its result is still current after a long wait.
///
/// # Errors
/// `precondition` fails, the member stays busy, or the user interrupts.
pub(crate) fn wait_for_permit(
    context: &Context,
    calls: &CallRunner,
    member: &Member,
    identity: Identity,
    precondition: impl Fn() -> Result<(), Failure>,
) -> Result<DefragmentPermit, Failure> {
    let deadline = Instant::now() + STREAM_TIMEOUT;
    let endpoint = member.endpoint();
    let mut is_announced = false;
    loop {
        precondition()?;
        let attempt = async { Ok::<_, Failure>(member.try_defragment_permit(identity).await) };
        if let Some(permit) = calls.wait(attempt)? {
            return Ok(permit);
        }
        if Instant::now() >= deadline {
            let message = format!(
                "snapshot in progress: {endpoint} was still busy after {} minutes, so it was not \
                 defragmented",
                STREAM_TIMEOUT.as_secs() / 60
            );
            return Err(Failure::new(Code::Transient, message)
                .remedy("run the command again after the backup has finished"));
        }
        if !std::mem::replace(&mut is_announced, true) {
            context.info(format!(
                "waiting for {endpoint} to finish a snapshot or another defragmentation"
            ));
        }
        calls.sleep(POLL_INTERVAL)?;
    }
}
