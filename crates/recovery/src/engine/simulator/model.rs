//! The state of a simulated deployment, and the invariants that hold at every moment.

#![cfg(test)]

use super::Fault;
use super::etcd::{Data, Listed};
use super::exemptions::Exemption;
use super::host::Machine;
use super::invariants::Command;
use super::told::Told;
use crate::engine::Goal;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The writes of a history, in order. Each number is written only once.
pub(super) type History = Vec<u32>;

/// The number of writes with which both histories begin.
pub(super) fn shared_part(history: &[u32], other: &[u32]) -> usize {
    history.iter().zip(other).take_while(|(own, other)| own == other).count()
}

/// A restore point of the archive.
#[derive(Clone, Debug)]
pub(super) struct Point {
    pub cluster: u64,
    pub writes: History,
    pub members: Vec<Listed>,
    pub time: Duration,
}

/// A wrong assumption that the survey can be given, to show that an invariant finds its harm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Assumption {
    /// A member that does not answer in time is down.
    SilenceIsDeath,
    /// All copies have the same write at the same revision.
    OneHistory,
}

/// Everything that exists in one seed.
#[derive(Clone, Default)]
pub(super) struct Model {
    random: u64,
    next_number: u32,
    pub clock: Duration,
    pub story: Vec<String>,
    pub assumption: Option<Assumption>,
    pub fault: Option<Fault>,
    pub exemptions: BTreeSet<Exemption>,
    /// The index of a machine is its address.
    pub machines: Vec<Machine>,
    /// The machines of each available cluster, the leader first.
    pub groups: Vec<Vec<usize>>,
    /// Whether etcd is a version that adds no member while a voter is down.
    pub is_old_etcd: bool,
    /// Whether an etcd that has had no quorum since its start lets its clients time out.
    pub has_silent_starts: bool,
    /// Whether the archive's password is no longer that of the configuration.
    pub has_old_password: bool,
    /// Whether each database still lists a member that was removed, as that of etcd 3.4 can.
    pub has_stale_lists: bool,
    /// Whether only a compacted database fits the quota.
    pub is_near_quota: bool,
    /// The restored clusters that reject the configured password.
    pub locked: BTreeSet<u64>,
    /// The restore points, oldest first. `None` if there is no archive.
    pub archive: Option<Vec<Point>>,
    /// Whether the archive gets each write of the real cluster at once.
    pub has_capture: bool,
    /// Whether the archive's storage is unreachable.
    pub is_archive_down: bool,
    /// The clusters whose rollback the archive has recorded.
    pub rolled_back: BTreeSet<u64>,
    /// The files on the coordinating host.
    pub files: Vec<Point>,
    /// The stored goal of each recovery, by coordinating machine and ID.
    pub records: BTreeMap<(usize, String), Goal>,
    /// Whether each host's configuration has only its own endpoint.
    pub has_own_endpoints: bool,
    /// The command that runs, or ran last.
    pub command: Command,
    /// What that command has told the administrator.
    pub told: Told,
    /// The history that clients rely on.
    pub truth: History,
    /// The restored clusters whose data the administrator chose, and that have not served yet.
    pub chosen: BTreeSet<u64>,
    /// For each recovery, the history before it.
    pub earlier_truth: BTreeMap<String, History>,
}

impl Model {
    pub(super) fn new(seed: u64) -> Self {
        Self { random: seed, ..Self::default() }
    }

