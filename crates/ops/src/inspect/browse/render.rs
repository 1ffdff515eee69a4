//! Output formatting for keys, values and changes.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rekindle_browse::{FieldChange, printable, printable_text};
use rekindle_k8s::ObjectKey;
use rekindle_protocol::jobs::browse::Change;
use serde::Serialize;
use serde_json::Value;
use std::fmt;

/// Maximum number of characters shown of a changed value.
const MAX_VALUE_CHARS: usize = 200;

/// Encodes a key or value as in etcdctl's JSON output.
pub fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Formats an object's identity as kubectl arguments.
pub(crate) fn format_object_key(key: &ObjectKey) -> String {
    let group = key.group.as_ref().map(|group| format!(".{group}")).unwrap_or_default();
    let namespace = key.namespace.as_ref().map(|it| format!(" -n {it}")).unwrap_or_default();
    printable(format!("{}{group}/{}{namespace}", key.resource, key.name).as_bytes())
}

/// Formats a lease ID in hexadecimal as etcdctl does, or as a dash for no lease.
pub(crate) fn format_lease(id: i64) -> String {
    if id == 0 { "-".to_owned() } else { format!("{id:x}") }
}

/// One row of the streamed key table. The key is the last column, because its width is unknown.
pub(crate) struct KeyRow<'a> {
    /// Modification revision.
    pub revision: &'a str,
    /// Number of writes since the key was created.
    pub version: &'a str,
    /// Size of the value.
    pub size: &'a str,
    /// Lease ID.
    pub lease: &'a str,
    /// The key, escaped.
    pub key: &'a str,
}

impl KeyRow<'_> {
    /// The column names.
    pub(crate) const HEADER: Self =
        Self { revision: "REVISION", version: "VERSION", size: "SIZE", lease: "LEASE", key: "KEY" };
}

impl fmt::Display for KeyRow<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { revision, version, size, lease, key } = self;
        write!(f, "{revision:>12} {version:>8} {size:>7} {lease:>16}  {key}")
    }
}

/// Formats a field change on one line.
pub(crate) fn format_change(change: &FieldChange) -> String {
    let path = printable(change.path.as_bytes());
    let name = if path.is_empty() { path } else { format!("{path}: ") };
    match (&change.before, &change.after) {
        (Some(before), Some(after)) => {
            format!("{name}{} -> {}", format_truncated(before), format_truncated(after))
        }
        (Some(before), None) => format!("{name}{} -> (removed)", format_truncated(before)),
        (None, Some(after)) => format!("{name}(not set) -> {}", format_truncated(after)),
        (None, None) => name,
    }
}

/// Formats a field change as JSON.
pub(crate) fn change_json(change: &FieldChange) -> Change {
    Change {
        field: change.path.clone(),
        before: change.before.clone(),
        after: change.after.clone(),
    }
}

/// Serialises a result, or one element of a streamed list, on one line.
pub fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}

/// Formats a value on one line, truncated if necessary.
fn format_truncated(value: &Value) -> String {
    let text = match value {
        Value::String(text) => printable_text(text.as_bytes()).replace('\n', "\\n"),
        value => printable_text(value.to_string().as_bytes()),
    };
    match text.char_indices().nth(MAX_VALUE_CHARS) {
        Some((end, _)) => format!("{}... ({} characters)", &text[..end], text.chars().count()),
        None => text,
    }
}
