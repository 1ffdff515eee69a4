//! What hides a cluster or a copy of its data for a while, and destroys nothing.

#![cfg(test)]

use super::model::Model;
use crate::plan::members::is_quorum;
use std::time::Duration;

/// The durations of a stall. The last one ends only with the incident.
const STALLS: [Duration; 3] =
    [Duration::from_secs(4), Duration::from_secs(50), Duration::from_hours(24)];

impl Model {
    /// Begins a stall or a partition among `members`, or makes disks or the archive unreadable.
    pub(super) fn disturb(&mut self, members: &[usize]) {
        let kind = self.below(6);
        let hit = Vec::from_iter(members.iter().copied().filter(|_| kind == 0 || self.one_in(2)));
        let until = self.clock + self.pick(&STALLS).unwrap();
        for at in hit {
            let machine = &mut self.machines[at];
            match kind {
                0 | 1 => machine.stalled_until = until,
                2 | 3 => machine.is_cut_off = true,
                4 if machine.data.is_some() => {
                    (machine.is_unreadable, machine.is_running) = (true, false);
                    machine.is_enabled &= !machine.forces_new_cluster;
                }
                _ => {}
            }
        }
        self.is_archive_down = kind == 5;
        self.settle();
    }

    pub(super) fn end_disturbances(&mut self) {
        self.is_archive_down = false;
        for machine in &mut self.machines {
            (machine.stalled_until, machine.is_cut_off, machine.is_unreadable) = Default::default();
        }
    }

    pub(super) fn is_disturbed(&self) -> bool {
        let is_hit = |at: usize| {
            self.is_stalled(at) || self.machines[at].is_cut_off || self.machines[at].is_unreadable
        };
        self.is_archive_down || (0..self.machines.len()).any(is_hit)
    }

    /// Whether no partition separates the two machines.
    pub(super) fn reaches(&self, from: usize, to: usize) -> bool {
        self.machines[from].is_cut_off == self.machines[to].is_cut_off
    }

    pub(super) fn is_stalled(&self, at: usize) -> bool {
        self.machines[at].is_running && self.clock < self.machines[at].stalled_until
    }

    /// Whether the voters of `group` that pass `test` are a quorum.
    pub(super) fn has_quorum(&self, group: &[usize], test: impl Fn(usize) -> bool) -> bool {
        let voters = self.data(group[0]).voters();
        let present = voters.clone().filter(|it| group.contains(&it.address) && test(it.address));
        is_quorum(present.count(), voters.count())
    }

    /// Whether `group` has a quorum that is not stalled.
    pub(super) fn responds(&self, group: &[usize]) -> bool {
        self.has_quorum(group, |at| !self.is_stalled(at))
    }

    /// The machine's group, unless a stall has left that without a leader.
    pub(super) fn responding_group(&self, at: usize) -> Option<&Vec<usize>> {
        self.group_of(at).filter(|group| self.responds(group))
    }

    /// Whether the real cluster serves behind a partition, and the archive gets its writes.
    pub(super) fn archive_shows_quorum(&self, here: usize) -> bool {
        self.has_capture && self.true_leader().is_some_and(|leader| !self.reaches(here, leader))
    }
}
