//! What must hold after each step, after each command, and at the end of an incident.

#![cfg(test)]

use super::etcd::Data;
use super::exemptions::Exemption;
use super::host::Machine;
use super::incidents::UNRELATED;
use super::model::{History, Model, shared_part};
use crate::engine::{Goal, Intent};
use rekindle_ops::runtime::error::Failure;
use rekindle_protocol::exit::Code;
use std::collections::BTreeSet;

/// The circumstances of one command.
#[derive(Clone, Default)]
pub(super) struct Command {
    /// The machine on which it runs.
    here: usize,
    /// The clusters that were available when it began.
    quorums: Vec<Quorum>,
    pub accepts_loss: bool,
    allows_healthy_cluster: bool,
    /// Whether a client writes during every call.
    pub has_busy_clients: bool,
    /// Whether clients stop writing once a plan is printed.
    pub is_quiet_after_plan: bool,
    /// Whether the present request to etcd times out.
    pub is_query_lost: bool,
    /// Whether it has failed to read the archive.
    pub has_missed_archive: bool,
    /// The machines to which one of its queries was lost.
    pub missed_hosts: BTreeSet<usize>,
    /// The machines that have died after one of its discards, and so after it had read the source.
    pub died: BTreeSet<usize>,
    /// The machines whose reports it has got.
    pub inspected: BTreeSet<usize>,
}

/// An available cluster.
#[derive(Clone)]
pub(super) struct Quorum {
    cluster: u64,
    machines: Vec<usize>,
    /// Whether stopping it needs consent.
    is_protected: bool,
}

impl Quorum {
    fn continues(&self, other: &Self) -> bool {
        self.cluster == other.cluster && self.machines.iter().any(|at| other.machines.contains(at))
    }
}

impl Model {
    /// Returns the state before the command.
    pub(super) fn begin_command(&mut self, goal: &Goal, here: usize) -> Self {
        self.command = Command {
            here,
            quorums: self.quorums(),
            accepts_loss: goal.accepts_loss(),
            allows_healthy_cluster: goal.options.allow_healthy_cluster,
            has_busy_clients: self.archive_shows_quorum(here),
            ..Command::default()
        };
        let story = std::mem::take(&mut self.story);
        let mut before = self.clone();
        before.tell("");
        self.story = story;
        before
    }

    /// The available clusters, apart from the unrelated one.
    pub(super) fn quorums(&self) -> Vec<Quorum> {
        let quorum = |leader: usize| {
            let (data, group) = (self.data(leader), self.group_of(leader).unwrap());
            let is_stray = data.members.len() == 1 && !data.writes.starts_with(&self.truth);
            // If only a minority is stalled and the others have no leader, the cluster is unavailable.
            let serves = self.responds(group) || self.has_quorum(group, |at| self.is_stalled(at));
            Quorum {
                cluster: data.cluster,
                machines: group.clone(),
                is_protected: serves && !is_stray,
            }
        };
        self.leaders().into_iter().map(quorum).collect()
    }

    /// No step creates a second cluster, or stops a serving quorum without consent.
    pub(super) fn check_step(&mut self, before: &[Quorum]) {
        let (after, at_start) = (self.quorums(), &self.command.quorums);
        let is_stopped = |quorum: &&Quorum| {
            quorum.is_protected
                && at_start.iter().any(|it| it.is_protected && it.continues(quorum))
                && !after.iter().any(|it| it.continues(quorum))
        };
        let is_hidden = |at: &usize| {
            let command = &self.command;
            let is_unasked = command.missed_hosts.contains(at) && !command.inspected.contains(at);
            is_unasked || !self.reaches(command.here, *at)
        };
        let is_hidden_stray = |quorum: &&Quorum| {
            let is_emptied = self.true_part(&self.data(quorum.machines[0]).writes) == 0;
            (!quorum.is_protected || is_emptied) && quorum.machines.iter().all(is_hidden)
        };
        let most = before.len().max(at_start.len()).max(1);
        if after.len() > most && after.len() - after.iter().filter(is_hidden_stray).count() == 1 {
            self.exemptions.insert(Exemption::UnreachableStray);
        } else if after.len() > most {
            self.fail(
                "Rekindle created a second cluster",
                format!("their leaders are {:?}", self.leaders()),
            );
        } else if let Some(quorum) = before.iter().find(is_stopped)
            && !self.command.allows_healthy_cluster
            // Of two clusters, the user may give one up.
            && !(self.command.accepts_loss && after.iter().any(|it| it.is_protected))
        {
            self.fail(
                "a serving quorum was stopped without consent",
                format!("{:?}", quorum.machines),
            );
        }
    }

    /// A command loses only what its flags accept and its plan states, and exit code 0 is true.
    pub(super) fn check_command(&mut self, before: &Self, goal: &Goal, has_succeeded: bool) {
        self.check_stated_loss(before, goal, has_succeeded);
        self.check_consent(before, goal, has_succeeded);
        match goal.intent {
            _ if !has_succeeded || self.has_ended() => {}
            Intent::Rollback => self.check_rollback(before, goal),
            Intent::RollbackReplace => {
                let machine = &self.machines[self.command.here];
                if machine.fence.is_some() || machine.data.is_none() {
                    self.fail("exit code 0, but the rollback is incomplete", "");
                }
            }
            _ => self.check_recovery(goal),
        }
    }

