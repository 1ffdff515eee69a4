//! Keys, values and changes as they are printed.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rekindle_browse::{FieldChange, printable, printable_text};
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::fmt;
use std::os::unix::ffi::OsStrExt;

/// Most letters of a value that changed.
const LETTERS_MAX: usize = 200;

/// A key as it was typed: whatever bytes these are.
pub(super) fn key_bytes(typed: &OsStr) -> &[u8] {
    typed.as_bytes()
}

/// As etcdctl has keys and values in JSON.
pub(super) fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// A lease as etcdctl prints it; a dash where there is none.
pub(super) fn lease(id: i64) -> String {
    if id == 0 { "-".to_owned() } else { format!("{id:x}") }
}

/// A line of a list of keys, which comes as it is found: the key stands last, for nobody knows how long it is.
pub(super) struct Row<'a> {
    pub revision: &'a str,
    pub version: &'a str,
    pub size: &'a str,
    pub lease: &'a str,
    pub key: &'a str,
}

impl Row<'_> {
    pub(super) const HEAD: Self =
        Self { revision: "REVISION", version: "VERSION", size: "SIZE", lease: "LEASE", key: "KEY" };
}

impl fmt::Display for Row<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { revision, version, size, lease, key } = self;
        write!(f, "{revision:>12} {version:>8} {size:>7} {lease:>16}  {key}")
    }
}

/// What became of a field, in one line.
pub(super) fn change(change: &FieldChange) -> String {
    let path = printable(change.path.as_bytes());
    let name = if path.is_empty() { path } else { format!("{path}: ") };
    match (&change.before, &change.after) {
        (Some(before), Some(after)) => format!("{name}{} -> {}", short(before), short(after)),
        (Some(before), None) => format!("{name}{} -> (removed)", short(before)),
        (None, Some(after)) => format!("{name}(not set) -> {}", short(after)),
        (None, None) => name,
    }
}

/// The same for machines.
pub(super) fn change_json(change: &FieldChange) -> Value {
    json!({"field": change.path, "before": change.before, "after": change.after})
}

/// A value in one line, if need be the beginning of it.
fn short(value: &Value) -> String {
    let text = match value {
        Value::String(text) => printable_text(text.as_bytes()).replace('\n', "\\n"),
        value => printable_text(value.to_string().as_bytes()),
    };
    match text.char_indices().nth(LETTERS_MAX) {
        Some((end, _)) => format!("{}... ({} characters)", &text[..end], text.chars().count()),
        None => text,
    }
}
