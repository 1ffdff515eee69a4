//! Background processes whose output goes to a log file.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::checkout;
use crate::interrupt::Interrupt;

/// Timeout for an expected line to appear in the log.
const WITHIN: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A background process. It is killed when this handle is dropped.
pub struct Background {
    name: String,
    child: Child,
    log: PathBuf,
}

impl Background {
    /// Starts `command`, with its output in `log`.
    pub fn start(mut command: Command, log: &Path) -> Result<Self> {
        let output =
            File::create(log).with_context(|| format!("cannot create {}", log.display()))?;
        command.stdout(output.try_clone()?).stderr(output);
        let child = command.spawn().with_context(|| checkout::missing(&command))?;
        let name = checkout::show(&command);
        Ok(Self { name, child, log: log.to_path_buf() })
    }

    /// Waits for an output line that contains `text`, and returns that line.
    pub fn wait_for(&mut self, text: &str, interrupt: &Interrupt) -> Result<String> {
        let deadline = Instant::now() + WITHIN;
        loop {
            let printed = fs::read_to_string(&self.log)?;
            if let Some(line) = printed.lines().find(|line| line.contains(text)) {
                return Ok(line.to_owned());
            }
            interrupt.check()?;
            if let Some(status) = self.child.try_wait()? {
                bail!("{} exited ({status}):\n{printed}", self.name);
            }
            ensure!(
                Instant::now() < deadline,
                "{} did not print \"{text}\":\n{printed}",
                self.name
            );
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns the process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the process's output so far.
    pub fn printed(&self) -> Result<String> {
        Ok(fs::read_to_string(&self.log)?)
    }

    /// Returns whether the process has exited.
    pub fn has_ended(&mut self) -> Result<bool> {
        Ok(self.child.try_wait()?.is_some())
    }

    /// Sends the process a signal, such as `-STOP`.
    pub fn signal(&self, signal: &str) -> Result<()> {
        let pid = self.pid().to_string();
        checkout::run_quietly(Command::new("kill").args([signal, &pid])).map(drop)
    }

    /// Sends SIGINT, which makes a capture flush its pending changes. Returns the last output line.
    pub fn stop(self) -> Result<String> {
        self.signal("-INT")?;
        self.finish()
    }

    /// Waits for the process to exit successfully, and returns its last output line.
    pub fn finish(mut self) -> Result<String> {
        let status = self.child.wait()?;
        let printed = fs::read_to_string(&self.log)?;
        ensure!(status.success(), "{} exited ({status}):\n{printed}", self.name);
        Ok(printed.lines().last().unwrap_or_default().to_owned())
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // This fails only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
