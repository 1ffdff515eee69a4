//! What this host has promised to the others, and keeps whatever becomes of its processes.

use crate::configured;
use crate::failure::Failure;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

const FILE: &str = "unattended.json";
const LOCK: &str = "unattended.lock";
const HAND: &str = "unattended.hand";
const BOOT: &str = "/proc/sys/kernel/random/boot_id";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Memory {
    /// The ledger in which it has promised anything.
    pub ledger: Option<String>,
    pub fenced: Option<Promise>,
    /// Its cluster was led while this epoch was open.
    pub served: Option<u16>,
    /// The epoch after which its etcd, which was not fenced, was started all the same.
    pub resumed: Option<u16>,
    /// The fence whose etcd was started, and whose readers are to be started once it serves.
    pub unfinished: Option<String>,
    /// When its data were last seen to have a mark: where that is missing now they are others. In milliseconds since 1970.
    pub marked_at: Option<i64>,
    /// Its etcd was started on an emptied directory then.
    pub emptied: Option<i64>,
    /// Members were coming, going or being upgraded when somebody last led.
    pub unrest: Option<String>,
}

/// Its etcd does not run until this epoch is decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Promise {
    pub epoch: u16,
    /// It is decided, and the etcd is being started.
    pub is_kept: bool,
}

pub(super) fn directory() -> Result<PathBuf, Failure> {
    configured::state().ok_or_else(|| {
        Failure::usage("automatic recovery is not configured")
            .remedy("add --config FILE with a configuration that has `autoRecovery`")
    })
}

impl Memory {
    pub(super) fn read() -> Result<Self, Failure> {
        let path = directory()?.join(FILE);
        match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| {
                Failure::refused(format!("cannot parse {}: {error}", path.display())).remedy(
                    "restore this file from a backup of the host, or run `rekindle doctor`. The \
                     file records whether etcd may start on this host",
                )
            }),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(Failure::io("reading", &path, &error)),
        }
    }

    /// Durable before anything is done that rests on it.
    pub(super) fn keep(&self) -> Result<(), Failure> {
        let bytes = serde_json::to_vec(self).unwrap_or_default();
        write(&directory()?.join(FILE), &bytes)
    }
}

/// Writes a file that is there as a whole, for good.
pub(super) fn write(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    let part = path.with_added_extension("part");
    let parent = path.parent().unwrap_or(Path::new("/"));
    let written = File::create(&part).and_then(|mut file| {
        file.write_all(bytes)?;
        file.sync_all()?;
        std::fs::rename(&part, path)?;
        File::open(parent)?.sync_all()
    });
    written.map_err(|error| Failure::io("writing", path, &error))
}

/// One process of this host at a time takes part.
pub(super) fn lock() -> Result<File, Failure> {
    let directory = directory()?;
    let path = directory.join(LOCK);
    let made = std::fs::create_dir_all(&directory).and_then(|()| File::create(&path));
    let file = made.map_err(|error| Failure::io("opening", &path, &error))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(_) => Err(Failure::refused(
            "another `rekindle unattended` process is already running on this host",
        )
        .remedy(
            "do not run this command manually while the agent is running, because the agent \
                 starts it",
        )),
    }
}

/// Whoever has it may lift fences of this host, and start its etcd: its part in bringing the cluster back, for one turn, or a human's
/// command.
pub(super) fn hand() -> Result<File, Failure> {
    let directory = directory()?;
    let path = directory.join(HAND);
    let made = std::fs::create_dir_all(&directory).and_then(|()| File::create(&path));
    made.map_err(|error| Failure::io("opening", &path, &error))
}

/// Which boot of this host it is.
pub(super) fn boot() -> String {
    std::fs::read_to_string(BOOT).unwrap_or_default().trim().to_owned()
}
