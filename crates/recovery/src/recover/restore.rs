//! Restores all members step by step, and rolls back if a step fails on any host.

use super::source::RecoveryBackup;
use super::transport::Transport;
use super::wal_only::UnappliedWal;
use super::{Recovery, compaction, report};
use crate::member::framing::parse_reply;
use crate::member::{HostReport, HostStep, StagedSummary, StepRestore};
use rekindle_datadir::NewSnapshot;
use rekindle_etcd::restore::{DEFAULT_BUMP, DEFAULT_QUOTA};
use rekindle_ops::error::Failure;
use rekindle_ops::restore::quota::parse_setting;
use rekindle_ops::restore::{RestoreOptions, check_transfer, write_for_transfer};
use rekindle_protocol::exit::Code;
use std::path::Path;
use std::sync::atomic::Ordering;
use tempfile::TempPath;

impl Recovery<'_> {
    /// Fetches the database of the host at index `at` into a local temporary file.
    pub(super) fn fetch_host_database(
        &self,
        reports: &[HostReport],
        at: usize,
        unapplied: Option<&UnappliedWal>,
    ) -> Result<RecoveryBackup, Failure> {
        let data = reports[at].data.as_ref();
        self.fence()?;
        let name = report::member_source_label(&reports[at].name);
        let file = self.roll_back_on_error(self.temporary_file())?;
        let send = HostStep::Send {
            id: self.id.clone(),
            etcd: unapplied.and_then(|unapplied| unapplied.etcd.clone()),
            ready_timeout: self.options.ready_timeout,
        };
        let fetched = self.hosts[at].run_to_file(&send, &file);
        self.roll_back_on_error(fetched)?;
        Ok(RecoveryBackup::from_host(name, data.map_or(0, |data| data.revision), file))
    }

    /// A private file with an unpredictable name, because its directory may be shared.
    pub(super) fn temporary_file(&self) -> Result<TempPath, Failure> {
        let directory =
            self.options.spool.directory().map_or_else(std::env::temp_dir, Path::to_owned);
        let file =
            tempfile::Builder::new().prefix("recover-").suffix(".db").tempfile_in(&directory);
        let file = file.map_err(|error| Failure::io("creating a file in", &directory, &error))?;
        Ok(file.into_temp_path())
    }

    /// Restores `backup` on all hosts and starts the members. `unapplied` applies if the backup is a data
    /// directory.
    pub(super) fn restore(
        &self,
        reports: &[HostReport],
        backup: &RecoveryBackup,
        unapplied: Option<&UnappliedWal>,
    ) -> Result<StagedSummary, Failure> {
        // The archive is read before anything is stopped, so a corrupt object costs no downtime.
        let exported = self
            .sends_archive(reports, backup)
            .then(|| write_for_transfer(self.context, &self.transfer_options(reports, backup)));
        let exported = exported.transpose().map_err(|it| self.restart_stopped(reports, it))?;
        self.fence()?;
        self.roll_back_on_error(self.calls.check_interrupted())?;
        let replayed = self.roll_back_on_error(self.replay_source_wal(backup, unapplied))?;
        let database = replayed.as_ref().map(|replayed| &*replayed.path);
        let file = exported.as_ref().map(NewSnapshot::part).or(database).or(backup.file.as_deref());
        if file.is_some() {
            let step = HostStep::Receive { id: self.id.clone() };
            let receive = |_: usize, host: &Transport| host.run(&step, file);
            self.roll_back_on_error(
                self.report_on_all("received the database to restore", receive),
            )?;
        }
        let mut restore = compaction::host_restore_options(&self.options, reports, backup);
        if exported.is_some() {
            // The hosts get nothing that names the archive or its keys.
            let RestoreOptions { mut revisions, checks, copy, .. } = restore;
            revisions.compact_revision = None;
            restore = RestoreOptions { revisions, checks, copy, ..RestoreOptions::default() };
        }
        drop(exported);
        restore.revisions.highest_revision = Some(highest_known_revision(reports, backup));
        // A member that answers at a peer URL now was started by this recovery before it was
        // interrupted.
        restore.checks.allow_live_peers = reports.iter().any(|host| host.is_activated);
        self.stage_and_activate(reports, &backup.name, restore)
    }

    /// Restores on each host that has not done so yet, then starts the members.
    pub(super) fn stage_and_activate(
        &self,
        reports: &[HostReport],
        from: &str,
        restore: RestoreOptions,
    ) -> Result<StagedSummary, Failure> {
        let initial_cluster = report::initial_cluster(reports);
        let step = HostStep::Stage {
            id: self.id.clone(),
            from: from.to_owned(),
            initial_cluster: initial_cluster.clone(),
            restore: StepRestore(Box::new(restore)),
        };
        let staged = self.report_on_all("restored the data into a staging directory", |_, host| {
            host.run_json(&step)
        });
        let staged = self.roll_back_on_error(staged.and_then(ensure_identical))?;
        self.roll_back_on_error(self.calls.check_interrupted())?;
        // From here on, the restored cluster may accept writes.
        self.is_activated.store(true, Ordering::Relaxed);
        let ready_timeout = self.options.ready_timeout;
        let step = HostStep::Open { id: self.id.clone(), initial_cluster, ready_timeout };
        let open = |_: usize, host: &Transport| {
            let printed = host.run(&step, None)?;
            self.record_started(parse_reply(&printed).ok());
            Ok(())
        };
        self.roll_back_on_error(
            self.report_on_all("moved the restored data into place and started etcd", open),
        )?;
        Ok(staged)
    }

    /// Whether this host reads the archive and sends the data. Hosts that all have a released
    /// binary read it themselves, as does this host if it is the only one.
    fn sends_archive(&self, reports: &[HostReport], backup: &RecoveryBackup) -> bool {
        let mut hosts = self.hosts.iter().zip(reports);
        backup.is_archive() && hosts.any(|(host, report)| !host.is_local() && report.frames)
    }

    /// The options that read the archive for all hosts, within the smallest of their quotas.
    fn transfer_options(&self, reports: &[HostReport], backup: &RecoveryBackup) -> RestoreOptions {
        let mut restore = compaction::restore_options(&self.options, backup);
        let given = restore.checks.quota_backend_bytes;
        let quota = |report: &HostReport| {
            let Some(flags) = &report.flags else { return given };
            let own = flags.get("quota-backend-bytes").and_then(|text| parse_setting(text));
            own.or(given).or(Some(DEFAULT_QUOTA))
        };
        restore.checks.quota_backend_bytes = reports.iter().filter_map(quota).min();
        restore.spool = self.options.spool.clone();
        restore
    }

    /// Checks that the archive can be read where it will be read, and that it fits the quota.
    pub(super) fn check_archive(
        &self,
        reports: &[HostReport],
        backup: &RecoveryBackup,
    ) -> Result<(), Failure> {
        if self.sends_archive(reports, backup) {
            return check_transfer(self.context, &self.transfer_options(reports, backup));
        }
        let restore = compaction::host_restore_options(&self.options, reports, backup);
        let step = HostStep::Read { restore: StepRestore(Box::new(restore)) };
        self.run_on_all(|_, host| host.run(&step, None)).map(drop)
    }
}

