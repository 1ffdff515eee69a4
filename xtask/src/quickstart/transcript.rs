//! Prints the demonstration: its steps, their commands, and lines of the commands' output.

use anyhow::{Context, Result};

/// Column at which text wraps, to fit most terminals.
const WIDTH: usize = 99;

pub fn step(number: u32, text: &str) {
    println!("\n{number}. {}", wrap(text.split(' '), WIDTH - 3).join("\n   "));
}

/// Prints a command after a shell prompt. It wraps only before an option.
pub fn command(line: &str) {
    let marked = line.replace(" --", "\n--");
    println!("   $ {}", wrap(marked.lines(), WIDTH - 9).join(" \\\n       "));
}

/// Prints one line of a command's output.
pub fn output(line: &str) {
    println!("     {}", wrap(line.split(' '), WIDTH - 7).join("\n       "));
}

/// Prints the first line of `text` that starts with each of `starts`.
pub fn excerpt(text: &str, starts: &[&str]) -> Result<()> {
    starts.iter().try_for_each(|start| line_starting(text, start).map(output))
}

/// Prints the result of a check against the cluster or the archive.
pub fn checked(text: &str) {
    println!("   Checked: {text}.");
}

/// Returns the first line of `text` that starts with `start`.
pub fn line_starting<'a>(text: &'a str, start: &str) -> Result<&'a str> {
    let line = text.lines().find(|line| line.starts_with(start));
    line.with_context(|| format!("no line starts with `{start}` in:\n{text}"))
}

/// Joins `parts` with spaces into lines of at most `width`. A longer part gets its own line.
fn wrap<'a>(parts: impl Iterator<Item = &'a str>, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for part in parts {
        match lines.last_mut() {
            Some(line) if line.len() + part.len() < width => line.extend([" ", part]),
            _ => lines.push(part.to_owned()),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrapping_keeps_parts_and_alignment() {
        assert_eq!(wrap("name   value".split(' '), 12), ["name   value"]);
        assert_eq!(wrap("a b longer c".split(' '), 3), ["a b", "longer", "c"]);
    }
}
