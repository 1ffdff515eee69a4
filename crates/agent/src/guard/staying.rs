//! Keeping a process at work as long as its cluster is guarded.

use super::{Level, Ward};
use crate::child::{Program, Running};
use crate::diagnostics::CommandFailure;
use std::io::{BufRead, BufReader};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

/// How often is looked whether it runs.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// How long is waited before it is started again, at first and at most.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// Whoever ran so long has begun well.
const RUNS_WELL: Duration = Duration::from_secs(60);

/// A command of ours that stays.
pub(super) trait Stays {
    /// What is not done while it does not run.
    fn lacks(&self) -> &'static str;

    /// Its words.
    fn command(&self) -> Vec<String>;

    /// How it is run.
    fn program(&self, own: &Program) -> Program {
        own.clone()
    }

    /// It runs now, or not any more; and why, where nobody has ended it.
    fn runs(&self, runs: bool, failure: Option<CommandFailure>);

    /// A line that it has printed.
    fn hear(&self, line: &str);

    /// It runs: whatever is wanted of it can be told.
    fn look(&self, _running: &Running) {}
}

/// Has it run until all is to end.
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

/// Runs the process until it ends, or all is to end.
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

/// Hears until it ends, with its code, or until all is to end.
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
