//! Queries all members of a cluster in parallel.

use super::attribute::{Probe, attribute_probes};
use super::hashes::{HashSource, ScanPolicy, hash_all};
use super::proof::{Proof, check_peer_ports, find_starting, with_diagnosis};
use super::separation::{mark_lone_leaders, separated_peers};
use super::split::{Split, find_split};
use jiff::{SignedDuration, Timestamp};
use rekindle_archive::ancestry::has_restored_revisions;
use rekindle_client::{Client, HashKv, Identity, Introduction, Member, MemberList, Status};
use rekindle_client::{Comparison, DialFault, Divergence, EtcdFault, Keys, Membership, Range};
use rekindle_etcd::Version;
use std::future::Future;
use std::sync::OnceLock;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

/// One observation of a cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct ObservedCluster {
    /// The cluster ID. `None` if no member list was obtained.
    pub cluster: Option<u64>,
    /// The listed or remembered members, plus given endpoints that belong to none of them.
    pub members: Vec<ObservedMember>,
    /// The error of the member list request, if it failed.
    pub list_error: Option<String>,
    /// Time of the observation.
    pub at: Timestamp,
    /// The origin of the members' hashes, if they were requested.
    pub hash_source: Option<HashSource>,
    /// Endpoints of remembered members that serve as a cluster apart from the listed members.
    pub separated_peers: Vec<String>,
    /// The names and peer URLs of those members, if they have no quorum.
    pub separated_members: Vec<(String, Vec<String>)>,
    /// A sentence that names the members and their revisions, if they are proven to have diverged.
    pub divergence: Option<String>,
    /// The IDs of the members that stopped answering before they could be compared with the others.
    pub uncompared: Vec<u64>,
    /// Proof that the endpoints belong to several clusters. Only [`observe_with`] looks for it.
    pub split: Option<Split>,
}

/// One member in an observation.
#[derive(Clone, Debug, Default)]
pub(crate) struct ObservedMember {
    /// The member ID, from the member list or from the member's response.
    pub id: Option<u64>,
    /// The member's name. Empty until the member has started.
    pub name: String,
    /// Peer URLs from the member list.
    pub peer_urls: Vec<String>,
    /// Client URLs from the member list.
    pub client_urls: Vec<String>,
    /// Whether the member is a voter, and not a learner.
    pub is_voter: bool,
    /// The result for each endpoint of the member.
    pub probes: Vec<EndpointProbe>,
    /// No endpoint leads to this member from this host, so its silence does not mean that it is down.
    pub is_unchecked: bool,
}

/// The result of querying one endpoint.
#[derive(Clone, Debug)]
pub(crate) struct EndpointProbe {
    /// The endpoint's URL.
    pub endpoint: String,
    /// The member that answered. At a discovered endpoint it may be the wrong one; `status` and `read` are then errors.
    pub identity: Option<Identity>,
    /// The member's status, or the error of the request.
    pub status: Result<Status, String>,
    /// Duration of a linearizable read, or the error of the request.
    pub read: Result<Duration, String>,
    /// Whether the request failed permanently, for example because of TLS or authentication. The
    /// member may still be available to other clients.
    pub is_rejected: bool,
    /// Why the endpoint told no status, if that is certain. See [`ObservedCluster::proof`].
    pub proof: Option<Proof>,
    /// Whether a server accepts connections, but this client lacks a CA or a certificate for it.
    pub lacks_credentials: bool,
    /// Whether the member rejects a read, or the login for it, because it is a learner.
    pub is_learner: bool,
    /// The server presented a certificate that has expired or is not valid yet.
    pub is_cert_outdated: bool,
    /// Expiry time of the server's certificate. `None` without TLS.
    pub cert_expiry: Option<Timestamp>,
    /// How far the member's clock is ahead of this host's, accurate to one second. `None` if it did
    /// not report its time.
    pub clock_skew: Option<SignedDuration>,
    /// The member's HashKV, if it was requested.
    pub hash: Option<Result<HashKv, HashError>>,
    /// Whether the endpoint is a gRPC proxy, which may send each request to a different member.
    pub is_proxy: bool,
    /// Whether no source has told the member's quota. A known one is in `status`, where 0 means disabled.
    pub is_quota_unknown: bool,
    /// Whether the member has keys in the v2 store.
    pub has_v2_keys: bool,
    /// Whether the member has no history left to discard. It is asked only during a NOSPACE alarm.
    pub is_fully_compacted: bool,
}

