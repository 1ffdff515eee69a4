//! The [`World`] of one command on one simulated machine.

#![cfg(test)]

use super::api::addresses;
use super::host::{address_in, client_url, voter};
use super::model::{Assumption, Model, Point, shared_part};
use crate::engine::execute::Permit;
use crate::engine::plan::{Claim, Objection};
use crate::engine::world::{
    Archived, DataCopy, Fetch, Host, HostChange, Note, Target, World, for_each,
};
use crate::engine::{self, Backup, Goal, Intent, RecoverOptions};
use crate::etcd_calls::{Change, ClusterView, Proof, Query, Reply, Write};
use crate::member::copies::Origin;
use crate::member::history::{HistoryReply, HistoryRequest};
use crate::member::{Availability, HostReport, HostStep, Rejection, VoterSets, VotersAt};
use crate::remedy::{Action, Part, Remedy};
use parking_lot::{Mutex, MutexGuard};
use rekindle_archive::HistoryEvent;
use rekindle_archive::format::header::Moment;
use rekindle_archive::points::MemberEvidence;
use rekindle_archive::position::{Position, Window};
use rekindle_ops::restore::data_dir::RestoreOptions;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_ops::runtime::options::PointOptions;
use rekindle_ops::runtime::recording::{RecordingUi, UiEvent};
use rekindle_os::advice::Advice;
use rekindle_os::command::ShellCommand;
use rekindle_os::hosts::LOCAL_HOST;
use rekindle_protocol::exit::Code;
use std::path::Path;
use std::time::Duration;

pub(super) const ARCHIVE: &str = "archive";

/// What goes wrong during a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mishap {
    /// One call fails before its effect.
    CallIsLost,
    /// One call fails after its effect.
    ReplyIsLost,
    /// The command is killed.
    Killed,
    /// The called host loses power.
    PowerLoss,
    /// The called host is gone for good.
    HostDies,
    /// Some of the calls that change nothing fail or time out.
    QueriesFail,
}

/// The mishap of a command, and the number of changes that precede it.
pub(super) type Countdown = Mutex<Option<(usize, Mishap)>>;

#[derive(Clone, Copy)]
pub(super) struct SimulatedWorld<'a> {
    pub model: &'a Mutex<Model>,
    pub ui: &'a Context,
    pub recording: &'a RecordingUi,
    pub goal: &'a Goal,
    /// The machine on which the command runs.
    pub here: usize,
    pub endpoints: &'a Mutex<Vec<usize>>,
    pub countdown: &'a Countdown,
}

