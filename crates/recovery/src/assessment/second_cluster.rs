//! Reports a second cluster on the hosts of present or former members, from either side of that split.

use super::answering::{Answering, at_endpoints, at_peer_urls, client_for, is_same_server, merge};
use super::succession::Succession;
use crate::archived::Histories;
use crate::health::{Finding, FindingKind, ObservedCluster, ObservedMember, Split, observe_with};
use crate::member::{LocalMember, known_peers};
use crate::plan::members::share_url;
use crate::remedy::{Action, Host};
use rekindle_archive::points::{ClusterEvidence, succession};
use rekindle_archive::{HistoryEvent, HistoryRecord};
use rekindle_client::{Client, MemberList, Membership};
use rekindle_ops::runtime::calls::CallRunner;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use std::collections::BTreeSet;
use std::time::Duration;

/// Timeout for the status of all members on the other side of a split.
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(4);

/// A split, and the evidence for it.
pub(super) enum SecondCluster {
    /// One side was meant to replace the other. That explains all other symptoms.
    Succession(Finding),
    /// One member has left the others by accident.
    Separation(Finding),
    /// No side is more likely to be the original.
    Equals(Split),
}

/// Looks for a second cluster, and records its sides in `observed`. `histories` reads the archives.
pub(super) fn check_second_cluster<'a>(
    context: &Context,
    calls: &CallRunner,
    client: &Client,
    local: Option<&LocalMember>,
    histories: impl Fn() -> &'a Histories,
    observed: &mut ObservedCluster,
) -> Result<Option<SecondCluster>, Failure> {
    let is_serving = observed.members.iter().any(ObservedMember::is_serving);
    let mut clusters = Vec::from_iter(Answering::of_observed(observed));
    let present: Vec<_> = observed.members.iter().flat_map(|it| it.peer_urls.clone()).collect();
    // During an outage, the archives are read only if several clusters answer.
    let mut urls = known_urls(context, client, local, observed, &present);
    if let Some(Histories { members, markers, .. }) = is_serving.then(&histories) {
        for (id, members) in members {
            let listed: Vec<_> = members.iter().flat_map(|it| it.peer_urls.clone()).collect();
            let [own, other] = [observed.cluster.unwrap_or(*id), *id].map(ClusterEvidence::of_id);
            let is_present = |old: &rekindle_etcd::Member| {
                let mut all = observed.members.iter();
                all.any(|it| {
                    is_same_server((&it.name, &it.client_urls), (&old.name, &old.client_urls))
                })
            };
            if succession(&own, &other, markers).is_some()
                || share_url(&listed, &present)
                || members.iter().any(is_present)
            {
                urls.extend(listed);
            }
        }
    }
    let answered = clusters.iter().flat_map(|own| &own.running);
    urls.retain(|url| {
        !answered.clone().any(|it| share_url(&it.peer_urls, std::slice::from_ref(url)))
    });
    let servers = local.map(|local| known_peers::apiserver_endpoints(context, local));
    let servers = servers.filter(|_| is_serving).and_then(|urls| client_for(client, urls));
    calls.wait(async {
        let found =
            tokio::join!(at_peer_urls(urls, local, &present), at_endpoints(servers, &present));
        let first_other = clusters.len();
        found.0.into_iter().chain(found.1).for_each(|found| merge(&mut clusters, found));
        let disk = local.filter(|_| observed.cluster.is_none()).and_then(Answering::of_disk);
        let disk = disk.filter(|disk| clusters.iter().all(|it| it.id() != disk.id()));
        clusters.extend(disk);
        if clusters.len() > 1 {
            for cluster in clusters.iter_mut().skip(first_other) {
                cluster.ask_status(client).await;
            }
        }
        Ok::<_, Failure>(())
    })?;
    if clusters.len() < 2 {
        return Ok(None);
    }
    let markers = &histories().markers;
    if let Some(succession) = Succession::find(&clusters, markers) {
        let sides = vec![succession.newer.side(), succession.stale.side()];
        observed.split = Some(Split { sides, evidence: String::new() });
        observed.separated_peers.clear();
        return Ok(Some(SecondCluster::Succession(succession.finding())));
    }
    let is_explained = !observed.separated_peers.is_empty()
        || observed.split.as_ref().is_some_and(Split::has_only_lone_members);
    let Some((own, others)) = clusters.split_first() else { return Ok(None) };
    if !is_serving || observed.cluster.is_none() || is_explained {
        return Ok(None);
    }
    let finding = separation(client, own, others, markers, observed);
    calls.wait(async { Ok::<_, Failure>(finding.await) })
}

/// The peer URLs of the observed cluster, and those that this host has recorded for it.
fn known_urls(
    context: &Context,
    client: &Client,
    local: Option<&LocalMember>,
    observed: &ObservedCluster,
    present: &[String],
) -> BTreeSet<String> {
    let mut known = known_peers::earlier_lists(context, client, local);
    known.extend(local.into_iter().flat_map(known_peers::present_lists));
    // etcd ignores the peer URL in its settings if it has data, so only the name may be listed.
    let is_member = |local: &&LocalMember| {
        observed.cluster.is_none() || observed.members.iter().any(|it| it.name == local.name)
    };
    let own = [present, local.filter(is_member).map_or(&[], |local| &local.peer_urls)].concat();
    // A list without a present member may be that of another cluster.
    known.retain(|urls| share_url(urls, &own));
    known.into_iter().flatten().chain(present.iter().cloned()).collect()
}

