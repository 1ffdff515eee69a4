//! Results in the four formats of etcdutl.

use crate::color;
use clap::ValueEnum;
use rekindle_browse::printable_json;
use rekindle_ops::browse::halt::Halt;
use rekindle_ops::error::Failure;
use rekindle_ops::report::Report;
use rekindle_os::text::{escape_controls, escape_controls_in_lines};
use rekindle_protocol::exit::Code;
use std::io::{BufWriter, IsTerminal, Write};

/// How results are printed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable text.
    #[default]
    Table,
    /// JSON, with etcdutl's field names where they exist.
    Json,
    /// One `"Name" : value` pair on each line.
    Fields,
    /// One line of comma-separated values, as etcdutl prints.
    Simple,
}

/// Prints a result to standard output.
pub(crate) fn print_report(report: &impl Report, format: Format) -> Result<(), Failure> {
    if format == Format::Table && color::is_enabled(&std::io::stdout()) {
        let text = report.text();
        let text = escape_controls_in_lines(&text);
        return print_verbatim(&color::highlight(&text, &report.highlights()));
    }
    match format {
        Format::Json => print_json(&format_report(report, format)),
        _ => print(&format_report(report, format)),
    }
}

/// Formats a result without colours.
pub(crate) fn format_report(report: &impl Report, format: Format) -> String {
    match format {
        Format::Table => report.text(),
        Format::Simple => format!("{}\n", report.simple()),
        Format::Json => serde_json::to_string(&report.json()).unwrap_or_default() + "\n",
        Format::Fields => {
            let line = |(name, value): &(String, String)| {
                format!("\"{name}\" : {}\n", escape_controls(value))
            };
            report.fields().iter().map(line).collect()
        }
    }
}

/// Prints text for people to standard output, with control characters escaped.
pub(crate) fn print(text: &str) -> Result<(), Failure> {
    print_verbatim(&escape_controls_in_lines(text))
}

/// Prints text that a program may read, such as YAML. It is escaped only on a terminal.
pub(crate) fn print_data(text: &str) -> Result<(), Failure> {
    if std::io::stdout().is_terminal() { print(text) } else { print_verbatim(text) }
}

/// Prints JSON. On a terminal, unprintable characters become `\u` escapes.
pub(crate) fn print_json(json: &str) -> Result<(), Failure> {
    match std::io::stdout().is_terminal() {
        true => print_verbatim(&printable_json(json)),
        false => print_verbatim(json),
    }
}

/// Prints to standard output without escaping. A closed pipe is not an error.
pub(crate) fn print_verbatim(text: &str) -> Result<(), Failure> {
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
