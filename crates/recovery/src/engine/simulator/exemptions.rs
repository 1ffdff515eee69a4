//! The states in which an invariant is not checked. A run prints how many seeds each one concerns.

#![cfg(test)]

use super::host::Machine;
use super::model::Model;

/// A state that recovery cannot decide, or that the simulated administrator cannot leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Exemption {
    /// The incident has destroyed every copy of the data.
    NoCopyLeft,
    /// No host of a member is left.
    NoHostLeft,
    /// The newest copy is only on hosts that another member list lacks. Only a person knows such hosts.
    UnlistedHosts,
    /// The archive's newest history is one that was given up, and the archive could not record that.
    AbandonedArchive,
    /// The cluster continues without a newer copy that could not be read.
    UnreadCopy,
    /// The administrator confirms the restore of a member's data, although the plan says that a copy could
    /// not be compared with it and may have other writes.
    UncomparedSource,
    /// The real cluster starts while emptied members serve as a cluster of their own, on hosts that could not be asked.
    UnreachableStray,
    /// A recovery succeeds, and its plan says that a newer copy could not be compared. The seed continues.
    UncomparedCopy,
    /// Without an archive, a recovery of an emptied cluster does not find the members that no settings list.
    /// The seed continues.
    UnknownMembers,
    /// A command loses more than its plan counts, and the plan says that a copy could not be compared. The seed continues.
    UncountedLoss,
}

impl Exemption {
    pub(super) fn ends_seed(self) -> bool {
        !matches!(self, Self::UncomparedCopy | Self::UnknownMembers | Self::UncountedLoss)
    }
}

impl Model {
    /// Whether the seed ends here. Notes the reason.
    pub(super) fn is_exempt(&mut self) -> bool {
        if !self.has_ended() {
            self.exemptions.extend(self.find_exemption());
        }
        self.has_ended()
    }

    pub(super) fn has_ended(&self) -> bool {
        self.exemptions.iter().any(|exemption| exemption.ends_seed())
    }

    fn find_exemption(&self) -> Option<Exemption> {
        let best = self.best_copy(|_| true);
        if best == 0 {
            return Some(Exemption::NoCopyLeft);
        }
        if self.hosts_with_power().is_empty() {
            return Some(Exemption::NoHostLeft);
        }
        if self.archived_part() == best {
            return None;
        }
        if self.latest_point().is_some_and(|point| point.writes.len() >= best) {
            return Some(Exemption::AbandonedArchive);
        }
        self.is_best_copy_unlisted().then_some(Exemption::UnlistedHosts)
    }

    /// Whether the member list of a disk or of the archive has none of the hosts with the best copy.
    fn is_best_copy_unlisted(&self) -> bool {
        let counts = |it: &Machine| !it.is_gone && !it.is_unrelated && !it.is_retired;
        let mut holders = self.select(counts);
        holders.retain(|at| self.has_best_copy(*at));
        let disks = self.machines.iter().filter(|it| counts(it)).flat_map(Machine::live_copies);
        let mut lists = disks
            .filter(|it| it.members.len() > 1 || self.true_part(&it.writes) > 0)
            .map(|data| &data.members)
            .chain(self.latest_point().map(|it| &it.members));
        lists.any(|list| !list.iter().any(|member| holders.contains(&member.address)))
            && !self.machines.iter().any(|it| it.moved_to.is_some())
    }
}