impl SimulatedWorld<'_> {
    /// Lets time pass, and clients write. Fails once the command has been killed.
    fn call(&self) -> Result<MutexGuard<'_, Model>, Failure> {
        let mut model = self.model.lock();
        if *self.countdown.lock() == Some((0, Mishap::Killed))
            || !model.machines[self.here].has_power
        {
            return Err(Failure::interrupted());
        }
        let is_slow = model.one_in(40);
        model.clock += Duration::from_millis(if is_slow { 6000 } else { 300 });
        let is_due = model.one_in(6) || model.command.has_busy_clients;
        let has_plan =
            || self.recording.events().iter().any(|it| matches!(it, UiEvent::Printed(_)));
        if is_due && !(model.command.is_quiet_after_plan && has_plan()) {
            model.write();
        }
        Ok(model)
    }

    fn call_host(&self, at: usize) -> Result<MutexGuard<'_, Model>, Failure> {
        let model = self.call()?;
        let is_reached = model.machines[at].has_power && model.reaches(self.here, at);
        if is_reached { Ok(model) } else { Err(unreachable_host(at)) }
    }

    /// Whether the command's mishap hits this call, which changes nothing.
    fn is_query_lost(&self, model: &mut Model) -> bool {
        matches!(*self.countdown.lock(), Some((count, Mishap::QueriesFail)) if model.one_in(count + 1))
    }

    /// Like [`Self::call_host`], for a call that changes nothing.
    fn ask_host(&self, at: usize) -> Result<MutexGuard<'_, Model>, Failure> {
        let mut model = self.call_host(at)?;
        if at != self.here && self.is_query_lost(&mut model) {
            model.tell(format!("  a query to m{at} fails"));
            model.command.missed_hosts.insert(at);
            return Err(unreachable_host(at));
        }
        Ok(model)
    }

    fn call_archive(&self) -> Result<MutexGuard<'_, Model>, Failure> {
        let mut model = self.call()?;
        if model.is_archive_down || self.is_query_lost(&mut model) {
            model.command.has_missed_archive = true;
            return Err(Failure::new(Code::Transient, "the storage is unreachable"));
        }
        Ok(model)
    }

    /// Runs `request`, during which etcd may not answer in time.
    fn ask_etcd<T>(&self, model: &mut Model, request: impl FnOnce(&Model) -> T) -> T {
        model.command.is_query_lost = self.is_query_lost(model);
        let reply = request(model);
        if std::mem::take(&mut model.command.is_query_lost) {
            model.tell("  a request to etcd times out");
        }
        reply
    }

    /// Makes a change on the machine `at`, unless the command's mishap is due.
    fn change<T>(
        &self,
        at: usize,
        effect: impl FnOnce(&mut Model) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mishap = {
            let mut countdown = self.countdown.lock();
            let counting = countdown.iter_mut().filter(|it| it.1 != Mishap::QueriesFail);
            counting.for_each(|(left, _)| *left = left.saturating_sub(1));
            countdown
                .take_if(|(left, mishap)| *left == 0 && *mishap != Mishap::Killed)
                .map(|(_, mishap)| mishap)
        };
        let mut model = self.call_host(at)?;
        let before = model.quorums();
        let result = if mishap == Some(Mishap::CallIsLost) {
            Err(unreachable_host(at))
        } else {
            effect(&mut model)
        };
        model.settle();
        model.check_step(&before);
        let Some(mishap) = mishap else { return result };
        model.tell(format!("  on m{at}: {mishap:?}"));
        if matches!(mishap, Mishap::PowerLoss | Mishap::HostDies) && at != self.here {
            model.cut_power(at, mishap == Mishap::HostDies);
        }
        Err(unreachable_host(at))
    }

    fn is_replace(&self) -> bool {
        matches!(self.goal.intent, Intent::Replace | Intent::RollbackReplace)
    }

    /// The endpoints of a request that the machine `from` makes.
    fn endpoints(&self, model: &Model, from: usize, given: &[String]) -> Vec<usize> {
        match given {
            [] if from == self.here => self.endpoints.lock().clone(),
            [] => model.configured_endpoints(from),
            given => addresses(given),
        }
    }

    /// Gives a host the database that `restore` builds.
    fn stage(
        &self,
        model: &mut Model,
        at: usize,
        step: &HostStep,
        restore: &RestoreOptions,
    ) -> Result<Vec<u8>, Failure> {
        let HostStep::Stage { id, from, initial_cluster, origin, beside_etcd } = step else {
            panic!("{step:?} takes no database")
        };
        if model.machines[at].fence.is_some()
            && model.check_quota(restore.revisions.compact).is_err()
        {
            model.fail("a plan fails at a step that the planner could have checked", from);
        }
        let members: Vec<_> = initial_cluster
            .split(',')
            .map(|it| address_in(it.split_once('=').unwrap().1))
            .collect();
        let source = model.point(restore.source.as_deref().unwrap())?;
        let label = (!beside_etcd).then_some(&**from);
        let token = restore.target.member_token.as_ref().map(|it| it.parse().unwrap());
        let summary = model.stage_step(at, id, label, &members, token, source)?;
        model.mark_staged(at, id, origin);
        if let Some(cluster) =
            model.machines[at].operations[id].staged.as_ref().map(|data| data.cluster)
        {
            model.chosen.extend(self.goal.is_choice().then_some(cluster));
            model
                .locked
                .extend((model.has_old_password && from.starts_with(ARCHIVE)).then_some(cluster));
        }
        Ok(serde_json::to_vec(&summary).unwrap())
    }

    fn run_step(model: &mut Model, at: usize, step: &HostStep) -> Result<Vec<u8>, Failure> {
        match step {
            HostStep::Fence { id, chosen, participants, prepared, serving, .. } => {
                let truth = model.truth.clone();
                model.earlier_truth.entry(id.clone()).or_insert(truth);
                model.fence_step(at, id)?;
                let operation = model.machines[at].operations.entry(id.clone()).or_default();
                operation.chosen_backup.clone_from(chosen);
                operation.participants.clone_from(participants);
                operation.was_serving |= serving;
                if let Some(from) = chosen.as_ref().filter(|_| *prepared) {
                    return Ok(serde_json::to_vec(&model.adopt_step(at, id, from)).unwrap());
                }
            }
            HostStep::Open { id, .. } => {
                return Ok(serde_json::to_vec(&model.open_step(at, id)?).unwrap());
            }
            HostStep::Start { .. } => model.restart_step(at)?,
            HostStep::Undo { id, then } => model.undo_step(at, id, *then)?,
            HostStep::Discard { kept } => model.discard_step(at, kept)?,
            HostStep::Finish { .. } => {}
            other => panic!("{other:?} changes nothing"),
        }
        Ok(Vec::new())
    }
}

