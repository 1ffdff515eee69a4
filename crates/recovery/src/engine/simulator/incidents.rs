//! The life of a deployment: its setup, ordinary administration, and up to three incidents.

#![cfg(test)]

use super::administrator::Administrator;
use super::etcd::Data;
use super::host::{Machine, address_in};
use super::model::{Model, Point};
use crate::etcd_calls::{Change, ClusterView};
use crate::health::ObservedCluster;
use crate::test_history::history_end;
use parking_lot::Mutex;
use rekindle_archive::points::{Decision, DecisionSource, HistoryEnd};

/// The machine without etcd, and the one with the unrelated cluster.
pub(super) const BASTION: usize = 0;
pub(super) const UNRELATED: usize = 1;

pub(super) fn live(model: &Mutex<Model>) {
    model.lock().set_up();
    let mut administrator = Administrator::new(model);
    let incidents = 1 + model.lock().below(3);
    for left in (0..incidents).rev() {
        model.lock().administer();
        if left > 0 || !model.lock().renumber() {
            model.lock().strike();
        }
        if !administrator.handle_incident() || model.lock().fault.is_some() {
            return;
        }
    }
    if model.lock().one_in(3) {
        super::returning::excluded_hosts_return(model, &mut administrator);
    }
}

impl Model {
    pub(super) fn set_up(&mut self) {
        let size = self.pick(&[1, 2, 3, 3, 3, 3, 5]).unwrap();
        let (is_supervised, was_grown) = (self.one_in(2), self.one_in(2));
        (self.is_old_etcd, self.has_own_endpoints) = (self.one_in(2), self.one_in(4));
        self.archive = (!self.one_in(5)).then(Vec::new);
        let on = Machine { has_power: true, is_enabled: true, ..Machine::default() };
        self.machines.push(Machine { is_bastion: true, ..on.clone() });
        self.machines.push(Machine {
            is_unrelated: true,
            is_supervised: true,
            initial_cluster: vec![UNRELATED],
            ..on.clone()
        });
        // kubeadm grows a cluster from a first node that lists only itself.
        let founders: Vec<_> = (2..2 + if was_grown { 1 } else { size }).collect();
        for _ in &founders {
            self.machines.push(Machine {
                is_supervised,
                initial_cluster: founders.clone(),
                ..on.clone()
            });
        }
        founders.iter().for_each(|at| self.start(*at, false));
        self.settle();
        (0..8).for_each(|_| self.write());
        (founders.len()..size).for_each(|_| self.grow(true));
        // Without this draw, the seeds that are listed for their rare states would have others.
        self.one_in(4);
        self.back_up();
        self.has_silent_starts = self.one_in(3);
        self.has_capture = self.archive.is_some() && self.one_in(3);
        let version = if self.is_old_etcd { "3.5.16" } else { "3.6.16" };
        self.tell(format!(
            "{size} members of etcd {version}{}",
            if was_grown { ", grown from one" } else { "" }
        ));
    }

    /// The leader of the cluster that clients rely on.
    pub(super) fn true_leader(&self) -> Option<usize> {
        self.leaders().into_iter().find(|at| self.data(*at).writes.starts_with(&self.truth))
    }

    /// The endpoints in a machine's configuration: its own first, and then none or all that were ever members.
    pub(super) fn configured_endpoints(&self, at: usize) -> Vec<usize> {
        let mut all = self.select(|it| !it.is_bastion && !it.is_unrelated);
        // If etcd is stopped, Rekindle finds the others, or the administrator gives their endpoints.
        all.retain(|other| {
            !self.has_own_endpoints || !self.machines[at].is_running || *other == at
        });
        all.sort_by_key(|other| *other != at);
        all
    }

    pub(super) fn back_up(&mut self) {
        let Some(Data { cluster, writes, members, .. }) =
            self.true_leader().map(|at| self.data(at).clone())
        else {
            return;
        };
        if let Some(points) = self.archive.as_mut().filter(|_| !self.is_archive_down) {
            points.push(Point { cluster, writes, members, time: self.clock });
        }
    }

    /// Makes the latest restore point one of a cluster that was not rolled back. If the hosts have lost the
    /// restored data, the record of the rollback names only the history that continues.
    pub(super) fn give_up_backups(&mut self, rollback: &Decision) {
        let Some(points) = &mut self.archive else { return };
        let continued = match &rollback.source {
            Some(DecisionSource::Member(old)) if old.revision > 0 => Some(old.cluster),
            _ => None,
        };
        let latest = points.last().map(|it| it.cluster);
        let superseded = latest.filter(|it| continued.is_some_and(|old| old != *it));
        self.rolled_back.extend(rollback.cluster.map(|it| it.0).or(superseded));
        let latest = points.iter().rev().find(|it| !self.rolled_back.contains(&it.cluster));
        points.extend(latest.cloned());
    }

