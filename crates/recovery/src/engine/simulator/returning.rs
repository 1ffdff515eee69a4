//! A last incident: a recovery excludes a majority, whose hosts then get power again and start by themselves.

#![cfg(test)]

use super::administrator::{Administrator, words};
use super::model::Model;
use parking_lot::Mutex;

/// A refusal and the command that it prints must suffice.
const COMMANDS_MAX: usize = 2;

pub(super) fn excluded_hosts_return(model: &Mutex<Model>, administrator: &mut Administrator<'_>) {
    let Some([kept, excluded]) = model.lock().cut_majority() else { return };
    let flags = String::from_iter(excluded.iter().map(|at| format!(" --exclude-member=m{at}")));
    let recovery = (kept[0], words(&format!("recover --all-members{flags}")));
    if administrator.run(&recovery, None).is_err() || !model.lock().start_again(&excluded) {
        return;
    }
    let stale = excluded[0];
    if model.lock().one_in(2) {
        let line = words(&format!("replace --endpoints=h{stale}"));
        if administrator.run(&(kept[0], line), None).is_ok() {
            return model
                .lock()
                .fail("a recovered member joined the cluster that was given up", "");
        }
    }
    let hosts = String::from_iter(kept[1..].iter().chain(&excluded).map(|at| format!(",h{at}")));
    let commands = [
        (stale, "recover --all-members".to_owned()),
        (stale, "recover --all-members --allow-healthy-cluster".to_owned()),
        (kept[0], format!("recover --host=here{hosts}")),
    ];
    let mut next = model.lock().pick(&commands).map(|(here, line)| (here, words(&line)));
    for _ in 0..COMMANDS_MAX {
        let Some(typed) = next.take() else { break };
        let failure = administrator.run(&typed, None).err();
        next = failure.and_then(|failure| administrator.follow(&typed, &failure));
    }
    let mut model = model.lock();
    if model.leaders().len() != 1 || model.true_leader().is_none() {
        model.fail("the printed commands do not lead back to the recovered cluster", "");
    }
}

impl Model {
    /// Cuts the power of a majority of the voters. Returns the other members, and that majority.
    fn cut_majority(&mut self) -> Option<[Vec<usize>; 2]> {
        let leader = self.true_leader()?;
        let mut kept = self.group_of(leader)?.clone();
        if kept.len() < 3 || self.data(leader).voters().count() < kept.len() {
            return None;
        }
        (self.is_near_quota, self.has_old_password) = (false, false);
        for machine in &mut self.machines {
            machine.forces_new_cluster = false;
        }
        let excluded = kept.split_off((kept.len() - 1) / 2);
        excluded.iter().for_each(|at| self.cut_power(*at, false));
        self.tell(format!("{excluded:?} lose power"));
        Some([kept, excluded])
    }

    /// Lets clients write before and after the `excluded` hosts return. Returns whether two clusters serve.
    fn start_again(&mut self, excluded: &[usize]) -> bool {
        (0..=self.below(20)).for_each(|_| self.write());
        if self.one_in(2) {
            self.back_up();
        }
        for at in excluded {
            (self.machines[*at].has_power, self.machines[*at].is_gone) = (true, false);
            self.start_step(*at, false);
        }
        self.settle();
        // The old cluster may pass the revision of the recovered one.
        for _ in 0..self.pick(&[0, 3, 40]).unwrap() {
            let write = self.unique();
            for at in excluded {
                let data = self.machines[*at].data.as_mut().unwrap();
                data.writes.push(write);
                data.log.push(write);
            }
        }
        let state = self.describe();
        self.tell(format!("The excluded hosts return. {state}"));
        self.leaders().len() == 2
    }
}
