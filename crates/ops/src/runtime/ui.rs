//! The interface through which a workflow reaches its user.

use crate::runtime::error::Failure;
use std::io::{Read, Write};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// The name of standard input as a source, and of standard output as a target.
pub const STANDARD_STREAM: &str = "-";

/// An operation whose progress is shown.
#[derive(Clone, Copy)]
pub struct Progress<'a> {
    /// The operation, in the -ing form.
    pub label: &'a str,
    /// Total bytes, if known.
    pub total: Option<u64>,
    /// Returns the bytes done. Without it, only the traffic to and from object storage is measured.
    pub position: Option<&'a (dyn Fn() -> u64 + Sync)>,
}

/// Output, questions and interruption. The binary implements it with the terminal.
pub trait Ui: Send + Sync {
    /// Writes a plan or result to standard output.
    ///
    /// # Errors
    /// The output cannot be written. A closed pipe is not an error.
    fn print(&self, text: &str) -> Result<(), Failure>;

    /// Like [`Ui::print`], for JSON or YAML that a program may read: a pipe receives it unescaped.
    ///
    /// # Errors
    /// The output cannot be written.
    fn print_data(&self, text: &str) -> Result<(), Failure> {
        self.print(text)
    }

    /// Takes standard input to read a snapshot from. Questions are then answered elsewhere.
    ///
    /// # Errors
    /// Standard input is a terminal, or was already taken.
    fn binary_input(&self) -> Result<Box<dyn Read + Send>, Failure>;

    /// Opens standard output to write a snapshot to, without buffering.
    ///
    /// # Errors
    /// Standard output is a terminal.
    fn binary_output(&self) -> Result<Box<dyn Write>, Failure>;

    /// Writes text, such as a plan, to standard error at every log level. Adds no line break.
    fn show(&self, text: &str);

    /// Logs one line of status.
    fn info(&self, line: &str);

    /// Logs a warning. The line has no `warning:` prefix.
    fn warn(&self, line: &str);

    /// Asks for confirmation.
    ///
    /// # Errors
    /// The user declines or interrupts, or the session is not interactive.
    fn confirm(&self, question: &str) -> Result<(), Failure>;

    /// Asks for a user's password. Returns `None` if the session is not interactive.
    ///
    /// # Errors
    /// The terminal cannot be read.
    fn password(&self, user: &str) -> Result<Option<String>, Failure>;

    /// Calls `work` exactly once, and shows its progress meanwhile.
    fn progress(&self, progress: Progress<'_>, work: &mut dyn FnMut());

    /// A flag that is set when the user interrupts the command. From the first call on, an
    /// interrupt no longer ends the process, so the caller must poll the flag.
    ///
    /// # Errors
    /// The signal handler cannot be installed.
    fn stop_flag(&self) -> Result<Arc<AtomicBool>, Failure>;
}
