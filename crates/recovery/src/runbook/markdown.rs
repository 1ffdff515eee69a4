//! Puts outside text into Markdown, where it cannot add lines or markup.

use rekindle_os::command::ShellCommand;
use rekindle_os::text::{escape_controls, is_printable};

/// Text for a paragraph, a heading or a table cell.
pub(super) fn plain(text: &str) -> String {
    let mut escaped = String::new();
    for letter in text.chars() {
        if "\\`*[]<>|$".contains(letter) {
            escaped.push('\\');
        }
        escaped.push(letter);
    }
    escape_controls(&escaped).into_owned()
}

/// A code span, whose delimiter is longer than any run of backticks in it.
pub(super) fn code(text: &str) -> String {
    let longest = text.split(|letter| letter != '`').map(str::len).max().unwrap_or_default();
    let (fence, space) = ("`".repeat(longest + 1), if longest > 0 { " " } else { "" });
    format!("{fence}{space}{}{space}{fence}", escape_controls(text))
}

/// A shell script from the configuration, as one line of a code block.
pub(super) fn script_line(script: &str) -> String {
    match script.chars().all(is_printable) {
        true => script.to_owned(),
        false => ShellCommand::new("sh").args(["-c", script]).to_string(),
    }
}
