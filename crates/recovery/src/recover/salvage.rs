//! Makes a backup from a member's corrupt data, if that loses less than any other source.

use super::source::RecoveryBackup;
use super::survey::Survey;
use super::{Recovery, host_facts};
use crate::member::{HostReport, HostStep};
use crate::plan::recover::{NoSource, RecoverySource, choose_source};
use rekindle_ops::error::{Failure, FailureKind};
use rekindle_protocol::exit::Code;

/// The label of a member's salvaged data. Hosts store it, so it must not change.
fn label(report: &HostReport) -> String {
    format!("the salvaged data of {}", report.name)
}

impl Recovery<'_> {
    /// The salvaged data to restore instead of the survey's backup, if any.
    pub(super) fn salvage_if_best(
        &self,
        survey: &Survey,
    ) -> Result<Option<RecoveryBackup>, Failure> {
        let Survey { reports, .. } = survey;
        if let Some(before) = survey.restored_from() {
            let at = reports.iter().position(|report| label(report) == before);
            return at.map(|at| self.salvage(reports, at, true)).transpose();
        }
        if self.options.data.from.is_some() {
            return Ok(None);
        }
        let is_corrupt = |at: &usize| {
            let report = &reports[*at];
            let kind = report.fault_kind();
            report.frames
                && !report.is_running
                && matches!(kind, Some(FailureKind::CorruptDatabase | FailureKind::CorruptWal))
        };
        let revision = |at: &usize| reports[*at].data.as_ref().map(|data| data.revision);
        let mut corrupt: Vec<_> = (0..reports.len()).filter(is_corrupt).collect();
        corrupt.sort_by_key(|at| std::cmp::Reverse(revision(at)));
        let backup = survey.backup();
        match (choose_source(&host_facts(reports), backup.map(RecoveryBackup::facts)), backup) {
            (Err(NoSource::NoData), _) => {
                // A backup that cannot be opened may hold more than a salvage.
                let may_salvage =
                    survey.unopened_backup().is_none() || self.options.data.accept_loss;
                let salvaged =
                    if may_salvage { self.salvage_any(reports, &corrupt)? } else { None };
                match (salvaged, &survey.backup) {
                    (None, Err(failure)) if corrupt.is_empty() || may_salvage => Err(failure.clone()),
                    (None, Err(failure)) => Err(failure.clone().append(
                        "if the backup is lost, add --accept-loss to salvage the corrupt data instead",
                    )),
                    (salvaged, _) => Ok(salvaged),
                }
            }
            (Ok(RecoverySource::BackupFacts), Some(backup))
                if self.options.hosts.all_members && !backup.is_explicit =>
            {
                corrupt.retain(|at| revision(at).is_none_or(|own| own >= backup.revision));
                let salvaged = if self.options.data.accept_loss {
                    self.salvage_any(reports, &corrupt)?
                } else {
                    let (whole, lossy) = self.salvage_without_loss(reports, &corrupt)?;
                    if let Some(at) = lossy.filter(|_| whole.is_none()) {
                        self.context.warn(format!(
                            "the corrupt data of {} may be newer than the backup. To salvage it \
                             with the loss reported above, add --accept-loss",
                            reports[at].name
                        ));
                    }
                    whole
                };
                Ok(salvaged.filter(|salvaged| salvaged.revision > backup.revision))
            }
            _ => Ok(None),
        }
    }

    /// Prefers a salvage without loss. `corrupt` has the most advanced host first.
    fn salvage_any(
        &self,
        reports: &[HostReport],
        corrupt: &[usize],
    ) -> Result<Option<RecoveryBackup>, Failure> {
        if !self.unsurveyed.is_empty() && !corrupt.is_empty() {
            return Err(self.unsurveyed_failure());
        }
        match self.salvage_without_loss(reports, corrupt)? {
            (None, Some(at)) if self.options.data.accept_loss => {
                self.salvage(reports, at, true).map(Some)
            }
            (None, Some(at)) => Err(self.salvage_loss_failure(&reports[at].name)),
            (whole, _) => Ok(whole),
        }
    }

    /// The newest salvage without loss, and the first host whose salvage has loss.
    fn salvage_without_loss(
        &self,
        reports: &[HostReport],
        corrupt: &[usize],
    ) -> Result<(Option<RecoveryBackup>, Option<usize>), Failure> {
        let (mut newest, mut lossy) = (None::<RecoveryBackup>, None);
        for at in corrupt {
            match self.salvage(reports, *at, false) {
                Ok(found) if newest.as_ref().is_none_or(|it| it.revision < found.revision) => {
                    newest = Some(found);
                }
                Ok(_) => {}
                Err(failure)
                    if failure.code == Code::Refused && failure.kind != FailureKind::NoSpace =>
                {
                    lossy.get_or_insert(*at);
                }
                Err(failure) if matches!(failure.code, Code::BadData | Code::NotFound) => {
                    self.context.warn(&failure.message);
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok((newest, lossy))
    }

    /// Salvages the data of a host, which prints the report, and fetches the result.
    fn salvage(
        &self,
        reports: &[HostReport],
        at: usize,
        accept_loss: bool,
    ) -> Result<RecoveryBackup, Failure> {
        let file = self.temporary_file()?;
        self.hosts[at]
            .run_to_file(&HostStep::Salvage { id: self.id.clone(), accept_loss }, &file)?;
        RecoveryBackup::from_salvage(label(&reports[at]), file)
    }
}
