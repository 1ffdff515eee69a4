//! The spool: a staging directory for snapshots in transit. Using it on etcd's own disk causes a
//! warning.

use crate::failure::Failure;
use crate::output;
use crate::restore::free_space;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The default spool directory for root.
const SPOOL_OF_ROOT: &str = "/var/lib/rekindle/spool";
/// Bytes that must stay free in addition to the snapshot.
const SPACE_MARGIN: u64 = 64 << 20;
/// The usual WAL directory of a local etcd.
const ETCDS_LOG: &str = "/var/lib/etcd/member/wal";

/// The staging file of one snapshot in the spool.
#[derive(Debug)]
pub(crate) struct Spool {
    /// Path of the staging file, without its `.part` suffix.
    pub file: PathBuf,
}

impl Spool {
    /// Selects the spool directory and the staging file `name` in it. Two commands that use the
    /// same name wait for each other.
    pub(crate) fn new(directory: Option<&Path>, name: &str) -> Result<Self, Failure> {
        let named = directory.map(Path::to_owned).or_else(crate::configured::spool);
        let directory = named.or_else(default).ok_or_else(|| {
            Failure::usage("no staging directory (spool) is available for the snapshot")
                .remedy("set a staging directory with --spool")
        })?;
        let directory = std::path::absolute(&directory)
            .map_err(|error| Failure::io("resolving", &directory, &error))?;
        Ok(Self { file: directory.join(name) })
    }

    /// The spool directory.
    pub(crate) fn directory(&self) -> &Path {
        self.file.parent().unwrap_or(Path::new("/"))
    }

    /// Warns if the spool shares a disk with etcd's WAL, because writing there delays etcd's own
    /// writes.
    pub(crate) fn warn_of_etcds_disk(&self) {
        let there = self.directory().ancestors().find(|path| path.exists());
        if there.is_some_and(|there| share_a_disk(there, Path::new(ETCDS_LOG))) {
            eprintln!(
                "warning: the spool directory {} is on the same disk as etcd's WAL ({ETCDS_LOG}), \
                 so writing a snapshot there slows etcd down; use --spool to choose another disk",
                self.directory().display()
            );
        }
    }

    /// Refuses if a snapshot of `snapshot` bytes does not fit in the spool.
    pub(crate) fn check_space(&self, snapshot: u64) -> Result<(), Failure> {
        let there = self.directory().ancestors().find(|path| path.exists());
        let there = there.unwrap_or(Path::new("/"));
        // A partial file from an interrupted run will be overwritten, so it counts as free space.
        let leftover = self.file.with_added_extension("part");
        let leftover = std::fs::metadata(leftover).map_or(0, |found| found.len());
        let free = free_space(there)?.saturating_add(leftover);
        let need = snapshot.saturating_add(SPACE_MARGIN);
        self.warn_of_etcds_disk();
        if free >= need {
            return Ok(());
        }
        let what = format!(
            "not enough free space in {}: {} is free, and the snapshot may need {}",
            there.display(),
            output::bytes(free),
            output::bytes(need)
        );
        Err(Failure::refused(what)
            .remedy("free some space, or use --spool to choose another staging directory"))
    }
}

/// Whether both paths exist and are on the same device.
fn share_a_disk(one: &Path, other: &Path) -> bool {
    let device = |path: &Path| std::fs::metadata(path).map(|found| found.dev()).ok();
    device(one).is_some_and(|one| device(other) == Some(one))
}

fn default() -> Option<PathBuf> {
    if rustix::process::geteuid().is_root() {
        return Some(PathBuf::from(SPOOL_OF_ROOT));
    }
    let caches = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let caches = caches.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".cache")));
    caches.map(|caches| caches.join("rekindle/spool"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spool_on_the_disk_of_etcds_log() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("wal");
        assert!(!share_a_disk(directory.path(), &log), "the WAL directory does not exist yet");
        std::fs::create_dir(&log).unwrap();
        assert!(share_a_disk(directory.path(), &log));
        assert!(!share_a_disk(Path::new("/proc"), &log));
    }
}
