//! The steps that restore all members: sends the data, restores it, and moves it into place.

use super::{Executor, Permit, Phase};
use crate::engine::Backup;
use crate::engine::plan::{Expected, Plan, Source, member_source_label};
use crate::engine::world::{DataCopy, Fetch, Note, OnInterrupt};
use crate::etcd_calls::ClusterView;
use crate::member::built::Stopped;
use crate::member::copies::Origin;
use crate::member::framing::parse_reply;
use crate::member::history::HistoryRequest;
use crate::member::{HostStep, MemberIdentity, StagedSummary, StateAfterUndo};
use rekindle_archive::ancestry::RecordSample;
use rekindle_etcd::Revision;
use rekindle_etcd::restore::bump_above;
use rekindle_ops::restore::data_dir::RestoreOptions;
use rekindle_ops::runtime::error::Failure;
use rekindle_protocol::exit::Code;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::time::Duration;

/// Data that the hosts have staged while the cluster served requests.
pub(super) struct Prepared {
    /// The members that the data lists.
    initial_cluster: String,
    /// What each host has found after it stopped etcd.
    stopped: Vec<Stopped>,
}

impl Prepared {
    /// Stores the replies to `on-host fence --prepared`.
    pub(super) fn add_stopped(&mut self, replies: &[Vec<u8>]) -> Result<(), Failure> {
        self.stopped = parse_replies(replies)?;
        Ok(())
    }
}