/// The reason why a member's hash is missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HashError {
    /// The member has not reached this revision, which another member has.
    MissingRevision(i64),
    /// The member remembers no suitable compaction hash, and was not scanned.
    NeedsScan,
    /// A learner does not serve HashKV.
    Learner,
    /// A proxy would return the hash of an arbitrary member.
    Proxy,
    /// The request failed with this error.
    Failed(String),
}

impl ObservedCluster {
    /// The highest revision of an available member. `None` if no available member reported one.
    pub(crate) fn revision(&self) -> Option<i64> {
        let serving = self.members.iter().filter(|member| member.is_serving());
        serving.filter_map(|member| Some(member.status()?.header.revision)).max()
    }

    /// Whether `status`, which is of one of the members, proves that the cluster was restored from
    /// a backup.
    pub(crate) fn shows_restore(&self, status: &Status) -> bool {
        let listed = self.members.iter().filter(|member| member.is_listed());
        let entries = listed.map(|member| if member.client_urls.is_empty() { 1 } else { 2 }).sum();
        has_restored_revisions(status.header.revision, status.raft_index, entries)
    }

    /// Whether the cluster may be serving although no member answers. This is so if a quorum cannot
    /// be checked from this host or rejects it, if only one endpoint is known, or if another cluster
    /// answers at the members' endpoints, as after a restore.
    pub(crate) fn may_serve_undetected(&self) -> bool {
        let voters = || self.members.iter().filter(|member| member.is_voter);
        let mut seen = self.members.iter().flat_map(|member| &member.probes);
        let is_replaced = seen.any(|seen| seen.identity.is_some());
        let unchecked = voters().filter(|member| member.is_state_unknown()).count();
        let is_size_unknown = matches!(&*self.members, [only] if !only.is_listed());
        self.is_unreachable()
            && (is_replaced || is_size_unknown || unchecked > voters().count() / 2)
    }

    /// Whether the members are unknown because the endpoints that respond are gRPC proxies.
    pub(crate) fn is_behind_proxy(&self) -> bool {
        self.is_unlisted_with(|probe| probe.is_proxy)
    }

    /// Whether the members are unknown because every given endpoint is a learner. A learner can
    /// neither list the members nor tell whether they have a quorum.
    pub(crate) fn has_only_learners(&self) -> bool {
        let is_learner =
            |probe: &EndpointProbe| probe.status.as_ref().is_ok_and(|it| it.is_learner);
        self.is_unlisted_with(is_learner) && !self.members.iter().any(|member| member.is_voter)
    }

    /// Whether there is no member list, some endpoint responds, and all that do pass `test`.
    fn is_unlisted_with(&self, test: impl Fn(&EndpointProbe) -> bool) -> bool {
        let probes = self.members.iter().flat_map(|member| &member.probes);
        let mut responding = probes.filter(|probe| probe.has_responded()).peekable();
        self.list_error.is_some() && responding.peek().is_some() && responding.all(test)
    }

    /// Whether `member` is a given endpoint that leads to no member, because all respond at others.
    pub(super) fn is_former_endpoint(&self, member: &ObservedMember) -> bool {
        let mut listed = self.members.iter().filter(|it| it.is_listed());
        self.cluster.is_some() && !member.is_listed() && listed.all(ObservedMember::has_responded)
    }

    /// Whether the endpoints or the remembered members are proven to form several clusters.
    pub(crate) fn is_split(&self) -> bool {
        self.split.is_some() || !self.separated_peers.is_empty()
    }

