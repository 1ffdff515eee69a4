//! What this host's etcd does if it starts without data.

use super::LocalMember;
use crate::host::ServiceManager;
use rekindle_etcd::InitialCluster;
use rekindle_ops::local_etcd::LocalEtcd;
use rekindle_protocol::restore_job::EmptyStart;

/// The settings with which an empty etcd finds its cluster without `initial-cluster`.
pub(crate) const DISCOVERY_FLAGS: [&str; 3] = ["discovery", "discovery-srv", "discovery-endpoints"];
/// etcd's default of `initial-cluster-token`.
const DEFAULT_TOKEN: &str = "etcd-cluster";

impl LocalMember {
    /// What etcd's settings will make of an empty data directory after a recovery.
    pub(super) fn empty_start(&self) -> EmptyStart {
        // A recovery leaves the state `existing` in a manifest.
        if matches!(self.host, ServiceManager::StaticPod { .. }) {
            return EmptyStart::Joins;
        }
        if let ServiceManager::Pod { empty_start, .. } = &self.host {
            return empty_start.clone();
        }
        let Some(etcd) = &self.etcd else { return EmptyStart::Unknown };
        let joins = etcd.setting("initial-cluster-state").is_ok_and(|it| it == Some("existing"));
        match self.founding_token(etcd) {
            // Such a member founds nothing, so it does not matter if its token is another one.
            _ if joins || etcd.has_start_guard() => EmptyStart::Joins,
            Some(token) => EmptyStart::Token(token.to_owned()),
            None => EmptyStart::Unknown,
        }
    }

    /// The token, if etcd computes its member ID from it and from this member's peer URLs.
    fn founding_token<'a>(&self, etcd: &'a LocalEtcd) -> Option<&'a str> {
        if DISCOVERY_FLAGS.iter().any(|flag| etcd.flag(flag).is_some_and(|it| !it.is_empty())) {
            return None;
        }
        if let Some(members) = etcd.setting("initial-cluster").ok()? {
            let members = InitialCluster::parse(members).ok()?;
            let urls = members.peer_urls(&self.name)?;
            let is_listed = urls.len() == self.peer_urls.len()
                && urls.iter().all(|url| self.peer_urls.contains(&url.to_string()));
            is_listed.then_some(())?;
        }
        Some(etcd.setting("initial-cluster-token").ok()?.unwrap_or(DEFAULT_TOKEN))
    }
}
