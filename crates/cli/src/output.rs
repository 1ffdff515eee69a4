//! Results in the four formats of etcdutl.

use crate::args::Format;
use crate::color::{self, Tone};
use crate::failure::{Code, Failure};
use comfy_table::presets;
use comfy_table::{CellAlignment, LineStyle, Table};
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

/// A table as etcdutl draws it.
pub(crate) fn table(header: &[&str], rows: &[Vec<String>]) -> String {
    let mut table = Table::new();
    let rule = LineStyle::new('+', '-', '+', '+');
    let style = presets::ASCII_FULL_CONDENSED.header_separator(rule);
    table.load_style(style).set_header(header.iter().copied());
    for row in rows {
        table.add_row(row);
    }
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    format!("{table}\n")
}

/// Formats names and values as two aligned columns.
pub(crate) fn key_value_lines(rows: &[(&str, String)]) -> String {
    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let mut text = String::new();
    for (name, value) in rows {
        for (index, line) in value.lines().enumerate() {
            let name = if index == 0 { name } else { "" };
            text += &format!("{name:<width$}  {line}\n");
        }
    }
    text
}

/// Formats a size as etcd's tools do: powers of 1000, with two significant digits.
pub(crate) fn format_bytes(count: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    if count < 10 {
        return format!("{count} B");
    }
    let (mut value, mut unit) = (count as f64, 0);
    while value >= 1000.0 && unit + 1 < UNITS.len() {
        value /= 1000.0;
        unit += 1;
    }
    let rounded = (value * 10.0 + 0.5).floor() / 10.0;
    let digits = usize::from(rounded < 10.0);
    format!("{rounded:.digits$} {}", UNITS[unit])
}

/// Formats a number with thousands separators.
pub(crate) fn group_digits(number: impl ToString) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_as_etcdutl_prints_them() {
        for (count, want) in [
            (0, "0 B"),
            (9, "9 B"),
            (82, "82 B"),
            (999, "999 B"),
            (1000, "1.0 kB"),
            (20480, "20 kB"),
            (25001, "25 kB"),
            (2_100_000, "2.1 MB"),
            (1_645_887_488, "1.6 GB"),
        ] {
            assert_eq!(format_bytes(count), want);
        }
    }

    #[test]
    fn numbers_are_grouped() {
        for (number, want) in [(0, "0"), (999, "999"), (1000, "1,000"), (1_234_567, "1,234,567")] {
            assert_eq!(group_digits(number), want);
        }
    }

    #[test]
    fn tables_look_like_etcdutls() {
        let drawn = table(&["HASH", "REVISION"], &[vec!["d1d41bbe".into(), "401".into()]]);
        let want = "+----------+----------+\n\
                    | HASH     | REVISION |\n\
                    +----------+----------+\n\
                    | d1d41bbe |      401 |\n\
                    +----------+----------+\n";
        assert_eq!(drawn, want);
    }

    #[test]
    fn key_value_lines_are_aligned() {
        let text = key_value_lines(&[("a", "1".to_owned()), ("long", "2\n3".to_owned())]);
        assert_eq!(text, "a     1\nlong  2\n      3\n");
    }
}
