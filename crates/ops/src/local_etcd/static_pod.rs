//! Builds the model from a static pod manifest.

use super::config_file;
use super::host::Host;
use super::manifest::Manifest;
use super::manifest::pod::ResolvedContainer;
use super::model::{LocalEtcd, Supervisor};
use super::settings::{HostPath, SettingSource, Settings, Variables};
use super::shell::Launch;
use std::path::Path;

/// Maps a path in a container to the host.
pub(super) fn host_path(container: &ResolvedContainer, path: &Path) -> HostPath {
    match container.host_path(path) {
        Ok(path) => HostPath { path, doubt: None },
        Err(reason) => HostPath { path: path.to_owned(), doubt: Some(reason) },
    }
}

pub(super) fn read(host: &Host, manifest: Manifest) -> LocalEtcd {
    let (container, source) = (&manifest.etcd, SettingSource::Manifest(manifest.path.clone()));
    let map = |path: &Path| host_path(container, path);
    let variable =
        |(name, value): (&String, &String)| (name.clone(), (value.clone(), source.clone()));
    let variables: Variables = container.variables.iter().map(variable).collect();
    let mut settings = Settings::default();
    settings.add_variables(&variables, &map);
    settings.add_flags(&container.flags, &source, &map);
    if let Some(file) = &container.config_file {
        settings.set("config-file", file, &source, &map);
    } else if let Some(reason) = &container.opaque_reason {
        // Scripts in the container's image are not the host's, so none is read.
        let image = Host { root: "/dev/null".into(), ..Host::local() };
        let launch = Launch::follow(&image, variables, source.clone(), None, &container.argv);
        if launch.arguments.is_some() {
            settings = launch.settings(&map);
        }
        settings.doubt_all(reason);
    }
    config_file::follow(host, &mut settings, &map);
    if container.config_file.is_some() {
        settings.apply_defaults(&map);
    }
    settings.files.push(manifest.path.clone());
    let supervisor = Supervisor::StaticPod { manifest: manifest.path.clone() };
    let mut etcd = LocalEtcd::new(source.clone(), supervisor, settings);
    etcd.manifest = Some(manifest);
    etcd
}
