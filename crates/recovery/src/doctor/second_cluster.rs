//! Finds a member that has founded a cluster of its own, from either side of that split.
//!
//! After a removal or a restore, neither side may list the other, and their cluster IDs may be
//! equal. So every address at which a member is known to have been is asked for its member list.

use crate::health::{
    Finding, FindingKind, ObservedCluster, ObservedMember, Split, inconsistency_remedy,
    observe_with,
};
use crate::member::{LocalMember, known_peers};
use crate::plan::members::share_url;
use crate::remedy::{Action, Host};
use rekindle_client::{Client, MemberList, Membership, Timeouts, members_at_peer_url};
use rekindle_ops::runtime::context::Context;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Timeout of one request to a possible member.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the status of all members on the other side of a split.
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(4);

/// Reports a second cluster. `archived` has the peer URLs of the members in some base backups.
/// If the observed cluster is the separated member, also records the other side in it.
pub(super) async fn check_second_cluster(
    context: &Context,
    client: &Client,
    local: Option<&LocalMember>,
    archived: Vec<Vec<String>>,
    observed: &mut ObservedCluster,
) -> Option<Finding> {
    let is_explained = !observed.separated_peers.is_empty()
        || observed.split.as_ref().is_some_and(Split::has_only_lone_members);
    if serving(observed).next().is_none() || is_explained {
        return None;
    }
    let mut known = archived;
    known.extend(known_peers::earlier_lists(context, client, local));
    known.extend(local.into_iter().flat_map(known_peers::present_lists));
    // A list without a present member may be that of another cluster.
    let own_urls = own_peer_urls(observed);
    known.retain(|urls| share_url(urls, &own_urls));
    let urls = known.into_iter().flatten().chain(own_urls.clone()).collect();
    let mut lists = lists_at_peer_urls(urls, local, observed).await;
    let servers = local.map(|local| known_peers::apiserver_endpoints(context, local));
    lists.extend(lists_of_apiserver(client, servers.unwrap_or_default(), observed).await);
    let (side, list) =
        lists.iter().find_map(|list| Some((separated_side(observed, list)?, list)))?;
    let members = list.members.iter().map(|it| format!("{} ({})", it.name, it.peer_urls.join(",")));
    let members = members.collect::<Vec<_>>().join(", ");
    let cause = "formed a separate cluster, for example after starting on an empty data directory";
    let (message, remedy) = match side {
        Side::Other => (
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
        Side::Both => {
            let own = listed(observed).next()?.label();
            let message =
                format!("the cluster is split: {own} and {members} each run as a cluster of one");
            (message, inconsistency_remedy())
        }
        Side::Observed => {
            let own = listed(observed).next()?.label();
            let others = list.members.iter().filter(|it| !share_url(&it.peer_urls, &own_urls));
            observed.separated_peers =
                others.clone().flat_map(|it| list.own_urls(it)).cloned().collect();
            let message = format!(
                "the cluster is split: {own} {cause}. The other side of the split has {members}"
            );
            let remedy = if lacks_quorum(client, list, observed).await {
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
    Some(Finding::new(FindingKind::Split, message, remedy))
}

/// The side of a split that consists of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    Observed,
    Other,
    Both,
}

/// Compares the observed cluster with the `list` of a present or former member. Pure.
fn separated_side(observed: &ObservedCluster, list: &MemberList) -> Option<Side> {
    let theirs = peer_urls(list);
    let lists_serving = serving(observed).any(|member| share_url(&member.peer_urls, &theirs));
    match (listed(observed).count(), list.members.len()) {
        (1, 1) => (!lists_serving).then_some(Side::Both),
        (_, 1) => (!lists_serving).then_some(Side::Other),
        (1, 2..) => {
            // A copy that was restored on purpose has left the others.
            let status = listed(observed).find_map(ObservedMember::status)?;
            (lists_serving || !observed.shows_restore(status)).then_some(Side::Observed)
        }
        _ => None,
    }
}

/// Whether the members of `list` are proven to have no quorum without the `separated` cluster.
async fn lacks_quorum(client: &Client, list: &MemberList, separated: &ObservedCluster) -> bool {
    let Some(others) = client_for(client, separated.separated_peers.clone()) else { return false };
    let membership = Membership::of_list(&others, list);
    let observed = observe_with(&others, &membership, OBSERVE_TIMEOUT, None).await;
    observed.lacks_quorum_without(&own_peer_urls(separated))
}

/// A client for `endpoints`, with the settings of `client`. `None` if no endpoint can be used.
fn client_for(client: &Client, mut endpoints: Vec<String>) -> Option<Client> {
    // Credentials that are meant for TLS must not reach a plain connection.
    if client.given().any(|member| member.endpoint().is_tls()) {
        endpoints.retain(|url| url.starts_with("https://"));
    }
    let all = client.with_more(&endpoints).ok()?;
    all.only(|endpoint| share_url(&[endpoint.to_string()], &endpoints)).ok()
}

/// The member lists at the peer `urls` that do not serve the observed cluster.
async fn lists_at_peer_urls(
    urls: BTreeSet<String>,
    local: Option<&LocalMember>,
    observed: &ObservedCluster,
) -> Vec<MemberList> {
    let mut requests = JoinSet::new();
    for url in urls {
        let url = [url];
        if serving(observed).any(|member| share_url(&member.peer_urls, &url)) {
            continue;
        }
        let identity = local.map(LocalMember::peer_identity).unwrap_or_default();
        requests.spawn(async move {
            let timeouts =
                Timeouts { dial: PROBE_TIMEOUT, command: PROBE_TIMEOUT, ..Timeouts::default() };
            let list = members_at_peer_url(&url[0], identity, &timeouts).await?;
            share_url(&peer_urls(&list), &url).then_some(list)
        });
    }
    requests.join_all().await.into_iter().flatten().collect()
}

/// The member lists at kube-apiserver's `endpoints`, if one of them has a present member.
async fn lists_of_apiserver(
    client: &Client,
    endpoints: Vec<String>,
    observed: &ObservedCluster,
) -> Vec<MemberList> {
    let mut requests = JoinSet::new();
    for member in client_for(client, endpoints).iter().flat_map(Client::members) {
        let member = member.clone();
        requests.spawn(timeout(PROBE_TIMEOUT, async move { member.known_members().await }));
    }
    let lists = requests.join_all().await.into_iter().flatten().flatten();
    let lists: Vec<_> = lists.filter(|list| !list.is_from_proxy()).collect();
    let own = own_peer_urls(observed);
    let is_related = lists.iter().any(|list| share_url(&peer_urls(list), &own));
    if is_related { lists } else { Vec::new() }
}

fn listed(observed: &ObservedCluster) -> impl Iterator<Item = &ObservedMember> {
    observed.members.iter().filter(|member| member.is_listed())
}

/// The listed members that answer for the observed cluster.
fn serving(observed: &ObservedCluster) -> impl Iterator<Item = &ObservedMember> {
    listed(observed).filter(|member| {
        let identity = member.best_probe().and_then(|probe| probe.identity);
        member.is_serving() && identity.map(|identity| identity.cluster) == observed.cluster
    })
}

fn own_peer_urls(observed: &ObservedCluster) -> Vec<String> {
    observed.members.iter().flat_map(|member| member.peer_urls.clone()).collect()
}

fn peer_urls(list: &MemberList) -> Vec<String> {
    list.members.iter().flat_map(|member| member.peer_urls.clone()).collect()
}
