//! The spool: a staging directory for snapshots in transit. Using it on etcd's own disk causes a
//! warning.

use super::agent::is_agent_job;
use crate::runtime::configured;
use crate::runtime::context::Context;
use crate::runtime::error::{Failure, FailureKind};
use crate::runtime::text;
use rekindle_config::Cluster;
use rekindle_os::advice;
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The default staging directory (spool) for root.
const ROOT_SPOOL_DIR: &str = "/var/lib/rekindle/spool";
/// Bytes that must stay free in addition to the snapshot.
const SPACE_MARGIN: u64 = 64 << 20;
/// The usual WAL directory of a local etcd.
const ETCD_WAL_DIR: &str = "/var/lib/etcd/member/wal";

/// The staging file of one snapshot in the spool.
#[derive(Debug)]
pub struct Spool {
    /// Path of the staging file, without its `.part` suffix.
    pub file: PathBuf,
    context: Context,
}

impl Spool {
    /// Selects the spool directory and the staging file `name` in it. Two commands that use the
    /// same name wait for each other.
    pub fn new(context: &Context, directory: Option<&Path>, name: &str) -> Result<Self, Failure> {
        let named = directory.map(Path::to_owned).or_else(|| context.spool_dir());
        let directory = named.or_else(default_directory).ok_or_else(|| {
            Failure::usage("no staging directory (spool) is available for the snapshot")
                .remedy(advice::alternative("set a staging directory with --spool"))
        })?;
        let directory = std::path::absolute(&directory)
            .map_err(|error| Failure::io("resolving", &directory, &error))?;
        Ok(Self { file: directory.join(name), context: context.clone() })
    }

    /// The staging directory.
    pub fn directory(&self) -> &Path {
        self.file.parent().unwrap_or(Path::new("/"))
    }

    /// Warns if the staging directory shares a disk with etcd's WAL, because writing there delays
    /// etcd's own writes.
    pub fn warn_if_on_etcd_disk(&self) {
        warn_if_on_etcd_disk(&self.context, self.directory(), how_to_move());
    }

    /// Refuses if a snapshot of `snapshot` bytes does not fit in the staging directory.
    pub(crate) fn check_space(&self, snapshot: u64) -> Result<(), Failure> {
        // For the agent's jobs, `init` and the start of continuous backup have warned already.
        if !(is_agent_job() && self.context.cluster().is_some_and(Cluster::has_capture)) {
            self.warn_if_on_etcd_disk();
        }
        self.ensure_space(snapshot)
    }

    /// Like [`Self::check_space`], without the warning about etcd's disk.
    pub(crate) fn ensure_space(&self, snapshot: u64) -> Result<(), Failure> {
        let existing_dir = self.directory().ancestors().find(|path| path.exists());
        let existing_dir = existing_dir.unwrap_or(Path::new("/"));
        // A partial file from an interrupted run will be overwritten, so it counts as free space.
        let leftover = self.file.with_added_extension("part");
        let leftover = std::fs::metadata(leftover).map_or(0, |found| found.len());
        let free = free_space(existing_dir)?.saturating_add(leftover);
        let need = snapshot.saturating_add(SPACE_MARGIN);
        if free >= need {
            return Ok(());
        }
        let message = format!(
            "not enough free space in {}: {} is free, and the snapshot may need {}",
            existing_dir.display(),
            text::format_bytes(free),
            text::format_bytes(need)
        );
        Err(Failure::refused(message)
            .of_kind(FailureKind::NoSpace)
            .remedy(format!("free some space, or {} to choose another disk", how_to_move())))
    }
}

/// The spools of this host: the command's own first, then the default one and those of the agent.
pub fn host_spools(context: &Context, own: Option<&Path>) -> Vec<PathBuf> {
    let own = Spool::new(context, own, "any").map(|spool| spool.directory().to_owned());
    let agents = context.host_configs().iter().filter_map(|path| configured::read(path).ok());
    let agents = agents.flat_map(|config| {
        Vec::from_iter(config.clusters.iter().map(|cluster| config.spool_dir_of(cluster)))
    });
    let all = own.into_iter().chain(context.spool_dir()).chain(default_directory()).chain(agents);
    let mut seen = BTreeSet::new();
    all.filter(|spool| seen.insert(spool.clone())).collect()
}

/// The setting that moves the spool. The user cannot add a flag to a command that the agent or `init` starts.
fn how_to_move() -> &'static str {
    if is_agent_job() { "set stateDir in the configuration" } else { "use --spool" }
}

/// See [`Spool::warn_if_on_etcd_disk`]. `how_to_move` names the setting that selects `spool`.
pub(crate) fn warn_if_on_etcd_disk(context: &Context, spool: &Path, how_to_move: &str) {
    let existing_dir = spool.ancestors().find(|path| path.exists());
    if existing_dir
        .is_some_and(|existing_dir| is_same_device(existing_dir, Path::new(ETCD_WAL_DIR)))
    {
        context.warn(format!(
            "snapshots can slow etcd down, because Rekindle's temporary files ({}) are on the same \
             disk as etcd's WAL ({ETCD_WAL_DIR}). To choose another disk, {how_to_move}",
            spool.display()
        ));
    }
}

/// Free bytes on the file system that holds `path`.
pub fn free_space(path: &Path) -> Result<u64, Failure> {
    rekindle_datadir::free_space(path).map_err(|error| Failure::io("inspecting", path, &error))
}

/// Whether both paths exist and are on the same device.
fn is_same_device(one: &Path, other: &Path) -> bool {
    let device = |path: &Path| std::fs::metadata(path).map(|found| found.dev()).ok();
    device(one).is_some_and(|one| device(other) == Some(one))
}

fn default_directory() -> Option<PathBuf> {
    if rustix::process::geteuid().is_root() {
        return Some(PathBuf::from(ROOT_SPOOL_DIR));
    }
    let caches = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let caches = caches.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".cache")));
    caches.map(|caches| caches.join("rekindle/spool"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_spool_on_etcd_wal_disk() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("wal");
        assert!(!is_same_device(directory.path(), &log), "the WAL directory does not exist yet");
        std::fs::create_dir(&log).unwrap();
        assert!(is_same_device(directory.path(), &log));
        assert!(!is_same_device(Path::new("/proc"), &log));
    }
}
