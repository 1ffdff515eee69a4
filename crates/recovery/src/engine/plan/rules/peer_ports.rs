//! Part of "feasible to the end": members that cannot reach each other now cannot do so after a restart.

use super::super::{Objection, Planner, Reason, Stop};
use crate::engine::survey::{Question, SurveyedHost};
use crate::etcd_calls::Proof;
use crate::health::RunningPeer;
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