impl Goal {
    /// Whether the administrator has chosen the data, or accepted that writes are lost.
    pub(super) fn is_choice(&self) -> bool {
        let options = &self.options;
        (self.selects_point && !options.data.unless_newer)
            || options.data.from.is_some()
            || options.data.accept_loss
    }
}

fn moment(clock: Duration) -> Moment {
    Moment(clock.as_millis() as i64)
}

fn unreachable_host(at: usize) -> Failure {
    Failure::new(Code::Transient, format!("h{at}: no route to host"))
        .of_kind(FailureKind::HostUnreachable)
}

impl Model {
    fn check_quota(&self, compacts: bool) -> Result<(), Failure> {
        if !self.is_near_quota || compacts {
            return Ok(());
        }
        Err(Failure::refused("database space exceeded").of_kind(FailureKind::QuotaExceeded))
    }

    /// The restore point `archive@NUMBER`, the latest, or a file on the coordinating host.
    fn point(&self, source: &Path) -> Result<Point, Failure> {
        if let Ok(number) = source.to_str().unwrap().parse::<usize>() {
            return Ok(self.files[number].clone());
        }
        if let Some(id) = source.to_str().unwrap().strip_prefix("data.fenced-") {
            let holders = self.machines.iter().filter(|it| it.operations.contains_key(id));
            let data = { holders }.find_map(|it| it.old_data(id)).cloned();
            let data = data.ok_or_else(|| Failure::new(Code::NotFound, "there is no data"))?;
            let (cluster, writes, members) = (data.cluster, data.writes, data.members);
            return Ok(Point { cluster, writes, members, time: self.clock });
        }
        let points = self.archive.as_deref().unwrap_or_default();
        let number = source
            .to_str()
            .unwrap()
            .split_once('@')
            .map(|(_, number)| number.parse::<usize>().unwrap());
        let point = number.map_or(points.last(), |number| points.get(number));
        point.cloned().ok_or_else(|| Failure::new(Code::NotFound, "the archive has no such point"))
    }
}

