//! Runs the binary under test, in the foreground or in the background.

use rekindle_protocol::exit::Code;
use rekindle_testkit::etcd::Cluster;
use rekindle_testkit::poll_again;
use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Write};
use std::iter::{Chain, Skip};
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

/// The path of the binary under test.
pub const BINARY: &str = env!("CARGO_BIN_EXE_rekindle");

/// Timeout for every wait. Generous, so that tests pass on a busy machine.
pub const DEADLINE: Duration = Duration::from_secs(120);

/// The prefix of every test secret, plain and in base64. It must never appear in output.
const CANARIES: [&str; 2] = ["canary-", "Y2FuYXJ5"];

/// The environment of a command that is or starts `rekindle`.
pub trait CleanEnv {
    /// Inherits no variables. Sets only the cache directory, in which users other than root have
    /// their spool.
    fn clean_env(&mut self) -> &mut Self;
}

impl CleanEnv for Command {
    fn clean_env(&mut self) -> &mut Self {
        self.env_clear().env("XDG_CACHE_HOME", env!("CARGO_TARGET_TMPDIR"))
    }
}

/// A `rekindle` command without arguments or a terminal. It inherits no variables, and looks for
/// neither a local etcd nor EC2's metadata service.
pub fn bare() -> Command {
    let mut command = Command::new(BINARY);
    command.clean_env().stdin(Stdio::null());
    command.env("REKINDLE_LOCAL_ETCD", "none").env("AWS_EC2_METADATA_DISABLED", "true");
    command
}

/// Like [`bare`], with arguments.
pub fn rekindle<A: AsRef<OsStr>>(args: impl IntoIterator<Item = A>) -> Command {
    let mut command = bare();
    command.args(args);
    command
}

/// A prepared command, or the arguments for [`rekindle`].
pub trait Invocation {
    /// Runs the command, and returns its description and its output.
    fn execute(self) -> (String, Output);
}

impl Invocation for &mut Command {
    fn execute(self) -> (String, Output) {
        (format!("{self:?}"), self.output().unwrap())
    }
}

impl Invocation for Command {
    fn execute(mut self) -> (String, Output) {
        (&mut self).execute()
    }
}

// One implementation for every `IntoIterator` would conflict with those for `Command`.
macro_rules! arguments_are_invocations {
    ($([$($generics:tt)*] $arguments:ty),*) => {$(
        impl<$($generics)*> Invocation for $arguments
        where
            Self: IntoIterator<Item: AsRef<OsStr>>,
        {
            fn execute(self) -> (String, Output) {
                rekindle(self).execute()
            }
        }
    )*};
}

arguments_are_invocations!(
    [A] &[A],
    [A] Vec<A>,
    [A] &Vec<A>,
    [A, const N: usize] [A; N],
    [A, const N: usize] &[A; N],
    [A, B] Chain<A, B>,
    [A] Skip<A>
);

/// The output of a command that has ended.
pub struct Printed {
    pub stdout: String,
    pub stderr: String,
}

impl Printed {
    /// Standard output, followed by standard error.
    pub fn all(self) -> String {
        self.stdout + &self.stderr
    }
}

/// Runs a command, and asserts that it exits with `code` and prints no secret. The line breaks of
/// its own messages must not be escaped.
#[track_caller]
pub fn exits(code: i32, invocation: impl Invocation) -> Printed {
    let (command, output) = invocation.execute();
    let told = told(&output);
    assert_eq!(output.status.code(), Some(code), "{command}\n{told}");
    assert!(!CANARIES.iter().any(|canary| told.contains(canary)), "a secret was shown:\n{told}");
    assert!(!told.contains(r"\x0a  "), "a message has an escaped line break:\n{told}");
    transcribe(
        &command,
        &String::from_utf8_lossy(&output.stdout),
        &String::from_utf8_lossy(&output.stderr),
    );
    Printed {
        stdout: String::from_utf8(output.stdout).unwrap(),
        stderr: String::from_utf8(output.stderr).unwrap(),
    }
}

/// Appends a command and its output to the file that `REKINDLE_TEST_TRANSCRIPT` names, for a review of the messages.
fn transcribe(command: &str, stdout: &str, stderr: &str) {
    let Some(path) = std::env::var_os("REKINDLE_TEST_TRANSCRIPT") else { return };
    let mut file = std::fs::File::options().append(true).create(true).open(path).unwrap();
    let line = serde_json::json!({"command": command, "stdout": stdout, "stderr": stderr})
        .to_string()
        + "\n";
    file.write_all(line.as_bytes()).unwrap();
}

/// Runs a command that must succeed, and returns its standard output.
#[track_caller]
pub fn done(invocation: impl Invocation) -> String {
    exits(0, invocation).stdout
}

/// Runs a command that must exit with `code`, and returns its standard error.
#[track_caller]
pub fn failed(code: i32, invocation: impl Invocation) -> String {
    exits(code, invocation).stderr
}