    /// Whether no member answers, not even with a member list.
    pub(crate) fn is_unreachable(&self) -> bool {
        self.list_error.is_some() && !self.members.iter().any(ObservedMember::has_responded)
    }
}

impl EndpointProbe {
    pub(crate) fn failed(endpoint: String, why: String) -> Self {
        Self {
            endpoint,
            identity: None,
            status: Err(why.clone()),
            read: Err(why),
            is_rejected: false,
            proof: None,
            lacks_credentials: false,
            is_learner: false,
            is_cert_outdated: false,
            cert_expiry: None,
            clock_skew: None,
            hash: None,
            is_proxy: false,
            is_quota_unknown: false,
            has_v2_keys: false,
            is_fully_compacted: false,
        }
    }

    pub(crate) fn has_responded(&self) -> bool {
        self.status.is_ok() || self.read.is_ok()
    }
}

impl ObservedMember {
    /// Whether this entry comes from a member list. Otherwise it represents an endpoint that the
    /// user gave.
    pub(crate) fn is_listed(&self) -> bool {
        !self.peer_urls.is_empty()
    }

    pub(crate) fn has_responded(&self) -> bool {
        self.probes.iter().any(EndpointProbe::has_responded)
    }

    /// The best endpoint's result: one that served a read, else one that returned a status. A proxy
    /// counts only if the member does not respond directly.
    pub(crate) fn best_probe(&self) -> Option<&EndpointProbe> {
        self.probes.iter().min_by_key(|seen| {
            (!seen.has_responded(), seen.is_proxy, seen.read.is_err(), seen.status.is_err())
        })
    }

    /// The member's status, if any endpoint returned it.
    pub(crate) fn status(&self) -> Option<&Status> {
        self.best_probe()?.status.as_ref().ok()
    }

    /// Expiry time of the member's certificate, which a plain listener does not show.
    pub(crate) fn cert_expiry(&self) -> Option<Timestamp> {
        let direct = self.probes.iter().filter(|probe| probe.has_responded() && !probe.is_proxy);
        self.best_probe()?.cert_expiry.or(direct.filter_map(|probe| probe.cert_expiry).min())
    }

    /// Whether the member served a linearizable read.
    pub(crate) fn is_serving(&self) -> bool {
        self.best_probe().is_some_and(|seen| seen.read.is_ok())
    }

    /// Whether the member could not be asked, so that its silence does not mean that it is down:
    /// no endpoint leads to it, or it rejects this client.
    pub(crate) fn is_state_unknown(&self) -> bool {
        !self.has_responded()
            && (self.is_unchecked || self.probes.iter().any(|probe| probe.is_rejected))
    }

    /// Whether the member is listed, was asked, and did not respond. It may still be running; see
    /// [`ObservedCluster::proof`].
    pub(crate) fn is_down(&self) -> bool {
        self.is_listed() && !self.has_responded() && !self.is_state_unknown()
    }

    /// The member's name, else its ID, else its endpoint.
    pub(crate) fn label(&self) -> String {
        match (&*self.name, self.id) {
            ("", Some(id)) => format!("{id:x}"),
            ("", None) => self.probes.first().map(|seen| seen.endpoint.clone()).unwrap_or_default(),
            (name, _) => name.to_owned(),
        }
    }
}

/// Queries all members, with `within` as the overall timeout.
///
/// An answer from an advertised URL counts only if it has the expected cluster ID and member ID.
pub(crate) async fn observe(client: &Client, within: Duration) -> ObservedCluster {
    observe_at(client, &Membership::default(), within, Depth::Members).await
}

/// How much an observation compares.
#[derive(Clone, Copy)]
enum Depth {
    /// The status of each member.
    Members,
    /// Also the answers of all endpoints, and with a policy the members' HashKV.
    Endpoints(Option<ScanPolicy>),
}

/// Like [`observe`], but queries the remembered members if no given endpoint answers. A given
/// endpoint that answers always decides which cluster is meant, because a restore changes the
/// cluster ID. It also looks for a split, and with `deep` requests each member's HashKV.
pub(crate) async fn observe_with(
    client: &Client,
    membership: &Membership,
    within: Duration,
    deep: Option<ScanPolicy>,
) -> ObservedCluster {
    observe_at(client, membership, within, Depth::Endpoints(deep)).await
}

