//! Finds the members' quota, and whether live keys fill it.

use super::observe::{EndpointProbe, ObservedCluster};
use rekindle_ops::cluster::live_keys::fills_quota;
use rekindle_ops::local_etcd::{self, LocalEtcd};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::options::ConnectOptions;

impl EndpointProbe {
    /// Whether the member's database is full, and has neither history nor much unused space.
    pub(crate) fn is_full_of_live_keys(&self) -> bool {
        let Ok(status) = &self.status else { return false };
        self.is_fully_compacted && fills_quota(status.db_size_in_use, status.db_size_quota)
    }
}

impl ObservedCluster {
    /// Gives members with an unknown quota that of this host's etcd, if it is one of the members.
    /// Members of a cluster are expected to have the same quota.
    pub(crate) fn add_local_quota(&mut self, context: &Context, connect: &ConnectOptions) {
        if !self.members.iter().flat_map(|it| &it.probes).any(|probe| probe.is_quota_unknown) {
            return;
        }
        let local = local_etcd::discover(context, connect.selector()).ok().flatten();
        let local = local.filter(|local| self.has_member(local));
        let Some(quota) = local.as_ref().and_then(configured_quota) else { return };
        for probe in self.members.iter_mut().flat_map(|member| &mut member.probes) {
            if let (true, Ok(status)) = (probe.is_quota_unknown, &mut probe.status) {
                (status.db_size_quota, probe.is_quota_unknown) = (quota, false);
            }
        }
    }

    fn has_member(&self, local: &LocalEtcd) -> bool {
        let peer_urls = local.flag("initial-advertise-peer-urls").unwrap_or_default();
        let is_local = |url: &String| peer_urls.split(',').any(|own| own.trim() == url);
        let endpoints = &local.client().endpoints;
        self.members.iter().any(|member| match peer_urls {
            "" => member.probes.iter().any(|probe| endpoints.contains(&probe.endpoint)),
            _ => member.peer_urls.iter().any(is_local),
        })
    }
}

/// The quota in bytes, or 0 if a negative value disables it. `None` if it is left at the default.
fn configured_quota(local: &LocalEtcd) -> Option<u64> {
    let bytes: i64 = local.setting("quota-backend-bytes").ok()??.parse().ok()?;
    (bytes != 0).then(|| u64::try_from(bytes).unwrap_or(0))
}
