//! The way out for a member whose start command cannot make etcd join: a restore of all members.
//!
//! Such an etcd may found a cluster of its own, which the replacement fences. That fence holds no data of
//! the real cluster, so a recovery sees a host without data, and removes the fence with its first change.
//! The same holds for the stale data that an agent has fenced because the cluster was recovered without it.

use super::data_dir::DataDirState;
use super::fault::DataFault;
use super::steps::excluded_marker_path;
use super::{HostReport, LocalMember, REPLACE_FENCE_PREFIX};
use crate::host::{ServiceManager, StartCommand};
use crate::plan::auto_recovery;
use crate::remedy::{Action, input};
use rekindle_datadir::{Fence, RealDisk, fence_at};
use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_os::command::ShellCommand;
use rekindle_protocol::exit::Code;

/// The end of the ID of a fence on the data of an etcd that did not join.
pub(super) const FENCE_SUFFIX: &str = "-wrong";

impl LocalMember {
    /// Refuses if the start command visibly cannot give etcd the settings with which it joins.
    pub(super) fn ensure_command_can_join(&self) -> Result<(), Failure> {
        let ServiceManager::Command { start, .. } = &self.host else { return Ok(()) };
        let Some(barrier) = StartCommand::read(start).join_barrier() else { return Ok(()) };
        let failure = Failure::refused(format!(
            "{}: {barrier} cannot pass new settings to etcd, so a new member could not join",
            self.name
        ));
        Err(failure.remedy(advice!(
            "use a start command that passes ETCD_INITIAL_CLUSTER and ETCD_INITIAL_CLUSTER_STATE to \
             etcd, for example by creating the container again. If etcd's fixed settings list all \
             members and have the state `existing`, begin the start command with \
             ETCD_INITIAL_CLUSTER_STATE=existing",
            restore_advice()
        )))
    }

    /// Adds the way out to the failure of a join.
    pub(super) fn with_restore_advice(&self, failure: Failure) -> Failure {
        if self
            .last_exit()
            .is_some_and(|exit| exit.is_current() && exit.cause_outside_data().is_some())
        {
            return failure;
        }
        match (&self.host, failure.remedy.clone()) {
            (ServiceManager::Command { .. }, Some(remedy)) if failure.code == Code::Failed => {
                failure.remedy(advice!(remedy, restore_advice()))
            }
            _ => failure,
        }
    }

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

fn restore_advice() -> Advice {
    let save = ShellCommand::rekindle("save").input(input::SNAPSHOT_FILE);
    let recover = ShellCommand::rekindle("recover --all-members").input(input::SNAPSHOT_FILE);
    advice!(
        ". If etcd's settings cannot be changed, stop the clients and restore all members. To do \
         so, use the same configuration, and run ",
        save.purpose("save a snapshot of the cluster"),
        " and ",
        recover.arg("--allow-healthy-cluster").purpose(Action::RecoverSnapshot.purpose())
    )
}