async fn observe_at(
    client: &Client,
    membership: &Membership,
    within: Duration,
    depth: Depth,
) -> ObservedCluster {
    let at = Timestamp::now();
    let deadline = Instant::now() + within;
    let remembered = membership.remembered_list(client);
    // The member list may use half of the timeout.
    let listed = list_or_remembered(client, remembered.as_ref(), within / 2).await;
    let is_proxied = listed.as_ref().is_ok_and(MemberList::is_from_proxy);
    let listed =
        if is_proxied { Err("a gRPC proxy lists only proxies".to_owned()) } else { listed };
    let cluster = listed.as_ref().ok().map(|list| list.header.cluster_id);
    let (mut list, list_error) = match listed {
        Ok(list) => (Some(list), None),
        Err(why) => (remembered.clone(), Some(why)),
    };
    let advertised = list.iter().flat_map(|list| client.advertised(list));
    let all: Vec<_> = client.given().cloned().chain(advertised).collect();
    let mut asked = JoinSet::new();
    for (number, member) in all.iter().cloned().enumerate() {
        asked.spawn(async move {
            let mut probe = probe_endpoint(member.clone(), deadline).await;
            // These facts are optional, so they may be missing when the time is up.
            let _ = timeout_at(deadline, add_storage_facts(&member, &mut probe)).await;
            (number, probe)
        });
    }
    let mut starting = Vec::new();
    let (mut seen, _) =
        with_diagnosis(asked.join_all(), find_starting(client, list.as_ref(), &mut starting)).await;
    seen.sort_by_key(|(number, _)| *number);
    let mut seen: Vec<_> = seen.into_iter().map(|(_, seen)| seen).collect();
    for (member, probe) in all.iter().zip(&mut seen).filter(|_| is_proxied) {
        probe.is_proxy |= member.expected().is_none();
    }
    let statuses = all
        .iter()
        .zip(&seen)
        .filter_map(|(member, probe)| Some((member.clone(), probe.status.clone().ok()?)));
    let Comparison { divergence, uncompared } =
        Divergence::confirm(statuses.collect(), within).await;
    let (mut split, mut hash_source) = (None, None);
    if let Depth::Endpoints(deep) = depth {
        split = find_split(&all, &seen, within).await;
        if let Some(policy) = deep {
            hash_source = hash_all(&all, &mut seen, within, policy).await;
        }
    }
    let probe = |(member, seen): (&Member, EndpointProbe)| Probe {
        result: seen,
        advertised_by: member.expected().map(|identity| identity.member),
    };
    let mut probes: Vec<_> = all.iter().zip(seen).map(probe).collect();
    let listed_cluster = list.as_ref().map(|list| list.header.cluster_id);
    let is_own_learner = |probe: &EndpointProbe| {
        let status = probe.status.as_ref();
        status.is_ok_and(|it| it.is_learner && Some(it.header.cluster_id) == listed_cluster)
    };
    let mut given = probes.iter().filter(|it| it.advertised_by.is_none()).map(|it| &it.result);
    if cluster.is_none() && given.any(|probe| probe.has_responded() && !is_own_learner(probe)) {
        // A given endpoint answers without listing its members, so the remembered list may be of another cluster.
        probes.retain(|probe| probe.advertised_by.is_none());
        list = None;
    }
    let answered = list.as_ref().map(|list| membership.last_responders(list.header.cluster_id));
    let mut members = attribute_probes(list.as_ref(), probes, &answered.unwrap_or_default());
    mark_lone_leaders(&mut members);
    check_peer_ports(&mut members, &starting).await;
    for learner in members.iter_mut().filter(|it| !it.is_voter && it.is_listed()) {
        // With authentication, a learner that is running cannot tell its status.
        learner.is_unchecked |=
            !learner.has_responded() && learner.probes.iter().any(|it| it.is_learner);
    }
    let separated_peers = match remembered.zip(list).filter(|_| cluster.is_some()) {
        Some((remembered, list)) => separated_peers(client, &remembered, &list, within / 2).await,
        None => Vec::new(),
    };
    let name = |id| Some(members.iter().find(|member| member.id == Some(id))?.label());
    // Separate clusters do not share a raft log, so their revisions are not comparable.
    let divergence = divergence.filter(|_| split.is_none()).map(|it| it.describe(name));
    ObservedCluster {
        cluster,
        members,
        list_error,
        at,
        hash_source,
        separated_peers,
        separated_members: Vec::new(),
        divergence,
        uncompared: uncompared.into_iter().collect(),
        split,
    }
}

