//! Finds and ends the processes of static pods. A container runtime stops listing a container before it exits.

use super::{HostError, START_STOP_TIMEOUT};
use rekindle_ops::local_etcd::manifest::pod::Pod;
use rustix::process::{Pid, Signal, kill_process};
use std::os::unix::fs::MetadataExt;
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

/// The process that a container runs.
struct Program<'a> {
    manifest: &'a Path,
    line: Vec<String>,
    /// Each path in the container, with the host's path that is mounted there, if any.
    mounts: Vec<(PathBuf, Option<PathBuf>)>,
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
    let programs = programs(manifests);
    loop {
        let running = programs.iter().flat_map(|it| it.pids().map(move |pid| (it, pid)));
        let (running, waited) = (Vec::from_iter(running), began.elapsed());
        let Some((first, pid)) = running.first() else { return Ok(()) };
        if waited >= patience.timeout {
            return Err(
                first.timeout_error(&format!("(process {pid}) is still running"), patience.timeout)
            );
        }
        for (program, pid) in running.into_iter().filter(|(it, pid)| it.has_own_files(*pid)) {
            let name = program.manifest.file_name().unwrap_or_default().to_string_lossy();
            // Only etcd has data of its own.
            let (signal, limit) = match &*name {
                "kube-apiserver.yaml" => (Signal::KILL, patience.others),
                "kube-controller-manager.yaml" | "kube-scheduler.yaml" => {
                    (Signal::KILL, patience.controllers)
                }
                _ => (Signal::TERM, patience.others),
            };
            if let Some(restart) = restart_kubelet.take_if(|_| waited >= limit) {
                restart();
            }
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
    for program in programs(manifests) {
        while program.pids().next().is_none() {
            if began.elapsed() >= timeout {
                return Err(program.timeout_error("is not running", timeout));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
    Ok(())
}

/// The program of each container. An invalid manifest has none, and is left for the kubelet to report.
fn programs(manifests: &[PathBuf]) -> Vec<Program<'_>> {
    let mut programs = Vec::new();
    for manifest in manifests {
        let text = std::fs::read_to_string(manifest).unwrap_or_default();
        let Some(pod) = Pod::parse(&text) else { continue };
        for container in pod.resolve_all() {
            programs.push(Program { manifest, line: container.argv, mounts: container.mounts });
        }
    }
    programs.retain(|program| !program.line.is_empty());
    programs
}

impl Program<'_> {
    /// The IDs of the processes with this command line.
    fn pids(&self) -> impl Iterator<Item = u32> {
        std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(|entry| {
            let pid = entry.file_name().to_str()?.parse().ok()?;
            matches_command_line(&command_line(&entry.path()), &self.line).then_some(pid)
        })
    }

    /// Whether the process sees a file of this host at one of its mounts. The scheduler of a nested cluster
    /// has the same command line.
    fn has_own_files(&self, pid: u32) -> bool {
        let id = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
        self.mounts.iter().any(|(inside, on_host)| {
            let seen = id(format!("/proc/{pid}/root{}", inside.display()).as_ref());
            seen.is_some() && seen == on_host.as_deref().and_then(id)
        })
    }

    fn timeout_error(&self, state: &str, timeout: Duration) -> HostError {
        HostError::UnexpectedState(format!(
            "{} {state} {} s after its manifest was moved to {}. Check that the kubelet is running",
            self.line[0],
            timeout.as_secs(),
            self.manifest.display(),
        ))
    }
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
        let mounts = format!("volumeMounts: [{{name: v, mountPath: {}}}]", directory.display());
        let volumes =
            format!("volumes: [{{name: v, hostPath: {{path: {}}}}}]", directory.display());
        let text = format!(
            "spec: {{{volumes}, containers: [{{command: [cat], args: ['-', $(X), {path}], {mounts}}}]}}"
        );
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
    fn a_process_with_other_files_gets_no_signal() {
        let directory = tempfile::tempdir().unwrap();
        let (mut nested, manifest) = run(directory.path(), "kube-scheduler.yaml");
        let text = std::fs::read_to_string(&manifest).unwrap();
        std::fs::write(&manifest, text.replace("{path: ", "{path: /etc, was: ")).unwrap();
        let patience =
            Patience { controllers: Duration::ZERO, timeout: 3 * POLL_INTERVAL, ..PATIENCE };
        end(&[manifest], &patience, || panic!()).unwrap_err();
        assert!(nested.wait().unwrap().success());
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