impl Executor<'_> {
    /// Writes a restore point of an archive to the file that the hosts' data will come from.
    pub(super) fn read_archive(&mut self, source: &Source) -> Result<(), Failure> {
        if let Source::Backup(backup) = source
            && backup.is_archive()
            && self.survey.exports_archive(&self.goal)
        {
            let options = backup.transfer_options(&self.goal.options, self.survey.reports());
            self.transfer =
                Some(self.world.fetch(backup.name.to_string(), Fetch::Archive(&options))?);
        }
        Ok(())
    }

    /// Restores the plan's source on all hosts, and leaves etcd running.
    pub(super) fn prepare(&mut self, plan: &Plan) -> Result<(), Failure> {
        self.world.on_interrupt(OnInterrupt::RollBack);
        self.phase = Phase::Prepared;
        let initial_cluster = self.survey.initial_cluster();
        self.restore(plan, 0)?;
        self.prepared = Some(Prepared { initial_cluster, stopped: Vec::new() });
        self.check_again(plan)
    }

    /// Ends a recovery that has stopped no etcd.
    pub(super) fn discard_prepared(&mut self, failure: Failure) -> Failure {
        self.phase = Phase::Unchanged;
        self.has_released = true;
        let undo = HostStep::Undo { id: self.goal.id.clone(), then: StateAfterUndo::AsBefore };
        let failure =
            failure.with_progress("etcd was not stopped, and the cluster has kept its data");
        match self.run_on(&self.survey.select(|_| true), None, |_| undo.clone()) {
            Ok(_) => {
                self.world.note(Note::Ended);
                failure
            }
            Err(undo) => failure.with_progress(&format!(
                "unused restored data (*staged-{}) may be left on the hosts until the next recovery deletes it: {}",
                self.goal.id, undo.message
            )),
        }
    }

    /// Restores the plan's source on all hosts, next to their fences, unless the prepared data is still right.
    pub(super) fn stage(&mut self, plan: &Plan) -> Result<(), Failure> {
        let Some(Prepared { initial_cluster, stopped }) = self.prepared.take() else {
            return self.restore(plan, 0);
        };
        let listed = self.survey.first_cluster.members.iter().map(|member| member.identity.id);
        let listed: BTreeSet<_> = listed.collect();
        if stopped.iter().any(|old| !old.members.is_empty() && old.members != listed) {
            // Only the stopped members' data has the final list.
            self.survey.first_cluster = ClusterView::default();
            self.check_again(plan)?;
        }
        let highest = stopped.iter().map(|old| old.revision).max().unwrap_or_default();
        let why = if initial_cluster != self.survey.initial_cluster() {
            "the members have changed"
        } else if stopped.iter().any(|old| old.staged != self.staged) {
            "the prepared data is missing from the temporary directory on at least one host"
        } else if !self.is_bump_enough(plan.expected.revision, highest) {
            "the old cluster's revision has increased, and the restored cluster must start above it"
        } else {
            return Ok(());
        };
        self.ui.info(format!("restoring the data again, because {why}"));
        self.restore(plan, highest)
    }

    /// Whether the staged data, whose source has the revision `own`, has the bump that it would get now.
    fn is_bump_enough(&self, own: i64, highest: i64) -> bool {
        let bump = self.staged.as_ref().map_or(0, |staged| staged.revision.abs_diff(own));
        bump == 0
            || self.goal.options.bump_revision.is_some()
            || bump >= automatic_bump(own, highest)
    }

    /// Gives every host the restored data. The old cluster has reached at least the revision `highest`.
    fn restore(&mut self, plan: &Plan, highest: i64) -> Result<(), Failure> {
        const DONE: &str = "restored the data into a temporary directory";
        self.world.pause(Duration::ZERO)?;
        let source = self.fetch_source(plan)?;
        let transfer = self.transfer.take();
        let file = transfer.as_ref().unwrap_or(&source).file.clone();
        let options = &self.goal.options;
        let mut restore = source.transfer_options(options, self.survey.reports());
        if transfer.is_some() && source.is_archive() {
            // The file is compacted already, and needs no key.
            let RestoreOptions { mut revisions, checks, copy, .. } = restore;
            revisions.compact_revision = None;
            restore = RestoreOptions { revisions, checks, copy, ..RestoreOptions::default() };
        }
        let on_disks =
            self.survey.reports().filter_map(|it| it.data.as_ref()).map(|data| data.revision);
        let highest = on_disks.fold(source.highest_revision.max(highest), i64::max);
        restore.revisions.highest_revision = Some(highest);
        let is_unbumped = self.goal.bumps_only_kubernetes && source.is_kubernetes == Some(false);
        if is_unbumped && options.bump_revision.is_none() {
            // A resumed recovery keeps the plan that the user has confirmed.
            restore.revisions.set_bump(0);
        }
        let origin = self.origin_of(plan, transfer.as_ref().unwrap_or(&source))?;
        let step = HostStep::Stage {
            id: self.goal.id.clone(),
            from: source.name.to_string(),
            initial_cluster: self.survey.initial_cluster(),
            origin: serde_json::to_string(self.origin.insert(origin)).unwrap_or_default(),
            beside_etcd: self.phase == Phase::Prepared,
        };
        self.discard_staged_copies();
        restore.source = file.or(restore.source);
        restore.target.name = self.survey.reports().next().map(|it| it.name.clone());
        restore.target.initial_cluster = Some(self.survey.initial_cluster());
        restore.target.initial_cluster_token = Some(self.goal.id.clone());
        restore.target.member_token = self.survey.member_token().map(str::to_owned);
        let hosts = Vec::from_iter(self.survey.hosts.iter().map(|it| &it.host));
        let replies = self.world.build_on(&Permit(()), &hosts, &step, &restore)?;
        hosts.iter().for_each(|host| self.ui.info(format!("{}: {DONE}", host.name())));
        self.last_step =
            Some(format!("last step that all hosts completed before the error: {DONE}"));
        self.staged = Some(only_summary(&replies)?);
        self.world.pause(Duration::ZERO)
    }

    /// What the hosts store about the plan's source, whose data is in `fetched`.
    fn origin_of(&self, plan: &Plan, fetched: &Backup) -> Result<Origin, Failure> {
        let mut origin = match plan.source() {
            Some(Source::Host(at)) => {
                let host = &self.survey.hosts[*at];
                Origin {
                    label: member_source_label(&host.name),
                    revision: host.facts().map_or(1, |data| data.revision),
                    member: Some(host.name.clone()),
                    location: None,
                    evidence: host.evidence(),
                }
            }
            Some(Source::Backup(backup)) => backup.origin(),
            None => Origin::default(),
        };
        if plan.unapplied_wal(&self.survey, &self.goal).is_some_and(|wal| wal.etcd.is_some()) {
            // The survey could not tell how far etcd would get in the WAL.
            let replayed = DataCopy::Backup(fetched);
            origin.revision = self.world.read_history(replayed, HistoryRequest::Revision)?.revision;
        }
        // The origin becomes a command's argument, which other users can read.
        origin.evidence.iter_mut().for_each(|evidence| evidence.sample = RecordSample::default());
        Ok(origin)
    }

    /// The source as a backup. That of a data directory is replayed into [`Self::transfer`].
    fn fetch_source(&mut self, plan: &Plan) -> Result<Backup, Failure> {
        let unapplied = plan.unapplied_wal(&self.survey, &self.goal);
        let etcd = unapplied.as_ref().and_then(|wal| wal.etcd.clone());
        let (id, ready_timeout) = (self.goal.id.clone(), self.goal.options.ready_timeout);
        match plan.source() {
            Some(Source::Host(at)) => {
                let host = &self.survey.hosts[*at];
                let send = HostStep::Send { id, kept: None, etcd, ready_timeout };
                self.world.fetch(member_source_label(&host.name), Fetch::Step(&host.host, send))
            }
            Some(Source::Backup(backup)) => {
                if let Some((host, copy)) = &backup.kept {
                    let kept = Some(copy.path.clone());
                    let send = HostStep::Send { id, kept, etcd: None, ready_timeout };
                    let fetched = Fetch::Step(host, send);
                    self.transfer = Some(self.world.fetch(backup.name.to_string(), fetched)?);
                } else if unapplied.is_some() {
                    let replay = Fetch::Directory(backup, etcd.as_deref());
                    self.transfer = Some(self.world.fetch(backup.name.to_string(), replay)?);
                }
                Ok((**backup).clone())
            }
            None => Err(Failure::new(Code::Failed, "internal error: the plan has no source")),
        }
    }

    /// Moves the restored data into place, and starts the members. Sets the expected cluster and revision.
    pub(super) fn activate(
        &mut self,
        hosts: &[usize],
        expected: &mut Expected,
    ) -> Result<(), Failure> {
        if !self.survey.is_activated() {
            // This is the last moment at which a rollback loses nothing.
            self.world.pause(Duration::ZERO)?;
        }
        self.world.on_interrupt(OnInterrupt::Finish);
        self.phase = Phase::Activated;
        let activated = hosts.iter().map(|at| &self.survey.hosts[*at]).find(|it| it.is_activated);
        if let Some(host) = activated.filter(|_| self.staged.is_none()) {
            let lost = || {
                let message = format!("{}: the record of this recovery is incomplete", host.name);
                Failure::new(Code::BadData, message)
            };
            self.staged = Some(host.summary.clone().ok_or_else(lost)?);
        }
        let done = if hosts.iter().all(|at| self.survey.hosts[*at].is_activated) {
            "etcd is running with the restored data"
        } else {
            "moved the restored data into place and started etcd"
        };
        let replies = self.run_on(hosts, Some(done), |_| HostStep::Open {
            id: self.goal.id.clone(),
            initial_cluster: self.survey.initial_cluster(),
            ready_timeout: self.goal.options.ready_timeout,
        })?;
        self.last_step =
            Some(format!("last step that all hosts completed before the error: {done}"));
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

/// The default bump of data at the revision `own`, if the old cluster has reached `highest`.
fn automatic_bump(own: i64, highest: i64) -> u64 {
    let [own, highest] = [own, highest].map(|number| Revision::new(number).unwrap_or_default());
    bump_above(own, highest)
}

fn parse_replies<T: DeserializeOwned>(replies: &[Vec<u8>]) -> Result<Vec<T>, Failure> {
    replies.iter().map(|reply| parse_reply(reply)).collect::<Result<_, _>>().map_err(|error| {
        Failure::new(Code::Failed, format!("invalid reply from `rekindle on-host`: {error}"))
    })
}

/// Fails unless all hosts have restored identical data.
fn only_summary(replies: &[Vec<u8>]) -> Result<StagedSummary, Failure> {
    let mut summaries: Vec<StagedSummary> = parse_replies(replies)?;
    summaries.dedup();
    match (summaries.pop(), summaries.is_empty()) {
        (Some(summary), true) => Ok(summary),
        _ => Err(Failure::new(Code::BadData, "the restored data differs between the hosts")),
    }
}
