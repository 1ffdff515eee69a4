//! Runs `rekindle` commands as child processes.

use crate::exec::find_in_path;
use crate::watchdog::{Freeze, Watchdog};
use parking_lot::{Condvar, Mutex};
use rekindle_protocol::diagnostics::{
    CommandFailure, Decoder, LEVEL_VARIABLE, LogMessage, PARENT_VARIABLE,
};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tracing::level_filters::LevelFilter;

/// Time that a child has to exit after SIGINT, before it is killed.
const TERMINATE_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval for polling whether a child has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum time that one poll adds to a command's running time. A longer poll means that this
/// process was suspended.
const POLL_DURATION_MAX: Duration = Duration::from_secs(1);
/// Time without any activity after which a command counts as frozen.
const INACTIVE_MAX: Duration = Duration::from_secs(600);
/// Maximum number of bytes kept of a child's standard output.
pub const OUTPUT_MAX: u64 = 16 << 20;

/// A stop signal for threads. Setting it wakes the threads that wait on it.
#[derive(Clone, Debug, Default)]
pub struct StopSignal(Arc<(Mutex<bool>, Condvar)>);

impl StopSignal {
    /// Requests all threads to stop.
    pub fn set(&self) {
        *self.0.0.lock() = true;
        self.0.1.notify_all();
    }

    /// Whether a stop was requested.
    pub fn is_set(&self) -> bool {
        *self.0.0.lock()
    }

    /// Waits for `time` or until a stop is requested. Returns whether a stop was requested.
    pub fn wait(&self, time: Duration) -> bool {
        let mut is_set = self.0.0.lock();
        self.0.1.wait_while_for(&mut is_set, |is_set| !*is_set, time);
        *is_set
    }
}

/// The executable and the common arguments with which commands are run.
#[derive(Clone, Debug)]
pub struct Program {
    /// Path of the executable.
    pub path: PathBuf,
    /// Arguments appended to every command.
    pub extra_args: Vec<String>,
    /// Environment variables that every command receives.
    pub env: Vec<(&'static str, PathBuf)>,
}

/// The treatment of a frozen process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnFreeze {
    /// Kill the process.
    Kill,
    /// Send SIGCONT, because the process may be changing a member and must finish its step.
    Continue,
}

/// The result of a finished command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChildOutput {
    /// Exit code, or `None` if the command was killed by a signal.
    pub code: Option<i32>,
    /// Standard output, truncated at 16 MiB.
    pub stdout: String,
    /// The failure that the command reported, if any.
    pub failure: Option<CommandFailure>,
    /// Whether the command was stopped because it timed out.
    pub timed_out: bool,
}

impl Program {
    /// A copy without `--write-out`, for commands that do not accept that flag.
    pub fn without_output_flag(&self) -> Self {
        let also = self.extra_args.iter().filter(|it| !it.starts_with("--write-out")).cloned();
        Self { path: self.path.clone(), extra_args: also.collect(), env: self.env.clone() }
    }

    /// Starts a command, and passes each of its log messages to `on_stderr`.
    ///
    /// # Errors
    /// Fails if the process or its reader thread cannot be started.
    pub fn start(
        &self,
        args: &[String],
        on_stderr: impl Fn(LogMessage) + Send + 'static,
    ) -> io::Result<RunningChild> {
        let mut command = Command::new(&self.path);
        command.args(args).args(&self.extra_args).envs(self.env.iter().cloned());
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        // In its own process group the child does not get Ctrl-C directly. The agent forwards it.
        command.process_group(0);
        command.env(PARENT_VARIABLE, std::process::id().to_string());
        if let Some(level) = LevelFilter::current().into_level() {
            command.env(LEVEL_VARIABLE, level.as_str());
        }
        // Secrets reach a command through its configuration, never through its arguments.
        tracing::debug!("running rekindle {}", [args, &self.extra_args].concat().join(" "));
        let mut child = command.spawn()?;
        let stdout = child.stdout.take();
        let stderr = child.stderr.take();
        let reader = std::thread::Builder::new().name("stderr".to_owned()).spawn(move || {
            let mut decoder = Decoder::default();
            for line in BufReader::new(stderr?).split(b'\n').map_while(Result::ok) {
                if let Some(message) = decoder.push(&String::from_utf8_lossy(&line)) {
                    on_stderr(message);
                }
            }
            decoder.finish()
        })?;
        Ok(RunningChild { child, stdout, stderr_reader: Some(reader), killed_for: None })
    }

