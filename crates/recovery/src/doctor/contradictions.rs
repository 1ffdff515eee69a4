//! Compares the cluster that answers with the archives and with this host's settings. The health check
//! runs these comparisons without the rest of the diagnosis.

use super::backups::find_lost_writes;
use super::histories::RunningCluster;
use super::second_cluster::{SecondCluster, check_second_cluster};
use crate::archived::Histories;
use crate::deployment::related_etcd;
use crate::health::{
    Contradictions, Finding, FindingKind, ObservedCluster, defer_to, split_finding,
};
use crate::member::{LocalMember, MemberOptions};
use crate::remedy::Action;
use jiff::Timestamp;
use rekindle_archive::HistoryEvent;
use rekindle_client::Client;
use rekindle_ops::local_etcd::LocalEtcd;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::{ConnectOptions, ReadKeyOptions};
use std::cell::LazyCell;
use std::time::Duration;

/// This host's etcd and its member, as far as they are known to belong to the observed cluster.
pub(crate) fn related_member(
    context: &Context,
    connect: &ConnectOptions,
    observed: &ObservedCluster,
) -> (Option<LocalEtcd>, Option<LocalMember>) {
    let peer_urls = observed.members.iter().flat_map(|member| &member.peer_urls);
    let etcd = related_etcd(context, connect, None, peer_urls).ok().flatten();
    let is_member = etcd.is_some() || context.cluster().is_some_and(|it| it.member.is_some());
    let local = is_member.then(|| MemberOptions::default().resolve_paths(context, connect).ok());
    let local = local.flatten().map(|local| with_settings(local, etcd.as_ref()));
    (etcd, local)
}

/// Adds the settings of `etcd` to a member that flags or the configuration describe completely.
pub(super) fn with_settings(mut local: LocalMember, etcd: Option<&LocalEtcd>) -> LocalMember {
    let own = etcd.filter(|etcd| etcd.flag("name") == Some(&local.name));
    local.etcd = local.etcd.or_else(|| own.cloned());
    local
}

/// Runs the comparisons.
///
/// # Errors
/// The user interrupts.
pub(crate) fn find_contradictions(
    context: &Context,
    connect: &ConnectOptions,
    client: &Client,
    mut observed: ObservedCluster,
    timeout: Duration,
) -> Result<Contradictions, Failure> {
    let (calls, keys) = (&context.calls()?, &ReadKeyOptions::default());
    let (etcd, local) = related_member(context, connect, &observed);
    let mut findings = Vec::from_iter(etcd.and_then(|etcd| check_persistence(&etcd, &observed)));
    let histories = LazyCell::new(|| Histories::read(context, keys));
    let second = check_second_cluster(
        context,
        calls,
        client,
        local.as_ref(),
        || &*histories,
        &mut observed,
    )?;
    let mut result = Contradictions { is_complete: true, ..Contradictions::default() };
    if observed.revision().is_some() {
        let running = RunningCluster { calls, client, timeout };
        for archive in context.cluster().into_iter().flat_map(|cluster| &cluster.archives) {
            let found = find_lost_writes(context, archive, local.as_ref(), &observed, running);
            result.is_complete &= found.is_ok();
            findings.extend(found.ok().flatten());
        }
        let is_kept =
            |event, cluster| event == HistoryEvent::Start && Some(cluster) == observed.cluster;
        let kept = histories.markers().into_iter().rfind(|it| is_kept(it.event, it.cluster.0));
        result.kept_at = kept.and_then(|marker| Timestamp::from_millisecond(marker.time.0).ok());
        let rollbacks =
            histories.markers().into_iter().filter(|it| it.event == HistoryEvent::Rollback);
        result.rolled_back = rollbacks.map(|marker| marker.cluster.0).collect();
    }
    add_second_cluster(&mut findings, second, &mut observed);
    // Each archive reports the same loss.
    findings.dedup_by(|one, other| one.kind == other.kind);
    result.findings = findings.into_iter().map(|finding| (finding.kind, finding.what)).collect();
    Ok(result)
}

/// Reports data that the next restart of `etcd` will discard.
pub(super) fn check_persistence(etcd: &LocalEtcd, observed: &ObservedCluster) -> Option<Finding> {
    let failure = etcd.ensure_persistent().err()?;
    let save = match observed.revision() {
        Some(_) => remedy![
            "do not restart etcd, and do not edit its manifest yet. First save its data with ",
            Action::SaveRunning,
            ". Then "
        ],
        None => remedy![],
    };
    let remedy =
        remedy![save, LocalEtcd::PERSISTENCE_REMEDY, ". Then check the data with ", Action::Doctor];
    Some(Finding::new(FindingKind::DataNotPersistent, failure.message, remedy))
}

/// Adds the finding about a `second` cluster, and keeps one finding for each cause.
pub(super) fn add_second_cluster(
    findings: &mut Vec<Finding>,
    second: Option<SecondCluster>,
    observed: &mut ObservedCluster,
) {
    let is_behind =
        !observed.is_split() && findings.iter().any(|it| it.kind == FindingKind::WentBack);
    let split = match second {
        Some(SecondCluster::Succession(split)) => {
            // A restore would create a third cluster.
            findings.retain(|finding| finding.kind != FindingKind::WentBack);
            defer_to(findings, &FindingKind::Split);
            split
        }
        // No member must join a cluster that has itself lost data, so the restore comes first.
        _ if is_behind => return,
        Some(SecondCluster::Separation(split)) => split,
        Some(SecondCluster::Equals(split)) => split_finding(observed.split.insert(split)),
        None => return,
    };
    // This finding also knows which member has left the others.
    findings.retain(|finding| finding.kind != FindingKind::Split);
    findings.push(split);
}
