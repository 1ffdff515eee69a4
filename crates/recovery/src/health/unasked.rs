//! The members that a check could not ask. They count neither as healthy nor as down. Pure.

use super::observe::{ObservedCluster, ObservedMember};
use rekindle_os::text::escape_controls;

impl ObservedCluster {
    /// A clause that says which members could not be asked. `None` if all were asked.
    pub(crate) fn describe_unasked(&self) -> Option<String> {
        let unknown = self.members.iter().filter(|member| member.is_state_unknown());
        let names: Vec<_> = unknown.map(ObservedMember::label).collect();
        let who = if self.is_behind_proxy() {
            "the members behind the gRPC proxy".to_owned()
        } else if self.has_only_learners() {
            "the voting members".to_owned()
        } else if !names.is_empty() {
            names.join(", ")
        } else if self.list_error.is_some() && self.members.iter().any(ObservedMember::is_serving) {
            "members at other endpoints".to_owned()
        } else {
            return None;
        };
        Some(format!("{who} could not be queried"))
    }

    /// Why each member to which no endpoint leads was not checked, escaped for a terminal. A
    /// finding explains every other member that could not be asked.
    pub(crate) fn unchecked_notes(&self) -> impl Iterator<Item = String> {
        let unchecked = self.members.iter().filter(|member| member.is_unchecked);
        unchecked.filter(|member| member.credentials_error().is_none()).map(|member| {
            let why = member.probes.iter().find_map(|probe| probe.status.as_ref().err());
            let note = format!(
                "{} was not checked: it cannot be reached at {}. Check that it is running. If it \
                 has another address, add that address to --endpoints or to the configuration. \
                 Details: {}",
                member.label(),
                member.client_urls.join(", "),
                why.map_or("", String::as_str)
            );
            escape_controls(&note).into_owned()
        })
    }
}

impl ObservedMember {
    /// The error of a member that is running, but that this client lacks the TLS files to ask.
    pub(crate) fn credentials_error(&self) -> Option<&String> {
        let probe = self.probes.iter().find(|probe| probe.lacks_credentials)?;
        probe.read.as_ref().err().filter(|_| !self.has_responded())
    }
}
