//! Finds the agent on this host, so that commands share its key pins and advice keeps its access to files.

use crate::runtime::configured;
use crate::runtime::context::Context;
use rekindle_config::{Archive, Cluster, Config};
use rekindle_os::command::ShellCommand;
use rekindle_os::user::User;
use rekindle_protocol::diagnostics::ORIGINAL_CONFIG_VARIABLE;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The user of the systemd service.
const SERVICE_USER: &str = "rekindle";

/// A cluster that this host's agent backs up to a certain archive.
#[derive(Debug)]
pub(crate) struct AgentWriter {
    /// The agent's configuration file.
    pub config: PathBuf,
    /// The cluster's name, if the configuration has several clusters.
    cluster: Option<String>,
    /// The cluster's spool, which holds its key pins.
    pub(crate) spool: PathBuf,
    /// Whether the configuration sets the archive's fingerprint, which overrides the pin.
    pub has_fingerprint: bool,
}

impl AgentWriter {
    /// The writers of the archive at `location`: from `--config` if that lists the archive, and otherwise from this
    /// host's default configuration.
    pub fn find(context: &Context, location: &str) -> Vec<Self> {
        let given = context.config().map(|(config, path)| {
            // A job gets the agent's private copy of the file.
            let original = std::env::var_os(ORIGINAL_CONFIG_VARIABLE).map(PathBuf::from);
            Self::in_config(original.as_deref().unwrap_or(path), config, location)
        });
        let read =
            |path: &PathBuf| Some(Self::in_config(path, &configured::read(path).ok()?, location));
        let mut found = given.into_iter().chain(context.host_configs().iter().filter_map(read));
        found.find(|writers| !writers.is_empty()).unwrap_or_default()
    }

    /// The writers of the archive at `location` in the configuration at `path`.
    pub(crate) fn in_config(path: &Path, config: &Config, location: &str) -> Vec<Self> {
        let writer =
            |cluster: &Cluster| Some(Self::new(path, config, cluster, cluster.archive(location)?));
        config.clusters.iter().filter_map(writer).collect()
    }

    /// The writer of one of a cluster's archives, in the configuration at `path`.
    pub(crate) fn new(path: &Path, config: &Config, cluster: &Cluster, archive: &Archive) -> Self {
        Self {
            config: std::path::absolute(path).unwrap_or_else(|_| path.to_owned()),
            cluster: (config.clusters.len() > 1).then(|| cluster.name.clone()),
            spool: config.spool_dir_of(cluster),
            has_fingerprint: archive.fingerprint.is_some(),
        }
    }

    /// Adds the flags that run a command with the agent's settings.
    pub fn add_flags(&self, command: ShellCommand) -> ShellCommand {
        command
            .flag("--config", self.config.display())
            .optional_flag("--config-cluster", self.cluster.as_ref())
    }
}

/// Whether the agent started this process.
pub(crate) fn is_agent_job() -> bool {
    std::env::var_os(ORIGINAL_CONFIG_VARIABLE).is_some()
}

/// The IDs of the agent's user and group, which own the state directory. `None` if root owns it.
pub(crate) fn state_owner(config: &Config) -> Option<(u32, u32)> {
    let state = config.state.metadata().ok().filter(|state| state.uid() != 0)?;
    Some((state.uid(), state.gid()))
}

/// The user that the agent runs as, unless that is root. Until root has handed the state directory over, it is the user
/// of the systemd service.
pub(crate) fn agent_user(config: &Config) -> Option<User> {
    match state_owner(config) {
        Some((user, group)) => Some(User::find(user, group)),
        None if rustix::process::geteuid().is_root() => User::named(SERVICE_USER),
        None => None,
    }
}
