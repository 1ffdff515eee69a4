//! A simulated host, and the steps of `rekindle on-host` on it.

#![cfg(test)]

use super::copies::MarkedData;
use super::etcd::{Data, Listed};
use super::model::{Model, Point};
use crate::etcd_calls::Write;
use crate::member::built::Stopped;
use crate::member::copies::CopyState;
use crate::member::data_dir::DataDirState;
use crate::member::fault::DataFault;
use crate::member::join::can_take_over;
use crate::member::{
    HostReport, MemberDataReport, MemberIdentity, RestoredData, StagedSummary, StateAfterUndo,
};
use crate::plan::recover::Voter;
use rekindle_archive::points::MemberEvidence;
use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_protocol::exit::Code;
use rekindle_protocol::restore_job::EmptyStart;
use std::collections::BTreeMap;
use std::time::Duration;

/// A host, with its settings, its etcd process and its disk.
#[derive(Clone, Debug, Default)]
pub(super) struct Machine {
    pub has_power: bool,
    pub is_gone: bool,
    /// Whether its member was removed on purpose. Its data does not count as a copy.
    pub is_retired: bool,
    /// The new address of the machine that has left this one.
    pub moved_to: Option<usize>,
    /// Whether it has no etcd and no client certificate.
    pub is_bastion: bool,
    /// Whether it belongs to a second, unrelated cluster.
    pub is_unrelated: bool,
    /// Whether a supervisor starts etcd whenever it is enabled and not blocked.
    pub is_supervised: bool,
    pub is_enabled: bool,
    pub is_blocked: bool,
    pub is_running: bool,
    /// Whether its etcd has been part of a quorum since its start.
    pub has_served: bool,
    /// Until this time, its etcd answers no request.
    pub stalled_until: Duration,
    /// Whether a partition separates it from the machines without this mark.
    pub is_cut_off: bool,
    /// Whether reading its data fails with an I/O error. The data is intact.
    pub is_unreadable: bool,
    /// The addresses in `--initial-cluster`.
    pub initial_cluster: Vec<usize>,
    /// Whether its settings have `--initial-cluster-state=existing`.
    pub has_joined: bool,
    pub forces_new_cluster: bool,
    /// The length of the log that the present leader has seen it acknowledge.
    pub acknowledged: usize,
    pub data: Option<Data>,
    /// An earlier state of the disk, to which it can be set back.
    pub disk_image: Option<Data>,
    pub fence: Option<String>,
    pub is_left_out: bool,
    /// What each operation has left on the disk.
    pub operations: BTreeMap<String, Operation>,
    pub copies: Vec<MarkedData>,
}

/// The files of one operation on one host.
#[derive(Clone, Debug, Default)]
pub(super) struct Operation {
    pub was_running: Option<bool>,
    pub was_serving: bool,
    /// The directory that was moved aside, which may be empty. `None` if there is none.
    pub set_aside: Option<Option<Data>>,
    pub chosen_backup: Option<String>,
    pub participants: Option<String>,
    pub staged: Option<Data>,
    /// The ID of the restored cluster.
    pub cluster: Option<u64>,
    /// The summary of data that was staged beside etcd.
    pub prepared: Option<StagedSummary>,
    /// The label of the source, the summary, and a number that orders the operations.
    pub restored: Option<(String, StagedSummary, u32)>,
}

pub(super) fn peer_url(address: usize) -> String {
    format!("http://h{address}:2380")
}

pub(super) fn client_url(address: usize) -> String {
    format!("http://h{address}:2379")
}

/// The address in a URL or a value of `--host`.
pub(super) fn address_in(text: &str) -> usize {
    text.trim_start_matches("http://")
        .trim_start_matches('h')
        .split(':')
        .next()
        .unwrap()
        .parse()
        .unwrap()
}

pub(super) fn voter(member: &Listed) -> Voter {
    Voter {
        id: member.id,
        name: format!("m{}", member.address),
        peer_urls: vec![peer_url(member.address)],
    }
}

pub(super) fn hash(writes: &[u32]) -> u32 {
    writes.iter().fold(1, |hash, write| hash.wrapping_mul(31).wrapping_add(*write))
}

impl Machine {
    /// The data that is in place, or that the present fence has moved aside.
    pub(super) fn live_copies(&self) -> impl Iterator<Item = &Data> + Clone {
        let fenced = self.fence.as_ref().and_then(|id| self.operations.get(id));
        self.data.iter().chain(fenced.into_iter().flat_map(|it| it.set_aside.iter().flatten()))
    }

