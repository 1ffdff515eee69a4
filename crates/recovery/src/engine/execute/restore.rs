//! The steps that restore all members: sends the data, restores it, and moves it into place.

use super::{Executor, Phase};
use crate::engine::Backup;
use crate::engine::plan::{Expected, Plan, Source, member_source_label};
use crate::engine::world::Fetch;
use crate::member::framing::parse_reply;
use crate::member::{HostStep, MemberIdentity, StagedSummary, StepRestore};
use rekindle_ops::error::Failure;
use rekindle_ops::restore::RestoreOptions;
use rekindle_protocol::exit::Code;
use std::time::Duration;

impl Executor<'_> {
    /// Writes a restore point of an archive to the file that the hosts will receive.
    pub(super) fn read_archive(&mut self, source: &Source) -> Result<(), Failure> {
        if let Source::Backup(backup) = source
            && backup.is_archive()
            && self.survey.sends_archive()
        {
            let options = backup.transfer_options(&self.goal.options, self.survey.reports());
            self.transfer = Some(self.world.fetch(backup.name.clone(), Fetch::Archive(&options))?);
        }
        Ok(())
    }

    /// Restores the plan's source on all hosts, next to their fences.
    pub(super) fn stage(&mut self, plan: &Plan) -> Result<(), Failure> {
        self.world.pause(Duration::ZERO)?;
        let source = self.fetch_source(plan)?;
        let transfer = self.transfer.take();
        let id = self.goal.id.clone();
        if let Some(file) = transfer.as_ref().unwrap_or(&source).file.as_deref() {
            self.run_on_all(
                "received the database to restore",
                &HostStep::Receive { id: id.clone() },
                Some(file),
            )?;
        }
        let mut restore = source.host_options(&self.goal.options, self.survey.reports());
        if transfer.is_some() && source.is_archive() {
            // The hosts get nothing that names the archive or its keys.
            let RestoreOptions { mut revisions, checks, copy, .. } = restore;
            revisions.compact_revision = None;
            restore = RestoreOptions { revisions, checks, copy, ..RestoreOptions::default() };
        }
        drop(transfer);
        // All hosts get the same value, so that they bump the revision by the same amount.
        let on_disks =
            self.survey.reports().filter_map(|it| it.data.as_ref()).map(|data| data.revision);
        restore.revisions.highest_revision = on_disks.chain([source.highest_revision]).max();
        let step = self.stage_step(source.name, restore);
        let replies = self.run_on_all("restored the data into a staging directory", &step, None)?;
        self.staged = Some(only_summary(&replies)?);
        self.world.pause(Duration::ZERO)
    }

    /// The source as a backup. That of a data directory is replayed into [`Self::transfer`].
    fn fetch_source(&mut self, plan: &Plan) -> Result<Backup, Failure> {
        let unapplied = plan.unapplied_wal(&self.survey, &self.goal);
        let etcd = unapplied.as_ref().and_then(|wal| wal.etcd.clone());
        match plan.source() {
            Some(Source::Host(at)) => {
                let host = &self.survey.hosts[*at];
                let ready_timeout = self.goal.options.ready_timeout;
                let send = HostStep::Send { id: self.goal.id.clone(), etcd, ready_timeout };
                self.world.fetch(member_source_label(&host.name), Fetch::Step(&host.host, send))
            }
            Some(Source::Backup(backup)) => {
                if unapplied.is_some() {
                    let replay = Fetch::Directory(backup, etcd.as_deref());
                    self.transfer = Some(self.world.fetch(backup.name.clone(), replay)?);
                }
                Ok((**backup).clone())
            }
            None => Err(Failure::new(Code::Failed, "internal error: the plan has no source")),
        }
    }

    fn stage_step(&self, from: String, restore: RestoreOptions) -> HostStep {
        let (id, initial_cluster) = (self.goal.id.clone(), self.survey.initial_cluster());
        HostStep::Stage { id, from, initial_cluster, restore: StepRestore(Box::new(restore)) }
    }

    /// Moves the restored data into place, and starts the members. Sets the expected cluster and revision.
    pub(super) fn activate(
        &mut self,
        hosts: &[usize],
        expected: &mut Expected,
    ) -> Result<(), Failure> {
        self.phase = Phase::Activated;
        let first_activated = hosts.iter().find(|at| self.survey.hosts[**at].is_activated);
        if let Some(at) = first_activated.filter(|_| self.staged.is_none()) {
            // Such a host replies with the summary that it has stored.
            let from = self.survey.restored_from().unwrap_or_default().to_owned();
            let step = self.stage_step(from, RestoreOptions::default());
            self.staged = Some(only_summary(&self.run_on(&[*at], None, |_| step.clone())?)?);
        }
        let done = if hosts.iter().all(|at| self.survey.hosts[*at].is_activated) {
            "etcd is running with the restored data"
        } else {
            "moved the restored data into place and started etcd"
        };
        let replies = self.run_on(hosts, Some((done, None)), |_| HostStep::Open {
            id: self.goal.id.clone(),
            initial_cluster: self.survey.initial_cluster(),
            ready_timeout: self.goal.options.ready_timeout,
        })?;
        self.last_step = Some(format!("last step completed on all hosts: {done}"));
        // A host with the first release does not report the cluster that it has started.
        let started = replies.iter().find_map(|reply| parse_reply::<MemberIdentity>(reply).ok());
        expected.cluster = expected.cluster.or(started.map(|member| member.cluster));
        expected.revision =
            self.staged.as_ref().map_or(expected.revision, |staged| staged.revision);
        for at in hosts {
            self.survey.hosts[*at].report.is_activated = true;
            self.survey.hosts[*at].report.restored_cluster = expected.cluster;
            self.survey.hosts[*at].report.contents = None;
        }
        Ok(())
    }
}

/// Fails unless all hosts have restored identical data.
fn only_summary(replies: &[Vec<u8>]) -> Result<StagedSummary, Failure> {
    let summaries: Result<Vec<StagedSummary>, _> =
        replies.iter().map(|reply| parse_reply(reply)).collect();
    let mut summaries = summaries.map_err(|error| {
        Failure::new(Code::Failed, format!("invalid reply from `rekindle on-host`: {error}"))
            .remedy("install the same version of rekindle on all hosts")
    })?;
    summaries.dedup();
    match (summaries.pop(), summaries.is_empty()) {
        (Some(summary), true) => Ok(summary),
        _ => Err(Failure::new(Code::BadData, "the restored data differs between the hosts")),
    }
}
