//! Decides whether restored members get the IDs that their own settings compute.
//!
//! An etcd that starts empty with the state `new` exits only if a peer lists the ID that it computes.

use super::Survey;
use crate::plan::members::is_quorum;
use rekindle_protocol::restore_job::EmptyStart;
use std::collections::BTreeSet;

impl Survey {
    /// The token for the restored members' IDs, if no two tokens differ.
    pub(in crate::engine) fn member_token(&self) -> Option<&str> {
        let mut tokens = BTreeSet::new();
        for report in self.reports() {
            if let EmptyStart::Token(token) = &report.empty_start {
                tokens.insert(&**token);
            }
        }
        // A single member has no peer that could stop it.
        tokens.pop_first().filter(|_| tokens.is_empty() && self.hosts.len() > 1)
    }

    /// A warning if members that lose their data after a restore could form a quorum of their own.
    pub(in crate::engine) fn empty_start_warning(&self) -> Option<String> {
        let has_own_ids = self.member_token().is_some();
        let exposed = self.reports().filter(|report| match report.empty_start {
            EmptyStart::Joins => false,
            EmptyStart::Token(_) => !has_own_ids,
            EmptyStart::Unknown => true,
        });
        let names: Vec<_> = exposed.map(|report| &*report.name).collect();
        (self.hosts.len() > 1 && is_quorum(names.len(), self.hosts.len())).then(|| {
            format!(
                "after the recovery, set initial-cluster-state=existing in etcd's configuration \
                 on {}. Otherwise, members that lose their data could start a new, empty \
                 cluster. Rekindle's automatic protection against this is not available, \
                 because etcd's initial-cluster-token is unknown or differs between the hosts",
                names.join(", ")
            )
        })
    }
}
