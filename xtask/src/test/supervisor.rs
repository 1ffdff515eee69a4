//! Runs one test process, ends the processes that it leaves behind, and measures their CPU time.
//!
//! Tests start servers that detach from their parent, as daemons do. The kernel counts such a process
//! only for the ancestor that reaps it. Each test therefore gets its own supervisor, which adopts the
//! test's orphans.

use std::ffi::OsString;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;
use std::{fs, io, thread};

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, wait};

use crate::interrupt::Interrupt;

/// The flag of `cargo xtask test` that makes the process a supervisor.
pub const FLAG: &str = "supervise";
/// A test that takes longer is killed and fails, so that the other tests still get their turn.
const TIMEOUT: Duration = Duration::from_secs(600);
/// The unit of the times in `/proc` (`USER_HZ`).
const TICK: Duration = Duration::from_millis(10);

/// Returns a command that supervises the program in its further arguments.
///
/// The supervisor's standard error has all output of the program. Its standard output is for
/// [`parse_cpu_time`].
pub fn command() -> Command {
    // The path of this program is invalid once cargo has linked it again.
    let mut command = Command::new("/proc/self/exe");
    command.args(["test", &format!("--{FLAG}")]);
    command
}

/// Reads the CPU time from a supervisor's standard output.
pub fn parse_cpu_time(stdout: &[u8]) -> Option<Duration> {
    String::from_utf8_lossy(stdout).trim().parse().ok().map(Duration::from_millis)
}

/// Runs a program with its arguments, and succeeds if the program does.
pub fn run(mut arguments: impl Iterator<Item = OsString>) -> Result<ExitCode> {
    set_child_subreaper(Some(getpid())).context("cannot adopt orphaned processes")?;
    // Ctrl-C ends the test. The supervisor stays, to end the test's servers.
    Interrupt::listen()?.with_hangup()?;

    let mut test = Command::new(arguments.next().context("the program is missing")?);
    test.args(arguments).stdin(Stdio::null()).stdout(io::stderr());
    let test = Pid::from_child(&test.spawn().with_context(|| format!("cannot run {test:?}"))?);
    thread::spawn(move || {
        thread::sleep(TIMEOUT);
        eprintln!("error: the test did not end within {} s", TIMEOUT.as_secs());
        kill_process(test, Signal::KILL)
    });

    let has_succeeded = reap_until(test)?;
    kill_descendants()?;

    let stat = fs::read_to_string("/proc/self/stat")?;
    let cpu = cpu_time_of_children(&stat).context("cannot parse /proc/self/stat")?;
    println!("{}", cpu.as_millis());
    Ok(if has_succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Reaps children until `test` has ended. Returns whether its exit code is 0.
fn reap_until(test: Pid) -> Result<bool> {
    loop {
        let Some((pid, status)) = wait(WaitOptions::empty())? else { continue };
        if pid == test {
            if let Some(signal) = status.terminating_signal() {
                eprintln!("error: the test was ended by signal {signal}");
            }
            return Ok(status.exit_status() == Some(0));
        }
    }
}

/// Kills and reaps all children. Their own children are adopted, and are killed next.
fn kill_descendants() -> Result<()> {
    loop {
        // Orphans become children of the main thread.
        let children = fs::read_to_string("/proc/thread-self/children")?;
        let Some(child) = children.split(' ').find_map(|id| Pid::from_raw(id.parse().ok()?)) else {
            return Ok(());
        };
        kill_process(child, Signal::KILL)?;
        wait(WaitOptions::empty())?;
    }
}

/// Adds up the user and the system time of the reaped children, from the text of `/proc/PID/stat`.
fn cpu_time_of_children(stat: &str) -> Option<Duration> {
    // The program's name is in parentheses, and can contain spaces.
    let (_, fields) = stat.rsplit_once(") ")?;
    let mut times = fields.split(' ').skip(13).map(|ticks| ticks.parse::<u32>().ok());
    Some(TICK * (times.next()?? + times.next()??))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_time_of_children_counts() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194560 900 800 0 0 1000 2000 30 12 20 0 2";
        assert_eq!(cpu_time_of_children(stat), Some(Duration::from_millis(420)));
        assert_eq!(cpu_time_of_children("7 (a) S 1"), None);
    }
}
