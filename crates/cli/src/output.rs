//! Results in the four formats of etcdutl.

use crate::args::Format;
use crate::color::{self, Tone};
use crate::ops::error::Failure;
use rekindle_protocol::exit::Code;
use serde_json::{Map, Value};
use std::io::{BufWriter, IsTerminal, Write};

/// A result that can be printed in every format.
#[derive(Debug, Default)]
pub(crate) struct Output {
    /// The output of `-w simple`, as in etcdutl.
    pub simple: String,
    /// Names and values for `-w fields`.
    pub fields: Vec<(String, String)>,
    /// The object for `-w json`.
    pub json: Map<String, Value>,
    /// Tables and lines for people.
    pub text: String,
    /// Status words in `text` that are coloured on a terminal.
    pub highlights: Vec<(String, Tone)>,
}

impl Output {
    /// Adds a value to JSON and fields.
    pub(crate) fn add(&mut self, json: &str, field: &str, value: impl Into<Value>) {
        let value = value.into();
        let text = match &value {
            Value::String(text) => text.clone(),
            value => value.to_string(),
        };
        self.fields.push((field.to_owned(), text));
        self.json.insert(json.to_owned(), value);
    }

    /// Colours a status word wherever it starts a line, a column or a table cell of `text`.
    pub(crate) fn highlight(&mut self, word: &str, tone: Tone) {
        self.highlights.push((word.to_owned(), tone));
    }

    pub(crate) fn print(&self, format: Format) -> Result<(), Failure> {
        let text = match format {
            Format::Table if color::is_enabled(&std::io::stdout()) => {
                color::highlight(&self.text, &self.highlights)
            }
            Format::Table => self.text.clone(),
            Format::Simple => format!("{}\n", self.simple),
            Format::Json => format!("{}\n", Value::Object(self.json.clone())),
            Format::Fields => {
                let line = |(name, value): &(String, String)| format!("\"{name}\" : {value}\n");
                self.fields.iter().map(line).collect()
            }
        };
        print(&text)
    }
}

/// Prints to standard output. A closed pipe is not an error.
pub(crate) fn print(text: &str) -> Result<(), Failure> {
    match std::io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            Err(Failure::new(Code::Failed, format!("writing to standard output: {error}")))
        }
        _ => Ok(()),
    }
}

/// Streams lines to standard output. A closed pipe stops the producer with [`Halt::Stopped`].
pub(crate) struct LineWriter {
    out: Box<dyn Write>,
}

/// The reason why a producer of lines stops early.
#[derive(Debug)]
pub(crate) enum Halt {
    /// The reader closed the pipe, or the requested number of lines was printed.
    Stopped,
    Failed(Failure),
}

impl<E> From<E> for Halt
where
    Failure: From<E>,
{
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// Treats [`Halt::Stopped`] as success.
pub(crate) fn ignore_early_stop(done: Result<(), Halt>) -> Result<(), Failure> {
    match done {
        Ok(()) | Err(Halt::Stopped) => Ok(()),
        Err(Halt::Failed(failure)) => Err(failure),
    }
}

impl LineWriter {
    /// Writes to standard output, with buffering unless it is a terminal.
    pub(crate) fn new() -> Self {
        let out = std::io::stdout();
        Self { out: if out.is_terminal() { Box::new(out) } else { Box::new(BufWriter::new(out)) } }
    }

    /// Writes raw bytes.
    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<(), Halt> {
        Self::map_write_result(self.out.write_all(bytes))
    }

    /// Writes a line.
    pub(crate) fn write_line(&mut self, text: &str) -> Result<(), Halt> {
        self.write(text.as_bytes())?;
        self.write(b"\n")
    }

    /// Flushes buffered output. A producer that stops early does not need to call this.
    pub(crate) fn flush(&mut self) -> Result<(), Halt> {
        Self::map_write_result(self.out.flush())
    }

    fn map_write_result(written: std::io::Result<()>) -> Result<(), Halt> {
        written.map_err(|error| match error.kind() {
            std::io::ErrorKind::BrokenPipe => Halt::Stopped,
            _ => Failure::new(Code::Failed, format!("writing to standard output: {error}")).into(),
        })
    }
}
