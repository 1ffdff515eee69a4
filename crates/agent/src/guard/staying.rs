//! Supervises a long-running child process, and restarts it with backoff.

use super::{Level, Ward};
use crate::child::{Program, Running};
use crate::diagnostics::CommandFailure;
use std::io::{BufRead, BufReader};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

/// Interval for polling whether the process is running.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// Initial and maximum delay before a restart.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// A process that ran for this long resets the restart delay.
const RUNS_WELL: Duration = Duration::from_secs(60);

/// A long-running `rekindle` command.
pub(super) trait Stays {
    /// Describes, for the log, what is missing while the process is not running.
    fn lacks(&self) -> &'static str;

    /// The command's arguments.
    fn command(&self) -> Vec<String>;

    /// The executable and common arguments to use.
    fn program(&self, own: &Program) -> Program {
        own.clone()
    }

    /// Called when the process starts or exits. `failure` is set if the exit was not requested.
    fn runs(&self, runs: bool, failure: Option<CommandFailure>);

    /// Called for each line of standard output.
    fn hear(&self, line: &str);

    /// Called regularly while the process runs, so that it can be signalled.
    fn look(&self, _running: &Running) {}
}

/// Keeps the command running until the agent stops.
pub(super) fn run(ward: &Arc<Ward>, command: &impl Stays) {
    let mut retry = RETRY_MIN;
    while !ward.stop.is_set() {
        let began = Instant::now();
        if let Err(error) = once(ward, command) {
            ward.say(Level::Warning, None, format!("{}: {}", command.lacks(), error.reason()));
            command.runs(false, Some(error));
        }
        retry = if began.elapsed() >= RUNS_WELL { RETRY_MIN } else { (retry * 2).min(RETRY_MAX) };
        if ward.stop.wait(retry) {
            return;
        }
    }
}

/// Runs the process once, until it exits or the agent stops.
fn once(ward: &Arc<Ward>, command: &impl Stays) -> Result<(), CommandFailure> {
    let log = Arc::clone(ward);
    let hear = move |message| log.relay(None, message);
    let failed =
        |error: std::io::Error| CommandFailure::new(format!("cannot start the process: {error}"));
    let mut running =
        command.program(&ward.program).start(&command.command(), hear).map_err(failed)?;
    command.runs(true, None);
    let (lines, told) = channel();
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
    let ended = listen(ward, command, &mut running, &told);
    let code = match ended {
        Some(code) => code,
        None => running.end().map_err(failed)?,
    };
    let _ = reader.join();
    told.try_iter().for_each(|line| command.hear(&line));
    if ward.stop.is_set() {
        command.runs(false, None);
        return Ok(());
    }
    Err(running.failure().unwrap_or_else(|| match code {
        Some(code) => CommandFailure::new(format!("the process exited with code {code}")),
        None => CommandFailure::new("the process was killed by a signal"),
    }))
}

/// Forwards the process's output. Returns its exit code when it exits, or `None` when the agent
/// stops.
fn listen(
    ward: &Ward,
    command: &impl Stays,
    running: &mut Running,
    told: &Receiver<String>,
) -> Option<Option<i32>> {
    loop {
        if ward.stop.is_set() {
            return None;
        }
        command.look(running);
        if let Ok(Some(code)) = running.ended() {
            return Some(code);
        }
        match told.recv_timeout(LOOK_EVERY) {
            Ok(line) => command.hear(&line),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => _ = ward.stop.wait(LOOK_EVERY),
        }
    }
}
