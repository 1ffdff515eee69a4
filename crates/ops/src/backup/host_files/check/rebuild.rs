//! Asks of the members' hosts what `rebuild` would ask of them.

use super::members::host_of_member;
use super::{ClusterFacts, Judgement, SavedHost, config_map_field};
use crate::backup::host_files::site::{KUBEADM_MAPS, Kubeadm, OldHost, owner};
use rekindle_archive::format::header::Moment;

/// The key prefix of the first API server.
fn prefix(hosts: &[SavedHost]) -> Option<&str> {
    hosts.iter().find_map(|host| host.files()?.needs.etcd_prefix.as_deref())
}

pub(super) fn keys(hosts: &[SavedHost]) -> Vec<String> {
    let of_prefix = |prefix| KUBEADM_MAPS.map(|(name, _)| format!("{prefix}/{name}"));
    prefix(hosts).into_iter().flat_map(of_prefix).collect()
}

/// Adds the gaps for whose files `result` has none yet.
pub(super) fn check(saved: &[SavedHost], cluster: &ClusterFacts, result: &mut Judgement) {
    let mut hosts = Vec::<OldHost>::new();
    for member in &cluster.members {
        let Some(files) = host_of_member(saved, member).and_then(SavedHost::files) else {
            continue;
        };
        // Such a distribution has a restore procedure of its own.
        if owner(&files.backup).is_some() {
            return;
        }
        if hosts.iter().all(|host| host.name() != files.backup.host) {
            hosts.push(OldHost::new(files.backup.clone(), Moment(0), member.clone()));
        }
    }
    let [kubeadm, kubelet] = KUBEADM_MAPS.map(|(name, field)| {
        let key = format!("{}/{name}", prefix(saved)?);
        config_map_field(saved, &key, cluster.values.as_ref()?.get(&key)?, field).ok()?
    });
    let kubeadm = Kubeadm::of(&hosts, kubeadm);
    for host in &mut hosts {
        host.add_kubelet_config(kubelet.as_deref());
        result.not_checked.extend(host.why_unsupported().map(|why| format!("a rebuild: {why}")));
        result
            .external_authorities
            .extend(kubeadm.iter().flat_map(|it| it.external_authorities(host)));
        for gap in host.gaps(kubeadm.as_ref(), cluster.time) {
            if !result.gaps.iter().any(|known| known.host == gap.host && known.path == gap.path) {
                result.gaps.push(gap);
            }
        }
    }
}
