//! Escapes text from etcd or from users for terminals and logs.

use std::borrow::Cow;
use std::fmt::Write;
use std::ops::RangeInclusive;

/// Invisible characters that affect how text is displayed, such as direction marks and joiners.
const INVISIBLE_CHARS: [RangeInclusive<char>; 7] = [
    '\u{ad}'..='\u{ad}',
    '\u{61c}'..='\u{61c}',
    '\u{180e}'..='\u{180e}',
    '\u{200b}'..='\u{200f}',
    '\u{2028}'..='\u{202e}',
    '\u{2060}'..='\u{206f}',
    '\u{feff}'..='\u{feff}',
];

/// Whether a terminal shows a character as itself.
#[must_use]
pub fn is_printable(letter: char) -> bool {
    !letter.is_control() && !INVISIBLE_CHARS.iter().any(|range| range.contains(&letter))
}

/// Formats a name, a path or a reason on one line. Each byte of an unprintable character becomes
/// `\xNN`. Escaping the result again does not change it.
#[must_use]
pub fn escape_controls(text: &str) -> Cow<'_, str> {
    escape(text, is_printable)
}

/// Like [`escape_controls`], but keeps line feeds and tabs. Use it for a whole message.
#[must_use]
pub fn escape_controls_in_lines(text: &str) -> Cow<'_, str> {
    escape(text, |letter| matches!(letter, '\n' | '\t') || is_printable(letter))
}

fn escape(text: &str, stays: impl Fn(char) -> bool) -> Cow<'_, str> {
    if text.chars().all(&stays) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len());
    for letter in text.chars() {
        if stays(letter) {
            escaped.push(letter);
            continue;
        }
        for byte in letter.encode_utf8(&mut [0; 4]).bytes() {
            let _ = write!(escaped, "\\x{byte:02x}");
        }
    }
    Cow::Owned(escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_what_a_terminal_would_interpret() {
        let text = "zürich\x1b[2J\n\u{202e}\\";
        assert_eq!(escape_controls(text), r"zürich\x1b[2J\x0a\xe2\x80\xae\");
        assert_eq!(escape_controls_in_lines("a\tb\n\r"), "a\tb\n\\x0d");
    }
}
