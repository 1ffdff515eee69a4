//! Everything that must hold before a recovery changes a host. A dry run checks the same list.
//!
//! The list is checked twice: before running members are stopped to inspect their data, and again
//! for the source that is then chosen.

use super::remedies::Choice;
use super::source::selects_point;
use super::survey::Survey;
use super::{Recovery, compaction};
use crate::member::{HostReport, Obstacle};
use crate::plan::recover::RecoverySource;
use crate::remedy::{Action, Host};
use rekindle_ops::error::Failure;

/// A recovery to check.
struct Proposal<'a> {
    recovery: &'a Recovery<'a>,
    survey: &'a Survey,
    /// `None` until the source is chosen.
    source: Option<RecoverySource>,
}

type Precondition = fn(&Proposal<'_>) -> Result<(), Failure>;

const PRECONDITIONS: [Precondition; 11] = [
    copy_is_apart_from_original,
    no_other_operation_is_unfinished,
    settings_match_etcd,
    etcd_can_be_restarted,
    compaction_is_possible,
    cluster_is_not_serving,
    every_host_was_asked,
    no_other_quorum_remains,
    no_source_may_be_newer,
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

fn copy_is_apart_from_original(it: &Proposal<'_>) -> Result<(), Failure> {
    let original = it.survey.backup().and_then(|backup| backup.original.as_ref());
    original.map_or(Ok(()), |original| it.recovery.ensure_apart_from(original, &it.survey.reports))
}

/// The data that another operation has moved aside would count as lost.
fn no_other_operation_is_unfinished(it: &Proposal<'_>) -> Result<(), Failure> {
    it.recovery.ensure_no_foreign_fence(&it.survey.reports)
}

fn settings_match_etcd(it: &Proposal<'_>) -> Result<(), Failure> {
    let unfit: Vec<_> =
        it.survey.reports.iter().filter_map(|host| host.settings_mismatch.as_deref()).collect();
    if unfit.is_empty() {
        return Ok(());
    }
    Err(Failure::refused(unfit.join("\n"))
        .remedy("change `member` in that host's configuration to match etcd's own settings"))
}

fn etcd_can_be_restarted(it: &Proposal<'_>) -> Result<(), Failure> {
    let reports = &it.survey.reports;
    // Running members are fenced to inspect their data.
    let moves_data = it.restores() || reports.iter().any(|host| host.is_running);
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
    let own_backup = it.survey.backup().filter(|_| !it.recovery.options.copy);
    if let Some(backup) = own_backup.filter(|backup| backup.revision > revision) {
        return Err(it.recovery.outdated_cluster_failure(revision, "the backup", backup.revision));
    }
    let failure =
        Failure::refused(format!("the cluster is serving requests (revision {revision})"));
    let restore = "To restore from a backup anyway, add --allow-healthy-cluster";
    let Recovery { options, .. } = it.recovery;
    // Only a user who chose the source wants to replace a healthy cluster.
    if it.restores() || options.data.from.is_some() {
        let failure = failure.remedy("add --allow-healthy-cluster to replace its data anyway");
        return Err(
            failure.or_again_with(["--allow-healthy-cluster"], "replace the cluster's data")
        );
    }
    let remedy = if options.hosts.all_members {
        remedy!["run ", Action::Doctor, " to see whether a problem remains. ", restore]
    } else {
        remedy![
            "run ",
            Action::ReplaceOther.on(Host::OfMember),
            " if only one member is lost. A replacement loses no data. ",
            restore
        ]
    };
    Err(failure.remedy(it.recovery.advise(&remedy)))
}

/// A restore would drop the member of such a host. A start needs a quorum without it.
fn every_host_was_asked(it: &Proposal<'_>) -> Result<(), Failure> {
    let Recovery { unsurveyed, hosts, .. } = it.recovery;
    if unsurveyed.is_empty() || !(it.restores() || unsurveyed.len() >= hosts.len()) {
        return Ok(());
    }
    Err(it.recovery.unsurveyed_failure())
}

fn no_other_quorum_remains(it: &Proposal<'_>) -> Result<(), Failure> {
    let Survey { reports, .. } = it.survey;
    let is_running = reports.iter().any(|host| host.is_running && !host.is_activated);
    match it.source {
        None if is_running || it.recovery.options.allow_healthy_cluster => {
            it.recovery.check_listed_voters(reports)
        }
        Some(_) if it.restores() => it.recovery.check_omitted_voters(reports, it.survey.backup()),
        _ => Ok(()),
    }
}

/// A restore loses what only an unread source has, so the user must then choose the source exactly.
fn no_source_may_be_newer(it: &Proposal<'_>) -> Result<(), Failure> {
    let Recovery { context, options, .. } = it.recovery;
    let Survey { reports, unread, .. } = it.survey;
    let mut reasons: Vec<_> = unread.iter().map(|failure| failure.message.clone()).collect();
    let (is_chosen, choice) = match (it.source, it.survey.backup()) {
        (Some(RecoverySource::Host(at)), _) => {
            if options.hosts.all_members {
                reasons.extend(newer_corrupt_data(reports, &reports[at]));
            }
            (options.data.from.is_some(), Choice::Member(&reports[at].name))
        }
        (Some(RecoverySource::BackupFacts), Some(backup)) if backup.is_salvaged => {
            (options.data.accept_loss, Choice::Salvage)
        }
        (Some(RecoverySource::BackupFacts), Some(backup)) => {
            (selects_point(context, options)?, Choice::Backup(backup))
        }
        _ => return Ok(()),
    };
    if reasons.is_empty() || is_chosen || it.survey.restored_from().is_some() {
        return Ok(());
    }
    let fix = unread.iter().find_map(|failure| failure.remedy.clone());
    Err(it.recovery.newer_source_failure(&reasons, fix, choice))
}

/// A sentence for each member whose corrupt data is ahead of the data of `source`.
fn newer_corrupt_data(reports: &[HostReport], source: &HostReport) -> Vec<String> {
    let describe = |report: &HostReport| {
        let (own, best) = report.data.as_ref().zip(source.data.as_ref())?;
        let is_same_cluster = own.to_facts().cluster == best.to_facts().cluster;
        (report.fault.is_some() && is_same_cluster && own.revision > best.replayed_revision()).then(
            || {
                format!(
                    "the corrupt data of {} reaches revision {}, and a salvage of it may lose less",
                    report.name, own.revision
                )
            },
        )
    };
    reports.iter().filter_map(describe).collect()
}

fn wal_is_not_lost(it: &Proposal<'_>) -> Result<(), Failure> {
    let Some(source) = it.source else { return Ok(()) };
    it.recovery.ensure_no_corrupt_wal_is_newer(it.survey, source)?;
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
