//! Everything that must hold before a recovery changes a host. A dry run checks the same list.
//!
//! The list is checked twice: before running members are stopped to inspect their data, and again
//! for the source that is then chosen.

use super::source::selects_point;
use super::survey::Survey;
use super::{Recovery, compaction};
use crate::member::Obstacle;
use crate::plan::recover::RecoverySource;
use crate::remedy::{Action, Host};
use rekindle_ops::error::Failure;
use rekindle_os::advice;

/// A recovery to check.
struct Proposal<'a> {
    recovery: &'a Recovery<'a>,
    survey: &'a Survey,
    /// `None` until the source is chosen.
    source: Option<RecoverySource>,
}

type Precondition = fn(&Proposal<'_>) -> Result<(), Failure>;

const PRECONDITIONS: [Precondition; 11] = [
    no_other_operation_is_unfinished,
    settings_match_etcd,
    etcd_can_be_restarted,
    compaction_is_possible,
    cluster_is_not_serving,
    every_host_was_asked,
    no_other_quorum_remains,
    backup_was_considered,
    journals_were_delivered,
    wal_is_not_lost,
    backup_is_restorable,
];

impl Recovery<'_> {
    pub(super) fn check_preconditions(
        &self,
        survey: &Survey,
        source: Option<RecoverySource>,
    ) -> Result<(), Failure> {
        let proposal = Proposal { recovery: self, survey, source };
        PRECONDITIONS.iter().try_for_each(|check| check(&proposal))
    }
}

impl Proposal<'_> {
    /// Whether the members' data will certainly be replaced.
    fn restores(&self) -> bool {
        match self.source {
            Some(source) => source != RecoverySource::Restart,
            None => self.recovery.is_backup_chosen(self.survey.backup()),
        }
    }
}

/// The data that another operation has moved aside would count as lost.
fn no_other_operation_is_unfinished(it: &Proposal<'_>) -> Result<(), Failure> {
    it.recovery.ensure_no_foreign_fence(&it.survey.reports)
}

fn settings_match_etcd(it: &Proposal<'_>) -> Result<(), Failure> {
    let unfit: Vec<_> = it.survey.reports.iter().filter_map(|host| host.unfit.as_deref()).collect();
    if unfit.is_empty() {
        return Ok(());
    }
    Err(Failure::refused(unfit.join("\n"))
        .remedy("change `member` in that host's configuration to match etcd's own settings"))
}

fn etcd_can_be_restarted(it: &Proposal<'_>) -> Result<(), Failure> {
    let reports = &it.survey.reports;
    // Running members are fenced to inspect their data.
    let moves_data = it.restores() || reports.iter().any(|host| host.runs);
    Obstacle::ensure_none_blocks(reports.iter().flat_map(|host| host.obstacles_if(moves_data)))
}

fn compaction_is_possible(it: &Proposal<'_>) -> Result<(), Failure> {
    let Recovery { context, options, .. } = it.recovery;
    let reports = &it.survey.reports;
    match it.source {
        None => compaction::ensure_hosts_can_compact(context, options, reports, it.survey.backup()),
        Some(RecoverySource::Restart) if options.compact => {
            Err(compaction::compact_without_restore(reports))
        }
        Some(_) => Ok(()),
    }
}

fn cluster_is_not_serving(it: &Proposal<'_>) -> Result<(), Failure> {
    if it.survey.restored_from().is_some() || it.recovery.options.allow_healthy_cluster {
        return Ok(());
    }
    let Some(revision) = it.survey.serving.clone()? else { return Ok(()) };
    if let Some(backup) = it.survey.backup().filter(|backup| backup.revision > revision) {
        return Err(Failure::refused(format!(
            "the cluster is serving requests at revision {revision}, but the backup has revision \
             {}. The cluster was started empty or from older data",
            backup.revision
        ))
        .remedy("add --allow-healthy-cluster to restore the cluster from the backup"));
    }
    let restore = "To restore from a backup anyway, add --allow-healthy-cluster";
    let remedy = if it.recovery.options.hosts.all_members {
        advice!(restore)
    } else {
        it.recovery.advise(&remedy![
            "run ",
            Action::ReplaceOther.on(Host::OfMember),
            " if only one member is lost. A replacement loses no data. ",
            restore
        ])
    };
    Err(Failure::refused(format!("the cluster is serving requests (revision {revision})"))
        .remedy(remedy))
}

/// A restore would drop the member of such a host. A start needs a quorum without it.
fn every_host_was_asked(it: &Proposal<'_>) -> Result<(), Failure> {
    let Recovery { unasked, hosts, .. } = it.recovery;
    if unasked.is_empty() || !(it.restores() || unasked.len() >= hosts.len()) {
        return Ok(());
    }
    Err(it.recovery.unasked_failure())
}

fn no_other_quorum_remains(it: &Proposal<'_>) -> Result<(), Failure> {
    let Survey { reports, .. } = it.survey;
    let is_running = reports.iter().any(|host| host.runs && !host.opened);
    match it.source {
        None if is_running || it.recovery.options.allow_healthy_cluster => {
            it.recovery.check_listed_voters(reports)
        }
        Some(_) if it.restores() => it.recovery.check_omitted_voters(reports, it.survey.backup()),
        _ => Ok(()),
    }
}

/// A backup that cannot be opened may be newer than the members' data.
fn backup_was_considered(it: &Proposal<'_>) -> Result<(), Failure> {
    let (Some(failure), Some(RecoverySource::Host(at))) = (it.survey.unopened_backup(), it.source)
    else {
        return Ok(());
    };
    if it.recovery.options.data.from.is_some() || it.survey.restored_from().is_some() {
        return Ok(());
    }
    Err(it.recovery.unopened_backup_failure(failure, &it.survey.reports[at].name))
}

fn journals_were_delivered(it: &Proposal<'_>) -> Result<(), Failure> {
    let Recovery { context, options, .. } = it.recovery;
    let (Err(failure), Some(backup)) = (&it.survey.delivery, it.survey.backup()) else {
        return Ok(());
    };
    let is_latest =
        it.source == Some(RecoverySource::BackupFacts) && !selects_point(context, options)?;
    if !is_latest {
        return Ok(());
    }
    let message = format!(
        "acknowledged writes could be lost, because a journal was not uploaded: {}",
        failure.message
    );
    Err(Failure::refused(message).remedy(format!(
        "fix the upload and run the command again. To restore without these writes, add \
         --to-revision {}",
        backup.revision
    )))
}

fn wal_is_not_lost(it: &Proposal<'_>) -> Result<(), Failure> {
    let Some(source) = it.source else { return Ok(()) };
    let unapplied = it.recovery.unapplied_wal(source, &it.survey.reports, it.survey.backup());
    it.recovery.ensure_wal_loss_allowed(unapplied.as_ref())
}

fn backup_is_restorable(it: &Proposal<'_>) -> Result<(), Failure> {
    match (it.source, it.survey.backup()) {
        (Some(RecoverySource::BackupFacts), Some(backup)) if backup.is_archive() => {
            it.recovery.check_archive(&it.survey.reports, backup)
        }
        _ => Ok(()),
    }
}
