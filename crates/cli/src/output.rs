//! Results in the four formats of etcdutl.

use crate::color;
use rekindle_browse::printable_json;
use rekindle_ops::inspect::browse::lines::LineWriter;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::report::Report;
use rekindle_os::text::{escape_controls, escape_controls_in_lines};
use rekindle_protocol::exit::Code;
use std::io::{IsTerminal, Write};
use std::os::fd::{AsFd, BorrowedFd};

pub(crate) use rekindle_ops::runtime::report::Format;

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

/// Prints a result, and returns `status`. A failure that the user has just read in the result is not printed again.
pub(crate) fn print_verdict(
    report: &impl Report,
    format: Format,
    status: Result<(), Failure>,
) -> Result<(), Failure> {
    print_report(report, format)?;
    if let Err(failure) = &status
        && format == Format::Table
        && has_one_destination()
        && let text = report.text()
        && text.contains(&failure.message)
        && text.contains(&failure.remedy_text())
    {
        crate::logging::omit_failure_text();
    }
    status
}

/// Whether standard output and standard error go to the same terminal, file or pipe.
fn has_one_destination() -> bool {
    let id = |file: BorrowedFd<'_>| rustix::fs::fstat(file).ok().map(|it| (it.st_dev, it.st_ino));
    id(std::io::stdout().as_fd()) == id(std::io::stderr().as_fd())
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

/// Opens standard output for a streamed result, with buffering unless it is a terminal.
pub(crate) fn stdout_lines() -> LineWriter {
    let out = std::io::stdout();
    if out.is_terminal() { LineWriter::terminal(out) } else { LineWriter::buffered(out) }
}
