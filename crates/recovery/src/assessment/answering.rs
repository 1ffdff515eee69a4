//! Finds the clusters that answer at the addresses at which a member is known to have been.
//!
//! After a removal or a restore, neither side of a split may list the other, and their cluster IDs may
//! be equal. A server at such an address may belong to anybody, so it never gets a password.

use crate::health::{ObservedCluster, ObservedMember, Side, may_lead_to};
use crate::member::{LocalMember, data_dir};
use crate::plan::members::{is_quorum, share_url};
use rekindle_archive::ancestry::has_restored_revisions;
use rekindle_client::{
    Client, Header, MemberInfo, MemberList, Role, Status, Timeouts, members_at_peer_url,
};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Timeout of one request to a possible member.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A cluster, as far as its members answer.
#[derive(Clone, Debug)]
pub(super) struct Answering {
    pub list: MemberList,
    /// The members that have answered, each with the peer URL at which it was asked.
    pub running: Vec<MemberInfo>,
    /// Whether one of them has the name that this host's settings give to its address.
    pub is_in_settings: bool,
    /// A client URL of the cluster, and the status that it tells without a login.
    pub endpoint: Option<String>,
    pub status: Option<Status>,
}

impl Answering {
    /// The observed cluster. `None` if it has no member list.
    pub(super) fn of_observed(observed: &ObservedCluster) -> Option<Self> {
        let info = |member: &ObservedMember| MemberInfo {
            id: member.id.unwrap_or_default(),
            name: member.name.clone(),
            peer_urls: member.peer_urls.clone(),
            client_urls: member.client_urls.clone(),
            role: if member.is_voter { Role::Voter } else { Role::Learner },
        };
        let listed = observed.members.iter().filter(|member| member.is_listed());
        let running = listed.clone().filter(|member| {
            let identity = member.best_probe().and_then(|probe| probe.identity);
            member.has_responded() && identity.map(|it| it.cluster) == observed.cluster
        });
        let best = running.clone().max_by_key(|it| it.status().map(|it| it.header.revision));
        Some(Self {
            endpoint: best.and_then(|member| Some(member.best_probe()?.endpoint.clone())),
            status: best.and_then(ObservedMember::status).cloned(),
            ..Self::new(observed.cluster?, listed.map(info).collect(), running.map(info).collect())
        })
    }

    /// The cluster of this host's data, of which only this member is known.
    pub(super) fn of_disk(local: &LocalMember) -> Option<Self> {
        let ids = data_dir::wal_metadata(&data_dir::wal_directory(&local.paths))?;
        let own = MemberInfo {
            id: ids.member.0,
            name: local.name.clone(),
            peer_urls: local.peer_urls.clone(),
            client_urls: Vec::new(),
            role: Role::Voter,
        };
        Some(Self::new(ids.cluster.0, Vec::new(), vec![own]))
    }

    fn new(cluster_id: u64, members: Vec<MemberInfo>, running: Vec<MemberInfo>) -> Self {
        let list = MemberList { header: Header { cluster_id, ..Header::default() }, members };
        Self { list, running, is_in_settings: false, endpoint: None, status: None }
    }

    pub(super) fn id(&self) -> u64 {
        self.list.header.cluster_id
    }

    /// Whether this cluster lists a running member of `other`. Members that were started with
    /// etcd's defaults have one peer URL, so their names must not differ either.
    pub(super) fn lists_member_of(&self, other: &Self) -> bool {
        other.running.iter().any(|running| {
            self.list.members.iter().any(|listed| {
                let own = other.list.members.iter().find(|it| it.id == running.id);
                let urls = [&running.peer_urls[..], own.map_or(&[], |it| &it.peer_urls)].concat();
                (share_url(&listed.peer_urls, &urls) && may_have_name(listed, &running.name))
                    || is_same_server(
                        (&listed.name, &listed.client_urls),
                        (&running.name, &running.client_urls),
                    )
            })
        })
    }

    /// Whether both are views of one cluster.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.id() == other.id() && self.lists_member_of(other) && other.lists_member_of(self)
    }

    /// Whether enough voters run to accept writes.
    pub(super) fn may_serve(&self) -> bool {
        let voters =
            |members: &[MemberInfo]| members.iter().filter(|it| it.role == Role::Voter).count();
        !self.list.members.is_empty()
            && is_quorum(voters(&self.running), voters(&self.list.members))
    }

    /// Whether its status proves that it was restored from a backup.
    pub(super) fn shows_restore(&self) -> bool {
        let entries = (self.list.members.len() + self.list.started().count()) as u64;
        let shows =
            |it: &Status| has_restored_revisions(it.header.revision, it.raft_index, entries);
        self.status.as_ref().is_some_and(shows)
    }

    /// The names of the running members.
    pub(super) fn label(&self) -> String {
        let label = |it: &MemberInfo| match &*it.name {
            "" => it.peer_urls.join(","),
            name => name.to_owned(),
        };
        self.running.iter().map(label).collect::<Vec<_>>().join(", ")
    }

    pub(super) fn side(&self) -> Side {
        let first = self.running.first();
        let listed = self.list.members.iter().find(|it| Some(it.id) == first.map(|it| it.id));
        Side {
            endpoint: self.endpoint.clone().unwrap_or_default(),
            name: first.map(|member| member.name.clone()).unwrap_or_default(),
            peer_urls: listed.map(|member| member.peer_urls.clone()).unwrap_or_default(),
            client_urls: listed.map(|member| member.client_urls.clone()).unwrap_or_default(),
            revision: self.status.as_ref().map(|status| status.header.revision),
            is_alone: self.list.members.len() == 1,
            running: self
                .running
                .iter()
                .map(|it| (it.name.clone(), it.peer_urls.clone()))
                .collect(),
        }
    }

    /// Adds the status of the first running member that tells it.
    pub(super) async fn ask_status(&mut self, client: &Client) {
        let urls = self.running.iter().flat_map(|member| {
            self.list.own_urls(member).filter(|url| may_lead_to(&member.peer_urls, url))
        });
        // The user's command will log in there, so TLS must not give way to a plain connection.
        let has_tls = client.given().any(|member| member.endpoint().is_tls());
        let urls: Vec<_> = urls.filter(|it| !has_tls || it.starts_with("https://")).collect();
        let (mut endpoint, mut status) = (urls.first().copied(), None);
        // Without a quorum, each request may run into its timeout.
        for url in urls.into_iter().take(if self.may_serve() { usize::MAX } else { 1 }) {
            let own = client_for(&client.without_login(), vec![url.clone()]);
            let Some(member) = own.iter().flat_map(Client::members).next() else { continue };
            let answer = timeout(PROBE_TIMEOUT, member.status()).await.ok().and_then(Result::ok);
            status = answer.filter(|status| status.header.cluster_id == self.id());
            if status.is_some() {
                endpoint = Some(url);
                break;
            }
        }
        (self.endpoint, self.status) = (endpoint.cloned(), status);
    }
}

