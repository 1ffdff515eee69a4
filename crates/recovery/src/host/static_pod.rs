//! Stops and starts static pods by moving their manifests out of and into the kubelet's directory.

use super::pod_processes::{self, PATIENCE, wait_until_running};
use super::{HostError, START_STOP_TIMEOUT, StartSettings, io_error, patch};
use rekindle_config::static_pod::{HELD_DIR, current_manifest_path, diff_lines, held_path};
use rekindle_ops::local_etcd::hold::original_path;
use rekindle_os::fs::remove_if_exists;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// Manifests of the control-plane components that depend on etcd and are stopped with it.
const DEPENDENT_MANIFESTS: [&str; 3] =
    ["kube-apiserver.yaml", "kube-controller-manager.yaml", "kube-scheduler.yaml"];

pub(super) const KUBELET_UNIT: &str = "kubelet.service";

/// The control-plane manifests that are currently in the directory of stopped pods.
pub(crate) fn held_manifests(manifest: &Path) -> Vec<PathBuf> {
    control_plane_manifests(manifest)
        .iter()
        .map(|path| held_path(path))
        .filter(|path| path.exists())
        .collect()
}

/// Whether this host's kubelet would start a static pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KubeletState {
    /// A kubelet process exists.
    Running,
    /// The kubelet's unit is stopped.
    Stopped,
    /// No kubelet is visible, as from inside a container.
    Unknown,
}

pub(crate) fn kubelet_state() -> KubeletState {
    let is_kubelet = |entry: std::fs::DirEntry| {
        std::fs::read_to_string(entry.path().join("comm"))
            .is_ok_and(|name| name.trim() == "kubelet")
    };
    if std::fs::read_dir("/proc").into_iter().flatten().flatten().any(is_kubelet) {
        KubeletState::Running
    } else if super::systemd::is_down(KUBELET_UNIT) {
        KubeletState::Stopped
    } else {
        KubeletState::Unknown
    }
}

/// Restarts the kubelet's unit. Returns false if this host has none that runs.
pub(crate) fn restart_kubelet() -> Result<bool, HostError> {
    match super::systemd::restart_if_running(KUBELET_UNIT) {
        Ok(()) => Ok(!super::systemd::is_down(KUBELET_UNIT)),
        Err(error) if super::systemd::is_loaded(KUBELET_UNIT) => Err(error),
        Err(_) => Ok(false),
    }
}

/// Whether all components that depend on etcd are static pods beside it.
pub(super) fn has_dependents(manifest: &Path) -> bool {
    DEPENDENT_MANIFESTS
        .iter()
        .all(|name| current_manifest_path(&manifest.with_file_name(name)).exists())
}

/// Moves the manifests away and waits for their processes to exit.
pub(super) fn stop(manifest: &Path) -> Result<(), HostError> {
    let directory = held_path(manifest).parent().unwrap_or(Path::new("/")).to_owned();
    std::fs::create_dir_all(&directory).map_err(io_error("creating", &directory))?;
    save_original(manifest)?;
    for path in control_plane_manifests(manifest).into_iter().filter(|path| path.exists()) {
        std::fs::rename(&path, held_path(&path)).map_err(io_error("moving", &path))?;
    }
    if !held_path(manifest).exists() {
        return Err(HostError::UnexpectedState(format!(
            "static pod manifest {} not found",
            manifest.display()
        )));
    }
    end_processes(manifest)
}

/// Waits until the pods whose manifests were moved away have no process.
fn end_processes(manifest: &Path) -> Result<(), HostError> {
    let restart = || {
        tracing::warn!(
            "the kubelet has not stopped the control plane. Restarting the kubelet, and stopping \
             the control plane's processes"
        );
        // The processes show whether this has helped.
        let _ = restart_kubelet();
    };
    pod_processes::end(&held_manifests(manifest), &PATIENCE, restart)
}

/// Starts only etcd. [`finish`] starts the other components after etcd is available.
pub(super) fn start(manifest: &Path, settings: &StartSettings) -> Result<(), HostError> {
    let held = held_path(manifest);
    if held.exists() {
        // The kubelet may have restarted a component before it noticed the move. Its cache would be stale.
        end_processes(manifest)?;
        let before = std::fs::read_to_string(&held).map_err(io_error("reading", &held))?;
        let after = patch(&before, settings).map_err(|why| {
            HostError::UnexpectedState(format!("cannot edit manifest {}: {why}", held.display()))
        })?;
        if after != before {
            replace_manifest(&held, &after)?;
        }
    }
    release_manifest(manifest)?;
    match manifest.exists() {
        true => Ok(()),
        false => Err(HostError::UnexpectedState(format!(
            "static pod manifest {} not found",
            manifest.display()
        ))),
    }
}

/// Restores the original text of the manifest, once: the user may edit it before etcd starts.
pub(super) fn restore_settings(manifest: &Path) -> Result<(), HostError> {
    let before = original_path(manifest);
    match std::fs::read_to_string(&before) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(io_error("reading", &before)(error)),
        Ok(text) => {
            replace_manifest(&current_manifest_path(manifest), &text)?;
            remove_if_exists(&before).map_err(io_error("removing", &before))
        }
    }
}

pub(super) fn settings_diff(
    manifest: &Path,
    settings: &StartSettings,
) -> Result<Vec<String>, HostError> {
    let now = current_manifest_path(manifest);
    let text = std::fs::read_to_string(&now).map_err(io_error("reading", &now))?;
    let patched = patch(&text, settings)
        .map_err(|why| HostError::Unsupported(format!("{}: {why}", manifest.display())))?;
    Ok(diff_lines(&text, &patched))
}

