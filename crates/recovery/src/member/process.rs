//! Finds the etcd processes on this host and their flags.

use crate::host::{Flags, flags_from_args, flags_from_env};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// A running etcd process.
#[derive(Clone, Debug)]
pub(crate) struct EtcdProcess {
    /// The process ID.
    pub pid: u32,
    /// Flags from the command line, merged with those from `ETCD_*` variables.
    pub flags: Flags,
}

/// All etcd processes that are visible in `/proc`.
pub(crate) fn etcd_processes() -> Vec<EtcdProcess> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes.filter_map(|entry| EtcdProcess::from_proc_dir(&entry.path())).collect()
}

impl EtcdProcess {
    fn from_proc_dir(directory: &Path) -> Option<Self> {
        let pid = directory.file_name()?.to_str()?.parse().ok()?;
        let args = split_nul(&fs::read(directory.join("cmdline")).ok()?);
        if Path::new(args.first()?).file_name()? != "etcd" {
            return None;
        }
        let variables = split_nul(&fs::read(directory.join("environ")).unwrap_or_default());
        let mut flags = flags_from_env(variables.iter().filter_map(|it| it.split_once('=')));
        flags.extend(flags_from_args(args.iter().map(String::as_str)));
        Some(Self { pid, flags })
    }

    /// Whether the process advertises one of these peer URLs.
    pub(crate) fn advertises_any(&self, peer_urls: &[String]) -> bool {
        let own = self.flags.get("initial-advertise-peer-urls").map_or("", String::as_str);
        own.split(',').any(|own| peer_urls.iter().any(|url| url == own.trim()))
    }

    /// Whether the process uses a different data directory. Directories are compared by inode,
    /// because a container may use another path. Returns false if this cannot be determined.
    pub(crate) fn has_other_data_than(&self, data_dir: &Path) -> bool {
        let Some(own) = self.flags.get("data-dir") else { return false };
        let process = PathBuf::from(format!("/proc/{}", self.pid));
        let own = match own.strip_prefix('/') {
            Some(below) => process.join("root").join(below),
            None => process.join("cwd").join(own),
        };
        let file = |path: &Path| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
        file(&own).is_some_and(|own| file(data_dir) != Some(own))
    }
}

fn split_nul(bytes: &[u8]) -> Vec<String> {
    bytes.split(|byte| *byte == 0).map(|it| String::from_utf8_lossy(it).into_owned()).collect()
}
