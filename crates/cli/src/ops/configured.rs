//! The configuration given with `--config`, for any command. Flags override it, and it overrides
//! the environment.

use super::error::Failure;
use rekindle_archive::Store;
use rekindle_archive::format::Fingerprint;
use rekindle_config::{Archive, Cluster, Config};
use rekindle_protocol::exit::Code;
use std::ffi::OsString;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// The configuration and the name of the selected cluster. Set once, before a command runs.
static CONFIGURED: OnceLock<(Config, String)> = OnceLock::new();

/// Path of the configuration file.
static CONFIG_PATH: OnceLock<PathBuf> = OnceLock::new();

/// Loads the configuration and selects a cluster.
pub(crate) fn load(path: &Path, cluster: Option<&str>) -> Result<(), Failure> {
    let config = read(path)?;
    let name = select_cluster(&config, path, cluster)?.name.clone();
    let _ = CONFIGURED.set((config, name));
    let _ = CONFIG_PATH.set(path.to_owned());
    Ok(())
}

/// The named cluster of the configuration read from `path`, or its only cluster.
pub(crate) fn select_cluster<'a>(
    config: &'a Config,
    path: &Path,
    cluster: Option<&str>,
) -> Result<&'a Cluster, Failure> {
    config.cluster(cluster).ok_or_else(|| {
        let names: Vec<_> = config.clusters.iter().map(|it| &*it.name).collect();
        let message = match cluster {
            Some(name) => format!("{} has no cluster named {name}", path.display()),
            None => format!("{} has more than one cluster", path.display()),
        };
        let remedy = format!("select a cluster with --config-cluster: {}", names.join(", "));
        Failure::usage(message).remedy(remedy)
    })
}

/// Reads a configuration. The error lists every problem.
pub(crate) fn read(path: &Path) -> Result<Config, Failure> {
    read_with_text(path).map(|(config, _)| config)
}

/// Reads a configuration and also returns its text.
pub(crate) fn read_with_text(path: &Path) -> Result<(Config, String), Failure> {
    let text =
        std::fs::read_to_string(path).map_err(|error| Failure::io("reading", path, &error))?;
    let config = Config::parse(&text).map_err(|faults| {
        let mut message = format!("invalid configuration in {}:", path.display());
        for fault in faults {
            let _ = write!(message, "\n  {fault}");
        }
        Failure::new(Code::Usage, message)
            .remedy("correct the file; rekindle agent --reference describes every key")
    })?;
    Ok((config, text))
}

/// The arguments that pass this configuration to a child process.
pub(crate) fn child_args() -> Vec<OsString> {
    let Some((_, name)) = CONFIGURED.get() else { return Vec::new() };
    let path = CONFIG_PATH.get().cloned().unwrap_or_default();
    vec!["--config".into(), path.into_os_string(), "--config-cluster".into(), name.into()]
}

/// The selected cluster, if `--config` was given.
pub(crate) fn cluster() -> Option<&'static Cluster> {
    let (config, name) = CONFIGURED.get()?;
    config.cluster(Some(name))
}

/// The selected cluster's staging directory.
pub(crate) fn spool_dir() -> Option<PathBuf> {
    let (config, _) = CONFIGURED.get()?;
    Some(config.spool_dir_of(cluster()?))
}

/// The selected cluster's state directory.
pub(crate) fn state_dir() -> Option<PathBuf> {
    let (config, _) = CONFIGURED.get()?;
    Some(config.state_dir_of(cluster()?))
}

/// The configuration of the archive in this store.
pub(crate) fn archive(store: &Store) -> Option<&'static Archive> {
    cluster()?.archive(store.location())
}

/// The expected fingerprint: from the flag, else from the configuration.
pub(crate) fn fingerprint(from_flag: Option<Fingerprint>, store: &Store) -> Option<Fingerprint> {
    from_flag.or_else(|| archive(store)?.fingerprint)
}
