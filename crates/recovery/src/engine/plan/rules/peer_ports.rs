//! Part of "feasible to the end": members that cannot reach each other now cannot do so after a restart.

use super::super::{Objection, Planner, Reason, Stop};
use crate::engine::survey::{Question, SurveyedHost};
use crate::etcd_calls::{ClusterView, MemberView, Proof};
use crate::health::{RunningPeer, is_only_local};
use crate::member::Availability;
use crate::remedy::Action;
use rekindle_ops::runtime::error::Failure;

/// Refuses if closed peer ports explain why a member on one of the hosts lacks a leader.
pub(super) fn check(planner: Planner<'_>) -> Result<(), Stop> {
    let Planner { survey, goal } = planner;
    let of_host = |host: &SurveyedHost| {
        let listed = survey.cluster.member_at(&host.peer_urls);
        let proof = host.proof.or(listed.and_then(|member| member.proof));
        let lacks_leader = matches!(proof, Some(Proof::NoLeader | Proof::Starting));
        let is_silent = listed.is_none() && matches!(host.availability, Some(Availability::Silent));
        let client_urls =
            [&host.client_urls[..], listed.map_or(&[], |it| &it.client_urls)].concat();
        (host.is_running && (lacks_leader || is_silent)).then(|| RunningPeer {
            is_local: host.host.is_local(),
            ..RunningPeer::new(host.name.clone(), &host.peer_urls, &client_urls)
        })
    };
    let serving = survey.cluster.voters().filter(|member| member.is_serving()).map(|member| {
        let peer_urls = &member.identity.peer_urls;
        let peer = RunningPeer::new(member.identity.label(), peer_urls, &member.client_urls);
        RunningPeer { has_leader: true, ..peer }
    });
    let running: Vec<_> = survey.hosts.iter().filter_map(of_host).chain(serving).collect();
    if !RunningPeer::need_probes(&running, survey.roster(goal).voters.len()) {
        return Ok(());
    }
    let mut blocked = Vec::new();
    for peer in running.iter().filter(|peer| !peer.client_urls.is_empty()) {
        if !planner.is_true(Question::Listening(peer.peer_urls.clone()))?
            && planner.is_true(Question::Listening(peer.client_urls.clone()))?
        {
            blocked.push(peer);
        }
    }
    let Some(finding) = RunningPeer::blocked_finding(&running, &blocked) else { return Ok(()) };
    let remedy = remedy![
        RunningPeer::REMEDY,
        ". Then run ",
        Action::Check,
        "\n  - If a network policy blocks only Rekindle, stop etcd on the hosts without a leader, \
         and run this command again"
    ];
    Err(Objection::advising(Reason::PeerPortsBlocked, Failure::refused(finding.what), remedy)
        .into())
}

/// Refuses if a new member on `host` could dial none of the voters, because their peer URLs are loopback addresses.
pub(super) fn can_be_joined(cluster: &ClusterView, host: &SurveyedHost) -> Result<(), Stop> {
    let is_hidden = |it: &MemberView| {
        is_only_local(
            [&it.identity.peer_urls, &it.client_urls],
            [&host.peer_urls, &host.client_urls],
        )
    };
    let Some(first) = cluster.voters().next().filter(|_| cluster.voters().all(is_hidden)) else {
        return Ok(());
    };
    let failure = Failure::refused(format!(
        "{} cannot join the cluster: the peer URL of {} is {}, which another host cannot reach",
        host.name,
        first.identity.label(),
        first.identity.peer_urls.join(",")
    ));
    let remedy = remedy![
        &*format!(
            "on the host of {}, set --initial-advertise-peer-urls and --listen-peer-urls to that \
             host's address, and restart etcd. Then run ",
            first.identity.label()
        ),
        Action::Doctor,
        " there, which prints the command that corrects the member list"
    ];
    Err(Objection::advising(Reason::OnlyLoopbackPeers, failure, remedy).into())
}
