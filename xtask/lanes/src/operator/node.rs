//! A Kubernetes test node: starting it, running commands in it, and stopping it.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use tempfile::TempDir;
use xtask::interrupt::Interrupt;
use xtask::{checkout, packages};

/// Required Debian packages, each with a file that shows it is installed.
const PACKAGES: [(&str, &str); 5] = [
    ("age", "/usr/bin/age-keygen"),
    ("containerd", "/usr/bin/containerd"),
    ("runc", "/usr/sbin/runc"),
    ("containernetworking-plugins", "/usr/lib/cni/bridge"),
    ("iptables", "/usr/sbin/iptables"),
];
/// The scripts that create the node.
const SCRIPTS: [(&str, &str); 3] = [
    ("images.sh", include_str!("../images.sh")),
    ("up.sh", include_str!("up.sh")),
    ("pki.sh", include_str!("pki.sh")),
];
const END_WITHIN: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Installs any missing packages.
pub fn install_packages() -> Result<()> {
    packages::require_root("the test node requires root")?;
    packages::install(&PACKAGES)
}

/// A running node. Dropping it kills all its processes.
pub struct Node {
    folder: TempDir,
}

impl Node {
    /// Starts a node. `programs` are the directories with its binaries. `images` lists extra images, one per line.
    pub fn begin(programs: &[PathBuf], images: &str, interrupt: &Interrupt) -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("rekindle-node-").tempdir()?;
        let node = Self { folder };
        let scripts = node.path("scripts");
        fs::create_dir(&scripts)?;
        for (name, text) in SCRIPTS {
            let path = scripts.join(name);
            fs::write(&path, text)?;
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
        }
        let list = node.path("images.list");
        fs::write(&list, images)?;
        let own = std::env::var_os("PATH").unwrap_or_default();
        let path = programs.iter().cloned().chain(std::env::split_paths(&own));
        let mut up = Command::new(scripts.join("up.sh"));
        up.arg(node.path("")).env("PATH", std::env::join_paths(path)?);
        up.env("IMAGES", list).stdin(Stdio::null()).process_group(0);
        let mut child = up.spawn().with_context(|| checkout::missing(&up))?;
        let status = loop {
            if let Some(status) = child.try_wait()? {
                break status;
            }
            if let Err(interrupted) = interrupt.check() {
                let _ = child.kill();
                let _ = child.wait();
                return Err(interrupted);
            }
            thread::sleep(POLL_INTERVAL);
        };
        ensure!(status.success(), "the node did not come up ({status})");
        Ok(node)
    }

    /// Returns the host path of a file in the node's state directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Builds a command that runs inside the node.
    pub fn enter(&self, words: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Command {
        let mut command = Command::new(self.path("enter"));
        command.args(words).stdin(Stdio::null()).process_group(0);
        command
    }

    /// Simulates a power loss and boots the node again. Only data on disk survives.
    pub fn reboot(&self) -> Result<()> {
        self.end();
        output_of(Command::new(self.path("boot")).stdin(Stdio::null()).process_group(0)).map(drop)
    }

    /// Kills all of the node's processes at once.
    fn end(&self) {
        let Ok(pid) = fs::read_to_string(self.path("node.pid")) else { return };
        // When PID 1 of the namespace dies, the kernel kills the other processes.
        let _ = Command::new("kill").args(["-KILL", pid.trim()]).status();
        let deadline = Instant::now() + END_WITHIN;
        let process = Path::new("/proc").join(pid.trim());
        while process.exists() && Instant::now() < deadline {
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Runs kubectl and returns its stdout. Fails if kubectl fails.
    pub fn kubectl(&self, words: &[&str]) -> Result<String> {
        let mut command = Command::new(self.path("kubectl"));
        command.args(words).stdin(Stdio::null()).process_group(0);
        output_of(&mut command)
    }
}

/// Runs a command and returns its stdout. Fails if the command fails.
pub fn output_of(command: &mut Command) -> Result<String> {
    let Output { status, stdout, stderr } =
        command.output().with_context(|| checkout::missing(command))?;
    if !status.success() {
        let error = String::from_utf8_lossy(&stderr);
        bail!("{} failed ({status}): {}", checkout::show(command), error.trim_end());
    }
    Ok(String::from_utf8_lossy(&stdout).into_owned())
}

impl Drop for Node {
    fn drop(&mut self) {
        self.end();
        let Ok(cgroup) = fs::read_to_string(self.path("cgroup")) else { return };
        for hierarchy in fs::read_dir("/sys/fs/cgroup").into_iter().flatten().flatten() {
            let path = hierarchy.path().join(cgroup.trim());
            let deadline = Instant::now() + END_WITHIN;
            while path.exists() && remove_cgroup(&path).is_err() && Instant::now() < deadline {
                thread::sleep(POLL_INTERVAL);
            }
        }
    }
}

fn remove_cgroup(cgroup: &Path) -> std::io::Result<()> {
    for entry in fs::read_dir(cgroup)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_cgroup(&entry.path())?;
        }
    }
    fs::remove_dir(cgroup)
}