    /// The history with which the command has let the cluster continue, if it has decided that.
    fn kept_history(&self, before: &Self, goal: &Goal, has_succeeded: bool) -> Option<History> {
        let restored = |model: &Self| {
            let activated = model.machines.iter().filter(|it| it.is_opened(&goal.id));
            activated.flat_map(|it| &it.data).next().map(|data| data.writes.clone())
        };
        match goal.intent {
            Intent::Recover if restored(before).is_some() => None,
            Intent::Recover if restored(self).is_some() => restored(self),
            _ if !has_succeeded => None,
            Intent::Rollback => {
                let mut returned = before.select(|it| it.is_opened(&goal.id));
                returned.retain(|at| self.command.inspected.contains(at));
                let old = returned.iter().flat_map(|at| &self.machines[*at].data);
                old.max_by_key(|data| data.writes.len()).map(|data| data.writes.clone())
            }
            // The plan of a replacement states that the member's own writes are left behind.
            Intent::Replace | Intent::RollbackReplace => None,
            _ => self.recovered_leader(goal).map(|at| self.data(at).writes.clone()),
        }
    }

    /// Of the copies that the command could read, none loses more than the plan states. The writes since the
    /// command began do not count.
    fn check_stated_loss(&mut self, before: &Self, goal: &Goal, has_succeeded: bool) {
        let Some(kept) = self.kept_history(before, goal, has_succeeded) else { return };
        let is_set_aside = |at: usize, old: &Data| {
            let mut left = self.machines[at].live_copies();
            !old.is_corrupt && !left.any(|data| data.writes.starts_with(&old.writes))
        };
        let readable =
            self.command.inspected.iter().filter(|at| !before.machines[**at].is_unreadable);
        let disks = readable
            .flat_map(|at| before.machines[*at].live_copies().filter(|old| is_set_aside(*at, old)));
        // The archive keeps its writes, but the cluster will lack them.
        let is_archive_read = goal.intent == Intent::Recover
            && !self.command.has_missed_archive
            && !before.is_archive_down;
        let archived = before.latest_point().filter(|_| is_archive_read);
        let lacking = |writes: &[u32]| writes.len() - shared_part(writes, &kept);
        let of_disks =
            disks.map(|data| lacking(&data.writes).saturating_sub(data.has_skipped.into()));
        let lost = of_disks
            .chain(archived.map(|point| lacking(&point.writes[..before.archived_part()])))
            .max();
        let (lost, stated) = (lost.unwrap_or_default(), self.told.stated_loss());
        if lost > stated && self.told.lacks_comparison() {
            self.exemptions.insert(Exemption::UncountedLoss);
        } else if lost > stated {
            self.fail(
                "a command lost more than its plan states",
                format!("{lost} writes instead of {stated}"),
            );
        }
    }

    /// No write loses its last copy, unless the command's flags accept that.
    fn check_consent(&mut self, before: &Self, goal: &Goal, has_succeeded: bool) {
        let is_rollback = goal.intent == Intent::Rollback;
        let earlier = self.earlier_truth.get(&goal.id).cloned().filter(|_| is_rollback);
        // An unreadable disk is only a warning if the other members' own data continues.
        let is_unread = before.best_copy(|it| !it.is_unreadable) <= self.best_copy(|_| true)
            && self.told.has_unreadable_disk()
            && !self.told.restores();
        let is_lost = self.best_copy(|_| true) < self.truth.len();
        // The stored choice of a recovery's source is no consent to its rollback.
        let has_consent = if is_rollback { goal.accepts_loss() } else { goal.is_choice() };
        if let Some(earlier) = earlier.filter(|it| {
            (is_lost && goal.options.allow_healthy_cluster)
                || (has_succeeded && it.starts_with(&self.truth))
        }) {
            // Until a rollback has ended, either history may continue.
            self.truth =
                if has_succeeded { earlier } else { earlier[..self.true_part(&earlier)].to_vec() };
            self.back_up();
            self.accept_destruction();
        } else if is_lost && has_consent {
            self.accept_destruction();
        } else if is_lost && is_unread {
            self.exemptions.insert(Exemption::UnreadCopy);
        } else if is_lost {
            let left = self.best_copy(|_| true);
            self.fail(
                "a command lost writes without consent",
                format!("{left} true writes are left"),
            );
        }
    }