/// Waits until a command that reads a backup succeeds. Only "not found" means that the backup is still
/// being written. Any other failure fails the test, even if it would pass.
#[track_caller]
pub fn wait_until_found(command: impl Fn() -> Command) {
    let deadline = Instant::now() + DEADLINE;
    loop {
        let (description, output) = command().execute();
        if output.status.success() {
            return;
        }
        let is_missing = output.status.code() == Some(Code::NotFound as i32);
        assert!(is_missing && poll_again(deadline), "{description}\n{}", told(&output));
    }
}

/// A command's exit status and all its output.
pub fn told(output: &Output) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    format!("{}\n{}{}", output.status, text(&output.stdout), text(&output.stderr))
}

/// Sets the clock of a command ahead or back. The `faketime` program is not used, because it fails
/// if a killed process with the same ID has left its semaphore.
pub fn shift_clock(command: &mut Command, days: i64) {
    command.env("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1");
    command.env("FAKETIME", format!("{days:+}d"));
    command.env("NO_FAKE_STAT", "1").env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
}

/// A clock that a test steps while its command runs.
pub struct SteppedClock {
    directory: tempfile::TempDir,
}

impl SteppedClock {
    /// Gives `command` a clock that is `seconds` ahead of the real one.
    pub fn of(command: &mut Command, seconds: i64) -> Self {
        let clock = Self { directory: tempfile::tempdir().unwrap() };
        clock.set_offset(seconds);

        shift_clock(command, 0);
        command.env_remove("FAKETIME").env("FAKETIME_NO_CACHE", "1");
        command.env("FAKETIME_TIMESTAMP_FILE", clock.directory.path().join("offset"));
        clock
    }

    /// Sets the clock `seconds` ahead of the real one.
    pub fn set_offset(&self, seconds: i64) {
        let new = self.directory.path().join("new");
        std::fs::write(&new, format!("{seconds:+}")).unwrap();
        std::fs::rename(new, self.directory.path().join("offset")).unwrap();
    }
}

/// The flag with which a coordinator calls `on-host`.
pub fn protocol() -> String {
    format!("--protocol={}", rekindle_recovery::member::protocol::PROTOCOL)
}

/// A cluster's client URLs, as the value of `--endpoints`.
pub fn endpoints(cluster: &Cluster) -> String {
    cluster.client_urls().join(",")
}

/// Sends a signal, named as for `kill`: `-HUP`.
pub fn signal(name: &str, pid: u32) {
    assert!(Command::new("kill").args([name, &pid.to_string()]).status().unwrap().success());
}

/// A process that is killed when the test ends, also if it fails.
pub struct Background(pub Child);

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A background process and its log. The log is printed if the test fails.
pub struct Logged {
    process: Background,
    lines: Receiver<String>,
    log: Vec<String>,
    /// Number of log lines that previous waits have consumed.
    consumed: usize,
}

impl Logged {
    pub fn start(mut command: Command) -> Self {
        let mut child = command.stderr(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        let stderr = BufReader::new(child.stderr.take().unwrap());
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            stderr.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Self { process: Background(child), lines, log: Vec::new(), consumed: 0 }
    }

    pub fn pid(&self) -> u32 {
        self.process.0.id()
    }

    pub fn signal(&self, name: &str) {
        signal(name, self.pid());
    }

    /// Waits for the next log line that contains `text`, and returns it.
    #[track_caller]
    pub fn wait_for(&mut self, text: &str) -> String {
        self.wait_for_any(&[text])
    }

    /// Waits for the next log line that contains any of `texts`, and returns it.
    #[track_caller]
    pub fn wait_for_any(&mut self, texts: &[&str]) -> String {
        let deadline = Instant::now() + DEADLINE;
        loop {
            while let Some(line) = self.log.get(self.consumed) {
                self.consumed += 1;
                if texts.iter().any(|text| line.contains(text)) {
                    return line.clone();
                }
            }
            assert!(self.receive(deadline), "the process did not log {texts:?}");
        }
    }

    /// Waits for all of `texts` in any order.
    #[track_caller]
    pub fn wait_for_all(&mut self, texts: &[&str]) {
        let mut missing = texts.to_vec();
        while !missing.is_empty() {
            let line = self.wait_for_any(&missing);
            missing.retain(|text| !line.contains(text));
        }
    }

    /// Collects log lines for the given duration.
    pub fn listen_for(&mut self, time: Duration) {
        let deadline = Instant::now() + time;
        while self.receive(deadline) {}
    }

    /// Appends the next line to the log. Returns `false` at the deadline or the end of the output.
    fn receive(&mut self, deadline: Instant) -> bool {
        let left = deadline.saturating_duration_since(Instant::now());
        self.lines.recv_timeout(left).map(|line| self.log.push(line)).is_ok()
    }

    /// Sends a signal, asserts that the process exits with `code`, and returns its log.
    #[track_caller]
    pub fn end(mut self, signal: &str, code: i32) -> Vec<String> {
        self.signal(signal);
        let status = self.process.0.wait().unwrap();
        self.log.extend(self.lines.iter());
        assert_eq!(status.code(), Some(code));
        std::mem::take(&mut self.log)
    }

    /// Kills the process with SIGKILL, and waits for it to exit.
    pub fn kill(self) {
        drop(self);
    }
}

impl Drop for Logged {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.log.extend(self.lines.try_iter());
            eprintln!("log of process {}: {:#?}", self.pid(), self.log);
        }
    }
}
