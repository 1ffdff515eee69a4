//! What a command has told the administrator, as the values from which its text was rendered.

#![cfg(test)]

use super::host::address_in;
use crate::engine::plan::{Claim, Objection, Reason, Step};
use crate::engine::survey::Doubt;
use std::collections::BTreeMap;

/// The claims and the objections of one command, including those of the `replace` that it runs on a host.
#[derive(Clone, Default)]
pub(super) struct Told {
    pub claims: Vec<Claim>,
    pub objections: Vec<Objection>,
    /// For each line in which the simulated archive describes later changes, the number of writes that it counts.
    pub later_writes: BTreeMap<String, usize>,
}

/// The address of the member with this name.
pub(super) fn address_of(name: &str) -> usize {
    address_in(name.trim_start_matches('m'))
}

impl Told {
    fn says(&self, test: impl Fn(&Claim) -> bool) -> bool {
        self.claims.iter().any(test)
    }

    /// The highest number of revisions that a plan says will be lost. A lower bound promises nothing.
    pub(super) fn stated_loss(&self) -> usize {
        let lost = |claim: &Claim| match claim {
            Claim::Loss { lost, is_lower_bound: false, .. } => Some(lost.revisions()? as usize),
            Claim::LaterChange(line) => Some(self.later_writes[line]),
            _ => None,
        };
        self.claims.iter().filter_map(lost).max().unwrap_or_default()
    }

    /// Whether a plan could not compare two copies.
    pub(super) fn lacks_comparison(&self) -> bool {
        self.says(|it| matches!(it, Claim::Uncompared { .. } | Claim::UncomparedRollback))
    }

    /// Whether a plan could not compare the cluster with its backups.
    pub(super) fn lacks_archive_comparison(&self) -> bool {
        self.says(|it| matches!(it, Claim::Doubt(Doubt::NotCompared(_))))
    }

    pub(super) fn has_unreadable_disk(&self) -> bool {
        self.says(|it| matches!(it, Claim::Doubt(Doubt::UnreadableDisk { .. })))
    }

    pub(super) fn restores(&self) -> bool {
        self.restores_member()
            || self.says(|it| matches!(it, Claim::RestoresBackup | Claim::RestoresLabelled(_)))
    }

    pub(super) fn restores_member(&self) -> bool {
        self.says(|it| matches!(it, Claim::RestoresMember(_)))
    }

    /// Whether a replacement starts its member with an empty data directory.
    pub(super) fn joins_empty(&self) -> bool {
        self.says(|it| matches!(it, Claim::Step(Step::Join { has_data: false, .. }, _)))
    }

    /// Whether a rollback says that the previous cluster is available.
    pub(super) fn serves_again(&self) -> bool {
        self.says(|it| matches!(it, Claim::PreviousClusterServes))
    }

    pub(super) fn objects(&self, reason: Reason) -> bool {
        self.objections.iter().any(|objection| objection.reason == reason)
    }

    /// Whether an objection is that a host could not be inspected.
    pub(super) fn has_uninspected_host(&self) -> bool {
        let reasons =
            [Reason::HostsUnreached, Reason::OnlyHostUnreached, Reason::DownMemberUnreached];
        reasons.into_iter().any(|reason| self.objects(reason))
    }

    /// The addresses of the members that each objection for one of these reasons names.
    fn lists(&self, reasons: &[Reason]) -> impl Iterator<Item = Vec<usize>> {
        let objections = self.objections.iter().filter(|it| reasons.contains(&it.reason));
        objections.map(|it| it.members.iter().map(|name| address_of(name)).collect())
    }

    /// The addresses of the members that the objections for `reason` name.
    pub(super) fn named(&self, reason: Reason) -> Vec<usize> {
        self.lists(&[reason]).flatten().collect()
    }

    /// The members whose hosts the administrator adds to its next command. It overlooks the last of
    /// each list, so Rekindle must notice that the hosts are still incomplete.
    pub(super) fn noticed_members(&self) -> Vec<usize> {
        let lists = self.lists(&[
            Reason::QuorumLeftOut,
            Reason::MembersWithoutHosts,
            Reason::AddressesChanged,
            Reason::ServiceUnknown,
        ]);
        let noticed = lists.flat_map(|list| list.into_iter().rev().skip(1));
        noticed.chain(self.named(Reason::SecondClusterServes)).collect()
    }

    /// The first member whose data `--accept-loss` would give up.
    pub(super) fn member_at_risk(&self) -> Option<usize> {
        let reasons = [
            Reason::MemberIsAhead,
            Reason::CorruptMemberIsAhead,
            Reason::MemberHasOtherWrites,
            Reason::SetAsideDataIsAhead,
            Reason::ComparisonDenied,
            Reason::NotProvenNewer,
            Reason::UnreadableDisk,
        ];
        self.lists(&reasons).flatten().next()
    }
}