    /// The history that the archive expects a running cluster to continue. It expects none of a restored
    /// cluster that it does not know.
    pub(super) fn expected_history(&self, cluster: &ClusterView) -> Option<HistoryEnd> {
        let latest = self.latest_point().filter(|_| !self.is_archive_down)?;
        let is_known = self.archive.iter().flatten().any(|point| Some(point.cluster) == cluster.id);
        (!cluster.is_restored || is_known)
            .then(|| history_end(latest.cluster, latest.writes.len() as i64 + 1))
    }

    /// That history, if the observed cluster has left it.
    pub(super) fn left_history(&self, observed: &ObservedCluster) -> Option<HistoryEnd> {
        let cluster = ClusterView::of(observed);
        let data = self.data(address_in(cluster.healthy().next()?.endpoint.as_ref()?));
        let has_left = !data.writes.starts_with(&self.latest_point()?.writes);
        let is_comparable = observed.divergence.is_none() && !observed.is_split();
        self.expected_history(&cluster).filter(|_| has_left && is_comparable)
    }

    /// Adds a new machine with settings for the members `peers`.
    fn add_machine(&mut self, peers: &[usize]) -> usize {
        let at = self.machines.len();
        let initial_cluster = peers.iter().copied().chain([at]).collect();
        let is_supervised = self.machines[2].is_supervised;
        self.machines.push(Machine {
            has_power: true,
            is_supervised,
            initial_cluster,
            has_joined: true,
            ..Machine::default()
        });
        at
    }

    /// Provides a machine under a new name for a member that is gone.
    pub(super) fn provide_successor(&mut self) -> Option<usize> {
        let group = self.group_of(self.true_leader()?)?.clone();
        let is_any_gone =
            self.data(group[0]).members.iter().any(|member| self.machines[member.address].is_gone);
        (is_any_gone && self.one_in(2)).then(|| self.add_machine(&group))
    }

    fn grow(&mut self, promotes: bool) {
        let Some(group) = self.true_leader().and_then(|at| self.group_of(at)).cloned() else {
            return;
        };
        let at = self.add_machine(&group);
        if self.change_members(&group, &Change::AddLearner(Vec::new()), at).is_err() {
            return self.cut_power(at, true);
        }
        self.start_step(at, true);
        self.settle();
        let (group, id) = (self.group_of(at).unwrap().clone(), self.data(at).member);
        if promotes {
            self.change_members(&group, &Change::Promote(id), at).unwrap();
        }
        self.settle();
    }

    /// What happens to a healthy cluster between incidents.
    fn administer(&mut self) {
        for _ in 0..self.below(5) {
            let Some(group) = self.true_leader().and_then(|at| self.group_of(at)).cloned() else {
                return;
            };
            let at = self.pick(&group).unwrap();
            let event = match self.below(12) {
                0 | 1 if group.len() < 5 => {
                    let promotes = !self.one_in(4);
                    (0..=self.below(2)).for_each(|_| self.grow(promotes));
                    "the cluster grows".to_owned()
                }
                2 if self.data(at).voters().count() > 2 => {
                    self.change_members(&group, &Change::Remove(self.data(at).member), at).unwrap();
                    (self.machines[at].is_enabled, self.machines[at].is_retired) = (false, true);
                    format!("m{at} is removed, and its host stays on")
                }
                3 => {
                    let emptied = if self.one_in(2) { vec![at] } else { group };
                    let operations = emptied.iter().flat_map(|at| {
                        self.machines[*at].operations.keys().map(|id| (*at, id.clone()))
                    });
                    for (at, id) in operations.collect::<Vec<_>>() {
                        self.machines[at].operations.get_mut(&id).unwrap().set_aside = None;
                    }
                    format!("the old data on {emptied:?} is deleted")
                }
                4 | 5 => {
                    group.iter().for_each(|at| {
                        self.machines[*at].disk_image = self.machines[*at].data.clone();
                    });
                    "the disks are imaged".to_owned()
                }
                6 if group.len() > 1 => {
                    self.machines[at].forces_new_cluster = true;
                    format!("force-new-cluster is left in the settings of m{at}")
                }
                7 if self.one_in(2) => {
                    self.has_old_password = true;
                    "the password is changed".to_owned()
                }
                8 if self.one_in(4) => {
                    self.is_near_quota = true;
                    "the history fills the quota".to_owned()
                }
                _ => {
                    self.back_up();
                    "a backup is taken".to_owned()
                }
            };
            self.tell(event);
            self.settle();
            (0..self.below(6)).for_each(|_| self.write());
        }
    }