/// Starts the remaining components, and deletes the saved copy of the manifest.
pub(super) fn finish(manifest: &Path) -> Result<(), HostError> {
    let back: Vec<_> = control_plane_manifests(manifest)
        .into_iter()
        .filter(|path| held_path(path).exists())
        .collect();
    back.iter().try_for_each(|path| release_manifest(path))?;
    wait_until_running(&back, START_STOP_TIMEOUT)?;
    let before = original_path(manifest);
    remove_if_exists(&before).map_err(io_error("removing", &before))
}

fn release_manifest(path: &Path) -> Result<(), HostError> {
    let from = held_path(path);
    match from.exists() {
        true => std::fs::rename(&from, path).map_err(io_error("moving back", &from)),
        false => Ok(()),
    }
}

/// Saves a copy of the manifest. An existing copy is kept, because it predates all changes.
fn save_original(manifest: &Path) -> Result<(), HostError> {
    let (now, before) = (current_manifest_path(manifest), original_path(manifest));
    if before.exists() || !now.exists() {
        return Ok(());
    }
    let part = before.with_added_extension("part");
    // `copy` preserves the file mode.
    std::fs::copy(&now, &part).map_err(io_error("copying", &now))?;
    std::fs::rename(&part, &before).map_err(io_error("writing", &before))
}

fn control_plane_manifests(manifest: &Path) -> Vec<PathBuf> {
    let beside = DEPENDENT_MANIFESTS.iter().map(|name| manifest.with_file_name(name));
    std::iter::once(manifest.to_owned()).chain(beside).collect()
}

/// Replaces a manifest atomically, preserving its mode.
fn replace_manifest(path: &Path, text: &str) -> Result<(), HostError> {
    let found = std::fs::metadata(path).map_err(io_error("inspecting", path))?;
    // Write the temporary file elsewhere, because the kubelet treats every file in its directory as
    // a manifest.
    let directory = path.parent().and_then(Path::parent).unwrap_or(Path::new("/")).join(HELD_DIR);
    let name = path.file_name().unwrap_or_default();
    let part = directory.join(name).with_added_extension("part");
    let mut file = std::fs::File::create(&part).map_err(io_error("creating", &part))?;
    file.write_all(text.as_bytes()).map_err(io_error("writing", &part))?;
    let mode = std::fs::Permissions::from_mode(found.permissions().mode());
    file.set_permissions(mode).map_err(io_error("writing", &part))?;
    file.sync_all().map_err(io_error("syncing", &part))?;
    std::fs::rename(&part, path).map_err(io_error("writing", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stop_and_start_move_and_patch_manifests() {
        let directory = tempfile::tempdir().unwrap();
        let manifests = directory.path().join("manifests");
        std::fs::create_dir(&manifests).unwrap();
        let (etcd, api) = (manifests.join("etcd.yaml"), manifests.join("kube-apiserver.yaml"));
        assert!(matches!(stop(&etcd), Err(HostError::UnexpectedState(_))));
        let was = "    - --initial-cluster-state=new # as it was\n";
        std::fs::write(&etcd, was).unwrap();
        std::fs::write(&api, "api").unwrap();
        std::fs::write(manifests.join("other.yaml"), "other").unwrap();
        stop(&etcd).unwrap();
        stop(&etcd).unwrap();
        let left: Vec<_> =
            std::fs::read_dir(&manifests).unwrap().map(|it| it.unwrap().file_name()).collect();
        assert_eq!(left, ["other.yaml"]);
        let settings = StartSettings::from([("initial-cluster-state", "existing".to_owned())]);
        start(&etcd, &settings).unwrap();
        start(&etcd, &StartSettings::new()).unwrap();
        let text = std::fs::read_to_string(&etcd).unwrap();
        assert_eq!(text, "    - --initial-cluster-state=existing # as it was\n");
        // etcd's clients stay stopped until it is available.
        assert_eq!((api.exists(), held_manifests(&etcd).len()), (false, 1));
        assert_eq!(current_manifest_path(&api), held_path(&api));
        finish(&etcd).unwrap();
        assert_eq!(std::fs::read_to_string(&api).unwrap(), "api");
        assert_eq!(current_manifest_path(&api), api);
        // `finish` discarded the saved copy, so the change is permanent.
        restore_settings(&etcd).unwrap();
        assert_ne!(std::fs::read_to_string(&etcd).unwrap(), was);
    }

    #[test]
    fn restores_original_manifest() {
        let directory = tempfile::tempdir().unwrap();
        let manifests = directory.path().join("manifests");
        std::fs::create_dir(&manifests).unwrap();
        let etcd = manifests.join("etcd.yaml");
        let was = "    - --name=m1 # as it was\n";
        std::fs::write(&etcd, was).unwrap();
        stop(&etcd).unwrap();
        for name in ["m2", "m3"] {
            start(&etcd, &StartSettings::from([("name", name.to_owned())])).unwrap();
            stop(&etcd).unwrap();
        }
        start(&etcd, &StartSettings::new()).unwrap();
        restore_settings(&etcd).unwrap();
        finish(&etcd).unwrap();
        assert_eq!(std::fs::read_to_string(&etcd).unwrap(), was);
        let left = std::fs::read_dir(&manifests).unwrap().count();
        assert_eq!(left, 1, "the kubelet would run any leftover file");
    }
}
