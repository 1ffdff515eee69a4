//! Chooses the source of a recovery, and describes the plan.

use super::hosts::UnsurveyedHost;
use super::source::RecoveryBackup;
use super::survey::Survey;
use super::{Recovery, host_facts, report};
use crate::member::{HostReport, HostStep};
use crate::plan::recover::{
    NoSource, RecoverySource, choose_source, is_older_than_backup, startable_hosts,
};
use rekindle_ops::error::Failure;

impl Recovery<'_> {
    /// Whether the user chose the backup, whatever data the hosts have.
    pub(super) fn is_backup_chosen(&self, backup: Option<&RecoveryBackup>) -> bool {
        let is_explicit = backup.is_some_and(|backup| backup.is_explicit);
        self.options.data.from.as_deref().map_or(is_explicit, |from| from == "backup")
    }

    /// Chooses the source, prints the plan, and checks its preconditions. Salvaged data takes the
    /// place of the survey's backup.
    pub(super) fn plan(&self, survey: &mut Survey) -> Result<RecoverySource, Failure> {
        if let Some(salvaged) = self.salvage_if_best(survey)? {
            survey.backup = Ok(Some(salvaged));
        }
        if let (Err(failure), true) = (&survey.backup, self.is_backup_chosen(None)) {
            return Err(failure.clone());
        }
        let (reports, backup) = (&survey.reports, survey.backup());
        let from = self.choose_source(reports, backup)?;
        let (omitted, changes) = match from {
            RecoverySource::Restart => (Vec::new(), Vec::new()),
            RecoverySource::Host(_) | RecoverySource::BackupFacts => {
                (self.omitted_voters(reports, backup), self.settings_changes(reports)?)
            }
        };
        let mut warnings: Vec<_> = self.unsurveyed.iter().map(UnsurveyedHost::describe).collect();
        warnings.extend(self.membership_warnings(reports));
        warnings.extend(survey.unread.iter().map(|failure| failure.message.clone()));
        let facts = host_facts(reports);
        let plan = report::RecoveryPlanText {
            id: &self.id,
            omitted_voters: &omitted,
            has_bump: self.options.bump_revision.is_some(),
            is_copy: self.options.copy,
            replaces: self.options.hosts.all_members,
            warnings,
            reports,
            startable: &startable_hosts(&facts),
            changes: &changes,
            hosts: &self.hosts,
            source: from,
            backup,
            unapplied_wal: self.unapplied_wal(from, reports, backup),
            is_dry_run: self.options.dry_run,
            is_older_than_backup: is_older_than_backup(&facts, backup.map(RecoveryBackup::facts)),
        };
        self.context.print(&plan.render())?;
        self.check_preconditions(survey, Some(from))?;
        Ok(from)
    }

    /// For each host, the lines of its manifest that will change.
    pub(super) fn settings_changes(
        &self,
        reports: &[HostReport],
    ) -> Result<Vec<Vec<String>>, Failure> {
        let step = HostStep::Compare { initial_cluster: report::initial_cluster(reports) };
        self.run_on_all(|_, host| host.run_json(&step))
    }

    fn choose_source(
        &self,
        reports: &[HostReport],
        backup: Option<&RecoveryBackup>,
    ) -> Result<RecoverySource, Failure> {
        if let Some(before) = reports.iter().find_map(|it| it.restored_from.as_deref()) {
            // All members must be restored from the same source.
            let is_host = |it: &HostReport| before == report::member_source_label(&it.name);
            return match backup {
                Some(backup) if backup.name == before => Ok(RecoverySource::BackupFacts),
                _ => reports.iter().position(is_host).map(RecoverySource::Host).ok_or_else(|| {
                    Failure::refused(format!(
                        "cannot resume with a different source: this recovery was started from \
                         {before}"
                    ))
                    .remedy(
                        "give the same source again, or add --rollback. If the restored data \
                             is already in place on every host, omit the restore point",
                    )
                }),
            };
        }
        match self.options.data.from.as_deref() {
            None => choose_source(&host_facts(reports), backup.map(RecoveryBackup::facts))
                .map_err(|reason| self.no_source_failure(reason, reports)),
            Some("start") => match choose_source(&host_facts(reports), None) {
                Ok(RecoverySource::Restart) | Err(NoSource::AddressesChanged(_)) => {
                    Ok(RecoverySource::Restart)
                }
                Err(several @ NoSource::SeveralClusters) => {
                    Err(self.no_source_failure(several, reports))
                }
                // The data of running members is known only after they are stopped.
                _ if reports.iter().any(|it| it.is_running) => Ok(RecoverySource::Restart),
                _ => Err(Failure::refused(
                    "cannot use --from start: the members with intact and current data do not \
                     form a quorum",
                )
                .remedy("remove --from to use the source that loses the least data")),
            },
            Some("backup") => {
                backup.map(|_| RecoverySource::BackupFacts).ok_or_else(|| self.no_backup_failure())
            }
            Some(name) => {
                let at = reports.iter().position(|it| it.name == name).ok_or_else(|| {
                    Failure::usage(format!(
                        "invalid --from {name}: none of the hosts has a member with that name"
                    ))
                })?;
                match (&reports[at].data, &reports[at].fault) {
                    (Some(_), None) => Ok(RecoverySource::Host(at)),
                    _ if reports[at].is_running => Ok(RecoverySource::Host(at)),
                    (_, fault) => {
                        let why = fault.as_deref().unwrap_or("the member has no data");
                        Err(Failure::refused(format!(
                            "cannot use --from {name}, because the member's data is not intact: \
                             {why}"
                        ))
                        .remedy("remove --from to use the source that loses the least data"))
                    }
                }
            }
        }
    }
}