/// Which cluster has left the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Separated {
    Observed,
    Other,
    /// Neither is more likely to be the original.
    Both,
}

/// Compares the observed cluster with one that answers for a present or former member. Pure.
fn separated(own: &Answering, other: &Answering, markers: &[HistoryRecord]) -> Option<Separated> {
    let is_listed = other.lists_member_of(own);
    let is_copy = |cluster: &Answering| {
        markers.iter().any(|it| it.event == HistoryEvent::Copy && it.cluster.0 == cluster.id())
    };
    if !is_listed && !own.lists_member_of(other) && (is_copy(own) || is_copy(other)) {
        return None;
    }
    match (own.list.members.len(), other.list.members.len()) {
        (1, 1) => (!is_listed).then_some(Separated::Both),
        (_, 1) => (!is_listed).then_some(Separated::Other),
        // A copy that was restored on purpose has left the others.
        (1, _) => (is_listed || !own.shows_restore()).then_some(Separated::Observed),
        // A member that has missed its removal still has the cluster's ID.
        _ => {
            (other.is_in_settings && own.id() != other.id() && (is_listed || !own.shows_restore()))
                .then_some(Separated::Both)
        }
    }
}

/// The finding about members that have formed a cluster of their own.
async fn separation(
    client: &Client,
    own: &Answering,
    others: &[Answering],
    markers: &[HistoryRecord],
    observed: &mut ObservedCluster,
) -> Option<SecondCluster> {
    let apart = others.iter().filter_map(|other| Some((separated(own, other, markers)?, other)));
    let (which, other) = apart.clone().min_by_key(|(which, _)| *which == Separated::Both)?;
    let list = &other.list;
    let members = list.members.iter().map(|it| format!("{} ({})", it.name, it.peer_urls.join(",")));
    let members = members.collect::<Vec<_>>().join(", ");
    let cause = "formed a separate cluster, for example after starting on an empty data directory";
    let (message, remedy) = match which {
        Separated::Other => (
            format!("the cluster is split: {members} {cause}"),
            remedy![
                &*format!(
                    "stop etcd on {members} now, so that clients cannot write to it. Then \
                     choose:\n  - If you need its data, do not replace {members}. Stop etcd on \
                     the other members too, so that no data changes. Then decide whose data to \
                     keep\n  - If you do not need its data, run this on the host of {members}: "
                ),
                Action::ReplaceOther.on(Host::OfMember)
            ],
        ),
        Separated::Both => {
            let sides = std::iter::once(own).chain(apart.map(|(_, it)| it)).map(Answering::side);
            let evidence =
                format!("{} and {} are not members of one cluster", own.label(), other.label());
            return Some(SecondCluster::Equals(Split { sides: sides.collect(), evidence }));
        }
        Separated::Observed => {
            let own_urls: Vec<_> =
                own.list.members.iter().flat_map(|it| it.peer_urls.clone()).collect();
            let own = own.label();
            let others = list.members.iter();
            let others = others.filter(|it| !share_url(&it.peer_urls, &own_urls) && it.name != own);
            observed.separated_peers =
                others.clone().flat_map(|it| list.own_urls(it)).cloned().collect();
            let message = format!(
                "the cluster is split: {own} {cause}. The other side of the split has {members}"
            );
            let remedy = if lacks_quorum(client, list, &observed.separated_peers, &own_urls).await {
                observed.separated_members =
                    others.map(|it| (it.name.clone(), it.peer_urls.clone())).collect();
                remedy![
                    &*format!(
                        "keep clients away from {own}. It cannot be replaced, because the other \
                         members have no quorum. Run "
                    ),
                    Action::RecoverNewest,
                    ". This command inspects both sides, shows its plan, and asks for confirmation"
                ]
            } else {
                remedy![
                    &*format!(
                        "stop etcd on {own} now, so that clients cannot write to it. Then \
                         choose:\n  - If you need the data of {own}, do not replace {own}. Stop \
                         etcd on the other members too, so that no data changes. Then decide \
                         whose data to keep\n  - If you do not need its data, run this on the \
                         host of {own}: "
                    ),
                    Action::ReplaceSeparated.on(Host::Each)
                ]
            };
            (message, remedy)
        }
    };
    Some(SecondCluster::Separation(Finding::new(FindingKind::Split, message, remedy)))
}

/// Whether the members of `list`, which answer at `endpoints`, are proven to have no quorum without
/// the one at the peer URLs `departed`. That proof needs no login.
async fn lacks_quorum(
    client: &Client,
    list: &MemberList,
    endpoints: &[String],
    departed: &[String],
) -> bool {
    let Some(others) = client_for(&client.without_login(), endpoints.to_vec()) else {
        return false;
    };
    let membership = Membership::of_list(&others, list);
    observe_with(&others, &membership, OBSERVE_TIMEOUT, None).await.lacks_quorum_without(departed)
}