/// The current member list: from the given endpoints, or else from a remembered member that proves its identity.
async fn list_or_remembered(
    client: &Client,
    remembered: Option<&MemberList>,
    within: Duration,
) -> Result<MemberList, String> {
    // Started at once, because a given endpoint that hangs uses up all the time.
    let mut others = JoinSet::new();
    for member in remembered.iter().flat_map(|list| client.advertised(list)) {
        others.spawn(async move {
            let list = with_timeout(within, member.known_members()).await.ok()?;
            member.verify(list.header.into()).ok().map(|()| list)
        });
    }
    let why = match fetch_member_list(client, within).await {
        Ok(list) => return Ok(list),
        Err(why) => why,
    };
    let lists = others.join_all().await.into_iter().flatten();
    // The only member of a cluster is never reached at its advertised URL; see `Client::advertised`.
    let lists = lists.filter(|list| list.started().count() > 1);
    lists.max_by_key(|list| (list.header.raft_term, list.members.len())).ok_or(why)
}

/// Gets the member list from a quorum, or else from any reachable member.
async fn fetch_member_list(client: &Client, within: Duration) -> Result<MemberList, String> {
    let agreed = async {
        let agreed = with_timeout(within, client.member_list()).await.ok()?;
        let left = list_of_peers_without_quorum(client, &agreed, within).await;
        Some((agreed, left))
    };
    let known = async {
        let mut asked = JoinSet::new();
        for member in client.members() {
            let member = member.clone();
            asked.spawn(async move { with_timeout(within, member.known_members()).await });
        }
        let all = asked.join_all().await;
        let why = all.iter().find_map(|known| known.as_ref().err().cloned());
        // The longest list is presumed to be the most recent.
        let lists = all.into_iter().filter_map(Result::ok);
        let known = lists.max_by_key(|list| (!list.is_from_proxy(), list.members.len()));
        known.ok_or_else(|| why.unwrap_or_else(|| "no endpoint was given".to_owned()))
    };
    let (agreed, known) = tokio::join!(agreed, known);
    match (agreed.filter(|(list, _)| !list.is_from_proxy()), known) {
        // Those peers accept no login, so they cannot tell their revision.
        (Some((_, Some(left))), Ok(known)) if known.members.len() < 2 => Ok(left),
        (Some((agreed, _)), Ok(known))
            if has_restarted_alone(client, &agreed, &known, within).await =>
        {
            Ok(known)
        }
        (agreed, known) => agreed.map_or(known, |(agreed, _)| Ok(agreed)),
    }
}

/// If `agreed` has a single member, a list of several that another endpoint has for the same cluster ID.
async fn list_of_peers_without_quorum(
    client: &Client,
    agreed: &MemberList,
    within: Duration,
) -> Option<MemberList> {
    if agreed.members.len() > 1 || client.members().len() < 2 {
        return None;
    }
    let mut asked = JoinSet::new();
    for member in client.members() {
        let member = member.clone();
        asked.spawn(
            async move { with_timeout(within / 2, member.known_members_without_login()).await },
        );
    }
    let mut lists = asked.join_all().await.into_iter().flatten();
    lists.find(|it| it.header.cluster_id == agreed.header.cluster_id && it.members.len() > 1)
}