    /// After a rollback, the restored cluster is gone, and each host that took part has its old data.
    fn check_rollback(&mut self, before: &Self, goal: &Goal) {
        let mut restored = BTreeSet::new();
        let mut is_complete = true;
        for at in &self.command.inspected {
            let (old, new) = (&before.machines[*at], &self.machines[*at]);
            is_complete &= new.fence.as_ref() != Some(&goal.id);
            let Some(operation) = old.operations.get(&goal.id) else { continue };
            // A later recovery has replaced the cluster of this one.
            if old.is_opened(&goal.id) && new.operations.contains_key(&goal.id) {
                continue;
            }
            let cluster = |data: &Option<Data>| data.as_ref().map(|it| it.cluster);
            if let Some(set_aside) = operation.set_aside.as_ref().filter(|it| it.is_some()) {
                is_complete &= cluster(set_aside) == cluster(&new.data);
            }
            restored.extend(operation.cluster);
        }
        let mut clusters = self.leaders().into_iter().map(|at| self.data(at).cluster);
        if !is_complete || clusters.any(|cluster| restored.contains(&cluster)) {
            self.fail("exit code 0, but the rollback is incomplete", "");
        } else if self.told.serves_again() && self.leaders().is_empty() {
            self.fail("exit code 0, but no cluster serves", "");
        }
    }

    /// The leader of the cluster that a successful command reports.
    fn recovered_leader(&self, goal: &Goal) -> Option<usize> {
        if goal.intent == Intent::Replace {
            return self.group_of(self.command.here).map(|group| group[0]);
        }
        let inspected = |group: &&Vec<usize>| {
            group.iter().filter(|at| self.command.inspected.contains(at)).count()
        };
        let groups = self.groups.iter().filter(|group| group[0] != UNRELATED);
        let is_restored = |group: &[usize]| self.machines[group[0]].is_opened(&goal.id);
        groups
            .rev()
            .max_by_key(|group| (inspected(group), is_restored(group)))
            .map(|group| group[0])
    }

    /// After a recovery, a cluster serves with the newest data that the command could reach.
    fn check_recovery(&mut self, goal: &Goal) {
        let Some(data) = self.recovered_leader(goal).map(|at| self.data(at)) else {
            return self.fail("exit code 0, but no cluster serves", "");
        };
        // The command cannot read a host without power, and a replacement reads no other host.
        let here = &self.machines[self.command.here];
        let is_known = |it: &Machine| {
            it.has_power
                && it.is_cut_off == here.is_cut_off
                && !it.is_unreadable
                && goal.intent == Intent::Recover
                && goal.options.hosts.all_members
        };
        // `check_stated_loss` has compared an accepted loss with the plan.
        if self.true_part(&data.writes) >= self.best_copy(is_known) || goal.accepts_loss() {
            return;
        }
        // The promotion of a learner moves no data.
        if goal.intent == Intent::Replace && !self.told.joins_empty() {
            return;
        }
        let mut settings =
            data.members.iter().flat_map(|it| &self.machines[it.address].initial_cluster);
        let knows_best_copy = data.members.len() > 1 && settings.any(|at| self.has_best_copy(*at));
        let is_uncompared = self.told.lacks_comparison();
        let exemption = if is_uncompared && self.told.restores_member() {
            Exemption::UncomparedSource
        } else if is_uncompared
            || self.command.has_missed_archive
            || self.told.lacks_archive_comparison()
        {
            Exemption::UncomparedCopy
        } else if self.archive.is_none() && !data.is_restored && !knows_best_copy {
            Exemption::UnknownMembers
        } else {
            return self.fail("exit code 0, but the cluster lacks writes", "");
        };
        self.exemptions.insert(exemption);
    }

    /// A restore whose cluster serves on all of its members has not failed.
    pub(super) fn check_failure(&mut self, goal: &Goal, failure: &Failure) {
        let is_restored = |at: &usize| {
            self.machines[*at].operations.get(&goal.id).is_some_and(|it| it.restored.is_some())
        };
        let is_whole = |group: &Vec<usize>| {
            group.iter().all(is_restored)
                && group.len() == self.data(group[0]).members.len()
                && !group.iter().any(|at| self.data(*at).has_skipped)
        };
        let is_new = goal.options.interrupted.id.is_none() && goal.intent == Intent::Recover;
        if is_new && failure.code != Code::Refused && self.groups.iter().any(is_whole) {
            self.fail("a good restore is reported as a failure", &*failure.message);
        }
    }

    /// Checks a cluster that `doctor` calls healthy on all of its hosts.
    pub(super) fn check_result(&mut self) -> bool {
        let leaders = self.leaders();
        let [leader] = *leaders else {
            self.fail(
                "doctor says Healthy, but there is not exactly one cluster",
                format!("{leaders:?}"),
            );
            return false;
        };
        let (data, group) = (self.data(leader), self.group_of(leader).unwrap());
        if self.true_part(&data.writes) < self.best_copy(|_| true) {
            self.fail("doctor says Healthy, but the cluster lacks writes", "");
        } else if group.iter().any(|at| self.data(*at).has_skipped) {
            self.fail("doctor says Healthy, but the members have diverged", "");
        } else if group.len() < data.members.len() {
            self.fail("doctor says Healthy, but a member is down", "");
        } else {
            let members = group.clone();
            self.truth = data.writes.clone();
            // The data of members that a recovery has excluded must not be used again.
            for at in self.select(|it| it.data.is_some() && !it.is_running) {
                self.machines[at].is_retired |= !members.contains(&at);
            }
            self.back_up();
        }
        self.fault.is_none()
    }
}
