//! The end of a recovery: waits for the members, verifies them, and checks that they accept writes.

use super::hosts::UnsurveyedHost;
use super::source::RecoveryBackup;
use super::{POLL_INTERVAL, Recovery, host_facts, report};
use crate::acceptance::Acceptance;
use crate::auto_recovery;
use crate::health::{ObservedCluster, ObservedMember, evaluate};
use crate::health_report::health_text;
use crate::host::log_advice;
use crate::member::{HostReport, HostStep, StagedSummary};
use crate::plan::recover::{Voter, startable_hosts};
use crate::remedy::Action;
use rekindle_ops::error::Failure;
use rekindle_ops::restore::RESTART_ADVICE;
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_protocol::exit::Code;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// If all restored members serve reads but refuse their status for this long, the login is wrong.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(15);

/// Whether the cluster lacks the member of this host.
pub(super) fn is_missing(observed: &ObservedCluster, report: &HostReport) -> bool {
    !member_at(observed, &report.peer_urls).is_some_and(is_available)
}

/// A learner serves no reads, and a member that cannot be checked from here may serve them.
pub(super) fn is_available(member: &ObservedMember) -> bool {
    member.is_serving() || member.is_unchecked || (!member.is_voter && member.status().is_some())
}

pub(super) fn member_at<'a>(
    observed: &'a ObservedCluster,
    urls: &[String],
) -> Option<&'a ObservedMember> {
    observed.members.iter().find(|member| member.peer_urls.iter().any(|url| urls.contains(url)))
}

