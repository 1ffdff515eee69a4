//! Assigns each endpoint's response to a member, and finds the members that cannot be checked from
//! this host. Does no I/O.

use super::observe::{EndpointProbe, ObservedMember};
use rekindle_client::{MemberInfo, MemberList, Role};
use rekindle_os::url::authority;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The result of querying one endpoint.
pub(super) struct Probe {
    pub result: EndpointProbe,
    /// The ID of the member that advertises the endpoint; `None` if the user gave it.
    pub advertised_by: Option<u64>,
}

/// The members of `list` with their answers, and an entry for each given endpoint that belongs to none of them.
///
/// `last_answered` has the ID of the member that answered at each endpoint in an earlier check.
pub(super) fn attribute_probes(
    list: Option<&MemberList>,
    probes: Vec<Probe>,
    last_answered: &BTreeMap<String, u64>,
) -> Vec<ObservedMember> {
    let listed = list.iter().flat_map(|list| &list.members);
    let mut members: Vec<_> = listed.cloned().map(from_list).collect();
    let answering = probes.iter().filter(|probe| probe.result.has_responded());
    let answering: BTreeSet<_> =
        answering.filter_map(|it| Some(it.result.identity?.member)).collect();
    // Members that should answer: at an endpoint that the user gave, or where they have answered before.
    let mut expected = BTreeSet::new();
    for Probe { result: seen, advertised_by } in probes {
        let before = last_answered.get(&seen.endpoint).copied();
        // Without a list, a proxy stands for the cluster, and not for the member that happened to answer.
        let responder = seen.identity.filter(|_| list.is_some() || !seen.is_proxy);
        let id = advertised_by
            .or(responder.map(|identity| identity.member))
            .or_else(|| advertiser(list?, &seen.endpoint))
            .or(before.filter(|id| !answering.contains(id)));
        if advertised_by.is_none() || before == id {
            expected.extend(id);
        }
        if seen.identity.zip(list).is_some_and(|(it, list)| it.cluster != list.header.cluster_id) {
            // Another cluster has taken the place of the member that answered here.
            expected.extend(before);
        }
        match members.iter_mut().find(|member| id.is_some() && member.id == id) {
            Some(member) => member.probes.push(seen),
            None => {
                // Only a listed member counts for the quorum. Without a list, the endpoints stand for the members.
                let votes = list.is_none() && !seen.status.as_ref().is_ok_and(|it| it.is_learner);
                members.push(ObservedMember {
                    id,
                    is_voter: votes,
                    probes: vec![seen],
                    ..Default::default()
                });
            }
        }
    }
    if let Some(list) = list {
        mark_unchecked(list, &mut members, &expected);
    }
    members.sort_by(|one, other| (&one.name, one.id).cmp(&(&other.name, other.id)));
    members
}

fn from_list(info: MemberInfo) -> ObservedMember {
    let MemberInfo { id, name, peer_urls, client_urls, role } = info;
    let (id, votes) = (Some(id), role == Role::Voter);
    ObservedMember {
        id,
        name,
        peer_urls,
        client_urls,
        is_voter: votes,
        ..ObservedMember::default()
    }
}

/// The only member that advertises this endpoint.
fn advertiser(list: &MemberList, endpoint: &str) -> Option<u64> {
    let advertises =
        |member: &&MemberInfo| list.own_urls(member).any(|it| authority(it) == authority(endpoint));
    list.members.iter().find(advertises).map(|member| member.id)
}

