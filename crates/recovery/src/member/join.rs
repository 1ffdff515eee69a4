//! The steps of a replacement on the member's own host. Each is safe to repeat.

use super::fixed_settings::Contact;
use super::steps::{clear_excluded_marker, create_missing_dir, existing_cluster_settings};
use super::{LocalMember, MemberIdentity, Obstacle, REPLACE_FENCE_PREFIX, data_dir};
use crate::host::{ServiceManager, StartSettings};
use crate::plan::auto_recovery;
use rekindle_datadir::{Fence, RealDisk, fence_at};
use rekindle_ops::runtime::calls::CallRunner;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::time::new_operation_id;
use rekindle_os::advice;
use rekindle_protocol::exit::Code;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Advice in the fence, for an administrator who finds an unfinished replacement.
const RESUME_ADVICE: &str = "To resume, run `rekindle replace` again on this host. While the cluster still lists the old \
     member, `rekindle replace --rollback` restarts it with its old data.";

/// Whether a replacement may continue behind the fence with this ID. Automatic recovery fences a
/// member that missed the recovery, and a replacement adds it again.
pub(crate) fn can_take_over(fence: &str) -> bool {
    fence.starts_with(REPLACE_FENCE_PREFIX) || fence.starts_with(auto_recovery::FENCE_PREFIX)
}

pub(crate) fn new_replacement_id() -> String {
    new_operation_id(REPLACE_FENCE_PREFIX)
}

/// Starts this host's etcd as one particular member.
pub(crate) struct Joiner<'a> {
    pub local: &'a LocalMember,
    pub calls: &'a CallRunner,
    /// Timeout for etcd to start.
    pub timeout: Duration,
    /// Fails if the cluster is known to have removed the member in the meantime.
    pub ensure_listed: &'a dyn Fn() -> Result<(), Failure>,
}

impl LocalMember {
    /// The ID of an existing fence that a replacement may take over.
    pub(crate) fn unfinished_replacement(&self) -> Result<Option<String>, Failure> {
        Ok(fence_at(&RealDisk, &self.paths)?.filter(|id| can_take_over(id)))
    }

    fn replacement_id(&self) -> Result<String, Failure> {
        Ok(self.unfinished_replacement()?.unwrap_or_else(new_replacement_id))
    }

    /// Refuses if etcd could not be started as a member of `initial_cluster`. Returns the lines that
    /// will change in its unit or manifest. With `joins`, it starts without data.
    pub(crate) fn preview_start(
        &self,
        initial_cluster: &str,
        joins: bool,
    ) -> Result<Vec<String>, Failure> {
        self.ensure_settings_match()?;
        let settings = existing_cluster_settings(initial_cluster);
        if self.fixed_settings().is_some() && joins {
            self.ensure_can_start_unchanged()?;
            Obstacle::ensure_none_blocks(&self.obstacles(&StartSettings::new()))?;
            return Ok(Vec::new());
        }
        if !joins {
            return self.ensure_can_start(&settings);
        }
        let changes = self.ensure_can_join(&settings)?;
        Obstacle::ensure_none_blocks(&self.obstacles(&settings))?;
        Ok(changes)
    }

    /// Removes the fence, and leaves an empty data directory.
    fn open_empty(&self, fence: &Fence<'_>) -> Result<(), Failure> {
        fence.open_empty(&RealDisk)?;
        // A unit's user may be unable to create them, and the kubelet would let everyone read them.
        if !matches!(self.host, ServiceManager::Command { .. }) {
            let wal = self.paths.wal.as_ref().map(|wal| &wal.wal_dir);
            for path in std::iter::once(&self.paths.data_dir).chain(wal) {
                create_missing_dir(self, path)?;
            }
        }
        Ok(())
    }

    /// Stops etcd, moves its data aside, and fences the data directory for the replacement `id`.
    pub(crate) fn set_aside(&self, id: &str) -> Result<(), Failure> {
        let why = format!("This member is being replaced. {RESUME_ADVICE}");
        self.fence(id, &why)
    }
}