impl Recovery<'_> {
    /// Ends a recovery that started the members with their own data.
    pub(super) fn finish_start(
        &self,
        reports: &[HostReport],
        began: Instant,
    ) -> Result<(), Failure> {
        let started = startable_hosts(&host_facts(reports));
        let all_members = self.options.hosts.all_members;
        // The other members may not find one at a new address.
        let mut expected = started.clone();
        expected.retain(|at| !reports[*at].has_moved);
        let mut observed =
            self.wait_until_serving(reports, if all_members { &[] } else { &expected })?;
        // On the other hosts etcd was not started, so its clients stay stopped.
        self.start_clients(reports, &started)?;
        let lost: Vec<_> = (0..reports.len()).filter(|at| !started.contains(at)).collect();
        if all_members {
            observed = self.complete_membership(reports, &expected, lost.clone())?;
        }
        let took = began.elapsed();
        self.record_start(reports, &lost);
        self.remove_record();
        self.accept(&observed, took)
    }

    /// Ends a recovery that restored all members.
    pub(super) fn finish_restore(
        &self,
        reports: &[HostReport],
        source: Option<&RecoveryBackup>,
        staged: &StagedSummary,
        began: Instant,
    ) -> Result<(), Failure> {
        let all: Vec<_> = (0..reports.len()).collect();
        let observed = self.roll_back_on_error(self.wait_until_serving(reports, &all))?;
        let took = began.elapsed();
        let verification = self.verify_hashes(staged, &observed)?;
        let accepted = self.accept(&observed, took);
        self.context.print(&report::format_restored(staged, &verification))?;
        self.context.print(&format!("The old data was moved to *.fenced-{}\n", self.id))?;
        let started = self.start_clients(reports, &all);
        self.record_restore(observed.cluster, reports, source);
        started?;
        if staged.kinds.keys().any(|kind| !kind.is_empty()) {
            self.context.print(&format!("Next, {RESTART_ADVICE}.\n"))?;
        }
        accepted
    }

    /// Restarts the components that were stopped with etcd. Nothing is left to resume afterwards.
    fn start_clients(&self, reports: &[HostReport], hosts: &[usize]) -> Result<(), Failure> {
        let step = HostStep::Finish { id: self.id.clone() };
        self.run_on_all(|at, host| hosts.contains(&at).then(|| host.run(&step, None)).transpose())?;
        // The agents of a copy's original would stop that cluster if the copy were registered.
        let is_on_hosts = |it: &Voter| reports.iter().any(|host| it.has_any_url(&host.peer_urls));
        if !self.options.copy
            || auto_recovery::configured_members(self.context).iter().any(is_on_hosts)
        {
            auto_recovery::adopt_or_warn(self.context, &self.options.connect);
        }
        self.has_begun.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Checks that the cluster accepts writes and has every member, and prints the result.
    pub(super) fn accept(&self, observed: &ObservedCluster, took: Duration) -> Result<(), Failure> {
        let acceptance = Acceptance {
            calls: &self.calls,
            client: &self.client,
            observed,
            discarded_member: None,
            timeout: self.options.ready_timeout,
            advise: &|remedy| self.advise(remedy),
        };
        let accepted = acceptance.check()?;
        let health = evaluate(observed);
        let findings = self.report_findings(observed, &health);
        self.context.print(&format!(
            "{}Recovered in {:.1} s: {} of {} members are available.\n{accepted}\n",
            health_text(observed, &health, &findings, None),
            took.as_secs_f64(),
            health.serving,
            health.voters
        ))?;
        self.ensure_unsurveyed_serve(observed)
    }

    /// Fails if a member whose host could not be asked is not serving requests.
    pub(super) fn ensure_unsurveyed_serve(
        &self,
        observed: &ObservedCluster,
    ) -> Result<(), Failure> {
        let down = self.unsurveyed_down(observed);
        if down.is_empty() {
            return Ok(());
        }
        let reasons: Vec<_> = down.iter().map(|host| host.describe()).collect();
        let message = format!(
            "the cluster is serving requests, but a member is still down: {}",
            reasons.join("\n")
        );
        let names: Vec<_> = down.iter().flat_map(|host| &host.member).map(Voter::label).collect();
        let reach = "run this command again when the hosts are reachable with ssh, or give their \
                     destinations";
        Err(Failure::new(Code::Failed, message).remedy(self.absent_hosts_remedy(reach, &names)))
    }

    /// The hosts that could not be asked, and whose members are down.
    pub(super) fn unsurveyed_down(&self, observed: &ObservedCluster) -> Vec<&UnsurveyedHost> {
        let is_down = |host: &&UnsurveyedHost| {
            let member = host.member.as_ref().and_then(|it| member_at(observed, &it.peer_urls));
            member.is_some_and(|member| !is_available(member))
        };
        self.unsurveyed.iter().filter(is_down).collect()
    }

    /// Waits for a quorum that includes the members of the hosts at the indexes `expected`. Other
    /// findings, such as a certificate that expires soon, do not fail a recovery.
    pub(super) fn wait_until_serving(
        &self,
        reports: &[HostReport],
        expected: &[usize],
    ) -> Result<ObservedCluster, Failure> {
        let deadline = Instant::now() + self.options.ready_timeout;
        let is_restored = self.is_activated.load(Ordering::Relaxed);
        let mut login_deadline = Instant::now() + LOGIN_TIMEOUT;
        loop {
            let (observed, others) = self.filter_started_cluster(self.observe()?.0);
            let health = evaluate(&observed);
            let is_ready = if is_restored {
                health.leader.is_some() && health.serving == reports.len()
            } else {
                let is_awaited = |at: &usize| {
                    let report = &reports[*at];
                    member_at(&observed, &report.peer_urls).is_some()
                        && is_missing(&observed, report)
                };
                health.serving > health.voters / 2 && !expected.iter().any(is_awaited)
            };
            if is_ready {
                return Ok(observed);
            }
            let is_anonymous = observed.members.iter().all(|member| member.status().is_none());
            if !(is_restored && is_anonymous && health.serving == reports.len()) {
                login_deadline = Instant::now() + LOGIN_TIMEOUT;
            } else if Instant::now() >= login_deadline {
                let why = observed.list_error.unwrap_or_default();
                let message =
                    format!("the restored cluster is running, but rejects this client: {why}");
                return Err(Failure::new(Code::Failed, message).remedy(
                    "the cluster has the users and passwords of the backup. Set the password that was \
                     valid then, on the command line or in the configuration, and resume",
                ));
            }
            if Instant::now() >= deadline {
                let worst = others.or_else(|| Some(health.findings.first()?.what.clone()));
                let units = self.unit_states(reports, expected)?;
                let message = format!(
                    "timed out waiting for the cluster: {} of {} members are healthy after {} s: \
                     {}{units}",
                    health.serving,
                    reports.len(),
                    self.options.ready_timeout.as_secs(),
                    worst.unwrap_or_default()
                );
                let remedy = self.advise(&remedy![
                    "check etcd's log on the unhealthy members, and run ",
                    Action::Check,
                    " for details"
                ]);
                let remedy = remedy.describing(units.suggestions().cloned());
                return Err(Failure::new(Code::Failed, message).remedy(remedy));
            }
            self.calls.sleep(POLL_INTERVAL)?;
        }
    }

    /// For the unit of each of these hosts, a new line with its current state and its log command.
    fn unit_states(&self, reports: &[HostReport], hosts: &[usize]) -> Result<Advice, Failure> {
        let step = self.look_step(None, false);
        let lines = self.run_on_all(|at, host| {
            let Some(unit) = reports[at].unit().filter(|_| hosts.contains(&at)) else {
                return Ok(Advice::default());
            };
            let state = host.look(&step).ok().and_then(|now| now.unit_state);
            let log = log_advice(unit, state).map_suggestions(|suggestion| host.locate(suggestion));
            Ok(advice!(format!("\n{}: ", host.name()), log))
        })?;
        Ok(lines.into_iter().fold(Advice::default(), Advice::then))
    }
}