/// Marks unresponsive members as unchecked if their advertised URLs are the likely cause. A member
/// that is `expected` to answer counts as down instead.
fn mark_unchecked(list: &MemberList, members: &mut [ObservedMember], expected: &BTreeSet<u64>) {
    let listed = || members.iter().filter(|member| member.is_listed());
    let voters = || listed().filter(|member| member.is_voter);
    let serving = voters().filter(|member| member.is_serving()).count();
    let no_answer = !listed().any(ObservedMember::has_responded);
    // A linearizable read needs a quorum, so members that do not answer here are running.
    let hides_members = |running: usize, is_reached: fn(&EndpointProbe) -> bool| {
        let advertised_urls_work = listed().any(|member| {
            let mut reached = member.probes.iter().filter(|seen| is_reached(seen));
            reached.any(|seen| advertiser(list, &seen.endpoint) == member.id)
        });
        running <= voters().count() / 2 || !advertised_urls_work
    };
    let credentials_hide = hides_members(serving, EndpointProbe::has_responded);
    // A member that refuses a TLS handshake shows that the network hides nothing.
    let refusing = voters().filter(|member| member.credentials_error().is_some()).count();
    let network_hides =
        hides_members(serving + refusing, |seen| seen.has_responded() || seen.lacks_credentials);
    for member in members.iter_mut().filter(|member| !member.has_responded()) {
        let Some(url) = member.client_urls.first() else { continue };
        let leads_to_peer = |seen: &EndpointProbe| {
            let peer = seen.identity.filter(|identity| Some(identity.member) != member.id);
            // Founders that start empty get the cluster's ID again, and their former member IDs.
            let is_listed = |id: u64| list.members.iter().any(|listed| listed.id == id);
            peer.is_some_and(|it| it.cluster == list.header.cluster_id && is_listed(it.member))
        };
        // A member with routable peer URLs may be on another host, and its loopback URLs with it.
        let is_loopback_only = member.client_urls.iter().all(|url| is_host_local(url))
            && !member.peer_urls.iter().any(|url| is_host_local(url));
        let has_no_url = is_loopback_only || member.probes.iter().all(leads_to_peer);
        let is_hidden =
            if member.credentials_error().is_some() { credentials_hide } else { network_hides };
        let is_expected = member.id.is_some_and(|id| expected.contains(&id));
        // Such a URL is reachable, and the member fails its clients there.
        let is_outdated = member.probes.iter().any(|seen| seen.is_cert_outdated);
        member.is_unchecked =
            !is_expected && !is_outdated && (no_answer || has_no_url || serving > 0 && is_hidden);
        if member.probes.is_empty() {
            let why = "not reachable from here: the URL leads to another member";
            member.probes.push(EndpointProbe::failed(url.clone(), why.to_owned()));
        }
    }
}

