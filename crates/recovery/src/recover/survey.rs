//! Collects what a recovery knows before it plans: the hosts, their data, the backup, and whether
//! the cluster is serving requests.

use super::finish::member_at;
use super::remedies::recommended_source;
use super::source::{RecoveryBackup, names_point, selects_point};
use super::{RecoverOptions, Recovery, report};
use crate::member::{HostReport, HostStep, evidence};
use rekindle_ops::context::Context;
use rekindle_ops::error::{Failure, FailureKind};
use rekindle_protocol::exit::Code;
use std::sync::atomic::Ordering;

/// The state from which a recovery is planned. What could not be asked is a failure in its field,
/// and never counts as absent.
pub(super) struct Survey {
    /// The report of each host in [`Recovery::hosts`].
    pub reports: Vec<HostReport>,
    /// The backup, if one was given or configured.
    pub backup: Result<Option<RecoveryBackup>, Failure>,
    /// Why an archive or a journal that may have newer data was not read.
    pub unread: Vec<Failure>,
    /// The revision at which the cluster serves requests, if it does.
    pub serving: Result<Option<i64>, Failure>,
}

impl Survey {
    /// The backup, if it could be opened.
    pub(super) fn backup(&self) -> Option<&RecoveryBackup> {
        self.backup.as_ref().ok()?.as_ref()
    }

    /// The failure to open a backup that may have data.
    pub(super) fn unopened_backup(&self) -> Option<&Failure> {
        self.backup.as_ref().err().filter(|failure| !is_empty_archive(failure))
    }

    /// The label of the source that an interrupted run has already restored on some host.
    pub(super) fn restored_from(&self) -> Option<&str> {
        self.reports.iter().find_map(|report| report.restored_from.as_deref())
    }
}