/// The highest revision in the backup's archive or on any disk. All hosts get this value, so that
/// they bump the revision by the same amount.
fn highest_known_revision(reports: &[HostReport], backup: &RecoveryBackup) -> i64 {
    let last = |opened: bool| {
        let hosts = reports.iter().filter(|it| it.is_activated == opened);
        hosts.filter_map(|it| it.data.as_ref().map(|data| data.revision)).max()
    };
    let before = last(false).unwrap_or_default().max(backup.highest_revision);
    last(true).map_or(before, revision_before_bump)
}

/// Estimates the highest revision known before an interrupted recovery, from a member whose
/// restored data is already in place. That member and the archive may have advanced since, but the
/// remaining hosts must use the same bump.
fn revision_before_bump(in_place: i64) -> i64 {
    in_place.saturating_sub_unsigned(DEFAULT_BUMP).max(0)
}

/// Fails unless all hosts restored identical data.
fn ensure_identical(staged: Vec<StagedSummary>) -> Result<StagedSummary, Failure> {
    let first = staged.first().cloned();
    match first.filter(|first| staged.iter().all(|it| it == first)) {
        Some(first) => Ok(first),
        None => Err(Failure::new(Code::BadData, "the restored data differs between the hosts")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_etcd::Revision;
    use rekindle_etcd::restore::bump_above;

    #[test]
    fn resumed_hosts_get_the_same_revision_bump() {
        let saved = Revision::new(42).unwrap();
        for steps in 1..4 {
            let raised_by = steps * DEFAULT_BUMP;
            let in_place = saved.later(raised_by + 9000).unwrap();
            let known = Revision::new(revision_before_bump(in_place.get())).unwrap();
            assert_eq!(bump_above(saved, known), raised_by);
        }
    }
}
