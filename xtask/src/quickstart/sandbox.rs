//! A temporary directory in which the demonstration's commands run, apart from the rest of the machine.

use std::env;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, symlink};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::fs::{Access, access};
use rustix::process::{self, Gid, Pid, Signal, Uid, WaitOptions};
use rustix::thread;
use tempfile::TempDir;

use crate::background::Background;
use crate::interrupt::Interrupt;

/// Timeout for a command or a condition. It is generous, because the machine may be busy.
const TIMEOUT: Duration = Duration::from_secs(180);

/// The ID of the user `nobody` and of its group.
const NOBODY: u32 = 65_534;

/// The working and home directory of all commands. Dropping it kills every process that they
/// started, and then removes the directory.
pub struct Sandbox {
    folder: TempDir,
    interrupt: Interrupt,
    /// Children that the user's shell left to this process, as with `> >(tee log)`.
    inherited: Vec<Pid>,
}

/// The output of a command.
pub struct Printed {
    pub stdout: String,
    pub stderr: String,
}

impl Sandbox {
    /// Creates the directory, with each of `programs` in `PATH` under the given name.
    ///
    /// Root becomes `nobody` for the rest of the process, which must have only one thread. As root,
    /// `rekindle init` would also back up this machine's own Kubernetes and etcd files.
    pub fn enter(programs: &[(&str, &Path)]) -> Result<Self> {
        let interrupt = Interrupt::listen()?.with_hangup()?;
        // `nobody` may be unable to reach the programs, so they are opened first.
        let open = |(_, path): &(&str, &Path)| {
            File::open(path).with_context(|| format!("cannot open {}", path.display()))
        };
        let files = programs.iter().map(open).collect::<Result<Vec<_>>>()?;
        if process::geteuid().is_root() {
            become_nobody().context("cannot give up root; run the quickstart as another user")?;
        }
        // Daemons, such as an etcd that a recovery starts, then remain children of this process.
        process::set_child_subreaper(Some(process::getpid()))?;
        let folder = tempfile::Builder::new()
            .prefix("rekindle-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir()
            .context(
                "cannot create a temporary directory; set TMPDIR to one that all users can write",
            )?;
        let sandbox = Self { folder, interrupt, inherited: children() };
        fs::create_dir(sandbox.path("bin"))?;
        for ((name, source), mut file) in programs.iter().zip(files) {
            let target = sandbox.path("bin").join(name);
            if access(*source, Access::EXEC_OK).is_ok() {
                symlink(source, target)?;
            } else {
                let mut copy =
                    OpenOptions::new().write(true).create_new(true).mode(0o700).open(target)?;
                io::copy(&mut file, &mut copy).with_context(|| format!("cannot copy {name}"))?;
            }
        }
        Ok(sandbox)
    }

    pub fn root(&self) -> &Path {
        self.folder.path()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.root().join(name)
    }

    pub fn write(&self, name: &str, text: &str) -> Result<()> {
        fs::write(self.path(name), text).with_context(|| format!("cannot write {name}"))
    }

    /// Runs a shell command that must succeed.
    pub fn run(&self, line: &str) -> Result<Printed> {
        self.run_expecting(0, line)
    }

    /// Runs a shell command that must exit with `code`.
    pub fn run_expecting(&self, code: i32, line: &str) -> Result<Printed> {
        let [stdout, stderr] = ["stdout", "stderr"].map(|name| self.path(name));
        let mut command = self.shell(line)?;
        let mut child =
            command.stdout(File::create(&stdout)?).stderr(File::create(&stderr)?).spawn()?;
        let status = self.wait_until(&format!("`{line}` ends"), || Ok(child.try_wait()?))?;
        let stdout = fs::read_to_string(stdout)?;
        let stderr = fs::read_to_string(stderr)?;
        ensure!(status.code() == Some(code), "`{line}` ended with {status}:\n{stderr}{stdout}");
        Ok(Printed { stdout, stderr })
    }

    /// Starts a shell command, and returns it with its first output line that contains `ready`.
    pub fn start(&self, line: &str, ready: &str) -> Result<(Background, String)> {
        let command = self.shell(&format!("exec {line}"))?;
        let mut process = Background::start(command, &self.path("background.log"))?;
        let found = process.wait_for(ready, &self.interrupt)?;
        Ok((process, found))
    }

    /// Polls `look` until it returns a value. Fails on a timeout or an interrupt.
    pub fn wait_until<T>(&self, what: &str, look: impl FnMut() -> Result<Option<T>>) -> Result<T> {
        self.interrupt.until(what, TIMEOUT, look)
    }

    /// Builds a command that has none of the user's settings, and does not search this machine for
    /// an etcd or a configuration.
    fn shell(&self, line: &str) -> Result<Command> {
        let search_path = env::var_os("PATH").unwrap_or_default();
        let folders = [self.path("bin")].into_iter().chain(env::split_paths(&search_path));
        let mut command = Command::new("/bin/sh");
        command.args(["-c", line]).current_dir(self.root()).stdin(Stdio::null());
        command.env_clear().env("PATH", env::join_paths(folders)?);
        command.env("HOME", self.root()).env("TMPDIR", self.root());
        command.env("REKINDLE_LOCAL_ETCD", "none");
        // Ctrl-C then reaches only this process, which stops the others.
        command.process_group(0);
        Ok(command)
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        // The children of a killed process become children of this one. The ID of a child is not
        // reused before it is reaped, so no other process can get the signal.
        loop {
            let mut children = children();
            children.retain(|child| !self.inherited.contains(child));
            if children.is_empty() {
                return;
            }
            for &child in &children {
                let _ = process::kill_process(child, Signal::KILL);
            }
            for child in children {
                let _ = process::waitpid(Some(child), WaitOptions::empty());
            }
        }
    }
}

fn become_nobody() -> io::Result<()> {
    let user = Uid::from_raw(NOBODY);
    let group = Gid::from_raw(NOBODY);
    thread::set_thread_groups(&[])?;
    thread::set_thread_res_gid(group, group, group)?;
    Ok(thread::set_thread_res_uid(user, user, user)?)
}

/// The children of this process, including those that have exited and are not reaped yet.
fn children() -> Vec<Pid> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let is_child = |&pid: &i32| {
        ProcessStatus::of(pid).is_some_and(|status| status.parent == std::process::id())
    };
    pids.filter(is_child).filter_map(Pid::from_raw).collect()
}

/// What `/proc/PID/stat` reports about a process.
#[derive(Debug, PartialEq)]
pub struct ProcessStatus {
    pub has_exited: bool,
    parent: u32,
}

impl ProcessStatus {
    pub fn of(pid: i32) -> Option<Self> {
        Self::parse(&String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/stat")).ok()?))
    }

    /// Parses `PID (NAME) STATE PARENT ...`, where the name can contain any character.
    fn parse(stat: &str) -> Option<Self> {
        let mut fields = stat.rsplit_once(") ")?.1.split(' ');
        Some(Self { has_exited: fields.next()? == "Z", parent: fields.next()?.parse().ok()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_process_is_not_mistaken_for_its_parent() {
        let status = ProcessStatus::parse("9 (a) Z 1 b) S 7 9 9 0");
        assert_eq!(status, Some(ProcessStatus { has_exited: false, parent: 7 }));
        assert!(ProcessStatus::parse("9 (etcd) Z 7 9 9 0").unwrap().has_exited);
    }
}
