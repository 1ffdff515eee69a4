//! The restored data that a simulated host keeps, because its source may be gone.

#![cfg(test)]

use super::etcd::Data;
use super::host::{Machine, voter};
use super::model::{Model, Point};
use crate::member::copies::{CopyState, Origin, RestoredCopy};
use rekindle_ops::runtime::error::Failure;
use rekindle_protocol::exit::Code;
use std::path::Path;

/// A directory that has an origin file.
#[derive(Clone, Debug)]
pub(super) struct MarkedData {
    /// A number that orders the operations, and names the directory.
    order: u32,
    id: String,
    /// `None` while the data is in place.
    state: Option<CopyState>,
    origin: Origin,
    pub data: Data,
}

impl MarkedData {
    fn path(&self) -> String {
        format!("data.{:?}-{}", self.state, self.order)
    }
}

impl Machine {
    /// Changes the state of the operation's copies from `old` to `new`.
    pub(super) fn move_copies(&mut self, id: &str, old: Option<CopyState>, new: Option<CopyState>) {
        let moved = self.copies.iter_mut().filter(|copy| copy.id == id && copy.state == old);
        moved.for_each(|copy| copy.state = new);
    }

    /// Keeps the operation's copies, except for one that has been written to.
    pub(super) fn roll_back_copies(&mut self, id: &str) {
        let in_place = self.data.as_ref().filter(|data| !data.is_corrupt).map(|data| &data.writes);
        self.copies.retain(|copy| {
            copy.id != id || copy.state.is_some() || Some(&copy.data.writes) == in_place
        });
        self.move_copies(id, None, Some(CopyState::Undone));
        self.move_copies(id, Some(CopyState::Staged), Some(CopyState::Kept));
    }

    /// The copies that no later recovery has made outdated.
    pub(super) fn current_copies(&self) -> impl Iterator<Item = &MarkedData> {
        let opened = self.operations.iter().filter(|(id, _)| self.fence.as_ref() != Some(id));
        let last = opened.filter_map(|(_, operation)| Some(operation.restored.as_ref()?.2)).max();
        self.copies.iter().filter(move |copy| copy.state.is_some() && Some(copy.order) > last)
    }

    /// The copies in a report for the recovery `id`.
    pub(super) fn reported_copies(&self, id: &str) -> Vec<RestoredCopy> {
        let is_foreign = |copy: &MarkedData| copy.id != id && self.fence.as_ref() == Some(&copy.id);
        let describe = |copy: &MarkedData| {
            Some(RestoredCopy {
                path: copy.path().into(),
                id: copy.id.clone(),
                state: copy.state.filter(|_| !is_foreign(copy) && !self.is_unreadable)?,
                origin: copy.origin.clone(),
                voters: copy.data.voters().map(voter).collect(),
            })
        };
        self.current_copies().filter_map(describe).collect()
    }
}

impl Model {
    /// Marks the data that the operation has just staged, and keeps what it had staged before.
    pub(super) fn mark_staged(&mut self, at: usize, id: &str, origin: &str) {
        let order = self.unique();
        let machine = &mut self.machines[at];
        machine.move_copies(id, Some(CopyState::Staged), Some(CopyState::Kept));
        if let Some(data) = machine.operations[id].staged.clone() {
            let (id, origin) = (id.to_owned(), serde_json::from_str(origin).unwrap());
            let state = Some(CopyState::Staged);
            machine.copies.push(MarkedData { order, id, state, origin, data });
        }
    }

    pub(super) fn kept_point(&self, at: usize, path: &Path) -> Result<Point, Failure> {
        let copy = self.machines[at].copies.iter().find(|copy| path == Path::new(&copy.path()));
        let copy = copy.ok_or_else(|| Failure::new(Code::NotFound, "there is no such copy"))?;
        let Data { cluster, writes, members, .. } = copy.data.clone();
        Ok(Point { cluster, writes, members, time: self.clock })
    }

    /// No copy is given up unless the archive or a member's disk had its writes when the command began to check that.
    pub(super) fn discard_step(&mut self, at: usize, path: &Path) -> Result<(), Failure> {
        let writes = self.kept_point(at, path)?.writes;
        let readable = self.machines.iter().enumerate();
        let readable = readable.filter(|(at, it)| !it.is_gone || self.command.died.contains(at));
        let disks = readable.flat_map(|(_, machine)| {
            let set_aside =
                machine.operations.values().flat_map(|it| it.set_aside.iter().flatten());
            machine.data.iter().chain(set_aside)
        });
        let of_disks = disks.filter(|data| !data.is_corrupt).map(|data| &data.writes);
        let archived = self.archive.iter().flatten().map(|point| &point.writes);
        if !of_disks.chain(archived).any(|other| other.starts_with(&writes)) {
            self.fail("a last copy was discarded", path.display().to_string());
        }
        self.machines[at].copies.retain(|copy| path != Path::new(&copy.path()));
        Ok(())
    }
}
