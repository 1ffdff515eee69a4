//! Access to the golden files, and a scratch copy of the recorded data.

use crate::harness::{exits, rekindle};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The directory in which the data was recorded.
pub const RECORDED_IN: &str = "/srv/golden";
/// The golden files of a released commit.
#[derive(Clone, Copy)]
pub struct Release {
    pub directory: &'static str,
    /// The first digits of the Unix time at which the data was recorded.
    pub recorded_at: &'static str,
    /// The month of that time, as parameters of the agent's API.
    pub month: &'static str,
    /// Number of recorded restores that were interrupted while they exchanged directories.
    pub exchanges: usize,
}

impl Release {
    pub const FIRST: Self = Self {
        directory: concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/474910f"),
        recorded_at: "17205104",
        month: "from=2024-07-01T00:00:00Z&to=2024-08-01T00:00:00Z",
        exchanges: 3,
    };
    pub const SECOND: Self = Self {
        directory: concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/9f43257c"),
        recorded_at: "174169",
        month: "from=2025-03-01T00:00:00Z&to=2025-04-01T00:00:00Z",
        exchanges: 6,
    };
    pub const THIRD: Self = Self {
        directory: concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/ba051965"),
        recorded_at: "174169",
        month: "from=2025-03-01T00:00:00Z&to=2025-04-01T00:00:00Z",
        exchanges: 6,
    };
    pub const FOURTH: Self = Self {
        directory: concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/17d1e281"),
        recorded_at: "17495",
        month: "from=2025-06-01T00:00:00Z&to=2025-07-01T00:00:00Z",
        exchanges: 6,
    };
    pub const FIFTH: Self = Self {
        directory: concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/e9d252d6"),
        recorded_at: "17575",
        month: "from=2025-09-01T00:00:00Z&to=2025-10-01T00:00:00Z",
        exchanges: 0,
    };
    pub const SIXTH: Self = Self {
        directory: concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/72829c65"),
        recorded_at: "17653",
        month: "from=2025-12-01T00:00:00Z&to=2026-01-01T00:00:00Z",
        exchanges: 0,
    };
    pub const SEVENTH: Self = Self {
        directory: concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/05d75fd1"),
        recorded_at: "17731",
        month: "from=2026-03-01T00:00:00Z&to=2026-04-01T00:00:00Z",
        exchanges: 0,
    };

    pub fn text(self, name: &str) -> String {
        fs::read_to_string(Path::new(self.directory).join(name)).unwrap()
    }

    pub fn list(self, name: &str) -> Vec<Value> {
        serde_json::from_str(&self.text(name)).unwrap()
    }
}

/// Turns functions that take a [`Release`] into a test for each release, or for those in brackets.
macro_rules! for_each_release {
    ($($test:ident),+ $(,)?) => {
        for_each_release!(
            [
                commit_474910f: FIRST,
                commit_9f43257c: SECOND,
                commit_ba051965: THIRD,
                commit_17d1e281: FOURTH,
                commit_e9d252d6: FIFTH,
                commit_72829c65: SIXTH,
                commit_05d75fd1: SEVENTH
            ],
            $($test),+
        );
    };
    ([$($name:ident: $release:ident),+], $test:ident) => {
        mod $test {$(
            #[test]
            fn $name() {
                super::$test($crate::compatibility::golden::Release::$release);
            }
        )+}
    };
    ($releases:tt, $($test:ident),+) => {$(
        for_each_release!($releases, $test);
    )+};
}
pub(crate) use for_each_release;

/// The recorded entries that are no longer there.
pub fn lost(recorded: &BTreeSet<String>, current: &BTreeSet<String>) -> Vec<String> {
    assert!(!recorded.is_empty(), "nothing was recorded");
    recorded.difference(current).cloned().collect()
}

/// Whether a file names paths that must lead into the copy: a pin, a configuration or the record of
/// a recovery or a replacement.
fn has_recorded_paths(name: &str) -> bool {
    match name.rsplit_once('.') {
        Some((_, "pin" | "yaml")) => true,
        Some((stem, "json")) => stem.contains("recover-") || stem.contains("replace-"),
        _ => false,
    }
}

/// A temporary copy of the recorded data.
pub struct Scratch(tempfile::TempDir);

impl Scratch {
    pub fn new(release: Release) -> Self {
        Self::of(release, "data")
    }

    /// A copy of another directory than `data`.
    pub fn of(release: Release, directory: &str) -> Self {
        let scratch = Self(tempfile::tempdir().unwrap());
        scratch.copy(&Path::new(release.directory).join(directory), scratch.0.path());
        scratch
    }

    fn copy(&self, from: &Path, to: &Path) {
        for entry in fs::read_dir(from).unwrap() {
            let entry = entry.unwrap();
            let (from, to) = (entry.path(), to.join(entry.file_name()));
            if from.is_dir() {
                fs::create_dir(&to).unwrap();
                self.copy(&from, &to);
                continue;
            }
            let mut bytes = fs::read(&from).unwrap();
            if has_recorded_paths(&entry.file_name().to_string_lossy()) {
                bytes = String::from_utf8(bytes).unwrap().replace(RECORDED_IN, self.root()).into();
            }
            fs::write(&to, bytes).unwrap();
            // Key files that others can read are refused.
            fs::set_permissions(&to, fs::Permissions::from_mode(0o600)).unwrap();
        }
    }

    pub fn root(&self) -> &str {
        self.0.path().to_str().unwrap()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// `rekindle` in this directory, with an empty environment.
    pub fn rekindle(&self, args: &[&str]) -> Command {
        let mut command = rekindle(args);
        command.current_dir(self.root());
        command
    }

    /// Runs `rekindle` and checks its exit code.
    #[track_caller]
    pub fn expect(&self, code: i32, args: &[&str]) {
        exits(code, self.rekindle(args));
    }
}
