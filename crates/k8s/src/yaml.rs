//! Formats YAML byte for byte as kubectl does, so that a diff against kubectl's output shows only
//! real differences.
//!
//! kubectl uses go-yaml version 2, and this module reproduces its layout: lists are not indented
//! below their key, lines break at the first space after column 80, and strings are quoted if YAML
//! 1.1 would read them as another type.

mod plain;
mod sorted;

use serde_json::{Map, Value};

use plain::{is_string, number};
use sorted::sorted_keys;

/// A line that is longer than this is broken at the next space.
const WIDTH: usize = 80;

/// A longer key is written in the explicit form, `? KEY`, on its own line.
const KEY_LEN_MAX: usize = 128;

/// Formats a value as a YAML document, as kubectl does.
pub fn to_yaml(value: &Value) -> String {
    let mut writer = Writer { out: String::new(), column: 0 };
    writer.node(value, 0, Context::Top);
    if !writer.out.ends_with('\n') {
        writer.out.push('\n');
    }
    writer.out
}

/// The context of a node, which determines its layout.
#[derive(Clone, Copy, PartialEq)]
enum Context {
    Top,
    /// After `key:`.
    Value,
    /// After `- `, `? `, or a `: ` that starts a line. A collection may start on the same line.
    Item,
}

struct Writer {
    out: String,
    /// Number of characters on the current line.
    column: usize,
}

impl Writer {
    fn put(&mut self, text: &str) {
        self.out.push_str(text);
        self.column += text.chars().count();
    }

    fn put_char(&mut self, c: char) {
        self.out.push(c);
        self.column = if c == '\n' { 0 } else { self.column + 1 };
    }

    /// Moves to column `indent` of a new line, or of the current line if it is still empty.
    fn line(&mut self, indent: usize) {
        if self.column > 0 {
            self.put_char('\n');
        }
        self.pad(indent);
    }

    fn pad(&mut self, indent: usize) {
        while self.column < indent {
            self.put_char(' ');
        }
    }

    /// Writes a node. `indent` is the indentation of the mapping or list that contains it.
    fn node(&mut self, value: &Value, indent: usize, context: Context) {
        let inner = if context == Context::Top { 0 } else { indent + 2 };
        match value {
            Value::Object(map) if !map.is_empty() => self.mapping(map, inner, context),
            // Below a key, lists are not indented.
            Value::Array(list) if !list.is_empty() => {
                self.list(list, if context == Context::Value { indent } else { inner }, context);
            }
            _ => {
                if context != Context::Top {
                    self.put(" ");
                }
                match value {
                    Value::Object(_) => self.put("{}"),
                    Value::Array(_) => self.put("[]"),
                    Value::Null => self.put("null"),
                    Value::Bool(value) => self.put(if *value { "true" } else { "false" }),
                    Value::Number(value) => self.put(&number(value)),
                    Value::String(text) => self.text(text, inner.max(2), true),
                }
            }
        }
    }

    /// Starts an entry of a collection. In a list item, the first entry stays on the line of the
    /// `-`.
    fn begin(&mut self, indent: usize, context: Context, is_first: bool) {
        if is_first && context == Context::Item {
            self.pad(indent);
        } else {
            self.line(indent);
        }
    }

    fn mapping(&mut self, map: &Map<String, Value>, indent: usize, context: Context) {
        for (at, (key, value)) in sorted_keys(map).into_iter().enumerate() {
            self.begin(indent, context, at == 0);
            if key.len() <= KEY_LEN_MAX && !key.contains(is_break) {
                self.text(key, indent, false);
                self.put(":");
                self.node(value, indent, Context::Value);
            } else {
                self.put("? ");
                self.text(key, indent + 2, true);
                self.line(indent);
                self.put(":");
                self.node(value, indent, Context::Item);
            }
        }
    }

    fn list(&mut self, list: &[Value], indent: usize, context: Context) {
        for (at, value) in list.iter().enumerate() {
            self.begin(indent, context, at == 0);
            self.put("-");
            self.node(value, indent, Context::Item);
        }
    }

    /// Writes a string. `indent` applies to continuation lines, which a simple key cannot have.
    fn text(&mut self, text: &str, indent: usize, may_break: bool) {
        let styles = AllowedStyles::of(text);
        if may_break && text.contains('\n') {
            if styles.may_be_block {
                return self.block(text, indent);
            }
        } else if !text.contains('\n') && is_string(text) {
            if styles.may_be_plain {
                return self.folded(text, indent, may_break, Quote::None);
            }
            if styles.may_be_single_quoted {
                return self.folded(text, indent, may_break, Quote::Single);
            }
        }
        self.folded(text, indent, may_break, Quote::Double);
    }

    /// Writes a literal block scalar (`|`).
    fn block(&mut self, text: &str, indent: usize) {
        self.put("|");
        if text.starts_with([' ', '\n']) {
            self.put("2");
        }
        match text.strip_suffix('\n') {
            None => self.put("-"),
            Some(rest) if rest.is_empty() || rest.ends_with('\n') => self.put("+"),
            Some(_) => {}
        }
        self.put_char('\n');
        for line in text.split_inclusive('\n') {
            if line != "\n" {
                self.pad(indent);
            }
            line.chars().for_each(|c| self.put_char(c));
        }
    }