impl Joiner<'_> {
    /// Starts etcd as the learner `expected`. A fence gives way to an empty directory, or to one with
    /// the learner's IDs if etcd's settings are fixed.
    pub(crate) fn join(
        &self,
        expected: MemberIdentity,
        initial_cluster: &str,
    ) -> Result<(), Failure> {
        let local = self.local;
        let is_fixed = local.fixed_settings().is_some();
        let has_data =
            local.identity() == Some(expected) && local.unfinished_replacement()?.is_none();
        if !has_data {
            let id = local.replacement_id()?;
            let fence = Fence::locate(&RealDisk, &local.paths, &id)?;
            if is_fixed {
                local.open_as_learner(&fence, expected)?;
            } else {
                local.open_empty(&fence)?;
            }
        }
        clear_excluded_marker(&local.paths)?;
        let mut settings = existing_cluster_settings(initial_cluster);
        if is_fixed && local.static_pod().is_some() {
            settings.clear();
        } else if is_fixed || has_data {
            settings = local.settings_with_data(settings);
        }
        if let Err(failure) = self.start(expected, &settings) {
            // The other data may be that of a member which has taken the learner's place.
            (self.ensure_listed)()?;
            return Err(self.fence_other_data(expected, failure));
        }
        if is_fixed { self.wait_for_leader() } else { Ok(()) }
    }

    /// Waits until the leader has reached a learner that knows no peers.
    fn wait_for_leader(&self) -> Result<(), Failure> {
        let local = self.local;
        let deadline = Instant::now() + self.timeout;
        let mut check_exit = local.watch_exits(Instant::now());
        loop {
            match local.contact() {
                Contact::Leader => return Ok(()),
                Contact::Forced => {
                    let message = format!(
                        "{}: etcd has --force-new-cluster, and has started a cluster of its own",
                        local.name
                    );
                    let failure = Failure::new(Code::Failed, message)
                        .remedy(advice!("remove that flag", advice::run_again()));
                    return Err(self.fence_after(local.stop_after_failure(failure)));
                }
                Contact::Waiting if Instant::now() >= deadline => {
                    // `check_exit` sees no exit if etcd's log is unknown.
                    if !data_dir::is_running(&local.paths)? {
                        return Err(local.host.start_timeout(&local.name, self.timeout));
                    }
                    let message = format!(
                        "{}: etcd has started, but the leader has not reached it within {} s",
                        local.name,
                        self.timeout.as_secs()
                    );
                    let urls = local.peer_urls.join(",");
                    return Err(Failure::new(Code::Transient, message).remedy(advice!(
                        format!("make sure that the other members can connect to {urls}"),
                        advice::run_again()
                    )));
                }
                Contact::Waiting => check_exit()?,
            }
            (self.ensure_listed)()?;
            self.calls.sleep(POLL_INTERVAL)?;
        }
    }

    /// Moves the old data back, and starts etcd as the member `expected`.
    pub(crate) fn put_back(&self, expected: MemberIdentity) -> Result<(), Failure> {
        let LocalMember { paths, host, .. } = self.local;
        Fence::locate(&RealDisk, paths, &self.local.replacement_id()?)?.undo(&RealDisk)?;
        host.restore_settings()?;
        self.start(expected, &StartSettings::new())
    }

    fn start(&self, expected: MemberIdentity, settings: &StartSettings) -> Result<(), Failure> {
        let local = self.local;
        let mut check_exit = local.start_and_watch(settings)?;
        let deadline = Instant::now() + self.timeout;
        while !local.is_running_as(expected)? {
            (self.ensure_listed)()?;
            check_exit().map_err(|failure| local.stop_if_unidentified(failure))?;
            if Instant::now() >= deadline {
                let failure = local.host.start_timeout(&local.name, self.timeout);
                let remedy =
                    advice!(failure.remedy.clone().unwrap_or_default(), advice::run_again());
                let failure = failure.remedy(remedy);
                return Err(local.stop_if_unidentified(failure));
            }
            self.calls.sleep(POLL_INTERVAL)?;
        }
        Ok(())
    }

    /// Fences the data directory if etcd has started a separate cluster in it, so that a restarted
    /// etcd does not serve that data.
    fn fence_other_data(&self, expected: MemberIdentity, failure: Failure) -> Failure {
        if self.local.identity().is_none_or(|found| found == expected) {
            return failure;
        }
        self.fence_after(failure)
    }

    /// Fences the data of an etcd that has not joined. The next attempt does not rely on etcd's settings.
    fn fence_after(&self, failure: Failure) -> Failure {
        let why = format!(
            "etcd started, but not as the member that was just added to the cluster. {RESUME_ADVICE}"
        );
        let id = new_replacement_id() + super::failed_join::FENCE_SUFFIX;
        match self.local.fence(&id, &why) {
            Ok(()) => failure,
            Err(fence) => failure
                .append(&format!("fencing the data directory also failed: {}", fence.message)),
        }
    }
}
