//! Prepares the agent's service for a configuration that exists already.

use super::DEFAULT_CONFIG_PATH;
use super::files::create_directory;
use super::paths::SetupPaths;
use super::plan::directory_of;
use super::systemd::{InstalledService, ServiceAccess, ServiceSetup, plan_service};
use crate::backup::host_files::needed_files;
use crate::runtime::error::Failure;
use rekindle_archive::Location;
use rekindle_config::Config;
use std::path::{Path, PathBuf};

/// The files without which the agent cannot use `config`.
pub fn agent_inputs(config: &Config) -> Vec<&Path> {
    let of_etcd = config.clusters.iter().flat_map(|it| [&it.cacert, &it.cert, &it.key]);
    let certificates = of_etcd.chain(config.stores().map(|store| &store.ca)).flatten();
    let mut paths: Vec<_> =
        certificates.map(PathBuf::as_path).chain(config.secret_files()).collect();
    paths.sort_unstable();
    paths.dedup();
    paths
}

/// Writes the unit for `config`, which is the default configuration. Returns the shell commands that install
/// and start it, as `init` prints them.
///
/// # Errors
/// A file or a directory cannot be created.
pub fn prepare_service(config: &Config, program: &Path) -> Result<Vec<String>, Failure> {
    let file = Path::new(DEFAULT_CONFIG_PATH);
    let paths = SetupPaths {
        config: file.into(),
        keys: file.with_file_name(""),
        state: config.state.clone(),
    };
    create_directory(&paths.state, 0o700)?;
    let archives = config.clusters.iter().flat_map(|cluster| &cluster.archives);
    let host_files = archives.clone().any(|archive| archive.host_files.is_some());
    let locations: Vec<_> = archives.filter_map(|it| Location::parse(&it.place).ok()).collect();
    let needed = if host_files { needed_files() } else { Vec::new() };
    // A secret in another directory may belong to another program, so it keeps its owner.
    let existing = agent_inputs(config).into_iter().filter(|path| path.exists());
    let (secrets, mut inputs): (Vec<_>, Vec<_>) =
        existing.partition(|path| path.starts_with(&paths.keys));
    inputs.extend(needed.iter().map(PathBuf::as_path));
    inputs.extend(config.clusters.iter().filter_map(|cluster| cluster.manifest.as_deref()));
    let archives = locations.iter().filter_map(directory_of).filter(|it| it.exists()).collect();
    let access = ServiceAccess { paths: &paths, archives, secrets, inputs, host_files };
    let ServiceSetup { files, commands } =
        plan_service(&access, &InstalledService::detect(program));
    files
        .iter()
        .filter(|file| !file.path.exists())
        .try_for_each(super::files::PlannedFile::write)?;
    Ok(commands)
}