    /// The data as it was before the operation `id`, if it can be read.
    pub(super) fn old_data(&self, id: &str) -> Option<&Data> {
        let set_aside = self.operations.get(id).and_then(|operation| operation.set_aside.as_ref());
        let is_readable = self.fence.as_ref().is_none_or(|own| own == id) && !self.is_unreadable;
        set_aside.unwrap_or(&self.data).as_ref().filter(|_| is_readable)
    }

    /// The ID of an unfinished replacement, or else `id`.
    pub(super) fn holder<'a>(&'a self, id: &'a str) -> &'a str {
        self.fence.as_deref().filter(|other| can_take_over(other)).unwrap_or(id)
    }

    fn stop(&mut self) {
        (self.is_running, self.is_blocked) = (false, true);
    }

    fn check_fence(&self, id: &str) -> Result<(), Failure> {
        match &self.fence {
            Some(other) if other != id => {
                Err(Failure::refused(format!("the data directory is fenced by {other}")))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn is_opened(&self, id: &str) -> bool {
        self.fence.is_none() && self.operations.get(id).is_some_and(|it| it.set_aside.is_some())
    }

    pub(super) fn put_fence(&mut self, id: &str) -> Result<(), Failure> {
        self.check_fence(id)?;
        self.stop();
        if self.fence.replace(id.to_owned()).is_none() {
            self.operations.entry(id.to_owned()).or_default().set_aside = Some(self.data.take());
        }
        Ok(())
    }

    pub(super) fn replacement_id(&self, new: u32) -> String {
        self.fence
            .clone()
            .filter(|id| can_take_over(id))
            .unwrap_or_else(|| format!("replace-{new}"))
    }
}

impl Model {
    /// The reply to `on-host look`. With `reads_running`, the data of a running etcd is read too.
    pub(super) fn report(&self, at: usize, id: &str, reads_running: bool) -> HostReport {
        let machine = &self.machines[at];
        let operation = machine.operations.get(id).cloned().unwrap_or_default();
        let is_activated = operation.restored.is_some() && machine.fence.is_none();
        let fenced_by = machine.fence.clone().filter(|other| other != id);
        let own = machine.old_data(id);
        let is_read = !machine.is_running || is_activated || reads_running;
        let (fault, fault_kind) = match own {
            _ if !is_read => (Some("etcd is running"), Some(FailureKind::DataDirInUse)),
            None if machine.is_unreadable => {
                (Some("Input/output error"), Some(FailureKind::Unknown))
            }
            None => (Some("there is no data"), Some(FailureKind::NotFound)),
            Some(data) if data.is_corrupt => {
                (Some("the database is corrupt"), Some(FailureKind::CorruptDatabase))
            }
            Some(_) => (None, None),
        };
        let mut report = HostReport::default();
        (report.name, report.peer_urls) = (format!("m{at}"), vec![peer_url(at)]);
        report.is_running = machine.is_running;
        report.was_running = operation.was_running;
        report.restored_from = operation.restored.as_ref().map(|it| it.0.clone());
        report.data = own.filter(|_| is_read).map(data_report);
        (report.is_activated, report.fenced_by) = (is_activated, fenced_by);
        report.summary = operation.restored.as_ref().map(|it| it.1.clone());
        report.fault = fault.zip(fault_kind).map(|(message, kind)| DataFault {
            message: message.to_owned(),
            kind,
            is_unreadable: machine.is_unreadable,
            corrupt_wal_index: None,
        });
        for data in report.data.iter_mut().filter(|_| self.has_stale_lists) {
            data.members.push(Voter { id: u64::MAX, ..Voter::default() });
        }
        report.has_moved = report.data.is_some() && own.is_some_and(|data| data.has_moved_to(at));
        self.with_disk_facts(report, at, id)
    }

    /// Adds what a host knows without reading all of its data.
    fn with_disk_facts(&self, mut report: HostReport, at: usize, id: &str) -> HostReport {
        let (machine, is_activated) = (&self.machines[at], report.is_activated);
        let operation = machine.operations.get(id).cloned().unwrap_or_default();
        let in_place = machine.data.as_ref();
        let holder = machine.holder(id);
        let own = machine.old_data(holder);
        report.participants.clone_from(&operation.participants);
        report.is_left_out = machine.is_left_out;
        (report.copies, report.was_serving) = (machine.reported_copies(id), operation.was_serving);
        report.client_urls = vec![client_url(at)];
        report.spare_bytes = if self.is_near_quota { 0 } else { u64::MAX };
        report.is_prepared = operation.prepared.is_some() && operation.was_running.is_none();
        report.restored_cluster = in_place.filter(|_| is_activated).map(|data| data.cluster);
        report.evidence = own.map(|data| MemberEvidence {
            member: data.member,
            voters: data.voters().count(),
            ..MemberEvidence::of_status(data.cluster, data.revision())
        });
        report.contents = Some(match in_place {
            _ if machine.fence.is_some() => DataDirState::Fenced,
            Some(data) => DataDirState::Member(data.member),
            None => DataDirState::Empty,
        });
        report.contents.take_if(|it| machine.is_unreadable && *it != DataDirState::Fenced);
        report.is_founded_alone =
            own.is_some_and(|it| it.members.len() == 1 && it.removed.is_empty() && !it.is_restored);
        let restores = machine.operations.iter().filter(|(id, _)| !can_take_over(id));
        report.predecessors = restores
            .flat_map(|(_, it)| it.set_aside.iter().flatten())
            .map(|it| it.cluster)
            .collect();
        report.set_aside = format!("data.fenced-{holder}").into();
        let last = own.and_then(|data| Some((data.writes.len() as i64 + 1, *data.writes.last()?)));
        report.writes = Vec::from_iter(last.map(|(revision, digest)| Write {
            revision,
            created: revision,
            key: Vec::new(),
            digest,
        }));
        report.chosen_backup = operation.chosen_backup.clone().map(Into::into);
        report.initial_peers = machine
            .initial_cluster
            .iter()
            .filter(|it| **it != at)
            .map(|it| peer_url(*it))
            .collect();
        report.empty_start = if machine.has_joined {
            EmptyStart::Joins
        } else {
            EmptyStart::Token(u32::from(machine.is_unrelated).to_string())
        };
        report.forces_new_cluster = machine.forces_new_cluster.then(|| "its settings".to_owned());
        report.restored =
            operation.restored.as_ref().filter(|_| is_activated).map(|(_, summary, order)| {
                let later = machine
                    .operations
                    .iter()
                    .filter(|(_, it)| it.restored.as_ref().is_some_and(|it| it.2 > *order));
                RestoredData {
                    voters: in_place.iter().flat_map(|data| data.voters()).map(voter).collect(),
                    has_writes: in_place.is_none_or(|data| data.revision() != summary.revision),
                    has_served: in_place.is_none_or(|data| data.log.len() > data.members.len()),
                    lacks_old_data: operation.set_aside.is_none(),
                    later_recovery: later.map(|(id, _)| id.clone()).next_back(),
                }
            });
        report
    }

    pub(super) fn fence_step(&mut self, at: usize, id: &str) -> Result<(), Failure> {
        let machine = &mut self.machines[at];
        machine.check_fence(id)?;
        if machine.is_opened(id) {
            return Ok(());
        }
        let runs = if machine.is_supervised {
            machine.is_enabled && !machine.is_blocked
        } else {
            machine.is_running
        };
        machine.operations.entry(id.to_owned()).or_default().was_running.get_or_insert(runs);
        machine.put_fence(id)
    }

    /// The second half of `on-host fence --prepared`.
    pub(super) fn adopt_step(&mut self, at: usize, id: &str, from: &str) -> Stopped {
        let order = self.unique();
        let operation = self.machines[at].operations.entry(id.to_owned()).or_default();
        let staged = operation.prepared.take();
        operation.restored = staged.clone().map(|summary| (from.to_owned(), summary, order));
        let old = operation.set_aside.iter().flatten().next();
        Stopped {
            staged,
            revision: old.map_or(0, Data::revision),
            members: old.iter().flat_map(|data| &data.members).map(|member| member.id).collect(),
        }
    }

    /// Restores `point`. `members` are the addresses of the new cluster. Without
    /// the label `from`, the host is not fenced. With `member_token`, only the cluster ID is new.
    pub(super) fn stage_step(
        &mut self,
        at: usize,
        id: &str,
        from: Option<&str>,
        members: &[usize],
        member_token: Option<u32>,
        point: Point,
    ) -> Result<StagedSummary, Failure> {
        let order = self.unique();
        let machine = &mut self.machines[at];
        machine.check_fence(id)?;
        let is_opened = machine.is_opened(id);
        let operation = machine.operations.entry(id.to_owned()).or_default();
        if let Some((_, summary, _)) = operation.restored.as_ref().filter(|_| is_opened) {
            return Ok(summary.clone());
        }
        let token = id.rsplit('-').next().unwrap().parse().unwrap();
        let data = Data {
            cluster: Data::founding(members, at, token).cluster,
            writes: point.writes,
            is_restored: true,
            ..Data::founding(members, at, member_token.unwrap_or(token))
        };
        let summary = StagedSummary {
            revision: data.revision(),
            compact_revision: -1,
            hash: hash(&data.writes),
            kinds: BTreeMap::new(),
        };
        operation.cluster = Some(data.cluster);
        (operation.staged, operation.prepared) =
            (Some(data), from.is_none().then(|| summary.clone()));
        operation.restored = from.map(|from| (from.to_owned(), summary.clone(), order));
        Ok(summary)
    }

    pub(super) fn open_step(&mut self, at: usize, id: &str) -> Result<MemberIdentity, Failure> {
        let machine = &mut self.machines[at];
        machine.check_fence(id)?;
        if !machine.is_opened(id) {
            let staged = machine
                .operations
                .get_mut(id)
                .filter(|_| machine.fence.is_some())
                .and_then(|it| it.staged.take());
            machine.data = Some(
                staged
                    .ok_or_else(|| Failure::refused("no new data directory has been prepared"))?,
            );
            (machine.fence, machine.is_unreadable) = (None, false);
            machine.move_copies(id, Some(CopyState::Staged), None);
        }
        self.start_step(at, false);
        let data = self.machines[at].data.as_ref().filter(|data| !data.is_corrupt);
        let identity =
            data.map(|data| MemberIdentity { cluster: data.cluster, member: data.member });
        identity.ok_or_else(|| Failure::new(Code::Failed, "etcd did not start"))
    }

    /// Allows etcd to start, and starts it.
    pub(super) fn start_step(&mut self, at: usize, joins: bool) {
        let machine = &mut self.machines[at];
        (machine.is_blocked, machine.is_enabled, machine.is_left_out) = (false, true, false);
        self.start(at, joins);
    }

    pub(super) fn restart_step(&mut self, at: usize) -> Result<(), Failure> {
        let machine = &self.machines[at];
        if machine.is_left_out || machine.data.as_ref().is_none_or(|data| data.is_corrupt) {
            return Err(Failure::refused(
                "cannot start etcd, because the member has no usable data",
            ));
        }
        self.start_step(at, false);
        Ok(())
    }

    pub(super) fn undo_step(
        &mut self,
        at: usize,
        id: &str,
        then: StateAfterUndo,
    ) -> Result<(), Failure> {
        let machine = &mut self.machines[at];
        if machine.check_fence(id).is_ok() {
            machine.roll_back_copies(id);
        }
        let was_running = machine.operations.get(id).and_then(|operation| operation.was_running);
        if was_running.is_none()
            && then == StateAfterUndo::AsBefore
            && machine.fence.as_deref() != Some(id)
        {
            machine.operations.retain(|other, it| other != id || it.prepared.is_none());
            return Ok(());
        }
        machine.check_fence(id)?;
        if let Some(old) = machine.operations.remove(id).and_then(|operation| operation.set_aside) {
            machine.stop();
            (machine.data, machine.fence, machine.acknowledged) = (old, None, 0);
        }
        match (then, was_running) {
            (StateAfterUndo::Stopped, _) => {
                machine.stop();
                machine.is_left_out = true;
            }
            (StateAfterUndo::Started, _) | (_, Some(true)) if machine.data.is_some() => {
                self.start_step(at, false);
            }
            _ => (machine.is_blocked, machine.is_enabled) = (false, false),
        }
        Ok(())
    }
}

fn data_report(data: &Data) -> MemberDataReport {
    let first = if data.is_restored { 2 } else { 1 };
    let last = first + data.log.len() as u64 - 1;
    MemberDataReport {
        cluster: data.cluster,
        member: data.member,
        first,
        restored: data.is_restored,
        prints: (first..).zip(data.log.iter().copied()).collect(),
        last_term: 2,
        last_index: last,
        applied: last,
        revision: data.revision(),
        sound: !data.is_corrupt,
        members: data.voters().map(voter).collect(),
        learners: data.members.iter().filter(|member| member.is_learner).map(voter).collect(),
        ..MemberDataReport::default()
    }
}
