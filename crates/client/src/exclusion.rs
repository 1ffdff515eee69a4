//! Prevents a defragmentation and a snapshot stream from running on a member at the same time.
//!
//! A defragmentation takes the backend's locks and then waits for open read transactions, so one
//! that starts during a stream blocks the member until the stream ends. A stream that is requested
//! during a defragmentation only waits (`server/storage/backend/backend.go`).
//!
//! - On one host, a stream shares a [`HostLock`] that a defragmentation needs exclusively.
//! - Across hosts, a defragmentation starts only if the member's metrics show no open stream.
//! - A stream can open between that check and the defragmentation. It therefore checks the metrics
//!   too, once, and ends if a defragmentation has started.

use std::time::Duration;

use rekindle_os::host_lock::HostLock;
use tokio::time::{Instant, sleep};

use crate::discovery::Identity;
use crate::error::Error;
use crate::member::Member;
use crate::snapshot::SnapshotStream;

/// Maximum wait of a stream for the lock. Afterwards the stream is requested without it.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Age at which a stream checks for a defragmentation. Exceeds the time between another host's check
/// for streams and the arrival of its request.
const RECHECK_DELAY: Duration = Duration::from_secs(1);

/// Blocks this host's snapshot streams from a member until it is dropped.
#[derive(Debug)]
pub struct DefragmentPermit {
    _lock: HostLock,
}

/// The lock and the pending defragmentation check of a snapshot stream.
#[derive(Debug)]
pub(crate) struct StreamGuard {
    _lock: Option<HostLock>,
    member_id: u64,
    /// When to check for a defragmentation. `None` after the check.
    recheck_at: Option<Instant>,
}

impl StreamGuard {
    /// Fails if the check is due and finds a defragmentation.
    pub(crate) async fn check(&mut self, member: &Member) -> Result<(), Error> {
        let is_due = self.recheck_at.take_if(|at| *at <= Instant::now()).is_some();
        if is_due && member.activity(self.member_id).await.is_some_and(|it| it.is_defragmenting) {
            return Err(Error::Defragmenting { endpoint: member.endpoint().clone() });
        }
        Ok(())
    }
}

impl Member {
    /// Like [`Member::snapshot`], but excludes defragmentation of this member, whose status reported
    /// `identity`. The stream may end with [`Error::Defragmenting`].
    ///
    /// # Errors
    /// Those of [`Member::snapshot`].
    pub async fn guarded_snapshot(&self, identity: Identity) -> Result<SnapshotStream, Error> {
        let deadline = Instant::now() + LOCK_TIMEOUT;
        let lock = loop {
            match HostLock::try_shared(&lock_name(identity)) {
                None if Instant::now() < deadline => sleep(LOCK_POLL_INTERVAL).await,
                lock => break lock,
            }
        };
        let stream = self.snapshot().await?;
        let recheck_at = Some(Instant::now() + RECHECK_DELAY);
        Ok(stream.with_guard(StreamGuard { _lock: lock, member_id: identity.member, recheck_at }))
    }

    /// Permits an immediate [`Member::defragment`] of this member, whose status reported `identity`.
    /// `None` while the member is known to send a snapshot, or another process of this host
    /// defragments it.
    pub async fn try_defragment_permit(&self, identity: Identity) -> Option<DefragmentPermit> {
        let lock = HostLock::try_exclusive(&lock_name(identity))?;
        let activity = self.activity(identity.member).await;
        let is_sending = activity.is_some_and(|activity| activity.is_sending_snapshot);
        (!is_sending).then_some(DefragmentPermit { _lock: lock })
    }
}

/// Names the member by its IDs, because processes may reach it at different endpoints.
fn lock_name(Identity { cluster, member }: Identity) -> String {
    format!("backend/{cluster:x}/{member:x}")
}
