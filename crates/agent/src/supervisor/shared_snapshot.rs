//! The directory through which snapshot jobs that run together share one snapshot.

use crate::jobs::{Job, Lane};
use rekindle_protocol::jobs::SHARED_SPOOL_FILE;
use std::path::{Path, PathBuf};

/// A directory in the spool that exists only while one group of jobs runs.
pub(super) struct SharedSnapshot {
    directory: PathBuf,
    /// Whether the directory is empty, and several of the current jobs take a snapshot.
    is_used: bool,
}

impl SharedSnapshot {
    /// Selects the directory of a lane, and removes what a killed agent left there.
    pub(super) fn new(spool: &Path, lane: Lane) -> Self {
        let directory = spool.join(format!("shared-{lane:?}").to_lowercase());
        let mut shared = Self { directory, is_used: false };
        shared.end();
        shared
    }

    /// Starts a group of jobs. An earlier group's snapshot is never used again.
    pub(super) fn begin(&mut self, jobs: &[&Job]) {
        let snapshots = jobs.iter().filter(|job| job.lane == Lane::Snapshot).count();
        self.is_used = snapshots > 1 && !self.directory.exists();
    }

    /// Removes the group's snapshot.
    pub(super) fn end(&mut self) {
        self.is_used = false;
        let _ = rekindle_os::removal::remove_gently(&self.directory.join(SHARED_SPOOL_FILE));
        let _ = std::fs::remove_dir_all(&self.directory);
    }

    /// Returns the arguments with which to run the command `words` of `job`.
    pub(super) fn arguments(&self, job: &Job, words: &[String]) -> Vec<String> {
        let saves = job.lane == Lane::Snapshot && words.first().is_some_and(|word| word == "save");
        let flag = (self.is_used && saves)
            .then(|| format!("--shared-directory={}", self.directory.display()));
        words.iter().cloned().chain(flag).collect()
    }
}
