//! The directory that a test saves to.

use crate::harness::bare;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// A directory to save to.
pub struct Target(TempDir);

impl Target {
    pub fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub fn dir(&self) -> &Path {
        self.0.path()
    }

    pub fn file(&self) -> PathBuf {
        self.dir().join("snap.db")
    }

    /// `save snap.db` from these endpoints.
    pub fn save(&self, endpoints: &str) -> Command {
        let mut command = bare();
        command.arg("save").arg(self.file()).arg(format!("--endpoints={endpoints}"));
        command
    }

    /// Names of what is in the directory.
    pub fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(self.dir()).unwrap();
        let mut names: Vec<_> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }
}
