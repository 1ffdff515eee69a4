//! Finds the host of each etcd member among the hosts that have saved files.
//!
//! Member names and host names often differ, so a host's own settings and notes decide. Its name
//! counts only if those have no address.

use super::{Judgement, SavedHost};
use crate::backup::host_files::needs::MemberIdentity;
use rekindle_archive::format::files::Note;
use rekindle_os::url::host_of;
use rekindle_protocol::host_files::{Gap, GapKind};
use std::collections::BTreeSet;

impl MemberIdentity {
    pub(crate) fn addresses(&self) -> impl Iterator<Item = &str> {
        self.peer_urls.iter().map(|url| host_of(url))
    }

    /// Whether all that this identity knows is true of `member`. A replaced member may keep its
    /// name or its address.
    pub fn describes(&self, member: &Self) -> bool {
        let is_shared = |own: &str| member.addresses().any(|other| other.eq_ignore_ascii_case(own));
        // A backup of etcd 3.5.1 to 3.5.19 may lack the name.
        let is_unnamed = member.name.is_empty() && !self.peer_urls.is_empty();
        (self.name.is_empty() || self.name == member.name || is_unnamed)
            && (self.peer_urls.is_empty() || self.addresses().any(is_shared))
    }

    /// Whether this member's name or address is the name of `host`, with or without its domain.
    pub(crate) fn is_named_after(&self, host: &str) -> bool {
        let (host, name) = (host.to_lowercase(), self.name.to_lowercase());
        let is_short_for = |short: &str, long: &str| {
            long.strip_prefix(short).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        };
        let is_alike = |other: &str| is_short_for(&host, other) || is_short_for(other, &host);
        is_alike(&name) || self.addresses().any(|address| is_alike(&address.to_lowercase()))
    }

    fn label(&self) -> String {
        match self.addresses().next() {
            Some(address) => format!("{} ({address})", self.name),
            None => self.name.clone(),
        }
    }
}

/// The members that a host's files and notes describe.
pub(in super::super) fn identities(host: &SavedHost) -> Vec<MemberIdentity> {
    let Some(files) = host.files() else { return Vec::new() };
    let recorded = files.backup.notes().filter_map(|note| match note {
        Note::Member { name, peer_urls } => MemberIdentity::new(Some(name), Some(peer_urls)),
        _ => None,
    });
    recorded.chain(files.needs.members.iter().cloned()).collect()
}

/// Whether nothing shows which member a host runs, or that it runs none.
fn is_anonymous(host: &SavedHost) -> bool {
    let Some(files) = host.files() else { return true };
    identities(host).is_empty()
        && files.needs.etcd_prefix.is_none()
        && !files.backup.notes().any(|note| note == Note::NoMember)
}

/// Which hosts belong to the members.
pub(super) struct Assignment<'a> {
    has_members: bool,
    assigned: BTreeSet<&'a str>,
    /// The members for which no host was found.
    unassigned: Vec<&'a MemberIdentity>,
    /// The hosts that may belong to those members.
    anonymous: BTreeSet<&'a str>,
}

/// The last of the `hosts` that describes `member`.
pub(in super::super) fn host_of_member<'a>(
    hosts: &'a [SavedHost],
    member: &MemberIdentity,
) -> Option<&'a SavedHost> {
    let by_settings =
        hosts.iter().rfind(|host| identities(host).iter().any(|it| it.describes(member)));
    let by_name = hosts.iter().rfind(|host| {
        identities(host).iter().all(|it| it.peer_urls.is_empty())
            && member.is_named_after(&host.name)
    });
    by_settings.or(by_name)
}

/// Gives each member its host.
pub(super) fn assign<'a>(hosts: &'a [SavedHost], members: &'a [MemberIdentity]) -> Assignment<'a> {
    let mut assigned = BTreeSet::new();
    let mut unassigned = Vec::new();
    for member in members {
        match host_of_member(hosts, member) {
            Some(host) => _ = assigned.insert(host.name.as_str()),
            None => unassigned.push(member),
        }
    }
    unassigned.sort_by_key(|member| &member.name);
    let anonymous = hosts.iter().filter(|host| !unassigned.is_empty() && is_anonymous(host));
    let anonymous = anonymous.map(|host| host.name.as_str()).filter(|it| !assigned.contains(it));
    let anonymous = anonymous.collect();
    Assignment { has_members: !members.is_empty(), assigned, unassigned, anonymous }
}

impl Assignment<'_> {
    pub(super) fn may_have_member(&self, host: &SavedHost) -> bool {
        let name = host.name.as_str();
        !self.has_members || self.assigned.contains(name) || self.anonymous.contains(name)
    }

    /// Reports the members without a host. That is a gap only if too few hosts could be theirs.
    pub(super) fn judgement(&self) -> Judgement {
        let mut result = Judgement::default();
        let machines: BTreeSet<_> =
            self.unassigned.iter().map(|it| it.addresses().next()).collect();
        let anonymous = Vec::from_iter(self.anonymous.iter().copied()).join(", ");
        if !self.has_members {
            result.not_checked.push("the members' hosts: the member list is unknown".to_owned());
        }
        for member in &self.unassigned {
            let host = member.label();
            if machines.len() <= self.anonymous.len() {
                let why = format!("the files of {anonymous} do not show which member runs there");
                result.not_checked.push(format!("the host of member {host}: {why}"));
                continue;
            }
            let mut message = format!(
                "the archive has no certificates or configuration files from the host of member {host}"
            );
            if !anonymous.is_empty() {
                message += &format!(", unless it is one of these: {anonymous}");
            }
            result.gaps.push(Gap { kind: GapKind::HostNotSaved, host, path: None, message });
        }
        result
    }
}