impl Recovery<'_> {
    /// Adds the other hosts of a recovery that has begun, without opening the backup.
    pub(super) fn complete_hosts_of_earlier_run(
        &mut self,
        reports: &mut Vec<HostReport>,
    ) -> Result<(), Failure> {
        self.options.hosts.all_members |= self.implies_all_members(reports, None)?;
        if self.options.hosts.all_members && !self.is_recalled {
            match self.connect_to_other_members(reports, None) {
                // A resumed recovery searches again, with the backup.
                Err(failure)
                    if failure.code == Code::Refused && !self.options.interrupted.rollback => {}
                found => found?,
            }
        }
        report::ensure_distinct(reports)
    }

    /// Completes the `reports` of the hosts that are known so far.
    pub(super) fn survey(&mut self, mut reports: Vec<HostReport>) -> Result<Survey, Failure> {
        report::ensure_distinct(&reports)?;
        let has_nothing = reports.iter().all(|report| !report.is_running && report.data.is_none());
        let mut unread = Vec::new();
        let mut backup = self.find_backup(&reports, has_nothing, &mut unread)?;
        let mut likely = self.likely_backup(&backup);
        if !self.options.hosts.all_members && self.implies_all_members(&reports, likely.as_ref())? {
            self.options.hosts.all_members = true;
            if matches!(backup, Ok(None)) {
                backup = self.find_backup(&reports, has_nothing, &mut unread)?;
                likely = self.likely_backup(&backup);
            }
        }
        let known_hosts = reports.len();
        // Once data is restored, the hosts in the record are final.
        let is_final = self.is_recalled && reports.iter().any(|it| it.restored_from.is_some());
        if self.options.hosts.all_members && !is_final {
            // A host at a new address is recognised only by its data.
            if reports.len() > 1 && reports.iter().any(|it| it.is_running && !self.is_listed(it)) {
                reports = self.inspect_hosts(None, true)?;
            }
            self.connect_to_other_members(&mut reports, likely.as_ref())
                .map_err(|failure| backup.as_ref().err().cloned().unwrap_or(failure))?;
            report::ensure_distinct(&reports)?;
        }
        self.add_advertised_endpoints(&reports);
        self.is_activated
            .fetch_or(reports.iter().any(|report| report.is_activated), Ordering::Relaxed);
        if self.archive_may_advance(&reports, likely.as_ref(), reports.len() > known_hosts) {
            let delivery = self.deliver_journals(&reports);
            backup = self.find_backup(&reports, has_nothing, &mut unread)?;
            unread.extend(delivery.err().map(|it| with_subject("a journal was not uploaded", it)));
        }
        // An ambiguous archive can mean that the members were started empty.
        if let Err(failure @ Failure { kind: FailureKind::Ambiguous, .. }) = backup {
            return Err(failure);
        }
        let is_newer = |backup: &&RecoveryBackup| {
            let mut data = reports.iter().filter_map(|report| report.data.as_ref());
            data.any(|data| data.replayed_revision() > backup.revision)
        };
        if let Some(older) = opened(&backup).filter(is_newer) {
            // The plan counts the keys that the backup lacks.
            reports = self.inspect_hosts(Some(older), false)?;
        }
        let serving = self.serving_revision(&reports);
        if let Err(failure @ Failure { code: Code::Interrupted, .. }) = serving {
            return Err(failure);
        }
        Ok(Survey { reports, backup, unread, serving })
    }

    /// Whether the running cluster lists a member at this host's peer URL.
    fn is_listed(&self, report: &HostReport) -> bool {
        self.first_observation().is_ok_and(|it| member_at(it, &report.peer_urls).is_some())
    }

    /// The backup whose members are searched for. Until their disks tell which history is meant,
    /// that is the recommended one.
    fn likely_backup(
        &self,
        backup: &Result<Option<RecoveryBackup>, Failure>,
    ) -> Option<RecoveryBackup> {
        backup.clone().unwrap_or_else(|failure| {
            let options = RecoverOptions { point: Default::default(), ..self.options.clone() };
            RecoveryBackup::open(self.context, &options, recommended_source(&failure)?.into()).ok()
        })
    }

    /// Opens the backup of the history that the members continue. The inner failure is kept in the
    /// survey, because members can be started, replaced and salvaged without a backup. `unread` is
    /// set to the archives that were not opened.
    fn find_backup(
        &self,
        reports: &[HostReport],
        has_nothing: bool,
        unread: &mut Vec<Failure>,
    ) -> Result<Result<Option<RecoveryBackup>, Failure>, Failure> {
        let options = &self.options;
        let disks = reports.iter().filter_map(HostReport::evidence);
        let members = evidence::with_running(disks, self.first_observation()?);
        // A copy does not continue the data that it replaces.
        let context = &self.context.with_evidence(members.into_iter().filter(|_| !options.copy));
        let mut failures = Vec::new();
        let is_named = options.source.is_some() || options.store.storage_provider.is_some();
        let mut found = if is_named {
            let path = options.store.source_path(options.source.as_deref())?;
            RecoveryBackup::open(context, options, path).map(Some)
        } else if options.data.from.is_none() && (has_nothing || options.hosts.all_members) {
            self.open_configured_archives(context, &mut failures)
        } else {
            Ok(None)
        };
        failures.extend(found.as_ref().err().filter(|_| is_named).cloned());
        unread.clear();
        for failure in failures {
            if failure.kind == FailureKind::Ambiguous {
                found = Err(self.with_recommended_point(failure, names_point(context, options)?));
                continue;
            }
            let is_fatal = failure.code == Code::Interrupted
                || (is_named && !options.hosts.all_members)
                || (is_named && matches!(failure.code, Code::Usage | Code::NotFound))
                || selects_point(self.context, options)?;
            if is_fatal {
                return Err(failure);
            }
            if !is_empty_archive(&failure) {
                unread.push(with_subject("a backup cannot be opened", failure));
            }
        }
        Ok(found)
    }

    /// The newest restore point in the configuration's archives. Adds each error to `failures`.
    fn open_configured_archives(
        &self,
        context: &Context,
        failures: &mut Vec<Failure>,
    ) -> Result<Option<RecoveryBackup>, Failure> {
        let archives = self.context.cluster().map_or(&[][..], |cluster| &cluster.archives);
        if archives.len() > 1 && !self.options.hosts.all_members {
            return Ok(None);
        }
        let mut newest = None::<RecoveryBackup>;
        for archive in archives {
            match RecoveryBackup::open(context, &self.options, archive.place.clone().into()) {
                Ok(backup) if newest.as_ref().is_none_or(|it| it.revision < backup.revision) => {
                    newest = Some(backup);
                }
                Ok(_) => {}
                Err(failure) => failures.push(failure),
            }
        }
        match (newest, failures.iter().min_by_key(|failure| is_empty_archive(failure))) {
            (None, Some(failure)) => Err(failure.clone()),
            (newest, _) => Ok(newest),
        }
    }

    /// Whether the restore point must be chosen again. A host's journal may have later writes, and an
    /// agent may have uploaded some between the listing of the archive and its host's report. The disks
    /// of new hosts may continue another history.
    fn archive_may_advance(
        &self,
        reports: &[HostReport],
        backup: Option<&RecoveryBackup>,
        has_new_hosts: bool,
    ) -> bool {
        backup.is_some_and(RecoveryBackup::is_archive)
            && self.options.interrupted.source_label.is_none()
            && reports.iter().all(|report| report.restored_from.is_none())
            && (has_new_hosts
                || reports.iter().any(|report| report.has_journal)
                || backup.is_some_and(|backup| !backup.is_explicit))
    }

    fn deliver_journals(&self, reports: &[HostReport]) -> Result<(), Failure> {
        self.run_on_all(|at, host| {
            if !reports[at].has_journal {
                return Ok(());
            }
            let name = host.name();
            if self.options.dry_run {
                self.context.info(format!(
                    "{name}: the journal has writes that the archive lacks. A recovery uploads \
                     them first, so it loses less than this plan shows"
                ));
                return Ok(());
            }
            self.context.info(format!("{name}: uploading the journal to the archive"));
            host.run(&HostStep::Deliver, None).map(drop)
        })
        .map(drop)
    }

    pub(super) fn look_step(
        &self,
        backup: Option<&RecoveryBackup>,
        allow_running: bool,
    ) -> HostStep {
        let since = backup.map(|backup| backup.revision);
        HostStep::Look { id: self.id.clone(), since, allow_running }
    }

    /// Asks the hosts again. The data of a running etcd is read only with `allow_running`.
    pub(super) fn inspect_hosts(
        &self,
        backup: Option<&RecoveryBackup>,
        allow_running: bool,
    ) -> Result<Vec<HostReport>, Failure> {
        let step = self.look_step(backup, allow_running);
        self.run_on_all(|_, host| host.look(&step))
    }
}

/// Whether the failure only says that an archive has no base backup.
fn is_empty_archive(failure: &Failure) -> bool {
    failure.kind == FailureKind::NotFound && failure.path.is_none()
}

fn with_subject(subject: &str, failure: Failure) -> Failure {
    Failure { message: format!("{subject}: {}", failure.message), ..failure }
}

fn opened(backup: &Result<Option<RecoveryBackup>, Failure>) -> Option<&RecoveryBackup> {
    backup.as_ref().ok()?.as_ref()
}
