//! Lets a member's host run one step at a time. A step outlives a cut connection, and a rollback
//! must not overtake it.

use super::LocalMember;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::host_lock::HostLock;
use rekindle_protocol::exit::Code;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a step waits for an earlier one, which may be restoring a large database.
const TIMEOUT: Duration = Duration::from_mins(10);
/// Interval of the message about that wait. A coordinator gives up a step that prints nothing.
const NOTICE_INTERVAL: Duration = Duration::from_secs(30);

/// Waits until no other step runs for this member, and excludes others until the lock is dropped.
pub(super) fn acquire(context: &Context, local: &LocalMember) -> Result<HostLock, Failure> {
    let mut hasher = DefaultHasher::new();
    (&local.paths.data_dir, &local.peer_urls).hash(&mut hasher);
    acquire_named(context, &format!("step-{:016x}", hasher.finish()), &local.name)
}

/// Like [`acquire`], for the lock with this `name`. `subject` is what the steps change.
pub(super) fn acquire_named(
    context: &Context,
    name: &str,
    subject: &str,
) -> Result<HostLock, Failure> {
    if let Some(lock) = HostLock::try_exclusive(name) {
        return Ok(lock);
    }
    let deadline = Instant::now() + TIMEOUT;
    let mut next_notice = Instant::now();
    while Instant::now() < deadline {
        if Instant::now() >= next_notice {
            context.info("waiting for an earlier step that is still running");
            next_notice += NOTICE_INTERVAL;
        }
        std::thread::sleep(POLL_INTERVAL);
        if let Some(lock) = HostLock::try_exclusive(name) {
            return Ok(lock);
        }
    }
    let message = format!("an earlier recovery step is still running for {subject}");
    Err(Failure::new(Code::Transient, message)
        .remedy("wait for the `rekindle on-host` process on that host, or stop that process. Then try again"))
}
