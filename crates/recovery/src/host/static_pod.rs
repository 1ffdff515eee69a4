//! Stops and starts static pods by moving their manifests out of and into the kubelet's directory.

use super::{HostError, START_STOP_TIMEOUT, StartSettings, io_error, patch};
use rekindle_config::static_pod::{HELD_DIR, current_manifest_path, diff_lines, held_path};
use rekindle_ops::local_etcd::hold::original_path;
use rekindle_os::fs::remove_if_exists;
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Manifests of the control-plane components that depend on etcd and are stopped with it.
const DEPENDENT_MANIFESTS: [&str; 3] =
    ["kube-apiserver.yaml", "kube-controller-manager.yaml", "kube-scheduler.yaml"];

/// How long kube-apiserver may finish its requests. It would wait for its watches until the kubelet kills it
/// after 30 s. It keeps no state outside etcd, which is stopping too.
const APISERVER_GRACE: Duration = Duration::from_millis(500);

/// Polling interval while waiting for processes to start or exit.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Deserialize)]
struct Pod {
    spec: PodSpec,
}

#[derive(Deserialize)]
struct PodSpec {
    containers: Vec<Container>,
}

#[derive(Deserialize)]
struct Container {
    #[serde(default)]
    command: Vec<String>,
    #[serde(default)]
    args: Vec<String>,
}

/// The control-plane manifests that are currently in the directory of stopped pods.
#[must_use]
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
    } else if super::systemd::is_down("kubelet.service") {
        KubeletState::Stopped
    } else {
        KubeletState::Unknown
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
    wait_for(&held_manifests(manifest), false, START_STOP_TIMEOUT)
}

/// Starts only etcd. [`finish`] starts the other components after etcd is available.
pub(super) fn start(manifest: &Path, settings: &StartSettings) -> Result<(), HostError> {
    let held = held_path(manifest);
    if held.exists() {
        // The kubelet may have restarted a component before it noticed the move. Its cache would be stale.
        wait_for(&held_manifests(manifest), false, START_STOP_TIMEOUT)?;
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
    wait_for(&back, true, START_STOP_TIMEOUT)?;
    let before = original_path(manifest);
    remove_if_exists(&before).map_err(io_error("removing", &before))
}

pub(super) fn is_unfinished(manifest: &Path) -> bool {
    original_path(manifest).exists()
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

/// The command line of each container. An invalid manifest yields none, and is left for the kubelet
/// to report.
fn command_lines(manifest: &Path) -> Vec<Vec<String>> {
    let pod = std::fs::read_to_string(manifest).ok();
    let pod: Option<Pod> = pod.and_then(|text| serde_saphyr::from_str(&text).ok());
    let containers = pod.map(|pod| pod.spec.containers).unwrap_or_default();
    let lines = containers.into_iter().map(|it| [it.command, it.args].concat());
    lines.filter(|line| !line.is_empty()).collect()
}

/// Waits until the manifests' processes are running, or have exited. It checks processes because a
/// container runtime stops listing a container before it exits. kube-apiserver is killed if it does not exit.
fn wait_for(manifests: &[PathBuf], should_run: bool, timeout: Duration) -> Result<(), HostError> {
    let (began, until) = (Instant::now(), Instant::now() + timeout);
    let is_apiserver = |manifest: &PathBuf| manifest.ends_with(DEPENDENT_MANIFESTS[0]);
    // etcd waits for kube-apiserver's watches, so that comes first.
    let (first, others): (Vec<_>, Vec<_>) = manifests.iter().partition(|it| is_apiserver(it));
    for manifest in first.into_iter().chain(others) {
        for line in command_lines(manifest) {
            loop {
                let found = find_pid(&line);
                if found.is_some() == should_run {
                    break;
                }
                if let Some(pid) =
                    found.filter(|_| is_apiserver(manifest) && began.elapsed() >= APISERVER_GRACE)
                {
                    // Without the permission, the kubelet ends it.
                    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
                    let _ = pid.map(|pid| kill_process(pid, Signal::KILL));
                }
                if Instant::now() >= until {
                    let is = found.map_or("is not running".to_owned(), |pid| {
                        format!("(process {pid}) is still running")
                    });
                    return Err(HostError::UnexpectedState(format!(
                        "{} {is} {} s after its manifest was moved to {}. Check that the kubelet \
                         is running",
                        line[0],
                        timeout.as_secs(),
                        manifest.display(),
                    )));
                }
                std::thread::sleep(POLL_INTERVAL);
            }
        }
    }
    Ok(())
}

/// The ID of a process with this command line.
fn find_pid(line: &[String]) -> Option<u32> {
    let processes = std::fs::read_dir("/proc").ok()?.flatten();
    processes
        .filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path())))
        .find(|(_, path): &(u32, PathBuf)| matches_command_line(&command_line(path), line))
        .map(|(pid, _)| pid)
}