    /// A number below `limit` (SplitMix64).
    pub(super) fn below(&mut self, limit: usize) -> usize {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % limit as u64) as usize
    }

    pub(super) fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub(super) fn pick<T: Clone>(&mut self, items: &[T]) -> Option<T> {
        (!items.is_empty()).then(|| items[self.below(items.len())].clone())
    }

    /// A number that no earlier call has returned.
    pub(super) fn unique(&mut self) -> u32 {
        self.next_number += 1;
        self.next_number + 1000
    }

    pub(super) fn tell(&mut self, line: impl Into<String>) {
        if self.fault.is_none() {
            self.story.push(line.into());
        }
    }

    pub(super) fn fail(&mut self, kind: &'static str, detail: impl Into<String>) {
        let state = self.describe();
        self.tell(state);
        self.fault.get_or_insert(Fault { kind, detail: detail.into() });
    }

    pub(super) fn select(&self, test: impl Fn(&Machine) -> bool) -> Vec<usize> {
        (0..self.machines.len()).filter(|at| test(&self.machines[*at])).collect()
    }

    pub(super) fn data(&self, at: usize) -> &Data {
        self.machines[at].data.as_ref().unwrap()
    }

    /// The group in which the machine serves or learns.
    pub(super) fn group_of(&self, at: usize) -> Option<&Vec<usize>> {
        self.groups.iter().find(|group| group.contains(&at))
    }

    /// The leaders of the available clusters, apart from the unrelated one.
    pub(super) fn leaders(&self) -> Vec<usize> {
        self.groups
            .iter()
            .map(|group| group[0])
            .filter(|at| !self.machines[*at].is_unrelated)
            .collect()
    }

    /// The number of writes that `history` shares with the one that clients rely on.
    pub(super) fn true_part(&self, history: &[u32]) -> usize {
        shared_part(history, &self.truth)
    }

    /// The most true writes in the archive, or in intact data that is in place or behind a fence.
    pub(super) fn best_copy(&self, counts: impl Fn(&Machine) -> bool) -> usize {
        let disks = self
            .machines
            .iter()
            .filter(|it| !it.is_gone && !it.is_retired && counts(it))
            .flat_map(Machine::live_copies);
        let disks = disks.filter(|data| !data.is_corrupt).map(|data| &data.writes);
        disks.map(|writes| self.true_part(writes)).fold(self.archived_part(), usize::max)
    }

    /// The number of true writes in the archive's latest restore point.
    pub(super) fn archived_part(&self) -> usize {
        self.latest_point().map_or(0, |point| self.true_part(&point.writes))
    }

    pub(super) fn latest_point(&self) -> Option<&Point> {
        self.archive.as_ref()?.last()
    }

    pub(super) fn has_best_copy(&self, at: usize) -> bool {
        let best = self.best_copy(|_| true);
        self.machines[at]
            .live_copies()
            .any(|it| !it.is_corrupt && self.true_part(&it.writes) == best)
    }

    /// Forgets the writes that the outside world has destroyed.
    pub(super) fn accept_destruction(&mut self) {
        self.truth.truncate(self.best_copy(|_| true));
    }

    /// Lets a client write to each available cluster.
    pub(super) fn write(&mut self) {
        for group in self.groups.clone() {
            if !self.responds(&group) {
                continue;
            }
            let number = self.unique();
            let is_true = self.data(group[0]).writes.starts_with(&self.truth)
                && !self.machines[group[0]].is_unrelated;
            // No client relies on a cluster that started empty after all data was destroyed.
            if is_true && (!self.truth.is_empty() || self.story.is_empty()) {
                self.truth = [&self.data(group[0]).writes[..], &[number]].concat();
            }
            for at in group {
                let data = self.machines[at].data.as_mut().unwrap();
                data.writes.push(number);
                data.log.push(number);
            }
            if is_true && self.has_capture {
                self.back_up();
            }
        }
        self.acknowledge();
    }

    /// Makes a restored cluster the real one once it is available, if the administrator chose its data.
    pub(super) fn follow_choice(&mut self) {
        for leader in self.leaders() {
            if self.chosen.remove(&self.data(leader).cluster.clone()) {
                self.truth = self.data(leader).writes.clone();
            }
        }
    }

    pub(super) fn describe(&self) -> String {
        let lines = self
            .machines
            .iter()
            .enumerate()
            .filter(|(_, it)| !it.is_gone && !it.is_bastion && !it.is_unrelated)
            .map(|(at, machine)| {
                let data = machine.data.as_ref().map_or_else(
                    || "no data".to_owned(),
                    |data| {
                        let names: Vec<_> =
                            data.members.iter().map(|member| member.address).collect();
                        format!(
                            "cluster {:x} of {names:?}, {} writes ({} true){}",
                            data.cluster,
                            data.writes.len(),
                            self.true_part(&data.writes),
                            if data.is_corrupt { ", corrupt" } else { "" }
                        )
                    },
                );
                let states = [
                    (self.group_of(at).is_some(), ", serves"),
                    (machine.is_running, ", running"),
                    (!machine.has_power, ", no power"),
                    (self.is_stalled(at), ", stalled"),
                    (machine.is_cut_off, ", cut off"),
                    (machine.is_unreadable, ", unreadable"),
                    (machine.fence.is_some(), ", fenced"),
                    (machine.is_blocked, ", blocked"),
                    (machine.is_retired, ", retired"),
                    (machine.is_supervised, ", supervised"),
                ];
                format!(
                    "\n  m{at}: {data}{}",
                    String::from_iter(states.into_iter().filter(|it| it.0).map(|it| it.1))
                )
            });
        let archived = self.latest_point().map(|point| {
            let state = if self.is_archive_down { ", unreachable" } else { "" };
            let (all, real) = (point.writes.len(), self.archived_part());
            format!("\n  archive: cluster {:x}, {all} writes ({real} true){state}", point.cluster)
        });
        format!(
            "State, with {} true writes:{}{}",
            self.truth.len(),
            archived.unwrap_or_default(),
            String::from_iter(lines)
        )
    }
}
