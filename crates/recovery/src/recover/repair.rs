//! Plans the repair of a cluster that has a quorum but lacks members. Nothing is restored.

use super::Recovery;
use super::finish::{is_missing, member_at};
use super::hosts::UnsurveyedHost;
use super::report::member_source_label;
use super::survey::Survey;
use crate::acceptance::serving_voters;
use crate::health::{ObservedCluster, ObservedMember};
use crate::member::{HostReport, MemberDataReport, Obstacle};
use crate::plan::recover::{MemberRepair, choose_repair};
use crate::replace::can_take_over;
use rekindle_ops::error::Failure;
use rekindle_os::text::escape_controls;
use std::fmt::Write;
use std::time::Instant;

const IF_REJECTED: &str = ", and will be replaced only if etcd exits";

fn is_named_corrupt(observed: &ObservedCluster, report: &HostReport) -> bool {
    let id = member_at(observed, &report.peer_urls).and_then(|member| member.id);
    id.is_some_and(|id| observed.corrupt_minority().contains(&id))
}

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
        let needs_repair = |observed: &ObservedCluster, report: &HostReport| {
            is_missing(observed, report) || is_named_corrupt(observed, report)
        };
        let is_whole = !survey.reports.iter().any(|it| needs_repair(&observed, it))
            && self.excluded_members(&observed, &survey.reports).is_empty();
        if observed.revision().is_none() || is_whole {
            return self.ensure_unsurveyed_serve(&observed).map(|()| false);
        }
        let reports = self.inspect_hosts(None, true)?;
        self.ensure_no_host_is_ahead(&observed, &reports)?;
        let facts = |report: &HostReport| report.data.as_ref().map(MemberDataReport::to_facts);
        let healthy = reports.iter().filter(|it| !needs_repair(&observed, it));
        let healthy: Vec<_> = healthy.filter_map(facts).collect();
        let listed: Vec<_> = observed.members.iter().filter_map(|member| member.id).collect();
        let choose = |it: &HostReport| {
            let data = facts(it).filter(|_| !is_named_corrupt(&observed, it));
            choose_repair(data.as_ref(), it.is_running, &listed, &healthy)
        };
        let repairs = reports.iter().enumerate().filter(|(_, it)| needs_repair(&observed, it));
        let repairs: Vec<_> = repairs.map(|(at, it)| (at, choose(it))).collect();
        self.context.print(&self.repair_plan(&observed, &reports, &repairs, revision))?;
        self.repair(&observed, &reports, &repairs).map(|()| true)
    }

    /// Refuses if a host has committed writes that the healthy members lack. A restored cluster
    /// may lack those of its predecessor on purpose.
    fn ensure_no_host_is_ahead(
        &self,
        observed: &ObservedCluster,
        reports: &[HostReport],
    ) -> Result<(), Failure> {
        let corrupt = observed.corrupt_minority();
        let healthy = observed.members.iter().filter(|it| it.is_serving());
        let healthy = healthy.filter(|it| it.id.is_none_or(|id| !corrupt.contains(&id)));
        let statuses = healthy.clone().filter_map(ObservedMember::status);
        let is_restored = statuses.clone().any(|status| observed.shows_restore(status));
        let own = reports.iter().filter_map(|report| Some((report, report.data.as_ref()?)));
        let own =
            own.filter(|(_, it)| !is_restored || Some(it.to_facts().cluster) == observed.cluster);
        let Some((report, data)) = own.max_by_key(|(_, data)| data.revision) else { return Ok(()) };
        if statuses.clone().any(|status| status.header.revision >= data.revision) {
            return Ok(());
        }
        // The cluster may have advanced since it was observed.
        let client = serving_voters(&self.client, healthy)?;
        let revision = self.calls.wait(client.linearizable_revision())?;
        if data.revision <= revision {
            return Ok(());
        }
        Err(self.outdated_cluster_failure(
            revision,
            &member_source_label(&report.name),
            data.revision,
        ))
    }

    fn repair(
        &self,
        observed: &ObservedCluster,
        reports: &[HostReport],
        repairs: &[(usize, MemberRepair)],
    ) -> Result<(), Failure> {
        let (lost, kept): (Vec<_>, Vec<_>) =
            repairs.iter().partition(|(_, repair)| *repair == MemberRepair::Replace);
        let [lost, kept] = [lost, kept].map(|it| Vec::from_iter(it.iter().map(|(at, _)| *at)));
        self.ensure_repairable(reports, repairs)?;
        self.check_membership_changes(observed, reports, &kept, &lost)?;
        if self.options.dry_run {
            return Ok(());
        }
        self.confirm("The members will be recovered as shown above.")?;
        let began = Instant::now();
        let observed = self.complete_membership(reports, &kept, lost.clone())?;
        let accepted = self.accept(&observed, began.elapsed());
        self.record_start(reports, &lost);
        accepted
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
        observed: &ObservedCluster,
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
                (MemberRepair::Start, _) => format!("will be started with its data{IF_REJECTED}"),
                (MemberRepair::Wait, _) => format!("is running with intact data{IF_REJECTED}"),
                (MemberRepair::Replace, _) if is_named_corrupt(observed, report) => {
                    "will be replaced, because etcd's CORRUPT alarm names it".to_owned()
                }
                (MemberRepair::Replace, Some(fault)) => format!("will be replaced ({fault})"),
                (MemberRepair::Replace, None) => {
                    "will be replaced, because its data does not belong to the cluster. Writes \
                     that only this member has will remain in its old data directory"
                        .to_owned()
                }
            };
            let (name, host) = (escape_controls(&report.name), self.hosts[*at].name());
            let _ = writeln!(text, "  {name} ({host}, {}): {action}", report.data_dir.display());
        }
        for member in self.excluded_members(observed, reports) {
            let name = escape_controls(&member.label()).into_owned();
            let _ = writeln!(
                text,
                "  {name}: will be removed from the cluster. Afterwards, remove its host from each configuration"
            );
        }
        for warning in self
            .unsurveyed
            .iter()
            .map(UnsurveyedHost::describe)
            .chain(self.membership_warnings(reports))
        {
            let _ = writeln!(text, "  warning: {warning}");
        }
        text
    }
}
