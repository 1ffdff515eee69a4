//! Probes the peer ports of the members that run, if one of them lacks a leader.

use crate::health::{Finding, ObservedCluster, ObservedMember, Proof, RunningPeer};
use crate::member::LocalMember;
use crate::plan::members::share_url;
use rekindle_client::{Client, is_listening, leaves_clients_waiting};
use rekindle_datadir::FileSource;
use rekindle_etcd::Backend;
use rekindle_ops::source::find_database;
use rekindle_os::url::{EtcdUrl, host_of};
use tokio::task::JoinSet;

/// Reports the members that accept connections from clients, but not from their peers.
pub(crate) async fn check_peer_ports(
    client: &Client,
    local: Option<&LocalMember>,
    observed: &ObservedCluster,
) -> Option<Finding> {
    let mut voters: Vec<_> = observed.members.iter().filter(|it| it.is_listed()).cloned().collect();
    if voters.is_empty() {
        // Members that have had no quorum since their start tell no member list.
        voters = recorded_members(client, local?)?;
    }
    voters.retain(|member| member.is_voter);
    let is_local =
        |it: &ObservedMember| local.is_some_and(|own| share_url(&own.peer_urls, &it.peer_urls));
    // A member with a new address, or one of another cluster, has findings of its own.
    if local.is_some() && !voters.iter().any(is_local) {
        return None;
    }
    let mut probes = JoinSet::new();
    for member in &voters {
        let proof = observed.proof(member).filter(|_| !member.probes.is_empty());
        let peer = RunningPeer {
            is_local: is_local(member),
            has_leader: member.has_responded() && proof.is_none(),
            ..RunningPeer::new(member.label(), &member.peer_urls, &member.client_urls)
        };
        let identity = client.tls_files();
        probes.spawn(async move {
            let runs = match proof {
                Some(Proof::Refused | Proof::OtherCluster) => false,
                Some(Proof::NoLeader | Proof::Starting) => true,
                None => {
                    peer.has_leader || leaves_clients_waiting(&peer.client_urls, &identity).await
                }
            };
            runs.then_some(peer)
        });
    }
    let mut running: Vec<_> = probes.join_all().await.into_iter().flatten().collect();
    running.sort_by(|one, other| one.name.cmp(&other.name));
    if !RunningPeer::need_probes(&running, voters.len()) {
        return None;
    }
    let mut probes = JoinSet::new();
    for (at, RunningPeer { peer_urls, client_urls, .. }) in running.iter().cloned().enumerate() {
        // In this order: an etcd that stops closes its client port first.
        probes.spawn(async move {
            let is_closed = is_listening(&peer_urls).await != Some(true);
            (is_closed && is_listening(&client_urls).await == Some(true)).then_some(at)
        });
    }
    let closed = probes.join_all().await;
    let blocked = running.iter().enumerate().filter(|(at, _)| closed.contains(&Some(*at)));
    RunningPeer::blocked_finding(&running, &blocked.map(|(_, peer)| peer).collect::<Vec<_>>())
}

/// The members in this host's database, which etcd has locked.
fn recorded_members(client: &Client, local: &LocalMember) -> Option<Vec<ObservedMember>> {
    let database = FileSource::open(&find_database(&local.paths.data_dir).ok()?).ok()?;
    let members = Backend::open(database).ok()?.roster().ok()?.members;
    let own = client.given().next()?.endpoint().to_string();
    let hosts = members.iter().filter_map(|member| Some(host_of(member.peer_urls.first()?)));
    // Some versions record no client URL. A member on a host of its own usually has this one's port.
    let guess = |peer_url: &String| {
        let host = EtcdUrl::parse(peer_url)?.host;
        let is_unique = hosts.clone().filter(|it| *it == host_of(peer_url)).count() == 1;
        is_unique.then_some(EtcdUrl { host, ..EtcdUrl::parse(&own)? }.to_string())
    };
    let observe = |member: &rekindle_etcd::Member| ObservedMember {
        id: Some(member.id.0),
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        client_urls: (member.client_urls.iter().cloned())
            .chain(member.peer_urls.first().and_then(guess))
            .collect(),
        is_voter: !member.is_learner,
        ..ObservedMember::default()
    };
    Some(members.iter().map(observe).collect())
}
