//! An isolated test machine: a Debian root filesystem with a real systemd as PID 1.
//!
//! The machine has its own cgroup and namespaces, and shares the host's network. Writes go to memory, so the cached
//! root filesystem never changes. No process or mount outlives the machine.

use std::fs;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use tempfile::TempDir;
use xtask::interrupt::Interrupt;
use xtask::{checkout, packages, tools};

/// The Debian release, and the packages installed on top of the minimal system.
const RELEASE: &str = "bookworm";
const PACKAGES: &str = "systemd,systemd-sysv,dbus,procps,util-linux,curl";

/// Timeouts for systemd to finish booting, and for the machine's last process to exit.
const BOOT_WITHIN: Duration = Duration::from_secs(60);
const END_WITHIN: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Number of journal lines printed on failure.
const JOURNAL_LINES: usize = 60;

const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Returns a fresh Debian root filesystem, created on first use and cached. Creating and booting it require root.
pub fn root() -> Result<PathBuf> {
    packages::require_root("the test machine requires root")?;
    let folder = tools::place("machines")?;
    let root = folder.join(RELEASE);
    if root.is_dir() {
        return Ok(root);
    }
    fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
    packages::install(&[("mmdebstrap", "/usr/bin/mmdebstrap")])?;
    eprintln!("creating {} (about a minute, 210 MB)", root.display());
    let partial = tempfile::Builder::new().prefix(".partial-").tempdir_in(&folder)?;
    let made = partial.path().join(RELEASE);
    let mut mmdebstrap = Command::new("mmdebstrap");
    mmdebstrap.args(["--variant=minbase", &format!("--include={PACKAGES}"), RELEASE]).arg(&made);
    checkout::run_quietly(&mut mmdebstrap)?;
    fs::rename(&made, &root).with_context(|| format!("cannot create {}", root.display()))?;
    Ok(root)
}

/// A running test machine. Dropping it kills all its processes.
pub struct Machine {
    /// The `unshare` process that created the namespaces and waits for PID 1.
    child: Child,
    /// The host's PID for the machine's PID 1.
    init: u32,
    cgroup: PathBuf,
    interrupt: Interrupt,
    _world: TempDir,
}

impl Machine {
    /// Boots systemd on the root filesystem `root`.
    pub fn boot(root: &Path, interrupt: &Interrupt) -> Result<Self> {
        let world = tempfile::Builder::new().prefix("rekindle-machine-").tempdir()?;
        let script = world.path().join("boot.sh");
        fs::write(&script, include_str!("boot.sh"))?;
        let place = world.path().join("world");
        fs::create_dir(&place)?;
        let cgroup = cgroups()?.join(format!("rekindle-machine-{}", std::process::id()));
        fs::create_dir(&cgroup).with_context(|| format!("cannot create {}", cgroup.display()))?;
        // `unshare` is killed when xtask exits, and PID 1 with it. Neither receives Ctrl-C directly.
        let mut unshare = Command::new("setpriv");
        unshare.args(["--pdeathsig", "KILL", "unshare", "--kill-child=KILL"]);
        unshare.args(["--mount", "--pid", "--fork", "--ipc", "--uts", "sh"]);
        unshare.arg(&script).args([root, &place, &cgroup]).stdin(Stdio::null()).process_group(0);
        let child = unshare.spawn().with_context(|| checkout::missing(&unshare));
        let child = child.inspect_err(|_| _ = fs::remove_dir(&cgroup))?;
        let interrupt = interrupt.clone();
        let mut machine = Self { child, init: 0, cgroup, interrupt, _world: world };
        machine.wait_until_booted()?;
        Ok(machine)
    }

    fn wait_until_booted(&mut self) -> Result<()> {
        let pid = self.child.id();
        self.init = self.interrupt.clone().until("PID 1 is systemd", BOOT_WITHIN, || {
            if let Some(status) = self.child.try_wait()? {
                bail!("the test machine exited ({status})");
            }
            let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?;
            let Ok(init) = children.trim().parse() else { return Ok(None) };
            let name = fs::read_to_string(format!("/proc/{init}/comm")).unwrap_or_default();
            Ok((name.trim() == "systemd").then_some(init))
        })?;
        self.wait_for("systemd has finished booting", BOOT_WITHIN, |machine| {
            let state = machine.output(&["systemctl", "is-system-running"])?;
            Ok((state.trim() == "running").then_some(()))
        })
    }

