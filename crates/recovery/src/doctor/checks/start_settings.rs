//! Finds settings that do no harm while etcd runs, but split the cluster at a later start.

use crate::health::{Finding, FindingKind, ObservedCluster};
use crate::host::forces_new_cluster;
use crate::member::LocalMember;
use crate::member::empty_start::DISCOVERY_FLAGS;
use rekindle_etcd::InitialCluster;
use rekindle_ops::local_etcd::{LocalEtcd, SettingSource};

/// Checks the settings with which this host's member will start next.
pub(crate) fn check_start_settings(
    local: &LocalMember,
    etcd: Option<&LocalEtcd>,
    observed: &ObservedCluster,
) -> Vec<Finding> {
    if etcd.is_some_and(|etcd| etcd.distribution.owns_membership) {
        return Vec::new();
    }
    let forcing = etcd.filter(|etcd| forces_new_cluster(&etcd.flags_on_host()));
    let source = forcing.and_then(|etcd| etcd.source_of("force-new-cluster"));
    let source = source.map(ToString::to_string).or_else(|| local.forces_new_cluster());
    let mut findings = Vec::from_iter(source.map(|source| {
        Finding::new(
            FindingKind::ForceNewCluster,
            format!(
                "force-new-cluster is set in {source}: at its next start, etcd will drop all other \
                 members and continue as a cluster of its own"
            ),
            &*format!("remove --force-new-cluster or ETCD_FORCE_NEW_CLUSTER from {source}"),
        )
    }));
    let count = observed.members.iter().filter(|member| member.is_listed()).count();
    if let Some(etcd) = etcd.filter(|etcd| count > 1 && founds_cluster_if_empty(etcd)) {
        let message = format!(
            "the cluster has {count} members, but {} lists only this one: if its data is lost, \
             etcd will start a new, empty cluster that accepts writes",
            etcd.description()
        );
        findings.push(Finding::new(FindingKind::ListsOnlyItself, message, &*state_remedy(etcd)));
    }
    findings
}

/// Whether etcd certainly starts a cluster of one on an empty data directory.
fn founds_cluster_if_empty(etcd: &LocalEtcd) -> bool {
    let is_alone = |list: &str| InitialCluster::parse(list).is_ok_and(|it| it.iter().count() == 1);
    etcd.setting("initial-cluster").is_ok_and(|list| list.is_none_or(is_alone))
        && etcd.setting("initial-cluster-state").is_ok_and(|state| state != Some("existing"))
        && DISCOVERY_FLAGS.iter().all(|flag| etcd.flag(flag).is_none_or(str::is_empty))
        && !etcd.has_start_guard()
}

/// The remedy leaves `initial-cluster` as it is. With all members listed, an empty etcd would rejoin
/// under its old ID, without the writes that it has acknowledged.
fn state_remedy(etcd: &LocalEtcd) -> String {
    let flags = ["initial-cluster-state", "initial-cluster", "name"];
    let mut sources = flags.into_iter().filter_map(|flag| Some((flag, etcd.source_of(flag)?)));
    let found = sources.find(|(_, source)| **source != SettingSource::Default);
    let (flag, source) = found.unwrap_or(("name", etcd.origin()));
    let setting = if etcd.config_file().is_some() {
        "initial-cluster-state: existing"
    } else if etcd.manifest().is_some() || etcd.has_argument(flag) {
        "--initial-cluster-state=existing"
    } else if matches!(source, SettingSource::Process(_)) {
        "initial-cluster-state to existing"
    } else {
        "ETCD_INITIAL_CLUSTER_STATE=existing"
    };
    let restart = if etcd.manifest().is_some() {
        ". The kubelet then restarts etcd, so change one host at a time. Repeat this after kubeadm \
         has rewritten the manifest in an upgrade"
    } else {
        ""
    };
    format!(
        "set {setting} in {source}. The setting has no effect while etcd has data. Without data, \
         etcd will exit instead of starting a new cluster{restart}"
    )
}
