//! The part of [feasible to the end](super::feasible) for a member that joins with unchanged settings.
//!
//! Such a member knows no peers, so the leader must dial it, and etcd skips its own checks of a new member.

use super::super::{Draft, Objection, Planner, Reason, Stop};
use crate::engine::survey::{Answer, Question, SurveyedHost};
use crate::etcd_calls::MemberView;
use crate::member::InstalledEtcd;
use rekindle_etcd::{Line, Version};
use rekindle_ops::runtime::error::Failure;
use rekindle_os::advice;
use rekindle_os::text::escape_controls;
use rekindle_os::url::EtcdUrl;
use rekindle_protocol::restore_job::EmptyStart;

/// The newest etcd with which this way to join was confirmed.
const NEWEST_CONFIRMED: Line = Line::V3_7;

pub(super) fn check(planner: Planner<'_>, draft: &Draft) -> Result<(), Stop> {
    planner.with_fixed_settings(draft).try_for_each(|host| {
        has_address_for_peers(planner, host)?;
        name_resolves(planner, host)
    })
}

/// The voters that may have to dial the member of `host`.
fn others<'a>(
    planner: Planner<'a>,
    host: &'a SurveyedHost,
) -> impl Iterator<Item = &'a MemberView> {
    planner.survey.cluster.voters().filter(|it| it.is_serving() && !host.has(&it.identity))
}

fn has_address_for_peers(planner: Planner<'_>, host: &SurveyedHost) -> Result<(), Stop> {
    let is_local = |url: &String| {
        EtcdUrl::parse(url).is_some_and(|url| url.is_loopback() || url.is_wildcard())
    };
    let is_remote = |member: &MemberView| !member.identity.peer_urls.iter().any(is_local);
    if !host.peer_urls.iter().all(is_local) || !others(planner, host).any(is_remote) {
        return Ok(());
    }
    let failure = Failure::refused(format!(
        "{} cannot join the cluster: the leader must connect to its peer URL {}, which another \
         host cannot reach",
        host.name,
        host.peer_urls.join(",")
    ))
    .remedy(advice!(
        "give the member a peer URL that the other members can reach",
        advice::run_again()
    ));
    Err(Objection::new(Reason::PeerUrlIsLocal, failure).into())
}

/// Names that are valid only among containers resolve for no member here, which proves nothing.
fn name_resolves(planner: Planner<'_>, host: &SurveyedHost) -> Result<(), Stop> {
    if planner.is_true(Question::Resolves(host.peer_urls.clone()))? {
        return Ok(());
    }
    for member in others(planner, host) {
        if !planner.is_true(Question::Resolves(member.identity.peer_urls.clone()))? {
            continue;
        }
        let failure = Failure::refused(format!(
            "{} cannot join the cluster: the leader must connect to its peer URL {}, but that \
             name does not resolve",
            host.name,
            host.peer_urls.join(",")
        ))
        .remedy(
            "make the name resolve while etcd is not ready, and try again. In Kubernetes, set \
             publishNotReadyAddresses to true in the headless Service",
        );
        return Err(Objection::new(Reason::PeerNameUnresolved, failure).into());
    }
    Ok(())
}

impl<'a> Planner<'a> {
    /// The hosts whose members the draft lets join with unchanged settings.
    fn with_fixed_settings(self, draft: &Draft) -> impl Iterator<Item = &'a SurveyedHost> {
        let hosts = draft.replaced().into_iter().map(move |at| &self.survey.hosts[at]);
        hosts.filter(|host| host.fixed_settings.is_some())
    }

    /// What could not be checked about those members, and the risk that their settings keep.
    pub(in super::super) fn fixed_settings_warnings(&self, draft: &Draft) -> Vec<String> {
        let cluster = self.survey.cluster.oldest_version.as_deref().and_then(Version::parse);
        let cluster = cluster.map(Version::line);
        let mut warnings = Vec::new();
        for host in self.with_fixed_settings(draft) {
            let name = escape_controls(&host.name);
            let own = host.installed.as_ref().and_then(InstalledEtcd::line);
            if let Some(line) = own.max(cluster).filter(|line| *line > NEWEST_CONFIRMED) {
                warnings.push(format!(
                    "a join with unchanged settings is not tested with etcd {line}. If it fails, \
                     the cluster continues without {name}"
                ));
            }
            if let Some(line) = cluster.filter(|_| own.is_none()) {
                warnings.push(format!(
                    "the etcd version of {name} is unknown. It must be {line} or later"
                ));
            }
            let resolves = self.survey.answer(&Question::Resolves(host.peer_urls.clone()));
            if matches!(resolves, Some(Ok(Answer::Flag(false)))) {
                warnings.push(format!(
                    "the members' names do not resolve on this host. The leader must be able to \
                     connect to {}",
                    host.peer_urls.join(",")
                ));
            }
            if host.empty_start != EmptyStart::Joins || host.is_static_pod {
                warnings.push(format!(
                    "set initial-cluster-state=existing for {name} when you can. Otherwise, it \
                     could start a new, empty cluster if it loses its data again"
                ));
            }
        }
        warnings
    }
}