    /// Runs a command until it exits. Stops it early if `stop` is set or `timeout` has elapsed.
    /// Kills it if it freezes.
    ///
    /// # Errors
    /// Fails if the process cannot be started or waited for.
    pub fn run(
        &self,
        args: &[String],
        stop: &StopSignal,
        timeout: Duration,
        on_stderr: impl Fn(LogMessage) + Send + 'static,
    ) -> io::Result<ChildOutput> {
        self.run_with(args, stop, timeout, OnFreeze::Kill, on_stderr)
    }

    /// Like [`Self::run`], with a choice of how a frozen command is treated.
    ///
    /// # Errors
    /// Fails if the process cannot be started or waited for.
    pub fn run_with(
        &self,
        args: &[String],
        stop: &StopSignal,
        timeout: Duration,
        on_freeze: OnFreeze,
        on_stderr: impl Fn(LogMessage) + Send + 'static,
    ) -> io::Result<ChildOutput> {
        let mut running = self.start(args, on_stderr)?;
        let printed = running.stdout.take();
        let printed = std::thread::Builder::new().name("prints".to_owned()).spawn(move || {
            let mut text = Vec::new();
            if let Some(mut stdout) = printed {
                let _ = stdout.by_ref().take(OUTPUT_MAX).read_to_end(&mut text);
                let _ = io::copy(&mut stdout, &mut io::sink());
            }
            String::from_utf8_lossy(&text).into_owned()
        })?;
        let (mut polled_at, mut elapsed) = (Instant::now(), Duration::ZERO);
        let mut watchdog = Watchdog::new(INACTIVE_MAX);
        let mut too_long = false;
        let code = loop {
            if let Some(code) = running.try_wait()? {
                break code;
            }
            running.handle_freeze(&mut watchdog, || on_freeze);
            let poll = std::mem::replace(&mut polled_at, Instant::now()).elapsed();
            elapsed += poll.min(POLL_DURATION_MAX);
            too_long = elapsed >= timeout;
            if stop.wait(POLL_INTERVAL) || too_long {
                break running.terminate()?;
            }
        };
        let stdout = printed.join().unwrap_or_default();
        Ok(ChildOutput { code, stdout, failure: running.failure(), timed_out: too_long })
    }
}

/// Builds a command that is killed when this process exits for any reason. Without util-linux's
/// `setpriv`, the command is an ordinary child.
pub fn command_tied_to_parent(program: &Path) -> Command {
    if find_in_path(Path::new("setpriv")).is_none() {
        return Command::new(program);
    }
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "--"]).arg(program);
    command
}

/// A running command. Dropping this value kills the process.
pub struct RunningChild {
    child: Child,
    /// The command's standard output, until a reader takes it.
    pub stdout: Option<std::process::ChildStdout>,
    stderr_reader: Option<JoinHandle<Option<CommandFailure>>>,
    /// The freeze for which the process was killed.
    killed_for: Option<Freeze>,
}

impl RunningChild {
    /// Returns `None` while the command runs, and then its exit code, which is `None` if it was
    /// killed.
    ///
    /// # Errors
    /// Fails if the process status cannot be read.
    pub fn try_wait(&mut self) -> io::Result<Option<Option<i32>>> {
        Ok(self.child.try_wait()?.map(|status| status.code()))
    }

    /// Sends a signal. Has no effect if the process has exited.
    pub fn signal(&self, signal: Signal) {
        let pid = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        if let Some(pid) = pid {
            let _ = kill_process(pid, signal);
        }
    }

