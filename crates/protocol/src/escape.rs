//! Which characters may reach a terminal, and how the others are shown.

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
pub fn is_printable(letter: char) -> bool {
    !letter.is_control() && !INVISIBLE_CHARS.iter().any(|range| range.contains(&letter))
}

/// Keeps the characters for which `stays` holds. Of the others, a backslash is doubled. Each remaining byte,
/// also of invalid UTF-8, becomes `\xNN`.
pub fn escape(bytes: &[u8], stays: impl Fn(char) -> bool) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for letter in chunk.valid().chars() {
            match letter {
                letter if stays(letter) => text.push(letter),
                '\\' => text.push_str("\\\\"),
                letter => push_hex_escapes(&mut text, letter.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }
        push_hex_escapes(&mut text, chunk.invalid());
    }
    text
}

fn push_hex_escapes(text: &mut String, bytes: &[u8]) {
    for byte in bytes {
        let _ = write!(text, "\\x{byte:02x}");
    }
}
