//! Interaction with the user: confirmations and Ctrl-C.

use crate::progress::{transferring, watching};
use rekindle_ops::runtime::calls::STOP_POLL_INTERVAL;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::error::FailureKind;
use rekindle_ops::runtime::ui::{Progress, Ui};
use rekindle_os::gentle::DiskUse;
use rekindle_os::text::escape_controls;
use rekindle_protocol::exit::Code;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use std::fs::File;
use std::io::{BufRead, BufReader, IsTerminal, Read, Write};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};

/// Whether the process's standard input carries a snapshot, and so cannot answer questions.
static IS_INPUT_TAKEN: AtomicBool = AtomicBool::new(false);

/// The [`Ui`] of the binary: standard output, the log, progress bars and signals.
pub(crate) struct Terminal;

impl Ui for Terminal {
    fn print(&self, text: &str) -> Result<(), Failure> {
        crate::output::print(text)
    }

    fn print_data(&self, text: &str) -> Result<(), Failure> {
        crate::output::print_data(text)
    }

    fn binary_input(&self) -> Result<Box<dyn Read + Send>, Failure> {
        if std::io::stdin().is_terminal() {
            return Err(Failure::usage("cannot read a snapshot from a terminal")
                .remedy("pipe a snapshot into the command, or specify a file instead of -"));
        }
        if IS_INPUT_TAKEN.swap(true, Ordering::Relaxed) {
            return Err(Failure::usage("standard input can be read only once")
                .remedy("specify a file for one of the sources"));
        }
        Ok(Box::new(std::io::stdin()))
    }

    fn binary_output(&self) -> Result<Box<dyn Write>, Failure> {
        if std::io::stdout().is_terminal() {
            return Err(Failure::usage("refusing to write a snapshot to a terminal")
                .remedy("redirect standard output, or specify a file instead of -"));
        }
        let failed =
            |error| Failure::new(Code::Failed, format!("opening standard output: {error}"));
        let file = File::from(std::io::stdout().as_fd().try_clone_to_owned().map_err(failed)?);
        Ok(Box::new(DiskUse::Gentle.writer(file)))
    }

    fn show(&self, text: &str) {
        eprint!("{text}");
    }

    fn info(&self, line: &str) {
        eprintln!("{line}");
    }

    fn warn(&self, line: &str) {
        eprintln!("warning: {line}");
    }

    fn confirm(&self, question: &str) -> Result<(), Failure> {
        confirm(question)
    }

    fn password(&self, user: &str) -> Result<Option<String>, Failure> {
        if keyboard().is_none() {
            return Ok(None);
        }
        let failed = |error| Failure::new(Code::Failed, format!("reading the password: {error}"));
        rpassword::prompt_password(format!("Password for {}: ", escape_controls(user)))
            .map(Some)
            .map_err(failed)
    }

    fn progress(&self, progress: Progress<'_>, work: &mut dyn FnMut()) {
        match progress.position {
            Some(position) => watching(progress.label, progress.total, position, work),
            None => transferring(progress.label, work),
        }
    }

    fn stop_flag(&self) -> Result<Arc<AtomicBool>, Failure> {
        stop_flag()
    }
}

/// A flag that SIGINT, SIGTERM and SIGHUP set. A second signal exits the process immediately.
pub(crate) fn stop_flag() -> Result<Arc<AtomicBool>, Failure> {
    let own = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    // Under nohup, the command must survive the loss of its terminal.
    register_stop_signals((!ignores_signal(&own, SIGHUP)).then_some(SIGHUP))
}

/// Like [`stop_flag`], for commands that use SIGHUP for another purpose.
pub(crate) fn stop_flag_without_sighup() -> Result<Arc<AtomicBool>, Failure> {
    register_stop_signals(None)
}

fn register_stop_signals(hangup: Option<i32>) -> Result<Arc<AtomicBool>, Failure> {
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM].into_iter().chain(hangup) {
        let code = i32::from(Code::Interrupted as u8);
        signal_hook::flag::register_conditional_shutdown(signal, code, Arc::clone(&stop))
            .and_then(|_| signal_hook::flag::register(signal, Arc::clone(&stop)))
            .map_err(|error| {
                Failure::new(Code::Failed, format!("cannot install a signal handler: {error}"))
            })?;
    }
    Ok(stop)
}

/// Whether a process ignores a signal, according to its `/proc/PID/status`.
fn ignores_signal(status: &str, signal: i32) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (signal - 1)) != 0)
}

/// The terminal at which the user types, if the session is interactive.
fn keyboard() -> Option<Box<dyn Read + Send>> {
    if IS_INPUT_TAKEN.load(Ordering::Relaxed) && std::io::stderr().is_terminal() {
        return Some(Box::new(File::open("/dev/tty").ok()?));
    }
    if std::io::stdin().is_terminal() { Some(Box::new(std::io::stdin())) } else { None }
}

/// Asks for confirmation, which must be the word "yes".
///
/// # Errors
/// Refuses if the answer is anything else, or if the session is not interactive.
fn confirm(question: &str) -> Result<(), Failure> {
    let Some(keyboard) = keyboard().filter(|_| std::io::stderr().is_terminal()) else {
        return Err(Failure::refused(
            "confirmation is required, but the session is not interactive",
        )
        .of_kind(FailureKind::NotConfirmed)
        .remedy("review the plan above, then run the command again with --yes"));
    };
    eprint!("{question} Type yes to continue: ");
    let _ = std::io::stderr().flush();
    // A read resumes after a handled signal, so it runs on another thread while this one polls the
    // flag.
    let stop = stop_flag()?;
    let (to, answer) = channel();
    std::thread::spawn(move || {
        let mut answer = String::new();
        let read = BufReader::new(keyboard).read_line(&mut answer);
        // After an interrupt, the receiver is gone.
        let _ = to.send(read.map(|_| answer));
    });
    loop {
        match answer.recv_timeout(STOP_POLL_INTERVAL) {
            Ok(Ok(answer)) if answer.trim() == "yes" => return Ok(()),
            Err(RecvTimeoutError::Timeout) if stop.load(Ordering::Relaxed) => {
                return Err(Failure::interrupted());
            }
            Err(RecvTimeoutError::Timeout) => {}
            _ => return Err(Failure::not_confirmed()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_signals_ignored_by_nohup() {
        let status =
            |mask: &str| format!("Name:\trekindle\nSigIgn:\t{mask}\nSigCgt:\tffffffffffffffff\n");
        assert!(ignores_signal(&status("0000000000000001"), SIGHUP));
        assert!(!ignores_signal(&status("0000000000000001"), SIGTERM));
        assert!(ignores_signal(&status("0000000000004000"), SIGTERM));
        assert!(!ignores_signal(&status("0000000000001000"), SIGHUP));
        assert!(!ignores_signal("", SIGHUP));
    }
}
