//! Finds and ends the processes of static pods. A container runtime stops listing a container before it exits.

use super::{HostError, START_STOP_TIMEOUT};
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long processes may keep running after their manifests were moved away.
pub(super) struct Patience {
    /// kube-apiserver would wait for its watches until the kubelet kills it after 30 s.
    apiserver: Duration,
    /// The controller manager and the scheduler exit as soon as the kubelet tells them to.
    controllers: Duration,
    /// The kubelet kills any other process after 30 s.
    others: Duration,
    timeout: Duration,
}

pub(super) const PATIENCE: Patience = Patience {
    apiserver: Duration::from_millis(500),
    controllers: Duration::from_secs(5),
    others: Duration::from_secs(35),
    timeout: START_STOP_TIMEOUT,
};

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

/// Waits until the processes of `manifests`, which the kubelet no longer has, have exited.
///
/// A kubelet that has not reached an API server since its start neither stops a pod nor starts a changed one
/// (`deletePod` in `pkg/kubelet/kubelet.go`). Its successor knows nothing of the old pods, so their processes
/// are signalled after `restart_kubelet`.
pub(super) fn end(
    manifests: &[PathBuf],
    patience: &Patience,
    restart_kubelet: impl FnOnce(),
) -> Result<(), HostError> {
    let (began, mut restart_kubelet) = (Instant::now(), Some(restart_kubelet));
    let containers = containers(manifests);
    loop {
        let running = containers.iter().filter_map(|it| Some((it, find_pid(&it.1)?)));
        let (running, waited) = (Vec::from_iter(running), began.elapsed());
        let Some((first, pid)) = running.first() else { return Ok(()) };
        if waited >= patience.timeout {
            return Err(timeout_error(
                first,
                &format!("(process {pid}) is still running"),
                patience.timeout,
            ));
        }
        for ((manifest, _), pid) in running {
            let name = manifest.file_name().unwrap_or_default().to_string_lossy();
            // Only etcd has data of its own.
            let (signal, limit) = match &*name {
                "kube-apiserver.yaml" => (Signal::KILL, patience.others),
                "kube-controller-manager.yaml" | "kube-scheduler.yaml" => {
                    (Signal::KILL, patience.controllers)
                }
                _ => (Signal::TERM, patience.others),
            };
            restart_kubelet.take_if(|_| waited >= limit).into_iter().for_each(|restart| restart());
            if restart_kubelet.is_none()
                || (name == "kube-apiserver.yaml" && waited >= patience.apiserver)
            {
                // Without the permission, only the kubelet can end the process.
                let _ = i32::try_from(pid)
                    .ok()
                    .and_then(Pid::from_raw)
                    .map(|pid| kill_process(pid, signal));
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Waits until every container of `manifests` has a process.
pub(super) fn wait_until_running(
    manifests: &[PathBuf],
    timeout: Duration,
) -> Result<(), HostError> {
    let began = Instant::now();
    for container in containers(manifests) {
        while find_pid(&container.1).is_none() {
            if began.elapsed() >= timeout {
                return Err(timeout_error(&container, "is not running", timeout));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
    Ok(())
}

fn timeout_error(
    (manifest, line): &(&PathBuf, Vec<String>),
    state: &str,
    timeout: Duration,
) -> HostError {
    HostError::UnexpectedState(format!(
        "{} {state} {} s after its manifest was moved to {}. Check that the kubelet is running",
        line[0],
        timeout.as_secs(),
        manifest.display(),
    ))
}

/// The manifest and the command line of each container.
fn containers(manifests: &[PathBuf]) -> Vec<(&PathBuf, Vec<String>)> {
    let of =
        |manifest| command_lines(Path::new(manifest)).into_iter().map(move |line| (manifest, line));
    manifests.iter().flat_map(of).collect()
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

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::ExitStatusExt;
    use std::process::{Child, Command, Stdio};

    const NEVER: Duration = Duration::from_hours(1);

    /// Starts a process that ends with its standard input, and writes its manifest.
    fn run(directory: &Path, name: &str) -> (Child, PathBuf) {
        let manifest = directory.join(name);
        let path = manifest.display().to_string();
        let text = format!("spec: {{containers: [{{command: [cat], args: ['-', $(X), {path}]}}]}}");
        std::fs::write(&manifest, text).unwrap();
        let mut cat = Command::new("cat");
        cat.args(["-", "/dev/null", &path]).stdin(Stdio::piped()).stdout(Stdio::null());
        let child = cat.spawn().unwrap();
        wait_until_running(std::slice::from_ref(&manifest), Duration::from_mins(1)).unwrap();
        (child, manifest)
    }

    #[test]
    fn only_kube_apiserver_is_killed_while_the_kubelet_may_still_act() {
        let directory = tempfile::tempdir().unwrap();
        let [(mut etcd, first), (mut apiserver, second)] =
            ["etcd.yaml", "kube-apiserver.yaml"].map(|name| run(directory.path(), name));
        let manifests = [first, second];
        let patience = Patience {
            apiserver: Duration::ZERO,
            others: NEVER,
            timeout: Duration::from_secs(1),
            ..PATIENCE
        };
        let fault = end(&manifests, &patience, || panic!()).unwrap_err().to_string();
        assert!(
            fault.contains(&format!("cat (process {}) is still running", etcd.id())),
            "{fault}"
        );
        assert_eq!(apiserver.wait().unwrap().signal(), Some(Signal::KILL.as_raw()));
        assert!(etcd.wait().unwrap().success());
        end(&manifests, &patience, || panic!()).unwrap();
        let fault = wait_until_running(&manifests, Duration::ZERO).unwrap_err();
        assert!(fault.to_string().contains("cat is not running"), "{fault}");
    }

    #[test]
    fn a_kubelet_that_stops_no_pod_is_restarted() {
        let directory = tempfile::tempdir().unwrap();
        let [(mut etcd, first), (mut scheduler, second)] =
            ["etcd.yaml", "kube-scheduler.yaml"].map(|name| run(directory.path(), name));
        let mut is_restarted = false;
        let patience = Patience { controllers: Duration::ZERO, others: NEVER, ..PATIENCE };
        end(&[first, second], &patience, || is_restarted = true).unwrap();
        assert!(is_restarted);
        assert_eq!(scheduler.wait().unwrap().signal(), Some(Signal::KILL.as_raw()));
        assert_eq!(etcd.wait().unwrap().signal(), Some(Signal::TERM.as_raw()));
    }
}
