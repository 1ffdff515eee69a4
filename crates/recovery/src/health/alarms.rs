//! The alarms that the members report in their status. Pure.

use super::observe::{ObservedCluster, ObservedMember};
use std::collections::BTreeSet;

/// An alarm as etcd prints it: `memberID:7 alarm:CORRUPT`. The member is absent if etcd cannot tell
/// whose data is wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Alarm<'a> {
    pub member: Option<u64>,
    pub kind: &'a str,
}

impl<'a> Alarm<'a> {
    pub(super) fn parse(text: &'a str) -> Option<Self> {
        let value = |name| text.split_whitespace().find_map(|word| word.strip_prefix(name));
        let member = value("memberID:").and_then(|id| id.parse().ok());
        Some(Self { member, kind: value("alarm:")? })
    }
}

impl ObservedCluster {
    /// The alarms of the whole cluster, which every member lists.
    pub(super) fn alarms(&self) -> BTreeSet<Alarm<'_>> {
        let statuses = self.members.iter().filter_map(ObservedMember::status);
        statuses.flat_map(|status| &status.errors).filter_map(|it| Alarm::parse(it)).collect()
    }

    pub(crate) fn has_corrupt_alarm(&self) -> bool {
        self.alarms().iter().any(|alarm| alarm.kind == "CORRUPT")
    }

    pub(crate) fn is_named_corrupt(&self, id: u64) -> bool {
        self.alarms().contains(&Alarm { member: Some(id), kind: "CORRUPT" })
    }

    /// The members that CORRUPT alarms name, if they are fewer than half of the voters. Otherwise
    /// none, because etcd may have compared the others with a corrupt leader.
    pub(crate) fn corrupt_minority(&self) -> Vec<u64> {
        let is_named = |id: &u64| self.is_named_corrupt(*id);
        let listed = self.members.iter().filter(|member| member.is_listed());
        let named: Vec<_> =
            listed.clone().filter_map(|member| member.id).filter(is_named).collect();
        let voters = listed.filter(|member| member.is_voter).count();
        if 2 * named.len() < voters { named } else { Vec::new() }
    }
}
