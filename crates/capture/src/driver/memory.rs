//! Makes large merges take turns with each other and with base backups. Each needs tens of
//! megabytes, and merges become due in all archives at once.
//!
//! Every wait is limited, because the task that has the turn may be writing to storage that hangs.

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

/// Maximum delay of a large merge. A late merge affects only the number of objects.
const MERGE_WAIT: Duration = Duration::from_secs(5 * 60);
/// Maximum delay of a base backup, which an archive may need to catch up.
const BASE_WAIT: Duration = Duration::from_secs(10);

/// Shared by base backups, and exclusive for a large merge.
static TURN: RwLock<()> = RwLock::new(());

/// Waits until no base backup and no other large merge is being written.
pub(super) fn merge_turn() -> Option<RwLockWriteGuard<'static, ()>> {
    TURN.try_write_for(MERGE_WAIT)
}

/// Waits until no large merge is being written.
pub(super) fn base_turn() -> Option<RwLockReadGuard<'static, ()>> {
    // A recursive lock does not queue behind a merge that waits for another base backup.
    TURN.try_read_recursive_for(BASE_WAIT)
}