impl World for SimulatedWorld<'_> {
    fn connect(&self, target: Target<'_>, look: &HostStep) -> Result<(Host, HostReport), Failure> {
        let at = match target {
            Target::Named(LOCAL_HOST) => self.here,
            Target::Named(target) => address_in(target),
            Target::Member(member, _) => address_in(&member.peer_urls[0]),
        };
        let target = if at == self.here { LOCAL_HOST.to_owned() } else { format!("h{at}") };
        let host = Host {
            connection: at,
            target,
            program: ShellCommand::new("rekindle"),
            member_flags: Vec::new(),
        };
        Ok((host.clone(), self.look(&host, look)?))
    }

    fn look(&self, host: &Host, look: &HostStep) -> Result<HostReport, Failure> {
        let (at, HostStep::Look { id, allow_running, .. }) = (host.connection, look) else {
            panic!("{look:?}")
        };
        let mut model = self.ask_host(at)?;
        model.command.inspected.insert(at);
        if self.is_replace() {
            return Ok(model.report(at, &model.machines[at].replacement_id(0), false));
        }
        let mut report = model.report(at, id, *allow_running);
        let observe = |model: &Model| model.observe(at, &model.configured_endpoints(at));
        let observed = report.is_running.then(|| self.ask_etcd(&mut model, observe));
        let is_rejected = observed
            .iter()
            .flat_map(|it| &it.members)
            .flat_map(|it| &it.probes)
            .any(|it| it.is_rejected);
        if let Some(observed) = &observed {
            let own = observed.own_proof(&report.peer_urls, &[client_url(at)]);
            report.proof = own.or(model.is_starting(at).then_some(Proof::Starting));
        }
        let seen = observed.as_ref().map(ClusterView::of);
        report.availability = seen.map(|seen| match seen.revision {
            Some(revision) => Availability::Serves(revision),
            None if seen.is_serving => Availability::Rejected(Rejection::NeedsPassword),
            None if is_rejected => Availability::Rejected(Rejection::Other("rejected".to_owned())),
            None => Availability::Silent,
        });
        Ok(report)
    }

    fn inspect(&self, host: &Host, step: &HostStep) -> Result<Vec<String>, Failure> {
        if let HostStep::Echo = step {
            return Ok(Vec::new());
        }
        let model = self.ask_host(host.connection)?;
        match step {
            HostStep::Compare { initial_cluster, .. }
                if initial_cluster.contains(',')
                    && model.machines[host.connection].forces_new_cluster =>
            {
                Err(Failure::refused(format!("m{}: etcd has --force-new-cluster", host.connection)))
            }
            HostStep::Measure { compact, .. } => model.check_quota(*compact).map(|()| Vec::new()),
            _ => Ok(Vec::new()),
        }
    }

    fn change_host(&self, _: &Permit, host: &Host, change: HostChange) -> Result<Vec<u8>, Failure> {
        let at = host.connection;
        let none = |()| Vec::new();
        match change {
            HostChange::Step(step) => {
                let reply = self.change(at, |model| Self::run_step(model, at, &step));
                let is_discard = matches!(step, HostStep::Discard { .. });
                self.model.lock().command.died.extend((is_discard && reply.is_err()).then_some(at));
                reply
            }
            HostChange::Replace(urls) => {
                let mut options = RecoverOptions {
                    yes: true,
                    ready_timeout: self.goal.options.ready_timeout,
                    ..Default::default()
                };
                options.data.accept_loss = true;
                let goal = Goal {
                    intent: Intent::Replace,
                    options,
                    has_local_member: true,
                    catch_up_timeout: self.goal.catch_up_timeout,
                    ..Goal::default()
                };
                drop(self.call_host(at)?);
                let there = SimulatedWorld {
                    goal: &goal,
                    here: at,
                    endpoints: &addresses(&urls).into(),
                    ..*self
                };
                engine::run(&there, self.ui, goal.clone()).map(|_| Vec::new())
            }
            HostChange::SetAside => self.change(at, |model| {
                let number = model.unique();
                let id = model.machines[at].replacement_id(number);
                model.machines[at].put_fence(&id).map(none)
            }),
            HostChange::Join(expected, _) => self.change(at, |model| {
                (model.machines[at].fence, model.machines[at].is_unreadable) = (None, false);
                model.start_step(at, true);
                let is_it =
                    model.machines[at].is_running && model.data(at).member == expected.member;
                is_it.then(Vec::new).ok_or_else(|| Failure::new(Code::Failed, "etcd did not start"))
            }),
            HostChange::PutBack(_) => self.change(at, |model| {
                let id = model.machines[at].replacement_id(0);
                model.undo_step(at, &id, crate::member::StateAfterUndo::Started).map(none)
            }),
        }
    }

    fn build_on(
        &self,
        _: &Permit,
        hosts: &[&Host],
        step: &HostStep,
        restore: &RestoreOptions,
    ) -> Result<Vec<Vec<u8>>, Failure> {
        let stage = |host: &&Host| {
            self.change(host.connection, |model| self.stage(model, host.connection, step, restore))
        };
        for_each(self, hosts, stage).into_iter().collect()
    }

    fn is_listening(&self, peer_urls: &[String]) -> bool {
        let (model, at) = (self.model.lock(), address_in(&peer_urls[0]));
        model.machines[at].is_running && model.reaches(self.here, at)
    }

    fn recorded_peers(&self) -> Vec<String> {
        Vec::new()
    }

    fn earlier_peer_lists(&self) -> Vec<Vec<String>> {
        Vec::new()
    }

    fn query(
        &self,
        via: Option<&Host>,
        endpoints: &[String],
        query: Query,
    ) -> Result<Reply, Failure> {
        let from = via.map_or(self.here, |host| host.connection);
        let mut model = self.ask_host(from)?;
        let endpoints = self.endpoints(&model, from, endpoints);
        self.ask_etcd(&mut model, |model| model.answer(from, &endpoints, &query))
    }

    fn change_cluster(
        &self,
        _: &Permit,
        via: Option<&Host>,
        endpoints: &[String],
        change: Change,
    ) -> Result<(), Failure> {
        let from = via.map_or(self.here, |host| host.connection);
        self.change(from, |model| {
            let server = model.server(from, &self.endpoints(model, from, endpoints))?;
            let address = match &change {
                Change::AddLearner(urls) | Change::UpdatePeerUrls(_, urls) => address_in(&urls[0]),
                _ => server,
            };
            if model.machines[server].is_unrelated {
                model.fail("Rekindle changed an unrelated cluster", format!("{change:?}"));
            }
            let group = model.group_of(server).unwrap().clone();
            if matches!(change, Change::AddLearner(_))
                && !model.command.accepts_loss
                && group.iter().any(|at| model.data(*at).has_skipped)
            {
                model
                    .fail("a new member copied the data of diverged members", format!("{group:?}"));
            }
            model.change_members(&group, &change, address)
        })
    }

    fn offer_endpoints(&self, reports: &[&HostReport]) {
        let mut endpoints = self.endpoints.lock();
        if endpoints.len() == 1 {
            let others =
                reports.iter().map(|it| address_in(&it.peer_urls[0])).filter(|at| *at != self.here);
            endpoints.extend(others);
        }
    }

    fn open_backup(
        &self,
        location: &Path,
        _: &PointOptions,
        _: &[MemberEvidence],
    ) -> Result<Backup, Failure> {
        let mut model = self.call_archive()?;
        let point = model.point(location)?;
        let is_latest = location == Path::new(ARCHIVE);
        let name = if is_latest {
            format!("{ARCHIVE}@{}", model.archive.as_ref().unwrap().len() - 1)
        } else {
            location.display().to_string()
        };
        let revision = point.writes.len() as i64 + 1;
        let voters_at = |point: &Point| {
            let (learners, likely) =
                point.members.iter().partition::<Vec<_>, _>(|member| member.is_learner);
            let [learners, likely] =
                [learners, likely].map(|members| members.into_iter().map(voter).collect());
            VotersAt {
                revision: point.writes.len() as i64 + 1,
                voters: VoterSets { likely, learners, ..VoterSets::default() },
            }
        };
        let latest = model.point(Path::new(ARCHIVE)).unwrap_or_else(|_| point.clone());
        let later = latest.writes.len() - shared_part(&latest.writes, &point.writes);
        let later_changes = Vec::from_iter(
            (later > 0).then(|| format!("{later} revisions in the archive will be lost")),
        );
        model.told.later_writes.extend(later_changes.iter().map(|line| (line.clone(), later)));
        Ok(Backup {
            cluster: Some(point.cluster),
            size_max: 1,
            later_changes,
            is_explicit: !is_latest && !self.goal.options.data.unless_newer,
            restore: RestoreOptions {
                source: Some(name.clone().into()),
                ..RestoreOptions::default()
            },
            voters: vec![voters_at(&point), voters_at(&latest)],
            ..Backup::new(name, revision)
        })
    }

    fn read_history(
        &self,
        copy: DataCopy<'_>,
        request: HistoryRequest,
    ) -> Result<HistoryReply, Failure> {
        let writes = match copy {
            DataCopy::Backup(backup) => {
                self.call_archive()?.point(Path::new(backup.name.location()))?.writes
            }
            DataCopy::Kept(host, path) => {
                self.ask_host(host.connection)?.kept_point(host.connection, path)?.writes
            }
            DataCopy::Member(host) | DataCopy::Restored(host) => {
                let model = self.ask_host(host.connection)?;
                let machine = &model.machines[host.connection];
                let data = match copy {
                    DataCopy::Member(_) => machine.old_data(machine.holder(&self.goal.id)),
                    _ => machine.data.as_ref(),
                };
                let data = data.filter(|data| !data.is_corrupt);
                data.ok_or_else(|| Failure::new(Code::BadData, "the data cannot be read"))?
                    .writes
                    .clone()
            }
        };
        let revision = writes.len() as i64 + 1;
        let mut position = Position::at(revision);
        if let HistoryRequest::Sample { after, until } = request {
            let sampled = (2..).zip(writes).filter(|(at, _)| Window { after, until }.samples(*at));
            let is_blind = self.model.lock().assumption == Some(Assumption::OneHistory);
            sampled
                .for_each(|(at, write)| position.add_digest(at, if is_blind { 0 } else { write }));
        }
        Ok(HistoryReply { revision, position, ..HistoryReply::default() })
    }

    fn read_archives(
        &self,
        cluster: &ClusterView,
        _: &[MemberEvidence],
        _: Option<&Backup>,
    ) -> Vec<Result<Archived, Failure>> {
        if self.model.lock().archive.is_none() || cluster.id.is_none() {
            return Vec::new();
        }
        let read = |model: MutexGuard<'_, Model>| {
            let own = model.archive.iter().flatten().rfind(|it| Some(it.cluster) == cluster.id);
            let expected = model.expected_history(cluster);
            let writes = (2..).zip(model.latest_point().into_iter().flat_map(|it| &it.writes));
            let last = writes.last().map(|(revision, &digest)| Write {
                revision,
                created: revision,
                key: Vec::new(),
                digest,
            });
            Archived {
                expected,
                left: None,
                continued: expected.map(|end| (end, Ok(Vec::from_iter(last)))),
                newest: own.map(|point| (point.writes.len() as i64 + 1, moment(point.time))),
            }
        };
        vec![self.call_archive().map(read)]
    }

    fn check_archive(&self, options: &RestoreOptions, _: bool) -> Result<(), Failure> {
        self.call_archive()?.check_quota(options.revisions.compact)
    }

    fn can_read_backup(&self, origin: &Origin) -> bool {
        let read = |location| self.call_archive().ok()?.point(Path::new(location)).ok();
        let point = origin.location.as_ref().and_then(read);
        point.is_some_and(|point| point.writes.len() as i64 + 1 == origin.revision)
    }

    fn fetch(&self, name: String, what: Fetch<'_>) -> Result<Backup, Failure> {
        let point = match what {
            Fetch::Step(host, HostStep::Send { kept: Some(path), .. }) => {
                self.call_host(host.connection)?.kept_point(host.connection, &path)?
            }
            Fetch::Step(host, HostStep::Send { id, .. }) => {
                let model = self.call_host(host.connection)?;
                let data = model.machines[host.connection].operations[&id]
                    .set_aside
                    .clone()
                    .flatten()
                    .unwrap();
                Point {
                    cluster: data.cluster,
                    writes: data.writes,
                    members: data.members,
                    time: model.clock,
                }
            }
            Fetch::Archive(restore) => {
                self.call_archive()?.point(restore.source.as_deref().unwrap())?
            }
            _ => return Err(Failure::new(Code::BadData, "no key can be salvaged")),
        };
        let mut model = self.call()?;
        model.files.push(point);
        Ok(Backup {
            file: Some((model.files.len() - 1).to_string().into()),
            ..Backup::new(name, 0)
        })
    }

    fn is_superseded(&self, _: u64) -> bool {
        false
    }

    fn note(&self, note: Note<'_>) -> bool {
        let Ok(mut model) = self.call() else { return false };
        match note {
            Note::Begun(goal) => {
                _ = model.records.insert((self.here, goal.id.clone()), goal.clone());
            }
            Note::Ended => _ = model.records.remove(&(self.here, self.goal.id.clone())),
            Note::Decided(..) if model.is_archive_down => return false,
            // With the history record, the latest point is the one that the cluster continues.
            Note::Decided(decision, ..) => {
                if decision.event == HistoryEvent::Rollback {
                    model.give_up_backups(decision);
                }
                model.back_up();
            }
            Note::Recovered => {}
        }
        true
    }

    fn advise(&self, remedy: &Remedy, _: &ClusterView) -> Advice {
        remedy.parts().iter().fold(Advice::default(), |advice, part| match part {
            Part::Complete(complete) => advice.then(complete.clone()),
            Part::Command { action, .. } => {
                advice.then(command(*action, "ID").purpose(action.purpose()))
            }
        })
    }

    fn health_text(&self) -> String {
        String::new()
    }

    fn on_claims(&self, claims: &[Claim]) {
        self.model.lock().told.claims.extend_from_slice(claims);
    }

    fn on_objections(&self, objections: &[Objection]) {
        self.model.lock().told.objections.extend_from_slice(objections);
    }

    fn now(&self) -> Moment {
        moment(self.elapsed())
    }

    fn elapsed(&self) -> Duration {
        self.model.lock().clock
    }

    fn pause(&self, time: Duration) -> Result<(), Failure> {
        self.call().map(|mut model| model.clock += time)
    }

    fn concurrently(&self, count: usize, task: &(dyn Fn(usize) + Sync)) {
        let mut pending: Vec<_> = (0..count).collect();
        while !pending.is_empty() {
            let next = self.model.lock().below(pending.len());
            task(pending.swap_remove(next));
        }
    }
}

/// The command for an action of a remedy. `subject` is the ID of an unfinished recovery, or a restore point.
pub(super) fn command(action: Action, subject: &str) -> ShellCommand {
    let line = match action {
        Action::Replace => "replace".to_owned(),
        Action::Recover => "recover --all-members".to_owned(),
        Action::RecoverNewest => "recover --all-members --allow-healthy-cluster".to_owned(),
        Action::RecoverFarthest => {
            format!("recover --all-members {subject} --unless-newer --allow-healthy-cluster")
        }
        Action::RecoverResume => format!("recover --resume={subject}"),
        other => format!("{other:?}"),
    };
    ShellCommand::new("rekindle").args(line.split(' '))
}
