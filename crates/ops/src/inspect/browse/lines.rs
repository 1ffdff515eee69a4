//! Output for results that are too large to build in memory.

use super::halt::Halt;
use crate::runtime::error::Failure;
use rekindle_os::text::escape_controls_in_lines;
use rekindle_protocol::exit::Code;
use std::io::{BufWriter, Write};

/// Streams lines to standard output. A closed pipe stops the producer with [`Halt::Stopped`].
pub struct LineWriter {
    out: Box<dyn Write>,
    is_terminal: bool,
}

impl std::fmt::Debug for LineWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LineWriter").field("is_terminal", &self.is_terminal).finish_non_exhaustive()
    }
}

impl LineWriter {
    /// Writes to a terminal, without buffering.
    pub fn terminal(out: impl Write + 'static) -> Self {
        Self { out: Box::new(out), is_terminal: true }
    }

    /// Writes to a file or a pipe.
    pub fn buffered(out: impl Write + 'static) -> Self {
        Self { out: Box::new(BufWriter::new(out)), is_terminal: false }
    }

    /// Whether a person reads the output, so that control characters must be escaped.
    pub fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    /// Writes raw bytes.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), Halt> {
        Self::map_write_result(self.out.write_all(bytes))
    }

    /// Writes a line of text, with control characters escaped.
    pub(crate) fn write_line(&mut self, text: &str) -> Result<(), Halt> {
        self.write(escape_controls_in_lines(text).as_bytes())?;
        self.write(b"\n")
    }

    /// Flushes buffered output. A producer that stops early does not need to call this.
    pub fn flush(&mut self) -> Result<(), Halt> {
        Self::map_write_result(self.out.flush())
    }

    fn map_write_result(written: std::io::Result<()>) -> Result<(), Halt> {
        written.map_err(|error| match error.kind() {
            std::io::ErrorKind::BrokenPipe => Halt::Stopped,
            _ => Failure::new(Code::Failed, format!("writing to standard output: {error}")).into(),
        })
    }
}
