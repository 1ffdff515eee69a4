//! The agent's own files in its state directory: the lock, the agent ID and the configuration copy.

use crate::supervisor::Error;
use rekindle_config::Config;
use rekindle_os::fs::{Durability, write_atomic};
use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

fn state_error<'a>(doing: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> Error + 'a {
    move |cause| Error::State { doing, path: path.display().to_string(), cause }
}

/// Path of the agent's copy of its active configuration. Child commands use the copy, so later
/// changes to the original file do not affect them.
#[must_use]
pub fn saved_config_path(state: &Path) -> PathBuf {
    state.join("config.yaml")
}

pub(super) fn save_config(config: &Config, text: &str) -> Result<(), Error> {
    let path = saved_config_path(&config.state);
    // Skipping an identical write lets the agent start on a full disk.
    if std::fs::read(&path).is_ok_and(|before| before == text.as_bytes()) {
        return Ok(());
    }
    write_atomic(&path, text, 0o600, Durability::Cached).map_err(state_error("writing", &path))
}

pub(super) fn make_directory(path: &Path) -> Result<(), Error> {
    let mut builder = DirBuilder::new();
    builder.recursive(true).mode(0o700).create(path).map_err(state_error("creating", path))
}

pub(super) fn lock(state: &Path) -> Result<File, Error> {
    let path = state.join("agent.lock");
    let mut options = OpenOptions::new();
    let file = options.write(true).create(true).truncate(false).mode(0o600).open(&path);
    let file = file.map_err(state_error("opening", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(_) => Err(Error::StateLocked { path: state.display().to_string() }),
    }
}

/// Reads the agent ID from the state directory, or creates a new one.
pub(super) fn load_agent_id(state: &Path) -> Result<String, Error> {
    let path = state.join("agent.id");
    if let Ok(text) = std::fs::read_to_string(&path)
        && text.trim().len() == 16
        && text.trim().bytes().all(|byte| byte.is_ascii_hexdigit())
    {
        return Ok(text.trim().to_owned());
    }
    let mut bytes = [0; 8];
    getrandom::fill(&mut bytes).map_err(|error| {
        state_error("generating a random agent ID for", &path)(io::Error::other(error.to_string()))
    })?;
    let id = format!("{:016x}", u64::from_le_bytes(bytes));
    std::fs::write(&path, format!("{id}\n")).map_err(state_error("writing", &path))?;
    Ok(id)
}