    pub(super) fn cut_power(&mut self, at: usize, for_good: bool) {
        let machine = &mut self.machines[at];
        (machine.has_power, machine.is_running, machine.is_gone) = (false, false, for_good);
        // Only Rekindle starts such a member.
        machine.is_enabled &= !machine.forces_new_cluster;
        self.settle();
        self.accept_destruction();
    }

    /// May give all members new addresses, at which etcd starts again. Returns whether it has.
    pub(super) fn renumber(&mut self) -> bool {
        let members = self.select(|it| it.is_running && !it.is_unrelated);
        let is_plain = self.machines.iter().all(|it| !it.forces_new_cluster);
        if members.iter().any(|at| self.data(*at).voters().count() < 2)
            || !is_plain
            || !self.one_in(30)
        {
            return false;
        }
        let moved = Vec::from_iter(self.machines.len()..self.machines.len() + members.len());
        for at in members {
            let left = Machine {
                is_gone: true,
                moved_to: Some(self.machines.len()),
                ..Machine::default()
            };
            let machine = std::mem::replace(&mut self.machines[at], left);
            self.machines.push(Machine { initial_cluster: moved.clone(), ..machine });
        }
        self.settle();
        let state = self.describe();
        self.tell(format!("All members have new addresses. {state}"));
        true
    }

    /// An incident, after which clients may write to whatever serves.
    fn strike(&mut self) {
        let members: Vec<_> = self.select(|it| it.is_running && !it.is_unrelated);
        let kind = self.below(12);
        match kind {
            0 => self.revert(&members),
            1 => {}
            _ => self.damage_some(&members),
        }
        self.settle();
        self.accept_destruction();
        if kind == 1 || self.one_in(4) {
            self.disturb(&members);
        }
        self.let_clients_write();
        let state = self.describe();
        self.tell(state);
    }

    /// Clients may take a cluster that was set back past its earlier revision.
    pub(super) fn let_clients_write(&mut self) {
        let busy = self.pick(&[0, 2, 5, 40]).unwrap();
        (0..busy).for_each(|_| self.write());
    }

    /// Sets all members back and starts them, so that only the archive has the later writes.
    pub(super) fn revert(&mut self, members: &[usize]) {
        let images: Vec<_> = members.iter().map(|at| self.machines[*at].data.clone()).collect();
        (0..=self.below(8)).for_each(|_| self.write());
        self.back_up();
        for (at, data) in members.iter().zip(images) {
            let machine = &mut self.machines[*at];
            (machine.data, machine.is_running, machine.forces_new_cluster) = (data, false, false);
        }
        members.iter().for_each(|at| self.start_step(*at, false));
        self.tell("all machines are reverted");
    }

    fn damage_some(&mut self, members: &[usize]) {
        let spared = self.pick(&[0, 1, 3]).unwrap();
        let has_other_victim = self.one_in(2);
        let mut damage = self.below(8);
        for &at in members {
            if self.below(4) < spared {
                continue;
            }
            damage = if has_other_victim { self.below(8) } else { damage };
            let event = self.damage(at, damage, members.len());
            self.tell(format!("m{at} {event}"));
        }
        if self.one_in(3) {
            // An administrator or a reboot starts what can start.
            let stopped = self
                .select(|it| !it.is_running && it.has_power && !it.is_bastion && it.data.is_none());
            stopped
                .into_iter()
                .filter(|at| members.contains(at))
                .for_each(|at| self.start_step(at, false));
        }
    }

    pub(super) fn damage(&mut self, at: usize, kind: usize, members: usize) -> &'static str {
        let is_any_diverged =
            self.machines.iter().flat_map(|it| &it.data).any(|data| data.has_skipped);
        let machine = &mut self.machines[at];
        if kind == 7
            && members > 2
            && !is_any_diverged
            && machine.data.as_ref().is_some_and(|it| it.writes.len() > 1)
        {
            machine.data.iter_mut().for_each(|data| data.has_skipped = true);
            return "skips a write";
        }
        machine.is_running = false;
        machine.is_enabled &= !machine.forces_new_cluster;
        match kind {
            0 => {
                machine.data = None;
                "loses its data directory"
            }
            1 => {
                (machine.data, machine.operations, machine.is_left_out) = Default::default();
                machine.copies.clear();
                "loses its disk"
            }
            2 => {
                machine.data.iter_mut().for_each(|data| data.is_corrupt = true);
                "has corrupt data"
            }
            3 if machine.disk_image.is_some() => {
                machine.data.clone_from(&machine.disk_image);
                machine.is_enabled = false;
                "is set back"
            }
            4 | 5 => {
                (machine.has_power, machine.is_gone) = (false, kind == 5);
                if kind == 5 { "is gone for good" } else { "loses power" }
            }
            _ => {
                machine.is_enabled = false;
                "crashes"
            }
        }
    }
}
