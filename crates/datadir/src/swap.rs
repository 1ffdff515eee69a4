//! Replaces a data directory with a finished new one. At every moment, one of the two is complete,
//! and etcd can start either on the correct one or not at all.
//!
//! First, a file takes the directory's place. A new etcd then fails to start, and a running etcd is
//! detected by its lock. Next, the old directories are moved aside and the new ones are moved in.
//! All steps are recorded in a journal before the first one runs. After an interruption, progress
//! is determined from which file is at which path, so each step runs exactly once.

use crate::disk::{Disk, Identity};
use crate::error::{At, Error};
use crate::paths::parent;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// One step of a swap. The file system shows whether a step is done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Step {
    /// Exchanges two paths. The step is done when `one` has the identity `becomes`.
    Exchange {
        /// The path that etcd uses.
        one: PathBuf,
        /// The path to exchange with `one`.
        other: PathBuf,
        /// The identity of `other` before the exchange.
        becomes: Identity,
    },
    /// Renames a file or directory to a free path. The step is done when `to` has the identity
    /// `what`.
    Rename {
        /// The old path.
        from: PathBuf,
        /// The new path.
        to: PathBuf,
        /// The identity of the file or directory.
        what: Identity,
    },
    /// Checks that no process has the database open. This step counts as done once any later step
    /// is done.
    CheckUnlocked {
        /// The path of the old database at this step.
        database: PathBuf,
    },
    /// Removes a file. The step is done when the path does not exist.
    Remove {
        /// The file.
        path: PathBuf,
    },
}

impl Step {
    fn is_done(&self, disk: &dyn Disk) -> Result<bool, Error> {
        let is = |path: &Path, identity: Identity| {
            let found = disk.stat(path).at("inspecting", path)?;
            Ok(found.is_some_and(|found| found.identity == identity))
        };
        match self {
            Self::Exchange { one, becomes, .. } => is(one, *becomes),
            Self::Rename { to, what, .. } => is(to, *what),
            Self::CheckUnlocked { .. } => Ok(false),
            Self::Remove { path } => Ok(disk.stat(path).at("inspecting", path)?.is_none()),
        }
    }

    fn take(&self, disk: &dyn Disk) -> Result<(), Error> {
        match self {
            Self::Exchange { one, other, .. } => {
                disk.exchange(one, other).at("exchanging", one)?;
                sync_parents(disk, &[one, other])
            }
            Self::Rename { from, to, .. } => {
                disk.rename(from, to).at("renaming", from)?;
                sync_parents(disk, &[to, from])
            }
            Self::CheckUnlocked { database } => check_unlocked(disk, database),
            Self::Remove { path } => {
                disk.remove_file(path).at("removing", path)?;
                sync_parents(disk, &[path])
            }
        }
    }

    /// The step that undoes this one, if there is one.
    fn reversed(&self) -> Option<Self> {
        match self {
            Self::Exchange { one, other, becomes } => {
                let (one, other) = (one.clone(), other.clone());
                Some(Self::Exchange { one, other, becomes: *becomes })
            }
            Self::Rename { from, to, what } => {
                Some(Self::Rename { from: to.clone(), to: from.clone(), what: *what })
            }
            Self::CheckUnlocked { .. } | Self::Remove { .. } => None,
        }
    }
}

/// Fails if a process has locked the database.
pub(crate) fn check_unlocked(disk: &dyn Disk, database: &Path) -> Result<(), Error> {
    if disk.is_locked(database).at("locking", database)? {
        return Err(Error::InUse { database: database.to_owned() });
    }
    Ok(())
}

fn sync_parents(disk: &dyn Disk, paths: &[&Path]) -> Result<(), Error> {
    let mut parents: Vec<_> = paths.iter().map(|path| parent(path)).collect();
    parents.dedup();
    parents.iter().try_for_each(|parent| disk.sync_directory(parent).at("syncing", parent))
}

/// Number of completed steps: all steps up to the last one whose effect is visible.
fn done(disk: &dyn Disk, steps: &[Step]) -> Result<usize, Error> {
    for (index, step) in steps.iter().enumerate().rev() {
        // A missing file proves a removal only if the previous step has put the file there.
        let is_observable = !matches!(step, Step::Remove { .. })
            || index.checked_sub(1).map_or(Ok(true), |before| steps[before].is_done(disk))?;
        if is_observable && step.is_done(disk)? {
            return Ok(index + 1);
        }
    }
    Ok(0)
}