    /// Returns the host path of a file inside the machine.
    pub fn path(&self, inside: &str) -> PathBuf {
        PathBuf::from(format!("/proc/{}/root{inside}", self.init))
    }

    /// Writes a file inside the machine, creating its parent directory.
    pub fn write(&self, inside: &str, text: &str) -> Result<()> {
        let path = self.path(inside);
        fs::create_dir_all(path.parent().unwrap_or(&path))?;
        fs::write(&path, text).with_context(|| format!("cannot write {inside}"))
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.init.to_string()]);
        command.args(["--mount", "--pid", "--ipc", "--uts", "--cgroup", "--root", "--wd=/", "--"]);
        command.args(words).env_clear().env("PATH", PATH).stdin(Stdio::null()).process_group(0);
        command
    }

    /// Runs a command in the machine and returns its stdout. Fails if the command fails.
    pub fn run(&self, words: &[&str]) -> Result<String> {
        let output = self.command(words).output().context("cannot run `nsenter`")?;
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        if !output.status.success() {
            let error = String::from_utf8_lossy(&output.stderr);
            bail!(
                "`{}` failed ({}):\n{printed}{}",
                words.join(" "),
                output.status,
                error.trim_end()
            );
        }
        Ok(printed)
    }

    /// Runs a command in the machine and returns its stdout, ignoring the exit status.
    pub fn output(&self, words: &[&str]) -> Result<String> {
        let output = self.command(words).output().context("cannot run `nsenter`")?;
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Returns the last journal lines of the rekindle units.
    pub fn journal_end(&self) -> Result<String> {
        let lines = format!("--lines={JOURNAL_LINES}");
        self.output(&["journalctl", "--no-pager", "--unit=rekindle*", "--unit=etcd*", &lines])
    }

    /// Polls `look` until it returns a value or the timeout expires.
    pub fn wait_for<T>(
        &self,
        what: &str,
        within: Duration,
        mut look: impl FnMut(&Self) -> Result<Option<T>>,
    ) -> Result<T> {
        self.interrupt.until(what, within, || look(self))
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // Every process started in the machine is in its cgroup, even if its namespace or parent has changed.
        let _ = fs::write(self.cgroup.join("cgroup.kill"), "1");
        let _ = self.child.kill();
        let _ = self.child.wait();
        let deadline = Instant::now() + END_WITHIN;
        while let Err(error) = remove_cgroup(&self.cgroup) {
            if Instant::now() > deadline {
                eprintln!("cannot remove {}: {error}", self.cgroup.display());
                return;
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Returns the host's cgroup v2 mount point.
fn cgroups() -> Result<PathBuf> {
    let mounts = fs::read_to_string("/proc/self/mounts")?;
    cgroup2_in(&mounts).context("cgroup2 is not mounted, but systemd requires it")
}

fn cgroup2_in(mounts: &str) -> Option<PathBuf> {
    mounts.lines().find_map(|line| match line.split(' ').collect::<Vec<_>>()[..] {
        [_, place, "cgroup2", ..] => Some(place.into()),
        _ => None,
    })
}

fn remove_cgroup(cgroup: &Path) -> io::Result<()> {
    for entry in fs::read_dir(cgroup)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_cgroup(&entry.path())?;
        }
    }
    fs::remove_dir(cgroup)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mount_of_cgroup2_is_found() {
        let old = "tmpfs /sys/fs/cgroup tmpfs rw 0 0\ncgroup /sys/fs/cgroup/pids cgroup rw 0 0\n";
        let both = format!("{old}cgroup2 /sys/fs/cgroup/unified cgroup2 rw 0 0\n");
        assert_eq!(cgroup2_in(&both), Some("/sys/fs/cgroup/unified".into()));
        assert_eq!(cgroup2_in(old), None);
    }
}
