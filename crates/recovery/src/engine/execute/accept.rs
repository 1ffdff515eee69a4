//! The end of a recovery: compares a last survey with the expected outcome, and prints the result.

use super::{Executor, POLL_INTERVAL};
use crate::acceptance::failure_remedy;
use crate::engine::plan::{
    ApiServers, Claim, Description, Expected, Kind, Match, Objection, Outcome, Plan, Reason,
    still_down,
};
use crate::engine::survey::Relay;
use crate::engine::world::for_each;
use crate::etcd_calls::{MemberState, MemberView, Query, Reply};
use crate::host::log_advice;
use crate::member::StagedSummary;
use crate::remedy::Action;
use crate::share::{IS, share_with_verb};
use rekindle_ops::restore::data_dir::{RESTART_ADVICE, RESTART_NODES_ADVICE};
use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_ops::runtime::text;
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_os::text::escape_controls;
use rekindle_protocol::exit::Code;
use std::time::Duration;

/// After this long without a member list, the hosts are asked instead.
const RELAY_DELAY: Duration = Duration::from_secs(4);
/// A request to a member that is starting hangs while the next one succeeds, so the first are short.
const FIRST_TIMEOUT: Duration = Duration::from_millis(700);
const LATER_TIMEOUT: Duration = Duration::from_secs(3);

