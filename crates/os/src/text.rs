//! Escapes, quotes and truncates text from etcd or from users, and formats numbers and errors.

use std::borrow::Cow;
use std::error::Error;
use std::fmt::Display;
use std::io;

pub use rekindle_protocol::escape::is_printable;

/// Formats a name, a path or a reason on one line. Each byte of an unprintable character becomes
/// `\xNN`. Escaping the result again does not change it.
pub fn escape_controls(text: &str) -> Cow<'_, str> {
    escape(text, is_printable)
}

/// Like [`escape_controls`], but keeps line feeds and tabs. Use it for a whole message.
pub fn escape_controls_in_lines(text: &str) -> Cow<'_, str> {
    escape(text, |letter| matches!(letter, '\n' | '\t') || is_printable(letter))
}

fn escape(text: &str, stays: impl Fn(char) -> bool) -> Cow<'_, str> {
    if text.chars().all(&stays) {
        return Cow::Borrowed(text);
    }
    Cow::Owned(rekindle_protocol::escape::escape(text.as_bytes(), stays))
}

/// Removes the byte order mark that some editors write at the start of a file.
pub fn without_bom(text: &str) -> &str {
    text.trim_start_matches('\u{feff}')
}

/// Keeps the first `chars` characters, and appends `…` if there were more.
pub fn truncate(text: &str, chars: usize) -> String {
    match text.char_indices().nth(chars) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Like [`truncate`], but the limit is in bytes and includes the `…`.
pub fn truncate_bytes(text: &str, bytes: usize) -> String {
    if text.len() <= bytes {
        return text.to_owned();
    }
    let end = text.floor_char_boundary(bytes.saturating_sub('…'.len_utf8()));
    format!("{}…", &text[..end])
}

/// Formats text as a double-quoted YAML scalar. A JSON string is not enough: it may contain control
/// characters such as DEL, which YAML parsers reject.
pub fn yaml_quote(text: &str) -> String {
    let escape = |letter: char| match letter {
        '"' | '\\' => format!("\\{letter}"),
        _ if is_printable(letter) => letter.to_string(),
        _ => format!("\\u{:04x}", u32::from(letter)),
    };
    format!("\"{}\"", text.chars().map(escape).collect::<String>())
}

/// Formats a size as etcd's tools do: powers of 1000, with two significant digits.
pub fn format_bytes(count: u64) -> String {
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

/// Formats an integer with thousands separators.
pub fn group_digits(number: impl ToString) -> String {
    let number = number.to_string();
    let digits = number.trim_start_matches('-');
    let mut text = String::from(if digits == number { "" } else { "-" });
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Puts a message with several lines or list items on one line, for a log or an alert.
pub fn join_lines(text: &str) -> String {
    let mut joined = String::new();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        if !joined.is_empty() {
            joined += if joined.ends_with([':', '.']) { " " } else { "; " };
        }
        joined += line.strip_prefix("- ").unwrap_or(line);
    }
    joined
}

/// A number and its noun, such as `1 key` or `1,200 keys`. The plural of `noun` must end in `s` or `ies`.
pub fn count(number: impl ToString, noun: &str) -> String {
    let number = group_digits(number);
    let stem = noun.strip_suffix('y').filter(|stem| !stem.ends_with(['a', 'e', 'o']));
    match stem {
        _ if number == "1" => format!("1 {noun}"),
        Some(stem) => format!("{number} {stem}ies"),
        None => format!("{number} {noun}s"),
    }
}

/// `revision 7`, or `revisions 7 to 9`.
pub fn revision_range(first: impl Display, last: impl Display) -> String {
    let (first, last) = (first.to_string(), last.to_string());
    if first == last { format!("revision {first}") } else { format!("revisions {first} to {last}") }
}

/// An error and all its nested causes. Includes the inner error of an `io::Error`, which `source()`
/// skips.
pub fn error_chain<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&layer| {
        match layer.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
            Some(inner) => Some(inner as &dyn Error),
            None => layer.source(),
        }
    })
}

/// The message of an error's innermost cause. The outer errors of an HTTP client repeat the URL,
/// which may contain secrets.
pub fn root_cause(error: &(dyn Error + 'static)) -> String {
    error_chain(error).last().unwrap_or(error).to_string()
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
    fn the_sign_is_not_grouped_with_the_digits() {
        let grouped = [0, 123, -123, 1000, -1_234_567].map(group_digits);
        assert_eq!(grouped, ["0", "123", "-123", "1,000", "-1,234,567"]);
    }

    #[test]
    fn one_of_a_thing_is_singular() {
        let counts = [count(1, "key"), count(0, "key"), count(1200, "entry"), count(1, "entry")];
        assert_eq!(counts, ["1 key", "0 keys", "1,200 entries", "1 entry"]);
        assert_eq!(
            [revision_range(7, 7), revision_range(7, 9)],
            ["revision 7", "revisions 7 to 9"]
        );
    }

    #[test]
    fn truncation_keeps_whole_characters() {
        assert_eq!([3, 2].map(|chars| truncate("äöü", chars)), ["äöü", "äö…"]);
        assert_eq!([8, 7, 6].map(|bytes| truncate_bytes("äöüß", bytes)), ["äöüß", "äö…", "ä…"]);
    }

    #[test]
    fn escapes_what_a_terminal_would_interpret() {
        let text = "zürich\x1b[2J\n\u{202e}\\";
        assert_eq!(escape_controls(text), r"zürich\x1b[2J\x0a\xe2\x80\xae\");
        assert_eq!(escape_controls_in_lines("a\tb\n\r"), "a\tb\n\\x0d");
    }
}