/// Whether a URL names whichever host uses it: `localhost`, or a loopback or unspecified address.
pub(super) fn is_host_local(url: &str) -> bool {
    let authority = authority(url);
    let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || address.is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_client::{Header, Identity, Status};
    use std::time::Duration;

    const CLUSTER: u64 = 7;
    /// A placeholder member ID for a server whose certificate has expired.
    const EXPIRED: u64 = u64::MAX;
    /// A placeholder member ID for a server for which the client has no certificate.
    const REFUSES: u64 = u64::MAX - 1;

    /// A probe of an endpoint at which member `id` serves. If `id` is 0, the endpoint does not
    /// respond.
    fn probe(endpoint: &str, advertised_by: Option<u64>, id: u64) -> Probe {
        let mut seen = EndpointProbe::failed(endpoint.to_owned(), "refused".to_owned());
        if id >= REFUSES {
            (seen.is_cert_outdated, seen.lacks_credentials) = (id == EXPIRED, id == REFUSES);
            return Probe { result: seen, advertised_by };
        }
        seen.identity = (id != 0).then_some(Identity { cluster: CLUSTER, member: id });
        if id != 0 && advertised_by.is_none_or(|advertiser| advertiser == id) {
            (seen.status, seen.read) = (Ok(Status::default()), Ok(Duration::ZERO));
        }
        Probe { result: seen, advertised_by }
    }

    /// Members 1 to 3 advertise `m1` to `m3`. `given` and `advertised` say who answers where. `want` has a sign for each
    /// entry, listed members last: `+` serves, `-` is down, `?` is unchecked, `e` is a silent endpoint that does not vote.
    #[track_caller]
    fn check(given: &[(&str, u64)], advertised: [u64; 3], before: &[(&str, u64)], want: &str) {
        let info = |id| MemberInfo {
            id,
            name: format!("m{id}"),
            peer_urls: vec![format!("p{id}")],
            client_urls: vec![format!("m{id}")],
            role: Role::Voter,
        };
        let header = Header { cluster_id: CLUSTER, ..Header::default() };
        let list = MemberList { header, members: (1..=3).map(info).collect() };
        let given = given.iter().map(|(endpoint, id)| probe(endpoint, None, *id));
        let advertised = (1..).zip(advertised).map(|(n, id)| probe(&format!("m{n}"), Some(n), id));
        let before = before.iter().map(|(endpoint, id)| ((*endpoint).to_owned(), *id)).collect();
        let members = attribute_probes(Some(&list), given.chain(advertised).collect(), &before);
        let sign = |member: &ObservedMember| match () {
            () if member.is_serving() => '+',
            () if member.is_unchecked => '?',
            () if member.is_voter => '-',
            () => 'e',
        };
        assert_eq!(members.iter().map(sign).collect::<String>(), want);
    }

    #[test]
    fn a_silent_member_is_down_if_advertised_urls_work() {
        check(&[("local", 1)], [1, 2, 0], &[], "++-");
        check(&[("local", 0)], [0, 2, 3], &[("local", 1)], "-++");
        check(&[("local", 0)], [0, 2, 3], &[], "e-++");
        check(&[("local", 0)], [1, 2, 3], &[("local", 1)], "e+++");
    }

    #[test]
    fn a_silent_member_is_unchecked_if_its_url_may_be_the_cause() {
        check(&[("service", 1)], [0, 0, 0], &[], "+??");
        check(&[("service", 2)], [0, 0, 0], &[("service", 1)], "?+?");
        check(&[("local", 1)], [1, 0, 0], &[], "+??");
        check(&[("local", 1)], [1, 2, 1], &[], "++?");
        check(&[("a", 1), ("b", 2)], [0, 0, 0], &[], "++?");
        check(&[("local", 0)], [0, 0, 0], &[("local", 1)], "-??");
    }

    #[test]
    fn a_member_is_down_if_a_stranger_with_the_cluster_id_has_its_url() {
        check(&[("local", 1)], [1, 2, 9], &[], "++-");
    }

    /// Whether member 3 is unchecked if it advertises `url` and `probes` are all results.
    fn is_third_unchecked(urls: [&str; 3], probes: Vec<Probe>) -> bool {
        let info = |(id, url): (u64, &str)| MemberInfo {
            id,
            name: format!("m{id}"),
            peer_urls: vec![format!("https://10.0.0.{id}:2380")],
            client_urls: vec![url.to_owned()],
            role: Role::Voter,
        };
        let header = Header { cluster_id: CLUSTER, ..Header::default() };
        let list = MemberList { header, members: (1..).zip(urls).map(info).collect() };
        attribute_probes(Some(&list), probes, &BTreeMap::new())[2].is_unchecked
    }

    #[test]
    fn a_loopback_url_of_another_host_is_not_evidence_of_a_failure() {
        for (url, want) in [
            ("https://127.0.0.1:2379", true),
            ("http://localhost:2379/", true),
            ("http://[::1]:2379", true),
            ("http://0.0.0.0:2379", true),
            ("https://10.0.0.3:2379", false),
        ] {
            let probes =
                vec![probe("m1", None, 1), probe("m2", Some(2), 2), probe(url, Some(3), 0)];
            assert_eq!(is_third_unchecked(["m1", "m2", url], probes), want, "{url}");
        }
    }

    #[test]
    fn members_with_a_shared_url_stay_unchecked_without_a_quorum() {
        let url = "https://127.0.0.1:2379";
        let mut local = probe(url, None, 1);
        local.result.read = Err("no leader".to_owned());
        assert!(is_third_unchecked([url; 3], vec![local]));
    }

    #[test]
    fn missing_credentials_do_not_hide_a_member_that_is_down() {
        check(&[("local", 1)], [REFUSES, REFUSES, REFUSES], &[], "+??");
        check(&[("local", 1)], [REFUSES, REFUSES, 0], &[], "+?-");
        check(&[("local", 1)], [REFUSES, 0, 0], &[], "+??");
        // The credentials work for the others, so this member fails its clients.
        check(&[("local", 1)], [1, 2, REFUSES], &[], "++-");
    }

    #[test]
    fn a_member_with_an_expired_certificate_is_never_unchecked() {
        check(&[("local", 1)], [1, EXPIRED, EXPIRED], &[], "+--");
    }

    #[test]
    fn a_member_that_has_answered_before_is_never_unchecked() {
        let before = [("m1", 1), ("m2", 2), ("m3", 3)];
        check(&[("local", 1)], [1, 0, 0], &before, "+--");
        check(&[("local", 0)], [0, 0, 0], &before, "e---");
        check(&[("a", 1), ("b", 2), ("c", 0)], [0, 0, 0], &[("c", 3)], "++-");
    }
}
