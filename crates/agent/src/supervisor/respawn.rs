//! Supervises a long-running child process, and restarts it with backoff.

use super::context::ClusterContext;
use crate::log::Level;
use rekindle_os::backoff::Backoff;
use rekindle_os::child::{OnFreeze, Program, RunningChild};
use rekindle_os::watchdog::Watchdog;
use rekindle_protocol::diagnostics::CommandFailure;
use std::io::{BufRead, BufReader};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

/// Interval for polling a silent process. Its exit is noticed at once, because its output ends.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Interval for polling a process whose output has ended.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Minimum and maximum delay before a restart. The maximum lets the alert about a process that
/// cannot start end within a minute after the cause.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// A process that ran for this long resets the restart delay.
const STABLE_UPTIME: Duration = Duration::from_secs(60);
/// Time without any activity after which the process counts as frozen.
const INACTIVE_MAX: Duration = Duration::from_secs(120);

/// A long-running `rekindle` command.
pub(super) trait SupervisedProcess {
    /// Describes, for the log, what is missing while the process is not running.
    fn down_message(&self) -> &'static str;

    /// The command's arguments.
    fn args(&self) -> Vec<String>;

    /// The executable and common arguments to use.
    fn program(&self, own: &Program) -> Program {
        own.clone()
    }

    /// Called when the process starts or exits. `failure` is set if the exit was not requested.
    fn on_state_change(&self, is_running: bool, failure: Option<CommandFailure>);

    /// Called for each line of standard output.
    fn on_line(&self, line: &str);

    /// Whether a line is a report that the process repeats for as long as it works.
    fn is_periodic(&self, _line: &str) -> bool {
        false
    }

    /// The treatment of the process if it is frozen now.
    fn on_freeze(&self) -> OnFreeze {
        OnFreeze::Kill
    }

    /// Called regularly while the process runs, so that it can be signalled.
    fn on_poll(&self, _running: &RunningChild) {}
}

/// Keeps the command running until the agent stops.
pub(super) fn run(context: &Arc<ClusterContext>, command: &impl SupervisedProcess) {
    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    // The shortest delay is only for a process that has run for `STABLE_UPTIME`.
    backoff.next_delay();
    while !context.stop.is_set() {
        let began = Instant::now();
        if let Err(error) = run_once(context, command) {
            context.log(
                Level::Warning,
                None,
                format!("{}: {}", command.down_message(), error.reason()),
            );
            command.on_state_change(false, Some(error));
        }
        if began.elapsed() >= STABLE_UPTIME {
            backoff.reset();
        }
        if context.stop.wait(backoff.next_delay()) {
            return;
        }
    }
}

/// Runs the process once, until it exits or the agent stops.
#[expect(clippy::result_large_err, reason = "returned once for each child process")]
fn run_once(
    context: &Arc<ClusterContext>,
    command: &impl SupervisedProcess,
) -> Result<(), CommandFailure> {
    let log = Arc::clone(context);
    let on_message = move |message| log.relay(None, message);
    let failed =
        |error: std::io::Error| CommandFailure::new(format!("cannot start the process: {error}"));
    let mut running =
        command.program(&context.program).start(&command.args(), on_message).map_err(failed)?;
    command.on_state_change(true, None);
    let (lines, output) = channel();
    let stdout = running.stdout.take();
    let reader = std::thread::Builder::new().name("hears".to_owned()).spawn(move || {
        for line in stdout.into_iter().flat_map(|it| BufReader::new(it).lines()) {
            let Ok(line) = line else { return };
            if lines.send(line).is_err() {
                return;
            }
        }
    });
    let reader = reader.map_err(failed)?;
    let ended = forward_output(context, command, &mut running, &output);
    let code = match ended {
        Some(code) => code,
        None => running.terminate().map_err(failed)?,
    };
    let _ = reader.join();
    output.try_iter().for_each(|line| command.on_line(&line));
    if context.stop.is_set() {
        command.on_state_change(false, None);
        return Ok(());
    }
    Err(running.failure().unwrap_or_else(|| match code {
        Some(code) => CommandFailure::new(format!("the process exited with code {code}")),
        None => CommandFailure::new("the process was killed by a signal"),
    }))
}

/// Forwards the process's output. Returns its exit code when it exits, or `None` when the agent
/// stops.
fn forward_output(
    context: &ClusterContext,
    command: &impl SupervisedProcess,
    running: &mut RunningChild,
    output: &Receiver<String>,
) -> Option<Option<i32>> {
    let mut watchdog = Watchdog::new(INACTIVE_MAX);
    loop {
        if context.stop.is_set() {
            return None;
        }
        command.on_poll(running);
        if let Ok(Some(code)) = running.try_wait() {
            return Some(code);
        }
        running.handle_freeze(&mut watchdog, || command.on_freeze());
        match output.recv_timeout(POLL_INTERVAL) {
            Ok(line) => {
                watchdog.record_output(command.is_periodic(&line));
                command.on_line(&line);
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => _ = context.stop.wait(EXIT_POLL_INTERVAL),
        }
    }
}
