//! Brings back the members that are missing from a cluster with a quorum. Nothing is restored.

use super::survey::Survey;
use super::{Recovery, finish};
use crate::health::ObservedCluster;
use crate::member::{HostReport, HostStep, MemberDataReport, Obstacle};
use crate::plan::recover::{MemberRepair, choose_repair};
use crate::replace::{ReplaceOptions, can_take_over, replace};
use rekindle_ops::error::Failure;
use rekindle_os::text::escape_controls;
use std::fmt::Write;
use std::time::{Duration, Instant};

/// Timeout for a new member to catch up with the cluster. It is the default of `replace`.
const CATCH_UP_TIMEOUT: Duration = Duration::from_hours(1);

impl Recovery<'_> {
    /// Starts or replaces the members that a serving cluster lacks. Returns false if the survey
    /// calls for something else.
    pub(super) fn repair_if_serving(&self, survey: &Survey) -> Result<bool, Failure> {
        let options = &self.options;
        let Ok(Some(revision)) = survey.serving else { return Ok(false) };
        if !options.hosts.all_members
            || options.allow_healthy_cluster
            || options.data.from.is_some()
            || survey.restored_from().is_some()
            || survey
                .backup()
                .is_some_and(|backup| backup.is_explicit || backup.revision > revision)
        {
            return Ok(false);
        }
        let (observed, _) = self.observe()?;
        let is_missing = |report: &HostReport| finish::is_missing(&observed, report);
        if observed.revision().is_none() || !survey.reports.iter().any(is_missing) {
            return self.ensure_unsurveyed_serve(&observed).map(|()| false);
        }
        let reports = self.inspect_hosts(None, true)?;
        let facts = |report: &HostReport| report.data.as_ref().map(MemberDataReport::to_facts);
        let serving: Vec<_> =
            reports.iter().filter(|it| !is_missing(it)).filter_map(facts).collect();
        let listed: Vec<_> = observed.members.iter().filter_map(|member| member.id).collect();
        let repairs = reports.iter().enumerate().filter(|(_, report)| is_missing(report));
        let repairs: Vec<_> = repairs
            .map(|(at, it)| (at, choose_repair(facts(it).as_ref(), it.runs, &listed, &serving)))
            .collect();
        self.context.print(&self.repair_plan(&reports, &repairs, revision))?;
        self.repair(&observed, &reports, &repairs).map(|()| true)
    }

    fn repair(
        &self,
        observed: &ObservedCluster,
        reports: &[HostReport],
        repairs: &[(usize, MemberRepair)],
    ) -> Result<(), Failure> {
        let hosts_to = |wanted| {
            let repairs = repairs.iter().filter(move |(_, repair)| *repair == wanted);
            repairs.map(|(at, _)| *at).collect::<Vec<_>>()
        };
        let (stopped, lost) = (hosts_to(MemberRepair::Start), hosts_to(MemberRepair::Replace));
        self.ensure_repairable(reports, repairs)?;
        // etcd may refuse a new member until the stopped ones are back.
        if stopped.is_empty() {
            lost.iter().try_for_each(|at| self.run_replace(*at, observed, true))?;
        }
        if self.options.dry_run {
            return Ok(());
        }
        self.confirm("The members will be recovered as shown above.")?;
        let began = Instant::now();
        for at in &stopped {
            let host = &self.hosts[*at];
            self.context.info(format!("{}: starting etcd", host.name()));
            host.run(&HostStep::Start { ready_timeout: self.options.ready_timeout }, None)?;
        }
        let observed = self.wait_until_serving(reports, &stopped)?;
        self.replace_members(&lost, &observed)?;
        let all: Vec<_> = (0..reports.len()).collect();
        let observed = self.wait_until_serving(reports, &all)?;
        self.accept(&observed, began.elapsed())
    }

    /// Replaces the members of the hosts at these indexes, one after the other.
    pub(super) fn replace_members(
        &self,
        lost: &[usize],
        observed: &ObservedCluster,
    ) -> Result<(), Failure> {
        for at in lost {
            self.context.info(format!("{}: replacing the member", self.hosts[*at].name()));
            self.run_replace(*at, observed, false).map_err(|failure| {
                failure.with_progress("the other members keep serving requests")
            })?;
        }
        Ok(())
    }

    /// Runs `replace` on a host. It checks the quorum and etcd's rules for membership changes.
    fn run_replace(
        &self,
        at: usize,
        observed: &ObservedCluster,
        dry_run: bool,
    ) -> Result<(), Failure> {
        let serving = observed.members.iter().filter(|member| member.is_serving());
        let urls: Vec<_> = serving.flat_map(|member| member.client_urls.clone()).collect();
        let endpoints = urls.join(",");
        let ready_timeout = self.options.ready_timeout;
        let host = &self.hosts[at];
        if host.is_local() {
            let mut connect = self.options.connect.clone();
            connect.endpoints.get_or_insert(endpoints);
            let member = self.options.member.clone();
            let catch_up = CATCH_UP_TIMEOUT;
            let options = ReplaceOptions {
                member,
                catch_up,
                ready_timeout,
                undo: false,
                dry_run,
                yes: true,
                connect,
            };
            return replace(self.context, &options);
        }
        // Every release knows these names of the flags.
        let args = [
            format!("--endpoints={endpoints}"),
            format!("--serves-within={}ms", ready_timeout.as_millis()),
            (if dry_run { "--dry-run" } else { "--yes" }).to_owned(),
        ];
        let printed = host.run_command("replace", &args, !dry_run)?;
        for line in String::from_utf8_lossy(&printed).lines().filter(|_| dry_run) {
            self.context.print(&format!("  {}: {}\n", host.name(), escape_controls(line)))?;
        }
        Ok(())
    }

    /// A replacement continues its own fence, but no other operation may be unfinished.
    fn ensure_repairable(
        &self,
        reports: &[HostReport],
        repairs: &[(usize, MemberRepair)],
    ) -> Result<(), Failure> {
        let mut reports = reports.to_vec();
        for (at, report) in reports.iter_mut().enumerate() {
            if repairs.contains(&(at, MemberRepair::Replace)) {
                report.fenced_by.take_if(|id| can_take_over(id));
            }
        }
        self.ensure_no_foreign_fence(&reports)?;
        let changed = repairs
            .iter()
            .flat_map(|(at, repair)| reports[*at].obstacles_if(*repair == MemberRepair::Replace));
        Obstacle::ensure_none_blocks(changed)
    }

    fn repair_plan(
        &self,
        reports: &[HostReport],
        repairs: &[(usize, MemberRepair)],
        revision: i64,
    ) -> String {
        let mut text = format!(
            "Recovery plan:\nThe cluster is serving requests (revision {revision}). No restore is \
             needed, and no data will be lost.\n"
        );
        for (at, repair) in repairs {
            let report = &reports[*at];
            let action = match (repair, &report.fault) {
                (MemberRepair::Start, _) => "will be started with its data".to_owned(),
                (MemberRepair::Wait, _) => {
                    "is running with intact data, and will not be changed".to_owned()
                }
                (MemberRepair::Replace, Some(fault)) => format!("will be replaced ({fault})"),
                (MemberRepair::Replace, None) => {
                    "will be replaced, because its data does not belong to the cluster".to_owned()
                }
            };
            let (name, host) = (escape_controls(&report.name), self.hosts[*at].name());
            let _ = writeln!(text, "  {name} ({host}, {}): {action}", report.data_dir.display());
        }
        for host in &self.unsurveyed {
            let _ = writeln!(text, "  warning: {}", host.describe());
        }
        text
    }
}