/// Executes the steps that are not done yet.
pub(crate) fn run_remaining(disk: &dyn Disk, steps: &[Step]) -> Result<(), Error> {
    let done = done(disk, steps)?;
    steps.iter().skip(done).try_for_each(|step| step.take(disk))
}

/// Whether all steps are done.
pub(crate) fn is_complete(disk: &dyn Disk, steps: &[Step]) -> Result<bool, Error> {
    Ok(done(disk, steps)? == steps.len())
}

/// Undoes the completed steps, in reverse order.
pub(crate) fn undo(disk: &dyn Disk, steps: &[Step]) -> Result<(), Error> {
    let done = done(disk, steps)?;
    let back = steps.iter().take(done).rev().filter_map(Step::reversed);
    back.into_iter().try_for_each(|step| step.take(disk))
}

/// The replacement of one path's old content with new content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Move {
    /// The path whose content is replaced.
    pub target: PathBuf,
    /// The current content and its destination. `None` if `target` is missing or an empty
    /// directory.
    pub leaves: Option<Leg>,
    /// The new file or directory and its current location, if there is one.
    pub arrives: Option<Leg>,
}

/// A file or directory that moves to or from the target of a [`Move`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Leg {
    /// The identity of the file or directory.
    pub what: Identity,
    /// The destination of old content, or the origin of new content.
    pub place: PathBuf,
}

/// The file that replaces the data directory during the swap, so that etcd cannot start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Blocker {
    pub path: PathBuf,
    pub identity: Identity,
    /// The path of the old database, relative to the old directory.
    pub database: PathBuf,
}

/// Plans the steps of a swap. There is no blocker if the file system cannot exchange paths, or if
/// there is no old directory. The directories are then renamed one after the other.
pub(crate) fn steps(data: &Move, log: &[Move], blocker: Option<&Blocker>) -> Vec<Step> {
    let leave = |m: &Move, from: &Path| {
        let leg = m.leaves.as_ref()?;
        Some(Step::Rename { from: from.to_owned(), to: leg.place.clone(), what: leg.what })
    };
    let arrive = |m: &Move| {
        let leg = m.arrives.as_ref()?;
        Some(Step::Rename { from: leg.place.clone(), to: m.target.clone(), what: leg.what })
    };
    let log_steps = log
        .iter()
        .filter_map(|m| leave(m, &m.target))
        .chain(log.iter().filter_map(arrive))
        .collect::<Vec<_>>();
    let exchange = |other: &Path, becomes| Step::Exchange {
        one: data.target.clone(),
        other: other.to_owned(),
        becomes,
    };
    let mut steps = Vec::new();
    match (blocker, &data.leaves, &data.arrives) {
        (Some(blocker), Some(_), Some(new)) => {
            steps.push(exchange(&blocker.path, blocker.identity));
            let database = blocker.path.join(&blocker.database);
            steps.push(Step::CheckUnlocked { database });
            steps.extend(leave(data, &blocker.path));
            steps.extend(log_steps);
            steps.push(exchange(&new.place, new.what));
            steps.push(Step::Remove { path: new.place.clone() });
        }
        _ => {
            steps.extend(leave(data, &data.target));
            steps.extend(log_steps);
            steps.extend(arrive(data));
        }
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::real::RealDisk;
    use std::fs;

    /// If a user deletes `.part` during a swap, `--resume` must not mistake that for the completed
    /// last step. It would then delete the journal that a rollback needs.
    #[test]
    fn missing_file_does_not_complete_the_swap() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        for name in ["data", "blocked", "new"] {
            fs::create_dir(path(name)).unwrap();
        }
        let identity = |name: &str| RealDisk.stat(&path(name)).unwrap().unwrap().identity;
        let exchange = |other: &str| Step::Exchange {
            one: path("data"),
            other: path(other),
            becomes: identity(other),
        };
        let remove = Step::Remove { path: path("new") };
        let steps = [exchange("blocked"), exchange("new"), remove];
        steps[0].take(&RealDisk).unwrap();
        fs::remove_dir(path("new")).unwrap();
        assert!(!is_complete(&RealDisk, &steps).unwrap());
        assert!(run_remaining(&RealDisk, &steps).is_err());
        undo(&RealDisk, &steps).unwrap();
        assert_eq!(done(&RealDisk, &steps).unwrap(), 0);
    }
}
