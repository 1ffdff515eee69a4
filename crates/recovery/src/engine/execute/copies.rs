//! Gives up the hosts' copies of a source that can still be read. A host deletes no complete copy by itself.

use super::Executor;
use crate::engine::survey::look_step;
use crate::engine::world::{HostChange, for_each};
use crate::member::HostStep;
use crate::member::copies::{CopyState, Origin, RestoredCopy};
use rekindle_os::text::escape_controls;

/// A copy, with the index of its host.
type HostCopy = (usize, RestoredCopy);

impl Executor<'_> {
    /// Lets new staged data take the place of the earlier one.
    pub(super) fn discard_staged_copies(&self) {
        let of_hosts = self.survey.hosts.iter().enumerate().flat_map(|(at, host)| {
            let staged = host.copies.iter().filter(|copy| copy.state == CopyState::Staged);
            staged.map(move |copy| (at, copy.clone()))
        });
        self.discard_or_keep(of_hosts.collect());
    }

    /// Deletes what this recovery has restored in vain. This reads the whole source, so it follows the start of etcd.
    pub(super) fn discard_released_copies(&self) {
        let has_staged = self.origin.is_some()
            || self.survey.reports().any(|host| host.restored_from.is_some() || host.is_prepared);
        if !self.has_released || !has_staged {
            return;
        }
        let mut hosts = self.survey.select(|_| true);
        hosts.retain(|at| !self.unreachable.lock().contains(at));
        let look = look_step(&self.goal, false);
        let reports =
            for_each(self.world, &hosts, |at| self.world.look(&self.survey.hosts[*at].host, &look));
        let of_hosts = hosts.into_iter().zip(reports).flat_map(|(at, report)| {
            let copies = report.map(|report| report.copies).unwrap_or_default();
            copies.into_iter().map(move |copy| (at, copy))
        });
        let is_released =
            |(_, copy): &HostCopy| copy.id == self.goal.id && copy.state != CopyState::Staged;
        self.discard_or_keep(of_hosts.filter(is_released).collect());
    }

    /// Reads each source once. A failure only leaves a copy on its disk.
    fn discard_or_keep(&self, mut copies: Vec<HostCopy>) {
        while let Some(origin) = copies.first().map(|(_, copy)| copy.origin.clone()) {
            let same: Vec<_> = copies.extract_if(.., |(_, copy)| copy.origin == origin).collect();
            let label = escape_controls(&origin.label);
            self.ui.info(format!("checking that {label} can still be read"));
            if !self.can_read(&origin) {
                let hosts = same.iter().map(|(at, _)| self.survey.hosts[*at].host.name());
                self.ui.warn(format!(
                    "{label} can no longer be read, so its restored copy was kept on {}. The next \
                     `rekindle recover` uses that copy if it has the newest data",
                    Vec::from_iter(hosts).join(", ")
                ));
                continue;
            }
            let discarded = for_each(self.world, &same, |(at, copy)| {
                self.change_host(
                    *at,
                    HostChange::Step(HostStep::Discard { kept: copy.path.clone() }),
                )
            });
            for failure in discarded.into_iter().filter_map(Result::err) {
                self.ui.warn(format!("unused restored data was not deleted: {}", failure.message));
            }
        }
    }

    /// Whether the source has just been read completely, and still has its revision.
    fn can_read(&self, origin: &Origin) -> bool {
        let Some(name) = &origin.member else { return self.world.can_read_backup(origin) };
        let at = self.survey.hosts.iter().position(|host| host.name == *name);
        let Some(at) = at.filter(|at| !self.unreachable.lock().contains(at)) else { return false };
        let report = self.world.look(&self.survey.hosts[at].host, &look_step(&self.goal, true));
        report.ok().and_then(|report| report.data).is_some_and(|data| {
            data.sound
                && Some(data.cluster) == origin.cluster()
                && data.to_facts().revision_max() >= origin.revision
        })
    }
}