/// Whether the only member in `agreed` has started empty, while others have the list `known`. The
/// founder of a cluster then gets its old IDs again, but not its revision.
async fn has_restarted_alone(
    client: &Client,
    agreed: &MemberList,
    known: &MemberList,
    within: Duration,
) -> bool {
    let is_same_cluster = agreed.header.cluster_id == known.header.cluster_id;
    if agreed.members.len() > 1 || known.members.len() < 2 || !is_same_cluster {
        return false;
    }
    let mut asked = JoinSet::new();
    for member in client.members() {
        let member = member.clone();
        asked.spawn(async move { with_timeout(within, member.status()).await });
    }
    let headers = asked.join_all().await.into_iter().flatten().map(|status| status.header);
    let (own, others): (Vec<_>, Vec<_>) =
        headers.partition(|header| header.member_id == agreed.header.member_id);
    own.first().is_some_and(|own| others.iter().any(|other| other.revision > own.revision))
}

fn is_outdated_cert_error(error: &rekindle_client::Error) -> bool {
    use rekindle_client::{Error, TlsFault};
    let Error::Tls { fault, .. } = error else { return false };
    matches!(**fault, TlsFault::Expired { .. } | TlsFault::NotYetValid { .. })
}

fn is_credentials_error(error: &rekindle_client::Error) -> bool {
    use rekindle_client::{Error, TlsFault};
    match error {
        Error::File { .. } | Error::KeyMismatch { .. } | Error::HalfIdentity { .. } => true,
        Error::Tls { fault, .. } => matches!(
            **fault,
            TlsFault::UnknownAuthority { .. }
                | TlsFault::ClientCertificateWanted
                | TlsFault::ClientCertificateRefused { .. }
        ),
        _ => false,
    }
}

async fn probe_endpoint(member: Member, deadline: Instant) -> EndpointProbe {
    let left = deadline.saturating_duration_since(Instant::now());
    let began = Instant::now();
    // The requests connect one after another, so a slow host may refuse one and time out on the next.
    let refusal = OnceLock::new();
    let note_refusal = |error: &rekindle_client::Error| {
        if is_credentials_error(error) {
            refusal.get_or_init(|| error.clone());
        }
    };
    let read = async {
        let mut failure = None;
        let read = async {
            let read = member.read_as_of_now().await.map(|()| began.elapsed());
            read.inspect_err(|error| failure = Some(error.clone()))
        };
        (with_timeout(left, read).await, failure)
    };
    let ((status, identity), ((read, error), has_no_leader), introduction) = tokio::join!(
        status_and_identity(&member, deadline, note_refusal),
        with_diagnosis(read, member.reports_no_leader()),
        with_timeout(left, async {
            let introduction = member.introduction().await.inspect_err(note_refusal)?;
            Ok::<_, rekindle_client::Error>((introduction, Timestamp::now()))
        }),
    );
    let (read, error) = match refusal.into_inner().filter(|_| read.is_err() && status.is_err()) {
        Some(refusal) => (Err(refusal.to_string()), Some(refusal)),
        None => (read, error),
    };
    let proof = match error {
        _ if has_no_leader == Some(true) => Some(Proof::NoLeader),
        Some(rekindle_client::Error::Unreachable { fault: DialFault::Refused, .. }) => {
            Some(Proof::Refused)
        }
        _ => None,
    };
    let rejected = error.as_ref().is_some_and(|error| !error.is_transient());
    let lacks_credentials = error.as_ref().is_some_and(is_credentials_error);
    let certificate_outdated = error.as_ref().is_some_and(is_outdated_cert_error);
    let is_learner = error.and_then(|error| error.etcd_fault()) == Some(EtcdFault::LearnerCannot);
    let introduction = introduction.ok();
    let certificate = introduction.as_ref().and_then(|(it, _)| cert_expiry(it));
    let ahead = introduction.as_ref().and_then(|(it, now)| clock_skew(it, *now));
    let endpoint = member.endpoint().to_string();
    let is_verified = member.expected().is_none_or(|expected| identity == Some(expected));
    match status {
        Err(why) if !is_verified => EndpointProbe {
            identity,
            is_rejected: rejected && identity.is_none(),
            proof,
            lacks_credentials,
            is_learner,
            is_cert_outdated: certificate_outdated,
            ..EndpointProbe::failed(
                endpoint,
                read.err().filter(|_| lacks_credentials).unwrap_or(why),
            )
        },
        status => EndpointProbe {
            is_proxy: introduction.is_some_and(|(it, _)| it.is_proxy),
            is_quota_unknown: status.as_ref().is_ok_and(lacks_quota),
            has_v2_keys: false,
            is_fully_compacted: false,
            endpoint,
            identity,
            status,
            read,
            is_rejected: rejected,
            proof,
            lacks_credentials,
            is_learner,
            is_cert_outdated: certificate_outdated,
            cert_expiry: certificate,
            clock_skew: ahead,
            hash: None,
        },
    }
}

