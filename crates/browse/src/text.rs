//! Escapes keys and values for display on a terminal.

use rekindle_protocol::escape::{escape, is_printable};

/// Formats a key on one line. Each byte of an unprintable character becomes `\xNN`, and a backslash
/// is doubled, so different keys never look the same.
pub fn printable(bytes: &[u8]) -> String {
    escape(bytes, |letter| letter != '\\' && is_printable(letter))
}

/// The key that [`printable`] formats as `text`. `None` if there is none, or if it is `text` itself.
pub fn unescape_key(text: &[u8]) -> Option<Vec<u8>> {
    let mut key = Vec::with_capacity(text.len());
    let mut rest = text;
    loop {
        let (byte, tail) = match rest {
            [] => break,
            [b'\\', b'\\', tail @ ..] => (b'\\', tail),
            [b'\\', b'x', high, low, tail @ ..] => {
                (u8::from_str_radix(std::str::from_utf8(&[*high, *low]).ok()?, 16).ok()?, tail)
            }
            [byte, tail @ ..] => (*byte, tail),
        };
        key.push(byte);
        rest = tail;
    }
    (key != text && printable(&key).as_bytes() == text).then_some(key)
}

/// Formats a multi-line value like [`printable`], but keeps newlines, tabs and backslashes.
pub fn printable_text(bytes: &[u8]) -> String {
    escape(bytes, |letter| matches!(letter, '\n' | '\t') || is_printable(letter))
}

/// Replaces unprintable characters in JSON text with `\u` escapes, which preserves its meaning.
pub fn printable_json(json: &str) -> String {
    let mut text = String::with_capacity(json.len());
    for letter in json.chars() {
        match letter {
            '\n' => text.push('\n'),
            letter if is_printable(letter) => text.push(letter),
            letter => letter
                .encode_utf16(&mut [0; 2])
                .iter()
                .for_each(|unit| text.push_str(&format!("\\u{unit:04x}"))),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn escapes_terminal_control_characters() {
        for (key, want) in [
            (&b"/registry/pods/default/web"[..], "/registry/pods/default/web"),
            ("schlüssel 鍵".as_bytes(), "schlüssel 鍵"),
            (b"\x1b]0;owned\x07", "\\x1b]0;owned\\x07"),
            (b"a\nb\tc\rd", "a\\x0ab\\x09c\\x0dd"),
            (b"back\\slash", "back\\\\slash"),
            (b"\xff\xfe", "\\xff\\xfe"),
            ("\u{9b}31m".as_bytes(), "\\xc2\\x9b31m"),
            ("gpj.\u{202e}exe".as_bytes(), "gpj.\\xe2\\x80\\xaeexe"),
        ] {
            assert_eq!(printable(key), want);
        }
        assert_eq!(
            printable_json("{\"a\": \"\u{9b}2J\u{202e}\"}\n"),
            "{\"a\": \"\\u009b2J\\u202e\"}\n"
        );
        assert_eq!(printable_text(b"a: \\\n\tb\x1b[2J\r\n"), "a: \\\n\tb\\x1b[2J\\x0d\n");
    }

    #[test]
    fn only_printed_escapes_are_decoded() {
        for text in ["plain", r"a\b", r"a\x41", r"a\x1", r"a\x+1", r"a\x1B"] {
            assert_eq!(unescape_key(text.as_bytes()), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn a_printed_key_is_read_back(key: Vec<u8>) {
            let shown = printable(&key).into_bytes();
            prop_assert_eq!(unescape_key(&shown).unwrap_or(shown), key);
        }

        #[test]
        fn no_two_keys_look_the_same(one: Vec<u8>, other: Vec<u8>) {
            let shown = printable(&one);
            prop_assert!(!shown.chars().any(char::is_control));
            prop_assert_eq!(one == other, shown == printable(&other));
        }
    }
}