impl Executor<'_> {
    /// Surveys until the cluster matches `expected`. Returns the reason if only the hosts' reports show that.
    pub(super) fn wait_for(&mut self, expected: &Expected) -> Result<Option<String>, Failure> {
        let began = self.world.elapsed();
        let mut exits = self.watch_exits();
        loop {
            let waited = self.world.elapsed().saturating_sub(began);
            let is_late = waited >= RELAY_DELAY.min(self.goal.options.ready_timeout);
            let (relay, within) =
                if is_late { (Relay::Any, LATER_TIMEOUT) } else { (Relay::Known, FIRST_TIMEOUT) };
            self.survey.observe_within(self.world, relay, within)?;
            let cluster = &self.survey.cluster;
            let is_hidden = |at: &usize| {
                self.survey.member_of(*at).is_some_and(|it| it.state == MemberState::Unchecked)
            };
            let is_blind = cluster.id.is_none() && cluster.is_serving;
            let is_other = cluster.id.zip(expected.cluster).is_some_and(|(seen, it)| seen != it);
            let needs_reports =
                (is_late && (is_blind || is_other)) || expected.serving.iter().any(is_hidden);
            let are_fresh = needs_reports
                && self
                    .survey
                    .update(self.world, &self.goal, &self.survey.select(|_| true))
                    .is_ok();
            match expected.compare(&self.survey, are_fresh) {
                Match::Yes if !is_late && self.is_observed_in_part() => {
                    self.survey.observe(self.world, Relay::Known)?;
                }
                Match::Yes => return Ok(None),
                Match::ByReports(why) if is_late => {
                    // They are not those of the expected cluster.
                    self.survey.cluster.members.clear();
                    return Ok(Some(why));
                }
                Match::No(why) if waited >= self.goal.options.ready_timeout => {
                    return Err(self.timeout_failure(&why, &expected.serving));
                }
                Match::ByReports(_) | Match::No(_) => {
                    self.check_exits(&mut exits, expected)?;
                    self.world.pause(POLL_INTERVAL)?;
                    continue;
                }
            }
            if expected.compare(&self.survey, are_fresh) == Match::Yes {
                return Ok(None);
            }
        }
    }

    /// Whether a voter has not answered, which may be due to a short timeout. A pending host is inspected anyway.
    fn is_observed_in_part(&self) -> bool {
        let is_on_host =
            |member: &MemberView| self.survey.hosts.iter().any(|host| host.has(&member.identity));
        self.survey.cluster.voters().any(|member| !member.is_available() && !is_on_host(member))
    }

    /// The failure of a wait for the members of `hosts`, with the state and the log of their units.
    pub(super) fn timeout_failure(&mut self, why: &str, hosts: &[usize]) -> Failure {
        let mut hosts =
            if hosts.is_empty() { self.survey.select(|_| true) } else { hosts.to_vec() };
        hosts.retain(|at| self.survey.hosts[*at].unit.is_some());
        // An outdated state is better than none.
        let _ = self.survey.update(self.world, &self.goal, &hosts);
        let units = hosts.iter().map(|at| &self.survey.hosts[*at]).fold(
            Advice::default(),
            |lines, host| {
                let log =
                    log_advice(host.unit.as_deref().unwrap_or_default(), host.unit_state.clone());
                advice!(
                    lines,
                    format!("\n{}: ", host.host.name()),
                    log.map_suggestions(|it| host.host.locate(it))
                )
            },
        );
        let cluster = &self.survey.cluster;
        let remote =
            self.survey.hosts.iter().filter(|it| !it.host.is_local() && !cluster.is_serving);
        let closed = remote.filter(|host| !self.world.is_listening(&host.peer_urls)).map(|host| {
            let urls = host.peer_urls.join(",");
            format!("\n{}: this host cannot connect to the peer URL {urls}", host.name)
        });
        let closed: String = closed.collect();
        let message = format!(
            "timed out waiting for the cluster: {} healthy after {} s: {why}{closed}{units}",
            share_with_verb(
                cluster.voters().filter(|member| member.is_serving()).count(),
                cluster.voters().count().max(self.survey.hosts.len()),
                "member",
                IS
            ),
            self.goal.options.ready_timeout.as_secs()
        );
        let remedy = remedy![
            "check etcd's log on the unhealthy members, and run ",
            Action::Check,
            " for details"
        ];
        Failure::new(Code::Failed, message)
            .remedy(self.advise(&remedy).describing(units.suggestions().cloned()))
    }

    /// Compares each member's HashKV with that of the restored data. Returns the members that could not be
    /// compared, each with the reason.
    pub(super) fn verify_hashes(&self) -> Result<Vec<String>, Failure> {
        let Some(staged) = &self.staged else { return Ok(Vec::new()) };
        let members = &self.survey.cluster.members;
        let results = for_each(self.world, members, |member| self.verify_hash(staged, member));
        let mut unverified = Vec::new();
        for (member, result) in members.iter().zip(results) {
            unverified.extend(
                result?.map(|why| format!("{}: {why}", escape_controls(&member.identity.label()))),
            );
        }
        Ok(unverified)
    }

    /// Fails on a mismatch. Returns the reason if no comparison was possible.
    fn verify_hash(
        &self,
        staged: &StagedSummary,
        member: &MemberView,
    ) -> Result<Option<String>, Failure> {
        // The member may hang, and waiting for it again would delay the whole recovery.
        let Some(endpoint) = member.endpoint.clone().filter(|_| member.is_serving()) else {
            return Ok(Some("the member does not answer this host".to_owned()));
        };
        let why = match self.world.query(
            self.survey.via.as_ref(),
            std::slice::from_ref(&endpoint),
            Query::Hash(staged.revision),
        ) {
            Ok(Reply::Hash { cluster, member: id, .. })
                if (Some(cluster), id) != (self.survey.cluster.id, member.identity.id) =>
            {
                format!("a different member answered at {endpoint}")
            }
            Ok(Reply::Hash { hash, .. }) if hash == staged.hash => return Ok(None),
            Ok(Reply::Hash { compact_revision, .. })
                if compact_revision != staged.compact_revision =>
            {
                format!(
                    "the HashKV check was skipped, because the member and the backup were \
                     compacted at different revisions ({} and {}). This is not a sign of \
                     corruption",
                    compact_revision.max(0),
                    staged.compact_revision.max(0)
                )
            }
            Ok(Reply::Hash { hash, .. }) => {
                let message = format!(
                    "HashKV mismatch: {} reports {hash} at revision {}, but the restored data has {}",
                    member.identity.label(),
                    staged.revision,
                    staged.hash
                );
                return Err(Failure::new(Code::BadData, message).remedy(
                    "do not let clients use this cluster. Keep the old data directories (*.fenced-ID), and \
                     restore from another restore point",
                ));
            }
            Ok(_) => "invalid reply".to_owned(),
            Err(failure) if failure.code == Code::Interrupted => return Err(failure),
            Err(failure) => failure.message,
        };
        Ok(Some(why))
    }

    /// Succeeds only if the cluster is the expected one, has no alarm, and accepts a write. It is available
    /// by then, so a failure is only reported.
    pub(super) fn accept(
        &mut self,
        plan: &Plan,
        expected: &Expected,
        began: Duration,
        mut unverified: Vec<String>,
    ) -> Result<Outcome, Failure> {
        match plan.kind {
            Kind::Rollback => return self.accept_rollback(plan, expected),
            Kind::RollbackReplace => return self.accept_put_back(expected),
            _ => {}
        }
        let is_current = expected.compare(&self.survey, false) == Match::Yes;
        let blindness = if is_current { None } else { self.wait_for(expected)? };
        let took = self.world.elapsed().saturating_sub(began).as_secs_f64();
        if let Kind::Resume = plan.kind {
            unverified = self.verify_hashes()?;
        }
        let api_servers = self.check_api_servers(plan, &expected.serving);
        let recovered = if api_servers.as_ref().is_some_and(ApiServers::is_any_unready) {
            format!("Kubernetes is not ready, although etcd was recovered in {took:.1} s")
        } else {
            format!("Recovered in {took:.1} s")
        };
        let cluster = &self.survey.cluster;
        let serving = cluster.voters().filter(|member| member.is_serving()).count();
        let name = &self.survey.hosts[0].name;
        let accepted = match &blindness {
            Some(why) => Ok(format!(
                "{recovered}: etcd runs on every host, and the cluster serves requests.\nThe \
                 result is not verified, because Rekindle cannot query the members or make a test \
                 write.\nCause: {why}\nA restored cluster has the users and passwords from the \
                 time of the backup. To check the cluster, run `rekindle doctor` with --user set \
                 to one of those users.\n"
            )),
            None if matches!(plan.kind, Kind::Replace) => self
                .test_write()
                .map(|accepted| {
                    format!("Replaced {name}. It is a healthy voting member again.\n{accepted}\n")
                })
                .map_err(|failure| failure.with_progress(&format!("{name} was replaced"))),
            None => self.test_write().map(|accepted| {
                let table = self.world.health_text();
                let available = share_with_verb(serving, cluster.voters().count(), "member", IS);
                format!("{table}{recovered}: {available} available.\n{accepted}\n")
            }),
        };
        accepted.iter().try_for_each(|text| self.print(text))?;
        api_servers.iter().try_for_each(|servers| self.print(&servers.text()))?;
        if let Some(staged) = &self.staged {
            self.print(&format_restored(staged, cluster.members.len(), &unverified))?;
            let id = &self.goal.id;
            self.print(&format!("Recovery ID: {id}\n"))?;
            match self.had_data.as_deref() {
                Some([]) => {}
                Some(names) => self.print(&format!(
                    "The old data of {} was kept. Look for *.fenced-{id} next to or inside etcd's \
                     data directory\n",
                    names.join(", ")
                ))?,
                None => self.print(&format!(
                    "If a member had old data, it was kept. Look for *.fenced-{id} next to or \
                     inside etcd's data directory\n"
                ))?,
            }
            if staged.is_kubernetes() {
                let is_restarted = self.survey.reports().all(|it| it.restarts_control_plane);
                let advice = if is_restarted { RESTART_NODES_ADVICE } else { RESTART_ADVICE };
                self.print(&format!("Next, {advice}.\n"))?;
            }
        }
        accepted?;
        if let Some(objection) = still_down(&self.survey, &self.goal) {
            return Err(self.object(objection));
        }
        unverified.extend(blindness);
        let mut outcome = Outcome::of(&self.survey, unverified);
        outcome.api_servers = api_servers;
        Ok(outcome)
    }

    fn test_write(&self) -> Result<String, Failure> {
        let cluster = &self.survey.cluster;
        let see_doctor = |failure: Failure| failure.remedy(self.advise(&failure_remedy()));
        if let Some(divergence) = &cluster.divergence {
            let failure =
                Failure::new(Code::Failed, format!("the cluster is running, but {divergence}"));
            return Err(
                self.object(Objection::new(Reason::RunningMembersDiverged, see_doctor(failure)))
            );
        }
        let query = Query::Accept(self.goal.options.ready_timeout);
        match self.world.query(self.survey.via.as_ref(), &cluster.endpoints(None), query) {
            Ok(Reply::Text(accepted)) => Ok(accepted),
            Ok(_) => Ok(String::new()),
            Err(failure) if failure.code == Code::Failed => Err(see_doctor(failure)),
            Err(failure) => Err(failure),
        }
    }

    /// Waits until a cluster that served requests before does so again. Returns what is then known of it.
    pub(super) fn wait_for_previous(&mut self, expected: &Expected) -> Result<Claim, Failure> {
        if expected.revision == 0 && expected.gone.is_none() {
            return Ok(Claim::PreviousDataIsBack);
        }
        if expected.revision > 0 {
            self.ui.info("waiting for the previous cluster to serve requests");
        }
        match self.wait_for(expected) {
            Ok(_) if expected.revision > 0 => Ok(Claim::PreviousClusterServes),
            Ok(_) => Ok(Claim::PreviousDataIsBack),
            Err(failure) if failure.code == Code::Interrupted => Err(failure),
            Err(failure) => {
                let message = format!(
                    "the members have their previous data, but Rekindle could not confirm that \
                     etcd serves requests\n{}",
                    failure.message
                );
                Err(Failure::new(Code::Failed, message)
                    .remedy(self.advise(&remedy!["run ", Action::Doctor])))
            }
        }
    }

    fn accept_rollback(&mut self, plan: &Plan, expected: &Expected) -> Result<Outcome, Failure> {
        let state = self.wait_for_previous(expected)?;
        let missed = self.survey.missed_by_rollback(&self.goal);
        let progress = format!("the other hosts were rolled back. {state}");
        if let Some(named) = missed.iter().find(|host| host.member.is_none()) {
            return Err(named.failure.clone().with_progress(&progress));
        }
        let scope = if missed.is_empty() { "" } else { " only on the hosts that answered" };
        if !missed.is_empty() {
            let causes: Vec<_> = missed.iter().map(|host| host.describe()).collect();
            let message = format!(
                "the rollback is incomplete: a host may still have the restored data\n{}",
                causes.join("\n")
            );
            let failure =
                Failure::new(Code::Transient, message).of_kind(FailureKind::HostUnreachable);
            let remedy = "run the same command again when the host is back. If the host is \
                          permanently switched off, nothing is left to roll back";
            self.shortfall = Some(failure.remedy(remedy));
        }
        let result = format!("Rolled back {}{scope}. ", self.goal.id);
        self.show(&(Description::from(result) + state + "\n"))?;
        self.restart_advice(plan)
            .iter()
            .try_for_each(|advice| self.print(&format!("{advice}\n")))?;
        Ok(Outcome::of(&self.survey, Vec::new()))
    }

    fn accept_put_back(&mut self, expected: &Expected) -> Result<Outcome, Failure> {
        self.wait_for(expected).map_err(|failure| {
            failure.with_progress("the member has its old data again, but does not serve requests")
        })?;
        self.print(&format!(
            "Rolled back the replacement: {} is running with its old data, and is serving requests.\n",
            self.survey.hosts[0].name
        ))?;
        Ok(Outcome::of(&self.survey, Vec::new()))
    }
}

/// The resources by whose counts a user recognises a cluster. The most numerous ones are roles and events.
const FAMILIAR_RESOURCES: [&str; 6] =
    ["nodes", "namespaces", "deployments", "pods", "secrets", "persistentvolumes"];

/// Describes the restored data and how many members verified it.
fn format_restored(staged: &StagedSummary, members: usize, unverified: &[String]) -> String {
    let StagedSummary { revision, hash, kinds, .. } = staged;
    let keys = text::count(kinds.values().sum::<u64>(), "key");
    let verified = members.saturating_sub(unverified.len());
    let reporting = share_with_verb(verified, members, "member", ("reports", "report"));
    let mut rows = vec![("restored", format!("{keys}, revision {revision}, HashKV {hash}"))];
    let objects = text::object_counts(kinds, &FAMILIAR_RESOURCES);
    rows.extend((!objects.is_empty()).then_some(("objects", objects)));
    rows.extend((members > 0).then(|| ("verified", format!("{reporting} this HashKV"))));
    rows.extend(unverified.iter().map(|why| ("not verified", why.clone())));
    text::key_value_lines(&rows)
}