/// Reads a process's command line. It is empty after the main thread exits, so the remaining
/// threads are tried too.
fn command_line(process: &Path) -> Vec<u8> {
    let read = |path: &Path| std::fs::read(path.join("cmdline")).unwrap_or_default();
    let own = read(process);
    if !own.is_empty() {
        return own;
    }
    let threads = std::fs::read_dir(process.join("task")).into_iter().flatten().flatten();
    threads.map(|thread| read(&thread.path())).find(|found| !found.is_empty()).unwrap_or_default()
}

/// Compares command lines. An argument with a `$(VARIABLE)` reference matches any value.
fn matches_command_line(found: &[u8], line: &[String]) -> bool {
    let found: Vec<_> =
        found.strip_suffix(b"\0").unwrap_or(found).split(|byte| *byte == 0).collect();
    let is_same = |(word, want): (&&[u8], &String)| want.contains("$(") || *word == want.as_bytes();
    found.len() == line.len() && found.iter().zip(line).all(is_same)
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
    use std::process::Stdio;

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

    #[test]
    fn only_kube_apiserver_is_killed() {
        use std::os::unix::process::ExitStatusExt;
        let directory = tempfile::tempdir().unwrap();
        let run = |name: &str| {
            let manifest = directory.path().join(name);
            let path = manifest.display().to_string();
            std::fs::write(
                &manifest,
                format!("spec: {{containers: [{{command: [cat, '-', {path}]}}]}}"),
            )
            .unwrap();
            let mut cat = std::process::Command::new("cat");
            (
                cat.args(["-", &path]).stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap(),
                manifest,
            )
        };
        let ((mut etcd, first), (mut apiserver, second)) =
            (run("etcd.yaml"), run("kube-apiserver.yaml"));
        let manifests = [first, second];
        wait_for(&manifests, true, Duration::from_secs(60)).unwrap();
        wait_for(&manifests, false, 4 * APISERVER_GRACE).unwrap_err();
        assert_eq!(apiserver.wait().unwrap().signal(), Some(Signal::KILL.as_raw()));
        assert!(etcd.wait().unwrap().success());
    }

    /// A process keeps running during its grace period.
    #[test]
    fn waits_for_running_processes() {
        let directory = tempfile::tempdir().unwrap();
        let manifest = directory.path().join("etcd.yaml");
        let unique = directory.path().join("none").display().to_string();
        let text =
            format!("spec: {{containers: [{{command: [cat], args: ['-', $(X), {unique}]}}]}}");
        std::fs::write(&manifest, text).unwrap();
        let mut cat = std::process::Command::new("cat");
        cat.args(["-", "x", &unique]).stdin(Stdio::piped()).stderr(Stdio::null());
        let mut child = cat.spawn().unwrap();
        let manifests = [manifest];
        wait_for(&manifests, true, Duration::from_secs(60)).unwrap();
        let fault = wait_for(&manifests, false, Duration::from_millis(10)).unwrap_err();
        let pid = child.id().to_string();
        assert!(
            fault.to_string().contains(&format!("cat (process {pid}) is still running")),
            "{fault}"
        );
        drop(child.stdin.take());
        wait_for(&manifests, false, Duration::from_secs(60)).unwrap();
        child.wait().unwrap();
        let fault = wait_for(&manifests, true, Duration::from_millis(10)).unwrap_err();
        assert!(fault.to_string().contains("cat is not running"), "{fault}");
    }
}
