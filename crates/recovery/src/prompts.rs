//! Detects that ssh, or a program before or behind it, waits for an answer that cannot arrive.
//!
//! A step runs in a background process group, so the kernel stops a process that reads from the
//! terminal. A program on the other host can prompt only if ssh gives it a terminal (`ssh -tt`), and
//! its prompt then arrives on standard output.

use parking_lot::Mutex;
use std::fs;
use std::io::{self, Read};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Interval between two calls of [`PromptWatch::is_waiting`].
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long output must end in a prompt before it counts as one.
const PROMPT_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 15 });
/// Longer output is a step's data, whatever it ends in.
const PROMPT_BYTES_MAX: usize = 4096;

/// Watches one command for prompts.
#[derive(Clone, Default)]
pub(crate) struct PromptWatch {
    /// Since when the command's output has ended in a prompt.
    prompted_at: Arc<Mutex<Option<Instant>>>,
}

/// A command's standard output, which reports prompts to a [`PromptWatch`].
pub(crate) struct WatchedOutput {
    output: std::process::ChildStdout,
    bytes_read: usize,
    watch: PromptWatch,
}

impl PromptWatch {
    pub(crate) fn output(&self, output: std::process::ChildStdout) -> WatchedOutput {
        WatchedOutput { output, bytes_read: 0, watch: self.clone() }
    }

    /// Whether the command with process ID `pid` waits for an answer.
    pub(crate) fn is_waiting(&self, pid: u32) -> bool {
        self.prompted_at.lock().is_some_and(|at| at.elapsed() >= PROMPT_TIMEOUT)
            || process_tree(pid).into_iter().any(is_stopped_at_terminal)
    }
}

impl Read for WatchedOutput {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.output.read(buffer)?;
        self.bytes_read = self.bytes_read.saturating_add(count);
        let last = buffer[..count].iter().rfind(|byte| **byte != b' ');
        let is_prompt = self.bytes_read <= PROMPT_BYTES_MAX && matches!(last, Some(b':' | b'?'));
        *self.watch.prompted_at.lock() = is_prompt.then(Instant::now);
        Ok(count)
    }
}

/// A process and its descendants. A wrapper such as `timeout` keeps running while its child is
/// stopped, and may have a process group of its own.
pub(crate) fn process_tree(pid: u32) -> Vec<u32> {
    let mut tree = vec![pid];
    let threads = fs::read_dir(format!("/proc/{pid}/task"));
    for thread in threads.into_iter().flatten().flatten() {
        let children = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
        tree.extend(children.split(' ').filter_map(|pid| pid.parse().ok()).flat_map(process_tree));
    }
    tree
}

fn is_stopped_at_terminal(pid: u32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The state and the terminal are the third and the seventh field of proc_pid_stat(5).
    let mut fields = stat.rsplit_once(") ").map_or("", |(_, fields)| fields).split(' ');
    fields.next() == Some("T") && fields.nth(3).is_some_and(|terminal| terminal != "0")
}
