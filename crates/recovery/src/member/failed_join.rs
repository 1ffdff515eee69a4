//! The fence of a member that started, but did not join.
//!
//! Such an etcd may found a cluster of its own, which the replacement fences. That fence holds no data of
//! the real cluster, so a recovery sees a host without data, and removes the fence with its first change.
//! The same holds for the stale data that an agent has fenced because the cluster was recovered without it.

use super::data_dir::DataDirState;
use super::fault::DataFault;
use super::steps::excluded_marker_path;
use super::{HostReport, LocalMember, REPLACE_FENCE_PREFIX};
use crate::host::ServiceManager;
use crate::plan::auto_recovery;
use rekindle_datadir::{Fence, RealDisk, fence_at};
use rekindle_ops::runtime::error::{Failure, FailureKind};

/// The end of the ID of a fence on the data of an etcd that did not join.
pub(super) const FENCE_SUFFIX: &str = "-wrong";

impl LocalMember {
    fn is_failed_join(&self, fence: &str) -> bool {
        if fence.starts_with(auto_recovery::FENCE_PREFIX) {
            return excluded_marker_path(&self.paths).exists();
        }
        matches!(self.host, ServiceManager::Command { .. })
            && fence.starts_with(REPLACE_FENCE_PREFIX)
            && fence.ends_with(FENCE_SUFFIX)
    }

    /// Reports the fence of a failed join to the recovery `id` as an empty data directory.
    pub(super) fn report_failed_join(
        &self,
        id: &str,
        report: &mut HostReport,
    ) -> Result<(), Failure> {
        if report.fenced_by.take_if(|fence| self.is_failed_join(fence)).is_none() {
            return Ok(());
        }
        report.contents = Some(DataDirState::Empty);
        report.set_aside = Fence::locate(&RealDisk, &self.paths, id)?.set_aside();
        report.evidence = None;
        report.writes.clear();
        report.deletions.clear();
        report.is_founded_alone = false;
        report.fault = Some(DataFault {
            message: "the member has no data of the present cluster, because it could not join"
                .to_owned(),
            kind: FailureKind::NotFound,
            is_unreadable: false,
            corrupt_wal_index: None,
        });
        Ok(())
    }

    /// Removes the fence of a failed join, if there is one. The data behind it is kept.
    pub(super) fn end_failed_join(&self) -> Result<(), Failure> {
        if let Some(id) = fence_at(&RealDisk, &self.paths)?.filter(|id| self.is_failed_join(id)) {
            // The container may have been started since, and be restarting at the fence.
            self.host.stop()?;
            Fence::locate(&RealDisk, &self.paths, &id)?.open_empty(&RealDisk)?;
        }
        Ok(())
    }
}
