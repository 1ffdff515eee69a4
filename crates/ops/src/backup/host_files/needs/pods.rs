//! Finds the host's files that static pods use.

use super::paths::is_system;
use super::{Importance, Origin, Scan, flags_of};
use crate::backup::host_files::tree::file_name;
use crate::local_etcd::manifest::pod::{Pod, ResolvedContainer};
use rekindle_config::etcd_flags::is_etcd;
use rekindle_config::static_pod::held_path;
use std::path::{Path, PathBuf};

pub(super) const KUBEADM_DIRECTORY: &str = "/etc/kubernetes/manifests";
/// The directories below which a mounted directory holds settings, and not data.
const SETTINGS_ROOTS: [&str; 3] = ["/etc", "/opt", "/srv"];
const SHELLS: [&str; 4] = ["ash", "bash", "dash", "sh"];

impl Scan<'_> {
    /// Reads the manifests in a directory of static pods, and those that a recovery holds beside it.
    /// Returns whether there is any.
    pub(super) fn add_manifests(&mut self, directory: &Path) -> bool {
        let directory: PathBuf = directory.components().collect();
        if !directory.is_absolute() || !self.needs.manifest_dirs.insert(directory.clone()) {
            return false;
        }
        let mut paths = self.tree.list(&directory);
        let mut held = self.tree.list(&held_path(&directory.join("pod")).with_file_name(""));
        held.retain(|path| !paths.contains(&directory.join(file_name(path))));
        paths.extend(held);
        let mut has_pods = false;
        for path in paths {
            let name = file_name(&path);
            let is_manifest =
                [".yaml", ".yml", ".json", ".manifest"].iter().any(|end| name.ends_with(end));
            let text = self.tree.read_text(&path).filter(|_| is_manifest && !name.starts_with('.'));
            if let Some(pod) = text.and_then(|text| Pod::parse(&text)) {
                self.add_pod(&path, &pod);
                has_pods = true;
            }
        }
        has_pods
    }

    fn add_pod(&mut self, manifest: &Path, pod: &Pod) {
        self.add_file(manifest, Importance::Required, None);
        for container in pod.resolve_all() {
            self.add_container(manifest, &container);
        }
        for volume in pod.host_paths().filter(|volume| volume.path.is_absolute()) {
            let path: PathBuf = volume.path.components().collect();
            let is_output = self.needs.outputs.iter().any(|output| output.starts_with(&path));
            let is_named = self.needs.files.keys().any(|file| file.starts_with(&path));
            if volume.kind.as_deref() == Some("Directory") && !is_system(&path) {
                self.needs.mounted.insert(path.clone());
            }
            if is_output || is_system(&path) {
                continue;
            }
            if volume.kind.as_deref() == Some("File") {
                self.add_file(&path, Importance::Required, Some(manifest));
            } else if !is_named {
                // A program such as haproxy or nginx reads its settings from a standard path.
                self.add_file(&path, Importance::Optional, Some(manifest));
                let has_settings = SETTINGS_ROOTS.iter().any(|root| path.starts_with(root));
                self.needs.directories.extend(has_settings.then_some(path));
            }
        }
    }

    fn add_container(&mut self, manifest: &Path, container: &ResolvedContainer) {
        let first = container.argv.first().filter(|word| !word.starts_with('-'));
        let program = first.map_or(container.name.as_str(), |word| file_name(Path::new(word)));
        if program == "rekindle" {
            return;
        }
        let to_host = |path: &Path| container.host_path(path).ok();
        let origin = Origin {
            file: manifest,
            to_host: &to_host,
            importance: Importance::Required,
            depth: 0,
        };
        if container.argv.iter().any(|word| SHELLS.contains(&file_name(Path::new(word)))) {
            // A script may create a file, or use it only if it exists.
            let words = container.argv.iter().flat_map(|script| script.split_whitespace());
            let words: Vec<_> = words.map(|word| word.replace(['"', '\'', ';'], "")).collect();
            self.add_flags(&flags_of(&words), origin.optional());
        } else {
            let program = if is_etcd(program) { "etcd" } else { program };
            self.add_component(program, &flags_of(&container.argv), &container.variables, origin);
        }
    }
}