    /// Kills or continues the process if it is frozen. [`Self::failure`] then reports a kill.
    pub fn handle_freeze(&mut self, watchdog: &mut Watchdog, on_freeze: impl FnOnce() -> OnFreeze) {
        let pid = self.child.id();
        let Some(freeze) = watchdog.poll(pid) else { return };
        match on_freeze() {
            OnFreeze::Kill => {
                self.killed_for = Some(freeze);
                let _ = self.child.kill();
            }
            OnFreeze::Continue => {
                tracing::warn!(
                    "process {pid} is frozen ({freeze}); sending SIGCONT instead of killing it, \
                     because it may be changing a member"
                );
                self.signal(Signal::CONT);
            }
        }
    }

    /// Sends SIGINT, waits for the process to exit, and returns its exit code. Kills it after 30
    /// seconds.
    ///
    /// # Errors
    /// Fails if the process cannot be killed or waited for.
    pub fn terminate(&mut self) -> io::Result<Option<i32>> {
        self.signal(Signal::INT);
        // A stopped process handles no signal.
        self.signal(Signal::CONT);
        let until = Instant::now() + TERMINATE_TIMEOUT;
        while Instant::now() < until {
            if let Some(code) = self.try_wait()? {
                return Ok(code);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        self.child.kill()?;
        Ok(self.child.wait()?.code())
    }

    /// The failure that the command reported. Blocks until the command has closed its standard error.
    pub fn failure(&mut self) -> Option<CommandFailure> {
        if let Some(freeze) = self.killed_for {
            return Some(CommandFailure::new(format!(
                "the process was frozen and was killed: {freeze}"
            )));
        }
        self.stderr_reader.take()?.join().ok()?
    }
}

impl Drop for RunningChild {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell() -> Program {
        Program { path: "/bin/sh".into(), extra_args: Vec::new(), env: Vec::new() }
    }

    fn shell_args(script: &str) -> Vec<String> {
        vec!["-c".to_owned(), script.to_owned()]
    }

    const LONG_TIMEOUT: Duration = Duration::from_secs(60);

    #[test]
    fn captures_stdout_and_stderr() {
        let (on_stderr, heard) = std::sync::mpsc::channel();
        let script = shell_args(
            "echo out; echo warning: x >&2; echo error: bad >&2; echo what to do: y >&2; exit 3",
        );
        let ended = shell().run(&script, &StopSignal::default(), LONG_TIMEOUT, move |line| {
            let _ = on_stderr.send(line.message);
        });
        let ended = ended.unwrap();
        assert_eq!((ended.code, &*ended.stdout, ended.timed_out), (Some(3), "out\n", false));
        assert_eq!(heard.iter().collect::<Vec<_>>(), ["x"]);
        assert_eq!(ended.failure.unwrap().reason(), "bad\nwhat to do: y");
    }

    #[test]
    fn a_command_is_asked_for_structured_diagnostics() {
        let script = shell_args(
            r#"[ "$REKINDLE_PARENT_PID" = $PPID ] && printf '\377\n{"rekindle":"failure","message":"bad"}\n' >&2"#,
        );
        let ended = shell().run(&script, &StopSignal::default(), LONG_TIMEOUT, |_| ()).unwrap();
        assert_eq!(ended.failure, Some(CommandFailure::new("bad")));
    }

    #[test]
    fn stopped_command_exits_gracefully() {
        let stop = StopSignal::default();
        let script =
            shell_args("trap 'echo ended; exit 130' INT; echo on; while :; do sleep 0.01; done");
        let running = std::thread::spawn({
            let stop = stop.clone();
            move || shell().run(&script, &stop, LONG_TIMEOUT, |_| ()).unwrap()
        });
        // The command must stop even if it has not installed its trap yet.
        stop.set();
        let ended = running.join().unwrap();
        assert!(ended.code == Some(130) || ended.code.is_none(), "{ended:?}");
        assert!(stop.is_set() && stop.wait(LONG_TIMEOUT));
    }

    #[test]
    fn command_is_terminated_on_timeout() {
        let ended = shell().run(
            &shell_args("exec sleep 60"),
            &StopSignal::default(),
            Duration::ZERO,
            |_| (),
        );
        let ended = ended.unwrap();
        assert!(ended.timed_out && ended.code.is_none(), "{ended:?}");
    }
}