/// Whether two members, each given by its name and its client URLs, are one etcd. etcd publishes both from its
/// settings at each start, whereas a restore may have given it any peer URL.
pub(super) fn is_same_server(one: (&str, &[String]), other: (&str, &[String])) -> bool {
    one.0 == other.0 && !["", "default"].contains(&one.0) && share_url(one.1, other.1)
}

/// A member has no name until it has started.
fn may_have_name(member: &MemberInfo, name: &str) -> bool {
    member.name.is_empty() || name.is_empty() || member.name == name
}

/// Adds `found` to the cluster of `all` that it is a view of, or else as a cluster of its own.
pub(super) fn merge(all: &mut Vec<Answering>, found: Answering) {
    let Some(known) = all.iter_mut().find(|known| known.is_same(&found)) else {
        return all.push(found);
    };
    known.is_in_settings |= found.is_in_settings;
    for member in found.running {
        if known.running.iter().all(|other| other.id != member.id) {
            known.running.push(member);
        }
    }
}

/// The clusters at the peer `urls`. `present` has the peer URLs that the observed cluster lists.
pub(super) async fn at_peer_urls(
    urls: BTreeSet<String>,
    local: Option<&LocalMember>,
    present: &[String],
) -> Vec<Answering> {
    let mut requests = JoinSet::new();
    for url in urls {
        let identity = local.map(LocalMember::peer_identity).unwrap_or_default();
        requests.spawn(async move {
            let timeouts =
                Timeouts { dial: PROBE_TIMEOUT, command: PROBE_TIMEOUT, ..Timeouts::default() };
            Some((members_at_peer_url(&url, identity, &timeouts).await?, [url]))
        });
    }
    let mut answers: Vec<_> = requests.join_all().await.into_iter().flatten().collect();
    answers.sort_by(|one, other| one.1.cmp(&other.1));
    let settings = local.and_then(|local| local.etcd.as_ref()?.flag("initial-cluster"));
    let settings = settings.unwrap_or_default().split(',').filter_map(|pair| pair.split_once('='));
    let identify = |(list, url): (MemberList, [String; 1])| {
        let mut pairs = settings.clone();
        let name = pairs.find(|(_, it)| share_url(&url, &[it.trim().to_owned()]));
        let name = name.map(|(name, _)| name.trim());
        let by_name = list.members.iter().find(|member| Some(&*member.name) == name);
        let by_url = list.members.iter().find(|member| share_url(&member.peer_urls, &url));
        let member = by_url.or(by_name)?;
        // The address of a former member may have another use by now.
        if !share_url(&url, present) && !may_have_name(member, name.unwrap_or_default()) {
            return None;
        }
        let is_in_settings = Some(&*member.name) == name;
        let running = vec![MemberInfo { peer_urls: url.into(), ..member.clone() }];
        Some(Answering { list, running, is_in_settings, endpoint: None, status: None })
    };
    answers.into_iter().filter_map(identify).collect()
}

/// The clusters at kube-apiserver's `endpoints`, if one of them lists a member in `present`.
pub(super) async fn at_endpoints(endpoints: Option<Client>, present: &[String]) -> Vec<Answering> {
    let mut requests = JoinSet::new();
    for member in endpoints.iter().flat_map(Client::members) {
        let member = member.clone();
        requests.spawn(timeout(PROBE_TIMEOUT, async move { member.known_members().await }));
    }
    let lists = requests.join_all().await.into_iter().flatten().flatten();
    let identify = |list: MemberList| {
        let own = list.members.iter().find(|member| member.id == list.header.member_id)?.clone();
        Some(Answering::new(list.header.cluster_id, list.members, vec![own]))
    };
    let all: Vec<_> = lists.filter(|list| !list.is_from_proxy()).filter_map(identify).collect();
    let mut listed = all.iter().flat_map(|cluster| &cluster.list.members);
    if listed.any(|member| share_url(&member.peer_urls, present)) { all } else { Vec::new() }
}

/// A client for `endpoints`, with the settings of `client`. `None` if no endpoint can be used.
pub(super) fn client_for(client: &Client, mut endpoints: Vec<String>) -> Option<Client> {
    // Credentials that are meant for TLS must not reach a plain connection.
    if client.given().any(|member| member.endpoint().is_tls()) {
        endpoints.retain(|url| url.starts_with("https://"));
    }
    let all = client.with_more(&endpoints).ok()?;
    all.only(|endpoint| share_url(&[endpoint.to_string()], &endpoints)).ok()
}