    /// Writes a plain or quoted scalar, and breaks long lines at single spaces.
    fn folded(&mut self, text: &str, indent: usize, may_break: bool, quote: Quote) {
        self.put(quote.mark());
        let mut after_space = false;
        let mut chars = text.char_indices().peekable();
        while let Some((at, c)) = chars.next() {
            let next = chars.peek().map(|(_, next)| *next);
            if c != ' ' {
                self.quoted_char(c, quote);
                after_space = false;
                continue;
            }
            let is_inside = quote == Quote::None || (at > 0 && next.is_some());
            let breaks = may_break && !after_space && self.column > WIDTH && is_inside;
            if breaks && (quote == Quote::Double || next != Some(' ')) {
                self.line(indent);
                if next == Some(' ') {
                    self.put("\\");
                }
            } else {
                self.put(" ");
            }
            after_space = true;
        }
        self.put(quote.mark());
    }

    fn quoted_char(&mut self, c: char, quote: Quote) {
        match (quote, c) {
            (Quote::Single, '\'') => self.put("''"),
            (Quote::Double, '"') => self.put("\\\""),
            (Quote::Double, '\\') => self.put("\\\\"),
            (Quote::Double, c) if !is_printable(c) || is_break(c) => self.put(&escaped(c)),
            _ => self.put_char(c),
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Quote {
    None,
    Single,
    Double,
}

impl Quote {
    fn mark(self) -> &'static str {
        match self {
            Self::None => "",
            Self::Single => "'",
            Self::Double => "\"",
        }
    }
}

fn escaped(c: char) -> String {
    match c {
        '\0' => "\\0".to_owned(),
        '\u{7}' => "\\a".to_owned(),
        '\u{8}' => "\\b".to_owned(),
        '\t' => "\\t".to_owned(),
        '\n' => "\\n".to_owned(),
        '\u{b}' => "\\v".to_owned(),
        '\u{c}' => "\\f".to_owned(),
        '\r' => "\\r".to_owned(),
        '\u{1b}' => "\\e".to_owned(),
        '\u{85}' => "\\N".to_owned(),
        '\u{2028}' => "\\L".to_owned(),
        '\u{2029}' => "\\P".to_owned(),
        c if u32::from(c) <= 0xff => format!("\\x{:02X}", u32::from(c)),
        c if u32::from(c) <= 0xffff => format!("\\u{:04X}", u32::from(c)),
        c => format!("\\U{:08X}", u32::from(c)),
    }
}

/// Whether go-yaml writes `c` unescaped. It escapes everything outside the Basic Multilingual
/// Plane.
fn is_printable(c: char) -> bool {
    matches!(c, '\n' | ' '..='~' | '\u{a0}'..='\u{fffd}') && c != '\u{feff}'
}

fn is_break(c: char) -> bool {
    matches!(c, '\r' | '\n' | '\u{85}' | '\u{2028}' | '\u{2029}')
}

/// The scalar styles that can represent a string.
struct AllowedStyles {
    may_be_plain: bool,
    may_be_single_quoted: bool,
    may_be_block: bool,
}

impl AllowedStyles {
    fn of(text: &str) -> Self {
        let special = text.chars().any(|c| !is_printable(c) || (is_break(c) && c != '\n'));
        let at_an_end = |c| text.starts_with(c) || text.ends_with(c);
        let reads_as_text = !special && !text.contains(" \n");
        Self {
            may_be_plain: reads_as_text
                && !at_an_end(' ')
                && !text.contains('\n')
                && !has_indicators(text),
            may_be_single_quoted: reads_as_text && !text.contains("\n "),
            may_be_block: reads_as_text && !text.ends_with(' '),
        }
    }
}

/// Whether `text` has characters that YAML would read as syntax in an unquoted scalar.
fn has_indicators(text: &str) -> bool {
    let first = text.chars().next().unwrap_or(' ');
    // These characters are indicators at the start of a scalar; `?`, `:` and `-` only before a
    // space.
    let begins = "#,[]{}&*!|>'\"%@`".contains(first)
        || ("?:-".contains(first) && matches!(text.chars().nth(1), None | Some(' ' | '\t')));
    begins
        || text.starts_with("---")
        || text.starts_with("...")
        || text.ends_with(':')
        || text.contains(": ")
        || text.contains(" #")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Expected texts are what go-yaml 2.4.4 printed.
    #[track_caller]
    fn check_yaml(value: Value, expected: &str) {
        assert_eq!(to_yaml(&value), expected);
    }

    #[test]
    fn collections() {
        check_yaml(json!({}), "{}\n");
        check_yaml(
            json!({"a": {"b": [], "c": {}, "d": null}, "e": [1, [2, [3]], {"f": 1, "g": [true]}]}),
            "a:\n  b: []\n  c: {}\n  d: null\ne:\n- 1\n- - 2\n  - - 3\n- f: 1\n  g:\n  - true\n",
        );
        let long = "k".repeat(129);
        check_yaml(
            json!({ long.clone(): 1, "l": {long.clone(): {"a": 1, "b": [2]}} }),
            &format!("? {long}\n: 1\nl:\n  ? {long}\n  : a: 1\n    b:\n    - 2\n"),
        );
    }

    #[test]
    fn keys_are_sorted_by_their_numbers() {
        check_yaml(
            json!({"a10": 1, "a9": 1, "B": 1, "a-": 1, "a": 1, "10": 1, "9": 1, "": 1, ".x": 1}),
            "\"\": 1\n.x: 1\n\"9\": 1\n\"10\": 1\nB: 1\na: 1\na-: 1\na9: 1\na10: 1\n",
        );
    }
}
