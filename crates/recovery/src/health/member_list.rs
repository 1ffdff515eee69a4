//! Finds entries of a member list that cannot all be true. Pure.

use super::attribute::is_host_local;
use super::finding::Finding;
use super::observe::{ObservedCluster, ObservedMember};
use crate::plan::members::share_url;
use crate::remedy::{Action, renew_member_list};
use rekindle_os::url::host_of;
use rekindle_protocol::health::FindingKind;

/// Reports each member whose entry contradicts that of another.
pub(super) fn find_conflicts(observed: &ObservedCluster) -> Vec<Finding> {
    let listed = observed.members.iter().filter(|it| observed.cluster.is_some() && it.is_listed());
    let source = listed.clone().find(|it| it.is_serving()).map(ObservedMember::label);
    let conflict = |member: &ObservedMember| {
        let mut others = listed.clone().filter(|other| other.id != member.id);
        let finding = others.find_map(|other| conflict(member, other))?;
        Some(Finding { member: Some(member.label()), subject: source.clone(), ..finding })
    };
    listed.clone().filter_map(conflict).collect()
}

fn conflict<'a>(member: &'a ObservedMember, other: &'a ObservedMember) -> Option<Finding> {
    let [id, other_id] = [member.id?, other.id?];
    let urls = member.peer_urls.join(",");
    let urls_of = |it: &'a ObservedMember| [&it.peer_urls[..], &it.client_urls[..]];
    let (why, remedy) = if is_only_local(urls_of(member), urls_of(other)) {
        (
            format!(
                "the member's peer URL is {urls}, which {} cannot reach from another host",
                other.label()
            ),
            remedy![
                "set --initial-advertise-peer-urls and --listen-peer-urls on the member's host to \
                 that host's address. Then correct the list with ",
                Action::MemberUpdate
            ],
        )
    } else if share_url(&member.peer_urls, &other.peer_urls) && id > other_id {
        (
            format!("members {id:x} and {other_id:x} have the same peer URL, {urls}"),
            renew_member_list(),
        )
    } else if member.name == other.name
        && member.is_serving()
        && other.is_serving()
        && id > other_id
    {
        (
            format!(
                "members {id:x} and {other_id:x} have the same name, so no recovery can tell them apart"
            ),
            remedy!["give one of them another --name, and restart its etcd"],
        )
    } else {
        return None;
    };
    let message = format!("the member list contradicts itself: {why}");
    Some(Finding::new(FindingKind::MemberListConflict, message, remedy))
}

/// Whether `member` has only loopback peer URLs, although its client URLs show that `other` is on
/// another host. Each is given as its peer URLs and its client URLs.
pub(crate) fn is_only_local(member: [&[String]; 2], other: [&[String]; 2]) -> bool {
    let hosts = |urls: &[String]| {
        let remote = urls.iter().filter(|url| !is_host_local(url));
        remote.map(|url| host_of(url).to_owned()).collect::<Vec<_>>()
    };
    let ([own_peers, own], [their_peers, theirs]) = (member.map(hosts), other.map(hosts));
    own_peers.is_empty()
        && !their_peers.is_empty()
        && !own.is_empty()
        && !theirs.is_empty()
        && !own.iter().any(|host| theirs.contains(host))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::EndpointProbe;

    /// The conflicts among serving members, each with its name and the hosts of its peer and client URL.
    fn conflicts(members: [(&str, &str, &str); 2]) -> usize {
        let member = |(id, (name, peer, client)): (u64, (&str, &str, &str))| ObservedMember {
            id: Some(id),
            name: name.to_owned(),
            peer_urls: vec![format!("http://{peer}")],
            client_urls: vec![format!("http://{client}:2379")],
            probes: vec![EndpointProbe {
                read: Ok(std::time::Duration::ZERO),
                ..EndpointProbe::failed(String::new(), String::new())
            }],
            ..ObservedMember::default()
        };
        let members = (1..).zip(members).map(member).collect();
        find_conflicts(&ObservedCluster { cluster: Some(7), members, ..Default::default() }).len()
    }

    #[test]
    fn only_entries_that_exclude_each_other_conflict() {
        let other = ("b", "b:2380", "b");
        for first in [("a", "localhost:2380", "a"), ("a", "b:2380", "a"), ("b", "a:2380", "a")] {
            assert_eq!(conflicts([first, other]), 1, "{first:?}");
        }
        // Several members on one host may have loopback URLs.
        for first in
            [("a", "a:2380", "localhost"), ("a", "localhost:1", "b"), ("a", "[::1]:1", "[::1]")]
        {
            assert_eq!(conflicts([first, other]), 0, "{first:?}");
        }
    }
}
