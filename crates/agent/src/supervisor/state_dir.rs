//! The agent's own files in its state directory: the lock, the agent ID and the configuration copy.

use crate::jobs::records::REMOTE_RECORDS_DIR;
use crate::supervisor::Error;
use rekindle_os::directory::{Directory, open_lock_file};
use rekindle_os::fs::{Durability, write_atomic};
use std::fs::File;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use tempfile::TempDir;

const AGENT_ID_FILE: &str = "agent.id";

fn state_error<'a>(doing: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> Error + 'a {
    move |cause| Error::State { doing, path: path.display().to_string(), cause }
}

/// Path of the agent's copy of its active configuration. Child commands use the copy, so later
/// changes to the original file do not affect them.
pub fn saved_config_path(state: &Path) -> PathBuf {
    state.join("config.yaml")
}

/// The agent's state directory. If its disk fails at startup, the files are written later.
pub(super) struct StateDir {
    path: PathBuf,
    pub agent_id: String,
    config_text: String,
    lock: Option<File>,
    /// Holds the configuration for child commands, if the state directory could not.
    scratch: Option<TempDir>,
    is_complete: bool,
}

impl StateDir {
    /// Locks the directory, and stores the agent ID and the configuration in it.
    pub(super) fn open(path: &Path, config_text: String) -> Result<Self, Error> {
        let mut this = Self {
            path: path.to_owned(),
            agent_id: read_agent_id(path).map_or_else(|| new_agent_id(path), Ok)?,
            config_text,
            lock: None,
            scratch: None,
            is_complete: false,
        };
        match this.complete() {
            Err(Error::State { cause, .. }) if is_disk_failure(path, &cause) => {}
            result => result?,
        }
        if !this.is_complete && save_config(path, &this.config_text).is_err() {
            this.scratch = scratch_directory().ok();
            this.scratch.take_if(|scratch| save_config(scratch.path(), &this.config_text).is_err());
        }
        Ok(this)
    }

    /// Writes the files that are still missing.
    pub(super) fn complete(&mut self) -> Result<(), Error> {
        if self.is_complete {
            return Ok(());
        }
        make_directory(&self.path)?;
        if self.lock.is_none() {
            self.lock = Some(lock(&self.path)?);
        }
        save_config(&self.path, &self.config_text)?;
        if read_agent_id(&self.path).is_none() {
            let path = self.path.join(AGENT_ID_FILE);
            write_atomic(&path, format!("{}\n", self.agent_id), 0o666, Durability::Cached)
                .map_err(state_error("writing", &path))?;
        }
        self.is_complete = true;
        Ok(())
    }

    /// The copy of the active configuration for child commands, unless none could be written.
    pub(super) fn config_copy(&self) -> Option<PathBuf> {
        let is_current = |path: &PathBuf| self.is_complete || has_text(path, &self.config_text);
        let scratch = self.scratch.as_ref().map(|scratch| saved_config_path(scratch.path()));
        scratch.or_else(|| Some(saved_config_path(&self.path)).filter(is_current))
    }

    /// Replaces the copy of the configuration.
    pub(super) fn save_config(&mut self, text: String) -> Result<(), Error> {
        save_config(self.scratch.as_ref().map_or(&*self.path, TempDir::path), &text)?;
        self.is_complete &= self.scratch.is_none();
        self.config_text = text;
        Ok(())
    }
}

/// Whether an error is due to the disk. A wrong path or user must still prevent the start.
fn is_disk_failure(state: &Path, cause: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    let user = rustix::process::geteuid().as_raw();
    matches!(cause.kind(), StorageFull | QuotaExceeded | ReadOnlyFilesystem)
        || cause.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
        || state.metadata().is_ok_and(|found| found.is_dir() && found.uid() == user)
}

/// Creates a private temporary directory, in memory if possible.
pub(super) fn scratch_directory() -> io::Result<TempDir> {
    let mut builder = tempfile::Builder::new();
    builder.prefix("rekindle-").permissions(std::fs::Permissions::from_mode(0o700));
    builder.tempdir_in("/dev/shm").or_else(|_| builder.tempdir())
}

fn has_text(path: &Path, text: &str) -> bool {
    std::fs::read(path).is_ok_and(|found| found == text.as_bytes())
}

fn save_config(directory: &Path, text: &str) -> Result<(), Error> {
    let path = saved_config_path(directory);
    // Skipping an identical write lets the agent start on a full disk.
    if has_text(&path, text) {
        return Ok(());
    }
    write_atomic(&path, text, 0o600, Durability::Cached).map_err(state_error("writing", &path))
}

/// Creates the state directory of a cluster.
pub(super) fn make_cluster_directory(path: &Path) -> Result<(), Error> {
    make_directory(path)?;
    make_directory(&path.join(REMOTE_RECORDS_DIR))
}

fn make_directory(path: &Path) -> Result<(), Error> {
    Directory::create(path).map(drop).map_err(state_error("creating", path))
}

fn lock(state: &Path) -> Result<File, Error> {
    let path = state.join("agent.lock");
    let file = open_lock_file(&path);
    // A file on a read-only disk can still be locked.
    let file = file.or_else(|error| File::open(&path).map_err(|_| error));
    let file = file.map_err(state_error("opening", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(_) => Err(Error::StateLocked { path: state.display().to_string() }),
    }
}

fn read_agent_id(state: &Path) -> Option<String> {
    let text = std::fs::read_to_string(state.join(AGENT_ID_FILE)).ok()?;
    let id = text.trim();
    (id.len() == 16 && id.bytes().all(|byte| byte.is_ascii_hexdigit())).then(|| id.to_owned())
}

fn new_agent_id(state: &Path) -> Result<String, Error> {
    let mut bytes = [0; 8];
    getrandom::fill(&mut bytes).map_err(|error| {
        state_error("generating a random agent ID for", state)(io::Error::other(error.to_string()))
    })?;
    Ok(format!("{:016x}", u64::from_le_bytes(bytes)))
}