/// Whether the member reports NOSPACE, and has compacted all revisions before its current one.
async fn is_full_without_history(member: &Member, status: &Status) -> bool {
    if !status.errors.iter().any(|error| error.contains("NOSPACE")) {
        return false;
    }
    let previous = status.header.revision.saturating_sub(1);
    let range = Range::new(Keys::one("health")).count_only().serializable().at_revision(previous);
    member.range(range).await.is_err_and(|error| error.etcd_fault() == Some(EtcdFault::Compacted))
}

/// Whether the status comes from an etcd that does not report its quota.
fn lacks_quota(status: &Status) -> bool {
    let version = Version::parse(&status.version);
    status.db_size_quota == 0 && version.is_some_and(|it| (it.major, it.minor) < (3, 6))
}

/// Adds the quota, if the status has none, whether the v2 store is in use, and whether a full
/// database has any history.
async fn add_storage_facts(member: &Member, probe: &mut EndpointProbe) {
    let Ok(status) = &mut probe.status else { return };
    if status.db_size_quota == 0
        && let Some(quota) = member.quota_from_metrics(status.header.member_id).await
    {
        (status.db_size_quota, probe.is_quota_unknown) = (quota, false);
    }
    probe.has_v2_keys = member.has_v2_keys(status).await;
    probe.is_fully_compacted = is_full_without_history(member, status).await;
}

/// Requests a member's status and identity. If the user may not read the status, the identity is
/// taken from the member list response.
async fn status_and_identity(
    member: &Member,
    deadline: Instant,
    on_error: impl Fn(&rekindle_client::Error),
) -> (Result<Status, String>, Option<Identity>) {
    let left = || deadline.saturating_duration_since(Instant::now());
    let mut wrong_member = None;
    let status = async {
        member.status().await.inspect_err(|error| {
            on_error(error);
            if let rekindle_client::Error::WrongMember { found, .. } = error {
                wrong_member = Some(*found);
            }
        })
    };
    let status = with_timeout(left(), status).await;
    let identity = match status.as_ref().ok().map(|it| it.header.into()).or(wrong_member) {
        Some(identity) => Some(identity),
        None => {
            with_timeout(left(), member.known_members()).await.ok().map(|list| list.header.into())
        }
    };
    (status, identity)
}

pub(super) async fn with_timeout<T, E: std::fmt::Display>(
    within: Duration,
    asked: impl Future<Output = Result<T, E>>,
) -> Result<T, String> {
    match timeout(within, asked).await {
        Ok(answer) => answer.map_err(|error| error.to_string()),
        Err(_) => Err(format!("the request timed out after {:.1} s", within.as_secs_f64())),
    }
}

fn cert_expiry(introduction: &Introduction) -> Option<Timestamp> {
    let der = introduction.certificate.as_ref()?;
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    Timestamp::from_second(certificate.validity().not_after.timestamp()).ok()
}

fn clock_skew(introduction: &Introduction, now: Timestamp) -> Option<SignedDuration> {
    let date = introduction.date.as_ref()?;
    let member_time = jiff::fmt::rfc2822::parse(date).ok()?.timestamp();
    Some(member_time.duration_since(now))
}
